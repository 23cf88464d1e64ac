//! Tracks up to which revision an instance's keys have stayed in one state.

/// What the watches have shown about a state since it was read.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    /// A revision at which the keys had the state.
    read: i64,
    /// The first revision after that with an event.
    first_change: Option<i64>,
    /// Whether events may have been missed, so that a later one need not be the first.
    has_gap: bool,
}

impl Period {
    /// Begins the period of the keys that were read at `revision`.
    pub fn new(revision: i64, has_gap: bool) -> Period {
        Period { read: revision, first_change: None, has_gap }
    }

    /// Records an event at `revision`, or an interruption of the watches. The events of different ranges
    /// arrive in any order.
    pub fn changed(&mut self, revision: Option<i64>) {
        self.has_gap |= revision.is_none();
        if let Some(revision) = revision.filter(|revision| *revision > self.read && !self.has_gap) {
            self.first_change = Some(self.first_change.map_or(revision, |it| it.min(revision)));
        }
    }

    /// Returns the last revision that is known to have the state. Compaction reaches that one last.
    pub fn last_revision(self) -> i64 {
        self.first_change.map_or(self.read, |revision| revision - 1)
    }
}
