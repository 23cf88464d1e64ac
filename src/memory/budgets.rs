//! The budgets of a member's requests, and their limits.

use std::sync::{Arc, Mutex, PoisonError};

use super::{
    budget::{Budget, QueueLimit},
    pool::Account,
    responses::ResponseBudget,
    status::MemoryStatus,
    table::MemoryTable,
};

/// The least memory for the responses to writes, however low `max-response-bytes` is.
const WRITE_RESPONSE_BYTES_MIN: usize = 1 << 20;

/// One budget for each kind of request, so that no kind delays another.
#[derive(Debug)]
pub struct Budgets {
    pub large_reads: Arc<Budget>,
    /// A request gets a permit from one of these two before its body is received.
    pub large_bodies: Arc<Budget>,
    pub small_bodies: Arc<Budget>,
    /// A request with many operations gets one here before it is decoded.
    pub operations: Arc<Budget>,
    /// A write then gets one here before it is proposed.
    pub proposals: Arc<Budget>,
    /// The responses to other than large reads.
    pub read_responses: ResponseBudget,
    pub write_responses: ResponseBudget,
    /// The responses of watches and long polls.
    pub events: Arc<ResponseBudget>,
    /// The memory of compacted versions that are still in use, beyond an eighth of the store.
    pub compacted_bytes_max: u64,
    settings: Mutex<Settings>,
}

#[derive(Clone, Copy, Debug)]
struct Settings {
    table: MemoryTable,
    large_reads_max: usize,
    /// `max-response-bytes`, which overrides the table.
    response_bytes: Option<usize>,
}

impl Budgets {
    /// Creates the budgets. `queued_reads` bounds the large reads that wait.
    pub fn new(
        memory: &MemoryStatus,
        table: MemoryTable,
        queued_reads: impl QueueLimit + 'static,
    ) -> Budgets {
        let from = |account| (Arc::clone(memory.pool()), account);
        let writes = |account: Option<Account>, waiting| {
            Budget::new(account.map(from), Some(Box::new(from(waiting))))
        };
        let budgets = Budgets {
            large_reads: Budget::new(Some(from(Account::LargeReads)), Some(Box::new(queued_reads))),
            large_bodies: writes(Some(Account::LargeBodies), Account::WaitingLargeBodies),
            small_bodies: writes(Some(Account::SmallBodies), Account::WaitingSmallBodies),
            operations: writes(Some(Account::Operations), Account::WaitingProposals),
            proposals: writes(None, Account::WaitingProposals), // they are charged as copies
            read_responses: ResponseBudget::new(from(Account::ReadResponses)),
            write_responses: ResponseBudget::new(from(Account::WriteResponses)),
            events: Arc::new(ResponseBudget::new(from(Account::Events))),
            compacted_bytes_max: table.compacted_versions as u64,
            settings: Mutex::new(Settings { table, large_reads_max: 1, response_bytes: None }),
        };
        budgets.resize(table);
        budgets
    }

    /// Applies `max-requests-large` and `max-response-bytes`.
    pub fn configure(&self, large_reads_max: usize, response_bytes: Option<usize>) {
        // More threads would only take the cores from other requests.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        self.change(|settings| {
            settings.large_reads_max = large_reads_max.min(cores);
            settings.response_bytes = response_bytes;
        });
    }

    /// Adapts the budgets to a measurement, and starts the requests for which the pool now has room.
    pub fn resize(&self, table: MemoryTable) {
        self.change(|settings| settings.table = table);
    }

    fn change(&self, change: impl FnOnce(&mut Settings)) {
        let mut settings = self.settings.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut settings);
        let Settings { table, large_reads_max, response_bytes } = *settings;
        self.proposals.set_limits(usize::MAX, table.proposals);
        // Further bodies would only wait for their proposals, and are cheaper in their sockets.
        self.large_bodies.set_limits(usize::MAX, 2 * table.proposals);
        self.small_bodies.set_limits(usize::MAX, 2 * table.proposals);
        self.operations.set_limits(usize::MAX, 2 * table.proposals);
        // Large reads get one half, and the others nearly that much, to allow for their reserves.
        let sixteenth = response_bytes.unwrap_or(table.responses) / 16;
        self.large_reads.set_limits(large_reads_max, 8 * sixteenth);
        self.read_responses.set_limit(3 * sixteenth);
        self.write_responses.set_limit(sixteenth.max(WRITE_RESPONSE_BYTES_MIN));
        self.events.set_limit(7 * (sixteenth / 2));
    }

    fn responses(&self) -> [&ResponseBudget; 3] {
        [&self.read_responses, &self.write_responses, &self.events]
    }

    /// Returns the memory of all responses that clients have not read yet.
    pub fn response_bytes(&self) -> usize {
        self.large_reads.bytes() + self.responses().map(ResponseBudget::bytes).iter().sum::<usize>()
    }

    /// Returns whether requests have to wait because clients have not read their responses.
    pub fn has_waiting_responses(&self) -> bool {
        self.responses().iter().any(|budget| budget.is_short())
            || self.large_reads.is_waiting_for_memory()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use proptest::prelude::*;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::{memory::engine::MemoryPolicy, types::ConnectionId};

    const MIB: usize = 1 << 20;

    proptest! {
        /// Clients of all kinds but one take what they can get, and never release it.
        #[test]
        fn no_kind_of_request_waits_for_another(
            free in 0..1000 * MIB,
            spared in 0..6_usize,
            requests in prop::collection::vec((0..6_usize, 0..50_u64, 5000..MIB), 0..2000),
        ) {
            let memory = MemoryStatus::default();
            let policy = MemoryPolicy { free_bytes: Some(free as u64), ..<_>::default() };
            memory.publish(policy, Duration::ZERO);
            let all = Budgets::new(&memory, MemoryTable::default(), Arc::new(Semaphore::new(9)));
            let take = |kind: usize, connection, bytes| {
                let connection = ConnectionId(connection);
                all.resize(MemoryTable::default());
                if let Some(budget) = all.responses().get(kind) {
                    return budget.has_room(connection, bytes).then(|| budget.hold(connection, bytes));
                }
                let budget = [&all.large_reads, &all.large_bodies, &all.small_bodies][kind - 3];
                let mut permit = budget.try_enter(connection, bytes)?;
                permit.finish(bytes);
                Some(permit)
            };
            let flood = requests.into_iter().filter(|(kind, ..)| *kind != spared);
            let _held: Vec<_> = flood.map(|(kind, from, bytes)| take(kind, from, bytes)).collect();

            // A budget can exceed its account by its reserve and one request.
            let held = all.response_bytes() + all.large_bodies.bytes() + all.small_bodies.bytes();
            prop_assert!(held <= free + 16 * MIB, "{held}");
            prop_assert!(take(spared, 0, MIB).is_some());
            prop_assert!(memory.admits_entries((free / 24).min(2 * MIB)));
            prop_assert!(memory.admits_proposals((free / 32).min(2 * MIB)));
            for account in [Account::ShortSends, Account::LongSends] {
                prop_assert!(memory.pool().charge(account, 4096).now_or_never().is_some());
            }
        }
    }
}
