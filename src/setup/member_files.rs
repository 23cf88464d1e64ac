//! The files in a member's directory, which is all that its host gets.

use std::{collections::BTreeMap, path::Path};

use callboard_client::error::CommandError;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::options::{OptionsFile, relative_files};
use crate::tls::summary::hexadecimal;

pub(super) const CONFIG: &str = "callboard.toml";
/// The ID of the member's cluster, by which a host recognizes its data.
pub(super) const CLUSTER_ID: &str = "cluster-id";
/// The hash of root's first password. Only founders have it.
pub(super) const ROOT_HASH: &str = "root-password-hash";
/// A founder's `founded-file`, which the member writes too.
pub(super) const FOUNDED: &str = "founded";
/// The versions of the directory that have been rolled out, one per line, ending with the latest.
pub(super) const VERSIONS: &str = "versions";
/// Optional variables for the service.
pub(super) const ENVIRONMENT: &str = "environment";

/// One of a member's two ports. Each has a CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Client,
    Peer,
}

/// The names of a port's TLS files.
pub struct TlsFiles {
    pub ca: &'static str,
    pub key: &'static str,
    pub certificate: &'static str,
    pub crl: &'static str,
}

impl Port {
    pub const ALL: [Port; 2] = [Port::Client, Port::Peer];

    pub fn name(self) -> &'static str {
        match self {
            Port::Client => "client",
            Port::Peer => "peer",
        }
    }

    pub fn files(self) -> TlsFiles {
        let [ca, key, certificate, crl] = self.file_names();
        TlsFiles { ca, key, certificate, crl }
    }

    pub fn file_names(self) -> [&'static str; 4] {
        match self {
            Port::Client => ["client-ca.crt", "server.key", "server.crt", "client.crl"],
            Port::Peer => ["peer-ca.crt", "peer.key", "peer.crt", "peer.crl"],
        }
    }
}

pub(super) fn is_tls_file(name: &str) -> bool {
    Port::ALL.iter().any(|port| port.file_names().contains(&name))
}

/// Returns whether a file comes from `setup` rather than from the user.
pub(super) fn is_generated(name: &str) -> bool {
    is_tls_file(name) || [CLUSTER_ID, ROOT_HASH, FOUNDED].contains(&name)
}

/// Returns whether a file can be installed next to the others. That excludes the CAs' keys.
pub(super) fn is_plain_name(name: &str) -> bool {
    !name.contains('/') && !name.starts_with('.') && !name.contains(".toml")
}

/// Returns the SHA-256 of a text, or of other contents of a file.
pub(super) fn checksum(contents: impl AsRef<[u8]>) -> String {
    hexadecimal(&Sha256::digest(contents))
}

/// The contents of a member's directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberFiles {
    pub config: String,
    /// The other files, by name.
    pub others: BTreeMap<String, String>,
    /// The lines of [`VERSIONS`]. A copy of the directory that lacks a host's version is outdated.
    pub versions: Vec<String>,
    /// The IDs that the cluster has had during an unfinished restore, and that its hosts may still have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_cluster_ids: Vec<String>,
}

impl MemberFiles {
    /// Collects the files of `dir` with `read`, which takes a file's name.
    pub fn collect(
        dir: &Path,
        read: impl Fn(&str) -> Result<Option<String>, CommandError>,
    ) -> Result<MemberFiles, CommandError> {
        let require = |name| {
            read(name)?.ok_or_else(|| {
                CommandError::input(format!("{} is missing", dir.join(name).display())).with_hint(
                    "name one member's directory, copied as a whole from `setup cluster`",
                )
            })
        };
        let config = require(CONFIG)?;
        let mut others = BTreeMap::from([(CLUSTER_ID.to_owned(), require(CLUSTER_ID)?)]);
        for name in Port::ALL.into_iter().flat_map(Port::file_names).chain([ENVIRONMENT]) {
            others.extend(read(name)?.map(|text| (name.to_owned(), text)));
        }
        let options = OptionsFile::parse(&dir.join(CONFIG), &config)?.options;
        for (option, name) in relative_files(&options) {
            let text = match name {
                FOUNDED => Some(read(name)?.unwrap_or_default()),
                _ if is_generated(name) => Some(require(name)?),
                _ if is_plain_name(name) => read(name)?,
                _ => None,
            };
            let missing = || {
                CommandError::input(format!("{option} names {name}, which is not installed"))
                    .with_hint(
                        "put the file next to cluster.toml, or give its absolute path on the host",
                    )
            };
            others.insert(name.to_owned(), text.ok_or_else(missing)?);
        }
        let versions = read(VERSIONS)?.unwrap_or_default().lines().map(str::to_owned).collect();
        Ok(MemberFiles { config, others, versions, former_cluster_ids: Vec::new() })
    }

    /// Returns a checksum of the configuration and of the user's files.
    pub fn options_checksum(&self) -> String {
        let files = self.others.iter().filter(|(name, _)| !is_generated(name));
        checksum(
            files.map(|(_, text)| text.as_str()).chain([self.config.as_str()]).collect::<String>(),
        )
    }

    pub fn cluster_id(&self) -> &str {
        self.others.get(CLUSTER_ID).map_or("", |text| text.trim())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_would_be_missing_on_the_host_is_found() {
        for (config, is_complete) in [
            ("cert-file = '/etc/a.crt'\nkey-file = ''\ndata-dir = 'missing'", true),
            ("backup-key-file = 'backup.key'", true),
            ("client-crl-file = 'missing'", false),
            ("key-file = '../client-ca/ca.key'", false),
        ] {
            let read = |name: &str| Ok((name != "missing").then(|| config.to_owned()));
            assert_eq!(MemberFiles::collect(Path::new(""), read).is_ok(), is_complete, "{config}");
        }
    }
}
