//! Records in `founded-file` that this member has been part of a cluster.

use std::{fs, io::Write as _};

use crate::{config::Config, types::ClusterId};

/// Writes the cluster's ID to the file, unless it has one. A failure does not prevent the startup.
pub(super) fn record(config: &Config, cluster: ClusterId) {
    let Some(path) = &config.founded_file else { return };
    if fs::metadata(path).is_ok_and(|file| file.len() > 0) {
        return;
    }
    // The service may write this file, but not its directory, so the file is not replaced.
    let file = fs::OpenOptions::new().append(true).create(true).open(path);
    let written =
        file.and_then(|mut file| writeln!(file, "{cluster:x}").and_then(|()| file.sync_all()));
    if let Err(error) = written {
        tracing::warn!(
            %error,
            path = %path.display(),
            "cannot write founded-file; set wait-for-all-founders instead"
        );
    }
}
