//! The marks in the lower half of a member ID. Members of all releases must agree on them.

/// What a member's ID says about it. Other IDs are hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberMark {
    /// The member was added as a replica.
    Replica,
    /// The member has founded a cluster that begins with authentication.
    SecuredFounder,
}

impl MemberMark {
    /// Returns the mark of an ID, if it has one.
    pub fn of(id: u64) -> Option<MemberMark> {
        [MemberMark::Replica, MemberMark::SecuredFounder]
            .into_iter()
            .find(|it| it.bits() == id as u32)
    }

    /// Returns the marked ID that keeps the upper half of `hash`.
    pub fn apply(self, hash: u64) -> u64 {
        (hash >> 32 << 32) | u64::from(self.bits())
    }

    fn bits(self) -> u32 {
        u32::from_be_bytes(match self {
            MemberMark::Replica => *b"repl",
            MemberMark::SecuredFounder => *b"root",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marks_are_stable() {
        let hash = 0x8e9e_05c5_2164_694d;
        for (mark, id) in [
            (MemberMark::Replica, 0x8e9e_05c5_7265_706c),
            (MemberMark::SecuredFounder, 0x8e9e_05c5_726f_6f74),
        ] {
            assert_eq!((mark.apply(hash), MemberMark::of(id)), (id, Some(mark)));
        }
        assert_eq!(MemberMark::of(hash), None);
    }
}
