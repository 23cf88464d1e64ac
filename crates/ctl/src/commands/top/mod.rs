//! `callboard top`: shows cluster load in real time.

mod activity;
mod folders;
mod load;
mod metrics_table;
mod screen;
mod terminal;

use std::{
    fmt::Write as _,
    future::Future,
    pin::Pin,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    output::{Report, Table, Text},
    rpc::{RpcError, api::etcdserverpb::WatchCreateRequest, client::Client},
    settings::Format,
};
use callboard_common::cluster::{ClusterState, MemberState};
use futures_util::{FutureExt as _, future::OptionFuture};
use serde_json::{Map, Value as Json};
use tokio::time::{sleep, sleep_until};

use self::{
    activity::ActivityTables,
    folders::FolderActivity,
    metrics_table::{MetricsTable, Order},
    screen::{Action, Screen},
    terminal::{Input, Terminal},
};
use crate::{
    cluster::{MetricsClient, Scope, activity::ActivityClient, probe_cluster, read_metrics},
    keys::watcher::Watcher,
};

/// The sampling interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// The longest measurement of `--once`, in intervals.
const INTERVALS_MAX: u32 = 5;

/// The number of samples between refreshes of the member list.
const LIST_INTERVAL: u32 = 10;

const EXAMPLES: &str = "\
Keys: q quits, ? explains the columns, Tab selects the next table, 1 to 9 sort by a column.

Examples:
  callboard top
  callboard top --endpoints https://10.0.0.1:2379 --user root
  callboard top --once
  callboard top --once -w json | jq '.members[] | {name, requests_per_second}'";

const JSON_FIELDS: &str = "\
JSON fields (durations are p99; null means no measurement):
  members[]      name, role, requests_per_second, changes_per_second, disk_seconds (WAL fsync),
                 peers_seconds (round trip to peers), pending (proposals), memory_bytes,
                 cpu (1 is one core), reads_seconds (linearizable reads), writes_seconds
  problems[]     message: load that is being rejected, and the remedy
  requests[]     request, per_second, failed_per_second
  folders[]      folder, changes_per_second, bytes_per_second
  mailboxes[]    mailbox, member, and on that member: depth, peak (in the last 1 to 2 minutes),
                 capacity, waited_seconds, overflows (since startup), refused_per_second
  mailbox_sizes[]  those that differ between members: mailbox, capacity, members
  clients[]      client, requests_per_second, bytes_per_second, connections, watches,
                 rejections_per_second, queued_reads_per_second
  prefixes[]     prefix, writes_per_second, keys, bytes, history_bytes
  watchers[]     those that are behind: client, member, range, sent_revision
  notes[]        missing information, with the reason";

/// Monitor cluster load in real time
#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = format!("{JSON_FIELDS}\n\n{EXAMPLES}"))]
pub struct TopArgs {
    /// Sample for one second, or until a slow write ends, print the result and exit. The default when output is piped
    #[arg(long)]
    once: bool,
    /// Do not watch the keyspace to find the busiest folders
    #[arg(long)]
    no_folders: bool,
}

pub async fn run(context: &Context, args: TopArgs) -> Result<(), CommandError> {
    let client = context.client().await?;
    let metrics = MetricsClient::new(&context.global, client)?;
    let state = probe_cluster(context, &metrics, Scope::Members).await?;
    if !state.members.iter().any(MemberState::is_up) {
        let message = format!("no member is responding at {}", client.endpoints().join(", "));
        let error = CommandError::unreachable(message);
        return Err(error.with_hint("run `callboard doctor` for details and fixes"));
    }
    context.is_quiet.set(true);
    let folders = Folders::new(context, client, !args.no_folders);
    if args.once || !context.output.is_human_readable || context.output.format != Format::Simple {
        return measure_once(context, &metrics, state, folders).await;
    }
    show(context, &metrics, state, folders).await
}

async fn measure_once(
    context: &Context,
    metrics: &MetricsClient,
    state: ClusterState,
    mut folders: Folders<'_>,
) -> Result<(), CommandError> {
    let first = read_metrics(&state, metrics, INTERVAL).await;
    folders.since = Instant::now();
    let mut intervals = 0;
    let second = loop {
        let pause = sleep(INTERVAL);
        tokio::pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => break,
                () = folders.receive() => {}
            }
        }
        let mut second = read_metrics(&state, metrics, INTERVAL).await;
        second.compare(&first);
        intervals += 1;
        // A write that takes longer than the interval would have no latency.
        if intervals == INTERVALS_MAX || !load::has_unmeasured_writes(&second) {
            break second;
        }
    };
    let folders = folders.table();
    let activity = activity::fetch(&ActivityClient::new(context).await?).await;
    let mut tables = tables(&second, folders, &activity);
    for table in &mut tables {
        table.sort(default_order(table));
    }
    context.print(&Measurement(tables))
}

/// Displays measurements until the user quits.
async fn show(
    context: &Context,
    metrics: &MetricsClient,
    state: ClusterState,
    mut folders: Folders<'_>,
) -> Result<(), CommandError> {
    let failed = |error| CommandError::io("the terminal", &error);
    let client = ActivityClient::new(context).await?;
    let (mut activity, mut next_activity) =
        (activity::empty(), activity::fetch(&client).boxed_local());
    let mut terminal = Terminal::open().map_err(failed)?;
    let mut screen =
        Screen::new(tables(&state, folders.table(), &activity), context.output.has_colors);
    let mut measurements = Measurements::new(context, metrics, state);
    loop {
        terminal.draw(|frame| screen.draw(frame)).map_err(failed)?;
        loop {
            tokio::select! {
                state = measurements.next() => {
                    let state = state?;
                    screen.update(tables(&state, folders.table(), &activity));
                    break;
                }
                tables = &mut next_activity => {
                    (activity, next_activity) = (tables, activity::fetch_later(&client));
                }
                input = terminal.next() => match input {
                    Input::Key(key) => match screen.handle(key) {
                        Action::Draw => break,
                        Action::Suspend => {
                            terminal.suspend().map_err(failed)?;
                            break;
                        }
                        Action::End => return Ok(()),
                    },
                    Input::Resize => break,
                    Input::Suspend => {
                        terminal.suspend().map_err(failed)?;
                        break;
                    }
                    Input::Signal(number) => {
                        let error = CommandError::new(ExitStatus::Interrupted, "");
                        return Err(CommandError { program_status: Some(128 + number), ..error });
                    }
                },
                () = folders.receive() => {}
            }
        }
    }
}

/// A measurement in progress: one of the repeated reads of all members' metrics.
type PendingState<'a> = Pin<Box<dyn Future<Output = Result<ClusterState, CommandError>> + 'a>>;

struct Measurements<'a> {
    context: &'a Context,
    metrics: &'a MetricsClient,
    previous: Rc<ClusterState>,
    started: Instant,
    count: u32,
    next: Option<PendingState<'a>>,
}

impl<'a> Measurements<'a> {
    fn new(
        context: &'a Context,
        metrics: &'a MetricsClient,
        state: ClusterState,
    ) -> Measurements<'a> {
        let (previous, started) = (Rc::new(state), Instant::now());
        Measurements { context, metrics, previous, started, count: 0, next: None }
    }

    /// Returns the next measurement, relative to the previous one. Cancel safe.
    async fn next(&mut self) -> Result<Rc<ClusterState>, CommandError> {
        let next = self.next.get_or_insert_with(|| {
            let (context, metrics, previous) =
                (self.context, self.metrics, Rc::clone(&self.previous));
            let start = self.started + INTERVAL;
            self.count += 1;
            let is_list_old = self.count.is_multiple_of(LIST_INTERVAL);
            Box::pin(async move {
                sleep_until(start.into()).await;
                if is_list_old {
                    probe_cluster(context, metrics, Scope::Members).await
                } else {
                    Ok(read_metrics(&previous, metrics, INTERVAL).await)
                }
            })
        });
        let state = next.await;
        self.next = None;
        // A member that times out must not cause more frequent sampling.
        self.started = (self.started + INTERVAL)
            .max(Instant::now().checked_sub(INTERVAL).unwrap_or(self.started));
        let mut state = state?;
        state.compare(&self.previous);
        self.previous = Rc::new(state);
        Ok(Rc::clone(&self.previous))
    }
}

/// Counts changes per folder by watching all keys.
struct Folders<'a> {
    watcher: Option<Watcher<'a>>,
    activity: FolderActivity,
    since: Instant,
    /// Why there is no watch.
    error: String,
}

impl<'a> Folders<'a> {
    fn new(context: &'a Context, client: &'a Client, is_wanted: bool) -> Folders<'a> {
        let all = Bytes::from_static(b"\0");
        let request = WatchCreateRequest {
            key: all.clone(),
            range_end: all,
            ..WatchCreateRequest::default()
        };
        Folders {
            watcher: is_wanted.then(|| Watcher::new(context, client, request)),
            activity: FolderActivity::default(),
            since: Instant::now(),
            error: "not watched".to_owned(),
        }
    }

    /// Waits for changes and counts them. Never returns if there is no watch.
    async fn receive(&mut self) {
        let response = match OptionFuture::from(self.watcher.as_mut().map(Watcher::next)).await {
            Some(response) => response,
            None => std::future::pending().await,
        };
        match response {
            Ok(response) if response.canceled => self.end(&response.cancel_reason),
            Ok(response) => self.activity.add(&response),
            Err(RpcError::Rejected { message, .. }) => self.end(&message),
            Err(error) => self.end(&error.to_string()),
        }
    }

    fn end(&mut self, cause: &str) {
        self.watcher = None;
        // A canceled watch carries a Go gRPC error message.
        let cause = cause.split_once(" desc = ").map_or(cause, |(_, cause)| cause);
        self.error = match cause {
            "" => "no permission to watch all keys".to_owned(),
            cause => format!("cannot watch all keys: {cause}"),
        };
    }

    /// Returns the table for the time since the last call.
    fn table(&mut self) -> MetricsTable {
        let time = self.since.elapsed();
        self.since = Instant::now();
        match self.watcher {
            Some(_) => load::folders(self.activity.take(), time),
            None => load::no_folders(self.error.clone()),
        }
    }
}

fn tables(
    state: &ClusterState,
    folders: MetricsTable,
    activity: &ActivityTables,
) -> Vec<MetricsTable> {
    let mut tables = vec![
        load::members(state),
        load::problems(state),
        load::requests(state),
        folders,
        load::mailboxes(state),
        load::differing_sizes(state),
    ];
    tables.extend_from_slice(activity);
    tables
}

/// Members and mailboxes keep their order; the other tables are sorted busiest first.
fn default_order(table: &MetricsTable) -> Order {
    Order::by(
        table.columns,
        usize::from(matches!(table.name, "requests" | "folders" | "clients" | "prefixes")),
    )
}

/// One measurement, for text and scripts.
struct Measurement(Vec<MetricsTable>);

impl Report for Measurement {
    fn simple(&self, text: &mut Text) {
        let shown = self.0.iter().filter(|table| table.is_shown());
        for (index, table) in shown.enumerate() {
            if index > 0 {
                text.line("");
            }
            let note =
                if table.note.is_empty() { String::new() } else { format!(" ({})", table.note) };
            text.label(format!("{}{note}\n", table.title));
            if !table.rows.is_empty() {
                text.table(&table.formatted(), |_, _| None);
            }
        }
    }

    fn terminal(&self, text: &mut Text) {
        self.simple(text);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        for table in &self.0 {
            for row in table.formatted().rows {
                for (column, value) in table.columns.iter().zip(row) {
                    text.quoted_field(column.fields_name(), value.as_bytes());
                }
                _ = writeln!(text);
            }
        }
        Some(())
    }

    fn callboard_table(&self) -> Option<Table> {
        self.0.first().map(MetricsTable::formatted)
    }

    fn json(&self) -> Option<String> {
        let mut tables: Map<String, Json> =
            self.0.iter().map(|table| (table.name.to_owned(), table.json())).collect();
        let notes = self.0.iter().map(|table| table.note.as_str()).filter(|note| !note.is_empty());
        tables.insert("notes".to_owned(), notes.collect());
        Some(Json::Object(tables).to_string())
    }
}
