//! `callboard render`: renders a file from a template and keys, and keeps it up to date.

mod comparisons;
mod conditions;
mod filters;
mod functions;
mod keeper;
mod reload;
mod shell;
mod target;
mod template;
mod undefined;

use std::{
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    settings::parse_duration,
    system::{
        atomic_file::{self, is_stream},
        supervisor,
    },
};
use callboard_common::{named_watchers::parse_watcher_name, services::DEFAULT_PREFIX};
use rustix::process::Signal;

use self::{
    keeper::FileKeeper,
    reload::Reload,
    shell::Shell,
    target::{Target, TargetOptions},
    template::{Rendered, Template},
};
use super::{file_mode::ModeArgs, services::parse_prefix};
use crate::{
    instance::{Instance, Prepared, Recipe, RollingArgs, engine::Policy},
    keys::{
        source::{CacheArgs, KeySource, RangeReader},
        stale::StaleArgs,
    },
};

/// The signals that are the regular way to end continuous rendering.
const USUAL_SIGNALS: [Signal; 2] = [Signal::INT, Signal::TERM];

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
    #[command(flatten)]
    mode: ModeArgs,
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

    fn target_options(&self, context: &Context) -> TargetOptions<'_> {
        TargetOptions {
            path: &self.file,
            check: self.check.as_deref(),
            mode: self.mode.mode(&context.global),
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
    if args.is_stream() {
        args.mode.reject_for_stream()?;
    }
    let (source, mut opened) = (KeySource::new(context, &args.cache)?, None);
    let open = Box::pin(async {
        let mut instance = Instance::open(context, source, &template, &args.rolling).await?;
        if args.is_stream() {
            let text = Rc::clone(instance.content()?);
            instance.accept();
            return print(context, &args.file, &text);
        }
        opened = Some(instance);
        Ok(())
    });
    let mut signal = supervisor::until_signal(&USUAL_SIGNALS, open).await?;
    if let Some(instance) = opened {
        let shell = Shell::new(args.exec_timeout(), args.watcher.is_some());
        let keeper = FileKeeper {
            context,
            is_once: args.once,
            shell: &shell,
            target: Target::new(context, args.target_options(context), &shell),
            reload: Reload::new(args.reload.as_deref(), &shell, &args.file),
            signal: &mut signal,
        };
        let policy = Policy {
            name: args.watcher.clone(),
            lock: args.rolling.rolling_lock.clone(),
            applies_rewrites: args.watcher.is_none(),
            ..Policy::default()
        };
        Box::pin(instance.run(policy, !args.once, keeper)).await?;
    }
    match signal {
        Some(signal) if !args.is_continuous() || !USUAL_SIGNALS.contains(&signal.kind) => {
            signal.terminate_process()
        }
        _ => Ok(()),
    }
}

fn print(context: &Context, device: &Path, text: &str) -> Result<(), CommandError> {
    if device == Path::new("-") {
        return context.output.write(text.as_bytes());
    }
    atomic_file::write(device, 0o666, text.as_bytes())
        .map_err(|error| CommandError::io(device.display(), &error))
}

impl Recipe for Template {
    type Content = Rc<str>;

    async fn prepare(
        &self,
        reader: &mut RangeReader<'_>,
    ) -> Result<Prepared<Rc<str>>, CommandError> {
        let Rendered { text, requests } = self.render(reader).await?;
        Ok(Prepared { content: text.map(Rc::from), ranges: requests })
    }
}
