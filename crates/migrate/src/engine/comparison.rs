//! The comparison behind `--verify`, `--switch` and `migrate-v2 --verify`.

use std::{collections::BTreeSet, time::Duration};

use callboard_client::output::shown;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

use super::{
    client_writes::HISTORY_WAIT,
    contract::{Access, Cluster, Error, Host},
    order::CreationOrder,
    pairs::{Pair, Pairs},
    position::{POSITION_KEY, Phase, Stored},
};

/// The maximum number of differences to print.
const SHOWN_MAX: usize = 20;
/// The time allowed for a lease or a change to reach the target.
const REPLICATION_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of leases that are read concurrently.
const PARALLEL: usize = 32;
/// The room that the target needs: one large request, or a twentieth of a small quota.
const ROOM_BYTES: i64 = 2 << 20;

/// Precedes the description of something that was not compared.
const NOT_COMPARED: &str = "not compared: ";

/// The result of a comparison.
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    pub old_revision: i64,
    pub new_revision: i64,
    pub keys: u64,
    pub leases: usize,
    pub users: usize,
    pub roles: usize,
    /// The number of differences.
    pub different: u64,
    /// The first differences found.
    pub differences: Vec<String>,
    /// What the clusters offer no way to compare. Any other gap counts as a difference.
    pub not_compared: Vec<String>,
    /// How many of the differences would make clients lose data or fail after a cutover.
    #[serde(skip)]
    pub losses: u64,
    /// How many of the differences are things that only the destination has.
    #[serde(skip)]
    pub extras: u64,
    /// The advice that is printed if there are losses.
    #[serde(skip)]
    pub hint: Option<&'static str>,
}

impl Comparison {
    /// Adds a difference that prevents a cutover.
    pub fn add_loss(&mut self, difference: String) {
        self.losses += 1;
        self.add(difference);
    }

    /// Adds something that only the destination has, which prevents a cutover unless it is accepted.
    pub fn add_extra(&mut self, difference: String) {
        self.extras += 1;
        self.add(difference);
    }

    /// Adds something that could have been compared, and so must not count as equal.
    pub fn add_uncompared(&mut self, what: &str) {
        self.add_loss(format!("{NOT_COMPARED}{what}"));
    }

    /// Lists the differences of a part that the operator has excluded as not compared.
    pub fn add_excluded(&mut self, part: &Comparison) {
        for difference in &part.differences {
            let what = difference.trim_start_matches(NOT_COMPARED);
            self.not_compared.push(format!("as requested, {what}"));
        }
    }

    /// Adds a difference that the operator may have intended.
    pub fn add(&mut self, difference: String) {
        self.different += 1;
        if self.differences.len() < SHOWN_MAX {
            self.differences.push(difference);
        }
    }

    /// Fails with `message`, the details and the hint if there are any losses.
    pub fn check(&self, message: &str) -> Result<(), Error> {
        if self.losses == 0 {
            return Ok(());
        }
        let mut lines = self.details();
        lines.extend(self.hint.map(str::to_owned));
        Err(Error::Failed(format!("{message}\n{}", lines.join("\n"))))
    }

    /// Returns the differences and what was not compared, one per line.
    pub fn details(&self) -> Vec<String> {
        let more = self.different - self.differences.len() as u64;
        let more = (more > 0).then(|| format!("and {more} more"));
        let skipped = self.not_compared.iter().map(|what| format!("{NOT_COMPARED}{what}"));
        self.differences.iter().cloned().chain(more).chain(skipped).collect()
    }
}

/// Finds the changes that were copied from the source, but that it does not have at the position,
/// because it was restored or has lost its data. If that revision is compacted, only the keys that
/// the source has not changed since can be compared. `is_foreign` excuses a key that it lacks.
pub(super) async fn find_lost_keys<C: Cluster>(
    (source, at_source): (&C, &Stored),
    (target, at_target): (&C, &Stored),
    mut is_foreign: impl AsyncFnMut(&Pair) -> Result<bool, Error>,
) -> Result<Comparison, Error> {
    let (position, mut comparison) = (&at_target.position, Comparison::default());
    if position.is_at_active() || position.revision == 0 {
        return Ok(comparison);
    }
    let (copied, checked_until) =
        (position.revision.min(at_source.revision), at_target.checked_until());
    let mut revision = match source.get(POSITION_KEY, copied).await {
        Err(Error::Compacted) => at_source.revision,
        found => found.map(|_| copied)?,
    };
    let (mut pairs, mut lost) =
        (Pairs::new((source, revision), (target, at_target.revision)), BTreeSet::new());
    while let Some(pair) = pairs.next().await? {
        let is_comparable =
            pair.source.as_ref().map_or(revision == copied, |it| it.mod_revision <= copied);
        if pair.is_equal() || !is_comparable {
            continue;
        }
        let is_lost = match &pair.target {
            // Clients of the target may have written these.
            Some(copy)
                if copy.mod_revision > checked_until
                    || (copy.lease != 0 && position.is_partial) =>
            {
                false
            }
            Some(_) => pair.source.is_some() || !is_foreign(&pair).await?,
            // After a compaction, an old key that was never copied may be the only evidence.
            None if revision == copied || checked_until != at_target.entry.mod_revision => false,
            None => match target.get(pair.key.clone(), checked_until).await {
                Err(Error::Compacted) => false,
                found => found?.0.is_none(),
            },
        };
        if is_lost {
            lost.insert(pair.key.to_vec());
        }
    }
    // Writes without a position, and the parts of a split revision, are ahead of the position.
    while !lost.is_empty() && revision < at_source.revision {
        for next in source.changes(revision, true, HISTORY_WAIT).await? {
            revision = next.number;
            for change in next.changes {
                lost.remove(&change.key[..]);
            }
        }
    }
    for key in lost {
        comparison.add_loss(format!("{}: differs in {}", shown(&key), target.identity().name));
    }
    Ok(comparison)
}

/// The two clusters in the direction of replication.
pub struct Clusters<'a, C> {
    pub source: &'a C,
    pub target: &'a C,
    /// Whether the source is the new cluster.
    pub is_reverse: bool,
}

impl<'a, C: Cluster> Clusters<'a, C> {
    /// Orders the clusters by the direction of the latest migration between them.
    pub async fn of_latest_run(old: &'a C, new: &'a C) -> Result<Self, Error> {
        let run = async |at: &C, from: &C| {
            let position = Stored::read(at).await?.position;
            Ok::<_, Error>(if position.from == from.identity().id { position.run } else { 0 })
        };
        let is_reverse = run(old, new).await? > run(new, old).await?;
        let (source, target) = if is_reverse { (new, old) } else { (old, new) };
        Ok(Clusters { source, target, is_reverse })
    }

    /// Returns revisions of the source and the target that must have the same keys, and that
    /// include every write made before the call. Waits for a migration that is catching up.
    pub async fn current_revisions(&self, host: &impl Host) -> Result<(i64, i64), Error> {
        let goal = Stored::read(self.source).await?.revision;
        let (mut reached, mut deadline) = (0, host.now() + REPLICATION_DELAY);
        loop {
            let Stored { position, revision, .. } = Stored::read(self.target).await?;
            let is_own = position.from == self.source.identity().id;
            let latest = Stored::read(self.source).await?.revision;
            if is_own && (goal..=latest).contains(&position.revision) {
                // While the revisions match, the last ones may have had no room for a position.
                let is_in_step = !position.is_renumbered
                    && position.phase != Phase::Switched
                    && revision <= latest;
                return Ok((
                    if is_in_step { revision.max(goal) } else { position.revision },
                    revision,
                ));
            }
            if position.revision > reached {
                (reached, deadline) = (position.revision, host.now() + REPLICATION_DELAY);
            }
            if (!position.is_renumbered && revision == latest) || host.now() >= deadline {
                return Ok((latest, revision));
            }
            host.sleep(POLL_INTERVAL).await;
        }
    }

    /// Compares the keys at a revision of the source and one of the target. `is_expected` excuses a
    /// difference in content.
    pub async fn compare_keys(
        &self,
        (source_revision, target_revision): (i64, i64),
        compares_order: bool,
        mut is_expected: impl AsyncFnMut(&Pair) -> Result<bool, Error>,
    ) -> Result<Comparison, Error> {
        let (source, target, old_revision, new_revision) = if self.is_reverse {
            ("new", "old", target_revision, source_revision)
        } else {
            ("old", "new", source_revision, target_revision)
        };
        let mut comparison = Comparison { old_revision, new_revision, ..Comparison::default() };
        let mut pairs = Pairs::new((self.source, source_revision), (self.target, target_revision));
        let mut order = CreationOrder::default();
        while let Some(pair) = pairs.next().await? {
            comparison.keys += 1;
            if compares_order && pair.is_equal() {
                order.add(&pair);
            }
            if pair.is_equal() || is_expected(&pair).await? {
                continue;
            }
            let difference = match (&pair.source, &pair.target) {
                (None, _) => format!("only in the {target} cluster"),
                (_, None) => format!("only in the {source} cluster"),
                (Some(one), Some(other)) if one.value == other.value => "different lease".into(),
                _ => "different value".into(),
            };
            comparison.add_loss(format!("{}: {difference}", shown(&pair.key)));
        }
        for creation in order.misplaced(self.is_reverse) {
            comparison.add_loss(format!("{}: created in a different order", shown(&creation.key)));
            comparison.hint = Some("--switch repairs the order");
        }
        Ok(comparison)
    }

    /// Finds the changes at the source that no migration has brought to the target, and ignores the
    /// target's own changes. `is_foreign` excuses a key that only the target has.
    pub async fn compare_uncopied(
        &self,
        mut is_foreign: impl AsyncFnMut(&Pair) -> Result<bool, Error>,
    ) -> Result<Comparison, Error> {
        let (source, target) = (Stored::read(self.source).await?, Stored::read(self.target).await?);
        // A blocked source still has the position of an earlier rollback.
        let is_reversed = Self::of_latest_run(self.source, self.target).await?.is_reverse
            && !self.source.access().await?.is_cutover();
        let (source_base, target_base) = if is_reversed {
            let mut lost =
                find_lost_keys((self.target, &target), (self.source, &source), async |_: &Pair| {
                    Ok(false)
                })
                .await?;
            if lost.losses > 0 {
                lost.hint = Some(
                    "the active cluster has lost changes, as after a restore; write these keys \
                     there again, or discard them with --force",
                );
                return Ok(lost);
            }
            (source.checked_until(), source.position.revision)
        } else if target.position.from == self.source.identity().id {
            (target.position.revision, target.checked_until())
        } else {
            let mut comparison = Comparison::default();
            comparison.add_uncompared("the keys, because the clusters have no stored position");
            return Ok(comparison);
        };
        let is_expected = async |pair: &Pair| match (&pair.source, &pair.target) {
            (Some(entry), _) => Ok(entry.mod_revision <= source_base),
            // Leases expire at the source once their clients have left.
            (None, Some(entry)) if entry.lease != 0 || entry.mod_revision > target_base => Ok(true),
            (None, _) => is_foreign(pair).await,
        };
        self.compare_keys((source.revision, target.revision), false, is_expected).await
    }

    /// Checks that each lease of the source is alive at the target, with at least the same TTL.
    pub async fn compare_leases(
        &self,
        host: &impl Host,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        let Some(ids) = self.source.client_leases().await? else {
            comparison.not_compared.push("leases, which etcd 3.2 cannot list".to_owned());
            return Ok(());
        };
        comparison.leases = ids.len();
        let mut different = self.different_leases(ids).await?;
        if !different.is_empty() {
            host.sleep(REPLICATION_DELAY).await;
            different = self.different_leases(different).await?;
        }
        let name = &self.target.identity().name;
        for id in different {
            comparison.add_loss(format!("lease {id:x}: missing or shorter in {name}"));
        }
        Ok(())
    }

    async fn different_leases(&self, ids: BTreeSet<i64>) -> Result<BTreeSet<i64>, Error> {
        let check = async |id| {
            let ttl = async |cluster: &C| {
                let lease = cluster.lease(id, false).await?.filter(|lease| lease.ttl >= 0);
                Ok::<_, Error>(lease.map(|lease| lease.granted_ttl))
            };
            Ok::<_, Error>((ttl(self.target).await? < ttl(self.source).await?).then_some(id))
        };
        let checks = stream::iter(ids).map(check).buffered(PARALLEL);
        Ok(checks.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    /// Checks that the target has room for more writes, and no alarm other than a cutover's.
    pub async fn compare_room(&self, comparison: &mut Comparison) -> Result<(), Error> {
        let name = &self.target.identity().name;
        if matches!(self.target.access().await?, Access::Full | Access::Corrupt) {
            comparison.add_loss(format!("{name} has an active alarm; see `callboard doctor`"));
        }
        match self.target.space().await? {
            None => comparison.not_compared.push(format!("the quota of {name}, which is unknown")),
            Some((bytes, quota)) if bytes > quota - ROOM_BYTES.min(quota / 20) => {
                comparison.add_loss(format!(
                    "{name} uses {bytes} bytes of a quota of {quota}; raise --quota-backend-bytes"
                ));
            }
            Some(_) => {}
        }
        Ok(())
    }
}
