//! `callboard render`: renders a file from a template and keys, and keeps it up to date.

mod template;

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use self::template::{Template, describe};
use crate::{
    context::Context,
    error::CommandError,
    keys::watched_ranges::WatchedRanges,
    system::{
        atomic_file::{AtomicFile, is_device},
        signals::StopSignals,
        subprocess::{Input, RunningProgram},
    },
};

/// The retry delay after a failure to read the keys.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Render a template to a file and keep it up to date
///
/// Templates have the syntax of Jinja and these functions:
///
///   key("/app/db/host")      the value of a key; an error if it does not exist
///   key("/app/port", 80)     the same with a default
///   keys("/app/")            all keys in a folder, each with .key, .name (in the folder) and .value
///   folder("/services/")     the same as nested maps: folder("/services/").web.port
///   env("HOSTNAME")          a variable of the process
///
/// The filter `from_json` gives the fields of a JSON value. The file keeps its permissions,
/// and programs see either the old content or the new one.
#[derive(clap::Args, Debug)]
#[command(verbatim_doc_comment)]
#[command(after_help = "Examples:
  callboard render app.conf.j2 - --once    # to standard output
  callboard render app.conf.j2 app.conf --check './server --test {}' --reload 'pkill -HUP server'")]
pub struct RenderArgs {
    /// The template; - for standard input
    template: PathBuf,
    /// The file to write; - for standard output
    file: PathBuf,
    /// Write only if this command succeeds. It gets the path of the new file: for {}, or at the end
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// Run this command after the file has changed
    #[arg(long, value_name = "COMMAND")]
    reload: Option<String>,
    /// Render the file once and exit
    #[arg(long)]
    once: bool,
}

/// Runs the command.
pub async fn run(context: &Context, args: RenderArgs) -> Result<(), CommandError> {
    let template = load(context, &args.template)?;
    let mut signals = StopSignals::new().map_err(|error| CommandError::io("signals", &error))?;
    tokio::select! {
        result = keep_current(context, &args, &template) => result,
        // A new file that is still being validated is deleted.
        _ = signals.next() => Ok(()),
    }
}

fn load(context: &Context, path: &Path) -> Result<Template, CommandError> {
    let mut text = String::new();
    let read = match path.to_str() {
        Some("-") => io::stdin().lock().read_to_string(&mut text).map(|_| ()),
        _ => fs::read_to_string(path).map(|read| text = read),
    };
    read.map_err(|error| CommandError::io(path.display(), &error))?;
    let variables = context.environment.iter();
    let variables: BTreeMap<String, String> = variables
        .filter_map(|(name, value)| Some((name.to_str()?.to_owned(), value.to_str()?.to_owned())))
        .collect();
    let text = text.trim_start_matches('\u{feff}').to_owned();
    Template::parse(&path.display().to_string(), text, variables).map_err(|error| describe(&error))
}

async fn keep_current(
    context: &Context,
    args: &RenderArgs,
    template: &Template,
) -> Result<(), CommandError> {
    let is_once = args.once || args.file == Path::new("-") || is_device(&args.file);
    let mut is_first = true;
    loop {
        let rendered = match template.render(context).await {
            Err(error) if !is_once && !is_first => {
                context.note_error(&error);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            rendered => rendered?,
        };
        let result = match rendered.text {
            Ok(text) => write(context, args, &text).await,
            Err(error) => Err(error),
        };
        match result {
            Err(error) if is_once || is_first => return Err(error),
            // Keep the old file. The next change may fix the error.
            Err(error) => context.note_error(&error),
            Ok(()) if is_once => return Ok(()),
            Ok(()) => is_first = false,
        }
        let requests = template.queries().into_iter().map(|query| query.request());
        let mut ranges = WatchedRanges::new(context, requests.collect(), rendered.revision).await?;
        ranges.changed().await?;
    }
}

/// Replaces the file if the new content differs and passes the check.
async fn write(context: &Context, args: &RenderArgs, text: &str) -> Result<(), CommandError> {
    let name = args.file.display();
    let failed = |error: io::Error| CommandError::io(&name, &error);
    if args.file == Path::new("-") {
        return context.output.write(text.as_bytes());
    }
    if is_device(&args.file) {
        return crate::system::atomic_file::write(&args.file, 0o666, text.as_bytes())
            .map_err(failed);
    }
    if fs::read(&args.file).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    let mut file = AtomicFile::create(&args.file, 0o666).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    if let Some(check) = &args.check {
        let command = with_path(check, file.path());
        run_shell(&command).await.map_err(|error| {
            let error = CommandError::failure(format!("{name} is not changed: --check: {error}"));
            error.with_hint(format!("the command was: {command}"))
        })?;
    }
    file.commit().map_err(failed)?;
    context.note(format_args!("wrote {name}"));
    if let Some(reload) = &args.reload
        && let Err(error) = run_shell(reload).await
    {
        let error = CommandError::failure(format!("{name} is changed, but --reload: {error}"));
        if args.once {
            return Err(error);
        }
        // The program may start later and will then read the new file.
        context.note_error(&error);
    }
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

async fn run_shell(command: &str) -> Result<(), crate::system::subprocess::ProgramError> {
    let command = ["sh".into(), "-c".into(), command.into()];
    RunningProgram::start(&command, &[], Input::Nothing)?.wait().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_gets_the_path() {
        for (command, path, expected) in [
            ("nginx -t -c {}", "/etc/.a-1.conf", "nginx -t -c /etc/.a-1.conf"),
            ("visudo -cf", "/etc/x", "visudo -cf /etc/x"),
            ("check {}", "/it's here", r"check '/it'\''s here'"),
        ] {
            assert_eq!(with_path(command, Path::new(path)), expected);
        }
    }
}
