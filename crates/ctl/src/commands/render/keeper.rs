//! Writes the texts that `render` is ordered to, runs the reloads, and reports the condition of the file.

use std::{future::pending, rc::Rc, time::Duration};

use callboard_client::{
    context::Context,
    error::CommandError,
    system::{signals::StopSignal, supervisor},
};
use tokio::time::sleep;

use super::{
    USUAL_SIGNALS,
    reload::{FailedReload, Reload},
    shell::Shell,
    target::{NotReplaced, Target},
};
use crate::instance::{
    self, Link,
    engine::{Condition, KeysVersion, Order},
};

/// Keeps a file up to date.
pub struct FileKeeper<'a> {
    pub context: &'a Context,
    /// Whether the command exits after the first text.
    pub is_once: bool,
    pub shell: &'a Shell,
    pub target: Target<'a>,
    pub reload: Reload<'a>,
    /// Receives the signal that has ended the command.
    pub signal: &'a mut Option<StopSignal>,
}

impl instance::Target<Rc<str>> for FileKeeper<'_> {
    fn installed(&self) -> Option<Rc<str>> {
        // A file whose reload has never succeeded may have the rejected text.
        self.target.read().filter(|_| !self.reload.is_pending()).map(Rc::from)
    }

    async fn serve(mut self, link: &Link<Rc<str>>) -> Result<(), CommandError> {
        *self.signal = supervisor::until_signal(&USUAL_SIGNALS, Box::pin(self.keep(link))).await?;
        Ok(())
    }
}

impl FileKeeper<'_> {
    async fn keep(&mut self, link: &Link<Rc<str>>) -> Result<(), CommandError> {
        let (mut order, mut written, mut has_failed) = (Some(link.next_order().await), None, false);
        loop {
            match order.take() {
                // The keys have been unusable from the start, which the caller reports.
                Some(Order::Exit) => return Ok(()),
                Some(Order::Apply { content: text, version, fallback }) => {
                    if let Some(reason) = fallback {
                        self.context.note(format_args!("{reason}; using the last good values"));
                    }
                    let replaced = if self.target.is_outdated(&text, version) {
                        self.target.replace(&text, version, &mut self.reload).await
                    } else {
                        Ok(())
                    };
                    if replaced.is_ok() {
                        (written, has_failed) = (Some((text, version)), false);
                    }
                    if let Err(NotReplaced { error, retry_delay }) = replaced {
                        let reason = self.shell.with_errors(&error.message);
                        link.report(Condition::Refused { reason, retry_delay });
                        if written.is_none()
                            && *order.insert(link.next_order().await) == Order::Exit
                        {
                            return Err(error);
                        }
                        self.note_failure(error, retry_delay);
                    }
                }
                None => {}
            }
            if order.is_some() {
                continue;
            }
            let retry_delay =
                match self.rewrite(written.as_ref().filter(|_| has_failed), link).await {
                    None => self.reload_and_report(link).await?,
                    delay => delay,
                };
            has_failed = retry_delay.is_some();
            if self.is_once {
                return Ok(());
            }
            let retry = async {
                let Some(delay) = retry_delay else { return pending().await };
                sleep(delay).await;
            };
            tokio::select! {
                next = link.next_order() => order = Some(next),
                () = self.target.touched(), if retry_delay.is_none() => {}
                () = retry => {}
            }
        }
    }

    /// Writes a text again if its failed reload has changed the file, because the retry could otherwise
    /// succeed with the previous text. Returns when to retry that, if it has failed.
    async fn rewrite(
        &mut self,
        written: Option<&(Rc<str>, KeysVersion)>,
        link: &Link<Rc<str>>,
    ) -> Option<Duration> {
        let (text, version) = written.filter(|(text, it)| self.target.is_outdated(text, *it))?;
        let NotReplaced { error, retry_delay } =
            self.target.replace(text, *version, &mut self.reload).await.err()?;
        link.report(Condition::Failing(self.shell.with_errors(&error.message)));
        self.note_failure(error, retry_delay);
        Some(retry_delay)
    }

    /// Runs the reload if it is pending. Returns when to retry it, if it has failed.
    async fn reload_and_report(
        &mut self,
        link: &Link<Rc<str>>,
    ) -> Result<Option<Duration>, CommandError> {
        let Err(FailedReload { error, retry_delay, is_rejection }) =
            self.target.reload(&mut self.reload).await
        else {
            link.report(self.target.find_edit().map_or(Condition::Ready, Condition::Edited));
            return Ok(None);
        };
        if self.is_once {
            let hint = "the next run retries the reload, even if the file is unchanged";
            return Err(error.with_hint(hint));
        }
        let reason = self.shell.with_errors(&error.message);
        link.report(if is_rejection {
            Condition::Failing(reason)
        } else {
            Condition::Unready(reason)
        });
        self.note_failure(error, retry_delay);
        Ok(Some(retry_delay))
    }

    fn note_failure(&self, error: CommandError, retry_delay: Duration) {
        self.context.note_error(&error.with_hint(format!("retrying in {retry_delay:?}")));
    }
}
