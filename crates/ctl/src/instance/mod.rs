//! Drives an instance of `run` or `render`: it follows keys, applies each state in its turn, and reports
//! what has become of it.
//!
//! [`engine`] makes all decisions. The other modules are the tasks that carry out its effects, and a
//! command supplies only a [`Recipe`] and a [`Target`].

mod attempts;
mod baseline;
mod confirmer;
pub mod engine;
mod link;
mod lock;
mod queue;
mod watches;

use std::{future::pending, time::Duration};

use callboard_client::{
    context::Context, error::CommandError, rpc::api::etcdserverpb::RangeRequest,
};
use tokio::time::sleep;

use self::{
    confirmer::Confirmer,
    engine::{Engine, Input, KeyState, Policy, Startup, Unusable},
    lock::RollingLock,
    watches::Watches,
};
pub(crate) use self::{link::Link, lock::RollingArgs};
use crate::keys::{
    source::{KeySource, RangeReader},
    stale::is_outdated,
};

/// The retry delay after a failure to read the keys.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Turns keys into what a [`Target`] applies.
pub(crate) trait Recipe {
    type Content: Clone + PartialEq;

    /// Reads the keys that it needs. Fails if they cannot be read.
    async fn prepare(
        &self,
        reader: &mut RangeReader<'_>,
    ) -> Result<Prepared<Self::Content>, CommandError>;
}

/// The result of a [`Recipe`].
pub(crate) struct Prepared<C> {
    /// What the keys produce, or why they are unusable.
    pub content: Result<C, CommandError>,
    /// The ranges that must be watched.
    pub ranges: Vec<RangeRequest>,
}

/// The program or the file of an instance.
pub(crate) trait Target<C> {
    /// Returns what it still has from an earlier run.
    fn installed(&self) -> Option<C>;

    /// Carries out the orders of `link`, and reports its condition there, until the command must exit.
    async fn serve(self, link: &Link<C>) -> Result<(), CommandError>;
}

/// An instance that has read its keys for the first time.
pub(crate) struct Instance<'a, R: Recipe> {
    reader: Reader<'a, R>,
    keys: KeyState<R::Content>,
    /// Why those keys are unusable.
    error: Option<CommandError>,
}

impl<'a, R: Recipe> Instance<'a, R> {
    /// Reads the keys, from the cache if no member can serve them.
    pub async fn open(
        context: &'a Context,
        source: KeySource<'a>,
        recipe: &'a R,
        rolling: &'a RollingArgs,
    ) -> Result<Instance<'a, R>, CommandError> {
        let mut reader = Reader { context, source, recipe, rolling };
        let (keys, error) = reader.read().await?;
        rolling.check_not_watched(&keys.ranges)?;
        Ok(Instance { reader, keys, error })
    }

    /// Returns what the keys produce.
    pub fn content(&mut self) -> Result<&R::Content, CommandError> {
        let error = |Unusable(reason): &_| {
            self.error.take().unwrap_or_else(|| CommandError::failure(reason))
        };
        self.keys.content.as_ref().map_err(error)
    }

    /// Writes the keys to the cache, for a command that does not follow them.
    pub fn accept(&mut self) {
        self.reader.source.accept(self.keys.revision);
    }

    /// Applies the keys to `target` until that ends. With `follows`, it applies their changes too.
    pub async fn run(
        mut self,
        policy: Policy,
        follows: bool,
        target: impl Target<R::Content>,
    ) -> Result<(), CommandError> {
        let Reader { context, recipe, rolling, .. } = self.reader;
        let (lock, name) = (RollingLock::new(context, rolling, &policy), policy.name.clone());
        let source = &self.reader.source;
        let mut attempts = match &lock {
            Some(lock) if !source.is_cached() => lock.check_access().await?,
            _ => Vec::new(),
        };
        let mut cached = match name {
            Some(_) => source.read_cache(async |it| recipe.prepare(it).await?.content).await,
            None => None,
        };
        let installed = target.installed();
        if let (Some(lock), None, None) = (&lock, &cached, &installed) {
            cached = Box::pin(self.read_baseline(lock, &mut attempts)).await?;
        }
        let Instance { mut reader, keys, error } = self;
        if let Some(error) = error.as_ref().filter(|_| cached.is_some()) {
            context.note_error(error);
        }
        let (error, first) =
            (error.filter(|_| cached.is_none()), (keys.ranges.clone(), keys.revision));
        let startup = Startup { keys, cached, installed, attempts };
        let link = &Link::new(Engine::start(policy, startup));
        let mut confirmer = Confirmer::new(context, name.unwrap_or_default());
        let first = if follows { first } else { (Vec::new(), 0) };
        let result = tokio::select! {
            biased;
            result = Box::pin(target.serve(link)) => result,
            never = Box::pin(reader.follow(link, first, follows)) => match never {},
            never = Box::pin(confirmer.serve(link)) => match never {},
            never = Box::pin(serve_lock(lock.as_ref(), link)) => match never {},
            never = link.keep_time() => match never {},
        };
        link.handle(Input::Exited);
        if let Some(revision) = link.accepted.try_take() {
            reader.source.accept(revision);
        }
        let release = async {
            if let Some(lock) = &lock {
                lock.release(link).await;
            }
        };
        tokio::join!(Box::pin(confirmer.flush(link)), Box::pin(release));
        error.map_or(result, Err)
    }
}

async fn serve_lock<C: Clone + PartialEq>(lock: Option<&RollingLock<'_>>, link: &Link<C>) -> ! {
    let Some(lock) = lock else { pending().await };
    lock.serve(link).await
}

/// Reads an instance's keys whenever its engine asks for them.
struct Reader<'a, R> {
    context: &'a Context,
    source: KeySource<'a>,
    recipe: &'a R,
    rolling: &'a RollingArgs,
}

impl<R: Recipe> Reader<'_, R> {
    /// Returns the keys, and the error that makes them unusable.
    async fn read(&mut self) -> Result<(KeyState<R::Content>, Option<CommandError>), CommandError> {
        let recipe = self.recipe;
        let read = self.source.read(async |reader| {
            Ok((recipe.prepare(reader).await?, reader.revision(), reader.version()))
        });
        let (Prepared { content, mut ranges }, revision, version) = read.await?;
        let (content, error) = match self.rolling.check_not_watched(&ranges).and(content) {
            Ok(content) => (Ok(content), None),
            Err(error) => (Err(Unusable(error.message.clone())), Some(error)),
        };
        if self.source.is_cached() {
            ranges.clear();
        }
        Ok((KeyState { revision, version, ranges, content }, error))
    }

    /// Watches the keys and keeps the cache, beginning with the ranges and the revision of the first read.
    async fn follow(
        &mut self,
        link: &Link<R::Content>,
        (mut ranges, mut revision): (Vec<RangeRequest>, i64),
        follows: bool,
    ) -> ! {
        let mut watches = Watches::new(self.context, link);
        loop {
            watches.watch(ranges, revision).await;
            let revision_min = loop {
                tokio::select! {
                    biased;
                    revision = link.accepted.take() => self.source.accept(revision),
                    revision_min = link.reads.take() => break revision_min,
                    error = watches.receive() => self.source.check_denial(&error),
                    () = Box::pin(self.source.maintain_cache()), if follows => {
                        link.handle(Input::Changed { revision: None });
                    }
                }
            };
            let keys = self.read_newer(&mut watches, revision_min).await;
            (ranges, revision) = (keys.ranges.clone(), keys.revision);
            link.handle(Input::Read(keys));
        }
    }

    /// Reads the keys until that succeeds. The watches stay open, so that `--wait-for-watchers` does not
    /// overlook the instance.
    async fn read_newer(
        &mut self,
        watches: &mut Watches<'_, R::Content>,
        revision_min: i64,
    ) -> KeyState<R::Content> {
        let context = self.context;
        loop {
            match watches.during(Box::pin(self.read())).await {
                Ok((keys, _)) if is_outdated(context, keys.revision, revision_min).await => {}
                Ok((keys, error)) => {
                    error.inspect(|error| context.note_error(error));
                    return keys;
                }
                Err(error) => context.note_error(&error),
            }
            watches.during(sleep(RETRY_DELAY)).await;
        }
    }
}
