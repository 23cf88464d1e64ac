//! Copies users and roles, and checks etcd's v2 store, on behalf of the engine.

use std::{
    cell::{Cell, RefCell},
    time::{Duration, Instant},
};

use callboard_client::{
    context::Context,
    rpc::api::{
        authpb::Permission,
        etcdserverpb::{
            AuthEnableRequest, AuthRoleGetRequest, AuthRoleListRequest, AuthUserListRequest,
            RangeRequest,
        },
    },
};

use crate::{
    accounts::{Accounts, GUEST},
    cluster::V3Cluster,
    connection::requires_certificate,
    engine::{AccountSync, comparison::Comparison, contract::Error},
    users::{UserOptions, UserPlan},
    verification::{Verification, is_auth_enabled},
};

/// Passwords are compared again if catching up has taken longer than this.
const PLAN_AGE_MAX: Duration = Duration::from_secs(10);

/// How long keys are copied on the basis of one check of who may read them.
pub const PROTECTION_AGE_MAX: Duration = Duration::from_millis(250);

/// What is known about the protection of the keys.
#[derive(Default)]
pub struct Protection {
    /// Once this is true, it is not checked again.
    is_source_protected: Cell<Option<bool>>,
    checked_at: Cell<Option<Instant>>,
}

/// The users and roles of one migration.
pub struct UserCopier<'a> {
    pub context: &'a Context,
    pub source: &'a V3Cluster<'a>,
    pub target: &'a V3Cluster<'a>,
    /// Whether keys that require a login may be copied to where they require none.
    pub allows_anonymous_access: bool,
    pub protection: Protection,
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
        self.protection.checked_at.set(Some(Instant::now()));
        if self.allows_anonymous_access || !self.is_source_protected().await? {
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
            "the keys of {source} require a login or a certificate, but {reason}\n\
             {remedy}\n\
             --allow-anonymous-access copies the keys anyway"
        )))
    }

    /// Whether the source requires a login, or a certificate that the target does not.
    async fn is_source_protected(&self) -> Result<bool, Error> {
        let known = &self.protection.is_source_protected;
        if known.get().is_none() {
            let needs_certificate = Box::pin(requires_certificate(self.source)).await
                && !Box::pin(requires_certificate(self.target)).await;
            known.set(Some(needs_certificate));
        }
        // etcd 3.4 logs a failed login for each further request.
        if known.get() == Some(false) {
            known.set(Some(is_auth_enabled(self.source).await?));
        }
        Ok(known.get() == Some(true))
    }

    /// Whether Callboard's role for anonymous v2 clients covers any of etcd's v3 keys.
    async fn has_keys_for_guests(&self) -> Result<bool, Error> {
        if self.source.is_callboard || !self.target.is_callboard {
            return Ok(false);
        }
        let roles = self.target.call(AuthRoleListRequest {}).await.unwrap_or_default().roles;
        if !roles.iter().any(|role| role == GUEST) {
            return Ok(false);
        }
        let guest = self.target.call(AuthRoleGetRequest { role: GUEST.to_owned() }).await?;
        for Permission { key, range_end, .. } in guest.perm {
            // etcd rejects the empty key.
            let key = if key.is_empty() { vec![0].into() } else { key };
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

    async fn check_protection(&self) -> Result<(), Error> {
        let checked_at = self.protection.checked_at.get();
        if checked_at.is_some_and(|at| at.elapsed() < PROTECTION_AGE_MAX) {
            return Ok(());
        }
        Box::pin(self.check_copies_are_protected()).await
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
