//! Connects an instance's engine to the tasks of its driver, which share one thread.

use std::{
    cell::{Cell, RefCell},
    future::pending,
    time::Duration,
};

use callboard_client::rpc::api::callboardpb::ConfirmRequest;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::engine::{Attempt, Condition, Effect, Engine, Input, Order, StoredAttempt};

/// The latest effect of one kind, until its task takes it.
pub struct Slot<T> {
    value: RefCell<Option<T>>,
    filled: Notify,
}

impl<T> Default for Slot<T> {
    fn default() -> Slot<T> {
        Slot { value: RefCell::new(None), filled: Notify::new() }
    }
}

impl<T> Slot<T> {
    fn put(&self, value: T) {
        self.value.replace(Some(value));
        self.filled.notify_one();
    }

    /// Returns the effect, if there is one.
    pub fn try_take(&self) -> Option<T> {
        self.value.take()
    }

    /// Waits for an effect. Cancel safe.
    pub async fn take(&self) -> T {
        loop {
            if let Some(value) = self.try_take() {
                return value;
            }
            self.filled.notified().await;
        }
    }

    fn is_empty(&self) -> bool {
        self.value.borrow().is_none()
    }
}

/// An engine, and the effects that wait for their tasks.
pub struct Link<C> {
    engine: RefCell<Engine<C>>,
    started: Instant,
    deadline_changes: Notify,
    orders: Slot<Order<C>>,
    pub(super) reads: Slot<i64>,
    pub(super) accepted: Slot<i64>,
    pub(super) reports: Slot<ConfirmRequest>,
    pub(super) queue: Slot<bool>,
    pub(super) records: Slot<Option<Attempt>>,
    pub(super) attempt_reads: Slot<()>,
    pub(super) removals: Slot<Vec<StoredAttempt>>,
    /// The watches have received all events up to this revision.
    pub(super) watched_until: Cell<i64>,
}

impl<C: Clone + PartialEq> Link<C> {
    pub(super) fn new((engine, effects): (Engine<C>, Vec<Effect<C>>)) -> Link<C> {
        let link = Link {
            engine: RefCell::new(engine),
            started: Instant::now(),
            deadline_changes: Notify::new(),
            orders: Slot::default(),
            reads: Slot::default(),
            accepted: Slot::default(),
            reports: Slot::default(),
            queue: Slot::default(),
            records: Slot::default(),
            attempt_reads: Slot::default(),
            removals: Slot::default(),
            watched_until: Cell::new(0),
        };
        link.distribute(effects);
        link
    }

    /// Waits for the target's next order. Cancel safe.
    pub async fn next_order(&self) -> Order<C> {
        self.orders.take().await
    }

    /// Reports the condition of the target. One that an order has overtaken is dropped.
    pub fn report(&self, condition: Condition) {
        if self.orders.is_empty()
            || matches!(condition, Condition::Stopping | Condition::Crashed(_))
        {
            self.handle(Input::Target(condition));
        }
    }

    /// Converts a time to the engine's clock.
    pub(super) fn time_of(&self, instant: Instant) -> Duration {
        instant - self.started
    }

    /// Passes an input to the engine, and its effects to their tasks.
    pub(super) fn handle(&self, input: Input<C>) {
        let effects = self.engine.borrow_mut().handle(self.started.elapsed(), input);
        self.distribute(effects);
        self.deadline_changes.notify_one();
    }

    fn distribute(&self, effects: Vec<Effect<C>>) {
        for effect in effects {
            match effect {
                Effect::Read { revision_min } => self.reads.put(revision_min),
                Effect::Order(order) => self.orders.put(order),
                Effect::Accept(revision) => self.accepted.put(revision),
                Effect::Report(report) => self.reports.put(report),
                Effect::Queue(is_queued) => self.queue.put(is_queued),
                Effect::Record(attempt) => self.records.put(attempt),
                Effect::ReadAttempts => self.attempt_reads.put(()),
                Effect::Remove(attempts) => self.removals.put(attempts),
            }
        }
    }

    /// Sends the engine its ticks.
    pub(super) async fn keep_time(&self) -> ! {
        loop {
            let deadline = self.engine.borrow().deadline();
            let due = async {
                let Some(deadline) = deadline else { return pending().await };
                sleep_until(self.started + deadline).await;
            };
            tokio::select! {
                () = due => self.handle(Input::Tick),
                () = self.deadline_changes.notified() => {}
            }
        }
    }

    /// Tells the engine that its last record is stored, unless it wants another one by now.
    pub(super) fn recorded(&self) {
        if self.records.is_empty() {
            self.handle(Input::Recorded);
        }
    }
}
