//! `--switch`: blocks writes to the source and brings the target to a state in which clients can
//! continue there. Everything that is slow or likely to fail is done before writes are blocked.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{
    AccountSync, Engine, Stage,
    comparison::{Clusters, Comparison},
    contract::{
        Access, Cluster, DESTINATION_LEASE, Error, Host, Operation, RECORD_TTL, content_of,
    },
    pairs::Pair,
    phase::State,
    position::{Cursor, Stored, mark},
};

/// A key that never exists, so deleting it only shows whether writes are accepted.
const ABSENT_KEY: Bytes = Bytes::from_static(b"callboard/migration/absent");
/// The number of revisions by which the target may lag when writes are blocked.
const LAG_MAX: i64 = 1000;
/// How often differences are repaired with a copy before the cutover fails.
const REPAIRS_MAX: u32 = 3;
/// The number of concurrent empty writes. A gap of this size is closed after writes are blocked.
const PADDING_BATCH: i64 = 256;
/// The largest gap that is closed with empty writes. It takes etcd minutes and about 100 MB.
const PADDING_MAX: i64 = 1_000_000;

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Takes the next step of the cutover. `checked_until` is the target revision up to which this
    /// round has restored lost keys. Returns whether the cutover is complete.
    pub(super) async fn advance_cutover(
        &self,
        cursor: &mut Cursor,
        checked_until: i64,
    ) -> Result<bool, Error> {
        let lag = self.status.source_revision.get() - cursor.revision;
        match self.stage.get() {
            Stage::Blocked if lag <= 0 => return self.finish(cursor, checked_until).await,
            Stage::Replicating if lag <= LAG_MAX => self.compare(cursor).await?,
            Stage::Compared if lag <= LAG_MAX => self.block(cursor).await?,
            _ => {}
        }
        Ok(false)
    }

    fn clusters(&self) -> Clusters<'_, C> {
        Clusters { source: self.source, target: self.target, is_reverse: self.options.is_reverse }
    }

    /// Compares the clusters at the position, and fails if clients would lose or gain anything.
    async fn compare(&self, cursor: &Cursor) -> Result<(), Error> {
        self.check_no_trial().await?;
        self.waiting_for.set("the comparison of all keys");
        let writes = self.unmarked_writes(cursor).await?;
        // The next round examines these keys.
        let unchecked: BTreeSet<_> = writes.iter().map(|write| &write.change.key).collect();
        let mut has_difference = false;
        let is_expected = async |pair: &Pair| {
            if unchecked.contains(&pair.key) || self.is_only_in_v2_store(pair).await? {
                return Ok(true);
            }
            // A blocked etcd keeps the keys of an expired lease.
            if let (Some(entry), None) = (&pair.source, &pair.target)
                && entry.lease != 0
                && !self.source.is_alive(entry.lease).await?
            {
                return Ok(true);
            }
            // A write without a position is ahead of the position.
            has_difference = has_difference
                || content_of(self.source.get(pair.key.clone(), 0).await?.0.as_ref())
                    != content_of(pair.target.as_ref());
            Ok(!has_difference)
        };
        let revisions = (cursor.revision, cursor.target_revision);
        let mut comparison = self.clusters().compare_keys(revisions, true, is_expected).await?;
        if comparison.different > 0 && self.repairs.get() < REPAIRS_MAX {
            self.host.note(format!("{}; copying all keys that differ", comparison.differences[0]));
            self.repairs.update(|repairs| repairs + 1);
            self.needs_copy.set(true);
            return Ok(());
        }
        self.accounts.copy(true).await?;
        self.clusters().compare_leases(self.host, &mut comparison).await?;
        self.clusters().compare_room(&mut comparison).await?;
        self.accounts.compare(&mut comparison).await?;
        let target = &self.target.identity().name;
        check(&comparison)?;
        if comparison.extras > 0 && !self.options.keeps_extra {
            return Err(Error::Failed(format!(
                "cannot switch: {target} has users or roles that the source lacks or has deleted\n\
                 {}\n\
                 delete them there, or pass --keep-extra",
                comparison.details().join("\n")
            )));
        }
        for line in comparison.details() {
            self.host.note(line);
        }
        let gap = cursor.revision - cursor.target_revision;
        if gap > PADDING_BATCH && self.target.raise_revision(0).await?.is_none() {
            let source = &self.source.identity().name;
            if gap > PADDING_MAX {
                return Err(Error::Failed(format!(
                    "cannot switch: the revision of {target} is {gap} lower than that of {source}, \
                     so watches would miss changes\n\
                     etcd cannot skip revisions: restore it from `callboard snapshot save` of \
                     {source}, and then run this command again"
                )));
            }
            self.host.note(format!("raising the revision of {target} with {gap} empty writes"));
        }
        self.stage.set(Stage::Compared);
        Ok(())
    }

    /// Blocks the source once the target's revision is close to its own, or can jump there.
    async fn block(&self, cursor: &mut Cursor) -> Result<(), Error> {
        if cursor.revision - cursor.target_revision > PADDING_BATCH
            && self.target.raise_revision(0).await?.is_none()
        {
            self.waiting_for.set("the empty writes");
            self.pad(cursor, cursor.revision).await?;
            return self.store(cursor, cursor.revision).await;
        }
        self.status.must_unblock.set(true);
        self.blocked_at.update(|at| at.or(Some(self.host.now())));
        self.source.set_alarm(Access::Switching, true).await?;
        self.stage.set(Stage::Blocked);
        Ok(())
    }

    /// Completes a cutover whose target has caught up with the blocked source.
    async fn finish(&self, cursor: &mut Cursor, checked_until: i64) -> Result<bool, Error> {
        let (source, target) = (self.source.identity(), &self.target.identity().name);
        self.check_no_trial().await?;
        self.accounts.copy(false).await?;
        self.align(cursor).await?;
        self.check_target().await?;
        if accepts_writes(self.source).await? && source.is_blockable {
            let message =
                format!("{} was unblocked by someone else during the switch", source.name);
            return Err(Error::Failed(message));
        }
        if Stored::read(self.source).await?.revision != cursor.revision {
            self.waiting_for.set("writes to the source to stop; etcd 3.2 cannot block them");
            return Ok(false);
        }
        self.waiting_for.set("the comparison of the v2 store");
        check(&self.accounts.recheck(false).await?)?;
        self.check_leases_are_kept().await?;
        if !self.renew_leases(cursor, checked_until).await? {
            return Ok(false);
        }
        self.accounts.activate().await?;
        self.target.grant(DESTINATION_LEASE, RECORD_TTL).await?;
        // No cancellation clears this alarm, but one may have let a write through just before it.
        self.source.set_alarm(Access::Switched, true).await?;
        // Changes to users take no revision, so they are copied again after any cancellation.
        if source.is_blockable && self.source.access().await? == Access::Switched {
            self.source.set_alarm(Access::Switching, true).await?;
            return Ok(false);
        }
        if Stored::read(self.source).await?.revision != cursor.revision {
            return Ok(false);
        }
        self.stage.set(Stage::Switched);
        self.store(cursor, cursor.revision).await?;
        self.source.set_alarm(Access::Switching, false).await?;
        self.target.revoke(DESTINATION_LEASE).await?;
        self.report_cutover(&format!(
            "{target} has all changes up to revision {}",
            cursor.revision
        ));
        Ok(true)
    }

    /// Checks a cutover again whose source is marked as switched. Clients may be using the target,
    /// so no key or lease is changed.
    pub(super) async fn confirm_cutover(
        &self,
        cursor: &mut Cursor,
        state: State,
    ) -> Result<bool, Error> {
        self.source.set_alarm(Access::Switching, false).await?;
        let mut comparison = self.accounts.recheck(true).await?;
        self.clusters().compare_leases(self.host, &mut comparison).await?;
        comparison.hint.get_or_insert(
            "the source stays blocked; stop its remaining clients and repeat this command once \
             their leases have expired, or roll back",
        );
        check(&comparison)?;
        self.check_target().await?;
        self.check_leases_are_kept().await?;
        self.leases.sync(0, true).await?;
        self.accounts.activate().await?;
        if !state.is_confirmed {
            self.store(cursor, cursor.revision).await?;
        }
        self.target.revoke(DESTINATION_LEASE).await?;
        self.report_cutover("the switch is already complete");
        Ok(true)
    }

    fn report_cutover(&self, result: &str) {
        self.status.must_unblock.set(false);
        if !self.source.identity().is_blockable {
            self.host
                .note("warning: etcd 3.2 cannot block writes; keep its clients stopped".into());
        }
        self.host.note(format!("{result}; point the clients at {}", self.target.identity().name));
    }

    /// Gives every lease its full TTL at the target, so that its client has time to get there.
    /// Returns false if one may have lapsed, and lost its keys, since the revision `checked_until`.
    async fn renew_leases(&self, cursor: &Cursor, checked_until: i64) -> Result<bool, Error> {
        self.waiting_for.set("all leases to be renewed");
        let ids = self.leases.sync(cursor.revision, true).await?;
        Ok(ids.into_iter().all(|id| self.leases.is_renewed_since(id, checked_until)))
    }

    /// Fails while a deployment is on trial, because the other cluster could not revert it.
    async fn check_no_trial(&self) -> Result<(), Error> {
        for cluster in [self.source, self.target] {
            if let Some(revision) = cluster.open_trial().await? {
                return Err(Error::Failed(format!(
                    "cannot switch: the deployment of revision {revision} is on trial in {}\n\
                     wait for its job or cancel it, and then repeat this command",
                    cluster.identity().name
                )));
            }
        }
        Ok(())
    }

    /// Fails unless the target can take the clients' writes.
    async fn check_target(&self) -> Result<(), Error> {
        let mut comparison = Comparison::default();
        self.clusters().compare_room(&mut comparison).await?;
        if !accepts_writes(self.target).await? {
            comparison.add_loss(format!("{} rejects writes", self.target.identity().name));
        }
        check(&comparison)
    }

    /// Makes sure that no client misses a change by using a revision of the source at the target.
    /// If the clusters number their changes differently, the target's revision is raised above the
    /// source's and its history is compacted, so that every resumed watch fails.
    async fn align(&self, cursor: &mut Cursor) -> Result<(), Error> {
        if !cursor.is_renumbered && cursor.target_revision == cursor.revision {
            return Ok(());
        }
        // A client that has seen every change resumes at this revision, so it must be compacted too.
        let goal = cursor.revision + 1;
        if cursor.target_revision < goal
            && let Some(previous) = self.target.raise_revision(goal).await?
        {
            cursor.add_own_revisions((goal - previous).max(0), goal.max(previous));
        }
        self.pad(cursor, goal).await?;
        self.store(cursor, cursor.revision).await?;
        self.target.compact(cursor.target_revision).await?;
        self.host.note(format!(
            "the clusters number their revisions differently, so {} continues at revision {} with \
             its history compacted; clients that resume a watch will read their keys again",
            self.target.identity().name,
            cursor.target_revision
        ));
        Ok(())
    }

    /// Makes empty writes until the target's revision is at least `goal`.
    async fn pad(&self, cursor: &mut Cursor, goal: i64) -> Result<(), Error> {
        while cursor.target_revision < goal {
            let count = (goal - cursor.target_revision).min(PADDING_BATCH);
            let writes = (0..count).map(|_| self.target.commit(None, vec![mark(self.run.get())]));
            let last = try_join_all(writes).await?.into_iter().flatten().max();
            cursor.add_own_revisions(count, last.ok_or(Error::Outdated)?);
        }
        Ok(())
    }
}

fn check(comparison: &Comparison) -> Result<(), Error> {
    comparison.check("cannot switch: clients would lose data or access")
}

async fn accepts_writes(cluster: &impl Cluster) -> Result<bool, Error> {
    match cluster.commit(None, vec![Operation::set(ABSENT_KEY, None)]).await {
        Err(Error::Blocked) => Ok(false),
        result => result.map(|_| true),
    }
}
