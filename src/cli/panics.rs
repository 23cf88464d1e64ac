//! The panic hooks, which name the log entry that was being applied.

use std::io::{self, Write as _};
use std::{panic, process};

use crate::{storage::current_entry::CurrentEntry, telemetry};

const PROCEDURE: &str = "see \"An entry crashes every member\" in troubleshooting.md";

/// Makes every panic of a server abort the process. In builds that unwind, a panic would otherwise
/// silently kill only one actor or thread.
pub(super) fn log_and_abort() {
    let default = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if let Some(CurrentEntry { index, term, revision, kind }) = CurrentEntry::get() {
            tracing::error!(
                index = index.0,
                term = term.0,
                revision = revision.0,
                command = kind,
                "cannot apply a log entry; if this recurs, {PROCEDURE}"
            );
        }
        tracing::error!(panic = %info, "internal error; aborting");
        if telemetry::flush() {
            default(info); // it would wait forever for a stalled standard error
        }
        process::abort();
    }));
}

/// Makes a command that replays a log exit with an error if applying an entry panics.
pub(super) fn report_failed_entry() {
    let default = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let Some(entry) = CurrentEntry::get() else { return default(info) };
        let cause = info.to_string().replace('\n', " ");
        _ = writeln!(
            io::stderr(),
            "callboard: internal error: {cause}\n\
             callboard: cannot apply a log entry: {entry}; {PROCEDURE}"
        );
        telemetry::exit_with_failure();
    }));
}
