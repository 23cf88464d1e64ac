//! A model of an etcd or Callboard cluster: keys with their history, leases, alarms and limits.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;

use crate::engine::{
    contract::{
        Access, Change, Content, Entry, Error, FOLLOWER_LEASE, Lease, Operation, Page, Revision,
        content_of,
    },
    pairs::NUL,
    position::is_own_key,
};

pub const OPERATIONS_MAX: usize = 6;
/// The largest value. It fits in a request only without a position.
pub const VALUE_BYTES_MAX: usize = 100;
const POSITION_BYTES: usize = 10;
/// The size of the data that fills the quota.
pub const QUOTA: i64 = 1000;

type Keys = BTreeMap<Bytes, Entry>;

#[derive(Clone)]
pub struct Model {
    /// Whether this is Callboard, which can jump to a revision and expires leases while blocked.
    pub is_callboard: bool,
    /// Whether alarms stop writes and leases can be listed, unlike in etcd 3.2.
    pub is_blockable: bool,
    /// Whether nested transactions allow any number of operations.
    pub has_nesting: bool,
    /// The keys and changes of each revision since the last compaction.
    history: BTreeMap<i64, (Rc<Keys>, Vec<Change>)>,
    /// The TTL and the expiration time of each lease.
    pub leases: BTreeMap<i64, (i64, Duration)>,
    pub access: Access,
    /// Whether the alarm of a completed cutover is hidden by that of one in progress.
    pub is_marked: bool,
    pub size: i64,
    /// Whether revoking expired leases takes longer than the test, as it can after etcd is unblocked.
    pub keeps_expired_leases: bool,
    /// Stands for all users and roles.
    pub accounts: u32,
    pub is_auth_enabled: bool,
}

impl Model {
    pub fn new(is_callboard: bool) -> Model {
        Model {
            is_callboard,
            is_blockable: true,
            has_nesting: false,
            history: BTreeMap::from([(1, (Rc::default(), Vec::new()))]),
            leases: BTreeMap::new(),
            access: Access::Accepted,
            is_marked: false,
            size: 0,
            keeps_expired_leases: false,
            accounts: 0,
            is_auth_enabled: false,
        }
    }

    pub fn revision(&self) -> i64 {
        *self.history.last_key_value().unwrap().0
    }

    pub fn compacted(&self) -> i64 {
        *self.history.first_key_value().unwrap().0
    }

    pub fn keys(&self) -> &Keys {
        &self.history[&self.revision()].0
    }

    pub fn content(&self, key: &[u8]) -> Content {
        content_of(self.keys().get(key))
    }

    /// Returns the keys that clients have written.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.keys().values().filter(|entry| !is_own_key(&entry.key))
    }

    pub fn accepts_writes(&self) -> bool {
        self.check_unblocked().is_ok() && self.size < QUOTA && self.access != Access::Full
    }

    pub fn check_unblocked(&self) -> Result<(), Error> {
        let is_open = matches!(self.access, Access::Accepted | Access::Full);
        if is_open || !self.is_blockable { Ok(()) } else { Err(Error::Blocked) }
    }

    pub fn set_alarm(&mut self, alarm: Access, is_raised: bool) {
        if alarm == Access::Switched {
            self.is_marked = is_raised;
        } else {
            self.is_marked |= self.access == Access::Switched;
        }
        if is_raised {
            self.access = self.access.max(alarm);
        } else if self.access == alarm {
            let is_marked = std::mem::take(&mut self.is_marked);
            self.access = if is_marked { Access::Switched } else { Access::Accepted };
        }
    }

    pub fn range(
        &self,
        key: &Bytes,
        end: &Bytes,
        revision: i64,
        limit: i64,
    ) -> Result<Page, Error> {
        if revision > self.revision() {
            return Err(Error::Failed("future revision".to_owned()));
        }
        let at = if revision == 0 { self.revision() } else { revision };
        let keys = &self.history.get(&at).ok_or(Error::Compacted)?.0;
        let entries = in_range(keys, key, end);
        // Short pages exercise paging.
        let page = entries.clone().take(limit.min(8) as usize).cloned().collect();
        Ok(Page { entries: page, count: entries.count() as i64, revision: self.revision() })
    }

    pub fn commit(
        &mut self,
        guard: Option<&Entry>,
        operations: &[Operation],
    ) -> Result<Option<i64>, Error> {
        let conditions = operations.iter().filter(|it| it.expected.is_some()).count();
        let outermost = if self.has_nesting { 1 } else { operations.len() };
        if outermost.max(conditions + 2) > OPERATIONS_MAX {
            return Err(Error::TooManyOperations);
        }
        let bytes = operations.iter().map(|operation| match &operation.content {
            Some(_) if is_own_key(&operation.key) => POSITION_BYTES,
            content => content.as_ref().map_or(0, |(value, _)| value.len()),
        });
        if bytes.sum::<usize>() + conditions + usize::from(guard.is_some()) > VALUE_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        self.check_unblocked()?;
        if !self.accepts_writes() && operations.iter().any(|it| it.content.is_some()) {
            return Err(Error::Failed("database space exceeded".to_owned()));
        }
        let keys: BTreeSet<_> = operations.iter().map(|operation| &operation.key).collect();
        assert_eq!(keys.len(), operations.len(), "duplicate key in {operations:?}");
        let stored = |key: &Bytes| self.keys().get(key).cloned().unwrap_or_default();
        let is_met =
            |it: &Operation| it.expected.is_none_or(|at| stored(&it.key).mod_revision == at);
        let is_stored = |guard: &Entry| {
            let stored = stored(&guard.key);
            stored.mod_revision == guard.mod_revision && stored.value == guard.value
        };
        if !guard.is_none_or(is_stored) || !operations.iter().all(is_met) {
            return Ok(None);
        }
        let mut leases = operations.iter().filter_map(|it| Some(it.content.as_ref()?.1));
        if leases.any(|id| id != 0 && !self.leases.contains_key(&id)) {
            return Err(Error::LeaseNotFound);
        }
        self.apply(operations);
        Ok(Some(self.revision()))
    }

    /// Applies operations without any checks. They create a revision if they change something.
    pub fn apply(&mut self, operations: &[Operation]) {
        let (mut keys, mut changes, number) =
            (self.keys().clone(), Vec::new(), self.revision() + 1);
        for Operation { key, range_end, content, .. } in operations {
            let Some((value, lease)) = content.clone() else {
                for entry in in_range(&keys.clone(), key, range_end) {
                    let previous = content_of(keys.remove(&entry.key).as_ref());
                    let key = entry.key.clone();
                    changes.push(Change { key, content: None, previous, is_creation: false });
                }
                continue;
            };
            let new = Entry { key: key.clone(), create_revision: number, ..Entry::default() };
            let previous = content_of(keys.get(key));
            let entry = keys.entry(key.clone()).or_insert(new);
            (entry.value, entry.lease, entry.mod_revision) = (value, lease, number);
            entry.version += 1;
            let is_creation = previous.is_none();
            changes.push(Change {
                key: key.clone(),
                content: content.clone(),
                previous,
                is_creation,
            });
        }
        if !changes.is_empty() {
            self.history.insert(number, (Rc::new(keys), changes));
        }
    }

    pub fn changes(&self, after: i64) -> Result<Vec<Revision>, Error> {
        if after < self.compacted() {
            return Err(Error::Compacted);
        }
        let later = self.history.range(after + 1..).take(20);
        Ok(later.map(|(&number, it)| Revision { number, changes: it.1.clone() }).collect())
    }

    pub fn compact(&mut self, revision: i64) {
        self.history = self.history.split_off(&revision.min(self.revision()));
    }

    pub fn raise_revision(&mut self, revision: i64) {
        if revision > self.revision() {
            self.history = BTreeMap::from([(revision, (Rc::new(self.keys().clone()), Vec::new()))]);
        }
    }

    pub fn lease(&self, id: i64, now: Duration) -> Option<Lease> {
        let &(granted_ttl, expires) = self.leases.get(&id)?;
        let ttl = expires.checked_sub(now).map_or(-1, |left| left.as_secs() as i64);
        let keys = self.entries().filter(|entry| entry.lease == id).map(|it| it.key.clone());
        Some(Lease { ttl, granted_ttl, term: 0, keys: keys.collect() })
    }

    pub fn grant(&mut self, id: i64, ttl: i64, now: Duration) -> Result<(), Error> {
        self.check_unblocked()?;
        if self.access == Access::Full {
            return Err(Error::Failed("database space exceeded".to_owned()));
        }
        self.leases.entry(id).or_insert((ttl, now + Duration::from_secs(ttl as u64)));
        Ok(())
    }

    /// Returns the TTL, which is 0 if the lease has expired.
    pub fn renew(&mut self, id: i64, now: Duration) -> i64 {
        let Some((ttl, expires)) = self.leases.get_mut(&id).filter(|it| it.1 >= now) else {
            return 0;
        };
        *expires = now + Duration::from_secs(*ttl as u64);
        *ttl
    }

    pub fn revoke(&mut self, id: i64) {
        let keys = self.lease(id, Duration::ZERO).into_iter().flat_map(|lease| lease.keys);
        self.apply(&keys.map(|key| Operation::set(key, None)).collect::<Vec<_>>());
        self.leases.remove(&id);
    }

    /// Removes expired leases, and returns whether any were a client's.
    pub fn expire_leases(&mut self, now: Duration) -> bool {
        let may_expire =
            !self.keeps_expired_leases && (self.is_callboard || self.check_unblocked().is_ok());
        let expired = self.leases.iter().filter(|(_, (_, expires))| may_expire && *expires < now);
        let expired: Vec<i64> = expired.map(|(id, _)| *id).collect();
        for &id in &expired {
            self.revoke(id);
        }
        expired.iter().any(|id| *id < FOLLOWER_LEASE)
    }
}

fn in_range<'a>(
    keys: &'a Keys,
    key: &'a Bytes,
    end: &'a Bytes,
) -> impl Iterator<Item = &'a Entry> + Clone {
    let is_inside = move |entry: &&Entry| entry.key == key || *end == NUL || entry.key < end;
    keys.range(key.clone()..).map(|(_, entry)| entry).take_while(is_inside)
}
