//! Accepts HTTP Basic authentication in place of a token, as `/kv` does.

use crate::{
    audit_log::{AuditEvent, AuditedOperation},
    http::v3::error::RpcError,
    service::{ApiContext, auth::PasswordError, caller::RequestContext},
};

/// Authenticates a caller that has sent a password.
///
/// A wrong password remains an invalid token, as in etcd. It may be meant for a proxy, so it must
/// not fail the requests that need no user.
pub(super) async fn check(api: &ApiContext, caller: &mut RequestContext) -> Result<(), RpcError> {
    let Some(token) = caller.token.clone() else { return Ok(()) };
    let Some((user, _)) = token.login().filter(|_| api.published.state.load().auth().enabled())
    else {
        return Ok(());
    };
    let (remote, confirm) = (caller.remote.map(|it| it.ip()), api.confirmation_for(caller));
    match api.verify_login(remote, &token, confirm).await {
        Ok(user) => (caller.token, caller.authenticated) = (None, user),
        Err(PasswordError::Wrong | PasswordError::NoPassword) => {}
        Err(error) => {
            let error = RpcError::from(error);
            // The request does not reach the RPC table, which records all other rejections.
            if let Some(log) = api.monitoring.audit.as_ref().filter(|_| error.is_rejection()) {
                let operation = AuditedOperation::of("authenticate").details("name", user);
                let result = &format!("{:?}", error.code());
                log.record(&AuditEvent { result, ..caller.audit_event(&operation) });
            }
            return Err(error);
        }
    }
    Ok(())
}
