//! `callboard track`: selects the keys whose versions outlast compaction.

mod purge;

use std::ffi::OsString;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{Report, Table, Text, responses::Confirmation, shown, to_json},
    rpc::api::callboardpb::{
        ListTrackedRequest, ListTrackedResponse, TrackRequest, TrackedPrefix, track_request::Action,
    },
};
use callboard_common::sizes::{format_size, parse_size};

use crate::keys::kept;

/// Keep the versions of keys beyond compaction, with their times and users
///
/// Keys with a lease or TTL are left out. With authentication enabled, this needs root.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard track /app/ --versions 20
  callboard track                          list the prefixes and their sizes
  callboard track --purge /app/password    erase the earlier values of a key
  callboard track /app/ --off

`callboard history`, `diff` and `revert` use the versions.")]
pub struct TrackArgs {
    /// The prefix of the keys
    prefix: Option<OsString>,
    /// The number of changes that each key keeps [default: 20, or the current number]
    #[arg(long, value_name = "N", requires = "prefix")]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    versions: Option<i64>,
    /// Stop tracking the prefix, and discard its versions
    #[arg(long, requires = "prefix", conflicts_with = "versions")]
    off: bool,
    /// Erase the earlier values of this key from the history and from every member's files. This
    /// compacts the history of all keys up to the last of those values
    #[arg(long, value_name = "KEY", conflicts_with_all = ["prefix", "versions", "off"])]
    purge: Option<OsString>,
    /// Limit the size of all versions, such as 256MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_limit)]
    #[arg(conflicts_with_all = ["prefix", "versions", "off", "purge"])]
    max_bytes: Option<i64>,
    /// At the size limit, discard from the prefix that uses the most. Needed only if `track` or
    /// `doctor` advises it
    #[arg(long, conflicts_with_all = ["prefix", "versions", "off", "purge", "max_bytes"])]
    discard_from_largest: bool,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    yes: bool,
}

fn parse_limit(text: &str) -> Result<i64, &'static str> {
    let bytes = text.trim().parse().ok().or_else(|| parse_size(text.trim())?.try_into().ok());
    bytes.filter(|bytes| *bytes > 0).ok_or("expected a positive size, such as 64MiB, 1GB or 500000")
}

impl TrackArgs {
    /// Returns the requested change, or `None` for the list.
    fn request(&self) -> Option<TrackRequest> {
        let (action, key) = match (&self.prefix, &self.purge, self.max_bytes) {
            (Some(prefix), ..) if self.off => (Action::Stop, to_bytes(prefix)),
            (Some(prefix), ..) => (Action::Start, to_bytes(prefix)),
            (_, Some(key), _) => (Action::Purge, to_bytes(key)),
            _ if self.discard_from_largest => (Action::DiscardFromLargest, Bytes::new()),
            (.., limit) => limit.map(|_| (Action::Limit, Bytes::new()))?,
        };
        let (versions_max, bytes_max) = (self.versions.unwrap_or(0), self.max_bytes.unwrap_or(0));
        Some(TrackRequest { action: action.into(), key, versions_max, bytes_max })
    }
}

pub async fn run(context: &Context, args: TrackArgs) -> Result<(), CommandError> {
    let tracked = context.call(ListTrackedRequest {}).await?;
    let Some(request) = args.request() else { return list(context, tracked) };
    let (action, name) = (request.action(), shown_prefix(&request.key));
    let is_tracked = tracked.prefixes.iter().any(|it| request.key.starts_with(&it.prefix));
    if action == Action::Purge
        && is_tracked
        && !tracked.purged_keys.contains(&request.key)
        && kept::changes(context, &request.key, false, 1).await?.changes.is_empty()
    {
        let error =
            CommandError::failure(format!("there is no key {name}, and it has no versions"));
        return Err(error
            .with_hint("--purge takes one key; `callboard history FOLDER` lists changes")
            .with_hint("if the key is gone from the history, write any value to it first"));
    }
    if let Some(question) = loss(&tracked, &request).filter(|_| !args.yes)
        && !context.confirm(&question)?
    {
        return Err(CommandError::failure("nothing was changed"));
    }
    let response = context.call(request.clone()).await?;
    if action == Action::Purge {
        purge::finish(context, &response).await?;
    }
    let discarded = number_of_versions(response.discarded);
    let mut message = match action {
        Action::Start => {
            format!("tracking {name}, {} of each key", number_of_versions(response.versions_max))
        }
        Action::Stop => format!("stopped tracking {name}"),
        Action::Purge => format!("erased {discarded} of {name}"),
        Action::Limit => format!("the versions are limited to {}", size(request.bytes_max)),
        Action::DiscardFromLargest => {
            "the size limit discards from the prefix that uses the most".to_owned()
        }
    };
    if response.discarded > 0 && action != Action::Purge {
        message = format!("{message}; discarded {discarded}");
    }
    context.print(&Confirmation { message, header: None, response })?;
    if action == Action::Purge {
        context.note(
            "the current value remains; backups and saved snapshots still have the earlier ones",
        );
    }
    if action == Action::Stop {
        let is_related = |it: &&TrackedPrefix| {
            it.prefix != request.key
                && (it.prefix.starts_with(&request.key) || request.key.starts_with(&it.prefix))
        };
        for other in tracked.prefixes.iter().filter(is_related) {
            context.note(format_args!("{} is still tracked", shown_prefix(&other.prefix)));
        }
    }
    Ok(())
}

/// Prints the prefixes, and warns of those that have lost versions.
fn list(context: &Context, tracked: ListTrackedResponse) -> Result<(), CommandError> {
    let list = TrackedList(tracked);
    context.print(&list)?;
    let TrackedList(ListTrackedResponse { prefixes, discards_from_largest, .. }) = &list;
    for it in prefixes.iter().filter(|it| it.discarded > 0) {
        let (count, name) = (number_of_versions(it.discarded), shown_prefix(&it.prefix));
        context.note(format_args!("warning: the size limit has discarded {count} of {name}"));
    }
    if prefixes.len() > 1 && !discards_from_largest {
        context.note(
            "one busy prefix can push out the versions of all others; `callboard track \
             --discard-from-largest` prevents that",
        );
    }
    Ok(())
}

/// Returns the prompt for a request that can discard versions.
fn loss(tracked: &ListTrackedResponse, request: &TrackRequest) -> Option<String> {
    let name = shown_prefix(&request.key);
    // The prefixes are sorted, so the last match is the longest.
    let current = tracked.prefixes.iter().rfind(|it| request.key.starts_with(&it.prefix));
    Some(match (request.action(), current) {
        (Action::Start, Some(it)) if (1..it.versions_max).contains(&request.versions_max) => {
            format!(
                "Discard all but {} of each key in {name}?",
                number_of_versions(request.versions_max)
            )
        }
        (Action::Stop, Some(it)) if it.prefix == request.key => {
            format!("Stop tracking {name}, which has {}?", number_of_versions(it.versions))
        }
        (Action::Purge, Some(_)) => format!(
            "Erase the earlier values of {name}, and the history of all keys up to the last of them?"
        ),
        (Action::Limit, _) if request.bytes_max < tracked.bytes => {
            format!("Discard {} of versions?", size(tracked.bytes - request.bytes_max))
        }
        _ => return None,
    })
}

fn number_of_versions(count: i64) -> String {
    if count == 1 { "1 version".to_owned() } else { format!("{count} versions") }
}

fn shown_prefix(prefix: &[u8]) -> String {
    if prefix.is_empty() { "(all keys)".to_owned() } else { shown(prefix) }
}

fn size(bytes: i64) -> String {
    format_size(bytes as u64)
}

struct TrackedList(ListTrackedResponse);

impl Report for TrackedList {
    fn simple(&self, text: &mut Text) {
        let ListTrackedResponse { prefixes, bytes, bytes_max, .. } = &self.0;
        if prefixes.is_empty() {
            return text.line("No prefix is tracked.");
        }
        let row = |it: &TrackedPrefix| {
            let numbers = [it.versions_max, it.keys, it.versions].map(|number| number.to_string());
            [&[shown_prefix(&it.prefix)], &numbers[..], &[size(it.bytes)]].concat()
        };
        let headings = ["Prefix", "Per key", "Keys", "Versions", "Size"].map(str::to_owned).into();
        text.table(&Table { headings, rows: prefixes.iter().map(row).collect() }, |_, _| None);
        text.line("");
        text.line(&format!("In total: {} of at most {}", size(*bytes), size(*bytes_max)));
    }

    fn json(&self) -> Option<String> {
        to_json(&self.0)
    }
}
