//! The tables of `top` that members report: the busiest clients and prefixes, and the watchers that
//! are behind.

use std::{pin::Pin, time::Duration};

use callboard_client::error::CommandError;
use callboard_common::activity::{
    ClientLoad, ClientsReport, TOP_AGENT, UsageReport, WatchersReport,
};
use tokio::time::sleep;

use super::metrics_table::{Column, MetricsTable, Unit, Value, column};
use crate::{
    cluster::{
        activity::{ActivityClient, missing_parts, one_line},
        watcher_text::{self, count_watchers},
    },
    commands::usage::shown_prefix,
};

/// The interval between reports. Each makes a member read all its keys.
const INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of rows of each table.
const ROWS_MAX: usize = 20;

const CLIENTS: &[Column] = &[
    column("Client", "client", Unit::Text),
    column("Requests/s", "requests_per_second", Unit::Rate),
    column("Bytes/s", "bytes_per_second", Unit::Bytes),
    column("Conns", "connections", Unit::Count),
    column("Watches", "watches", Unit::Count),
    column("Rejected/s", "rejections_per_second", Unit::Rate),
    column("Queued/s", "queued_reads_per_second", Unit::Rate),
];

const PREFIXES: &[Column] = &[
    column("Prefix", "prefix", Unit::Text),
    column("Writes/s", "writes_per_second", Unit::Rate),
    column("Keys", "keys", Unit::Count),
    column("Size", "bytes", Unit::Bytes),
    column("History", "history_bytes", Unit::Bytes),
];

const WATCHERS: &[Column] = &[
    column("Watcher", "client", Unit::Text),
    column("Member", "member", Unit::Text),
    column("Range", "range", Unit::Text),
    column("Last sent", "sent_revision", Unit::Count),
];

/// The clients, the prefixes and the watchers.
pub type ActivityTables = [MetricsTable; 3];

/// Returns the tables without rows.
pub fn empty() -> ActivityTables {
    let table = |name, title, columns| MetricsTable { name, title, columns, ..Default::default() };
    [
        table("clients", "Clients", CLIENTS),
        table("prefixes", "Prefixes", PREFIXES),
        table("watchers", "Watchers behind", WATCHERS),
    ]
}

/// Requests the reports. A table whose report is unavailable has the reason as its note.
pub async fn fetch(client: &ActivityClient) -> ActivityTables {
    let targets = ["clients", "usage", "watchers"].map(|it| format!("/{it}?limit={ROWS_MAX}"));
    let (clients, usage, watchers) =
        tokio::join!(client.get(&targets[0]), client.get(&targets[1]), client.get(&targets[2]));
    let contents = [clients.map(client_rows), usage.map(prefix_rows), watchers.map(watcher_rows)];
    let mut tables = empty();
    for (table, content) in tables.iter_mut().zip(contents) {
        let unavailable = |error: CommandError| {
            let cause = error.message.lines().last().unwrap_or_default();
            (Vec::new(), format!("{} are unavailable: {cause}", table.name))
        };
        (table.rows, table.note) = content.unwrap_or_else(unavailable);
    }
    tables
}

/// Returns a future for the next tables, which starts to request them after [`INTERVAL`].
pub fn fetch_later(client: &ActivityClient) -> Pin<Box<dyn Future<Output = ActivityTables> + '_>> {
    Box::pin(async {
        sleep(INTERVAL).await;
        fetch(client).await
    })
}

/// The rows of a table, and its note.
type Content = (Vec<Vec<Value>>, String);

fn client_rows(report: ClientsReport) -> Content {
    let row = |load: &ClientLoad| {
        let figures = [
            load.requests_per_second,
            load.bytes_per_second(),
            load.connections as f64,
            load.watches as f64,
            load.rejections_per_second,
            load.queued_reads_per_second,
        ];
        let name = Value::Text(one_line(&load.client.to_string()));
        [name].into_iter().chain(figures.map(Value::Number)).collect()
    };
    let notes = [vec!["rates over the last minute".to_owned()], missing_parts(&report.unavailable)];
    let others = report.clients.iter().filter(|load| !load.client.agent.starts_with(TOP_AGENT));
    (others.map(row).collect(), notes.concat().join("; "))
}

fn prefix_rows(report: UsageReport) -> Content {
    let rows = report.prefixes.iter().map(|usage| {
        let sizes = [usage.keys, usage.bytes, usage.history_bytes];
        let start =
            [Value::Text(shown_prefix(&usage.prefix)), Value::Number(usage.writes_per_second)];
        start.into_iter().chain(sizes.map(|size| Value::Number(size as f64))).collect()
    });
    (rows.collect(), "writes over the last minute".to_owned())
}

fn watcher_rows(report: WatchersReport) -> Content {
    let rows = report.watchers.iter().filter(|watcher| watcher.behind).map(|watcher| {
        vec![
            Value::Text(one_line(&watcher.client.to_string())),
            Value::Text(one_line(&watcher.member)),
            Value::Text(watcher_text::range(watcher)),
            Value::Number(watcher.sent_revision as f64),
        ]
    });
    (rows.collect(), format!("{} of {} behind", report.behind, count_watchers(report.total)))
}
