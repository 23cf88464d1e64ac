//! Waits for the replies of actors, as the tasks of the server do, and makes an event of each.

use std::collections::BTreeMap;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use callboard::actors::mailbox::{MailboxError, ReplyReceiver};

use super::world::{Event, World};

/// Waits for one reply. Yields an event, and how many microseconds after the reply it happens.
type Task = Pin<Box<dyn Future<Output = (u64, Event)>>>;

/// The replies that are awaited.
#[derive(Default)]
pub struct Replies {
    tasks: BTreeMap<u64, Task>,
    next: u64,
    /// Tasks to poll, in the order in which they were woken.
    woken: Arc<Mutex<Vec<u64>>>,
}

struct TaskWaker {
    task: u64,
    woken: Arc<Mutex<Vec<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().unwrap_or_else(PoisonError::into_inner).push(self.task);
    }
}

impl World {
    /// Turns a reply into an event `delay` microseconds after it is sent. A stopped actor replies
    /// with an error.
    pub fn on_reply<T: 'static>(
        &mut self,
        reply: ReplyReceiver<T>,
        delay: u64,
        event: impl FnOnce(Result<T, MailboxError>) -> Event + 'static,
    ) {
        let task = self.replies.next;
        self.replies.next += 1;
        self.replies.tasks.insert(task, Box::pin(async move { (delay, event(reply.await)) }));
        Arc::new(TaskWaker { task, woken: Arc::clone(&self.replies.woken) }).wake();
    }

    /// Takes up the replies that were sent.
    pub fn take_replies(&mut self) {
        let woken =
            mem::take(&mut *self.replies.woken.lock().unwrap_or_else(PoisonError::into_inner));
        for id in woken {
            let Some(task) = self.replies.tasks.get_mut(&id) else { continue };
            let waker = Waker::from(Arc::new(TaskWaker {
                task: id,
                woken: Arc::clone(&self.replies.woken),
            }));
            if let Poll::Ready((delay, event)) =
                task.as_mut().poll(&mut Context::from_waker(&waker))
            {
                self.replies.tasks.remove(&id);
                self.after(delay, event);
            }
        }
    }
}

/// Returns a reply if it is there already.
pub fn try_reply<T>(reply: &mut ReplyReceiver<T>) -> Option<Result<T, MailboxError>> {
    match Pin::new(reply).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(reply) => Some(reply),
        Poll::Pending => None,
    }
}
