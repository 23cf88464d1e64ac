//! Copies users and roles, and checks etcd's v2 store, on behalf of the engine.

use std::{
    cell::{Cell, RefCell},
    time::{Duration, Instant},
};

use callboard_client::{
    context::Context,
    rpc::api::etcdserverpb::{AuthEnableRequest, AuthUserListRequest, RangeRequest},
};

use crate::{
    accounts::{Accounts, GUEST},
    cluster::V3Cluster,
    engine::{AccountSync, comparison::Comparison, contract::Error},
    users::{UserOptions, UserPlan},
    verification::{Verification, is_auth_enabled},
};

/// Passwords are compared again if catching up has taken longer than this.
const PLAN_AGE_MAX: Duration = Duration::from_secs(10);

/// The users and roles of one migration.
pub struct UserCopier<'a> {
    pub context: &'a Context,
    pub source: &'a V3Cluster<'a>,
    pub target: &'a V3Cluster<'a>,
    /// Whether keys that require a login may be copied to where they require none.
    pub allows_anonymous_access: bool,
    pub options: UserOptions,
    pub verification: Verification<'a>,
    /// The latest plan, and when it was made.
    pub plan: RefCell<(UserPlan, Instant)>,
    pub is_applied: Cell<bool>,
    /// Whether authentication must be enabled at the target before any key is copied.
    pub needs_early_auth: Cell<bool>,
}

impl UserCopier<'_> {
    /// Fails if anonymous clients could read the copies of keys that require a login.
    async fn check_copies_are_protected(&self) -> Result<(), Error> {
        if self.allows_anonymous_access || !is_auth_enabled(self.source).await? {
            return Ok(());
        }
        let (source, target) = (self.source.name(), self.target.name());
        let is_open = !is_auth_enabled(self.target).await?;
        let (reason, remedy) = if is_open && !self.options.enables_auth {
            let remedy = if self.options.is_switch && !self.options.is_reverse {
                "pass --enable-auth"
            } else {
                "add the user root there, run `callboard auth enable`, and log in to both clusters"
            };
            (format!("authentication is disabled in {target}"), remedy)
        } else if self.has_keys_for_guests().await? {
            let reason =
                format!("the role guest gives anonymous v2 clients access to them in {target}");
            (reason, "delete or restrict that role")
        } else {
            self.needs_early_auth.set(is_open);
            return Ok(());
        };
        Err(Error::Failed(format!(
            "the keys of {source} require a login, but {reason}\n\
             {remedy}\n\
             --allow-anonymous-access copies the keys anyway"
        )))
    }

    /// Whether Callboard's role for anonymous v2 clients covers any of etcd's v3 keys.
    async fn has_keys_for_guests(&self) -> Result<bool, Error> {
        if self.source.is_callboard || !self.target.is_callboard {
            return Ok(false);
        }
        let mut roles = Accounts::read(self.target).await?.unwrap_or_default().roles;
        for (key, range_end) in roles.remove(GUEST).unwrap_or_default().into_keys() {
            // etcd rejects the empty key.
            let key = if key.is_empty() { vec![0] } else { key };
            let (key, range_end) = (key.into(), range_end.into());
            let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
            if self.source.call(request).await?.count > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl AccountSync for UserCopier<'_> {
    async fn plan(&self) -> Result<(), Error> {
        Box::pin(self.check_copies_are_protected()).await?;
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
        if self.needs_early_auth.get() {
            self.activate().await?;
            self.needs_early_auth.set(false);
        }
        Ok(())
    }

    async fn compare(&self, comparison: &mut Comparison) -> Result<(), Error> {
        Box::pin(self.verification.complete(self.options.is_reverse, comparison)).await
    }

    async fn recheck(&self, is_switched: bool) -> Result<Comparison, Error> {
        let (verification, mut comparison) = (&self.verification, Comparison::default());
        // After a rollback, the source is Callboard, whose block also applies to the v2 API.
        if verification.leaves_v2_keys || (is_switched && self.options.is_reverse) {
            return Ok(comparison);
        }
        if is_switched && verification.v2_store.is_used().await? {
            return Box::pin(verification.uncopied_writes(true)).await;
        }
        let scope = verification.scope(self.options.is_reverse);
        Box::pin(verification.v2_store.compare(scope, &mut comparison)).await?;
        Ok(comparison)
    }

    async fn has_v2_store(&self) -> bool {
        !self.options.is_reverse && self.verification.v2_store.is_used().await == Ok(true)
    }

    async fn is_v2_key(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(!self.options.is_reverse && Box::pin(self.verification.v2_store.has(key)).await?)
    }

    async fn was_v2_key(&self, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        Ok(!self.options.is_reverse
            && Box::pin(self.verification.v2_store.had_recently(key, value)).await?)
    }

    async fn activate(&self) -> Result<(), Error> {
        let Some(root) = self.plan.borrow().0.root_login().cloned() else { return Ok(()) };
        if is_auth_enabled(self.target).await? {
            return Ok(());
        }
        self.target.call_and_log_in(AuthEnableRequest {}, root).await?;
        self.context.note(format_args!("authentication is now enabled on {}", self.target.name()));
        self.target.call(AuthUserListRequest {}).await?;
        Ok(())
    }
}
