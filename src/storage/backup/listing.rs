//! Lists the files of one cluster. A file that has the wrong size counts as missing.

use std::collections::{BTreeMap, BTreeSet};

use super::{BackupCatalog, BackupError, BackupTarget, FileName, archive::FILE_BYTES_MIN};
use crate::types::{ClusterId, Index};

/// The files of one cluster in a destination.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The full backups and log files.
    pub catalog: BackupCatalog,
    /// The names of all other files, which include the markers and the files of the wrong size.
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
        let stored = target.list(&prefix, &after);
        Ok(Listing::new(stored.map_err(BackupError::of("listing backup files"))?))
    }

    /// Groups names and sizes by cluster. Omits clusters that have no usable file.
    pub fn by_cluster(stored: Vec<(String, u64)>) -> BTreeMap<ClusterId, BackupCatalog> {
        let mut clusters: BTreeMap<ClusterId, Vec<_>> = BTreeMap::new();
        for (name, bytes) in stored {
            if let Some(file) = FileName::of_marker(&name) {
                clusters.entry(file.cluster).or_default().push((name, bytes));
            }
        }
        let catalogs = clusters.into_iter().map(|(id, stored)| (id, Listing::new(stored).catalog));
        catalogs.filter(|(_, catalog)| !catalog.files.is_empty()).collect()
    }

    /// Builds the listing from the names and sizes of one cluster's files.
    pub fn new(stored: Vec<(String, u64)>) -> Listing {
        let mut markers: BTreeSet<String> = stored.iter().map(|(name, _)| name.clone()).collect();
        let mut files = Vec::new();
        for (name, bytes) in stored {
            let Some(file) = FileName::parse(&name) else { continue };
            // Version 0.2.0 and earlier record no sizes.
            let prefix = format!("{name}.size-");
            let has_size =
                markers.range(prefix.clone()..).next().is_some_and(|it| it.starts_with(&prefix));
            if bytes >= FILE_BYTES_MIN && (!has_size || markers.contains(&file.size_marker(bytes)))
            {
                markers.remove(&name);
                files.push(file);
            }
        }
        let mut catalog = BackupCatalog::new(files);
        // The leader has not yet repaired the loss of a file that is newer than all others.
        let newest = catalog.files.iter().map(|file| file.time).max();
        let recorded = markers.iter().filter_map(|name| FileName::of_marker(name));
        let lost = recorded.filter(|file| Some(file.time) > newest).max();
        catalog.last_written = catalog.last_written.max(lost);
        Listing { catalog, markers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::backup::{RestorePoint, Shortfall};

    #[test]
    fn file_of_the_wrong_size_counts_as_missing() {
        let full = "0000000000000001/0000000000000003-1-3-3000.full";
        let log = "0000000000000001/0000000000000006-0000000000000004-1-6-6000.log";
        for (bytes, recorded, is_usable) in [
            (Some(100), Some(100), true),
            (Some(100), None, true),
            (Some(99), Some(100), false),
            (Some(1000), Some(100), false),
            (Some(0), None, false),
            (None, Some(100), false),
        ] {
            let mut stored = vec![(full.to_owned(), 500)];
            stored.extend(bytes.map(|bytes| (log.to_owned(), bytes)));
            stored.extend(recorded.map(|bytes| (format!("{log}.size-{bytes}"), 0)));
            let catalog = Listing::new(stored).catalog;
            let (chain, shortfall) = catalog.resolve(RestorePoint::Latest).unwrap();
            let gap = (!is_usable).then(|| Shortfall::Gap(FileName::parse(log).unwrap()));
            assert_eq!((chain.logs.len(), shortfall), (usize::from(is_usable), gap), "{bytes:?}");
        }
    }
}
