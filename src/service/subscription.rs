//! Watch subscriptions with the Store actor. Dropping a subscription cancels it, even if Store has
//! not responded yet.

use actix::Recipient;

use crate::actors::{
    mailbox::{ActorRequest, Mailbox, MailboxError, ReplyReceiver},
    store::{Cancel, SubscriptionId},
};

/// A subscription with Store, cancelled on drop.
pub struct Subscription {
    cancel: Recipient<Cancel>,
    id: Option<SubscriptionId>,
}

impl Subscription {
    /// Sends a subscribe request and waits for the response. The inner error comes from Store.
    pub async fn start<Q, E>(
        mailbox: &Mailbox<Q>,
        request: Q,
        cancel: &Recipient<Cancel>,
    ) -> Result<Result<Subscription, E>, MailboxError>
    where
        Q: ActorRequest<Response = Result<SubscriptionId, E>>,
    {
        let reply = mailbox.send(request)?;
        let mut pending = PendingSubscription { cancel, reply };
        let response = (&mut pending.reply).await?;
        Ok(response.map(|id| Subscription { cancel: cancel.clone(), id: Some(id) }))
    }

    /// Forgets the subscription without cancelling it, because Store has ended it.
    pub fn ended(mut self) {
        self.id = None;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            self.cancel.do_send(Cancel(id));
        }
    }
}

/// A subscription whose caller has not read the response yet. If it is dropped before Store
/// responds, Store detects this and cancels the subscription itself.
struct PendingSubscription<'a, E> {
    cancel: &'a Recipient<Cancel>,
    reply: ReplyReceiver<Result<SubscriptionId, E>>,
}

impl<E> Drop for PendingSubscription<'_, E> {
    fn drop(&mut self) {
        if let Some(Ok(id)) = self.reply.close() {
            self.cancel.do_send(Cancel(id));
        }
    }
}
