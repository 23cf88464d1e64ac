//! Compares the two clusters at a point where they must be identical, even while clients are
//! writing.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use serde::Serialize;
use tonic::Code;

use super::{
    accounts::Accounts,
    cluster::{Cluster, Position, is_compacted},
    pairs::{self, KeySource},
};
use crate::{
    context::Context,
    error::CommandError,
    keys::folders::shown,
    output::{Report, Text, to_json},
    progress::Progress,
    rpc::{
        RpcError,
        api::etcdserverpb::{LeaseLeasesRequest, LeaseTimeToLiveRequest},
    },
};

/// The maximum number of differences to print.
const SHOWN_MAX: usize = 10;
/// The time allowed for a lease to reach the other cluster.
const LEASE_DELAY: Duration = Duration::from_secs(2);

/// The result of a comparison.
#[derive(Default, Serialize)]
struct Comparison {
    is_equal: bool,
    old_revision: i64,
    new_revision: i64,
    keys: u64,
    leases: usize,
    users: usize,
    roles: usize,
    different: u64,
    /// The first differences found.
    differences: Vec<String>,
}

/// Compares keys, leases, users and roles.
pub async fn verify(
    context: &Context,
    old: &Cluster<'_>,
    new: &Cluster<'_>,
) -> Result<(), CommandError> {
    let comparison = loop {
        let revision_pair = RevisionPair::find(old, new).await?;
        let mut result = compare(context, old, new, &revision_pair).await;
        if revision_pair.is_guess && result.as_ref().map_or(true, |comparison| !comparison.is_equal)
        {
            let (old_revision, new_revision) = (old.revision().await?, new.revision().await?);
            let now = RevisionPair { old_revision, new_revision, ..revision_pair };
            result = compare(context, old, new, &now).await;
            context.note("no migration is running, so recent changes may appear as differences");
        }
        match result {
            Err(error) if is_compacted(&error) => {
                context.note("the revision being compared was compacted; starting over");
            }
            result => break result?,
        }
    };
    context.print(&comparison)?;
    if comparison.is_equal {
        return Ok(());
    }
    Err(CommandError::failure(format!("{} differences", comparison.different)))
}

async fn compare(
    context: &Context,
    old: &Cluster<'_>,
    new: &Cluster<'_>,
    revision_pair: &RevisionPair,
) -> Result<Comparison, RpcError> {
    let mut comparison = Comparison {
        old_revision: revision_pair.old_revision,
        new_revision: revision_pair.new_revision,
        ..Comparison::default()
    };
    let progress = Progress::waiting(context, "comparing keys");
    let source = KeySource { cluster: old, revision: revision_pair.old_revision };
    let target = KeySource { cluster: new, revision: revision_pair.new_revision };
    pairs::read(source, target, Bytes::new(), async |mut pairs| {
        while let Some(pair) = pairs.next().await? {
            comparison.keys += 1;
            if comparison.keys.is_multiple_of(10_000) {
                progress.set_message(format!("{} keys compared", comparison.keys));
            }
            if pair.is_equal() {
                continue;
            }
            let difference = match (&pair.source, &pair.target) {
                (None, _) => "only in the new cluster",
                (_, None) => "only in the old cluster",
                (Some(source), Some(target)) if source.value == target.value => "different lease",
                _ => "different value",
            };
            comparison.add(|| format!("{}: {difference}", shown(pair.key())));
        }
        Ok::<(), RpcError>(())
    })
    .await?;
    let (source, target) = if revision_pair.is_reverse { (new, old) } else { (old, new) };
    compare_leases(source, target, &mut comparison).await?;
    match (Accounts::read(old).await?, Accounts::read(new).await?) {
        (Some(old), Some(new)) => compare_accounts(&old, &new, &mut comparison),
        _ => context.note("skipping users and roles, which only root can read"),
    }
    comparison.is_equal = comparison.different == 0;
    Ok(comparison)
}

/// Revisions of both clusters at which they must have the same keys.
struct RevisionPair {
    old_revision: i64,
    new_revision: i64,
    /// Whether changes are copied to the old cluster.
    is_reverse: bool,
    /// Whether no migration has stored a position, in which case the revisions of both clusters may
    /// match.
    is_guess: bool,
}

impl RevisionPair {
    async fn find(old: &Cluster<'_>, new: &Cluster<'_>) -> Result<RevisionPair, RpcError> {
        loop {
            let (forward, new_revision) = new.position().await?;
            let (reverse, old_revision) = old.position().await?;
            let of = |position: Option<Position>, from: &Cluster<'_>| {
                position.filter(|position| position.from == from.id && position.revision != 0)
            };
            let (forward, reverse) = (of(forward, old), of(reverse, new));
            let Some(is_reverse) = (match (&forward, &reverse) {
                (Some(forward), Some(reverse)) => Some(reverse.run > forward.run),
                (None, None) => None,
                (_, reverse) => Some(reverse.is_some()),
            }) else {
                let revision = old_revision.min(new_revision);
                return Ok(RevisionPair {
                    old_revision: revision,
                    new_revision: revision,
                    is_reverse: false,
                    is_guess: true,
                });
            };
            let position = if is_reverse { reverse } else { forward }.unwrap_or_default();
            let (source_revision, target_revision) = (position.revision, position.written_at);
            // Otherwise, clients have just written to both clusters.
            if position.written_at == position.expected_at {
                let (old_revision, new_revision) = if is_reverse {
                    (target_revision, source_revision)
                } else {
                    (source_revision, target_revision)
                };
                return Ok(RevisionPair {
                    old_revision,
                    new_revision,
                    is_reverse,
                    is_guess: false,
                });
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Comparison {
    fn add(&mut self, difference: impl FnOnce() -> String) {
        self.different += 1;
        if self.differences.len() < SHOWN_MAX {
            self.differences.push(difference());
        }
    }
}

async fn compare_leases(
    source: &Cluster<'_>,
    target: &Cluster<'_>,
    comparison: &mut Comparison,
) -> Result<(), RpcError> {
    let mut missing = BTreeSet::new();
    for delay in [Duration::ZERO, LEASE_DELAY] {
        tokio::time::sleep(delay).await;
        let [expected, present] = [leases(source).await?, leases(target).await?];
        comparison.leases = expected.len();
        missing = expected.difference(&present).copied().collect();
        if missing.is_empty() {
            break;
        }
    }
    for id in missing {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        if source.call(request).await.is_ok_and(|response| response.ttl > 0) {
            comparison.add(|| format!("lease {id:x}: missing from {}", target.name()));
        }
    }
    Ok(())
}

async fn leases(cluster: &Cluster<'_>) -> Result<BTreeSet<i64>, RpcError> {
    match cluster.call(LeaseLeasesRequest {}).await {
        // etcd 3.2 cannot list leases.
        Err(error) if error.code() == Some(Code::Unimplemented) => Ok(BTreeSet::new()),
        response => Ok(response?.leases.into_iter().map(|lease| lease.id).collect()),
    }
}

fn compare_accounts(old: &Accounts, new: &Accounts, comparison: &mut Comparison) {
    (comparison.users, comparison.roles) = (old.users.len(), old.roles.len());
    for (name, roles) in &old.users {
        match new.users.get(name) {
            Some(known) if known == roles => {}
            Some(_) => comparison.add(|| format!("user {name}: different roles")),
            None => comparison.add(|| format!("user {name}: only in the old cluster")),
        }
    }
    for (name, permissions) in &old.roles {
        match new.roles.get(name) {
            Some(known) if known == permissions => {}
            Some(_) => comparison.add(|| format!("role {name}: different permissions")),
            None => comparison.add(|| format!("role {name}: only in the old cluster")),
        }
    }
}

impl Report for Comparison {
    fn simple(&self, text: &mut Text) {
        let Comparison { keys, leases, users, roles, .. } = self;
        let result = if self.is_equal { "equal" } else { "different" };
        text.line(&format!(
            "{result}: {keys} keys, {leases} leases, {users} users, {roles} roles, at revision {} of the old cluster \
             and {} of the new one",
            self.old_revision, self.new_revision
        ));
        for difference in &self.differences {
            text.label(format!("{difference}\n"));
        }
        let more = self.different - self.differences.len() as u64;
        if more > 0 {
            text.line(&format!("and {more} more"));
        }
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }
}
