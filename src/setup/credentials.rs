//! Creates a user in the directory and in the cluster, and never revives withdrawn credentials.

use callboard_client::{
    error::CommandError,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            AuthRoleListRequest, AuthStatusRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
            AuthUserListRequest, AuthenticateRequest,
        },
        server_error::ServerErrorKind,
    },
};

use super::{
    connection::Connection,
    console::{Console, listed},
    directory::{ClusterDir, DirectorySelector, Owner, Phase, Renewal, user_dir},
    member_files::Port,
    names::parse_name,
};
use crate::storage::mvcc::auth::{GUEST, ROOT};

/// The parameters of the commands that create a user.
pub struct NewUser {
    pub name: String,
    /// Whether a user that the cluster has lost gets the credentials in the directory.
    pub keeps_credentials: bool,
    /// The validity period of the certificate, if it is not the default.
    pub days: Option<u32>,
    pub directory: DirectorySelector,
}

/// A user that has its files, and may not be in the cluster yet.
pub(super) struct PreparedUser {
    pub name: String,
    pub dir: ClusterDir,
    pub root: Connection,
    /// Whether the user had its credentials before this command.
    pub is_repeated: bool,
    /// `None` for a user from a lost directory, who has kept an unknown password.
    password: Option<String>,
    warnings: Vec<String>,
}

impl PreparedUser {
    /// Writes the user's files. They come first, so that an interrupted run can be repeated.
    pub fn prepare(new: &NewUser, console: &mut Console<'_>) -> Result<PreparedUser, CommandError> {
        let name = parse_name(&new.name)?;
        if [ROOT, GUEST].contains(&name.as_str()) {
            let message = format!("the role {name} has a special meaning; choose another name");
            return Err(CommandError::input(message));
        }
        let mut dir = ClusterDir::find(&new.directory, console.environment)?;
        let root = Connection::new(&dir, ROOT, &dir.endpoints(console.environment))?;
        let exists = root.first_call(AuthUserListRequest {})?.users.contains(&name);
        let was_issued = dir.authority(Port::Client).has_issued_to(&Owner::User(name.clone()));
        let is_valid =
            exists || new.keeps_credentials || dir.state.unfinished_users.contains(&name);
        let (kept, has_files) = (dir.password(&name)?, dir.users()?.contains(&name));
        let is_repeated = is_valid && (kept.is_some() || (exists && has_files));
        let mut warnings = Vec::new();
        let password = if is_repeated {
            if let days @ Some(_) = new.days {
                dir.refresh_user(&name, Renewal::Now { days });
                dir.check(|subdir| subdir == user_dir(&name))?;
                warnings.push("Renewed its certificate because of --days.".to_owned());
            }
            kept
        } else {
            // The new credentials would get the permissions that go with the name.
            let has_role = root.call(AuthRoleListRequest {})?.roles.contains(&name);
            if exists || (has_role && !was_issued) {
                let kind = if exists { "user" } else { "role" };
                return Err(CommandError::failure(format!("the {kind} {name} already exists"))
                    .with_hint(format!(
                        "choose another name, or run `callboard {kind} delete {name}`"
                    )));
            }
            if new.keeps_credentials {
                return Err(CommandError::failure(format!(
                    "the directory has no credentials of {name} to keep"
                )));
            }
            // `user delete` leaves the role. A restore removes both, unless it is from after a
            // revocation.
            let is_deleted = has_role && !dir.state.revoked_passwords.contains_key(&name);
            if has_files && !is_deleted {
                let flag = if dir.state.uses_ssh { "" } else { " --no-ssh" };
                return Err(CommandError::failure(format!(
                    "the cluster has no user {name}, but {} has its credentials",
                    dir.files.shown(&user_dir(&name))
                ))
                .with_hint("after a restore, repeat the command with --keep-credentials")
                .with_hint(format!(
                    "to replace them, first run `callboard setup revoke {name}{flag}`"
                )));
            }
            if was_issued {
                warnings = withdraw_earlier(&mut dir, &name)?;
            }
            warnings.extend(has_role.then(|| {
                format!("The role has kept its permissions; see `callboard role get {name}`.")
            }));
            warnings.extend(dir.unrecorded_warning(Port::Client));
            dir.state.unfinished_users.insert(name.clone());
            Some(dir.write_user(&name, new.days)?)
        };
        if dir.state.phase < Phase::Founded || (was_issued && !is_repeated) {
            dir.state.phase = dir.state.phase.max(Phase::Founded);
            dir.refresh_members(&dir.members_with_files(), Renewal::IfNeeded);
        }
        dir.save(console)?;
        Ok(PreparedUser { name, dir, root, is_repeated, password, warnings })
    }

    /// Creates the user in the cluster, unless it exists, and grants it `role`.
    pub fn create(&mut self, role: &str, console: &mut Console<'_>) -> Result<(), CommandError> {
        if let (name, Some(password)) = (self.name.clone(), self.password.clone()) {
            unless_exists(self.root.call(AuthUserAddRequest {
                name,
                password,
                ..Default::default()
            }))?;
        }
        self.root
            .call(AuthUserGrantRoleRequest { user: self.name.clone(), role: role.to_owned() })?;
        self.dir.state.unfinished_users.remove(&self.name);
        self.dir.save(console)
    }

    /// Says where the credentials are, and what is wrong with them.
    pub fn print_credentials(&self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let (name, password) = (self.name.clone(), self.password.clone());
        let verb = if self.is_repeated { "Kept" } else { "Wrote" };
        let what = if password.is_some() { "certificate and password" } else { "certificate" };
        console.print(format!("{verb} its {what} in {}.", self.dir.files.shown(&user_dir(&name))));
        console.print_all(&self.warnings);
        if !self.root.call(AuthStatusRequest {})?.enabled {
            console.print("Warning: authentication is disabled; run `callboard auth enable`.");
        } else if let Some(password) = password.filter(|_| self.is_repeated)
            && self.root.call(AuthenticateRequest { name, password }).is_err()
        {
            console.print("Warning: the cluster no longer accepts that password.");
        }
        Ok(())
    }
}

/// Makes sure that the certificates of an earlier user do not log in as the new one of that name.
/// Returns warnings where `setup` cannot know that.
fn withdraw_earlier(dir: &mut ClusterDir, name: &str) -> Result<Vec<String>, CommandError> {
    let owner = Owner::User(name.to_owned());
    let is_newly_revoked =
        dir.revoke(&owner)? > 0 || dir.authority(Port::Client).revoked_until(&owner).is_none();
    if is_newly_revoked {
        dir.revoke_unrecorded(&owner)?;
    }
    let mut warnings = Vec::new();
    let error =
        CommandError::failure(format!("the earlier certificates of {name} would work again"));
    if !dir.state.uses_ssh {
        warnings.push(format!(
            "Warning: the earlier certificates of {name} are revoked, but work on any member that \
             does not have its current files. `callboard setup apply` installs them."
        ));
    } else if is_newly_revoked {
        return Err(error.with_hint(format!(
            "first run `callboard setup revoke {name}`, or after a restore, pass --keep-credentials"
        )));
    } else if !dir.state.awaiting_revocations.is_empty() {
        let members = listed(&dir.state.awaiting_revocations);
        return Err(error.with_hint(format!(
            "first run `callboard setup apply` to update {members}, or choose another name"
        )));
    }
    Ok(warnings)
}

pub(super) fn unless_exists<T>(response: Result<T, RpcError>) -> Result<(), RpcError> {
    match response {
        Err(error) if !error.is(ServerErrorKind::Exists) => Err(error),
        _ => Ok(()),
    }
}
