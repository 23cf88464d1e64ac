//! Lets a thread start the calls that it has accepted before it reads further connections.
//!
//! Tasks run in the order in which they became ready, so a thread would parse the requests of all
//! its connections before the first one reached an actor.

use std::{
    cell::Cell,
    task::{Context, Poll},
};

use crate::actors::mailbox::send_batch::{SMALL_BATCH_LEN, has_backlog};

/// How often in a row a connection lets others go first. Without a limit, the polls would grow with
/// the square of the number of connections.
const DEFERRALS_MAX: u8 = 3;

thread_local! {
    /// The calls that this thread has accepted since it last started one.
    static UNSTARTED: Cell<usize> = const { Cell::new(0) };
}

/// Records that a call has a task, which must begin with [`call_started`].
pub fn call_accepted() {
    UNSTARTED.set(UNSTARTED.get() + 1);
}

/// Records that the thread has reached the calls that it has accepted.
pub fn call_started() {
    UNSTARTED.set(0);
}

/// Decides when one connection reads.
#[derive(Debug, Default)]
pub struct Intake {
    deferrals: u8,
}

impl Intake {
    /// Moves the task to the end of the run queue if a whole batch of calls has yet to start.
    pub fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        if UNSTARTED.get() >= SMALL_BATCH_LEN && self.deferrals < DEFERRALS_MAX && !has_backlog() {
            self.deferrals += 1;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.deferrals = 0;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::poll_fn, rc::Rc};

    use super::*;

    #[actix::test]
    async fn accepted_calls_start_before_further_connections_are_read() {
        let order = Rc::new(RefCell::new(String::new()));
        let connections = (0..6).map(|_| {
            let (order, mut intake) = (Rc::clone(&order), Intake::default());
            actix::spawn(async move {
                poll_fn(|cx| intake.poll_turn(cx)).await;
                order.borrow_mut().push('r');
                (0..SMALL_BATCH_LEN).for_each(|_| call_accepted());
                let call = actix::spawn(async move {
                    call_started();
                    order.borrow_mut().push('s');
                });
                call.await.unwrap();
            })
        });
        futures_util::future::join_all(connections).await;
        assert_eq!(order.take(), "rsrsrsrrrsss");
    }
}
