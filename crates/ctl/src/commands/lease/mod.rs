//! `callboard lease`: manages leases, which make keys expire.

mod responses;

use std::{fmt::Write as _, time::Duration};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::arguments::{exactly, parse_number, parse_seconds, reject_extra},
    output::{Table, responses::Confirmation},
    rpc::api::etcdserverpb::{
        LeaseGrantRequest, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
        LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    },
    settings::{Format, Program},
};
use futures_util::{StreamExt as _, stream};

use self::responses::{Granted, LeaseResponse, LeaseTable, Leases, Renewed, TimeToLive};
use crate::keys::{
    lease_ids::resolve_lease_id,
    lease_session::{LeaseRenewer, renew_with_failover},
};

/// The maximum number of leases for which interactive output shows TTLs and keys.
const DESCRIBED_LEASES_MAX: usize = 1000;

/// Grant, renew and revoke leases
#[derive(clap::Args, Debug)]
pub struct LeaseArgs {
    #[command(subcommand)]
    command: LeaseCommand,
}

#[derive(clap::Subcommand, Debug)]
enum LeaseCommand {
    /// Create a lease
    #[command(after_help = "Examples:
  callboard lease grant 60
  callboard put --lease 694d5765fc71500b /app/worker-1 up")]
    #[command(override_usage = "callboard lease grant [OPTIONS] <TTL>")]
    Grant {
        /// The time to live, in seconds or as a duration such as 10m
        #[arg(value_name = "TTL")]
        args: Vec<String>,
    },
    /// Revoke a lease and delete its keys
    #[command(after_help = "Examples:\n  callboard lease revoke 694d5765fc71500b")]
    #[command(override_usage = "callboard lease revoke [OPTIONS] <LEASE>")]
    Revoke {
        /// The lease ID, in hexadecimal or decimal
        #[arg(value_name = "LEASE")]
        args: Vec<String>,
        /// Do not prompt before deleting multiple keys
        #[arg(long, short)]
        yes: bool,
    },
    /// Print a lease's remaining time to live
    #[command(after_help = "Examples:\n  callboard lease timetolive --keys 694d5765fc71500b")]
    #[command(override_usage = "callboard lease timetolive [OPTIONS] <LEASE>")]
    Timetolive {
        /// The lease ID, in hexadecimal or decimal
        #[arg(value_name = "LEASE")]
        args: Vec<String>,
        /// Also print the keys attached to the lease
        #[arg(long)]
        keys: bool,
    },
    /// List all leases
    #[command(after_help = "Examples:\n  callboard lease list")]
    List {
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Keep a lease alive by renewing it periodically
    #[command(after_help = "Examples:
  callboard lease keep-alive 694d5765fc71500b
  callboard lease keep-alive --once 694d5765fc71500b")]
    #[command(override_usage = "callboard lease keep-alive [OPTIONS] <LEASE>")]
    KeepAlive {
        /// The lease ID, in hexadecimal or decimal
        #[arg(value_name = "LEASE")]
        args: Vec<String>,
        /// Renew the lease once
        #[arg(long)]
        once: bool,
    },
}

pub async fn run(context: &Context, args: LeaseArgs) -> Result<(), CommandError> {
    match args.command {
        LeaseCommand::Grant { args } => grant(context, args).await,
        LeaseCommand::Revoke { args, yes } => {
            let lease = lease_id(context, args, "lease revoke command needs 1 argument").await?;
            revoke(context, lease, yes).await
        }
        LeaseCommand::Timetolive { args, keys } => {
            let id = lease_id(context, args, "lease timetolive command needs lease ID as argument")
                .await?;
            let response = context.call(LeaseTimeToLiveRequest { id, keys }).await;
            let response = response.map_err(as_connection_error)?;
            context.print(&LeaseResponse::new(response.header, TimeToLive::new(response, keys)))
        }
        LeaseCommand::List { args } => {
            reject_extra(context.program, &args, "`lease timetolive` describes one lease")?;
            let response =
                context.call(LeaseLeasesRequest {}).await.map_err(as_connection_error)?;
            list(context, response).await
        }
        LeaseCommand::KeepAlive { args, once } => {
            let lease =
                lease_id(context, args, "lease keep-alive command needs lease ID as argument")
                    .await?;
            if once { renew_once(context, lease).await } else { keep_alive(context, lease).await }
        }
    }
}

async fn grant(context: &Context, args: Vec<String>) -> Result<(), CommandError> {
    let [ttl] = exactly(args, "lease grant command needs TTL argument")?;
    let ttl = parse_ttl(&ttl, context.program)?;
    let response = context.call(LeaseGrantRequest { ttl, id: 0 }).await;
    let response = response.map_err(|error| failed("grant", error))?;
    let granted = Granted { id: response.id, ttl: response.ttl, error: response.error };
    context.print(&LeaseResponse::new(response.header, granted))
}

/// Parses the TTL of a new lease, in seconds.
fn parse_ttl(text: &str, program: Program) -> Result<i64, CommandError> {
    let seconds = match program {
        Program::Callboard => parse_seconds(text),
        _ => parse_number(text, 10),
    };
    seconds.map_err(|error| CommandError::arguments(format!("bad TTL ({error})")))
}

async fn revoke(context: &Context, id: i64, yes: bool) -> Result<(), CommandError> {
    if !yes && context.is_interactive() {
        let keys = context.call(LeaseTimeToLiveRequest { id, keys: true }).await?.keys;
        let question = format!("Revoke the lease and delete its {} keys?", keys.len());
        if keys.len() > 1 && !context.confirm(&question)? {
            return Err(CommandError::failure("nothing was deleted"));
        }
    }
    let response = context.call(LeaseRevokeRequest { id }).await;
    let response = response.map_err(|error| failed("revoke", error))?;
    let message = format!("lease {id:016x} revoked");
    context.print(&Confirmation { message, header: response.header, response })
}

async fn list(context: &Context, response: LeaseLeasesResponse) -> Result<(), CommandError> {
    let is_table = match context.output.format {
        Format::Simple => context.output.is_human_readable,
        Format::Table => !context.output.is_etcdctl,
        _ => false,
    };
    if !is_table || response.leases.len() > DESCRIBED_LEASES_MAX {
        if is_table {
            let reason = format!("there are more than {DESCRIBED_LEASES_MAX} leases");
            context.note(format_args!("TTLs and keys are not shown because {reason}"));
        }
        return context.print(&LeaseResponse::new(response.header, Leases::from(response.leases)));
    }
    let describe = |id| async move {
        context.call(LeaseTimeToLiveRequest { id, keys: true }).await.map(lease_row)
    };
    let ids: Vec<i64> = response.leases.iter().map(|lease| lease.id).collect();
    let mut described = stream::iter(ids).map(describe).buffered(16);
    let headings = ["Lease", "TTL", "Remaining", "Keys"].map(str::to_owned).to_vec();
    let mut table = Table { headings, rows: Vec::new() };
    while let Some(row) = described.next().await {
        table.rows.extend(row?);
    }
    context.print(&LeaseTable(table))
}

/// Returns a row of the lease table, or `None` if the lease has expired.
fn lease_row(lease: LeaseTimeToLiveResponse) -> Option<Vec<String>> {
    const KEYS_SHOWN_MAX: usize = 3;
    if lease.ttl < 0 {
        return None;
    }
    let keys = lease.keys.iter().take(KEYS_SHOWN_MAX).map(|key| String::from_utf8_lossy(key));
    let mut keys = keys.collect::<Vec<_>>().join(", ");
    if lease.keys.len() > KEYS_SHOWN_MAX {
        _ = write!(keys, " and {} more", lease.keys.len() - KEYS_SHOWN_MAX);
    }
    let seconds = |seconds| format!("{seconds}s");
    Some(vec![format!("{:016x}", lease.id), seconds(lease.granted_ttl), seconds(lease.ttl), keys])
}

async fn renew_once(context: &Context, lease: i64) -> Result<(), CommandError> {
    let client = context.client().await?;
    let response = match renew_with_failover(client, lease, context.global.command_timeout()).await
    {
        Ok(response) if response.ttl > 0 => response,
        Ok(_) => {
            let message = "etcdserver: requested lease not found";
            return Err(as_connection_error(CommandError::failure(message)));
        }
        Err(error) => return Err(as_connection_error(error.into())),
    };
    context.print(&LeaseResponse::new(response.header, Renewed::from(response)))
}

async fn keep_alive(context: &Context, lease: i64) -> Result<(), CommandError> {
    // etcdctl uses the same timeout for the first response.
    let mut limit = context.global.dial_timeout + Duration::from_secs(1);
    let client = context.client().await?;
    if context.program == Program::Callboard {
        client.wait_for_endpoint(limit).await?;
        limit = limit.max(context.global.command_timeout());
    }
    let mut renewer = LeaseRenewer::new(client, lease, limit);
    loop {
        match renewer.next().await {
            Ok(Some(response)) => {
                context.print(&LeaseResponse::new(response.header, Renewed::from(response)))?;
            }
            Err(error) if context.program == Program::Callboard => return Err(error.into()),
            Ok(None) | Err(_) => break,
        }
    }
    if context.output.format == Format::Simple {
        context.output.write(format!("lease {lease:016x} expired or revoked.\n").as_bytes())?;
    }
    Ok(())
}

/// Parses the only argument of a command.
async fn lease_id(
    context: &Context,
    args: Vec<String>,
    message: &str,
) -> Result<i64, CommandError> {
    let [lease] = exactly(args, message)?;
    resolve_lease_id(context, "lease ID arg", &lease).await
}

/// Adds the failed operation to the server's error.
fn failed(operation: &str, error: CommandError) -> CommandError {
    let message = format!("failed to {operation} lease ({error})");
    CommandError { message, ..error }
}

/// Some lease commands of etcdctl exit with status 2 regardless of the server's error.
fn as_connection_error(error: CommandError) -> CommandError {
    error.with_etcdctl_status(ExitStatus::BadConnection)
}
