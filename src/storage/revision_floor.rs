//! The revision at which a restored or forced cluster begins.
//!
//! Clients remember revisions of the lost history that the restored data knows nothing about. The
//! floor follows from the clock and grows faster than a cluster writes, so it exceeds the revisions
//! of every earlier history, including those of earlier restores of the same data.

use callboard_common::lease_id::REVISION_BITS;

use crate::types::{Revision, UnixNanos};

/// The time at which the floor is 0: the start of 2026 in UTC.
const FLOOR_EPOCH: UnixNanos = UnixNanos(1_767_225_600 * 1_000_000_000);
/// The time in which the floor grows by one, which makes 100,000 revisions a second.
const NANOS_PER_REVISION: u64 = 10_000;
/// The increase for data that is already beyond the floor.
const BUMP_BEYOND_FLOOR: u64 = 1_000_000_000;
/// The highest revision at which a new history may begin. The lease ID of a v2 TTL contains a
/// revision, and has no room for a higher one.
const REVISION_MAX: u64 = (1 << REVISION_BITS) - 1;

/// The amount by which a new history raises the revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bump {
    pub by: u64,
    /// Whether the data had already reached the floor, so that `by` is a fixed amount.
    pub is_beyond_floor: bool,
}

impl Bump {
    /// Returns a warning for the operator if the clock cannot show that the revisions are unused.
    pub fn notice(self) -> Option<String> {
        self.is_beyond_floor.then(|| {
            format!(
                "the data's revision is already beyond the floor that follows from this host's \
                 clock, so it is raised by {} instead; check the clock, because another recovery \
                 from the same data would use the same revisions",
                self.by
            )
        })
    }
}

/// A new history would begin above the highest supported revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "revision {revision} cannot be raised by {by}: the maximum is {REVISION_MAX}; check this \
     host's clock, or pass a smaller --bump-revision"
)]
pub struct TooHigh {
    pub revision: Revision,
    /// The requested increase.
    pub by: u64,
}

/// Returns the increase that takes `revision` to the floor at the time `now`. It is never 0, and
/// has to pass [`check`] like an explicit one.
pub fn default_bump(revision: Revision, now: UnixNanos) -> Bump {
    let floor = now.0.saturating_sub(FLOOR_EPOCH.0) / NANOS_PER_REVISION;
    if revision.0 < floor {
        Bump { by: floor - revision.0, is_beyond_floor: false }
    } else {
        Bump { by: BUMP_BEYOND_FLOOR, is_beyond_floor: true }
    }
}

/// Fails if raising `revision` gives 2^48 or more. An increase of 0 raises nothing and always
/// passes, so that data at any revision can be recovered.
pub fn check(revision: Revision, by: u64) -> Result<(), TooHigh> {
    if by > REVISION_MAX.saturating_sub(revision.0) {
        return Err(TooHigh { revision, by });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use callboard_common::lease_id::{FIRST_V2_LEASE, LeaseKind};

    use super::*;

    #[test]
    fn the_default_reaches_the_floor_or_adds_a_fixed_amount() {
        for (time, revision, by, is_beyond_floor) in [
            ("2026-01-01T00:00:01Z", 1, 99_999, false),
            ("2026-01-01T00:00:01.001Z", 1, 100_099, false),
            ("2027-01-01T00:00:00Z", 600, 3_153_600_000_000 - 600, false),
            ("2026-01-01T00:00:01Z", 99_999, 1, false),
            ("2026-01-01T00:00:01Z", 100_000, 1_000_000_000, true),
            ("2027-01-01T00:00:00Z", 1 << 47, 1_000_000_000, true),
            ("1970-01-01T00:00:00Z", 1, 1_000_000_000, true),
        ] {
            let now = time.parse::<jiff::Timestamp>().unwrap().as_nanosecond();
            let bump = default_bump(Revision(revision), UnixNanos(now as u64));
            assert_eq!(bump, Bump { by, is_beyond_floor }, "{revision} at {time}");
            assert_eq!(bump.notice().is_some(), is_beyond_floor);
        }
    }

    #[test]
    fn no_increase_leads_to_a_revision_that_lease_ids_cannot_contain() {
        for (revision, by, is_allowed) in [
            (1, (1 << 48) - 2, true),
            (1, (1 << 48) - 1, false),
            (2, u64::MAX, false),
            (1 << 48, 1, false),
            (1 << 60, 0, true),
        ] {
            assert_eq!(check(Revision(revision), by).is_ok(), is_allowed, "{revision} + {by}");
        }
        assert_eq!(LeaseKind::of(b"/a", FIRST_V2_LEASE + REVISION_MAX as i64), LeaseKind::V2);
    }
}
