//! The options and the formatting that the reports with pages share.

use callboard_common::activity::encode_key;

use super::{Table, Text};

/// Selects a page of a report.
#[derive(clap::Args, Debug)]
pub struct PageOptions {
    /// The maximum number of rows
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=10_000))]
    limit: u16,
    /// Continue after an earlier page, which names this position
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
}

impl PageOptions {
    /// Returns the parameters of the route.
    pub fn query(&self) -> String {
        let after = self.after.as_ref().map(|it| format!("&after={}", encode_key(it.as_bytes())));
        format!("limit={}{}", self.limit, after.unwrap_or_default())
    }
}

/// Adds a line that says how to get the next page, if there is one.
pub fn next_page_line(text: &mut Text, next: Option<&str>, total: usize) {
    if let Some(next) = next {
        text.label(format!("There are {total} rows. Use --after {next} for the next page.\n"));
    }
}

/// Formats a rate, with decimals only if it is low.
pub fn format_rate(rate: f64) -> String {
    match rate {
        ..=0.0 => "0".to_owned(),
        ..0.1 => format!("{:.2}", rate.max(0.01)),
        ..10.0 => format!("{rate:.1}"),
        _ => format!("{rate:.0}"),
    }
}

impl Table {
    /// Removes the columns in which no row has any text.
    #[must_use]
    pub fn without_empty_columns(mut self) -> Table {
        for column in (0..self.headings.len()).rev() {
            if !self.rows.is_empty() && self.rows.iter().all(|row| row[column].is_empty()) {
                self.headings.remove(column);
                self.rows.iter_mut().for_each(|row| drop(row.remove(column)));
            }
        }
        self
    }
}
