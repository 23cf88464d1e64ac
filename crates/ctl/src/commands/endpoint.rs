//! `callboard endpoint`: reports the health and status of individual members.

use std::{
    fmt::Write as _,
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::reject_extra,
    output::{Report, Table, Text, TextColor, responses::header_fields, to_json},
    rpc::{
        RpcError, advice,
        api::{
            Rpc,
            etcdserverpb::{
                AlarmRequest, AlarmResponse, AlarmType, HashKvRequest, HashKvResponse,
                RangeRequest, StatusRequest, StatusResponse,
            },
        },
        client::Client,
    },
    settings::Format,
};
use callboard_common::replica::is_replica;
use callboard_common::sizes::format_size;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use serde::Serialize;
use tonic::Code;

use crate::cluster::members;

/// Show endpoint health and status
#[derive(clap::Args, Debug)]
pub struct EndpointArgs {
    /// Query all cluster members instead of only --endpoints
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    command: EndpointCommand,
}

#[derive(clap::Subcommand, Debug)]
enum EndpointCommand {
    /// Check that members respond and can commit proposals
    #[command(after_help = "\
Unless the output is a terminal, this waits up to --command-timeout for a member that is starting.

Examples:
  callboard endpoint health --cluster")]
    Health(IgnoredArgs),
    /// Show each member's version, database size, Raft index and leader status
    #[command(after_help = "Examples:
  callboard endpoint status --cluster
  callboard endpoint status --cluster -w json | jq '.[].Status.dbSize'")]
    Status(IgnoredArgs),
    /// Show a hash of the keyspace, which should match across members
    #[command(after_help = "Examples:\n  callboard endpoint hashkv --cluster --rev=1000")]
    Hashkv {
        /// Include changes up to this revision (0 for all)
        #[arg(long, value_name = "REVISION", default_value = "0", allow_hyphen_values = true)]
        rev: i64,
        #[command(flatten)]
        ignored: IgnoredArgs,
    },
}

/// Extra arguments, which etcdctl ignores.
#[derive(clap::Args, Debug)]
struct IgnoredArgs {
    #[arg(hide = true)]
    args: Vec<String>,
}

pub async fn run(context: &Context, args: EndpointArgs) -> Result<(), CommandError> {
    let (EndpointCommand::Health(ignored)
    | EndpointCommand::Status(ignored)
    | EndpointCommand::Hashkv { ignored, .. }) = &args.command;
    reject_extra(context.program, &ignored.args, "select members with --endpoints")?;
    let endpoints = members::endpoints(context, args.cluster).await?;
    match args.command {
        EndpointCommand::Health(_) => health(context, endpoints).await,
        EndpointCommand::Status(_) => {
            let responses = call_each(context, &endpoints, StatusRequest {}).await?;
            let (statuses, errors) = split(endpoints, responses);
            for (endpoint, error) in &errors {
                eprintln!("Failed to get the status of endpoint {endpoint} ({error})");
            }
            let statuses =
                statuses.into_iter().map(|(endpoint, status)| Status { endpoint, status });
            context.print(&Statuses(statuses.collect()))?;
            if errors.is_empty() { Ok(()) } else { Err(CommandError::failure("")) }
        }
        EndpointCommand::Hashkv { rev, .. } => {
            let responses = call_each(context, &endpoints, HashKvRequest { revision: rev }).await?;
            let (hashes, mut errors) = split(endpoints, responses);
            for (endpoint, error) in &errors {
                eprintln!("Failed to get the hash of endpoint {endpoint} ({error})");
            }
            let hashes = hashes.into_iter().map(|(endpoint, hash)| Hash { endpoint, hash });
            context.print(&Hashes(hashes.collect()))?;
            errors.pop().map_or(Ok(()), |(_, error)| Err(error.into()))
        }
    }
}

/// Sends a request to all endpoints concurrently. A wrong password aborts the command.
async fn call_each<R: Rpc>(
    context: &Context,
    endpoints: &[String],
    request: R,
) -> Result<Vec<Result<R::Response, RpcError>>, CommandError> {
    context.connect_for_login().await?;
    let client = context.client().await?;
    let calls = endpoints.iter().map(|endpoint| call(context, client, endpoint, request.clone()));
    let responses = join_all(calls).await;
    match responses.iter().find_map(|response| response.as_ref().err()) {
        Some(error @ RpcError::Login { .. }) => Err(error.clone().into()),
        _ => Ok(responses),
    }
}

/// Sends a request to one endpoint. Scripts wait for a server that is starting up, as with etcdctl;
/// interactive use fails immediately if nothing is listening.
async fn call<R: Rpc>(
    context: &Context,
    client: &Client,
    endpoint: &str,
    request: R,
) -> Result<R::Response, RpcError> {
    let timeout = context.global.command_timeout();
    if context.output.is_human_readable {
        client.call_endpoint(endpoint, request, timeout).await
    } else {
        let client = client.with_endpoints(vec![endpoint.to_owned()]).waiting_for_startup();
        match client.call(request, timeout).await {
            // Show the cause instead of etcdctl's "context deadline exceeded".
            Err(RpcError::Timeout { attempts, .. }) if !context.output.is_etcdctl => {
                Err(RpcError::Unreachable { attempts })
            }
            response => response,
        }
    }
}

/// A value or an error, each with its endpoint.
type WithEndpoint<T> = Vec<(String, T)>;

fn split<T>(
    endpoints: Vec<String>,
    responses: Vec<Result<T, RpcError>>,
) -> (WithEndpoint<T>, WithEndpoint<RpcError>) {
    let (mut good, mut bad) = (Vec::new(), Vec::new());
    for (endpoint, response) in endpoints.into_iter().zip(responses) {
        match response {
            Ok(response) => good.push((endpoint, response)),
            Err(error) => bad.push((endpoint, error)),
        }
    }
    (good, bad)
}

async fn health(context: &Context, endpoints: Vec<String>) -> Result<(), CommandError> {
    let client = context.client().await?;
    let checks: FuturesUnordered<_> =
        endpoints.into_iter().map(|endpoint| check(context, client, endpoint)).collect();
    let results = HealthChecks(checks.collect().await);
    // etcdctl reports unhealthy members on standard error.
    if context.output.format == Format::Simple && !context.output.is_human_readable {
        for check in results.0.iter().filter(|check| !check.health) {
            let HealthCheck { endpoint, error, .. } = check;
            eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
        }
    }
    context.print(&results)?;
    if results.0.iter().all(|check| check.health) {
        return Ok(());
    }
    let error = CommandError::failure("unhealthy cluster");
    Err(match results.0.iter().find_map(|check| check.advice) {
        Some(advice) => error.with_hint(advice),
        None => error,
    })
}

/// Reads an arbitrary key, which requires quorum, and then the alarms.
async fn check(context: &Context, client: &Client, endpoint: String) -> HealthCheck {
    let started = Instant::now();
    let request = RangeRequest { key: Bytes::from_static(b"health"), ..RangeRequest::default() };
    let response = call(context, client, &endpoint, request).await;
    let took = started.elapsed();
    let advice = match &response {
        Err(RpcError::Unreachable { attempts } | RpcError::Timeout { attempts, .. }) => {
            attempts.first().map(|(endpoint, cause)| advice(endpoint, cause.kind))
        }
        _ => None,
    };
    let error = match response {
        Err(error) if error.code() != Some(Code::PermissionDenied) => error.to_string(),
        _ => match call(context, client, &endpoint, AlarmRequest::default()).await {
            Ok(response) => alarm_error(&response),
            Err(_) => "Unable to fetch the alarm list".to_owned(),
        },
    };
    HealthCheck { endpoint, health: error.is_empty(), took, error, advice }
}

fn alarm_error(response: &AlarmResponse) -> String {
    let mut error = String::new();
    for alarm in &response.alarms {
        error.push_str(match alarm.alarm() {
            _ if error.is_empty() => "Active Alarm(s): ",
            _ => "",
        });
        error.push_str(match alarm.alarm() {
            AlarmType::Nospace => "NOSPACE ",
            AlarmType::Corrupt => "CORRUPT ",
            AlarmType::None => "UNKNOWN ",
        });
    }
    error
}

/// The health of one endpoint.
#[derive(Serialize)]
struct HealthCheck {
    endpoint: String,
    health: bool,
    #[serde(serialize_with = "as_text")]
    took: Duration,
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
    /// What to do if the endpoint cannot be reached.
    #[serde(skip)]
    advice: Option<&'static str>,
}

fn as_text<S: serde::Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{duration:?}"))
}

struct HealthChecks(Vec<HealthCheck>);

impl Report for HealthChecks {
    fn simple(&self, text: &mut Text) {
        for HealthCheck { endpoint, took, .. } in self.0.iter().filter(|check| check.health) {
            let line = "is healthy: successfully committed proposal";
            text.label(format!("{endpoint} {line}: took = {took:?}\n"));
        }
    }

    fn terminal(&self, text: &mut Text) {
        let rows = self.0.iter().map(|check| {
            let state = if check.health { "healthy" } else { "unhealthy" };
            let took = format!("{:.1} ms", check.took.as_secs_f64() * 1000.0);
            vec![check.endpoint.clone(), state.to_owned(), took, check.error.clone()]
        });
        let headings = ["Endpoint", "Health", "Took", "Error"].map(str::to_owned).into();
        let table = Table { headings, rows: rows.collect() };
        text.table(&table, |heading, content| match (heading, content) {
            ("Health", "healthy") => Some(TextColor::Green),
            ("Health" | "Error", _) => Some(TextColor::Red),
            _ => None,
        });
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        for check in &self.0 {
            text.quoted_field("Endpoint", check.endpoint.as_bytes());
            text.field("Health", check.health);
            text.field("Took", format_args!("{:?}", check.took));
            text.field("Error", &check.error);
            _ = writeln!(text);
        }
        Some(())
    }

    fn table(&self) -> Option<Table> {
        let rows = self.0.iter().map(|check| {
            let took = format!("{:?}", check.took);
            vec![check.endpoint.clone(), check.health.to_string(), took, check.error.clone()]
        });
        let headings = ["endpoint", "health", "took", "error"].map(str::to_owned).into();
        Some(Table { headings, rows: rows.collect() })
    }

    fn json(&self) -> Option<String> {
        to_json(&self.0)
    }
}

#[derive(Serialize)]
struct Status {
    #[serde(rename = "Endpoint")]
    endpoint: String,
    #[serde(rename = "Status")]
    status: StatusResponse,
}

struct Statuses(Vec<Status>);

impl Statuses {
    fn rows(&self) -> impl Iterator<Item = Vec<String>> {
        self.0.iter().map(|Status { endpoint, status }| {
            let id = status.header.map_or(0, |header| header.member_id);
            vec![
                endpoint.clone(),
                format!("{id:x}"),
                status.version.clone(),
                format_size(status.db_size as u64),
                (status.leader == id).to_string(),
                status.is_learner.to_string(),
                status.raft_term.to_string(),
                status.raft_index.to_string(),
                status.raft_applied_index.to_string(),
                status.errors.join(", "),
            ]
        })
    }
}

impl Report for Statuses {
    fn simple(&self, text: &mut Text) {
        for row in self.rows() {
            text.label(row.join(", ") + "\n");
        }
    }

    fn terminal(&self, text: &mut Text) {
        let rows = self.0.iter().map(|Status { endpoint, status }| {
            let id = status.header.map_or(0, |header| header.member_id);
            let role = match status {
                StatusResponse { leader: 0, .. } => "no leader",
                StatusResponse { leader, .. } if *leader == id => "leader",
                StatusResponse { is_learner, .. } if is_replica(id, *is_learner) => "replica",
                StatusResponse { is_learner: true, .. } => "learner",
                _ => "follower",
            };
            vec![
                endpoint.clone(),
                format!("{id:x}"),
                role.to_owned(),
                status.version.clone(),
                format_size(status.db_size as u64),
                status.raft_term.to_string(),
                status.raft_index.to_string(),
                status.raft_index.saturating_sub(status.raft_applied_index).to_string(),
                status.errors.join(", "),
            ]
        });
        let headings = [
            "Endpoint",
            "ID",
            "Role",
            "Version",
            "DB size",
            "Term",
            "Index",
            "Apply lag",
            "Errors",
        ];
        let table = Table { headings: headings.map(str::to_owned).into(), rows: rows.collect() };
        text.table(&table, |heading, content| match (heading, content) {
            ("Role", "leader") => Some(TextColor::Green),
            ("Role", "learner") => Some(TextColor::Yellow),
            ("Role", "no leader") | ("Errors", _) => Some(TextColor::Red),
            _ => None,
        });
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        for Status { endpoint, status } in &self.0 {
            header_fields(text, status.header.as_ref());
            text.quoted_field("Version", status.version.as_bytes());
            text.field("DBSize", status.db_size);
            text.field("Leader", status.leader);
            text.field("IsLearner", status.is_learner);
            text.field("RaftIndex", status.raft_index);
            text.field("RaftTerm", status.raft_term);
            text.field("RaftAppliedIndex", status.raft_applied_index);
            text.field("Errors", format_args!("[{}]", status.errors.join(" ")));
            text.quoted_field("Endpoint", endpoint.as_bytes());
            _ = writeln!(text);
        }
        Some(())
    }

    fn table(&self) -> Option<Table> {
        let headings = [
            "endpoint",
            "ID",
            "version",
            "db size",
            "is leader",
            "is learner",
            "raft term",
            "raft index",
            "raft applied index",
            "errors",
        ];
        Some(Table { headings: headings.map(str::to_owned).into(), rows: self.rows().collect() })
    }

    fn json(&self) -> Option<String> {
        to_json(&self.0)
    }
}

#[derive(Serialize)]
struct Hash {
    #[serde(rename = "Endpoint")]
    endpoint: String,
    #[serde(rename = "HashKV")]
    hash: HashKvResponse,
}

struct Hashes(Vec<Hash>);

impl Report for Hashes {
    fn simple(&self, text: &mut Text) {
        for Hash { endpoint, hash } in &self.0 {
            text.label(format!("{endpoint}, {}\n", hash.hash));
        }
    }

    fn terminal(&self, text: &mut Text) {
        let rows = self.0.iter().map(|Hash { endpoint, hash }| {
            let revision = match hash.hash_revision {
                0 => hash.header.map_or(0, |header| header.revision),
                revision => revision,
            };
            vec![endpoint.clone(), hash.hash.to_string(), revision.to_string()]
        });
        let headings = ["Endpoint", "Hash", "Revision"].map(str::to_owned).into();
        text.table(&Table { headings, rows: rows.collect() }, |_, _| None);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        for Hash { endpoint, hash } in &self.0 {
            header_fields(text, hash.header.as_ref());
            text.quoted_field("Endpoint", endpoint.as_bytes());
            text.field("Hash", hash.hash);
            _ = writeln!(text);
        }
        Some(())
    }

    fn table(&self) -> Option<Table> {
        let rows =
            self.0.iter().map(|hash| vec![hash.endpoint.clone(), hash.hash.hash.to_string()]);
        let headings = ["endpoint", "hash"].map(str::to_owned).into();
        Some(Table { headings, rows: rows.collect() })
    }

    fn json(&self) -> Option<String> {
        to_json(&self.0)
    }
}
