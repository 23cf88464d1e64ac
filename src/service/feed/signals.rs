//! Waits for changes to the published state. The polls of a thread share each wait, so that Store
//! does not wake every one of them.

use std::{cell::RefCell, collections::BTreeMap, ptr};

use crate::{
    service::{
        ApiContext,
        shared_future::{self, PendingFutures, SharedFuture},
    },
    types::Revision,
};

// The keys begin with the address of the member's context, which outlives all requests.
thread_local! {
    static AUTH_CHANGES: PendingFutures<usize, ()> = const { RefCell::new(BTreeMap::new()) };
    static REVISIONS: PendingFutures<(usize, Revision), ()> = const { RefCell::new(BTreeMap::new()) };
}

impl ApiContext {
    /// Completes when users or roles change after this call, and possibly earlier.
    pub fn next_auth_change(&self) -> SharedFuture<()> {
        shared_future::join(&AUTH_CHANGES, &ptr::from_ref(self).addr(), || {
            let mut stamps = self.published.auth_stamp.subscribe();
            async move { _ = stamps.changed().await }
        })
    }

    /// Completes once a later revision is published.
    pub fn revision_after(&self, revision: Revision) -> SharedFuture<()> {
        shared_future::join(&REVISIONS, &(ptr::from_ref(self).addr(), revision), || {
            let mut revisions = self.published.revision.subscribe();
            async move { _ = revisions.wait_for(|published| *published > revision).await }
        })
    }
}
