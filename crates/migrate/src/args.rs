//! The options of `callboard migrate`, and the command lines that its messages suggest.

use std::{fmt::Write as _, path::PathBuf, time::Duration};

use callboard_client::{context::Context, settings::parse_duration};
use callboard_common::quoting::shell_quoted;

const MAX_TXN_OPS_DEFAULT: usize = 128;

/// Migrate a running etcd 3 cluster, and keep both clusters in sync until clients have switched
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard migrate --from http://old:2379 --one-way             copy all data, then replicate changes
  callboard migrate --from http://old:2379 --verify              compare the clusters
  callboard migrate --from http://old:2379 --one-way --switch    block writes to etcd and cut over
  callboard migrate --from http://old:2379 --one-way --reverse   replicate back to etcd for a rollback")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct MigrateArgs {
    #[command(flatten)]
    pub(super) old: OldClusterArgs,
    /// Replicate from the new cluster to the old one, after the switch
    #[arg(long)]
    pub(super) reverse: bool,
    /// Unblock the old cluster after the cutover at this revision, if --reverse has run before it
    #[arg(long, value_name = "REVISION", requires = "reverse", conflicts_with = "switch")]
    pub(super) unblock: Option<i64>,
    /// Never change the source's keys, and stop if a client writes to the destination (always on)
    #[arg(long)]
    pub(super) one_way: bool,
    /// Catch up, block writes to the source, copy the final changes and exit
    #[arg(long, group = "ending")]
    pub(super) switch: bool,
    /// Cancel the switch if writes have been blocked for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "30s")]
    #[arg(requires = "switch")]
    pub(super) switch_timeout: Duration,
    /// Verify, switch or finish even though etcd's v2 store differs or cannot be read
    #[arg(long, requires = "ending")]
    pub(super) leave_v2_keys: bool,
    /// Switch even though the destination has users or roles that the source lacks
    #[arg(long, requires = "switch")]
    pub(super) keep_extra: bool,
    /// Switch even though leases can expire while their clients move
    #[arg(long, requires = "switch")]
    pub(super) allow_lease_expiry: bool,
    /// Verify or switch without comparing the passwords of v2 users, which etcd does not expose
    #[arg(long, requires = "ending")]
    pub(super) ignore_v2_passwords: bool,
    /// Copy keys that require a login even though the destination requires none
    #[arg(long)]
    pub(super) allow_anonymous_access: bool,
    /// Compare the clusters and exit
    #[arg(long, group = "ending", conflicts_with = "reverse")]
    pub(super) verify: bool,
    /// Check that the new cluster has all writes to the old one, and end the migration
    #[arg(long, group = "ending", conflicts_with_all = ["reverse", "verify"])]
    pub(super) finish: bool,
    /// Finish without that check, for example to abandon the migration
    #[arg(long, requires = "finish", conflicts_with_all = ["switch", "reverse", "verify"])]
    pub(super) force: bool,
    /// Delete or replace existing keys in the destination
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Set passwords from this file of NAME:PASSWORD lines instead of copying them
    #[arg(long, value_name = "FILE")]
    pub(super) passwords: Option<PathBuf>,
    /// Generate passwords instead of copying them, and write them to this file
    #[arg(long, value_name = "FILE")]
    pub(super) new_passwords: Option<PathBuf>,
    /// Enable authentication on the new cluster during the switch; requires root's password
    #[arg(long, requires = "switch", conflicts_with = "reverse")]
    pub(super) enable_auth: bool,
    /// Maximum number of operations per transaction that the servers accept
    #[arg(long, value_name = "COUNT", default_value_t = MAX_TXN_OPS_DEFAULT)]
    pub(super) max_txn_ops: usize,
}

/// The options for connecting to the old cluster, which `migrate-v2` has too.
#[derive(clap::Args, Debug)]
pub struct OldClusterArgs {
    /// Endpoints of the old cluster, or the name of a saved context
    #[arg(long, value_name = "URLS")]
    pub(super) from: String,
    /// CA certificates for verifying the old cluster (PEM)
    #[arg(long, value_name = "FILE")]
    pub(super) from_cacert: Option<PathBuf>,
    /// Client certificate for the old cluster (PEM)
    #[arg(long, value_name = "FILE")]
    pub(super) from_cert: Option<PathBuf>,
    /// Private key for --from-cert (PEM)
    #[arg(long, value_name = "FILE")]
    pub(super) from_key: Option<PathBuf>,
    /// Do not verify the old cluster's certificate
    #[arg(long)]
    pub(super) from_insecure_skip_tls_verify: bool,
    /// User for the old cluster, as NAME or NAME:PASSWORD; only root can copy everything
    #[arg(long, value_name = "NAME")]
    pub(super) from_user: Option<String>,
    /// Password for --from-user
    #[arg(long, value_name = "PASSWORD")]
    pub(super) from_password: Option<String>,
}

impl MigrateArgs {
    /// Returns the message for when the target has caught up.
    pub(super) fn next_steps(&self, context: &Context) -> String {
        let command = |options| self.command_line(context, options);
        if self.reverse {
            let rollback = command(" --reverse --switch");
            return format!("the old cluster is up to date\n  to roll back: {rollback}");
        }
        format!(
            "the v3 keys of both clusters are the same, and stay in sync while this command runs\n  \
             to compare them: {}\n  to cut over:     {}\n  \
             leave this command running until all clients have moved, then keep the old cluster up to date:\n  \
             {:17}{}",
            command(" --verify"),
            command(" --switch"),
            "",
            command(" --reverse")
        )
    }

    /// Returns the command that resumes replication in the same direction.
    pub(super) fn resume_command(&self, context: &Context) -> String {
        self.command_line(context, if self.reverse { " --reverse" } else { "" })
    }

    /// Returns the command line for the same clusters with other options. That command prompts for
    /// passwords.
    fn command_line(&self, context: &Context, options: &str) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let user = self.old.from_user.as_deref().map(|user| user.split(':').next().unwrap_or(user));
        let mut command = format!("migrate --from {}", shell_quoted(&self.old.from));
        for (name, value) in [
            ("cacert", path(&self.old.from_cacert)),
            ("cert", path(&self.old.from_cert)),
            ("key", path(&self.old.from_key)),
            ("user", user.map(str::to_owned)),
        ] {
            if let Some(value) = value {
                _ = write!(command, " --from-{name} {}", shell_quoted(&value));
            }
        }
        if self.old.from_insecure_skip_tls_verify {
            command += " --from-insecure-skip-tls-verify";
        }
        if self.max_txn_ops != MAX_TXN_OPS_DEFAULT {
            _ = write!(command, " --max-txn-ops {}", self.max_txn_ops);
        }
        if self.one_way {
            command += " --one-way";
        }
        if self.allow_anonymous_access {
            command += " --allow-anonymous-access";
        }
        context.command_line(&(command + options))
    }
}
