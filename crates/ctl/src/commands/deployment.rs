//! The options with which `put` and `apply` wait for watchers.

use std::time::Duration;

use callboard_client::settings::parse_duration;

use crate::{
    cluster::delivery::WaitOptions,
    deployment::procedure::{AppliedBy, Policy},
};

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct DeploymentArgs {
    /// Wait until the change has been written to the connection of every watcher of its keys. To know
    /// that programs have applied it, use --applied-by instead
    #[arg(long, group = "wait", hide_short_help = true)]
    pub wait_for_watchers: bool,
    /// Wait until all named watchers, or this many, have applied the change. Fail as soon as one
    /// rejects it
    #[arg(long, value_name = "all|N", group = "wait", conflicts_with = "at_least")]
    #[arg(value_parser = parse_applied_by)]
    pub applied_by: Option<AppliedBy>,
    /// Have the cluster restore the previous values if --applied-by fails, or if the command is canceled
    /// or killed. A later deployment of these keys replaces this one
    #[arg(long, requires = "applied_by", conflicts_with = "wait_for_watchers")]
    pub revert_on_failure: bool,
    /// After the last confirmation, still revert the change for this long if an instance crashes or fails
    /// its health check
    #[arg(long, value_name = "DURATION", requires = "revert_on_failure", value_parser = parse_duration)]
    bake: Option<Duration>,
    #[command(flatten)]
    pub options: WaitOptions,
}

impl DeploymentArgs {
    /// Returns `None` without `--applied-by`.
    pub fn policy(&self) -> Option<Policy> {
        let (timeout, reverts) = (self.options.timeout, self.revert_on_failure);
        Some(Policy {
            applied_by: self.applied_by?,
            timeout,
            reverts,
            bake: self.bake.unwrap_or_default(),
        })
    }
}

fn parse_applied_by(text: &str) -> Result<AppliedBy, &'static str> {
    match text.parse::<u32>() {
        Ok(count @ 1..) => Ok(AppliedBy::Count(count as usize)),
        _ if text.eq_ignore_ascii_case("all") => Ok(AppliedBy::All),
        _ => Err("expected all, or a number of at least 1"),
    }
}
