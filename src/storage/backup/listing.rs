//! Lists the files of one cluster.

use std::collections::BTreeSet;

use super::{BackupError, BackupTarget, Catalog, FileName};
use crate::types::{ClusterId, Index};

/// The files of one cluster in a destination.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The full backups and log files.
    pub catalog: Catalog,
    /// The names of all other files, which include the markers.
    pub markers: BTreeSet<String>,
}

impl Listing {
    /// Lists the files whose last entry is `from` or later.
    pub fn read(
        target: &mut dyn BackupTarget,
        cluster: ClusterId,
        from: Index,
    ) -> Result<Listing, BackupError> {
        let prefix = format!("{:016x}/", cluster.0);
        let after = if from.0 == 0 { String::new() } else { format!("{prefix}{:016x}", from.0) };
        let names =
            target.list(&prefix, &after).map_err(BackupError::of("listing backup files"))?;
        let (mut files, mut markers) = (Vec::new(), BTreeSet::new());
        for name in names {
            match FileName::parse(&name) {
                Some(file) => files.push(file),
                None => _ = markers.insert(name),
            }
        }
        Ok(Listing { catalog: Catalog::new(files), markers })
    }
}
