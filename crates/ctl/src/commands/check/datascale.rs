//! `callboard check datascale`: writes a fixed number of keys and measures the server's memory
//! usage.

use std::{cell::Cell, time::Duration};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    progress::Progress,
    rpc::http_client,
};
use callboard_common::metric_names;
use tokio::time::timeout;

use super::{LoadArgs, is_empty, load::WriteLoad, print_errors, print_result};

/// The timeout for fetching the server's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn run(context: &Context, prefix: &str, args: &LoadArgs) -> Result<(), CommandError> {
    let (keys, connections) =
        args.choose([(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)])?;
    if !is_empty(context, prefix).await? {
        let message =
            format!("prefix {prefix:?} has keys. Delete with etcdctl del --prefix {prefix} first");
        return Err(CommandError::input(message));
    }
    let before = memory(context, "before").await?;
    let start = format!(
        "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, \
         {connections} concurrent clients].\n"
    );
    context.output.write(start.as_bytes())?;
    let writes = WriteLoad { prefix, key_bytes: 512, value_bytes: 512, connections };
    let client = context.client().await?;
    let progress = Progress::counting(context, keys, "keys");
    let started = Cell::new(0);
    let next = async || {
        progress.set(started.get());
        started.set(started.get() + 1);
        started.get() <= keys
    };
    let results = tokio::select! {
        results = writes.run(client, next) => Some(results),
        _ = tokio::signal::ctrl_c() => None,
    };
    drop(progress);
    let after = if results.is_some() { memory(context, "after").await } else { Ok(0.0) };
    args.clean_up(context, prefix).await?;
    let Some(results) = results else {
        return Err(CommandError::new(ExitStatus::Interrupted, "interrupted"));
    };
    let megabytes = (after? - before) / 1024.0 / 1024.0;
    print_errors(context, &results)?;
    if !results.errors.is_empty() {
        return Err(CommandError::failure(""));
    }
    let line = format!("PASS: Approximate system memory used : {megabytes:.2} MB.");
    print_result(context, true, &line)
}

/// Returns the memory usage of the first endpoint's process in bytes.
async fn memory(context: &Context, time: &str) -> Result<f64, CommandError> {
    let client = context.client().await?;
    let http = http_client::from_settings(&context.global)?;
    let response = timeout(
        METRICS_TIMEOUT,
        http_client::get(&http, &context.global, &client.endpoints()[0], "/metrics"),
    )
    .await;
    let cause = match response {
        Ok(Ok(response)) => match parse_memory(&String::from_utf8_lossy(response.body())) {
            Some(memory) => return Ok(memory),
            None => format!("could not find: {}", metric_names::PROCESS_RESIDENT_MEMORY_BYTES),
        },
        Ok(Err(error)) => format!("fetch error: {error}"),
        Err(_) => "fetch error: timed out".to_owned(),
    };
    print_result(context, false, &cause)?;
    print_result(
        context,
        false,
        &format!(
            "FAIL: Could not read {} {time} the put operations.",
            metric_names::PROCESS_RESIDENT_MEMORY_BYTES
        ),
    )?;
    Err(CommandError::failure(""))
}

fn parse_memory(metrics: &str) -> Option<f64> {
    let line = metrics
        .lines()
        .find_map(|line| line.strip_prefix(metric_names::PROCESS_RESIDENT_MEMORY_BYTES))?;
    line.trim().parse().ok().filter(|memory| *memory > 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_read_from_the_metrics() {
        let metrics =
            "# TYPE process_resident_memory_bytes gauge\nprocess_resident_memory_bytes 2.1e+07\n";
        assert_eq!(parse_memory(metrics), Some(2.1e7));
        assert_eq!(parse_memory("a 1\n"), None);
    }
}
