//! `callboard migrate-v2`: copies a running cluster's keys through the etcd v2 API, then replicates
//! each change.

mod following;

use std::{cell::Cell, path::PathBuf};

use bytes::Bytes;

use super::migrate::{
    self, POSITION_KEY, connection,
    v2_cluster::{Cluster, KEY_NOT_FOUND, MARKER, NOT_DIR, V2Error},
    v2_store::{V2Store, hidden_paths, v2_client},
    v2_tree::{NodeDifference, Tree},
    verification::Verification,
};
use crate::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::password,
    rpc::{api::etcdserverpb::RangeRequest, client::Client},
    settings::GlobalArgs,
    system::signals::StopSignals,
};

/// Copy a running cluster's keys through the v2 API, then replicate every change
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard restore /backup/etcd /var/lib/callboard            first, restore a member's data directory
  callboard migrate-v2 --from http://10.0.0.1:2379             replicate later changes with their indexes
  callboard migrate-v2 --from http://10.0.0.1:2379 --verify    compare the clusters
  callboard migrate-v2 --from http://10.0.0.1:2379 --reverse   replicate back to etcd for a rollback")]
pub struct MigrateV2Args {
    /// Endpoints of the old cluster
    #[arg(long, value_name = "URLS")]
    from: String,
    /// Also copy this hidden key or directory; the v2 API does not list names that begin with `_`
    #[arg(long, value_name = "PATH")]
    hidden: Vec<String>,
    /// Compare the clusters and exit
    #[arg(long)]
    verify: bool,
    /// Replicate from the new cluster to the old one
    #[arg(long, conflicts_with = "verify")]
    reverse: bool,
    /// Delete or replace existing keys in the destination
    #[arg(long, conflicts_with = "verify")]
    overwrite: bool,
    /// User for the old cluster, as NAME or NAME:PASSWORD
    #[arg(long, value_name = "NAME")]
    from_user: Option<String>,
    /// Password for --from-user
    #[arg(long, value_name = "PASSWORD")]
    from_password: Option<String>,
    /// CA certificates for verifying the old cluster (PEM)
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// Client certificate for the old cluster (PEM)
    #[arg(long, value_name = "FILE")]
    from_cert: Option<PathBuf>,
    /// Private key for --from-cert (PEM)
    #[arg(long, value_name = "FILE")]
    from_key: Option<PathBuf>,
}

/// A migration in one direction.
struct Migration<'a> {
    context: &'a Context,
    source: &'a Cluster,
    target: &'a Cluster,
    /// The hidden nodes that the user has named.
    named: &'a [String],
    /// Those, and the hidden nodes that the new cluster had at the start.
    hidden: &'a [String],
    /// Whether the target's index is advanced to match the source's.
    keeps_index: Cell<bool>,
    /// Whether the target holds only data from the source.
    owns_target: Cell<bool>,
    /// The number of nodes that exist only at the target.
    extra_nodes: Cell<usize>,
    /// Whether such nodes may be copies of the source's v3 keys. `migrate` would delete those in the
    /// source too.
    keeps_extra_nodes: bool,
    /// The source's v3 store, if it is separate from the v2 store.
    source_v3: Option<&'a migrate::cluster::Cluster<'a>>,
}

pub async fn run(context: &Context, args: MigrateV2Args) -> Result<(), CommandError> {
    let settings = GlobalArgs {
        endpoints: args.from.split(',').map(|endpoint| endpoint.trim().to_owned()).collect(),
        user: args.from_user,
        password: args.from_password,
        cacert: args.from_cacert,
        cert: args.from_cert,
        key: args.from_key,
        ..context.global.clone()
    };
    let for_old_cluster = |error: CommandError| error.for_other_cluster("from", "--from");
    let (user, password) = (settings.user.as_deref(), settings.password.as_deref());
    let login =
        password::credentials(context.program, user, password, "Password for the old cluster: ");
    let login = login.map_err(for_old_cluster)?;
    let old = Cluster::new(&settings, login.clone()).map_err(for_old_cluster)?;
    let client = context.client().await?;
    let mut new_v3 = migrate::cluster::Cluster::new(context, client, &context.global);
    let connected = connection::connect(context, &mut new_v3).await;
    let old_client = Client::new(&settings, settings.endpoints.clone(), login)?;
    let mut old_v3 = migrate::cluster::Cluster::new(context, &old_client, &settings);
    let version = connection::version_over_http(&settings, &old_client).await;
    let has_v3 = version.is_some_and(|version| version.starts_with('3'))
        && connection::connect(context, &mut old_v3).await.is_ok();
    if args.verify {
        connected?;
        let verification = Verification {
            has_v3,
            old: &old_v3,
            new: &new_v3,
            v2_store: V2Store::new(&old_v3, &new_v3, Some(&args.hidden)),
            leaves_v2_keys: false,
            enables_auth: false,
        };
        return verification.run(context).await;
    }
    let new = v2_client(&new_v3)?;
    let (source, target) = if args.reverse { (&new, &old) } else { (&old, &new) };
    // Replication itself needs only the v2 API.
    let hidden = if connected.is_ok() {
        hidden_paths(&new_v3, &args.hidden).await
    } else {
        args.hidden.clone()
    };
    let has_v3_keys =
        (has_v3 && !old_v3.is_callboard && count_keys(&old_v3, b"/", b"0").await > Some(0))
            || (connected.is_ok() && count_keys(&new_v3, &POSITION_KEY, b"").await > Some(0));
    let keeps_extra_nodes = has_v3_keys && !args.reverse;
    if keeps_extra_nodes {
        context.note(format_args!(
            "{} also has v3 keys, so keys that only {} has are kept, even with --overwrite",
            old.name, new.name
        ));
    }
    let migration = Migration {
        context,
        source,
        target,
        named: &args.hidden,
        hidden: &hidden,
        keeps_index: Cell::new(true),
        owns_target: Cell::new(args.overwrite),
        extra_nodes: Cell::new(0),
        keeps_extra_nodes,
        source_v3: (has_v3 && !old_v3.is_callboard && !args.reverse).then_some(&old_v3),
    };
    let mut signals = StopSignals::new()
        .map_err(|error| CommandError::io("cannot install signal handlers", &error))?;
    tokio::select! {
        result = migration.run() => result,
        _ = signals.next() => Err(CommandError::new(ExitStatus::Interrupted, "interrupted")
            .with_hint("run the same command to resume")),
    }
}

/// Returns the number of keys that the v3 API shows in a range, or `None` if it rejects the request.
async fn count_keys(
    cluster: &migrate::cluster::Cluster<'_>,
    key: &[u8],
    range_end: &[u8],
) -> Option<i64> {
    let (key, range_end) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end));
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    cluster.call(request).await.ok().map(|response| response.count)
}

impl Migration<'_> {
    async fn run(&self) -> Result<(), CommandError> {
        let source = Tree::read(self.source, self.hidden).await?;
        let target = self.read_target(&source).await?;
        let marker = self.target.get(MARKER).await?;
        if marker.is_some_and(|marker| marker.node.value == self.source.id())
            || target.nodes.is_empty()
        {
            self.owns_target.set(true);
        }
        let position = match first_obstacle(&source, &target) {
            // The target is a copy of the source at its index.
            None if !target.nodes.is_empty() && target.index <= source.index => {
                let missing = source.index - target.index;
                self.context.note(format_args!(
                    "{} is at index {}; copying the {missing} later changes",
                    self.target.name, target.index
                ));
                target.index
            }
            Some(path) if !self.owns_target.get() => {
                let message = format!(
                    "{} contains keys that differ from those in {}",
                    self.target.name, self.source.name
                );
                return Err(CommandError::failure(format!("{message}, such as {path:?}"))
                    .with_hint("nothing was changed; --overwrite deletes or replaces those keys"));
            }
            _ => {
                self.context.note(format_args!("comparing {} keys", source.nodes.len()));
                let index = self.make_same().await?;
                self.mark_target().await?;
                index
            }
        };
        let Err(error) = self.follow(position).await;
        Err(error)
    }

    /// Reads the part of the target's tree that this migration may change.
    async fn read_target(&self, source: &Tree) -> Result<Tree, V2Error> {
        let mut target = Tree::read(self.target, self.hidden).await?;
        if self.keeps_extra_nodes {
            target.nodes.retain(|path, _| source.nodes.contains_key(path));
        }
        Ok(target)
    }

    /// Deletes a node at the target, except for the source's v3 keys below it. `migrate` would
    /// delete those in the source too.
    async fn delete(&self, path: &str) -> Result<(), V2Error> {
        let mut paths = vec![path.to_owned()];
        let (first, end) = (format!("{path}/"), format!("{path}0"));
        if let Some(v3) = self.source_v3
            && count_keys(v3, first.as_bytes(), end.as_bytes()).await > Some(0)
        {
            paths.clear();
            let mut below = Tree::default();
            below.add_path(self.target, path).await?;
            for (path, _) in below.nodes.into_iter().filter(|(_, node)| node.value.is_some()) {
                if count_keys(v3, path.as_bytes(), b"").await == Some(0) {
                    paths.push(path);
                }
            }
        }
        for path in paths {
            match self.target.delete(&path).await {
                Err(error) if !error.is(&[KEY_NOT_FOUND, NOT_DIR]) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Reports once that the target has caught up.
    fn print_current(&self, position: u64) {
        let (source, target) = (&self.source.name, &self.target.name);
        self.context.note(format_args!(
            "{target} has all changes from {source} up to index {position} and is at index {}; \
             replicating until interrupted\n  \
             this excludes hidden keys that only the old cluster has, unless --hidden names them",
            self.target.index.get()
        ));
        let extra = self.extra_nodes.get();
        if extra > 0 {
            self.context.note(format_args!(
                "{extra} keys or directories exist only in {target}; --verify lists them, and \
                 --overwrite deletes them"
            ));
        }
    }
}

/// Returns a path proving that `target` is not an earlier state of `source`: a node that the source
/// has had since before the target's index, but that the target lacks. Changes to hidden nodes and
/// expirations are ignored.
fn first_obstacle<'a>(source: &'a Tree, target: &'a Tree) -> Option<&'a str> {
    let is_newer = target.index > source.index;
    source.differences(target).into_iter().find_map(|(path, difference)| {
        let is_old = source.nodes.get(path).is_some_and(|node| node.modified <= target.index);
        let counts = match difference {
            NodeDifference::Missing | NodeDifference::Content => is_old || is_newer,
            // The node may have been deleted since then, unless nothing has changed since.
            NodeDifference::Extra => is_newer,
            NodeDifference::Expiration => false,
        };
        counts.then_some(path)
    })
}
