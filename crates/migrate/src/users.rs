//! Copies users and their passwords. A plan is made first, so that a switchover that would lock
//! clients out fails before anything has changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    local_data::PasswordHashes,
    rpc::{
        RpcError,
        api::{
            Rpc,
            authpb::UserAddOptions,
            callboardpb::ImportUserRequest,
            etcdserverpb::{
                AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
            },
        },
        client::Credentials,
    },
};
use tonic::Code;

use crate::{
    accounts::{Accounts, ROOT, copy_grants, copy_roles, repeatable},
    cluster::V3Cluster,
    passwords::{self, HashOrigin, Passwords},
    v2_cluster,
};

/// The options that control how users are copied.
pub struct UserOptions {
    /// The passwords from `--passwords`.
    pub given: Passwords,
    /// The file for generated passwords.
    pub generated_file: Option<PathBuf>,
    /// Whether clients are about to switch to the target.
    pub is_switch: bool,
    /// Whether the source is the new cluster.
    pub is_reverse: bool,
    /// Whether authentication will be enabled at the target.
    pub enables_auth: bool,
}

/// What happens to a user's password at the target.
#[derive(Clone, PartialEq, Eq)]
enum PasswordAction {
    /// The target already has the source's password.
    Keep,
    Set(String),
    /// It is set from this hash.
    Import(String),
    /// The user gets no password and can log in only with a client certificate, as at the source.
    Omit,
    /// It differs from the source's, but was set at the target deliberately.
    KeepLocal,
    /// It differs from the source's, which cannot be copied. A new user gets a random password.
    Unavailable,
}

/// The changes that give the target the source's users and roles.
#[derive(Clone, Default)]
pub struct UserPlan {
    /// The source's users and roles, or `None` if they cannot be read.
    accounts: Option<Accounts>,
    actions: BTreeMap<String, PasswordAction>,
    /// The users that must be deleted first, because `no_password` cannot be changed.
    recreated: BTreeSet<String>,
    /// The users that were copied from the source, and have since been deleted there.
    deleted: Vec<String>,
    /// The new credentials of this process, if the plan changes its own password at the target.
    next_login: Option<Credentials>,
    /// The credentials with which root can log in, if authentication is to be enabled.
    root_login: Option<Credentials>,
}

impl UserPlan {
    /// Compares the clusters without changing them. Fails if a switchover would lock clients out.
    pub async fn make(
        context: &Context,
        source: &V3Cluster<'_>,
        target: &V3Cluster<'_>,
        options: &UserOptions,
    ) -> Result<UserPlan, CommandError> {
        let accounts = Accounts::read_for(source, target).await?;
        let mut plan = UserPlan { accounts, ..UserPlan::default() };
        if plan.accounts.is_none() {
            let name = source.name();
            context
                .note(format_args!("skipping users and roles: only root can read them in {name}"));
        }
        let Accounts { users: wanted, roles_with_empty_ranges, .. } =
            plan.accounts.clone().unwrap_or_default();
        for role in roles_with_empty_ranges {
            context.note(format_args!("skipping permissions of role {role:?} that cover no keys"));
        }
        warn(context, "unknown users in --passwords", &missing_from(&wanted, options.given.keys()));
        let extra = if plan.accounts.is_some() && target.is_callboard {
            deletable_users(source, target, &wanted).await?
        } else {
            Vec::new()
        };
        if wanted.is_empty() && extra.is_empty() && !options.enables_auth {
            return Ok(plan);
        }
        let present = read_target(target).await?.users;
        let at_source = source_hashes(context, source, &wanted, options).await?;
        let at_target = if present.is_empty() {
            PasswordHashes::default()
        } else {
            passwords::hashes(context, target, None).await?
        };
        let mut known = options.given.clone();
        if let Some(path) = &options.generated_file {
            let needs_password = |name: &&String| {
                !options.given.contains_key(*name) && at_source.by_user.get(*name) != Some(&None)
            };
            let generated =
                passwords::generate_missing(path, wanted.keys().filter(needs_password))?;
            known = generated.into_iter().chain(known).collect();
        }
        // Only a hash from etcd proves that a user is a copy. The comparison reports the others.
        let is_copy = |name: &String| {
            let hash = at_target.by_user.get(name).and_then(Option::as_deref);
            hash.map(HashOrigin::of) == Some(HashOrigin::Etcd)
        };
        plan.deleted = extra.into_iter().filter(is_copy).collect();
        let can_import = can_import(target).await?;
        for name in wanted.keys() {
            let source_hash = at_source.by_user.get(name).and_then(Option::as_deref);
            let target_user = TargetUser::of(&at_target, name);
            let mut action = match known.get(name) {
                Some(password) => PasswordAction::Set(password.clone()),
                None => PasswordAction::choose(source_hash, target_user, can_import),
            };
            // Clients use the source, so its passwords are the current ones.
            if action == PasswordAction::KeepLocal && options.is_reverse {
                action = PasswordAction::choose(source_hash, TargetUser::Absent, can_import);
            }
            // The hash is etcd's own, so the password has not changed in Callboard. Each member of
            // etcd 3.4 has salted it differently.
            if action == PasswordAction::Unavailable
                && source.is_callboard
                && source_hash.map(HashOrigin::of) == Some(HashOrigin::Etcd)
                && matches!(target_user, TargetUser::WithHash(_))
            {
                action = PasswordAction::Keep;
            }
            if action.needs_recreation(target_user) && name == ROOT && at_target.is_auth_enabled {
                report_unchanged_root(context, target, options.is_switch)?;
                action = PasswordAction::Keep;
            } else if action.needs_recreation(target_user) {
                plan.recreated.insert(name.clone());
            }
            plan.actions.insert(name.clone(), action);
        }

        let logins = [target, source].map(|cluster| cluster.client().credentials().cloned());
        let given = known.into_iter().map(|(name, password)| Credentials { name, password });
        let candidates: Vec<Credentials> = logins.iter().flatten().cloned().chain(given).collect();
        if at_target.is_auth_enabled {
            plan.protect_login(logins[0].as_ref(), &at_target, &candidates);
        } else if options.enables_auth {
            let roles = wanted.get(ROOT).or(present.get(ROOT));
            plan.root_login = Some(plan.check_root(roles, &at_target, &candidates)?);
        }
        plan.report(context, source, target, options.is_switch)?;
        Ok(plan)
    }

    /// Returns the users and roles that the plan copies, or `None` if they cannot be read.
    pub fn accounts(&self) -> Option<&Accounts> {
        self.accounts.as_ref()
    }

    /// Returns root's credentials at the target if authentication is to be enabled.
    pub fn root_login(&self) -> Option<&Credentials> {
        self.root_login.as_ref()
    }

    /// Returns the credentials that will work for a user, if they are among `candidates`.
    fn future_login(
        &self,
        name: &str,
        at_target: &PasswordHashes,
        candidates: &[Credentials],
    ) -> Option<Credentials> {
        let hash = match self.actions.get(name) {
            Some(PasswordAction::Set(password)) => {
                return Some(Credentials { name: name.to_owned(), password: password.clone() });
            }
            Some(PasswordAction::Import(hash)) => hash,
            Some(PasswordAction::Omit) => return None,
            _ => at_target.by_user.get(name)?.as_ref()?,
        };
        let matches = |it: &&Credentials| {
            it.name == name && bcrypt::verify(&it.password, hash).unwrap_or(false)
        };
        candidates.iter().find(matches).cloned()
    }

    /// Ensures that this process, which uses `login`, does not lock itself out of the target.
    fn protect_login(
        &mut self,
        login: Option<&Credentials>,
        at_target: &PasswordHashes,
        candidates: &[Credentials],
    ) {
        let Some(Credentials { name, .. }) = login else { return };
        if let Some(PasswordAction::Set(_) | PasswordAction::Import(_) | PasswordAction::Omit) =
            self.actions.get(name)
        {
            self.next_login = self.future_login(name, at_target, candidates);
            if self.next_login.is_none() {
                self.actions.insert(name.clone(), PasswordAction::Unavailable);
                self.recreated.remove(name);
            }
        }
    }

    /// Returns the credentials of root, who has `roles`, or fails if nobody could log in as root.
    fn check_root(
        &self,
        roles: Option<&BTreeSet<String>>,
        at_target: &PasswordHashes,
        candidates: &[Credentials],
    ) -> Result<Credentials, CommandError> {
        let failure =
            |reason| CommandError::failure(format!("cannot enable authentication: {reason}"));
        if !roles.is_some_and(|roles| roles.contains(ROOT)) {
            return Err(failure("there is no user root with the role root")
                .with_hint("create it in the old cluster, or omit --enable-auth"));
        }
        self.future_login(ROOT, at_target, candidates).ok_or_else(|| {
            failure("no password was given with which root could log in to the new cluster")
                .with_hint("pass root's password with --user, or set one with --passwords")
                .with_hint(
                    "if root uses only a client certificate, switch without --enable-auth and then \
                     run `callboard auth enable`",
                )
        })
    }

    /// Reports the passwords that will differ. If `is_required`, one that cannot be copied is an
    /// error.
    fn report(
        &self,
        context: &Context,
        source: &V3Cluster<'_>,
        target: &V3Cluster<'_>,
        is_required: bool,
    ) -> Result<(), CommandError> {
        const HINT: &str = "set them with --passwords FILE or --new-passwords FILE";
        let users = |wanted: PasswordAction| -> Vec<&str> {
            let users = self.actions.iter().filter(|(_, action)| **action == wanted);
            users.map(|(name, _)| name.as_str()).collect()
        };
        let (source, target) = (source.name(), target.name());
        let message = format!("keeping passwords that were set in {target} and differ in {source}");
        warn(context, &message, &users(PasswordAction::KeepLocal));
        let unavailable = users(PasswordAction::Unavailable).join(", ");
        if unavailable.is_empty() {
            return Ok(());
        }
        let message = format!(
            "cannot copy the new or changed passwords of these users to {target}: {unavailable}"
        );
        if is_required {
            return Err(CommandError::failure(message).with_hint(HINT));
        }
        context.note(format_args!("warning: {message}\n  {HINT}"));
        Ok(())
    }

    /// Applies the plan. It can be applied again after a failure. The target's own users and roles
    /// are left unchanged.
    pub async fn apply(
        &self,
        context: &Context,
        target: &V3Cluster<'_>,
    ) -> Result<(), CommandError> {
        for name in &self.deleted {
            if read_target(target).await?.users.contains_key(name) {
                target.call(AuthUserDeleteRequest { name: name.clone() }).await?;
                context.note(format_args!("deleted the user {name}, as in the source"));
            }
        }
        let Some(wanted) = self.accounts.as_ref().filter(|it| **it != Accounts::default()) else {
            return Ok(());
        };
        let mut present = read_target(target).await?;
        copy_roles(target, wanted, &present).await?;
        let mut updated = Vec::new();
        for (name, roles) in &wanted.users {
            if self.recreated.contains(name) && present.users.remove(name).is_some() {
                target.call(AuthUserDeleteRequest { name: name.clone() }).await?;
            }
            let granted = present.users.remove(name);
            if granted.is_some() && matches!(self.actions[name], PasswordAction::Import(_)) {
                updated.push(name.as_str());
            }
            self.write_user(target, name, granted.is_some()).await?;
            copy_grants(target, name, roles, &granted.unwrap_or_default()).await?;
        }
        if !updated.is_empty() {
            context.note(format_args!("copied the changed passwords of: {}", updated.join(", ")));
        }
        Ok(())
    }

    async fn write_user(
        &self,
        target: &V3Cluster<'_>,
        user: &str,
        exists: bool,
    ) -> Result<(), CommandError> {
        let name = user.to_owned();
        let password = match (self.actions[user].clone(), exists) {
            (PasswordAction::Import(password_hash), _) => {
                let request = ImportUserRequest { name, password_hash };
                return Ok(self.change_password(target, user, request).await?);
            }
            (PasswordAction::Set(password), true) => {
                let request =
                    AuthUserChangePasswordRequest { name, password, ..Default::default() };
                return Ok(self.change_password(target, user, request).await?);
            }
            (_, true) => return Ok(()),
            (PasswordAction::Set(password), false) => Some(password),
            (PasswordAction::Omit, false) => None,
            // `user passwd` has no effect on a user that was created with `no_password`.
            (_, false) => Some(passwords::generate()?),
        };
        let options = Some(UserAddOptions { no_password: password.is_none() });
        let password = password.unwrap_or_default();
        let request = AuthUserAddRequest { name, password, options, ..Default::default() };
        Ok(repeatable(target.call(request).await)?)
    }

    async fn change_password(
        &self,
        target: &V3Cluster<'_>,
        user: &str,
        request: impl Rpc,
    ) -> Result<(), RpcError> {
        match self.next_login.clone().filter(|login| login.name == user) {
            Some(login) => target.call_and_log_in(request, login).await,
            None => target.call(request).await.map(drop),
        }
    }
}

/// The state of a user at the target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TargetUser<'a> {
    Absent,
    WithoutPassword,
    WithHash(&'a str),
}

impl<'a> TargetUser<'a> {
    fn of(hashes: &'a PasswordHashes, name: &str) -> TargetUser<'a> {
        match hashes.by_user.get(name) {
            None => TargetUser::Absent,
            Some(None) => TargetUser::WithoutPassword,
            Some(Some(hash)) => TargetUser::WithHash(hash),
        }
    }
}

impl PasswordAction {
    /// Chooses the action for a user whose password no option sets.
    fn choose(source_hash: Option<&str>, target: TargetUser<'_>, can_import: bool) -> Self {
        let is_local = |hash: &str| can_import && HashOrigin::of(hash) == HashOrigin::Local;
        match (source_hash, target) {
            (None, TargetUser::WithoutPassword) => PasswordAction::Keep,
            (Some(wanted), TargetUser::WithHash(hash)) if wanted == hash => PasswordAction::Keep,
            (_, TargetUser::WithHash(hash)) if is_local(hash) => PasswordAction::KeepLocal,
            (None, _) => PasswordAction::Omit,
            (Some(hash), _) if can_import => PasswordAction::Import(hash.to_owned()),
            (Some(_), _) => PasswordAction::Unavailable,
        }
    }

    fn needs_recreation(&self, target: TargetUser<'_>) -> bool {
        match target {
            TargetUser::Absent => false,
            TargetUser::WithoutPassword => {
                matches!(self, PasswordAction::Set(_) | PasswordAction::Import(_))
            }
            TargetUser::WithHash(_) => *self == PasswordAction::Omit,
        }
    }
}

/// Reports that root has a password in only one cluster. If `is_required`, that is an error.
fn report_unchanged_root(
    context: &Context,
    target: &V3Cluster<'_>,
    is_required: bool,
) -> Result<(), CommandError> {
    let message = format!(
        "root has a password in only one cluster, and cannot be recreated in {} while \
         authentication is enabled",
        target.name()
    );
    if is_required {
        return Err(CommandError::failure(message)
            .with_hint("if root has a password there, set it with --passwords FILE")
            .with_hint(
                "otherwise, disable authentication there, and create root again with a password",
            ));
    }
    context.note(format_args!("warning: {message}"));
    Ok(())
}

/// Returns the source's password hashes. They may be missing if the options set every password.
async fn source_hashes(
    context: &Context,
    source: &V3Cluster<'_>,
    users: &BTreeMap<String, BTreeSet<String>>,
    options: &UserOptions,
) -> Result<PasswordHashes, CommandError> {
    if users.keys().all(|name| options.given.contains_key(name)) {
        return Ok(PasswordHashes::default());
    }
    passwords::hashes(context, source, None)
        .await
        .map_err(|error| error.with_hint("no snapshot is needed if --passwords lists every user"))
}

/// Returns the users that only the target has, except root, this process's user and the source's v2
/// users. Returns none if the v2 users cannot be listed.
async fn deletable_users(
    source: &V3Cluster<'_>,
    target: &V3Cluster<'_>,
    wanted: &BTreeMap<String, BTreeSet<String>>,
) -> Result<Vec<String>, CommandError> {
    let login = target.client().credentials().map(|login| login.name.clone());
    let mut names: Vec<_> =
        Accounts::read(target).await?.unwrap_or_default().users.into_keys().collect();
    names.retain(|name| !wanted.contains_key(name) && name != ROOT && Some(name) != login.as_ref());
    if !names.is_empty() && !source.is_callboard {
        let client = v2_cluster::V2Cluster::new(source)?;
        match client.account_names().await {
            Some(v2_names) => names.retain(|name| !v2_names.contains(&("user", name.clone()))),
            None if client.auth_status().await == Some(false) => {}
            None => names.clear(),
        }
    }
    Ok(names)
}

async fn read_target(target: &V3Cluster<'_>) -> Result<Accounts, CommandError> {
    Accounts::read(target).await?.ok_or_else(|| {
        CommandError::failure(format!("only root can copy users and roles to {}", target.name()))
            .with_hint("log in as root: --user for the new cluster, --from-user for the old one")
    })
}

/// Whether a cluster supports `ImportUser`, which rejects an empty name.
async fn can_import(cluster: &V3Cluster<'_>) -> Result<bool, RpcError> {
    match cluster.call(ImportUserRequest::default()).await {
        Err(error) if error.code() == Some(Code::Unimplemented) => Ok(false),
        Err(RpcError::Rejected { .. }) | Ok(_) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns those `names` that are not in `users`.
fn missing_from<'a, T>(
    users: &BTreeMap<String, T>,
    names: impl Iterator<Item = &'a String>,
) -> Vec<&'a str> {
    names.filter(|name| !users.contains_key(*name)).map(String::as_str).collect()
}

fn warn(context: &Context, message: &str, users: &[&str]) {
    if !users.is_empty() {
        context.note(format_args!("warning: {message}: {}", users.join(", ")));
    }
}
