//! The option `--max-stale` of `render`, `run` and `watch`.

use std::time::Duration;

use callboard_client::{context::Context, settings::parse_duration};

#[derive(clap::Args, Debug)]
pub struct StaleArgs {
    /// If no endpoint has a leader, use a member's own copy up to this age, such as 24h
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub max_stale: Option<Duration>,
}

/// Whether a read at `revision` came from a stale member, and is older than the `known` revision.
pub async fn is_outdated(context: &Context, revision: i64, known: i64) -> bool {
    revision < known && context.client().await.is_ok_and(|client| client.staleness.is_stale())
}
