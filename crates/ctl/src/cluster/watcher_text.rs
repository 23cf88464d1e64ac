//! Describes watchers in tables and messages.

use callboard_common::activity::{WatcherState, WatcherStatus};

use super::activity::{one_line, shown_key};

/// The maximum number of watchers that an error names.
pub const NAMED_MAX: usize = 20;

/// Returns `1 watcher` or `2 watchers`.
pub fn count_watchers(count: usize) -> String {
    format!("{count} watcher{}", if count == 1 { "" } else { "s" })
}

/// Returns the indented line for a watcher that is behind.
pub(super) fn describe(watcher: &WatcherStatus) -> String {
    let WatcherStatus { client, member, api, sent_revision, .. } = watcher;
    let absence = absence(watcher).map_or_default(|text| format!(", {text}"));
    let who = one_line(&format!("{client} on {member}, {api}"));
    format!("  {who} {}, last sent revision {sent_revision}{absence}", range(watcher))
}

/// Says why a watcher cannot be sent changes at the moment, if it cannot.
pub fn absence(watcher: &WatcherStatus) -> Option<String> {
    if watcher.state == WatcherState::Ahead {
        return Some("starts at a future revision".to_owned());
    }
    let seconds = watcher.absent_seconds?;
    Some(match watcher.state {
        WatcherState::Disconnected => format!("disconnected {seconds:.0}s ago"),
        _ => format!("between polls for {seconds:.0}s"),
    })
}

/// Formats a watcher's keys: `/a`, `/a/*` or `/a to /c`.
pub fn range(watcher: &WatcherStatus) -> String {
    let [mut key, end] = [&watcher.key, &watcher.range_end]
        .map(|text| percent_encoding::percent_decode_str(text).collect::<Vec<u8>>());
    let shown = shown_key(&watcher.key);
    match (&key[..], &end[..]) {
        (_, []) => return shown,
        ([0], [0]) => return "*".to_owned(),
        (_, [0]) => return format!("from {shown}"),
        _ => {}
    }
    if let Some(last) = key.last_mut() {
        *last = last.wrapping_add(1);
    }
    if key == end {
        format!("{shown}*")
    } else {
        format!("{shown} to {}", shown_key(&watcher.range_end))
    }
}
