//! `callboard cp`: copies a key or a folder.

use callboard_client::{context::Context, error::CommandError};

use super::mv::{Transfer, TransferArgs};

/// Copy a key or a folder
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard cp /app/db/host /app/db/old-host
  callboard cp /app/db/host /backup/    into a folder: /backup/host
  callboard cp /app/ /backup/           all keys: /app/name becomes /backup/name

The command fails if the keys do not fit in one transaction, unless you pass --in-parts.")]
pub struct CpArgs {
    #[command(flatten)]
    transfer: TransferArgs,
}

pub async fn run(context: &Context, args: CpArgs) -> Result<(), CommandError> {
    Transfer::run(context, &args.transfer, false).await
}
