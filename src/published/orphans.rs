//! What the peer port has learned about [orphans](crate::wire::orphan), on either side.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use crate::{storage::mvcc::Membership, types::MemberId};

/// How long an orphan is reported after its last call. It calls again sooner.
const LIFETIME: Duration = Duration::from_secs(15);
/// The maximum number of orphans that are reported.
const ORPHANS_MAX: usize = 256;
/// Longer names are not kept.
const NAME_BYTES_MAX: usize = 255;

/// An orphan, as it describes itself.
#[derive(Clone, Debug)]
pub struct Orphan {
    /// Empty if its handshake has no usable name.
    pub name: String,
    pub peer_urls: Vec<String>,
    seen: Instant,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct OrphanStatus {
    callers: Mutex<BTreeMap<MemberId, Orphan>>,
    /// The peer URLs of the last caller that has expected a new replica in this replica's place.
    pub inviter: watch::Sender<Vec<String>>,
}

impl OrphanStatus {
    /// Records the call of an orphan, and logs it unless it is known.
    pub fn record(&self, id: MemberId, name: Option<&str>, peer_urls: &[String]) {
        let name = name.filter(|name| name.len() <= NAME_BYTES_MAX).unwrap_or_default();
        let orphan =
            Orphan { name: name.to_owned(), peer_urls: peer_urls.to_vec(), seen: Instant::now() };
        let mut callers = self.recent();
        let has_room = callers.len() < ORPHANS_MAX || callers.contains_key(&id);
        if has_room && callers.insert(id, orphan).is_none() {
            tracing::warn!(
                peer = format!("{id:x}"),
                name,
                urls = peer_urls.join(","),
                "a replica that is no longer a member still serves its old data; run `callboard doctor`"
            );
        }
    }

    /// Returns the orphans, except those whose successor has started.
    pub fn list(&self, membership: &Membership) -> BTreeMap<MemberId, Orphan> {
        let started = || membership.members().iter().filter(|it| !it.client_urls.is_empty());
        let mut orphans = self.recent().clone();
        orphans.retain(|_, orphan| !started().any(|it| it.peer_urls == orphan.peer_urls));
        orphans
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<MemberId, Orphan>> {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        callers.retain(|_, orphan| orphan.seen.elapsed() < LIFETIME);
        callers
    }
}
