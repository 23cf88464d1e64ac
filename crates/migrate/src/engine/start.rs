//! Decides whether a process may run in the recorded phase, and where it starts: at its stored
//! position, at that of the opposite direction, at the revision of a restored snapshot, or with a
//! copy of all keys.

use std::collections::BTreeSet;

use super::{
    AccountSync, Engine, STALL_TIME, Stage, TICK,
    client_writes::UnmarkedWrite,
    comparison::find_lost_keys,
    contract::{
        Access, CUTOVER_LEASE, Cluster, DESTINATION_LEASE, Error, FOLLOWER_LEASE, Host, RECORD_TTL,
        REVERSE_LEASE,
    },
    leases::LeaseMode,
    pairs::{Keys, Pair, Pairs},
    phase::{State, unproven_copy},
    position::{Cursor, MARK_KEY, Phase, Stored, mark},
};

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Reads the positions of the target and the source, and the phase. Alarms, which are slow to
    /// read, only count at the start.
    pub(super) async fn read_state(&self) -> Result<(Stored, Stored, State), Error> {
        let is_starting = self.stage.get() == Stage::Starting;
        let access = async |cluster: &C| {
            if is_starting { cluster.access().await } else { Ok(Access::Accepted) }
        };
        let (at_target, at_source) = (access(self.target).await?, access(self.source).await?);
        let (stored, opposite) =
            (Stored::read(self.target).await?, Stored::read(self.source).await?);
        let mut clusters = [
            (self.source.identity(), &opposite, at_source),
            (self.target.identity(), &stored, at_target),
        ];
        clusters.rotate_left(usize::from(self.options.is_reverse));
        let state = State::of(clusters);
        if !is_starting && state.check_start(self.options.is_reverse, true).is_err() {
            return Err(self.restart());
        }
        Ok((stored, opposite, state))
    }

    /// Fails if the phase does not allow this process. Returns `None` if it may replicate, and
    /// otherwise whether it has nothing left to do.
    pub(super) async fn admit(
        &self,
        state: State,
        stored: &Stored,
        opposite: &Stored,
    ) -> Result<Option<bool>, Error> {
        let is_reverse = self.options.is_reverse;
        let is_empty = is_reverse && state.is_new_active.is_none() && !self.has_v3_keys().await?;
        if self.is_follower() {
            self.check_cutover_is_kept(state, opposite).await?;
        }
        if let Err(error) = state.check_start(is_reverse, is_empty) {
            let is_switched = state.phase == Phase::Switched && state.is_blocked;
            if is_switched && self.is_follower() {
                self.relay_leases().await?;
            }
            if self.is_follower() && self.is_admitted.get() {
                self.host.note("the migration has moved on; nothing is left to copy".to_owned());
                return Ok(Some(true));
            } else if self.is_follower() || !is_switched {
                return Err(error);
            }
            self.check_is_destination(state, stored).await?;
        }
        if is_reverse && !state.is_blocked && self.leases.mode.get() == LeaseMode::Idle {
            self.check_no_client_has_returned().await?;
        }
        if self.leases.mode.get() != LeaseMode::Mirror {
            self.leases.mode.set(LeaseMode::Renew);
        }
        if !self.is_admitted.get() {
            self.accounts.plan().await?;
            self.is_admitted.set(true);
            return Ok(Some(false)); // that can take long enough for the phase to change
        }
        if self.is_follower() && self.target.is_alive(CUTOVER_LEASE).await? {
            self.status.is_standing_by.set(true);
            self.waiting_for.set("the cutover of another process");
            self.host.sleep(TICK).await;
            return Ok(Some(false));
        }
        let has_sent_heartbeats =
            self.leases.mode.get() == LeaseMode::Mirror || self.status.is_standing_by.get();
        if self.is_follower()
            && !has_sent_heartbeats
            && self.target.is_alive(FOLLOWER_LEASE).await?
        {
            self.wait_for_earlier_process().await?;
            return Ok(Some(false));
        }
        Ok(None)
    }

    /// Waits for the lease of a process that has stopped. Fails if that process is still running,
    /// because taking over from it requires a write to the source.
    async fn wait_for_earlier_process(&self) -> Result<(), Error> {
        let deadline = self.host.now() + STALL_TIME;
        self.waiting_for.set("an earlier `migrate` process to stop");
        while self.target.is_alive(FOLLOWER_LEASE).await? {
            if self.host.now() > deadline {
                return Err(Error::Failed(format!(
                    "another `migrate` process is replicating to {}\nstop that process first",
                    self.target.identity().name
                )));
            }
            self.host.sleep(TICK).await;
        }
        Ok(())
    }

    /// Fails unless the target has a record of the cutover that blocks the source.
    async fn check_is_destination(&self, state: State, stored: &Stored) -> Result<(), Error> {
        let is_recorded = state.is_confirmed && stored.position.at == self.target.identity().id;
        if is_recorded || self.target.is_alive(DESTINATION_LEASE).await? {
            return Ok(());
        }
        let (source, target) = (&self.source.identity().name, &self.target.identity().name);
        Err(Error::Failed(format!(
            "cannot switch: {target} has no record of the cutover that blocks {source}\n\
             if the clients have moved to another cluster, use that cluster's endpoints\n\
             if they already use {target}, end the migration with --finish --force\n\
             if they have not moved, run `callboard alarm disarm` in {source} and switch again\n\
             nothing was changed"
        )))
    }

    /// Keeps a replicating process from unblocking its target, unless it was started for that after
    /// the cutover. After a rollback, a forward process needs `alarm disarm`.
    async fn check_cutover_is_kept(&self, state: State, opposite: &Stored) -> Result<(), Error> {
        let (is_reverse, target) = (self.options.is_reverse, &self.target.identity().name);
        if !state.is_blocked || state.is_new_active != Some(is_reverse) {
            self.was_target_unblocked.set(true);
            if is_reverse && state.phase != Phase::Finished {
                self.record_reverse().await?;
            }
            return Ok(());
        }
        let is_stale = self.was_target_unblocked.get();
        let cutover = opposite.position.revision;
        let reason = match (state.phase, is_reverse) {
            (Phase::Switched, true)
                if self.options.unblocked_cutover != Some(cutover)
                    && (is_stale
                        || self.options.unblocked_cutover.is_some()
                        || self.target.is_alive(REVERSE_LEASE).await?
                        || self.source.is_alive(REVERSE_LEASE).await?) =>
            {
                format!(
                    "a cutover has blocked {target}, and this command may be left from before it\n\
                     once all clients have left that cluster, run it with --unblock {cutover}"
                )
            }
            (Phase::Switched, false) => {
                format!(
                    "a rollback has blocked {target}\n\
                     to migrate again once all clients have returned, run `callboard alarm disarm` \
                     there"
                )
            }
            _ => return Ok(()),
        };
        Err(Error::Failed(format!("{reason}\nnothing was changed")))
    }

    /// Records that `--reverse` has run. Nothing else distinguishes a process that a supervisor starts
    /// after the next cutover from one that the operator starts once the clients have moved.
    async fn record_reverse(&self) -> Result<(), Error> {
        for cluster in [self.target, self.source] {
            if cluster.is_alive(REVERSE_LEASE).await? {
                return Ok(());
            }
            // A blocked or full cluster grants no lease.
            if cluster.access().await? == Access::Accepted {
                return cluster.grant(REVERSE_LEASE, RECORD_TTL).await;
            }
        }
        Ok(())
    }

    /// Passes renewals on after a cutover, until the source has no clients or is unblocked.
    async fn relay_leases(&self) -> Result<(), Error> {
        self.leases.mode.set(LeaseMode::Relay);
        self.status.is_standing_by.set(true);
        self.waiting_for.set("clients to stop renewing leases in the blocked cluster");
        let mut claimed_at = None;
        loop {
            self.host.sleep(4 * TICK).await;
            if !self.leases.is_source_used() || !self.source.access().await?.is_cutover() {
                return self.leases.check_none_lapsed();
            }
            // Two processes would take each other's renewals for a client's, so the later one stays.
            let latest = self.target.get(MARK_KEY, 0).await?.0.map(|entry| entry.mod_revision);
            if claimed_at.is_none() {
                claimed_at = self.target.commit(None, vec![mark(0)]).await.ok().flatten();
                self.host.note(format!(
                    "the cutover is complete; keeping leases alive in both clusters until the \
                     clients have left {}",
                    self.source.identity().name
                ));
            } else if latest > claimed_at {
                return Err(self.superseded("another `migrate` process has taken over"));
            }
        }
    }

    /// Brings the cursor up to date with both positions. Fails if a later run has started, or if
    /// the target holds unrelated keys.
    pub(super) async fn locate<'c>(
        &self,
        cursor: &'c mut Option<Cursor>,
        stored: Stored,
        opposite: &Stored,
    ) -> Result<&'c mut Cursor, Error> {
        let (own, other) = (&stored.position, &opposite.position);
        if self.run.get() == 0 {
            // A cutover must take precedence over a running migration that has stored no number,
            // and that may still raise it.
            self.run.set(own.run.max(other.run) + if self.is_follower() { 1 } else { 4 });
            *cursor = None;
        }
        if own.run > self.run.get() || other.run >= self.run.get() {
            let latest = if own.run > other.run { own } else { other };
            if self.is_follower() && latest.phase == Phase::Switching {
                return Err(self.restart());
            }
            return Err(self.superseded("another `migrate` process has taken over"));
        }
        self.status.source_revision.set(opposite.revision);
        if self.needs_history_check.get() {
            self.check_history(&stored, opposite).await?;
            self.needs_history_check.set(false);
        }
        let is_valid = |cursor: &Cursor| {
            (cursor.guard.mod_revision, &cursor.guard.value)
                == (stored.entry.mod_revision, &stored.entry.value)
                && cursor.revision <= opposite.revision
        };
        let found = match cursor.take().filter(is_valid) {
            Some(found) => found,
            None => self.find_start(&stored, opposite).await?,
        };
        let found = Cursor { guard: stored.entry, target_revision: stored.revision, ..found };
        Ok(cursor.insert(found))
    }

    async fn find_start(&self, stored: &Stored, opposite: &Stored) -> Result<Cursor, Error> {
        let (source, target) = (self.source.identity(), self.target.identity());
        let (own, other) = (&stored.position, &opposite.position);
        let is_reversal = other.run > own.run && other.from == target.id;
        let copy =
            Cursor { checked_until: stored.revision, is_renumbered: true, ..Cursor::default() };
        let may_be_restored =
            self.stage.get() == Stage::Starting || own.revision > opposite.revision;
        if may_be_restored && !self.check_history(stored, opposite).await? {
            return Ok(copy);
        }
        // A position beyond a cluster's revision predates a restore of that cluster.
        if !is_reversal && own.from == source.id && own.revision <= opposite.revision {
            return Ok(Cursor {
                revision: own.revision,
                checked_until: stored.checked_until(),
                is_partial: own.is_partial,
                is_renumbered: own.is_renumbered,
                ..Cursor::default()
            });
        }
        if is_reversal && (1..=stored.revision).contains(&other.revision) {
            // Matching revisions stay matched if the position itself has taken one.
            let last = if other.is_renumbered { i64::MAX } else { other.revision };
            let revision = if other.is_partial { 0 } else { opposite.checked_until().min(last) };
            return Ok(Cursor {
                revision,
                checked_until: other.revision,
                is_renumbered: other.is_renumbered || other.revision != revision,
                ..Cursor::default()
            });
        }
        if !self.has_v3_keys().await? {
            self.host.note(
                "the destination has no v3 keys, so the copies will get new revisions; to \
                 preserve revisions, start with `callboard snapshot save` and `callboard restore \
                 --bump-revision 0`"
                    .to_owned(),
            );
            return Ok(copy);
        }
        self.waiting_for.set("the comparison of all keys");
        if let Some(cursor) = self.find_snapshot(stored.revision, opposite.revision).await? {
            let revision = cursor.revision;
            self.host.note(format!("both clusters have the same data as of revision {revision}"));
            return Ok(cursor);
        }
        if self.may_overwrite.get() {
            return Ok(copy);
        }
        Err(self.with_v2_advice(unproven_copy(&source.name, &target.name)).await)
    }

    /// Fails if the source lacks changes that were copied from it, or returns false if
    /// `--overwrite` discards them. A cluster that loses its data can keep its ID, and reach the
    /// same revision again.
    async fn check_history(&self, stored: &Stored, opposite: &Stored) -> Result<bool, Error> {
        let (source, own, other) = (self.source.identity(), &stored.position, &opposite.position);
        // The new cluster may have been restored under another ID.
        let is_replica = own.from == source.id
            || (self.options.is_reverse && matches!(own.phase, Phase::Reversed | Phase::Switching));
        if !is_replica || (other.run > own.run && other.from == self.target.identity().id) {
            return Ok(true);
        }
        self.waiting_for.set("the comparison of all keys");
        let is_v2_key = async |pair: &Pair| self.accounts.is_v2_key(&pair.key).await;
        let mut lost =
            find_lost_keys((self.source, opposite), (self.target, stored), is_v2_key).await?;
        if !self.may_overwrite.get() {
            lost.hint = Some(
                "the destination's keys are kept, because no record shows that they are copies of \
                 the source's current data\n\
                 repeat these changes in the source, or discard them with --overwrite",
            );
            lost.check(&format!("{} has lost changes, as after a restore", source.name))?;
        }
        Ok(lost.losses == 0)
    }

    /// Finds a revision at which the clusters were identical, which proves that the target is a
    /// restored snapshot. If both have changed since, the target may only have lost leases or
    /// received v2 keys.
    async fn find_snapshot(&self, target: i64, source: i64) -> Result<Option<Cursor>, Error> {
        let (last, mut distance) = (target.min(source), 0);
        // At revision 1, any two clusters are the same.
        while last - distance > 1 && !self.is_identical(last - distance).await? {
            distance = (2 * distance).clamp(distance + 1, (last - 2).max(distance + 1));
        }
        let revision = last - distance;
        if revision <= 1 {
            return Ok(None);
        }
        let mut cursor = Cursor {
            revision,
            checked_until: revision,
            target_revision: target,
            ..Cursor::default()
        };
        if distance > 0 {
            self.skip_unmarked(&mut cursor).await?;
            for UnmarkedWrite { change, .. } in self.unmarked_writes(&cursor).await? {
                if !change.is_leased_delete()
                    && !self.is_v2_copy(&change).await?
                    && !self.is_displaced(&cursor, &change).await?
                {
                    return Ok(None);
                }
            }
        }
        Ok(Some(cursor))
    }

    /// Whether the target has keys other than copies from the source's v2 store.
    async fn has_v3_keys(&self) -> Result<bool, Error> {
        let mut keys = Keys::new(self.target, 0);
        while let Some(entry) = keys.next().await? {
            if !self.accounts.is_v2_key(&entry.key).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether both clusters have the same keys with the same history at a revision.
    async fn is_identical(&self, revision: i64) -> Result<bool, Error> {
        let mut pairs = Pairs::new((self.source, revision), (self.target, revision));
        loop {
            match pairs.next().await {
                Ok(Some(pair)) if pair.source == pair.target => self.status.keys.update(|n| n + 1),
                Ok(None) => return Ok(true),
                Ok(Some(_)) | Err(Error::Compacted) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }

    /// Enters the phase of this command, and starts to change the target.
    pub(super) async fn open(&self, cursor: &mut Cursor, state: State) -> Result<(), Error> {
        self.skip_unmarked(cursor).await?;
        let has_left = state.is_new_active == Some(!self.options.is_reverse);
        if has_left && state.is_confirmed {
            self.stage.set(Stage::Switched);
            return Ok(());
        }
        if !self.is_follower() {
            self.check_leases_are_kept().await?;
        }
        if state.is_blocked && state.is_new_active == Some(self.options.is_reverse) {
            self.reverse_roles(state).await?;
        } else if self.is_follower() && state.phase == Phase::Switching {
            self.source.set_alarm(Access::Switching, false).await?;
            self.host.note("a cutover was interrupted; canceling it".to_owned());
            return Err(self.restart());
        } else if state.phase == Phase::Switched {
            // The operator has unblocked the target.
            self.take_over_leases(&self.target.client_leases().await?.unwrap_or_default()).await?;
        }
        _ = self.send_heartbeat().await;
        self.leases.mode.set(LeaseMode::Mirror);
        self.accounts.copy(false).await?;
        if self.may_overwrite.take() && cursor.checked_until < cursor.target_revision {
            (cursor.revision, cursor.checked_until) = (0, cursor.target_revision);
        }
        self.status.is_standing_by.set(false);
        self.stage.set(Stage::Replicating);
        Ok(())
    }

    /// Makes the source of an earlier cutover writable, so that it can be the target.
    async fn reverse_roles(&self, state: State) -> Result<(), Error> {
        // Clearing the alarm would erase the only record of the cutover.
        if !state.is_confirmed {
            let (source, target) = (&self.source.identity().name, &self.target.identity().name);
            return Err(Error::Failed(format!(
                "{source} has no record of the cutover that blocks {target}\n\
                 if that cutover was interrupted, repeat it with --switch\n\
                 otherwise, end the migration with --finish --force; to return to {target} later, \
                 restore a snapshot of {source} there"
            )));
        }
        // All of the target's leases predate the cutover, so they must end if the source's have.
        let leases = self.target.client_leases().await?.unwrap_or_default();
        for alarm in [Access::Switching, Access::Switched] {
            self.target.set_alarm(alarm, false).await?;
        }
        self.was_target_unblocked.set(true);
        if self.options.is_reverse && self.is_follower() {
            self.record_reverse().await?;
        }
        self.host.note(format!("{} accepts writes again", self.target.identity().name));
        self.take_over_leases(&leases).await?;
        self.leases.ensure(&leases, true).await?;
        self.leases.mark_all_watched(); // no client can have returned to a blocked cluster
        Ok(())
    }

    /// Renews the leases of a former source at the current one. Clients may still be renewing them
    /// at the target, and noticing that takes a while.
    async fn take_over_leases(&self, ids: &BTreeSet<i64>) -> Result<(), Error> {
        self.source.renew(&ids.iter().copied().collect::<Vec<_>>()).await.map(drop)
    }
}
