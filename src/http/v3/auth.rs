//! The Auth service: users, roles and password login. Changes go through the Raft log like any
//! other write; the log contains only hashes of passwords and tokens, never the secrets.

use base64::{Engine as _, engine::general_purpose::STANDARD};

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    pb::{
        authpb,
        callboardpb::{RevokeTokenRequest, RevokeTokenResponse},
        etcdserverpb::{
            AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
            AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
            AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
            AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
            AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
            AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse,
            AuthUserChangePasswordRequest, AuthUserChangePasswordResponse, AuthUserDeleteRequest,
            AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
            AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest,
            AuthUserListResponse, AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse,
            AuthenticateRequest, AuthenticateResponse, ResponseHeader,
        },
    },
};
use crate::{
    command::{AuthChange, KeyRange, PasswordHash, Permission, V3Op},
    service::{
        access::Confirm,
        auth::{self, SimpleToken, Tokens, guest},
        caller::RequestContext,
        cluster_version,
        login::{self, LoginError},
    },
    storage::{
        mvcc::auth::{AuthError, AuthState, ROOT},
        v3::V3Error,
    },
};

/// Maximum number of login attempts when users or passwords change concurrently.
const LOGIN_TRIES: usize = 3;

const INVALID_HASH: RpcError =
    RpcError::new(Code::InvalidArgument, "callboard: the password hash is not a bcrypt hash");
const EMPTY_PASSWORD: RpcError = RpcError::new(
    Code::InvalidArgument,
    "the password is empty; specify one, or create the user with --no-password",
);
const UNRESTRICTED_GUEST: RpcError = RpcError::new(
    Code::FailedPrecondition,
    "the role guest would let v2 clients without credentials read and write all keys \
     under /; run `role delete guest` first, or use PUT /v2/auth/enable to keep that access",
);

impl RpcHandlers {
    /// Enables authentication, unless the `guest` role of an earlier v2 setup would defeat it.
    pub async fn auth_enable(
        &self,
        caller: &RequestContext,
        _request: AuthEnableRequest,
    ) -> Result<AuthEnableResponse, RpcError> {
        self.api.admin_read_index(caller).await?;
        if guest::is_leftover(&self.api) {
            return Err(UNRESTRICTED_GUEST);
        }
        let header = self.change_auth(caller, AuthChange::Enable).await?;
        guest::delete_records(&self.api).await;
        Ok(AuthEnableResponse { header })
    }

    /// Disables authentication, so that enabling it again returns to the current state.
    pub async fn auth_disable(
        &self,
        caller: &RequestContext,
        _request: AuthDisableRequest,
    ) -> Result<AuthDisableResponse, RpcError> {
        self.api.admin_read_index(caller).await?;
        let suspends_guest = guest::is_in_use(&self.api);
        let header = self.change_auth(caller, AuthChange::Disable).await?;
        if suspends_guest {
            guest::record_suspension(&self.api).await?;
        }
        Ok(AuthDisableResponse { header })
    }

    /// Returns whether authentication is enabled. Requires no permission, because any client can
    /// determine this anyway.
    pub async fn auth_status(
        &self,
        caller: &RequestContext,
        _request: AuthStatusRequest,
    ) -> Result<AuthStatusResponse, RpcError> {
        self.api.admin_read_index(caller).await?;
        let state = self.api.published.state.load();
        let (enabled, auth_revision) = (state.auth().enabled(), state.auth().revision());
        Ok(AuthStatusResponse { header: self.header_now(), enabled, auth_revision })
    }

    /// Checks a password and returns a token.
    pub async fn authenticate(
        &self,
        caller: &RequestContext,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, RpcError> {
        let require_enabled = || {
            let is_enabled = self.api.published.state.load().auth().enabled();
            if is_enabled { Ok(()) } else { Err(RpcError::AuthNotEnabled) }
        };
        let remote = caller.remote.map(|remote| remote.ip());
        for _ in 0..LOGIN_TRIES {
            self.api.confirm_denial(Confirm::IfPossible, require_enabled).await?;
            let (user, password) = (&request.name, &request.password);
            let confirm = self.api.confirmation_for(caller);
            let checked = self.api.verify_password(remote, user, password, confirm).await?;
            let auth_revision = checked.ok_or(RpcError::AuthNotEnabled)?.auth_revision;
            let token = match self.api.authenticator.tokens() {
                Tokens::Jwt(jwt) => auth::sign(jwt, user, auth_revision)
                    .map_err(|error| RpcError::with_text(Code::Unknown, error.to_string()))?,
                Tokens::Simple { .. } => {
                    match login::issue_token(&self.api, caller, user, auth_revision).await {
                        Ok(token) => token,
                        // The user changed after the check, so check the password again.
                        Err(LoginError::Rejected(V3Error::AuthOldRevision)) => continue,
                        Err(LoginError::Rejected(error)) => return Err(error.into()),
                        Err(LoginError::Failed(error)) => return Err(error.into()),
                    }
                }
            };
            return Ok(AuthenticateResponse { header: self.header_now(), token });
        }
        Err(RpcError::AuthOldRevision)
    }

    /// Revokes a simple token. Knowing the token is the only permission that a user needs.
    pub async fn revoke_token(
        &self,
        caller: &RequestContext,
        request: RevokeTokenRequest,
    ) -> Result<RevokeTokenResponse, RpcError> {
        self.api.require_user(caller, Confirm::Always).await?;
        let revoked = login::revoke_token(&self.api, &request.token).await?;
        Ok(RevokeTokenResponse { header: self.header_now(), revoked })
    }

    pub async fn user_add(
        &self,
        caller: &RequestContext,
        request: AuthUserAddRequest,
    ) -> Result<AuthUserAddResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        if request.name.is_empty() {
            return Err(AuthError::UserEmpty.into());
        }
        let no_password = request.options.is_some_and(|options| options.no_password);
        let password_hash = if no_password {
            None
        } else {
            let is_empty = request.password.is_empty() && request.hashed_password.is_empty();
            if is_empty && request.name == ROOT {
                return Err(EMPTY_PASSWORD); // nobody could log in to set a password
            }
            Some(self.hash_password(request.password, &request.hashed_password, None).await?)
        };
        let change = AuthChange::UserAdd { name: request.name, password_hash };
        Ok(AuthUserAddResponse { header: self.change_auth(caller, change).await? })
    }

    /// Returns a user's roles. Querying a user other than the caller requires the root role.
    pub async fn user_get(
        &self,
        caller: &RequestContext,
        request: AuthUserGetRequest,
    ) -> Result<AuthUserGetResponse, RpcError> {
        self.api.admin_read_index(caller).await?;
        if self.api.user_of(caller)?.is_none_or(|user| user != request.name) {
            self.api.authorize_root(caller)?;
        }
        let state = self.api.published.state.load();
        let user = state.auth().users().get(&request.name).ok_or(AuthError::UserNotFound)?;
        Ok(AuthUserGetResponse {
            header: self.header_now(),
            roles: user.roles.iter().cloned().collect(),
        })
    }

    pub async fn user_list(
        &self,
        caller: &RequestContext,
        _request: AuthUserListRequest,
    ) -> Result<AuthUserListResponse, RpcError> {
        self.api.admin_read_index(caller).await?;
        self.api.authorize_root(caller)?;
        let users = self.api.published.state.load().auth().users().keys().cloned().collect();
        Ok(AuthUserListResponse { header: self.header_now(), users })
    }

    pub async fn user_delete(
        &self,
        caller: &RequestContext,
        request: AuthUserDeleteRequest,
    ) -> Result<AuthUserDeleteResponse, RpcError> {
        let change = AuthChange::UserDelete { name: request.name };
        Ok(AuthUserDeleteResponse { header: self.change_auth(caller, change).await? })
    }

    /// Sets a password. The same password changes nothing, so the user's tokens stay valid: Patroni
    /// 4.0 does not log in again to renew its lease.
    pub async fn user_change_password(
        &self,
        caller: &RequestContext,
        request: AuthUserChangePasswordRequest,
    ) -> Result<AuthUserChangePasswordResponse, RpcError> {
        self.api.admin_read_index(caller).await?;
        self.api.authorize_root(caller)?;
        let current = self.api.published.state.load().auth().password_hash(&request.name).cloned();
        if current.is_some() && request.password.is_empty() && request.hashed_password.is_empty() {
            return Err(EMPTY_PASSWORD);
        }
        let password_hash =
            self.hash_password(request.password, &request.hashed_password, current.clone()).await?;
        if current.as_ref() == Some(&password_hash) {
            return Ok(AuthUserChangePasswordResponse { header: self.header_now() });
        }
        let change = AuthChange::UserChangePassword { name: request.name, password_hash };
        Ok(AuthUserChangePasswordResponse { header: self.change_auth(caller, change).await? })
    }

    pub async fn user_grant_role(
        &self,
        caller: &RequestContext,
        request: AuthUserGrantRoleRequest,
    ) -> Result<AuthUserGrantRoleResponse, RpcError> {
        let change = AuthChange::UserGrantRole { user: request.user, role: request.role };
        Ok(AuthUserGrantRoleResponse { header: self.change_auth(caller, change).await? })
    }

    pub async fn user_revoke_role(
        &self,
        caller: &RequestContext,
        request: AuthUserRevokeRoleRequest,
    ) -> Result<AuthUserRevokeRoleResponse, RpcError> {
        let change = AuthChange::UserRevokeRole { user: request.name, role: request.role };
        Ok(AuthUserRevokeRoleResponse { header: self.change_auth(caller, change).await? })
    }

    pub async fn role_add(
        &self,
        caller: &RequestContext,
        request: AuthRoleAddRequest,
    ) -> Result<AuthRoleAddResponse, RpcError> {
        let change = AuthChange::RoleAdd { name: request.name };
        Ok(AuthRoleAddResponse { header: self.change_auth(caller, change).await? })
    }

    /// Returns a role's permissions. Querying a role that the caller lacks requires the root role.
    pub async fn role_get(
        &self,
        caller: &RequestContext,
        request: AuthRoleGetRequest,
    ) -> Result<AuthRoleGetResponse, RpcError> {
        self.api.admin_read_index(caller).await?;
        let user = self.api.user_of(caller)?;
        let state = self.api.published.state.load();
        let auth = state.auth();
        let own = user.and_then(|user| auth.users().get(&user));
        if own.is_none_or(|user| !user.roles.contains(&request.role)) {
            self.api.authorize_root(caller)?;
        }
        let perm = permissions(auth, &request.role)?;
        Ok(AuthRoleGetResponse { header: self.header_now(), perm })
    }

    pub async fn role_list(
        &self,
        caller: &RequestContext,
        _request: AuthRoleListRequest,
    ) -> Result<AuthRoleListResponse, RpcError> {
        self.api.admin_read_index(caller).await?;
        self.api.authorize_root(caller)?;
        let roles = self.api.published.state.load().auth().roles().keys().cloned().collect();
        Ok(AuthRoleListResponse { header: self.header_now(), roles })
    }

    /// Deletes a role, and revokes it from all users.
    pub async fn role_delete(
        &self,
        caller: &RequestContext,
        request: AuthRoleDeleteRequest,
    ) -> Result<AuthRoleDeleteResponse, RpcError> {
        let change = AuthChange::RoleDelete { name: request.role };
        Ok(AuthRoleDeleteResponse { header: self.change_auth(caller, change).await? })
    }

    pub async fn role_grant_permission(
        &self,
        caller: &RequestContext,
        request: AuthRoleGrantPermissionRequest,
    ) -> Result<AuthRoleGrantPermissionResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        let permission = request.perm.ok_or(AuthError::PermissionNotGiven)?;
        let (read, write) = match authpb::permission::Type::try_from(permission.perm_type) {
            Ok(authpb::permission::Type::Read) => (true, false),
            Ok(authpb::permission::Type::Write) => (false, true),
            Ok(authpb::permission::Type::Readwrite) => (true, true),
            Err(_) => return Err(AuthError::InvalidManagement.into()),
        };
        let keys = KeyRange { key: permission.key, range_end: permission.range_end };
        let permission = Permission { keys, read, write };
        // At an earlier version, the grant would count as a v2 pattern.
        cluster_version::raise_to_minimum(&self.api).await?;
        let change = AuthChange::RoleGrantPermission { name: request.name, permission };
        Ok(AuthRoleGrantPermissionResponse { header: self.change_auth(caller, change).await? })
    }

    /// Revokes the permission for a key range from a role.
    pub async fn role_revoke_permission(
        &self,
        caller: &RequestContext,
        request: AuthRoleRevokePermissionRequest,
    ) -> Result<AuthRoleRevokePermissionResponse, RpcError> {
        let keys = KeyRange { key: request.key, range_end: request.range_end };
        let change = AuthChange::RoleRevokePermission { name: request.role, keys };
        Ok(AuthRoleRevokePermissionResponse { header: self.change_auth(caller, change).await? })
    }

    /// Proposes a change to users or roles. Returns the response header.
    async fn change_auth(
        &self,
        caller: &RequestContext,
        change: AuthChange,
    ) -> Result<Option<ResponseHeader>, RpcError> {
        let (revision, _) = self.change(caller, V3Op::Auth(change)).await?;
        Ok(self.header(revision))
    }

    /// Returns the hash to store for a request's password or, without one, its Base64-encoded hash.
    /// If both are empty, no known password matches the result.
    async fn hash_password(
        &self,
        password: String,
        encoded_hash: &str,
        current: Option<PasswordHash>,
    ) -> Result<PasswordHash, RpcError> {
        if !password.is_empty() {
            return Ok(self.api.authenticator.rehash(password, current).await?);
        }
        if encoded_hash.is_empty() {
            return Ok(self.api.authenticator.hash(SimpleToken::make_secret()).await?);
        }
        let hash = STANDARD.decode(encoded_hash).ok().and_then(|it| String::from_utf8(it).ok());
        parse_hash(hash.ok_or(INVALID_HASH)?)
    }
}

/// Validates a password hash from a client.
pub(super) fn parse_hash(hash: String) -> Result<PasswordHash, RpcError> {
    hash.parse::<bcrypt::HashParts>().map_err(|_| INVALID_HASH)?;
    Ok(PasswordHash(hash))
}

/// Returns a role's permissions in etcd's format. `root` has one permission covering all keys.
fn permissions(auth: &AuthState, role: &str) -> Result<Vec<authpb::Permission>, AuthError> {
    let role_state = auth.roles().get(role).ok_or(AuthError::RoleNotFound)?;
    if role == ROOT {
        return Ok(vec![authpb::Permission {
            perm_type: authpb::permission::Type::Readwrite.into(),
            key: bytes::Bytes::new(),
            range_end: bytes::Bytes::from_static(b"\0"),
        }]);
    }
    let permissions = role_state.permissions.iter().map(|held| {
        let kind = match (held.read, held.write) {
            (true, true) => authpb::permission::Type::Readwrite,
            (false, true) => authpb::permission::Type::Write,
            _ => authpb::permission::Type::Read,
        };
        authpb::Permission {
            perm_type: kind.into(),
            key: held.keys.key.clone(),
            range_end: held.keys.range_end.clone(),
        }
    });
    Ok(permissions.collect())
}
