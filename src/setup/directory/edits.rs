//! Moves what the user has changed in the members' directories into the description, so that it
//! stays the only source.

use std::collections::BTreeMap;

use callboard_client::error::CommandError;
use toml::Value;

use super::{
    ClusterDir,
    authority::Owner,
    description::can_describe,
    members::{PEER_URLS, address_options, standard_options, urls},
    state::Phase,
};
use crate::setup::{
    console::listed,
    member_files::{CLUSTER_ID, CONFIG, FOUNDED, Port, is_generated},
    names::{MemberAddress, normalized_host, parse_name},
    options::{self, Options, relative_files},
};

/// The edited options by name, each with the members that have a new value for it.
type EditedOptions = BTreeMap<String, Vec<(String, Value)>>;

impl ClusterDir {
    pub(super) fn adopt_edits(&mut self) -> Result<(), CommandError> {
        let (mut edited, mut imported) = (EditedOptions::new(), Vec::new());
        for name in self.files.list("")?.into_iter().filter(|name| parse_name(name).is_ok()) {
            let is_known = self.state.written.contains_key(&name);
            let is_dropped = is_known && self.description.member(&name).is_none();
            if self.files.path.join(&name).is_dir() && !is_dropped {
                self.attempt(&name, |dir| dir.collect_edits(&name, &mut edited));
                imported.extend(self.description.member(&name).filter(|_| !is_known));
            }
        }
        for (option, values) in edited {
            self.adopt_option(&option, &values);
        }
        for member in imported {
            self.state.members.insert(member.name.clone(), self.as_known(&member));
        }
        self.adopt_names();
        Ok(())
    }

    /// Adds a member's edited options to `edited`, and records its host.
    fn collect_edits(
        &mut self,
        name: &str,
        edited: &mut EditedOptions,
    ) -> Result<(), CommandError> {
        let Some(mut current) = self.member_config(name)?.map(|file| file.options) else {
            return Ok(());
        };
        current.retain(|option, _| can_describe(option));
        let written = self.state.written.get(name).cloned();
        let own_name = current.get("name").and_then(Value::as_str).unwrap_or(name);
        if written.is_none() && own_name != name && self.files.has(&format!("{own_name}/{CONFIG}"))
        {
            return Ok(()); // a copy, such as n1.old
        }
        if self.state.cluster_id.is_empty() {
            self.state.cluster_id =
                self.files.require(&format!("{name}/{CLUSTER_ID}"))?.trim().into();
        }
        if self.files.read(&format!("{name}/{FOUNDED}"))?.is_some_and(|text| !text.is_empty()) {
            self.state.phase = self.state.phase.max(Phase::Founded);
        }

        let is_moved =
            written.as_ref().is_some_and(|it| it.get(PEER_URLS) != current.get(PEER_URLS));
        let member = match self.description.member(name) {
            Some(member) if !is_moved => member,
            _ => {
                let urls = urls(&current, PEER_URLS);
                let host = urls.first().map_or("localhost", |url| url.host());
                let member = MemberAddress::parse(&format!("{name}={host}"))?;
                self.description.set_host(&member);
                member
            }
        };
        let described = self.described_options(&member);
        let mut written = written.unwrap_or_else(|| standard_options(&member));
        if is_moved {
            for option in address_options(&member).keys() {
                options::copy(option, &described, &mut written);
            }
        }
        let edits = options::edits(&written, &current, &described);
        if let Some(edit) = edits.iter().find(|edit| edit.is_conflict) {
            let message = format!(
                "{} has been changed both in {CONFIG} and in {}",
                edit.name,
                self.description_path()
            );
            return Err(CommandError::failure(message).with_hint("give it the same value in both"));
        }
        for edit in edits {
            // An empty value unsets an option.
            let value = current.get(edit.name).cloned().unwrap_or_else(|| "".into());
            edited.entry(edit.name.to_owned()).or_default().push((name.to_owned(), value));
        }
        self.state.written.insert(name.to_owned(), current);
        Ok(())
    }

    /// Records an option for all members if they all have the same value, and otherwise for each.
    fn adopt_option(&mut self, option: &str, values: &[(String, Value)]) {
        let (members, first) = (self.description.members(), &values[0].1);
        let alone = Options::from([(option.to_owned(), first.clone())]);
        let is_specific = |member: &MemberAddress| {
            address_options(member).contains_key(option)
                || (members.len() == 1 && first.to_string().contains(&member.host))
        };
        let is_shared = values.len() == members.len()
            && values.iter().all(|(_, value)| value == first)
            && !members.iter().any(is_specific)
            && relative_files(&alone).all(|(_, file)| is_generated(file) || self.files.has(file));
        if is_shared {
            self.description.set_option(None, option, Some(first));
        }
        for (name, value) in values {
            self.description.set_option(Some(name), option, (!is_shared).then_some(value));
        }
        let names = values.iter().map(|(name, _)| name);
        self.note_adoption(option, (!is_shared).then(|| listed(names)));
    }

    /// Records the additional names in certificates that `setup` has not issued.
    fn adopt_names(&mut self) {
        let (members, mut found) =
            (self.description.members(), BTreeMap::<String, Vec<&str>>::new());
        for member in &members {
            let Some(certificate) =
                self.certificate(&Owner::Member(member.name.clone()), Port::Client)
            else {
                continue;
            };
            if self
                .state
                .server_certificates
                .insert(member.name.clone(), certificate.serial.clone())
                != Some(certificate.serial)
            {
                let described = self.certificate_hosts(member, Port::Client);
                let hosts = certificate.hosts.iter().map(|host| normalized_host(host));
                for host in hosts.filter(|host| !described.contains(host)) {
                    found.entry(host).or_default().push(&member.name);
                }
            }
        }
        for (host, names) in found {
            let is_shared = names.len() == members.len();
            if is_shared {
                self.description.add_name(None, &host);
            } else {
                for name in &names {
                    self.description.add_name(Some(name), &host);
                }
            }
            self.note_adoption(&format!("the name {host}"), (!is_shared).then(|| listed(names)));
        }
    }

    fn note_adoption(&mut self, what: &str, members: Option<String>) {
        let members = members.as_deref().unwrap_or("all members");
        self.notes.push(format!("Recorded {what} for {members} in {}.", self.description_path()));
    }
}
