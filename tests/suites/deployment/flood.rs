//! Writes at a rate that fills batches and mailboxes, at the start of each fault of a long run.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use test_support::{clock::Deadline, http::Request};

use crate::{
    members::{self, send},
    timeline::{note, sleep},
};

/// Each member gets more writers than its Raft mailbox holds.
const WRITERS: usize = 3 * (members::SMALL_MAILBOX + 40);
/// Well below the time for which readiness may disagree with the outcome of writes.
const LENGTH: Duration = Duration::from_secs(4);

/// Writes keys that nobody watches, and returns when all writers have finished.
pub fn run() {
    let deadline = Deadline::after(LENGTH);
    let (accepted, failed) = (&AtomicU64::new(0), &AtomicU64::new(0));
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || {
                // Real clients have their own machines. On Linux, this affects only this thread.
                rustix::process::setpriority_process(None, 19).unwrap();
                let mut client = members::client(writer % 3);
                let request = Request::new("PUT", &format!("/kv/flood/{writer}")).body("x");
                while deadline.left().is_some() {
                    if send(&mut client, &request, &[]).is_ok() {
                        accepted.fetch_add(1, Ordering::Relaxed);
                    } else {
                        failed.fetch_add(1, Ordering::Relaxed);
                        sleep(Duration::from_millis(50));
                    }
                }
            });
        }
    });
    note(format!("  flood: {accepted:?} writes accepted, {failed:?} failed"));
}
