//! `/v2/auth/…`: users, roles and authentication status, with etcd-compatible responses.
//!
//! Users and roles are shared between v2 and v3. Changes are validated at apply time
//! ([`crate::storage::mvcc::auth`]). As in etcd, reads return this member's applied state.

mod encode;
mod errors;

use std::collections::BTreeSet;

use actix_web::{
    HttpRequest,
    http::{
        Method, StatusCode,
        header::{self, HeaderValue},
    },
    web::{self, ServiceConfig},
};
use serde::{Deserialize, de::DeserializeOwned};

use self::{
    encode::{push_list, push_permissions, push_role, push_strings, push_user},
    errors::error_row,
};
use super::{
    error::V2Error,
    headers::set_cluster_id,
    members::{unauthorized, unavailable},
};
use crate::{
    command::{
        AuthChange, AuthInfo, Command, PasswordHash, V2AuthChange, V2Permissions, V2RolePut,
        V2UserPut, V3Command, V3Op,
    },
    http::{
        body::{BodyError, RequestBody},
        json,
        response::{self, ApiResponse},
        routing::{Api, path_tail},
    },
    service::{
        ApiContext,
        access::Confirm,
        auth::{HashError, guest},
        v2_access::Credentials,
    },
    storage::{
        apply::Applied,
        mvcc::auth::{AuthError, AuthState, ROOT, Role, V2AuthOutcome, keys_of_pattern, patterns},
        v3::{V3Applied, V3Error, V3Outcome},
    },
};

/// The resource addressed by a path under `/v2/auth/`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AuthResource {
    Enable,
    Users,
    User(String),
    Roles,
    Role(String),
}

impl AuthResource {
    /// Returns `None` for an unknown route, or an error for a path that etcd rejects as invalid.
    fn from_path(path: &[u8]) -> Option<Result<AuthResource, V2AuthHttpError>> {
        let rest = path.strip_prefix(b"/")?;
        if rest == b"enable" {
            return Some(Ok(AuthResource::Enable));
        }
        let mut parts = rest.splitn(2, |&byte| byte == b'/');
        let (kind, name) = (parts.next()?, parts.next().unwrap_or_default());
        let (all, one): (AuthResource, fn(String) -> AuthResource) = match kind {
            b"users" => (AuthResource::Users, AuthResource::User),
            b"roles" => (AuthResource::Roles, AuthResource::Role),
            _ => return None,
        };
        let name = name.strip_suffix(b"/").unwrap_or(name);
        Some(match std::str::from_utf8(name) {
            Ok("") => Ok(all),
            Ok(name) if !name.contains('/') => Ok(one(name.to_owned())),
            _ => Err(V2AuthHttpError::bad("Invalid path")),
        })
    }

    fn methods(&self) -> &'static str {
        match self {
            AuthResource::Users | AuthResource::Roles => "GET",
            AuthResource::Enable | AuthResource::User(_) | AuthResource::Role(_) => {
                "GET,PUT,DELETE"
            }
        }
    }
}

/// The status and message of an error response.
#[derive(Clone, Debug, PartialEq, Eq)]
struct V2AuthHttpError {
    status: StatusCode,
    text: String,
}

impl V2AuthHttpError {
    fn new(status: StatusCode, text: impl Into<String>) -> V2AuthHttpError {
        V2AuthHttpError { status, text: text.into() }
    }

    fn bad(text: impl Into<String>) -> V2AuthHttpError {
        V2AuthHttpError::new(StatusCode::BAD_REQUEST, text)
    }

    fn to_response(&self) -> ApiResponse {
        let mut response = response::message(self.status, self.text.as_bytes());
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// The path prefix of this API.
pub const SCOPE: &str = "/v2/auth";

pub fn routes(config: &mut ServiceConfig) {
    config.service(web::scope(SCOPE).default_service(web::to(handle)));
}

async fn handle(
    api: Api,
    request: HttpRequest,
    credentials: Credentials,
    body: RequestBody,
) -> ApiResponse {
    if let Err(error) = api.require_data() {
        return unavailable(error);
    }
    let resource = match AuthResource::from_path(&path_tail(&request)) {
        None => return response::not_found(),
        Some(Err(error)) => return error.to_response(),
        Some(Ok(resource)) => resource,
    };
    let method = request.method();
    if !resource.methods().split(',').any(|allowed| allowed == method.as_str()) {
        return response::method_not_allowed(Some(resource.methods()));
    }
    let is_public = resource == AuthResource::Enable && method == Method::GET;
    // The body may be slow to arrive, so authorize the client only after reading it.
    let body = body.read(api.settings.max_request_bytes, None).await;
    let authorized = if is_public { Ok(None) } else { credentials.authorize_root(&api).await };
    let caller = match authorized {
        Ok(caller) => caller,
        Err(error) => return unauthorized(error),
    };
    let result = if method == Method::GET {
        read(&api, &resource)
    } else {
        change(&api, caller, resource, method, body).await
    };
    let mut response = result.unwrap_or_else(|error| error.to_response());
    set_cluster_id(&mut response, &api);
    response
}

fn read(api: &ApiContext, resource: &AuthResource) -> Result<ApiResponse, V2AuthHttpError> {
    let state = api.published.state.load();
    let auth = state.auth();
    let mut body = Vec::new();
    match resource {
        AuthResource::Enable => {
            body.extend_from_slice(format!("{{\"enabled\":{}}}", auth.enabled()).as_bytes());
        }
        AuthResource::Users => {
            body.extend_from_slice(br#"{"users":"#);
            push_list(&mut body, auth.users(), |out, (name, user)| {
                // As in etcd, a missing role is omitted here, but is an error when getting a single
                // user.
                push_user(
                    out,
                    auth,
                    name,
                    user.roles.iter().filter(|role| role_exists(auth, role)),
                );
            });
            body.push(b'}');
        }
        AuthResource::User(name) => {
            let missing = || not_found(format!("auth: User {name} does not exist."));
            let user = auth.users().get(name).ok_or_else(missing)?;
            if let Some(role) = user.roles.iter().find(|role| !role_exists(auth, role)) {
                return Err(not_found(format!("auth: Role {role} does not exist.")));
            }
            push_user(&mut body, auth, name, user.roles.iter());
        }
        AuthResource::Roles => {
            let mut names: BTreeSet<&str> = auth.roles().keys().map(String::as_str).collect();
            names.insert(ROOT);
            body.extend_from_slice(br#"{"roles":"#);
            push_list(&mut body, names, |out, name| push_role(out, auth, name));
            body.push(b'}');
        }
        AuthResource::Role(name) => {
            if !role_exists(auth, name) {
                return Err(not_found(format!("auth: Role {name} does not exist.")));
            }
            push_role(&mut body, auth, name);
        }
    }
    body.push(b'\n');
    Ok(response::json(StatusCode::OK, body))
}

fn not_found(text: String) -> V2AuthHttpError {
    V2AuthHttpError::new(StatusCode::NOT_FOUND, text)
}

fn role_exists(auth: &AuthState, role: &str) -> bool {
    role == ROOT || auth.roles().contains_key(role)
}

#[derive(Deserialize)]
struct UserBody {
    #[serde(default)]
    user: Option<String>,
    #[serde(default)]
    password: Option<String>,
    #[serde(default)]
    roles: Option<Vec<String>>,
    #[serde(default)]
    grant: Option<Vec<String>>,
    #[serde(default)]
    revoke: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct RoleBody {
    #[serde(default)]
    role: Option<String>,
    #[serde(default)]
    permissions: Option<PermissionsBody>,
    #[serde(default)]
    grant: Option<PermissionsBody>,
    #[serde(default)]
    revoke: Option<PermissionsBody>,
}

#[derive(Default, Deserialize)]
struct PermissionsBody {
    #[serde(default)]
    kv: Option<KvBody>,
}

#[derive(Default, Deserialize)]
struct KvBody {
    #[serde(default)]
    read: Option<Vec<String>>,
    #[serde(default)]
    write: Option<Vec<String>>,
}

/// Parses the first JSON value of a body, and ignores the rest like Go's decoder.
fn parse<T: DeserializeOwned>(
    body: Result<bytes::Bytes, BodyError>,
) -> Result<Option<T>, V2AuthHttpError> {
    let invalid = || V2AuthHttpError::bad("Invalid JSON in request body.");
    let body = body.map_err(|_| invalid())?;
    let first = serde_json::Deserializer::from_slice(&body).into_iter::<Option<T>>().next();
    first.and_then(Result::ok).ok_or_else(invalid)
}

async fn change(
    api: &ApiContext,
    caller: Option<AuthInfo>,
    resource: AuthResource,
    method: &Method,
    body: Result<bytes::Bytes, BodyError>,
) -> Result<ApiResponse, V2AuthHttpError> {
    let deletes = method == Method::DELETE;
    match resource {
        AuthResource::Enable if deletes => apply_change(api, caller, V2AuthChange::Disable).await,
        AuthResource::Enable => {
            let protected = guest::protect_existing_keys(api).await;
            protected.map_err(|error| proposal_error(&error.into()))?;
            apply_change(api, caller, V2AuthChange::Enable).await
        }
        AuthResource::User(name) if deletes => {
            apply_change(api, caller, V2AuthChange::DeleteUser { name }).await
        }
        AuthResource::Role(name) if deletes => {
            apply_change(api, caller, V2AuthChange::DeleteRole { name }).await
        }
        AuthResource::User(name) => put_user(api, caller, name, parse(body)?).await,
        AuthResource::Role(name) => put_role(api, caller, name, parse(body)?).await,
        AuthResource::Users | AuthResource::Roles => unreachable!("these resources are read-only"),
    }
}

async fn apply_change(
    api: &ApiContext,
    caller: Option<AuthInfo>,
    change: V2AuthChange,
) -> Result<ApiResponse, V2AuthHttpError> {
    apply(api, caller, change).await?;
    Ok(response::json(StatusCode::OK, bytes::Bytes::new()))
}

async fn put_user(
    api: &ApiContext,
    caller: Option<AuthInfo>,
    name: String,
    body: Option<UserBody>,
) -> Result<ApiResponse, V2AuthHttpError> {
    let no_user = UserBody { user: None, password: None, roles: None, grant: None, revoke: None };
    let UserBody { user, password, roles, grant, revoke } = body.unwrap_or(no_user);
    if user.as_deref() != Some(&name[..]) {
        return Err(V2AuthHttpError::bad("User JSON name does not match the name in the URL"));
    }
    let requested_roles = roles.clone(); // null and [] differ, as in etcd
    let roles = roles.unwrap_or_default();
    let (grant, revoke) = (grant.unwrap_or_default(), revoke.unwrap_or_default());
    let updates = !grant.is_empty() || !revoke.is_empty();
    if updates && !roles.is_empty() {
        return Err(V2AuthHttpError::bad("User JSON contains both roles and grant/revoke"));
    }
    let password_hash = hash_password(api, &name, password.unwrap_or_default()).await?;
    let has_roles = !roles.is_empty();
    let put = V2UserPut { name: name.clone(), password_hash, roles, grant, revoke };
    let mut out = br#"{"user":"#.to_vec();
    json::push_string(&mut out, name.as_bytes());
    out.extend_from_slice(br#","roles":"#);
    let response = apply(api, caller, V2AuthChange::PutUser(put)).await?;
    let status = if let V2AuthOutcome::UserUpdated(roles) = response {
        push_strings(&mut out, Some(roles.iter()));
        StatusCode::OK
    } else {
        let mut requested_roles = requested_roles;
        if name == ROOT && !requested_roles.iter().flatten().any(|role| role == ROOT) {
            requested_roles.get_or_insert_default().push(ROOT.to_owned());
        }
        push_strings(&mut out, requested_roles.as_ref().map(|roles| roles.iter()));
        if has_roles { StatusCode::OK } else { StatusCode::CREATED } // the same odd statuses as etcd
    };
    out.extend_from_slice(b"}\n");
    Ok(response::json(status, out))
}

/// Hashes a password. An empty one means no password.
async fn hash_password(
    api: &ApiContext,
    user: &str,
    password: String,
) -> Result<Option<PasswordHash>, V2AuthHttpError> {
    if password.is_empty() {
        return Ok(None);
    }
    _ = api.wait_for_auth_state(Confirm::IfPossible).await; // the proposal reports a lost quorum
    let current = api.published.state.load().auth().password_hash(user).cloned();
    api.authenticator.rehash(password, current).await.map(Some).map_err(|error| match error {
        HashError::TooLong => V2AuthHttpError::bad(format!("auth: {error}")),
        HashError::TooMany | HashError::Stopping => {
            V2AuthHttpError::new(StatusCode::SERVICE_UNAVAILABLE, format!("etcdserver: {error}"))
        }
    })
}

async fn put_role(
    api: &ApiContext,
    caller: Option<AuthInfo>,
    name: String,
    body: Option<RoleBody>,
) -> Result<ApiResponse, V2AuthHttpError> {
    let no_role = RoleBody { role: None, permissions: None, grant: None, revoke: None };
    let RoleBody { role, permissions, grant, revoke } = body.unwrap_or(no_role);
    if role.as_deref() != Some(&name[..]) {
        return Err(V2AuthHttpError::bad("Role JSON name does not match the name in the URL"));
    }
    let kv = |body: Option<PermissionsBody>| body.unwrap_or_default().kv.unwrap_or_default();
    let (permissions, grant, revoke) = (kv(permissions), kv(grant), kv(revoke));
    let put = V2RolePut {
        name: name.clone(),
        permissions: parse_patterns(&permissions)?,
        grant: parse_patterns(&grant)?,
        revoke: parse_patterns(&revoke)?,
    };
    let updates = !put.grant.is_empty() || !put.revoke.is_empty();
    if updates && !put.permissions.is_empty() && name != ROOT {
        return Err(V2AuthHttpError::bad("Role JSON contains both permissions and grant/revoke"));
    }
    let mut out = Vec::new();
    let response = if guest::is_already_closed(api, &put).await {
        V2AuthOutcome::RoleUpdated(Role::default())
    } else {
        apply(api, caller, V2AuthChange::PutRole(put)).await?
    };
    let status = if let V2AuthOutcome::RoleUpdated(role) = response {
        push_permissions(&mut out, &name, patterns(&role).map(Some));
        StatusCode::OK
    } else {
        push_permissions(&mut out, &name, [permissions.read, permissions.write]);
        StatusCode::CREATED
    };
    out.push(b'\n');
    Ok(response::json(status, out))
}

fn parse_patterns(kv: &KvBody) -> Result<V2Permissions, V2AuthHttpError> {
    let keys = |patterns: &Option<Vec<String>>| {
        let patterns = patterns.iter().flatten();
        let keys = patterns.map(|pattern| keys_of_pattern(pattern));
        // etcd accepts an empty pattern and then crashes when it is used.
        keys.collect::<Option<Vec<_>>>()
            .ok_or_else(|| V2AuthHttpError::bad("auth: Empty key pattern"))
    };
    Ok(V2Permissions { read: keys(&kv.read)?, write: keys(&kv.write)? })
}

/// Proposes a change, and returns its outcome.
async fn apply(
    api: &ApiContext,
    caller: Option<AuthInfo>,
    change: V2AuthChange,
) -> Result<V2AuthOutcome, V2AuthHttpError> {
    let enables = change == V2AuthChange::Enable;
    let op = V3Op::Auth(AuthChange::V2(change.clone()));
    let applied = api.propose(Command::V3(V3Command { caller, op })).await;
    match applied.map_err(|error| proposal_error(&error.into()))? {
        Applied::V3(V3Applied { result: Ok(V3Outcome::V2Auth(answer)), .. }) => {
            if enables {
                tracing::warn!(
                    "authentication enabled: v2 clients without credentials have the permissions of the guest role"
                );
                guest::delete_records(api).await;
            }
            Ok(answer)
        }
        Applied::V3(V3Applied { result: Err(error), .. }) => Err(apply_error(&change, error)),
        other => unreachable!("an auth command was applied as {other:?}"),
    }
}

/// Returns the response for a change that was not proposed or whose outcome is unknown. For most
/// errors, etcd reports only "Internal Server Error".
fn proposal_error(error: &V2Error) -> V2AuthHttpError {
    let status = error.row().2;
    if status == StatusCode::SERVICE_UNAVAILABLE {
        return V2AuthHttpError::new(status, error.to_string());
    }
    V2AuthHttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")
}

fn apply_error(change: &V2AuthChange, error: V3Error) -> V2AuthHttpError {
    match error {
        V3Error::Auth(AuthError::V2(error)) => {
            let (status, text) = error_row(change, error);
            V2AuthHttpError::new(status, format!("auth: {text}"))
        }
        V3Error::AuthOldRevision
        | V3Error::PermissionDenied
        | V3Error::Auth(AuthError::UserEmpty) => {
            let error = V2Error::Unauthorized; // users or roles changed before it was applied
            V2AuthHttpError::new(error.row().2, error.to_string())
        }
        V3Error::Auth(_)
        | V3Error::Tracking(_)
        | V3Error::Trial(_)
        | V3Error::KeyNotFound
        | V3Error::LeaseNotFound
        | V3Error::LeaseExists
        | V3Error::Compacted
        | V3Error::FutureRevision
        | V3Error::NoSpace
        | V3Error::TxnReadsTooMuch
        | V3Error::Corrupt => {
            V2AuthHttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths() {
        let user = |name: &str| Some(Ok(AuthResource::User(name.to_owned())));
        let invalid = || Some(Err(V2AuthHttpError::bad("Invalid path")));
        for (path, expected) in [
            ("enable", Some(Ok(AuthResource::Enable))),
            ("enable/", None),
            ("users", Some(Ok(AuthResource::Users))),
            ("users/", Some(Ok(AuthResource::Users))),
            ("users/bob", user("bob")),
            ("users/bob/", user("bob")),
            ("users/a b", user("a b")),
            ("users/a/b", invalid()),
            ("roles", Some(Ok(AuthResource::Roles))),
            ("roles/r", Some(Ok(AuthResource::Role("r".to_owned())))),
            ("roles/r/x/y", invalid()),
            ("", None),
            ("nothing", None),
            ("usersx", None),
        ] {
            assert_eq!(AuthResource::from_path(format!("/{path}").as_bytes()), expected, "{path}");
        }
        assert_eq!(AuthResource::from_path(b"/users/\xff"), invalid());
    }

    #[test]
    fn bodies() {
        let parsed = |body: &'static str| {
            let user = parse::<UserBody>(Ok(bytes::Bytes::from_static(body.as_bytes())));
            user.map(|user| user.and_then(|user| user.user)).map_err(|error| error.text)
        };
        let invalid = || Err("Invalid JSON in request body.".to_owned());
        for (body, expected) in [
            (r#"{"user":"a","x":1}"#, Ok(Some("a".to_owned()))),
            (r#"{"user":"a","roles":null} trailing"#, Ok(Some("a".to_owned()))),
            ("null", Ok(None)),
            ("{}", Ok(None)),
            ("", invalid()),
            ("[", invalid()),
            (r#"{"user":1}"#, invalid()),
            (r#"{"user":"a","roles":"r"}"#, invalid()),
        ] {
            assert_eq!(parsed(body), expected, "{body}");
        }
        assert_eq!(parse::<UserBody>(Err(BodyError::TooLarge)).err().unwrap().status, 400);
        let nested: String = "[".repeat(100_000);
        assert!(parse::<UserBody>(Ok(bytes::Bytes::from(nested))).is_err());
    }
}
