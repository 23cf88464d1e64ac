//! `--switch`: blocks writes to the source and brings the target to a state in which clients can
//! continue there. Everything that is slow or likely to fail is done before writes are blocked.

use std::{convert::Infallible, pin::pin, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::{
    accounts::Accounts,
    alignment::{self, PADDING_BATCH},
    cluster::WriteAccess,
    migration::{Migration, Stage},
    replication::replicate,
    users::{UserOptions, UserPlan},
};
use crate::{
    error::CommandError,
    rpc::{
        api::etcdserverpb::{AuthEnableRequest, AuthUserListRequest},
        client::Credentials,
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of revisions by which the target may lag when writes are blocked.
const LAG_MAX: i64 = 1000;
/// Passwords are compared again if catching up has taken longer than this.
const PLAN_AGE_MAX: Duration = Duration::from_secs(10);

/// A switchover in progress.
pub struct Switchover<'a> {
    /// The migration.
    pub migration: &'a Migration<'a>,
    /// How users are copied.
    pub user_options: &'a UserOptions,
    /// The users and roles that were copied last.
    pub users: UserPlan,
    /// How long the source may be blocked before the switchover is abandoned.
    pub timeout: Duration,
}

impl Switchover<'_> {
    /// Performs the switchover while polling `background`, which mirrors the leases. If this fails
    /// or is canceled, the source's `must_unblock` tells the caller whether to unblock it.
    pub async fn run(
        mut self,
        background: impl Future<Output = Result<Infallible, CommandError>>,
    ) -> Result<(), CommandError> {
        let migration @ Migration { context, source, target, .. } = self.migration;
        let mut replication = pin!(async {
            tokio::select! {
                result = background => match result? {},
                result = replicate(migration) => result?,
            }
            Err(CommandError::failure("another process has already completed the switch"))
        });
        tokio::select! {
            result = &mut replication => return result,
            result = self.prepare() => result?,
        }
        let limit = self.timeout;
        let cutover = async {
            let revision = tokio::select! {
                result = &mut replication => return result,
                result = self.cut_over() => result?,
            };
            self.finish(revision).await?;
            source.must_unblock.set(false);
            let name = target.name();
            context.note(format_args!(
                "{name} has all changes up to revision {revision}; point the clients at it"
            ));
            Ok(())
        };
        timeout(limit, cutover).await.unwrap_or_else(|_| {
            Err(CommandError::failure(format!("the switch did not complete within {limit:?}"))
                .with_hint("check that both clusters are healthy, or raise --switch-timeout"))
        })
    }

    /// Catches up, and checks that the target will be able to serve clients.
    async fn prepare(&mut self) -> Result<(), CommandError> {
        let Migration { target, status, leases, stage, .. } = self.migration;
        let started = Instant::now();
        self.catch_up().await?;
        target.unblock().await?;
        self.check_target().await?;
        if alignment::needs_padding(self.migration).await? {
            stage.set(Stage::Padding);
            until(|| status.revision.get() - status.target_revision.get() <= PADDING_BATCH).await;
        }
        if started.elapsed() > PLAN_AGE_MAX {
            self.copy_users().await?;
        }
        leases.renew_all().await;
        self.catch_up().await
    }

    async fn catch_up(&self) -> Result<(), CommandError> {
        let Migration { source, status, .. } = self.migration;
        while !status.is_following((source.revision().await? - LAG_MAX).max(1)) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Blocks the source and copies what is left. Returns the source's last revision.
    async fn cut_over(&mut self) -> Result<i64, CommandError> {
        let Migration { source, status, leases, stage, .. } = self.migration;
        stage.set(Stage::Blocked);
        source.must_unblock.set(true);
        source.set_read_only(true).await?;
        let revision = source.revision().await?;
        until(|| status.revision.get() >= revision).await;
        if Accounts::read(source).await?.as_ref() != self.users.accounts() {
            self.copy_users().await?;
        }
        leases.renew_all().await;
        stage.set(Stage::Aligning(revision));
        until(|| stage.get() == Stage::Aligned).await;
        Ok(revision)
    }

    async fn copy_users(&mut self) -> Result<(), CommandError> {
        let Migration { context, source, target, .. } = self.migration;
        self.users = UserPlan::make(context, source, target, self.user_options).await?;
        self.users.apply(context, target).await
    }

    /// Confirms that only the target accepts writes, and enables authentication if requested.
    async fn finish(&self, revision: i64) -> Result<(), CommandError> {
        let Migration { context, source, .. } = self.migration;
        self.check_target().await?;
        if source.accepts_writes().await? {
            let name = source.name();
            if source.is_blockable {
                let message = format!("{name} was unblocked by someone else during the switch");
                return Err(CommandError::failure(message));
            }
            if source.revision().await? != revision {
                let message = format!("clients are still writing to {name}");
                return Err(CommandError::failure(message)
                    .with_hint("etcd 3.2 cannot block writes; stop its clients first"));
            }
            context.note("warning: etcd 3.2 cannot block writes; keep its clients stopped");
        }
        if let Some(root) = self.users.root_login() {
            self.enable_auth(root.clone()).await?;
        }
        Ok(())
    }

    async fn enable_auth(&self, root: Credentials) -> Result<(), CommandError> {
        let Migration { context, target, .. } = self.migration;
        target.call_and_log_in(AuthEnableRequest {}, root).await?;
        context.note(format_args!("authentication is now enabled on {}", target.name()));
        target.call(AuthUserListRequest {}).await?;
        Ok(())
    }

    async fn check_target(&self) -> Result<(), CommandError> {
        let target = self.migration.target;
        if target.writes().await? == WriteAccess::Accepted {
            return Ok(());
        }
        let message = format!("cannot switch: {} has an active alarm", target.name());
        Err(CommandError::failure(message).with_hint("`callboard doctor` explains how to clear it"))
    }
}

async fn until(is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(POLL_INTERVAL).await;
    }
}
