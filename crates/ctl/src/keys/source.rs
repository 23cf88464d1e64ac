//! Gives `run` and `render` their keys: from the cluster or, with `--cache`, from a file until a
//! member can serve them.

use std::{fmt::Display, future::pending, mem, path::PathBuf, time::Duration};

use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{
        FailureKind,
        api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
        server_error::ServerErrorKind,
    },
};
use callboard_common::go_values::format_duration;
use tokio::time::{sleep, timeout};

use crate::keys::{
    cache::{CacheFile, CachedKeys, CachedRange},
    range::Pages,
    version::KeysVersion,
};

/// The shortest time between two reads that no change has caused.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often unchanged keys are confirmed, unless `--max-stale` is short.
const REFRESH_INTERVAL: Duration = Duration::from_mins(1);

#[derive(clap::Args, Debug)]
pub struct CacheArgs {
    /// Keep the last accepted keys in this private file, and start from it if no member can serve them
    /// and it is within --max-stale. Give each command a separate file
    #[arg(long, value_name = "FILE", requires = "max_stale")]
    pub cache: Option<PathBuf>,
}

/// Reads ranges at one revision, either all from the cluster or all from the cache.
pub struct RangeReader<'a> {
    context: &'a Context,
    record: CachedKeys,
    is_cached: bool,
    /// Whether it reads the cluster's history.
    is_historical: bool,
    /// Whether a member without a leader has served any of them.
    is_stale: bool,
}

impl RangeReader<'_> {
    /// Returns the revision of the keys, or 0 if none have been read.
    pub fn revision(&self) -> i64 {
        self.record.revision
    }

    /// Whether the keys come from the cache or the history, and so may be outdated.
    pub fn is_earlier(&self) -> bool {
        self.is_cached || self.is_historical
    }

    /// Returns the version of the keys that have been read.
    pub fn version(&self) -> KeysVersion {
        KeysVersion::of(self.record.ranges.iter().flat_map(|range| &range.keys))
    }

    pub async fn read(&mut self, request: &RangeRequest) -> Result<Vec<KeyValue>, CommandError> {
        if let Some(range) = self.recorded(request).filter(|range| !range.is_denied) {
            return Ok(range.keys.clone());
        }
        if self.is_cached {
            return Err(CommandError::failure(format!("it does not have {}", shown(&request.key))));
        }
        let (context, record) = (self.context, &mut self.record);
        let pinned = RangeRequest { revision: record.revision, ..request.clone() };
        let (mut pages, mut keys) = (Pages::new(context, pinned), Vec::new());
        while let Some(page) = pages.next().await? {
            if record.revision == 0 {
                let header = page.header.unwrap_or_default();
                (record.revision, record.cluster_id) = (header.revision, header.cluster_id);
                record.stale_seconds = context.client().await?.staleness.last_age().as_secs();
            }
            self.is_stale |= context.client().await?.staleness.is_stale();
            keys.extend(page.kvs);
        }
        self.add(request, keys.clone(), false);
        Ok(keys)
    }

    /// Like [`read`](Self::read), but returns `None` if the user lacks the permission.
    pub async fn read_if_permitted(
        &mut self,
        request: &RangeRequest,
    ) -> Result<Option<Vec<KeyValue>>, CommandError> {
        if self.recorded(request).is_some_and(|range| range.is_denied) {
            return Ok(None);
        }
        match self.read(request).await {
            Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
                self.add(request, Vec::new(), true);
                Ok(None)
            }
            keys => keys.map(Some),
        }
    }

    fn recorded(&self, request: &RangeRequest) -> Option<&CachedRange> {
        let mut ranges = self.record.ranges.iter();
        ranges.find(|range| range.key == request.key && range.range_end == request.range_end)
    }

    fn add(&mut self, request: &RangeRequest, keys: Vec<KeyValue>, is_denied: bool) {
        let (key, range_end) = (request.key.clone(), request.range_end.clone());
        self.record.ranges.push(CachedRange { key, range_end, keys, is_denied });
    }
}

/// Where a command's keys have come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Cached,
    /// A member has served or denied the keys, so this process no longer reads the cache.
    Connected,
}

/// Reads a command's keys, and maintains its cache.
pub struct KeySource<'a> {
    context: &'a Context,
    cache: Option<CacheFile>,
    phase: Phase,
    /// Whether access was denied, and no current member has granted it since.
    is_denied: bool,
    /// The result of the last read from the cluster, until the command accepts it.
    latest: Option<CachedKeys>,
    /// The last keys that the command has accepted, which are those in the cache.
    accepted: Vec<CachedRange>,
    /// The last problem with the cache, which is not reported again.
    last_warning: Option<&'static str>,
}

impl<'a> KeySource<'a> {
    pub fn new(context: &'a Context, args: &CacheArgs) -> Result<KeySource<'a>, CommandError> {
        let cache = args.cache.as_ref().map(|path| CacheFile::new(path, &context.global));
        let (cache, phase) = (cache.transpose()?, Phase::Starting);
        Ok(KeySource {
            context,
            is_denied: cache.as_ref().is_some_and(CacheFile::is_empty),
            cache,
            phase,
            latest: None,
            accepted: Vec::new(),
            last_warning: None,
        })
    }

    /// Whether the last keys came from the cache. Their revision is then no start for a watch.
    pub fn is_cached(&self) -> bool {
        self.phase == Phase::Cached
    }

    /// Runs `work` on the cluster's keys. If no member can serve them, runs it again on the cache.
    pub async fn read<T>(
        &mut self,
        work: impl AsyncFn(&mut RangeReader<'a>) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let mut reader = self.cluster_reader();
        let error = match Box::pin(work(&mut reader))
            .await
            .and_then(|result| self.check_not_older(&reader).map(|()| result))
        {
            Ok(result) => {
                if mem::replace(&mut self.phase, Phase::Connected) == Phase::Cached {
                    self.context.note("a member serves the keys again; no longer using the cache");
                }
                self.latest = self.cache.is_some().then_some(reader.record);
                return Ok(result);
            }
            Err(error) => error,
        };
        self.check_denial(&error);
        let may_use = error.kind == Some(FailureKind::Outage) && self.phase != Phase::Connected;
        let Some(cache) = self.cache.as_ref().filter(|_| may_use) else { return Err(error) };
        let path = cache.path.display();
        let unusable =
            |cause: &dyn Display| error.with_hint(format!("cannot use the cache {path}: {cause}"));
        let (record, age) = match cache.load() {
            Ok(loaded) => loaded,
            Err(cause) => return Err(unusable(&cause)),
        };
        let mut reader = self.cache_reader(record);
        let result = Box::pin(work(&mut reader)).await.map_err(|cause| unusable(&cause))?;
        if mem::replace(&mut self.phase, Phase::Cached) == Phase::Starting {
            self.context.note(format_args!(
                "no member can serve the keys; using the cache {path}, which was current {} ago",
                format_duration(age)
            ));
        }
        self.accepted = reader.record.ranges;
        Ok(result)
    }

    /// Writes the keys that were last read to the cache, if they are those of `revision`.
    pub fn accept(&mut self, revision: i64) {
        if let Some(record) = self.latest.take_if(|record| record.revision == revision) {
            self.save(record);
        }
    }

    /// Runs `work` on the cache, if there is one that may be used.
    pub async fn read_cache<T>(
        &self,
        work: impl AsyncFn(&mut RangeReader<'a>) -> Result<T, CommandError>,
    ) -> Option<T> {
        let (record, _) = self.cache.as_ref()?.load().ok()?;
        work(&mut self.cache_reader(record)).await.ok()
    }

    /// Runs `work` on the keys as they were at `revision`. They are not cached.
    pub async fn read_at<T>(
        &self,
        revision: i64,
        work: impl AsyncFn(&mut RangeReader<'a>) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let mut reader = RangeReader { is_historical: true, ..self.cluster_reader() };
        reader.record.revision = revision;
        Box::pin(work(&mut reader)).await
    }

    /// Keeps the cache fresh. Returns only if the keys have come from it, once a member responds.
    pub async fn maintain_cache(&mut self) {
        if self.is_cached() { self.wait_for_member().await } else { self.keep_fresh().await }
    }

    async fn wait_for_member(&mut self) {
        let mut has_warned = false;
        loop {
            sleep(RETRY_DELAY).await;
            if !self.refresh().await.is_err_and(|error| error.kind == Some(FailureKind::Outage)) {
                return;
            }
            if !has_warned && let Some(Err(cause)) = self.cache.as_ref().map(CacheFile::load) {
                self.warn("still running with the keys from", &cause);
                has_warned = true;
            }
        }
    }

    /// Confirms the cache from time to time, so that keys that never change do not expire from it.
    async fn keep_fresh(&mut self) {
        let Some(cache) = &self.cache else { return pending().await };
        let interval = (cache.max_stale / 10).min(REFRESH_INTERVAL).saturating_sub(RETRY_DELAY);
        let Ok(client) = self.context.client().await else { return pending().await };
        loop {
            // A watch retries after this denial, instead of returning it.
            if timeout(interval, client.certificate_rejected()).await.is_ok() {
                self.discard();
            }
            sleep(RETRY_DELAY).await;
            _ = self.refresh().await; // the watches report failures
        }
    }

    /// Reads the accepted ranges from the cluster, and renews the cache if they have not changed.
    async fn refresh(&mut self) -> Result<(), CommandError> {
        let mut reader = self.cluster_reader();
        for CachedRange { key, range_end, is_denied, .. } in self.accepted.clone() {
            let request = RangeRequest { key, range_end, ..RangeRequest::default() };
            let result = if is_denied {
                reader.read_if_permitted(&request).await.map(drop)
            } else {
                reader.read(&request).await.map(drop)
            };
            result.inspect_err(|error| self.check_denial(error))?;
        }
        self.check_not_older(&reader)?;
        if reader.record.ranges == self.accepted {
            self.save(reader.record);
        }
        Ok(())
    }

    /// Treats a stale member like an outage if it would take the command back behind a denial, or behind
    /// its cache.
    fn check_not_older(&mut self, reader: &RangeReader<'_>) -> Result<(), CommandError> {
        self.is_denied &= reader.is_stale;
        let is_cache_newer = |cache: &CacheFile| cache.is_newer_than(&reader.record);
        let message = if self.is_denied {
            "after a denial, only a member with a leader can grant access again"
        } else if self.phase != Phase::Connected && self.cache.as_ref().is_some_and(is_cache_newer)
        {
            "the member's copy is older than the cache"
        } else {
            return Ok(());
        };
        Err(CommandError { kind: Some(FailureKind::Outage), ..CommandError::failure(message) })
    }

    fn cluster_reader(&self) -> RangeReader<'a> {
        let record = self.cache.as_ref().map_or_default(CacheFile::start_record);
        RangeReader { is_cached: false, ..self.cache_reader(record) }
    }

    fn cache_reader(&self, record: CachedKeys) -> RangeReader<'a> {
        let context = self.context;
        RangeReader { context, record, is_cached: true, is_historical: false, is_stale: false }
    }

    /// Writes the cache. A failure is only a warning, because the command has its keys.
    fn save(&mut self, record: CachedKeys) {
        let Some(cache) = self.cache.as_ref().filter(|_| record.revision > 0) else { return };
        match cache.save(&record) {
            Ok(()) => self.last_warning = None,
            Err(cause) => self.warn("cannot write", &cause),
        }
        self.accepted = record.ranges;
    }

    /// Empties the cache if `error` is a denial.
    pub fn check_denial(&mut self, error: &CommandError) {
        if error.kind == Some(FailureKind::Denial) {
            self.discard();
        }
    }

    fn discard(&mut self) {
        (self.phase, self.latest, self.is_denied) = (Phase::Connected, None, true);
        match self.cache.as_ref().map(CacheFile::discard) {
            Some(Ok(true)) => self.warn("emptied", &"access was denied"),
            Some(Err(cause)) => self.warn("cannot empty", &cause),
            Some(Ok(false)) | None => {}
        }
    }

    fn warn(&mut self, action: &'static str, cause: &dyn Display) {
        if let Some(cache) = &self.cache
            && self.last_warning.replace(action) != Some(action)
        {
            self.context.note(format_args!("{action} the cache {}: {cause}", cache.path.display()));
        }
    }
}
