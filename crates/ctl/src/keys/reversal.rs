//! Plans the writes that take a key or folder back to an earlier revision.

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
        server_error::ServerErrorKind,
    },
};

use crate::keys::{
    changes::PlannedChange,
    comparison::{ChangedKey, RevisionDiff},
    folders::number_of_keys,
    history::HistoryTarget,
    lifetime::{Lifetime, Lifetimes},
    transactions::read_keys,
    writer::conflict,
};

/// The changes to undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All changes after this revision.
    After(i64),
    /// The change at this revision, which is the last listed one.
    Only(i64),
}

impl Scope {
    /// Returns the revision that has the values to restore.
    pub fn restored_revision(self) -> i64 {
        match self {
            Scope::After(revision) => revision,
            Scope::Only(revision) => revision - 1,
        }
    }
}

/// What a revert writes and leaves out.
#[derive(Debug, Default)]
pub struct Reversal {
    /// The revision at which the current values were read.
    pub present: i64,
    pub changes: Vec<PlannedChange>,
    /// For each change, the key as it is and as it was.
    pub differences: Vec<ChangedKey>,
    /// The keys that are left out, because they are not known that far back.
    pub unknown_keys: Vec<Bytes>,
    /// Describes how leases and TTLs keep the result from matching the earlier revision.
    pub expiry_conflicts: Vec<String>,
    /// The number of keys that are left out, because they expire or did so.
    expiring: u64,
    /// The number of keys of locks and elections, which are always left out.
    locks: u64,
    /// Whether it is unknown which other keys have changed.
    pub is_incomplete: bool,
    /// Whether keys are left out for any reason.
    pub is_partial: bool,
}

impl Reversal {
    /// Compares the keys. Unless `skips_unknown`, fails if one is not known at the earlier revision.
    pub async fn plan(
        context: &Context,
        target: &HistoryTarget,
        scope: Scope,
        skips_unknown: bool,
    ) -> Result<Reversal, CommandError> {
        let revision = scope.restored_revision();
        // A tracked folder's list omits keys with a lease, so they may have later changes.
        let from = if let (Scope::Only(last), true) = (scope, target.is_folder) { last } else { 0 };
        let mut comparison =
            RevisionDiff::new(context, target, from, revision).skipping_unknown(skips_unknown);
        let mut differences = comparison.collect().await.map_err(|error| {
            let is_partly_known = error.server_error == Some(ServerErrorKind::PartlyKnown);
            if is_partly_known && target.is_folder && !skips_unknown {
                error.with_hint("nothing was changed; --skip-unknown reverts the other keys")
            } else {
                error
            }
        })?;
        let mut reversal = Reversal { present: comparison.revisions()[0], ..Reversal::default() };
        if from != 0 {
            reversal.update_to_present(context, target, &mut differences).await?;
        }
        let range_at = |revision| RangeRequest { revision, ..target.range() };
        let now = Lifetimes::read(context, range_at(reversal.present)).await?;
        let then = if comparison.has_used_versions() {
            Lifetimes::default()
        } else {
            Lifetimes::read(context, range_at(revision)).await?
        };
        let at = format!("at revision {revision}");
        reversal.add_conflict(
            comparison.leased_only_before,
            &format!(
                "had no lease or TTL {at}, but will still expire; `callboard put` makes a key permanent"
            ),
        );
        reversal.add(differences, target.is_folder, [now, then], &at);
        reversal.is_incomplete = comparison.complete_from().is_some();
        reversal.is_partial = reversal.expiring + reversal.locks > 0
            || !comparison.expiring_keys.is_empty()
            || !comparison.unknown_keys.is_empty();
        Ok(Reversal { unknown_keys: comparison.unknown_keys, ..reversal })
    }

    /// Replaces the keys after a change with their current state. Those that a running program has
    /// changed since are left out.
    async fn update_to_present(
        &mut self,
        context: &Context,
        folder: &HistoryTarget,
        differences: &mut Vec<ChangedKey>,
    ) -> Result<(), CommandError> {
        let count = context.call(RangeRequest { count_only: true, ..folder.range() }).await?;
        self.present = count.header.map_or(0, |header| header.revision);
        let keys = differences.iter().map(|change| change.key.clone());
        let mut current = read_keys(context, keys, self.present).await?.into_iter();
        let range = RangeRequest { revision: self.present, ..folder.range() };
        let (lifetimes, mut busy) = (Lifetimes::read(context, range).await?, Vec::new());
        differences.retain_mut(|change| {
            let now = current.next().flatten();
            let value = |key: &Option<KeyValue>| key.as_ref().map(|key| key.value.clone());
            if value(&now) == value(&change.before) {
                change.before = now;
                return true;
            }
            match lifetimes.of(&change.key, lease_of(now.as_ref().or(change.before.as_ref()))) {
                Lifetime::Permanent => busy.push(change.key.clone()),
                Lifetime::Lock => self.locks += 1,
                Lifetime::Lease(_) | Lifetime::Directory => self.expiring += 1,
            }
            false
        });
        if !busy.is_empty() {
            return Err(conflict(&busy).with_hint("nothing was changed; see `callboard history`"));
        }
        Ok(())
    }

    /// Adds the differences, except those that would delete or recreate the expiring keys of a folder.
    fn add(
        &mut self,
        differences: Vec<ChangedKey>,
        is_folder: bool,
        [lifetimes_now, lifetimes_then]: [Lifetimes; 2],
        at: &str,
    ) {
        let (mut lost_leases, mut not_recreated, mut kept) = (0, 0, self.expiring);
        let mut doubtful = 0;
        for change in differences {
            // A key keeps its current lifetime. Its lease at that revision has probably expired.
            let now = lifetimes_now.of(&change.key, lease_of(change.before.as_ref()));
            let then = lifetimes_then.of(&change.key, lease_of(change.after.as_ref()));
            let is_lifetime_lost = change.after.is_some() && then.expires() && then != now;
            if is_folder && [now, then].contains(&Lifetime::Lock) && now != then {
                self.locks += 1;
            } else if is_folder && change.before.is_none() && is_lifetime_lost {
                not_recreated += 1;
            } else if is_folder && now.expires() && (change.after.is_none() || is_lifetime_lost) {
                kept += 1;
            } else {
                lost_leases += u64::from(is_lifetime_lost && !now.expires());
                let becomes_permanent = change.after.is_some() && !now.expires() && !then.expires();
                doubtful += u64::from(becomes_permanent && lifetimes_then.is_unknown(&change.key));
                let (key, before) = (change.key.clone(), change.before.clone());
                let after = change.after.as_ref().map(|after| after.value.clone());
                self.changes.push(PlannedChange { key, before, after });
                self.differences.push(change);
            }
        }
        self.add_conflict(
            lost_leases,
            &format!("had a lease or TTL {at}, which reverting does not restore"),
        );
        self.add_conflict(
            doubtful,
            &format!("may have expired with a v2 directory {at}, but will be permanent"),
        );
        self.add_conflict(
            not_recreated,
            &format!("had a lease or TTL {at}, and will not be recreated"),
        );
        self.add_conflict(kept, "with a later lease or TTL will not be changed");
        self.expiring = kept + not_recreated;
    }

    fn add_conflict(&mut self, keys: u64, text: &str) {
        self.expiry_conflicts
            .extend((keys > 0).then(|| format!("{} {text}", number_of_keys(keys))));
    }

    /// Fails if there is nothing to write only because everything has been left out.
    pub fn check_empty(&self, scope: Scope) -> Result<(), CommandError> {
        let is_last_change = matches!(scope, Scope::Only(_));
        let cause = if self.is_incomplete || (is_last_change && !self.unknown_keys.is_empty()) {
            "the earlier values are unknown"
        } else if is_last_change && self.expiring + self.locks > 0 {
            "the last change was to a key with a lease"
        } else {
            return Ok(());
        };
        let error = CommandError::failure(format!("nothing was changed: {cause}"));
        Err(error.with_hint(if is_last_change {
            "pass --to; `callboard history` lists the revisions"
        } else {
            "`callboard history` lists the revisions"
        }))
    }
}

fn lease_of(key: Option<&KeyValue>) -> i64 {
    key.map_or(0, |key| key.lease)
}
