//! Decides how much of the free memory each kind of work may take.
//!
//! Every account has a minimum that no other can take. It can borrow a fraction of what the others
//! leave of the rest, so the accounts together never exceed the pool.

use std::time::Duration;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The memory that a write takes on its way to the log, the peers and the store, as a multiple of its
/// size.
pub const COPIES_PER_WRITE: u64 = 8;
/// The same for an entry on a follower.
pub const COPIES_PER_ENTRY: u64 = 3;
/// The reserve has room for the copies of a write of this size, which exceeds the default maximum.
pub const COVERED_WRITE_BYTES: u64 = 2 << 20;
/// Copies up to this size are not charged, so that leases, alarms and short deletions never wait.
pub const UNCHARGED_BYTES: usize = 512 * KIB;
/// About how long it takes until copies are allocated, and therefore measured.
pub const COPY_TIME: Duration = Duration::from_millis(160);
/// Bounds each account of writes where memory is ample. More would not be proposed before its timeout.
const WRITE_BYTES_MAX: usize = 256 * MIB;

/// A kind of work that needs memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    /// The copies of entries from the leader.
    Raft,
    /// The copies of writes and of the backup's backlog.
    Copies,
    /// The sends of up to 1 KiB, such as lease renewals.
    ShortSends,
    LongSends,
    /// What HTTP/2 connections read before their requests can ask for a permit.
    Receives,
    /// The bursts of new streams in those reads.
    Streams,
    SmallBodies,
    LargeBodies,
    /// The decoded operations of long transactions and batches.
    Operations,
    /// The requests that wait for a permit of `SmallBodies`.
    WaitingSmallBodies,
    WaitingLargeBodies,
    WaitingProposals,
    LargeReads,
    ReadResponses,
    WriteResponses,
    Events,
}

/// What an account may take.
struct Terms {
    /// The minimum in a full member. These together fit in the last sixth of the reserve.
    floor: usize,
    /// It may borrow this fraction of the shared memory.
    divisor: usize,
    max: usize,
}

impl Account {
    pub(super) const ALL: [Account; 16] = [
        Account::Raft,
        Account::Copies,
        Account::ShortSends,
        Account::LongSends,
        Account::Receives,
        Account::Streams,
        Account::SmallBodies,
        Account::LargeBodies,
        Account::Operations,
        Account::WaitingSmallBodies,
        Account::WaitingLargeBodies,
        Account::WaitingProposals,
        Account::LargeReads,
        Account::ReadResponses,
        Account::WriteResponses,
        Account::Events,
    ];

    #[rustfmt::skip] // a table is read by its rows
    fn terms(self) -> Terms {
        let terms = |floor, divisor, max| Terms { floor, divisor, max };
        match self {
            // Copies exist only briefly, so they may borrow everything.
            Account::Raft | Account::Copies => terms(UNCHARGED_BYTES, 1, usize::MAX),
            // Requests and responses free their memory only once they are transferred.
            Account::ShortSends | Account::LongSends | Account::Receives => terms(64 * KIB, 2, usize::MAX),
            Account::Streams => terms(32 * KIB, 4, usize::MAX),
            Account::SmallBodies => terms(512 * KIB, 3, WRITE_BYTES_MAX),
            Account::LargeBodies => terms(MIB, 3, WRITE_BYTES_MAX),
            Account::Operations => terms(64 * KIB, 3, WRITE_BYTES_MAX),
            Account::WaitingSmallBodies | Account::WaitingLargeBodies => terms(256 * KIB, 2, WRITE_BYTES_MAX),
            // It has room for all bodies that have been let in.
            Account::WaitingProposals => terms(512 * KIB, 2, WRITE_BYTES_MAX),
            // A slow client can hold a response while the data grows, so these get the least.
            Account::LargeReads => terms(1536 * KIB, 4, usize::MAX),
            Account::ReadResponses => terms(1536 * KIB, 8, usize::MAX),
            Account::WriteResponses => terms(MIB, 8, usize::MAX),
            // One stalled watcher of the largest value must leave room for the others.
            Account::Events => terms(3 * MIB, 8, usize::MAX),
        }
    }

    /// Returns what `free` memory adds to the minimum, up to the copies of the largest ordinary write.
    fn guaranteed(self, free: u64) -> u64 {
        match self {
            // A larger part would get the writes of a nearly full member rejected.
            Account::Raft => (free / 8).min(COPIES_PER_ENTRY * COVERED_WRITE_BYTES),
            Account::Copies => (free / 4).min(COPIES_PER_WRITE * COVERED_WRITE_BYTES),
            _ => 0,
        }
    }

    /// Whether a request is rejected if it finds no room. etcd's clients do not retry it.
    fn rejects(self) -> bool {
        use Account::{WaitingLargeBodies, WaitingProposals, WaitingSmallBodies};
        matches!(self, WaitingSmallBodies | WaitingLargeBodies | WaitingProposals)
    }

    /// Whether the memory is allocated before it is counted, so that a measurement includes it.
    fn is_measured(self) -> bool {
        use Account::{Events, LargeReads, ReadResponses, WriteResponses};
        self.rejects() || matches!(self, LargeReads | ReadResponses | WriteResponses | Events)
    }
}

/// Returns the copies of writes that fit in an otherwise unused pool of `free` bytes.
pub fn reservable(free: u64) -> u64 {
    free - Account::Raft.guaranteed(free) + UNCHARGED_BYTES as u64
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Balance {
    minimum: usize,
    /// The memory of permits.
    pub held: usize,
    /// The memory that counts until measurements include it.
    pub charged: usize,
}

impl Balance {
    pub fn used(self) -> usize {
        self.held + self.charged
    }
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Ledger {
    /// The part of the pool that is no account's minimum.
    shared: usize,
    pub balances: [Balance; Account::ALL.len()],
}

impl Default for Ledger {
    /// Returns the ledger of a process that has not been measured.
    fn default() -> Ledger {
        let mut ledger = Ledger { shared: 0, balances: <_>::default() };
        ledger.resize(u64::MAX, Duration::ZERO);
        ledger
    }
}

impl Ledger {
    /// Adapts the pool to the memory that is `free` now, `elapsed` after the last measurement.
    pub fn resize(&mut self, free: u64, elapsed: Duration) {
        let free = free.min(isize::MAX as u64 / 2); // leaves room for sums
        let kept = 1.0 - elapsed.div_duration_f64(COPY_TIME).min(1.0);
        self.shared = free as usize;
        for (account, balance) in Account::ALL.into_iter().zip(&mut self.balances) {
            let guaranteed = account.guaranteed(free) as usize;
            balance.minimum = account.terms().floor + guaranteed;
            self.shared -= guaranteed;
            if account.is_measured() {
                self.shared += balance.held.saturating_sub(balance.minimum);
            }
            balance.charged = match account {
                Account::Raft | Account::Copies => (balance.charged as f64 * kept) as usize,
                // One read can exceed the account many times over, so the next has to wait longer.
                Account::Streams => {
                    let share = balance.minimum + free as usize / account.terms().divisor;
                    balance.charged.saturating_sub(share)
                }
                _ => 0,
            };
        }
    }

    /// Returns the most that an account may use while the others keep what they have.
    pub fn ceiling(&self, account: Account) -> usize {
        // Charges end within moments, so they may delay a request, but not get it rejected.
        let used =
            |balance: &Balance| if account.rejects() { balance.held } else { balance.used() };
        let borrowed = |balance: &Balance| used(balance).saturating_sub(balance.minimum);
        let (own, terms) = (&self.balances[account as usize], account.terms());
        let by_others = self.balances.iter().map(borrowed).sum::<usize>() - borrowed(own);
        (own.minimum + self.shared.saturating_sub(by_others) / terms.divisor).min(terms.max)
    }

    /// Returns how much more an account may use.
    pub fn room(&self, account: Account) -> usize {
        self.ceiling(account).saturating_sub(self.balances[account as usize].used())
    }
}

#[cfg(test)]
mod tests {
    use callboard_common::capacity::usable;
    use proptest::prelude::*;

    use super::*;

    fn floors() -> usize {
        Account::ALL.iter().map(|account| account.terms().floor).sum()
    }

    #[test]
    fn the_floors_fit_in_the_smallest_recommended_member() {
        assert!(usable(256 << 20) + floors() as u64 <= 256 << 20);
        assert!(Account::ALL.iter().enumerate().all(|(at, account)| *account as usize == at));
    }

    #[test]
    fn copies_count_until_measurements_can_include_them() {
        let mut ledger = Ledger::default();
        ledger.balances.iter_mut().for_each(|balance| balance.charged = 80);
        ledger.resize(100 << 20, COPY_TIME / 2);
        let charged = |account| ledger.balances[account as usize].charged;
        assert_eq!([Account::Raft, Account::Copies, Account::LongSends].map(charged), [40, 40, 0]);
    }

    #[test]
    fn a_burst_of_streams_is_paid_off_over_several_measurements() {
        let mut ledger = Ledger::default();
        ledger.balances[Account::Streams as usize].charged = 80 * KIB;
        let rooms = [(); 3].map(|()| {
            ledger.resize(0, Duration::ZERO);
            ledger.room(Account::Streams) / KIB
        });
        assert_eq!(rooms, [0, 16, 32]);
    }

    #[test]
    fn copies_do_not_take_the_room_of_waiting_writes() {
        let mut ledger = Ledger::default();
        ledger.resize(40 << 20, Duration::ZERO);
        let before = ledger.room(Account::WaitingProposals);
        ledger.balances[Account::Copies as usize].charged = ledger.room(Account::Copies);
        assert_eq!(
            [Account::WaitingProposals, Account::LargeBodies].map(|it| ledger.room(it)),
            [before, MIB]
        );
    }

    proptest! {
        /// Each step makes an account take a part of its room, or release everything.
        #[test]
        fn the_accounts_fit_in_the_pool_and_keep_their_minimums(
            free in prop_oneof![0..64 * MIB, 0..4096 * MIB],
            steps in prop::collection::vec((0..Account::ALL.len(), 0..=4_usize), 1..200),
        ) {
            let mut ledger = Ledger::default();
            ledger.resize(free as u64, Duration::ZERO);
            prop_assert_eq!(ledger.ceiling(Account::Copies) as u64, reservable(free as u64));
            for (at, quarters) in steps {
                let held = ledger.balances[at].held + ledger.room(Account::ALL[at]) / 4 * quarters;
                ledger.balances[at].held = if quarters == 0 { 0 } else { held };
                // Even if all accounts now take their minimums.
                let total = ledger.balances.iter().map(|it| it.used().max(it.minimum));
                prop_assert!(total.sum::<usize>() <= free + floors());
                prop_assert!(ledger.ceiling(Account::Raft) >= (free / 8).min(6 * MIB));
                prop_assert!(ledger.ceiling(Account::Copies) >= (free / 4).min(16 * MIB));
                prop_assert!(Account::ALL.iter().all(|it| ledger.ceiling(*it) >= it.terms().floor));
            }
        }
    }
}
