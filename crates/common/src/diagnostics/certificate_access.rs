//! Reports a cluster that relies on client certificates alone.

use super::{Problem, Severity};
use crate::cluster::ClusterState;

/// Without authentication, a client certificate has no limits. This is only advice, because a
/// cluster with a single application, such as the Kubernetes API server, needs no users.
pub fn check(state: &ClusterState) -> Vec<Problem> {
    let has_tls = state.members.iter().any(|it| it.is_up() && it.endpoint().starts_with("https:"));
    if state.is_auth_enabled != Some(false) || !state.has_client_certificate || !has_tls {
        return Vec::new();
    }
    let message = "authentication is off, so every client certificate is an administrator";
    let problem = Problem::new(Severity::Advice, "certificate-access", message).because(
        "Before you enable it, give each application a role, and a user with the common name of its \
         certificate. Applications without one lose their access. See users.md",
    );
    vec![problem.client("user add root").client("auth enable")]
}
