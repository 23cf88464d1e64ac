//! `callboard check`: benchmarks a cluster by writing many keys.

mod datascale;
mod load;
mod perf;

use std::time::Duration;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    output::TextColor,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            CompactionRequest, DefragmentRequest, DeleteRangeRequest, RangeRequest,
        },
        client::Client,
    },
};
use callboard_common::quoting::go_quoted;

use crate::keys::range::prefix_end;

/// The timeout for compaction, defragmentation and each deletion.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of keys deleted per batch.
const DELETED_KEYS: i64 = 10_000;

/// Measure a cluster's performance and memory usage
#[derive(clap::Args, Debug)]
pub struct CheckArgs {
    #[command(subcommand)]
    command: CheckCommand,
}

#[derive(clap::Subcommand, Debug)]
enum CheckCommand {
    /// Run a one-minute write load and check throughput and latency
    #[command(after_help = "Examples:\n  callboard check perf --load=m")]
    Perf {
        /// The prefix for test keys. All keys with this prefix are deleted afterwards
        #[arg(long, default_value = "/etcdctl-check-perf/")]
        prefix: String,
        #[command(flatten)]
        load: LoadArgs,
    },
    /// Write many keys and measure the server's memory usage
    #[command(after_help = "Examples:\n  callboard check datascale --load=m --auto-compact")]
    Datascale {
        /// The prefix for test keys. All keys with this prefix are deleted afterwards
        #[arg(long, default_value = "/etcdctl-check-datascale/")]
        prefix: String,
        #[command(flatten)]
        load: LoadArgs,
    },
}

#[derive(clap::Args, Debug)]
struct LoadArgs {
    /// The workload size: s, m, l or xl
    #[arg(long, default_value = "s")]
    load: String,
    /// Compact the history afterwards
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the members afterwards
    #[arg(long)]
    auto_defrag: bool,
}

pub async fn run(context: &Context, args: CheckArgs) -> Result<(), CommandError> {
    match args.command {
        CheckCommand::Perf { prefix, load } => perf::run(context, &prefix, &load).await,
        CheckCommand::Datascale { prefix, load } => datascale::run(context, &prefix, &load).await,
    }
}

impl LoadArgs {
    /// Returns the entry for the selected load from a table ordered from small to very large.
    fn choose<T: Copy>(&self, loads: [T; 4]) -> Result<T, CommandError> {
        let names = [["s", "small"], ["m", "medium"], ["l", "large"], ["xl", "xlarge"]];
        let wanted = self.load.trim().to_lowercase();
        let index = names.iter().position(|names| names.contains(&wanted.as_str()));
        index.map(|index| loads[index]).ok_or_else(|| {
            let message = format!("unknown load option {}", self.load);
            CommandError::new(ExitStatus::BadFeature, message).with_hint("expected s, m, l or xl")
        })
    }

    /// Deletes the written keys and, if requested, reclaims their space.
    async fn clean_up(&self, context: &Context, prefix: &str) -> Result<(), CommandError> {
        let client = context.client().await?;
        let revision = delete_all(client, prefix).await?;
        if self.auto_compact {
            context.output.write(format!("Compacting with revision {revision}\n").as_bytes())?;
            client.call(CompactionRequest { revision, physical: true }, CLEANUP_TIMEOUT).await?;
            context.output.write(format!("Compacted with revision {revision}\n").as_bytes())?;
        }
        if self.auto_defrag {
            for endpoint in client.endpoints() {
                let quoted = go_quoted(endpoint.as_bytes());
                context.output.write(format!("Defragmenting {quoted}\n").as_bytes())?;
                client.call_endpoint(endpoint, DefragmentRequest {}, CLEANUP_TIMEOUT).await?;
                context.output.write(format!("Defragmented {quoted}\n").as_bytes())?;
            }
        }
        Ok(())
    }
}

/// Returns whether there are no keys with the prefix.
async fn is_empty(context: &Context, prefix: &str) -> Result<bool, CommandError> {
    let key = Bytes::copy_from_slice(prefix.as_bytes());
    let request = RangeRequest { range_end: prefix_end(&key), key, limit: 1, ..Default::default() };
    Ok(context.call(request).await?.kvs.is_empty())
}

/// Deletes all keys with the prefix, in batches small enough not to stall the server. Returns the
/// last revision.
async fn delete_all(client: &Client, prefix: &str) -> Result<i64, RpcError> {
    let first = Bytes::copy_from_slice(prefix.as_bytes());
    let end = prefix_end(&first);
    loop {
        let request = RangeRequest {
            key: first.clone(),
            range_end: end.clone(),
            limit: DELETED_KEYS,
            keys_only: true,
            ..Default::default()
        };
        let keys = client.call(request, CLEANUP_TIMEOUT).await?;
        let range_end = match keys.kvs.last() {
            Some(last) if keys.more => [&last.key[..], &[0]].concat().into(),
            _ => end.clone(),
        };
        let request = DeleteRangeRequest { key: first.clone(), range_end, prev_kv: false };
        let response = client.call(request, CLEANUP_TIMEOUT).await?;
        if !keys.more {
            return Ok(response.header.map_or(0, |header| header.revision));
        }
    }
}

/// Prints a result, colored in interactive use.
fn print_result(context: &Context, is_good: bool, line: &str) -> Result<(), CommandError> {
    let mut text = context.output.text();
    text.colored(if is_good { TextColor::Green } else { TextColor::Red }, line);
    text.label("\n");
    context.output.write(&text.into_bytes())
}

/// Prints how many requests failed, and why.
fn print_errors(context: &Context, results: &load::Results) -> Result<(), CommandError> {
    if results.errors.is_empty() {
        return Ok(());
    }
    print_result(context, false, "FAIL: too many errors")?;
    for (error, count) in &results.errors {
        print_result(context, false, &format!("FAIL: ERROR({error}) -> {count}"))?;
    }
    Ok(())
}
