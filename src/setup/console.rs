//! The environment and the output of a `setup` command.

use std::{fmt::Display, io::Write};

use callboard_client::{error::CommandError, settings::Environment};

use crate::types::UnixNanos;

/// Prints a command's report as the command proceeds.
pub struct Console<'a> {
    pub environment: &'a Environment,
    pub out: &'a mut dyn Write,
}

impl Console<'_> {
    /// Prints a line. A closed output must not interrupt a change, so errors are ignored.
    pub fn print(&mut self, line: impl Display) {
        _ = writeln!(self.out, "{line}").and_then(|()| self.out.flush());
    }

    pub fn print_all(&mut self, lines: impl IntoIterator<Item = impl Display>) {
        lines.into_iter().for_each(|line| self.print(line));
    }
}

/// Returns an error's message with its hints.
pub(super) fn explained(error: CommandError) -> String {
    error.explanation.unwrap_or(error.message)
}

/// Joins items with commas.
pub(super) fn listed(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Formats a time in UTC.
pub(super) fn time(time: UnixNanos) -> String {
    let time = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
    time.strftime("%FT%TZ").to_string()
}

/// Formats the date of a Unix time.
pub(super) fn date(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).unwrap_or_default().strftime("%F").to_string()
}
