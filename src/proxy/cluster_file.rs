//! The `<data-dir>/proxy/cluster` file, which stores the members' last known peer URLs in etcd's
//! format. It lets a proxy find a cluster whose membership has changed since the proxy was
//! configured.

use std::{
    fs, io,
    io::Write,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use callboard_common::file_owner::hand_over;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Content {
    #[serde(rename = "PeerURLs")]
    peer_urls: Vec<String>,
}

/// The cluster file of a proxy.
#[derive(Clone, Debug)]
pub struct ClusterFile(PathBuf);

impl ClusterFile {
    /// Returns the cluster file for a data directory, creating its parent directory.
    pub fn in_data_dir(data_dir: &Path) -> io::Result<ClusterFile> {
        let folder = data_dir.join("proxy");
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        hand_over(&folder);
        Ok(ClusterFile(folder.join("cluster")))
    }

    /// Reads the peer URLs. `None` if the file does not exist yet.
    pub fn read(&self) -> io::Result<Option<Vec<String>>> {
        match fs::read(&self.0) {
            Ok(bytes) => {
                let content: Content = serde_json::from_slice(&bytes)?;
                Ok(Some(content.peer_urls))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Replaces the file atomically.
    pub fn write(&self, peer_urls: &[String]) -> io::Result<()> {
        let content = serde_json::to_vec(&Content { peer_urls: peer_urls.to_vec() })?;
        let temporary = self.0.with_extension("bkp");
        let options = || {
            let mut options = fs::OpenOptions::new();
            options.write(true).create(true).truncate(true).mode(0o600);
            options
        };
        let mut file = options().open(&temporary)?;
        hand_over(&temporary);
        file.write_all(&content)?;
        file.sync_all()?;
        fs::rename(&temporary, &self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_written_and_read() {
        let folder = tempfile::tempdir().unwrap();
        let file = ClusterFile::in_data_dir(&folder.path().join("data")).unwrap();
        assert_eq!(file.read().unwrap(), None);
        file.write(&["http://a:1".to_owned()]).unwrap();
        file.write(&["http://b:1".to_owned(), "http://c:1".to_owned()]).unwrap();
        assert_eq!(file.read().unwrap().unwrap(), ["http://b:1", "http://c:1"]);
        let path = folder.path().join("data/proxy/cluster");
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text, r#"{"PeerURLs":["http://b:1","http://c:1"]}"#);
        fs::write(&path, "{").unwrap();
        assert!(file.read().is_err());
    }
}
