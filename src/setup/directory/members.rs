//! Derives the members' directories from the description, the state and the CAs.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::LazyLock,
};

use callboard_client::{error::CommandError, settings::Environment};
use callboard_common::quoting::shell_quoted;
use toml::Value;

use super::{
    ClusterDir,
    authority::Owner,
    certificates::Renewal,
    description::{self, can_describe},
    state::{KnownMember, Phase},
};
use crate::{
    config::{self, Url},
    identity::{cluster_id, member_id, secured_founder_id},
    setup::{
        files::{PRIVATE, PUBLIC, quoted},
        member_files::{
            CLUSTER_ID, CONFIG, ENVIRONMENT, FOUNDED, MemberFiles, Port, ROOT_HASH, VERSIONS,
            checksum, is_generated, is_plain_name,
        },
        names::{MemberAddress, bracketed, normalized_host},
        options::{Options, OptionsFile, is_for_bootstrap, relative_files},
    },
};

pub(super) const PEER_URLS: &str = "initial-advertise-peer-urls";
const CLIENT_URLS: &str = "advertise-client-urls";
/// Every client port's certificate has these names too, for local clients and tunnels.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A new member's configuration. An empty value marks the place of an option.
static TEMPLATE: LazyLock<OptionsFile> = LazyLock::new(|| {
    OptionsFile::parse(Path::new(CONFIG), include_str!("member.toml"))
        .expect("the template is valid")
});

/// Returns the options that follow from a member's name and host.
pub(super) fn address_options(member: &MemberAddress) -> Options {
    let [listen_client, listen_peer] = member.listen_urls();
    let options = [
        ("name", member.name.clone()),
        ("listen-client-urls", listen_client),
        (CLIENT_URLS, member.client_url()),
        ("listen-peer-urls", listen_peer),
        (PEER_URLS, member.peer_url()),
    ];
    options.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect()
}

/// Returns the options that every release has written for a member.
pub(super) fn standard_options(member: &MemberAddress) -> Options {
    let fixed = TEMPLATE.options.clone().into_iter().filter(|(_, value)| is_set(value));
    fixed.chain(address_options(member)).collect()
}

fn is_set(value: &Value) -> bool {
    value.as_str() != Some("")
}

/// Returns the URLs in an option whose syntax has been checked.
pub(super) fn urls(options: &Options, name: &str) -> Vec<Url> {
    let items = options.get(name).map(|it| it.as_array().cloned().unwrap_or(vec![it.clone()]));
    let texts = items.iter().flatten().filter_map(Value::as_str).flat_map(|it| it.split(','));
    texts.filter_map(|text| Url::parse(text.trim()).ok()).collect()
}

fn sorted_texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect::<BTreeSet<_>>().into_iter().collect()
}

impl ClusterDir {
    /// Returns a member's options, except those for a single startup.
    pub(super) fn described_options(&self, member: &MemberAddress) -> Options {
        let mut options = standard_options(member);
        for port in Port::ALL {
            options.insert(format!("{}-crl-file", port.name()), port.files().crl.into());
        }
        options.extend(self.description.options(None));
        options.extend(self.description.options(Some(&member.name)));
        options.retain(|_, value| is_set(value));
        options
    }

    /// Returns the name under which a member appears in the cluster.
    pub fn advertised_name(&self, member: &MemberAddress) -> String {
        let options = self.described_options(member);
        options.get("name").and_then(Value::as_str).unwrap_or(&member.name).to_owned()
    }

    pub fn peer_urls(&self, member: &MemberAddress) -> Vec<String> {
        sorted_texts(&urls(&self.described_options(member), PEER_URLS))
    }

    pub fn client_urls(&self, member: &MemberAddress) -> Vec<String> {
        let mut urls = urls(&self.described_options(member), CLIENT_URLS);
        urls.retain(|url| !url.scheme().is_unix());
        sorted_texts(&urls)
    }

    /// Returns the record of a member as a voter at its described addresses.
    pub fn as_known(&self, member: &MemberAddress) -> KnownMember {
        KnownMember {
            peer_urls: self.peer_urls(member),
            client_urls: self.client_urls(member),
            is_replica: false,
        }
    }

    /// Returns the names and addresses for a member's certificate.
    pub(super) fn certificate_hosts(&self, member: &MemberAddress, port: Port) -> BTreeSet<String> {
        let urls = urls(
            &self.described_options(member),
            if port == Port::Peer { PEER_URLS } else { CLIENT_URLS },
        );
        let urls = urls.iter().filter(|url| !url.scheme().is_unix());
        let mut hosts: BTreeSet<_> = urls.map(|url| normalized_host(url.host())).collect();
        if port == Port::Client {
            hosts.extend(LOOPBACK_HOSTS.map(str::to_owned));
            hosts.extend(self.description.names(None));
            hosts.extend(self.description.names(Some(&member.name)));
        }
        hosts
    }

    /// Returns the described members, except those that the cluster is known not to have.
    pub fn listed_members(&self) -> Vec<MemberAddress> {
        let is_listed = |it: &MemberAddress| {
            self.state.phase == Phase::New || self.state.members.contains_key(&it.name)
        };
        self.description.members().into_iter().filter(is_listed).collect()
    }

    /// Returns the names of the members that are described, or that the cluster is known to have.
    pub fn member_names(&self) -> BTreeSet<String> {
        let described = self.description.members().into_iter().map(|member| member.name);
        described.chain(self.state.members.keys().cloned()).collect()
    }

    /// Returns the cluster's ID, or 0 if the directory has never recorded one.
    pub fn cluster_id(&self) -> u64 {
        u64::from_str_radix(&self.state.cluster_id, 16).unwrap_or_default()
    }

    /// Returns the ID that the cluster had before an unfinished restore, or else its current one.
    pub fn recovered_cluster_id(&self) -> u64 {
        let former = self.state.recovery.as_ref().and_then(|it| it.former_cluster_ids.first());
        u64::from_str_radix(former.unwrap_or(&self.state.cluster_id), 16).unwrap_or_default()
    }

    /// Returns the described members that have a directory.
    pub fn members_with_files(&self) -> Vec<MemberAddress> {
        let members = self.description.members().into_iter();
        members.filter(|member| self.files.has(&format!("{}/{CONFIG}", member.name))).collect()
    }

    /// Brings the directories of members up to date. [`ClusterDir::check`] reports the failures.
    pub fn refresh_members(&mut self, members: &[MemberAddress], renewal: Renewal) {
        if let (Phase::New, Some(founding)) = (self.state.phase, &self.state.founding) {
            let founders = self.description.members().into_iter();
            let founders: BTreeMap<_, _> =
                founders.map(|it| (it.name.clone(), self.as_known(&it))).collect();
            let ids = founders
                .values()
                .map(|it| secured_founder_id(member_id(&it.peer_urls, &founding.token)));
            self.state.cluster_id = format!("{:x}", cluster_id(&ids.collect::<Vec<_>>()));
            if founders != self.state.members {
                self.set_known_members(founders);
            }
        }
        for member in members {
            self.attempt(&member.name, |dir| dir.refresh_member(member, renewal));
        }
    }

    fn refresh_member(
        &mut self,
        member: &MemberAddress,
        renewal: Renewal,
    ) -> Result<(), CommandError> {
        let path = |file: &str| format!("{}/{file}", member.name);
        self.check_shared_options(member)?;
        let file = self.member_config(&member.name)?.unwrap_or_else(|| TEMPLATE.clone());
        let described = self.described_options(member);
        let mut options = file.options.clone();
        options.retain(|name, value| !can_describe(name) && is_set(value));
        options.extend(described.clone());
        self.refresh_bootstrap(member, &mut options)?;
        let text = file.text_with(&options);
        let loaded = config::load_text(&self.files.path.join(description::FILE), &text);
        loaded.map_err(|error| CommandError::input(error.to_string()))?;
        if options != file.options {
            self.files.write(&path(CONFIG), &text, PUBLIC);
        }
        self.files.write(&path(CLUSTER_ID), &format!("{}\n", self.state.cluster_id), PUBLIC);

        let owner = Owner::Member(member.name.clone());
        for port in Port::ALL {
            self.refresh_certificate(&owner, port, &self.certificate_hosts(member, port), renewal)?;
            let crl = self.authority(port).crl.clone();
            self.files.write(&path(port.files().crl), &crl, PUBLIC);
        }
        for (_, name) in
            relative_files(&options).filter(|(_, it)| is_plain_name(it) && !is_generated(it))
        {
            if let Some(text) = self.files.read(name)? {
                self.files.write(&path(name), &text, PRIVATE);
            }
        }
        match self.files.read(ENVIRONMENT)? {
            Some(text) => self.files.write(&path(ENVIRONMENT), &text, PRIVATE),
            None => self.files.remove(&path(ENVIRONMENT)),
        }
        let certificate = self.certificate(&owner, Port::Client);
        self.state
            .server_certificates
            .extend(certificate.map(|it| (member.name.clone(), it.serial)));
        self.write_versions(member);
        self.state.written.insert(member.name.clone(), described);
        Ok(())
    }

    /// Fails if a member would get another member's name or address from the options for all.
    fn check_shared_options(&self, member: &MemberAddress) -> Result<(), CommandError> {
        let (mut shared, members) = (self.description.options(None), self.description.members());
        let own = self.description.options(Some(&member.name));
        shared.retain(|name, value| is_set(value) && !own.contains_key(name) && members.len() > 1);
        let is_identifying = |name: &&String| {
            let is_of_member =
                |url: &Url| members.iter().any(|it| it.host == normalized_host(url.host()));
            shared.contains_key(*name)
                && (!name.starts_with("listen-") || urls(&shared, name).iter().any(is_of_member))
        };
        match address_options(member).keys().find(is_identifying) {
            Some(name) => Err(CommandError::input(format!(
                "{name} identifies a member, so it cannot be in [options]"
            ))
            .with_hint("move it to [members.NAME.options]")),
            None => Ok(()),
        }
    }

    /// Sets the options, and writes the files, with which a member starts if it has no data.
    fn refresh_bootstrap(
        &mut self,
        member: &MemberAddress,
        options: &mut Options,
    ) -> Result<(), CommandError> {
        let path = |file: &str| format!("{}/{file}", member.name);
        let members = self.initial_cluster(member);
        if self.state.phase == Phase::Established {
            options.retain(|name, _| !is_for_bootstrap(name));
            options.insert("initial-cluster".to_owned(), members.into());
            options.insert("initial-cluster-state".to_owned(), "existing".into());
            self.files.remove(&path(ROOT_HASH));
            self.files.remove(&path(FOUNDED));
        } else if let Some(founding) = &self.state.founding {
            if options.insert("initial-cluster".to_owned(), members.into()).is_none() {
                options.insert("initial-cluster-token".to_owned(), founding.token.as_str().into());
                options.insert("initial-root-password-file".to_owned(), ROOT_HASH.into());
                options.insert("founded-file".to_owned(), FOUNDED.into());
                self.files.write(
                    &path(ROOT_HASH),
                    &format!("{}\n", founding.root_password_hash),
                    PRIVATE,
                );
            }
            if self.state.phase == Phase::Founded {
                self.files.write(&path(FOUNDED), &format!("{}\n", self.state.cluster_id), PUBLIC);
            }
        } else if !options.contains_key("initial-cluster") {
            return Err(CommandError::failure(
                "its files can be written only while the cluster runs",
            ));
        }
        Ok(())
    }

    /// Returns the value of a member's `initial-cluster`. Other replicas are not part of it.
    fn initial_cluster(&self, member: &MemberAddress) -> String {
        let own = self.as_known(member);
        let mut members = self.state.members.clone();
        members.retain(|_, other| !other.is_replica && other.peer_urls != own.peer_urls);
        members.insert(member.name.clone(), own);
        let mut entries = Vec::new();
        for (name, known) in members {
            let name = self.description.member(&name).map_or(name, |it| self.advertised_name(&it));
            entries.extend(known.peer_urls.iter().map(|url| format!("{name}={url}")));
        }
        entries.join(",")
    }

    pub(super) fn member_config(&self, name: &str) -> Result<Option<OptionsFile>, CommandError> {
        let path = format!("{name}/{CONFIG}");
        self.files
            .read(&path)?
            .map(|text| OptionsFile::parse(&self.files.path.join(path), &text))
            .transpose()
    }

    /// Returns the files for a member's host.
    pub fn member_files(&self, name: &str) -> Result<MemberFiles, CommandError> {
        self.check(|subdir| subdir == name)?;
        let files = MemberFiles::collect(&self.files.path.join(name), |file| {
            self.files.read(&format!("{name}/{file}"))
        })?;
        let recovery = self.state.recovery.as_ref();
        let former_cluster_ids = recovery.map_or_default(|it| it.former_cluster_ids.clone());
        Ok(MemberFiles { former_cluster_ids, ..files })
    }

    /// Records a new version if the files of the members have changed since the last rollout.
    pub fn record_version(&mut self, members: &[MemberAddress]) -> Result<(), CommandError> {
        // A user's new certificate counts too, because only this copy can revoke it.
        let mut contents: String = self.authority(Port::Client).serials().collect();
        for member in members {
            let MemberFiles { config, others, .. } = self.member_files(&member.name)?;
            // Two copies with the same options have the same checksum, whatever their order.
            let options = OptionsFile::parse(Path::new(CONFIG), &config)?.options;
            contents.extend(others.into_values());
            contents.extend(options.iter().map(|(name, value)| format!("{name} = {value}\n")));
        }
        let (sum, versions) = (&checksum(&contents)[..8], &mut self.state.versions);
        if !versions.last().is_some_and(|last| last.ends_with(sum)) {
            versions.push(format!("{}-{sum}", versions.len() + 1));
        }
        for member in members {
            self.write_versions(member);
        }
        Ok(())
    }

    /// Continues from a host's version if another copy has arrived at the same contents.
    pub fn adopt_version(&mut self, version: &str) {
        let sum = |version: &str| version.split_once('-').map(|(_, sum)| sum.to_owned());
        let versions = &mut self.state.versions;
        if versions.last().is_some_and(|last| last != version && sum(last) == sum(version)) {
            versions.push(version.to_owned());
        }
    }

    fn write_versions(&mut self, member: &MemberAddress) {
        if !self.state.versions.is_empty() {
            let text = self.state.versions.join("\n") + "\n";
            self.files.write(&format!("{}/{VERSIONS}", member.name), &text, PUBLIC);
        }
    }

    /// Adds a member to the description, or moves it. Its own options keep no former address.
    pub fn place_member(&mut self, member: &MemberAddress) {
        let old = self.description.member(&member.name).filter(|old| old != member);
        self.description.set_host(member);
        let Some(old) = old else { return };
        let [from, to] = [&old, member].map(|it| format!("//{}:", bracketed(&it.host)));
        for (name, value) in self.description.options(Some(&member.name)) {
            let moved = value.to_string().replace(&from, &to).parse().unwrap_or(value);
            self.description.set_option(Some(&member.name), &name, Some(&moved));
        }
    }

    /// Records that a described member is being added, perhaps in place of one with the same name.
    pub fn begin_member(&mut self, member: &MemberAddress) {
        self.mark_replaced(&member.name);
        let known = self.as_known(member);
        self.state.attempts.remove(&member.name);
        self.state.members.retain(|_, other| other.peer_urls != known.peer_urls);
        self.state.members.insert(member.name.clone(), known);
        (self.state.phase, self.state.founding) = (Phase::Established, None);
    }

    /// Records that a member's certificates so far are those of its predecessor.
    pub fn mark_replaced(&mut self, name: &str) {
        for authority in &mut self.authorities {
            authority.mark_replaced(name);
        }
    }

    /// Removes a member from the directory.
    pub fn remove_member(&mut self, name: &str) {
        self.description.remove_member(name);
        self.state.written.remove(name);
        self.state.server_certificates.remove(name);
        self.problems.remove(name);
        self.files.remove(name);
    }

    /// Returns lines with the commands that install the directories of members.
    pub fn installation_commands(
        &self,
        members: &[MemberAddress],
        environment: &Environment,
    ) -> Vec<String> {
        let mut lines =
            vec![format!("  callboard setup apply{}", self.selecting_flag(environment))];
        if !self.state.uses_ssh {
            lines.push("Or copy the files yourself:".to_owned());
            lines.extend(members.iter().flat_map(|member| self.host_commands(member)));
        }
        lines
    }

    /// Returns the two commands that install a member's directory on its host.
    pub fn host_commands(&self, member: &MemberAddress) -> [String; 2] {
        let host = self.description.ssh_destination(member);
        let target = format!("{}:", host.replace(&member.host, &bracketed(&member.host)));
        let dir = quoted(&self.files.path.join(&member.name));
        // The remote shell parses the name again.
        let name = shell_quoted(&shell_quoted(&member.name));
        [
            format!("  scp -r {dir} {}", shell_quoted(&target)),
            format!("  ssh {} sudo callboard setup host {name}", shell_quoted(&host)),
        ]
    }
}
