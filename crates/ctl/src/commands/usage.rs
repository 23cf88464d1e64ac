//! `callboard usage`: shows which prefixes take the space and the writes.

use std::ffi::OsString;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{
        Report, Table, Text,
        paging::{PageOptions, format_rate, next_page_line},
        to_json,
    },
};
use callboard_common::{
    activity::{KeyWrites, PrefixUsage, UsageOrder, UsageReport},
    sizes::format_size,
};
use clap::builder::PossibleValuesParser;

use crate::{
    cluster::activity::{ActivityClient, prefix_parameter, shown_key},
    keys::folders::number_of_keys,
};

/// Show which prefixes take the space and the writes
///
/// Each key counts for one prefix: its first segments after PREFIX. Rates are averages over the
/// last minute. With authentication enabled, this needs root.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard usage
  callboard usage /registry/ --depth 1 --sort size
  callboard usage -w json | jq -r '.most_rewritten[0].key'")]
pub struct UsageArgs {
    /// Count only the keys with this prefix
    prefix: Option<OsString>,
    /// The number of path segments after PREFIX to group by
    #[arg(long, value_name = "N", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=256))]
    depth: u16,
    /// The figure to sort by. The size includes the history, and breaks ties
    #[arg(long, value_name = "FIGURE", default_value = "writes")]
    #[arg(value_parser = PossibleValuesParser::new(UsageOrder::NAMES.map(|(name, _)| name)))]
    sort: String,
    #[command(flatten)]
    page: PageOptions,
}

pub async fn run(context: &Context, args: UsageArgs) -> Result<(), CommandError> {
    let UsageArgs { prefix, depth, sort, page } = args;
    let prefix = prefix_parameter(&to_bytes(&prefix.unwrap_or_default()));
    let target = format!("/usage?{prefix}&depth={depth}&sort={sort}&{}", page.query());
    let report: UsageReport = ActivityClient::new(context).await?.get(&target).await?;
    context.print(&Usage(report))
}

/// Formats a prefix of a report.
pub(super) fn shown_prefix(prefix: &str) -> String {
    if prefix.is_empty() { "(no slash)".to_owned() } else { shown_key(prefix) }
}

fn prefixes(report: &UsageReport) -> Table {
    let row = |usage: &PrefixUsage| {
        vec![
            shown_prefix(&usage.prefix),
            usage.keys.to_string(),
            format_size(usage.bytes),
            format_size(usage.history_bytes),
            format_rate(usage.writes_per_second),
        ]
    };
    let headings = ["Prefix", "Keys", "Size", "History", "Writes/s"].map(str::to_owned).into();
    Table { headings, rows: report.prefixes.iter().map(row).collect() }
}

fn most_rewritten(report: &UsageReport) -> Table {
    let row = |key: &KeyWrites| {
        vec![
            shown_key(&key.key),
            key.writes.to_string(),
            format_size(key.history_bytes),
            format_rate(key.writes_per_second),
        ]
    };
    let headings = ["Most rewritten", "Writes", "History", "Writes/s"].map(str::to_owned).into();
    Table { headings, rows: report.most_rewritten.iter().map(row).collect() }
}

/// The result of `usage`.
struct Usage(UsageReport);

impl Report for Usage {
    fn simple(&self, text: &mut Text) {
        if !self.0.prefixes.is_empty() {
            text.table(&prefixes(&self.0), |_, _| None);
            next_page_line(text, self.0.next.as_deref(), self.0.total);
            text.line("");
        }
        if !self.0.most_rewritten.is_empty() {
            text.table(&most_rewritten(&self.0), |_, _| None);
            text.line("");
        }
        text.line(&format!(
            "In total: {}, {}, {} of history, {} writes/s",
            number_of_keys(self.0.sum.keys),
            format_size(self.0.sum.bytes),
            format_size(self.0.sum.history_bytes),
            format_rate(self.0.sum.writes_per_second)
        ));
    }

    fn callboard_table(&self) -> Option<Table> {
        Some(prefixes(&self.0))
    }

    fn json(&self) -> Option<String> {
        to_json(&self.0)
    }
}
