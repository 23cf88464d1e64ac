//! `callboard render`: renders a file from a template and keys, and keeps it up to date.

mod filters;
mod functions;
mod reload;
mod shell;
mod template;

use std::{
    fs,
    future::pending,
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    settings::parse_duration,
    system::{
        atomic_file::{self, AtomicFile, is_stream},
        subprocess::ProgramError,
        supervisor,
    },
};
use callboard_common::{named_watchers::parse_watcher_name, services::DEFAULT_PREFIX};
use rustix::process::Signal;
use tokio::time::sleep;

use self::{reload::Reload, shell::Shell, template::Template};
use super::services::parse_prefix;
use crate::keys::{
    source::{CacheArgs, KeySource},
    stale::{StaleArgs, is_outdated},
    watched_ranges::WatchedRanges,
};

/// The retry delay after a failure to read the keys or to write the file, and after a check that timed
/// out.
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
///
/// Values are strings; convert them with the filters `bool`, `int`, `float` and `from_json`.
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
    /// appended
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// Run this command after the file has changed. It is retried until it succeeds
    #[arg(long, value_name = "COMMAND")]
    reload: Option<String>,
    /// How long --check and --reload may run before they are stopped and retried. 0 means no limit
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    exec_timeout: Duration,
    /// Render the file once and exit
    #[arg(long)]
    once: bool,
    /// Confirm each change under this name once --check and --reload have succeeded, or reject it
    /// with their error, for --applied-by
    #[arg(long, value_name = "NAME", conflicts_with = "once", value_parser = parse_watcher_name)]
    watcher: Option<String>,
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
    let mut source = KeySource::new(context, &args.cache)?;
    let task = Box::pin(async {
        if args.is_stream() {
            print(context, &mut source, &args.file, &template).await
        } else {
            keep_current(context, &mut source, &args, &template).await
        }
    });
    let usual = [Signal::INT, Signal::TERM];
    match supervisor::until_signal(&usual, task).await? {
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

async fn keep_current(
    context: &Context,
    source: &mut KeySource<'_>,
    args: &RenderArgs,
    template: &Template,
) -> Result<(), CommandError> {
    let shell = Shell::new(args.exec_timeout(), args.watcher.is_some());
    let mut reload = Reload::new(args.reload.as_deref(), &shell, &args.file);
    let (mut is_first, mut revision) = (true, 0);
    let mut ranges = WatchedRanges::new(context, args.watcher.as_deref());
    loop {
        let rendering = source.read(async |reader| template.render(context, reader).await);
        let rendered = match ranges.during(rendering).await {
            Err(error) if !is_first => {
                context.note_error(&error);
                sleep(RETRY_DELAY).await;
                continue;
            }
            rendered => rendered?,
        };
        if is_outdated(context, rendered.revision, revision).await {
            ranges.during(sleep(RETRY_DELAY)).await;
            continue;
        }
        revision = rendered.revision;
        // The revision of a cache may be from before a restore.
        let requests = if source.is_cached() { Vec::new() } else { rendered.requests };
        if !args.once && !source.is_cached() {
            ranges.watch(context, requests.clone(), revision).await?;
        }
        let mut may_retry = false;
        let result = match rendered.text {
            Ok(text) => {
                ranges
                    .during(write(context, args, &shell, &text, &mut reload, &mut may_retry))
                    .await
            }
            Err(error) => Err(error),
        };
        let rejection = result.as_ref().err().map(|error| shell.with_errors(&error.message));
        if let Err(error) = result {
            ranges.report(&requests, revision, rejection.as_deref());
            if is_first {
                ranges.flush().await;
                return Err(error);
            }
            // Keep the old file. The next change may fix the error.
            context.note_error(&error);
        }
        is_first = false;
        let reloaded = ranges.during(reload.run_if_pending()).await;
        let failure = reloaded.as_ref().err().map(|error| shell.with_errors(&error.message));
        if rejection.is_none() {
            if failure.is_none() {
                source.accept(revision);
            }
            ranges.report(&requests, revision, failure.as_deref());
        }
        if args.once {
            return reloaded.map_err(|error| {
                error.with_hint("the next run retries the reload, even if the file is unchanged")
            });
        }
        let retry_delay = reloaded.err().map(|error| {
            let delay = reload.retry_delay();
            context.note_error(&error.with_hint(format!("retrying in {delay:?}")));
            delay
        });
        let retry = async {
            let permission_delay =
                template.has_unreadable_drains().then_some(PERMISSION_RETRY_DELAY);
            match retry_delay.or(may_retry.then_some(RETRY_DELAY)).or(permission_delay) {
                Some(delay) => sleep(delay).await,
                None => pending().await,
            }
        };
        tokio::select! {
            changed = source.changed(&mut ranges) => if let Err(error) = changed {
                context.note_error(&error);
                sleep(RETRY_DELAY).await;
            },
            () = retry => {}
        }
    }
}

/// Replaces the file if the new content differs and passes the check. Sets `may_retry` after an error
/// that says nothing about the content.
async fn write(
    context: &Context,
    args: &RenderArgs,
    shell: &Shell,
    text: &str,
    reload: &mut Reload<'_>,
    may_retry: &mut bool,
) -> Result<(), CommandError> {
    let name = args.file.display();
    let failed = |error: io::Error| CommandError::io(&name, &error);
    if fs::read(&args.file).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    *may_retry = true;
    let written = if let Some(check) = &args.check {
        let mut file = AtomicFile::create(&args.file, 0o666).map_err(failed)?;
        file.write_all(text.as_bytes()).map_err(failed)?;
        let command = with_path(check, file.path());
        shell.run(&command).await.map_err(|error| {
            *may_retry = matches!(error, ProgramError::TimedOut(_));
            let error =
                CommandError::failure(format!("{name} is unchanged: --check failed: {error}"));
            error.with_hint(format!("the command was: {command}"))
        })?;
        reload.after(|| file.commit())
    } else {
        reload.after(|| atomic_file::write(&args.file, 0o666, text.as_bytes()))
    };
    written.map_err(failed)?;
    *may_retry = false;
    context.note(format_args!("wrote {name}"));
    Ok(())
}

/// Substitutes the path for `{}` in a command, or appends it if there is no placeholder.
fn with_path(command: &str, path: &Path) -> String {
    let path = path.to_string_lossy();
    let is_simple = path.chars().all(|c| c.is_alphanumeric() || "/._-+=:@,".contains(c));
    let path =
        if is_simple { path.into_owned() } else { format!("'{}'", path.replace('\'', r"'\''")) };
    if command.contains("{}") { command.replace("{}", &path) } else { format!("{command} {path}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_quoted_and_substituted() {
        for (command, path, expected) in [
            ("nginx -t -c {}", "/etc/.a-1.conf", "nginx -t -c /etc/.a-1.conf"),
            ("visudo -cf", "/etc/x", "visudo -cf /etc/x"),
            ("check {}", "/it's here", r"check '/it'\''s here'"),
        ] {
            assert_eq!(with_path(command, Path::new(path)), expected);
        }
    }
}
