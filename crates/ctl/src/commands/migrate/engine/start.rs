//! Decides where a migration starts: at its stored position, at that of the opposite direction, at
//! the revision of a restored snapshot, or with a copy of all keys.

use super::{
    AccountSync, Engine, Stage,
    contract::{Access, Change, Cluster, Error, Host},
    merging::HISTORY_WAIT,
    pairs::{Keys, Pairs},
    position::{Cursor, Position, Stored},
};

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Reads both positions and brings the cursor up to date. Fails if a later run has started, or
    /// if the target holds unrelated keys.
    pub(super) async fn locate<'c>(
        &self,
        cursor: &'c mut Option<Cursor>,
    ) -> Result<&'c mut Cursor, Error> {
        let stored = Stored::read(self.target).await?;
        let opposite = Stored::read(self.source).await?;
        if self.run.get() == 0 {
            // A cutover must take precedence over a running migration that has stored no number,
            // and that may still raise it.
            let step = if self.options.switch_timeout.is_some() { 4 } else { 1 };
            self.run.set(stored.position.run.max(opposite.position.run) + step);
        }
        if stored.position.run > self.run.get() || opposite.position.run >= self.run.get() {
            let is_opposite = opposite.position.run > stored.position.run
                && opposite.position.from == self.target.identity().id;
            return Err(self.superseded(if is_opposite {
                "a migration in the other direction has started"
            } else {
                "another `migrate` process has taken over"
            }));
        }
        let has_moved =
            cursor.as_ref().is_some_and(|it| it.guard.mod_revision != stored.entry.mod_revision);
        if has_moved && stored.position.run < self.run.get() {
            // Under load, an earlier process wins every race for the position, until it sees a
            // higher run at the source. A source that rejects this write has no load.
            let run = self.run.replace(self.run.get() + 1);
            let cutover_at = Some(opposite.cutover_revision());
            let position = Position { run, cutover_at, ..Position::default() };
            _ = self.source.commit(None, vec![position.store()]).await;
        }
        self.status.source_revision.set(opposite.revision);
        let is_valid = |cursor: &Cursor| {
            (cursor.guard.mod_revision, &cursor.guard.value)
                == (stored.entry.mod_revision, &stored.entry.value)
                && cursor.revision <= opposite.revision
        };
        let found = match cursor.take().filter(is_valid) {
            Some(found) => found,
            None => self.find_start(&stored, &opposite).await?,
        };
        let found = Cursor { guard: stored.entry, target_revision: stored.revision, ..found };
        Ok(cursor.insert(found))
    }

    async fn find_start(&self, stored: &Stored, opposite: &Stored) -> Result<Cursor, Error> {
        let (source, target) = (self.source.identity(), self.target.identity());
        let (own, other) = (&stored.position, &opposite.position);
        let is_reversal = other.run > own.run && other.from == target.id;
        // A position beyond a cluster's revision predates a restore of that cluster.
        if !is_reversal && own.from == source.id && own.revision <= opposite.revision {
            return Ok(Cursor {
                revision: own.revision,
                merged_until: stored.merged_until(),
                is_partial: own.is_partial,
                is_renumbered: own.is_renumbered,
                ..Cursor::default()
            });
        }
        if is_reversal && (1..=stored.revision).contains(&other.revision) {
            // Matching revisions stay matched if the position itself has taken one.
            let last = if other.is_renumbered { i64::MAX } else { other.revision };
            let revision = if other.is_partial { 0 } else { opposite.merged_until().min(last) };
            return Ok(Cursor {
                revision,
                merged_until: other.revision,
                is_renumbered: other.is_renumbered || other.revision != revision,
                ..Cursor::default()
            });
        }
        let copy =
            Cursor { merged_until: stored.revision, is_renumbered: true, ..Cursor::default() };
        if !self.has_v3_keys().await? {
            self.host.note(
                "the destination has no v3 keys, so the copies will get new revisions; to \
                 preserve revisions, start with `callboard snapshot save` and `callboard restore`"
                    .to_owned(),
            );
            return Ok(copy);
        }
        self.waiting_for.set("the comparison of all keys");
        let revision = opposite.revision.min(stored.revision);
        if self.is_snapshot(revision).await? {
            self.host.note(format!(
                "both clusters have the same data as of revision {revision}; revisions are preserved"
            ));
            return Ok(Cursor { revision, merged_until: revision, ..Cursor::default() });
        }
        if self.options.may_overwrite {
            return Ok(copy);
        }
        let is_in_use = is_reversal || self.source.access().await? == Access::Switched;
        if !is_in_use && self.is_older_state(stored.revision).await? {
            self.host.note(
                "the destination holds an older copy of the source; comparing all keys, which will \
                 get new revisions"
                    .to_owned(),
            );
            return Ok(copy);
        }
        Err(Error::Failed(format!(
            "{} contains keys that differ from those in {}\n\
             no keys were changed\n\
             start with an empty cluster, or restore a snapshot of the source\n\
             --overwrite deletes all keys that the source does not have",
            target.name, source.name
        )))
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
    async fn is_snapshot(&self, revision: i64) -> Result<bool, Error> {
        let mut pairs = Pairs::new((self.source, revision), (self.target, revision));
        loop {
            match pairs.next().await {
                Ok(Some(pair)) if pair.source == pair.target => self.status.keys.update(|n| n + 1),
                // At revision 1, any two clusters are the same.
                Ok(None) => return Ok(revision > 1),
                Ok(Some(_)) | Err(Error::Compacted) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether the target holds an older state of the source: the keys unchanged at the source since
    /// the target's revision are identical and make up the majority.
    async fn is_older_state(&self, revision: i64) -> Result<bool, Error> {
        let mut pairs = Pairs::new((self.source, 0), (self.target, 0));
        let (mut same, mut others) = (0, 0);
        while let Some(pair) = pairs.next().await? {
            match (&pair.source, &pair.target) {
                (source, target) if source == target => same += 1,
                // Its lease may have ended at the target.
                (Some(source), None) if source.lease != 0 => {}
                (Some(source), _) if source.mod_revision <= revision => return Ok(false),
                (None, _) if self.accounts.is_v2_key(&pair.key).await? => {}
                (_, Some(_)) => others += 1,
                _ => {}
            }
        }
        Ok(same > others)
    }

    /// Deals with what an earlier cutover has left, and starts to change the target.
    pub(super) async fn open(&self, cursor: &mut Cursor) -> Result<(), Error> {
        let (source, target) = (&self.source.identity().name, &self.target.identity().name);
        self.skip_unmarked(cursor).await?;
        match self.target.access().await? {
            Access::Switching => {
                return Err(Error::Failed(format!(
                    "a cutover from {target} was interrupted, and clients still depend on it\n\
                     run that command again: with --switch to complete it, or without to cancel it"
                )));
            }
            Access::Switched => self.reverse_roles(cursor).await?,
            _ => {}
        }
        let mut stage = Stage::Replicating;
        match (self.source.access().await?, self.options.switch_timeout.is_some()) {
            (Access::Switched, true) if self.is_cut_over(cursor).await? => stage = Stage::Switched,
            (Access::Switched, false) if self.has_client_writes(cursor).await? => {
                return Err(Error::Failed(format!(
                    "clients have switched to {target} and written to it\n\
                     to keep {source} up to date, run the migration in the other direction"
                )));
            }
            (Access::Switched | Access::Switching, false) => self.unblock(self.source).await?,
            _ => {}
        }
        self.leases.may_grant.set(true);
        if stage == Stage::Replicating {
            self.accounts.copy(false).await?;
            if self.options.may_overwrite && cursor.merged_until < cursor.target_revision {
                (cursor.revision, cursor.merged_until) = (0, cursor.target_revision);
            }
        }
        self.stage.set(stage);
        Ok(())
    }

    /// Makes the source of an earlier cutover writable, so that it can be the target.
    async fn reverse_roles(&self, cursor: &Cursor) -> Result<(), Error> {
        // A migration in the old direction may not have noticed the cutover. It would copy this
        // run's writes back, and the expiry of leases whose clients have left. A higher run in its
        // position stops it. That takes a revision, which an immediate rollback can do without.
        let is_idle = self.options.switch_timeout.is_some()
            && cursor.revision == self.status.source_revision.get()
            && self.target.leases().await?.is_some_and(|ids| ids.is_empty());
        let run = self.run.replace(self.run.get() + 2) + 1;
        if !is_idle {
            let fence = Position {
                from: self.target.identity().id.clone(),
                revision: cursor.merged_until,
                expected_at: cursor.revision + 1,
                run,
                is_partial: cursor.revision == 0,
                is_renumbered: cursor.is_renumbered,
                sequence: 0,
                cutover_at: Some(Stored::read(self.source).await?.cutover_revision()),
            };
            self.source.commit(None, vec![fence.store()]).await?;
        }
        self.unblock(self.target).await
    }

    async fn unblock(&self, cluster: &C) -> Result<(), Error> {
        cluster.set_access(Access::Accepted).await?;
        self.host.note(format!("{} accepts writes again", cluster.identity().name));
        Ok(())
    }

    /// Whether the target has every client write of a source that is marked as switched. Version
    /// 0.2.0 sets that mark at the start of a cutover.
    async fn is_cut_over(&self, cursor: &Cursor) -> Result<bool, Error> {
        let mut revision = cursor.revision;
        if !(1..=cursor.target_revision).contains(&revision) {
            return Ok(false);
        }
        while revision < self.status.source_revision.get() {
            let revisions = match self.source.changes(revision, true, HISTORY_WAIT).await {
                Err(Error::Compacted) => break, // the cutover was long ago
                revisions => revisions?,
            };
            for next in revisions {
                // A blocked Callboard cluster still lets leases expire.
                if !next.changes.iter().all(Change::is_leased_delete) {
                    return Ok(false);
                }
                revision = next.number;
            }
        }
        Ok(true)
    }
}
