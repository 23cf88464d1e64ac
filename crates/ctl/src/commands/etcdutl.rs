//! The `etcdutl` commands, which operate on files and need no server.

use std::path::PathBuf;

use callboard_client::{
    context::Context,
    error::CommandError,
    local_data::KeyspaceHash,
    output::{Report, Table, Text, to_json},
    settings::GlobalArgs,
};
use clap::{Parser, Subcommand};
use serde::Serialize;

use crate::commands::{
    defrag,
    snapshot::{self, SnapshotArgs},
};

/// Operate on the files of stopped members
#[derive(Debug, Parser)]
#[command(name = "etcdutl", disable_help_subcommand = true)]
pub struct UtilityLine {
    /// The command.
    #[command(subcommand)]
    pub command: UtilityCommand,
    /// The options that all commands have.
    #[command(flatten)]
    pub global: GlobalArgs,
}

/// A command with its arguments.
#[derive(Debug, Subcommand)]
pub enum UtilityCommand {
    /// Inspect and restore snapshots
    Snapshot(SnapshotArgs),
    /// Do nothing, because members reuse freed space
    Defrag {
        /// The data directory
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Hash the keyspace of a snapshot
    Hashkv {
        /// The snapshot file
        file: PathBuf,
        /// Hash keys up to this revision (0 for the latest)
        #[arg(long, default_value_t = 0)]
        rev: i64,
    },
}

pub async fn run(context: &Context, command: UtilityCommand) -> Result<(), CommandError> {
    match command {
        UtilityCommand::Snapshot(args) => snapshot::run(context, args).await,
        UtilityCommand::Defrag { data_dir } => defrag::defragment_offline(&data_dir),
        UtilityCommand::Hashkv { file, rev } => {
            let hash = context.local_data.hash_kv(&file, rev)?;
            context.print(&HashReport(hash))
        }
    }
}

/// A hash in etcd's JSON format.
#[derive(Serialize)]
struct HashJson {
    hash: u32,
    #[serde(rename = "hashRevision")]
    revision: i64,
    #[serde(rename = "compactRevision")]
    compact_revision: i64,
}

/// The result of `hashkv`.
struct HashReport(KeyspaceHash);

impl HashReport {
    fn cells(&self) -> [String; 3] {
        [self.0.hash.to_string(), self.0.revision.to_string(), self.0.compact_revision.to_string()]
    }
}

impl Report for HashReport {
    fn simple(&self, text: &mut Text) {
        text.data_line(self.cells().join(", ").as_bytes());
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        text.field("Hash", self.0.hash);
        text.field("Hash revision", self.0.revision);
        text.field("Compact revision", self.0.compact_revision);
        Some(())
    }

    fn table(&self) -> Option<Table> {
        let headings = ["hash", "hash revision", "compact revision"];
        let headings = headings.map(str::to_owned).to_vec();
        Some(Table { headings, rows: vec![self.cells().to_vec()] })
    }

    fn json(&self) -> Option<String> {
        let KeyspaceHash { hash, revision, compact_revision } = self.0;
        to_json(&HashJson { hash, revision, compact_revision })
    }
}
