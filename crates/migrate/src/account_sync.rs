//! Copies users and roles, and checks etcd's v2 store, on behalf of the engine.

use std::{
    cell::{Cell, RefCell},
    time::{Duration, Instant},
};

use callboard_client::{
    context::Context,
    rpc::api::etcdserverpb::{AuthEnableRequest, AuthUserListRequest},
};

use crate::{
    accounts::Accounts,
    cluster::V3Cluster,
    engine::{AccountSync, comparison::Comparison, contract::Error},
    users::{UserOptions, UserPlan},
    verification::Verification,
};

/// Passwords are compared again if catching up has taken longer than this.
const PLAN_AGE_MAX: Duration = Duration::from_secs(10);

/// The users and roles of one migration.
pub struct UserCopier<'a> {
    pub context: &'a Context,
    pub source: &'a V3Cluster<'a>,
    pub target: &'a V3Cluster<'a>,
    pub is_reverse: bool,
    pub options: UserOptions,
    pub verification: Verification<'a>,
    /// The latest plan, and when it was made.
    pub plan: RefCell<(UserPlan, Instant)>,
    pub is_applied: Cell<bool>,
}

impl AccountSync for UserCopier<'_> {
    async fn plan(&self) -> Result<(), Error> {
        let plan = UserPlan::make(self.context, self.source, self.target, &self.options);
        self.plan.replace((Box::pin(plan).await?, Instant::now()));
        self.is_applied.set(false);
        Ok(())
    }

    async fn copy(&self, checks_passwords: bool) -> Result<(), Error> {
        let (plan, made_at) = self.plan.borrow().clone();
        if (checks_passwords && made_at.elapsed() > PLAN_AGE_MAX)
            || Accounts::read_for(self.source, self.target).await?.as_ref() != plan.accounts()
        {
            self.plan().await?;
        }
        if !self.is_applied.get() {
            let plan = self.plan.borrow().0.clone();
            plan.apply(self.context, self.target).await?;
            self.is_applied.set(true);
        }
        Ok(())
    }

    async fn compare(&self, comparison: &mut Comparison) -> Result<(), Error> {
        Box::pin(self.verification.complete(self.is_reverse, comparison)).await
    }

    async fn recheck(&self, is_switched: bool) -> Result<Comparison, Error> {
        let (verification, mut comparison) = (&self.verification, Comparison::default());
        // After a rollback, the source is Callboard, whose block also applies to the v2 API.
        if verification.leaves_v2_keys || (is_switched && self.is_reverse) {
            return Ok(comparison);
        }
        if is_switched && verification.v2_store.is_used().await? {
            return Box::pin(verification.uncopied_writes(true)).await;
        }
        let scope = verification.scope(self.is_reverse);
        Box::pin(verification.v2_store.compare(scope, &mut comparison)).await?;
        Ok(comparison)
    }

    async fn is_v2_key(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(!self.is_reverse && Box::pin(self.verification.v2_store.has(key)).await?)
    }

    async fn was_v2_key(&self, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        Ok(!self.is_reverse
            && Box::pin(self.verification.v2_store.had_recently(key, value)).await?)
    }

    async fn activate(&self) -> Result<(), Error> {
        let Some(root) = self.plan.borrow().0.root_login().cloned() else { return Ok(()) };
        self.target.call_and_log_in(AuthEnableRequest {}, root).await?;
        self.context.note(format_args!("authentication is now enabled on {}", self.target.name()));
        self.target.call(AuthUserListRequest {}).await?;
        Ok(())
    }
}
