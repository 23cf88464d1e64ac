//! Follows the folder of `run`, and reports what has become of each of its states.

use std::time::Duration;

use bytes::Bytes;
use callboard_client::{context::Context, error::CommandError, rpc::api::mvccpb::KeyValue};
use tokio::time::sleep;

use super::variables::Variables;
use crate::keys::{
    folders::{missing, range_of},
    source::{KeySource, RangeReader},
    stale::is_outdated,
    watched_ranges::WatchedRanges,
};

/// The retry delay after a failure to read the keys.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A folder whose keys become variables.
pub struct Folder<'a> {
    context: &'a Context,
    prefix: Bytes,
    source: KeySource<'a>,
    pub ranges: WatchedRanges<'a>,
    /// The revision of the latest state that has been returned.
    revision: i64,
    /// The next state must not come from a stale member that is behind this revision.
    revision_min: i64,
    /// Whether a change has been reported, and the keys have not been read since.
    is_read_due: bool,
}

impl<'a> Folder<'a> {
    /// Reads the folder for the first time.
    pub async fn open(
        context: &'a Context,
        prefix: Bytes,
        mut source: KeySource<'a>,
        ranges: WatchedRanges<'a>,
    ) -> Result<(Folder<'a>, Variables), CommandError> {
        let (keys, revision) = source.read(async |reader| read(reader, &prefix).await).await?;
        if keys.is_empty() {
            return Err(missing(context, &prefix).await);
        }
        let mut folder = Folder {
            context,
            prefix,
            source,
            ranges,
            revision,
            revision_min: revision,
            is_read_due: false,
        };
        match Variables::from_keys(&folder.prefix, &keys) {
            Ok(variables) => Ok((folder, variables)),
            Err(error) => {
                folder.reject(&error.message);
                folder.ranges.flush().await;
                Err(error)
            }
        }
    }

    /// Waits until the keys may have changed, and returns their variables. Cancel safe.
    pub async fn next(&mut self) -> Result<Variables, CommandError> {
        loop {
            match self.read_next().await {
                Ok((_, revision))
                    if is_outdated(self.context, revision, self.revision_min).await => {}
                Ok((keys, revision)) => {
                    self.revision = revision;
                    self.revision_min = revision;
                    self.is_read_due = false;
                    return Variables::from_keys(&self.prefix, &keys);
                }
                Err(error) => self.context.note_error(&error),
            }
            self.is_read_due = true;
            self.ranges.during(sleep(RETRY_DELAY)).await;
        }
    }

    /// Returns the revision of the latest state.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether the latest state has come from the cache.
    pub fn is_cached(&self) -> bool {
        self.source.is_cached()
    }

    /// Makes [`next`](Self::next) return a state of at least `revision`, even without a change.
    pub fn read_again(&mut self, revision: i64) {
        self.revision_min = revision;
        self.is_read_due = true;
    }

    async fn read_next(&mut self) -> Result<(Vec<KeyValue>, i64), CommandError> {
        let Folder { context, prefix, source, ranges, .. } = self;
        if !self.is_read_due {
            if !source.is_cached() {
                ranges.watch(context, vec![range_of(prefix)], self.revision).await?;
            }
            source.changed(ranges).await?;
            self.is_read_due = true;
        }
        ranges.during(source.read(async |reader| read(reader, prefix).await)).await
    }

    /// Records that the program runs with the latest state.
    pub fn accept(&mut self) {
        self.source.accept(self.revision);
        self.report(None);
    }

    /// Records that the program does not run with the latest state.
    pub fn reject(&mut self, reason: &str) {
        self.report(Some(reason));
    }

    fn report(&mut self, rejection: Option<&str>) {
        // The revision of a cache may be from before a restore.
        if !self.source.is_cached() && !self.is_read_due {
            self.ranges.report(&[range_of(&self.prefix)], self.revision, rejection);
        }
    }

    /// Returns the variables that the cache has from an earlier run.
    pub async fn cached(&self) -> Option<Variables> {
        let cached = self.source.read_cache(async |reader| read(reader, &self.prefix).await);
        Variables::from_keys(&self.prefix, &cached.await?.0).ok()
    }
}

/// Reads the keys in a folder and returns them with their revision.
async fn read(
    reader: &mut RangeReader<'_>,
    prefix: &Bytes,
) -> Result<(Vec<KeyValue>, i64), CommandError> {
    Ok((reader.read(&range_of(prefix)).await?, reader.revision()))
}
