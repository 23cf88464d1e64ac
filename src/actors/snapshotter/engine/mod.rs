//! Decides when a snapshot is due.
//!
//! A snapshot writes the entire state, so it is deferred until the log has grown by a fraction of
//! the state's size. This bounds both write amplification and the amount of log replayed on
//! restart.

pub mod rewrite;
pub mod scrub;

/// The conditions under which a snapshot is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The minimum size of the log since the last snapshot, as a percentage of the state's size.
    pub ratio_percent: u64,
    /// The log since the last snapshot must also have at least this many bytes, or `entries`
    /// entries.
    pub bytes_min: u64,
    /// `--snapshot-count`.
    pub entries: u64,
}

/// The growth of the log since the last snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    /// Bytes of log since the last snapshot.
    pub log_bytes: u64,
    /// Entries applied since the last snapshot.
    pub entries: u64,
    /// The size of the state that a snapshot would write, in bytes.
    pub state_bytes: u64,
}

impl Policy {
    /// Returns whether a snapshot is due.
    pub fn is_due(&self, growth: Growth) -> bool {
        let share = u128::from(growth.state_bytes) * u128::from(self.ratio_percent) / 100;
        growth.entries > 0
            && u128::from(growth.log_bytes) >= share
            && (growth.log_bytes >= self.bytes_min || growth.entries >= self.entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_when_the_log_has_grown_enough() {
        let policy = Policy { ratio_percent: 50, bytes_min: 1000, entries: 100 };
        for (log_bytes, entries, state_bytes, expected) in [
            (0, 0, 0, false),
            (999, 10, 100, false),   // fewer bytes than the minimum
            (1000, 10, 100, true),   // minimum and ratio reached
            (1000, 10, 4000, false), // ratio not reached
            (2000, 10, 4000, true),  // ratio reached
            (500, 100, 100, true),   // many small entries
            (500, 100, 2000, false), // many small entries, but a large state
            (5000, 0, 100, false),   // nothing new is applied
        ] {
            let growth = Growth { log_bytes, entries, state_bytes };
            assert_eq!(policy.is_due(growth), expected, "{growth:?}");
        }
    }
}
