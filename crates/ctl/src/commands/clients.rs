//! `callboard clients`: shows which clients cause the load.

use callboard_client::{
    context::Context,
    error::CommandError,
    output::{
        Report, Table, Text, TextColor,
        paging::{PageOptions, format_rate, next_page_line},
        to_json,
    },
};
use callboard_common::{
    activity::{ClientLoad, ClientOrder, ClientsReport},
    sizes::format_size,
};
use clap::builder::PossibleValuesParser;

use crate::cluster::activity::{ActivityClient, one_line, require_complete};

/// Show which clients cause the load
///
/// Combines all members. A client is a user, an address and an agent. Rates are averages over the
/// last minute, and include clients that have disconnected. Exits with status 1 if a member does
/// not respond. With authentication enabled, this needs root.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard clients
  callboard clients --sort bytes --limit 5
  callboard clients -w json | jq '.clients[0]'")]
pub struct ClientsArgs {
    /// The figure to sort by. The load counts 10 kB as one request
    #[arg(long, value_name = "FIGURE", default_value = "load")]
    #[arg(value_parser = PossibleValuesParser::new(ClientOrder::NAMES.map(|(name, _)| name)))]
    sort: String,
    #[command(flatten)]
    page: PageOptions,
}

pub async fn run(context: &Context, args: ClientsArgs) -> Result<(), CommandError> {
    let target = format!("/clients?sort={}&{}", args.sort, args.page.query());
    let report: ClientsReport = ActivityClient::new(context).await?.get(&target).await?;
    context.print(&ClientList(&report))?;
    require_complete(&report.unavailable)
}

fn table(report: &ClientsReport) -> Table {
    let row = |load: &ClientLoad| {
        vec![
            one_line(&load.client.user),
            one_line(&load.client.address),
            one_line(&load.client.forwarded_for),
            one_line(&load.client.agent),
            load.connections.to_string(),
            load.watches.to_string(),
            format_rate(load.requests_per_second),
            format_size(load.received_bytes_per_second as u64),
            format_size(load.sent_bytes_per_second as u64),
            format_rate(load.rejections_per_second),
            format_rate(load.queued_reads_per_second),
        ]
    };
    let headings = [
        "User",
        "Address",
        "Forwarded for (unverified)",
        "Agent",
        "Conns",
        "Watches",
        "Requests/s",
        "In/s",
        "Out/s",
        "Rejected/s",
        "Queued/s",
    ];
    let rows = report.clients.iter().map(row).collect();
    Table { headings: headings.map(str::to_owned).into(), rows }.without_empty_columns()
}

/// The result of `clients`.
struct ClientList<'a>(&'a ClientsReport);

impl Report for ClientList<'_> {
    fn simple(&self, text: &mut Text) {
        text.table(&table(self.0), |heading, content| {
            (heading == "Rejected/s" && content != "0").then_some(TextColor::Red)
        });
        next_page_line(text, self.0.next.as_deref(), self.0.total);
    }

    fn callboard_table(&self) -> Option<Table> {
        Some(table(self.0))
    }

    fn json(&self) -> Option<String> {
        to_json(self.0)
    }
}
