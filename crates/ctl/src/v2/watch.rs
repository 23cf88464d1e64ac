//! The `watch` and `exec-watch` commands.

use std::{
    ffi::{OsStr, OsString},
    io,
    os::unix::ffi::OsStrExt as _,
    process::{Child, Command, Stdio},
    time::Duration,
};

use callboard_client::v2::{
    client::{Action, Client, go_text},
    node::{self, Response},
    url::encode_form,
};
use callboard_common::quoting::go_quoted;
use http::Method;

use super::{
    context::{SERVER_ERROR, V2CommandError, V2Context},
    flags::Parsed,
    keys::{key_of, path_of},
    output,
};

/// The delay before a poll that the server has broken off is sent again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Yields successive changes to a key.
struct V2Watcher {
    client: Client,
    path: String,
    is_recursive: bool,
    /// The index of the next change, or 0 to start from now.
    next_index: u64,
    /// The position within that revision, which etcd ignores. `None` for a single change: a script
    /// that keeps only the index needs error 401 in order to miss no key.
    next_event: Option<u64>,
}

impl V2Watcher {
    async fn new(
        context: &V2Context,
        key: &OsStr,
        args: &Parsed,
        is_endless: bool,
    ) -> Result<V2Watcher, V2CommandError> {
        let after = args.number("after-index").cast_unsigned();
        Ok(V2Watcher {
            client: context.client().await?,
            path: path_of(key),
            is_recursive: args.is_on("recursive"),
            next_index: if after == 0 { 0 } else { after.wrapping_add(1) },
            next_event: (is_endless && args.is_on("recursive")).then_some(0),
        })
    }

    async fn next(&mut self) -> Result<Response, V2CommandError> {
        loop {
            let recursive: &[u8] = if self.is_recursive { b"true" } else { b"false" };
            let index = self.next_index.to_string();
            let position = self.next_event.map(|position| position.to_string());
            let mut parameters: Vec<_> =
                position.iter().map(|it| ("nextEvent", it.as_bytes())).collect();
            parameters.extend([
                ("recursive", recursive),
                ("wait", b"true"),
                ("waitIndex", index.as_bytes()),
            ]);
            let action = Action {
                query: encode_form(&parameters),
                is_watch: true,
                ..Action::new(Method::GET, &self.path)
            };
            let response = match self.client.send(&action, None).await {
                // The server is shutting down or limits request duration.
                Ok(response) if response.status().is_success() && response.body().is_empty() => {
                    continue;
                }
                // The endpoint may be a load balancer that has other members.
                Err(error) if error.is_interrupted() => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                response => response.and_then(|response| node::read_response(&response)),
            };
            let response =
                response.map_err(|error| V2CommandError::with_detail(SERVER_ERROR, &error))?;
            self.next_index = response.node.modified_index + 1;
            if let Some(position) = &mut self.next_event {
                *position = response.next_event.unwrap_or(0);
                self.next_index -= u64::from(response.next_event.is_some());
            }
            return Ok(response);
        }
    }
}

pub async fn watch(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let mut watcher = V2Watcher::new(context, key_of(args)?, args, args.is_on("forever")).await?;
    loop {
        let response = watcher.next().await?;
        if response.node.dir {
            continue;
        }
        if watcher.is_recursive {
            let line = format!("[{}] {}", response.action, response.node.key);
            context.print(|text| text.data_line(line.as_bytes()))?;
        }
        output::print(context, &response)?;
        if !args.is_on("forever") {
            return Ok(());
        }
    }
}

/// Runs `exec-watch`. Commands for different changes run concurrently.
pub async fn exec_watch(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let (key, command) = key_and_command(args)
        .ok_or_else(|| V2CommandError::arguments("key and command to exec required"))?;
    let mut watcher = V2Watcher::new(context, key, args, true).await?;
    let mut running: Vec<Child> = Vec::new();
    loop {
        let response = watcher.next().await?;
        running.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        let node = &response.node;
        if node.dir {
            eprintln!("Ignored dir {} change", node.key);
            continue;
        }
        let mut program = Command::new(&command[0]);
        program
            .args(&command[1..])
            .env("ETCD_WATCH_ACTION", &response.action)
            .env("ETCD_WATCH_MODIFIED_INDEX", node.modified_index.to_string())
            .env("ETCD_WATCH_KEY", &node.key)
            .env("ETCD_WATCH_VALUE", &node.value)
            .stdin(Stdio::null());
        let child = callboard_client::system::huge_pages::with_original_setting(|| program.spawn());
        running.push(child.map_err(|error| V2CommandError::new(not_started(&command[0], &error)))?);
    }
}

/// Describes in Go's wording why a command failed to start.
fn not_started(command: &OsStr, error: &io::Error) -> String {
    let name = command.to_string_lossy();
    if error.kind() == io::ErrorKind::NotFound && !name.contains('/') {
        return format!("exec: {}: executable file not found in $PATH", go_quoted(name.as_bytes()));
    }
    format!("fork/exec {name}: {}", go_text(error))
}

/// Returns the key and the command. In `KEY -- COMMAND`, the key comes first. Without `--`, etcdctl
/// expects the key last although its help shows it first, so a slash is used to disambiguate.
fn key_and_command(args: &Parsed) -> Option<(&OsString, &[OsString])> {
    let arguments = args.arguments.as_slice();
    let has_slash = |argument: &OsString| argument.as_bytes().starts_with(b"/");
    let (first, after_first) = arguments.split_first()?;
    let (last, before_last) = arguments.split_last()?;
    let is_last = args.before_separator.is_none() && has_slash(last) && !has_slash(first);
    let (key, command) = if is_last { (last, before_last) } else { (first, after_first) };
    (!command.is_empty()).then_some((key, command))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v2::flags::{Order, parse};

    #[test]
    fn exec_watch_finds_its_key() {
        for (line, expected) in [
            ("/a -- cmd /b", Some(("/a", "cmd /b"))),
            ("a -- cmd /b", Some(("a", "cmd /b"))),
            ("-- a cmd /b", Some(("a", "cmd /b"))),
            ("/a cmd", Some(("/a", "cmd"))),
            ("a cmd x", Some(("a", "cmd x"))),
            ("sh -c env /a", Some(("/a", "sh -c env"))),
            ("/a --", None),
            ("", None),
        ] {
            let args = parse(&[], line.split_whitespace().map(Into::into), Order::Any).unwrap();
            let found = key_and_command(&args).map(|(key, command)| {
                (key.to_str().unwrap().to_owned(), command.join(OsStr::new(" ")))
            });
            let expected = expected.map(|(key, command)| (key.to_owned(), command.into()));
            assert_eq!(found, expected, "{line}");
        }
    }
}
