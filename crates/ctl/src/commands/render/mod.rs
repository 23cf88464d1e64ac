//! `callboard render`: renders a file from a template and keys, and keeps it up to date.

mod filters;
mod functions;
mod reload;
mod shell;
mod target;
mod template;

use std::{
    future::pending,
    path::{Path, PathBuf},
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::etcdserverpb::RangeRequest,
    settings::parse_duration,
    system::{
        atomic_file::{self, is_stream},
        supervisor,
    },
};
use callboard_common::{named_watchers::parse_watcher_name, services::DEFAULT_PREFIX};
use rustix::process::Signal;
use tokio::time::sleep;

use self::{
    reload::Reload,
    shell::Shell,
    target::{NotReplaced, Target, TargetOptions, parse_mode},
    template::{Rendered, Template},
};
use super::services::parse_prefix;
use crate::keys::{
    rolling_lock::{RollingArgs, RollingLock, Stage, Step},
    source::{CacheArgs, KeySource, KeysVersion},
    stale::{StaleArgs, is_outdated},
    watched_ranges::WatchedRanges,
};

/// The retry delay after a failure to read the keys.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often to check whether the user may now read the drains.
const PERMISSION_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Render a template to a file and keep it up to date
///
/// Templates use Jinja syntax, with these functions:
///
///   key("/app/db/host")      the value of a key; an error if it does not exist
///   key("/app/port", 80)     the same, with a default
///   keys("/app/")            all keys in a folder, each with .key, .name (relative) and .value
///   folder("/app/")          the same as nested maps: folder("/app/").db.port
///   service("web")           the instances of a service, each with .address, .weight and more
///   services()               the names of all services
///   env("HOSTNAME")          an environment variable
///   fail("message")          stops the rendering with an error
///
/// Values are strings; convert them with the filters `bool`, `int`, `float` and `from_json`.
/// Ansible's filters for base64, regular expressions, YAML and shell quoting are also available.
/// The file is replaced atomically and keeps its permissions. A file that cannot be replaced,
/// such as one mounted into a container, is overwritten in place.
#[derive(clap::Args, Debug)]
#[command(verbatim_doc_comment)]
#[expect(clippy::doc_markdown, reason = "the comment is the help text")]
#[command(after_help = "Examples:
  callboard render app.conf.j2 - --once    # to standard output
  callboard render app.conf.j2 app.conf --check './server --test {}' --reload 'pkill -HUP server'")]
pub struct RenderArgs {
    /// The template; - for standard input
    template: PathBuf,
    /// The file to write; - for standard output
    file: PathBuf,
    /// Write the file only if this command succeeds. The path of the new content replaces {}, or is
    /// appended. After startup, it is retried until it succeeds
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// Run this command after the file has changed. It is retried until it succeeds
    #[arg(long, value_name = "COMMAND")]
    reload: Option<String>,
    /// How long --check and --reload may run before they are stopped and retried. 0 means no limit
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    exec_timeout: Duration,
    /// The permissions of a new file, in octal, such as 0600. An existing file keeps its own
    #[arg(long, value_name = "MODE", value_parser = parse_mode)]
    mode: Option<u32>,
    /// Render the file once and exit
    #[arg(long)]
    once: bool,
    /// Confirm each change under this name once --check and --reload have succeeded, or reject it
    /// with their error, for --applied-by
    #[arg(long, value_name = "NAME", conflicts_with = "once", value_parser = parse_watcher_name)]
    watcher: Option<String>,
    #[command(flatten)]
    rolling: RollingArgs,
    #[command(flatten)]
    pub stale: StaleArgs,
    #[command(flatten)]
    cache: CacheArgs,
    /// The prefix of all services, as configured on the members
    #[arg(long, value_name = "PREFIX", default_value = DEFAULT_PREFIX)]
    #[arg(env = "CALLBOARD_SERVICES_PREFIX", value_parser = parse_prefix)]
    services_prefix: String,
}

impl RenderArgs {
    /// Whether the output is a stream rather than a file that can be replaced.
    fn is_stream(&self) -> bool {
        self.file == Path::new("-") || is_stream(&self.file)
    }

    /// Whether the command keeps the file up to date.
    pub fn is_continuous(&self) -> bool {
        !self.once && !self.is_stream()
    }

    fn exec_timeout(&self) -> Option<Duration> {
        Some(self.exec_timeout).filter(|timeout| !timeout.is_zero())
    }

    fn target_options(&self) -> TargetOptions<'_> {
        TargetOptions {
            path: &self.file,
            check: self.check.as_deref(),
            mode: self.mode,
            tracks_edits: self.watcher.is_some(),
        }
    }
}

pub async fn run(context: &Context, args: RenderArgs) -> Result<(), CommandError> {
    let template = Template::load(context, &args.template, &args.services_prefix)?;
    if args
        .cache
        .cache
        .as_ref()
        .is_some_and(|it| std::path::absolute(it).ok() == std::path::absolute(&args.file).ok())
    {
        return Err(CommandError::arguments("--cache must differ from the file to write"));
    }
    if args.watcher.is_some() && args.is_stream() {
        return Err(CommandError::arguments("--watcher needs a file that is kept up to date"));
    }
    if args.mode.is_some() && args.is_stream() {
        return Err(CommandError::arguments("--mode needs a regular file"));
    }
    let mut source = KeySource::new(context, &args.cache)?;
    let mut ranges = WatchedRanges::new(context, args.watcher.as_deref());
    let lock = RollingLock::new(context, &args.rolling, args.watcher.as_deref());
    let task = Box::pin(async {
        if args.is_stream() {
            return print(context, &mut source, &args.file, &template).await;
        }
        let shell = Shell::new(args.exec_timeout(), args.watcher.is_some());
        let keeper = FileKeeper {
            context,
            is_once: args.once,
            template: &template,
            source,
            ranges: &mut ranges,
            lock: &lock,
            shell: &shell,
            target: Target::new(context, args.target_options(), &shell),
            reload: Reload::new(args.reload.as_deref(), &shell, &args.file),
            is_first: true,
            revision_min: 0,
        };
        keeper.run().await
    });
    let usual = [Signal::INT, Signal::TERM];
    let signal = lock.during(supervisor::until_signal(&usual, task)).await?;
    if signal.is_some() {
        ranges.report_stop();
        ranges.flush().await;
    }
    match signal {
        // These signals are the regular way to end continuous rendering.
        Some(signal) if !args.is_continuous() || !usual.contains(&signal.kind) => {
            signal.terminate_process()
        }
        _ => Ok(()),
    }
}

async fn print(
    context: &Context,
    source: &mut KeySource<'_>,
    device: &Path,
    template: &Template,
) -> Result<(), CommandError> {
    let rendered = source.read(async |reader| template.render(context, reader).await).await?;
    let text = rendered.text?;
    source.accept(rendered.revision);
    if device == Path::new("-") {
        return context.output.write(text.as_bytes());
    }
    atomic_file::write(device, 0o666, text.as_bytes())
        .map_err(|error| CommandError::io(device.display(), &error))
}

/// Keeps a file up to date, and reports what has become of each state of its keys.
struct FileKeeper<'a, 'r> {
    context: &'a Context,
    is_once: bool,
    template: &'r Template,
    source: KeySource<'a>,
    ranges: &'r mut WatchedRanges<'a>,
    lock: &'r RollingLock<'a>,
    shell: &'r Shell,
    target: Target<'r>,
    reload: Reload<'r>,
    /// Whether this is the first rendering, which needs no lock, and whose failure ends the command.
    is_first: bool,
    /// Keys of an earlier revision are ignored if they come from a stale member.
    revision_min: i64,
}

/// What has become of the file after a rendering.
enum FileUpdate {
    /// The file has had this text, now or earlier.
    Done,
    WaitsForLock,
    /// The command has the lock, but its keys are from before that.
    NeedsNewerKeys,
    Failed(NotReplaced),
}

impl FileKeeper<'_, '_> {
    async fn run(mut self) -> Result<(), CommandError> {
        loop {
            let (Rendered { text, requests, revision }, version) = self.render().await?;
            // The revision of a cache may be from before a restore.
            let requests = if self.source.is_cached() { Vec::new() } else { requests };
            if !self.is_once && !self.source.is_cached() {
                self.ranges.watch(self.context, requests.clone(), revision).await?;
            }
            let text = self.lock.check_not_watched(&requests).and(text);
            let mut delays = Vec::new();
            // `None` while the stage depends on the reload.
            let mut stage = match self.update_file(text, revision, version).await {
                FileUpdate::Done => None,
                FileUpdate::WaitsForLock => Some(Stage::Due { revision }),
                FileUpdate::NeedsNewerKeys => continue,
                FileUpdate::Failed(NotReplaced { error, retry_delay }) => {
                    self.reject(&requests, revision, &error);
                    if self.is_first {
                        self.ranges.flush().await;
                        return Err(error);
                    }
                    // The old file stays.
                    self.note_failure(error, retry_delay);
                    delays.extend(retry_delay);
                    Some(Stage::Rejected)
                }
            };
            self.is_first = false;
            if let Err(failed) = self.ranges.during(self.target.reload(&mut self.reload)).await {
                if self.is_once {
                    let hint = "the next run retries the reload, even if the file is unchanged";
                    return Err(failed.error.with_hint(hint));
                }
                if stage.is_none() && failed.is_rejection {
                    self.reject(&requests, revision, &failed.error);
                    stage = Some(Stage::Rejected);
                }
                stage.get_or_insert(Stage::Unconfirmed);
                self.note_failure(failed.error, Some(failed.retry_delay));
                delays.push(failed.retry_delay);
            }
            let is_settled = stage.is_none();
            let stage = stage.unwrap_or_else(|| self.accept_unless_edited(&requests, revision));
            if self.is_once {
                return Ok(());
            }
            // If the lock has arrived in the meantime, the wait ends immediately.
            self.lock.advance(stage, self.ranges);
            delays.extend(self.template.has_unreadable_drains().then_some(PERMISSION_RETRY_DELAY));
            self.wait(delays.into_iter().min(), is_settled).await;
        }
    }

    /// Renders the template with the newest keys. After startup, it retries until it can read them.
    async fn render(&mut self) -> Result<(Rendered, KeysVersion), CommandError> {
        let (context, template) = (self.context, self.template);
        loop {
            let rendering = self.source.read(async |reader| {
                Ok((template.render(context, reader).await?, reader.version()))
            });
            match self.ranges.during(rendering).await {
                Ok((rendered, version)) => {
                    if self.is_first {
                        self.check_lock(&rendered.requests).await?;
                    }
                    if !is_outdated(context, rendered.revision, self.revision_min).await {
                        self.revision_min = rendered.revision;
                        return Ok((rendered, version));
                    }
                }
                Err(error) if self.is_first => return Err(error),
                Err(error) => context.note_error(&error),
            }
            self.ranges.during(sleep(RETRY_DELAY)).await;
        }
    }

    async fn check_lock(&self, requests: &[RangeRequest]) -> Result<(), CommandError> {
        self.lock.check_not_watched(requests)?;
        if self.source.is_cached() { Ok(()) } else { self.lock.check_access().await }
    }

    async fn update_file(
        &mut self,
        text: Result<String, CommandError>,
        revision: i64,
        version: KeysVersion,
    ) -> FileUpdate {
        let text = match text {
            Ok(text) if self.target.is_outdated(&text, version) => text,
            Ok(_) => return FileUpdate::Done,
            Err(error) => return FileUpdate::Failed(NotReplaced { error, retry_delay: None }),
        };
        if !self.is_first {
            match self.lock.advance(Stage::Due { revision }, self.ranges) {
                Step::Apply => {}
                Step::ReadAgain { revision } => {
                    self.revision_min = revision;
                    return FileUpdate::NeedsNewerKeys;
                }
                _ => return FileUpdate::WaitsForLock,
            }
        }
        match self.ranges.during(self.target.replace(&text, version, &mut self.reload)).await {
            Ok(()) => FileUpdate::Done,
            Err(failure) => FileUpdate::Failed(failure),
        }
    }

    fn accept_unless_edited(&mut self, requests: &[RangeRequest], revision: i64) -> Stage {
        if let Some(edit) = self.target.find_edit() {
            self.ranges.report_pending(&edit);
            return Stage::Unconfirmed;
        }
        self.source.accept(revision);
        self.ranges.report(requests, revision, None);
        Stage::Applied
    }

    fn reject(&mut self, requests: &[RangeRequest], revision: i64, error: &CommandError) {
        self.ranges.report(requests, revision, Some(&self.shell.with_errors(&error.message)));
    }

    fn note_failure(&self, error: CommandError, retry_delay: Option<Duration>) {
        self.shell.forget_errors();
        self.context.note_error(&match retry_delay {
            Some(delay) => error.with_hint(format!("retrying in {delay:?}")),
            None => error,
        });
    }

    /// Waits for a reason to render again. An edit is one if the last rendering `is_settled`.
    async fn wait(&mut self, retry_delay: Option<Duration>, is_settled: bool) {
        let retry = async {
            match retry_delay {
                Some(delay) => sleep(delay).await,
                None => pending().await,
            }
        };
        tokio::select! {
            changed = self.source.changed(self.ranges) => if let Err(error) = changed {
                self.context.note_error(&error);
                self.ranges.during(sleep(RETRY_DELAY)).await;
            },
            () = self.lock.changed() => {}
            () = self.target.touched(), if is_settled => {}
            () = retry => {}
        }
    }
}
