//! What `setup` has installed on this host, and what has been changed there since.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use callboard_client::error::CommandError;
use serde::{Deserialize, Serialize};

use crate::{
    config::{self, PACKAGED_FILE},
    setup::{
        console::explained,
        files,
        member_files::{
            CLUSTER_ID, FOUNDED, MemberFiles, Port, ROOT_HASH, TlsFiles, checksum, is_generated,
        },
        options::{
            self, Options, OptionsFile, differences, is_for_bootstrap, needs_restart, shown,
        },
    },
    tls::{
        SETUP_MEMBER_PREFIX,
        summary::{CertificateSummary, parse_revocations},
    },
};

/// The directory for all files but the configuration. The service's group may read them.
pub const INSTALLED_DIR: &str = "/etc/callboard/setup";
/// A copy of the configuration as it came from the directory, which shows what has been edited.
pub const CONFIG_COPY: &str = "callboard.toml.installed";
pub const RECORD: &str = "installed.toml";

const OVERWRITE_HINT: &str =
    "make the same change in the cluster's directory, or pass --overwrite to discard it";

pub fn installed_path(name: &str) -> PathBuf {
    Path::new(INSTALLED_DIR).join(name)
}

pub(super) fn read_installed(name: &str) -> Result<Option<String>, CommandError> {
    files::read_if_exists(&installed_path(name))
}

/// The contents of [`RECORD`]. Release 0.6.0 has written none.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Record {
    /// The version of the directory that the files are from.
    pub version: Option<String>,
    /// The run of the service that has not applied `restart_for`.
    pub invocation: String,
    pub restart_for: BTreeSet<String>,
    /// The SHA-256 of each file as it was installed.
    pub checksums: BTreeMap<String, String>,
}

impl Record {
    pub fn read() -> Result<Record, CommandError> {
        Record::parse(&read_installed(RECORD)?.unwrap_or_default())
    }

    pub fn parse(text: &str) -> Result<Record, CommandError> {
        toml::from_str(text).map_err(|_| {
            CommandError::failure(format!("{INSTALLED_DIR}/{RECORD} is malformed; delete it"))
        })
    }

    /// Returns whether an installed file with this text is as `setup` has written it.
    pub fn is_unchanged(&self, name: &str, text: &str) -> bool {
        let is_never_edited = [CLUSTER_ID, ROOT_HASH].contains(&name);
        self.checksums.get(name).map_or(is_never_edited, |sum| *sum == checksum(text))
    }

    /// Returns the files that differ from the installed ones. Fails if one was changed on the host.
    pub fn changed_files(
        &self,
        files: &MemberFiles,
        is_same_cluster: bool,
        overwrite: bool,
    ) -> Result<Vec<String>, CommandError> {
        let is_unrecorded = self.checksums.is_empty() && installed_path(CONFIG_COPY).exists();
        let read = |name: &str| read_installed(name).ok().flatten();
        let is_from_setup = |name: &str, text: &str| {
            self.is_unchanged(name, text)
                || (is_unrecorded
                    && is_generated(name)
                    && (!is_same_cluster || is_superseded(name, read, files)))
        };
        let (mut changed, mut edited) = (Vec::new(), Vec::new());
        for (name, text) in files.others.iter().filter(|(name, _)| *name != FOUNDED) {
            let current = read_installed(name)?;
            if current.as_ref() != Some(text) {
                changed.push(name.clone());
                edited.extend(current.filter(|it| !is_from_setup(name, it)).map(|_| name.as_str()));
            }
        }
        if overwrite || edited.is_empty() {
            return Ok(changed);
        }
        let message = format!(
            "files in {INSTALLED_DIR} have been changed on the host: {}",
            edited.join(", ")
        );
        Err(CommandError::failure(message).with_hint(OVERWRITE_HINT))
    }
}

/// Returns whether an installed TLS file without a checksum is an earlier one from the same
/// directory, so that replacing it undoes nothing that was done on the host. `read` returns the
/// installed files.
fn is_superseded(name: &str, read: impl Fn(&str) -> Option<String>, files: &MemberFiles) -> bool {
    let Some(port) = Port::ALL.into_iter().find(|port| port.file_names().contains(&name)) else {
        return false;
    };
    let TlsFiles { ca, key, certificate, crl } = port.files();
    let parse = |text: Option<String>| CertificateSummary::parse_all(&text?);
    let versions = |name| parse(read(name)).zip(parse(files.others.get(name).cloned()));
    let Some(((old_cas, new_cas), (old, new))) = versions(ca).zip(versions(certificate)) else {
        return false;
    };
    let revoked = files.others.get(crl).and_then(|it| parse_revocations(it)).unwrap_or_default();
    let is_known =
        |ca: &CertificateSummary| new_cas.contains(ca) || revoked.contains_key(&ca.serial);
    if name == ca {
        // A CA that the host lacks is a successor, unless it is older and was retired there.
        let is_successor =
            |ca: &CertificateSummary| old_cas.iter().all(|old| old.not_before <= ca.not_before);
        return old_cas.iter().all(is_known)
            && new_cas.iter().all(|ca| old_cas.contains(ca) || is_successor(ca));
    }
    let (old, new) = (&old[0], &new[0]);
    name != crl
        && old_cas.iter().any(|ca| is_known(ca) && old.is_signed_by(ca))
        && read(key).is_some_and(|key| old.has_key(&key))
        && (old.common_name.starts_with(SETUP_MEMBER_PREFIX)
            || old.hosts.iter().all(|host| new.hosts.contains(host)))
}

/// Returns the error to report if the files would bring back a revoked certificate or CA.
pub(super) fn find_missing_revocations(
    files: &MemberFiles,
) -> Result<Option<CommandError>, CommandError> {
    for name in Port::ALL.map(|port| port.files().crl) {
        let texts = [read_installed(name)?, files.others.get(name).cloned()];
        let [installed, new] =
            texts.map(|text| parse_revocations(&text.unwrap_or_default()).unwrap_or_default());
        if installed.keys().any(|serial| !new.contains_key(serial)) {
            let message =
                format!("these files are outdated: the host's {name} revokes more certificates");
            return Ok(Some(CommandError::failure(message).with_hint(
                "use the latest copy of the cluster's directory; if that is lost, `callboard setup \
                 apply` adds the hosts' revocations to an older copy",
            )));
        }
    }
    Ok(None)
}

/// The host's next configuration: that of the directory, with the edits that were made on the host.
#[derive(Debug)]
pub(super) struct ConfigChange {
    pub text: String,
    /// Whether `text` differs from the host's file.
    pub is_new: bool,
    /// The changed options, as lines for the report.
    pub changes: Vec<String>,
    /// The options whose edits are kept.
    pub kept: BTreeSet<String>,
    pub restart_for: BTreeSet<String>,
}

impl ConfigChange {
    /// Compares the `new` configuration with the `current` one, and the one last `installed`.
    pub fn merge(
        new: &str,
        current: Option<&str>,
        installed: Option<&str>,
        overwrite: bool,
    ) -> Result<ConfigChange, CommandError> {
        let parse = |text: &str| OptionsFile::parse(Path::new(PACKAGED_FILE), text);
        let edited = |reason: String| {
            CommandError::failure(format!("{PACKAGED_FILE} has been edited: {reason}"))
                .with_hint(OVERWRITE_HINT)
        };
        let wanted = parse(new)?.options;
        let written = installed.and_then(|text| parse(text).ok()).unwrap_or_default().options;
        let has_edits = !overwrite
            && current != installed
            && current.is_some_and(|it| !config::is_packaged(it));
        let file = match parse(current.unwrap_or_default()) {
            Err(error) if has_edits => return Err(edited(explained(error))),
            file => file.unwrap_or_default(),
        };

        let (mut merged, mut kept) = (wanted.clone(), BTreeSet::new());
        for edit in options::edits(&written, &file.options, &wanted).iter().filter(|_| has_edits) {
            let name = edit.name;
            if installed.is_some() && is_for_bootstrap(name) && edit.is_conflict {
                continue; // it has to match the cluster's members; the report shows the change
            }
            if edit.is_conflict || installed.is_none() {
                let [here, there] = [&file.options, &wanted].map(|options| shown(options, name));
                return Err(edited(format!(
                    "{name} is {here} on the host, and {there} in the directory"
                )));
            }
            options::copy(name, &file.options, &mut merged);
            kept.insert(name.to_owned());
        }
        let text = match current {
            Some(text) if has_edits && merged == file.options => text.to_owned(),
            _ if has_edits => file.text_with(&merged),
            _ => new.to_owned(),
        };
        let changed = differences(&file.options, &merged);
        // An edit that the directory now has too may not have been followed by a restart.
        let restart_for = changed.iter().copied().chain(differences(&written, &wanted));
        Ok(ConfigChange {
            is_new: current != Some(&text),
            text,
            changes: changed.iter().map(|name| change_line(name, &file.options, &merged)).collect(),
            kept,
            restart_for: restart_for
                .filter(|name| needs_restart(name))
                .map(str::to_owned)
                .collect(),
        })
    }
}

fn change_line(name: &str, old: &Options, new: &Options) -> String {
    format!("{name}: {} -> {}", shown(old, name), shown(new, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_configuration_is_overwritten_only_on_request() {
        let packaged = include_str!("../../../config/service.toml");
        let (old, new, edited) = ("name = 'old'", "name = 'new'", "name = 'edited'");
        for (current, installed, expected) in [
            (None, None, Some(new)),
            (Some(packaged), None, Some(new)),
            (Some(packaged), Some(new), Some(new)),
            (Some(old), Some(old), Some(new)),
            (Some(new), None, Some(new)),
            (Some(edited), Some(new), Some(edited)),
            (
                Some("name = 'old'\nui = false # why\n"),
                Some(old),
                Some("name = \"new\"\nui = false # why\n"),
            ),
            (Some(edited), Some(old), None),
            (Some(edited), None, None),
            (Some("ui = false"), None, None),
            (Some("not toml"), Some(old), None),
        ] {
            let text = |overwrite| {
                Some(ConfigChange::merge(new, current, installed, overwrite).ok()?.text)
            };
            assert_eq!(text(false).as_deref(), expected, "{current:?} {installed:?}");
            assert_eq!(text(true).as_deref(), Some(new));
        }
    }

    #[test]
    fn files_without_checksums_are_judged_by_their_contents() {
        use crate::tls::ca;
        let since = |now| ca::Validity { now, days: 100 };
        let [retired, own, other] = [1, 2, 3].map(|day| ca::create(since(day * 86_400)).unwrap());
        let host = |trusted: &[&ca::CertificateAndKey], name: &str, hosts: &[&str]| {
            let hosts: Vec<_> = hosts.iter().map(|it| (*it).to_owned()).collect();
            let pair = ca::issue_member(trusted[0], name, &hosts, since(0)).unwrap();
            let cas = trusted.iter().map(|it| it.certificate.as_str()).collect::<String>();
            let files =
                Port::Client.file_names().into_iter().zip([cas, pair.key, pair.certificate]);
            files.map(|(name, text)| (name.to_owned(), text)).collect::<BTreeMap<_, _>>()
        };
        let standard = |trusted| host(trusted, "member n1", &["a"]);
        for (case, installed, new, expected) in [
            ("renewed", standard(&[&own]), standard(&[&own]), [true, true]),
            ("CA being replaced", standard(&[&own]), standard(&[&own, &other]), [true, true]),
            ("CA replaced here", standard(&[&other]), standard(&[&own]), [false, false]),
            ("CA added here", standard(&[&own, &other]), standard(&[&own]), [false, true]),
            ("CA retired here", standard(&[&own]), standard(&[&own, &retired]), [false, true]),
            ("issued by hand", host(&[&own], "n1", &["a"]), standard(&[&own]), [true, true]),
            (
                "name added here",
                host(&[&own], "n1", &["a", "lb"]),
                standard(&[&own]),
                [true, false],
            ),
        ] {
            let files = MemberFiles { others: new, ..MemberFiles::default() };
            let judge = |name| is_superseded(name, |it| installed.get(it).cloned(), &files);
            assert_eq!(["client-ca.crt", "server.crt"].map(judge), expected, "{case}");
            assert_eq!(judge("server.key"), expected[1], "{case}");
        }
    }

    #[test]
    fn only_some_options_need_a_restart() {
        let new = "initial-cluster-state = 'existing'\nbackup-to = '/b'\nmailbox.store = 9";
        for current in ["", new] {
            let change = ConfigChange::merge(new, Some(current), Some(""), false).unwrap();
            assert_eq!(Vec::from_iter(change.restart_for), ["backup-to"]);
        }
    }

    #[test]
    fn the_released_format_is_kept() {
        let text = include_str!("../../../tests/golden/formats/setup-v1/installed.toml");
        let parsed: Record = toml::from_str(text).unwrap();
        assert_eq!(toml::to_string(&parsed).unwrap(), text);
    }
}
