//! The warnings that etcdctl's client library logs to standard error. They are the only place where
//! etcdctl reveals why a connection failed.

use std::{
    io::{self, Write as _},
    sync::Once,
};

use super::RpcError;

/// Logs why each endpoint failed, if `error` is a timeout.
pub(super) fn warn_of_timeout(error: &RpcError) {
    if let RpcError::Timeout { attempts, .. } = error {
        for (endpoint, cause) in attempts {
            warn(endpoint, &format!("rpc error: code = DeadlineExceeded desc = {cause}"));
        }
    }
}

/// Logs, once, that the login failed because authentication is disabled.
pub(super) fn warn_of_ignored_credentials(error: &RpcError) {
    static ONCE: Once = Once::new();
    if let RpcError::Rejected { endpoint, code, message, .. } = error {
        ONCE.call_once(|| warn(endpoint, &format!("rpc error: code = {code:?} desc = {message}")));
    }
}

fn warn(target: &str, error: &str) {
    let [target, error] = [target, error].map(serde_json::Value::from);
    _ = writeln!(
        io::stderr(),
        "{{\"level\":\"warn\",\"ts\":\"{:.3}\",\"logger\":\"etcd-client\",\
         \"msg\":\"retrying of unary invoker failed\",\"target\":{target},\"error\":{error}}}",
        jiff::Timestamp::now()
    );
}
