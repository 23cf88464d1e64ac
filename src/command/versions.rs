//! Maps commands to the version that introduced them, so that a cluster can run mixed versions.
//!
//! A command added after 0.1.0 is a new variant of [`super::Command`] whose serialized name ends
//! with that version, such as `#[serde(rename = "Rejoin@0.3.0")]`. Any member can read the version
//! without knowing the command: the leader to check that all members support it, and a member that
//! cannot decode it to tell the operator what to install.

use super::{proposer_and_rest, unsigned};
use crate::types::{Index, Version};

/// Returns the minimum version required to apply an encoded proposal, or `None` if any version can
/// apply it.
pub fn required_version(encoded: &[u8]) -> Option<Version> {
    const MAP_OF_ONE: u8 = 0x81;
    let (_, rest) = proposer_and_rest(encoded)?;
    let (_time, command) = unsigned(rest)?;
    let name = command.strip_prefix(&[MAP_OF_ONE]).unwrap_or(command);
    let (len, rest) = match *name {
        [marker @ 0xa0..=0xbf, ref rest @ ..] => (marker & 0x1f, rest),
        [0xd9, len, ref rest @ ..] => (len, rest),
        _ => return None,
    };
    let (_, version) = str::from_utf8(rest.get(..usize::from(len))?).ok()?.split_once('@')?;
    Version::parse(version)
}

/// Returns the version that every member must be known to run before an encoded proposal enters the
/// log. `None` if every supported peer has the command, which so also works while a member is down.
pub fn version_to_check(encoded: &[u8]) -> Option<Version> {
    required_version(encoded).filter(|version| *version > Version::OLDEST_PEER)
}

/// A committed entry that this version cannot decode. Skipping it would make the member diverge.
#[derive(Debug, thiserror::Error)]
#[error(
    "log entry {index} contains a command that callboard {} does not support ({source}): install {} \
     and start this member again",
    Version::CURRENT, version_to_install(*.required)
)]
pub struct UnsupportedCommand {
    pub index: Index,
    /// The version that introduced the command, if the entry names it.
    pub required: Option<Version>,
    pub source: rmp_serde::decode::Error,
}

fn version_to_install(required: Option<Version>) -> String {
    required.map_or_else(
        || "the newest version that any member of the cluster has run".to_owned(),
        |version| format!("callboard {version} or later"),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::command::{Command, Proposal};

    fn encoded(command: impl serde::Serialize) -> Bytes {
        rmp_serde::to_vec(&(1_u64, u64::MAX, 1_u64 << 60, command)).unwrap().into()
    }

    #[test]
    fn required_version_is_read_from_the_name() {
        let with_fields = |name: &str| encoded(BTreeMap::from([(name, [1, 2])]));
        for (encoded, expected) in [
            (encoded(Command::Checkpoint), None),
            (encoded(Command::Expire { leases: Vec::new() }), None),
            (encoded("Scrub@0.3.0"), Some(Version(0, 3, 0))),
            (with_fields("Rejoin@1.12.3"), Some(Version(1, 12, 3))),
            (with_fields("ANameOfMoreThanThirtyOneBytes@0.4.0"), Some(Version(0, 4, 0))),
            (with_fields("Rejoin@soon"), None),
            (Bytes::new(), None),
        ] {
            assert_eq!(required_version(&encoded), expected, "{encoded:?}");
        }
    }

    #[test]
    fn error_names_the_version_to_install() {
        let error = Proposal::decode_entry(Index(7), &encoded("Scrub@9.1.0")).unwrap_err();
        assert!(error.to_string().contains("install callboard 9.1.0 or later"), "{error}");
    }

    /// Serde lists the known names when it encounters an unknown one.
    #[test]
    fn commands_added_after_the_first_release_name_their_version() {
        const FIRST_RELEASE: [&str; 8] =
            ["V2", "Expire", "Compact", "PublishMember", "Members", "Checkpoint", "Alarm", "V3"];
        let error = Proposal::decode(&encoded("?")).unwrap_err().to_string();
        let names: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
        assert!(names.starts_with(&FIRST_RELEASE), "{error}");
        for name in &names[FIRST_RELEASE.len()..] {
            let version = required_version(&encoded(name));
            assert!(version.is_some_and(|version| version <= Version::CURRENT), "{name}");
        }
    }
}
