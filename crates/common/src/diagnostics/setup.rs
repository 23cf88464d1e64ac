//! The advice for a cluster from `callboard setup`. Its directory on the workstation describes the
//! members, so a change that bypasses the directory would not last.

use super::Problem;
use crate::cluster::{ClusterState, MemberState};

/// Returns the command that makes a change in `cluster.toml`.
fn edit(change: &str) -> String {
    format!("$EDITOR cluster.toml && callboard setup apply  # on the workstation: {change}")
}

/// Returns the command that sets an option for all members.
pub(super) fn set_option((option, value): (&str, &str)) -> String {
    edit(&match option.strip_prefix("mailbox-") {
        Some(key) => format!("set {key} to {value} under [options.mailbox]"),
        None => format!("set {option} to {value} under [options]"),
    })
}

/// Returns the command that changes the URL that a member advertises to clients.
pub(super) fn set_client_url(member: &MemberState, url: &str) -> String {
    edit(&format!("set advertise-client-urls to {url} under [members.{}.options]", member.label()))
}

/// Returns the command that adds a member.
pub(super) fn add_member(name: &str) -> String {
    format!("callboard setup member {name}=HOST && callboard setup apply  # on the workstation")
}

impl Problem {
    /// Adds the command that saves a member's own copy, which needs no quorum. A host from `setup`
    /// has no credentials for it.
    pub(super) fn save_snapshot(self, member: &MemberState, file: &str) -> Problem {
        let save = format!("snapshot save {file} --consistency=s");
        if member.is_from_setup() {
            self.client(format!("--endpoints {} {save}", member.endpoint()))
        } else {
            self.on([member], format!("callboard {save}"))
        }
    }

    /// Adds the commands that replace a member, in any kind of cluster.
    pub(super) fn replace_member(self, state: &ClusterState, name: &str) -> Problem {
        if state.is_from_setup() {
            self.client(format!("member remove {name}")).on([], add_member(name))
        } else {
            self.client(format!("member replace {name}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        diagnostics::tests::{cluster, described, stop},
        endpoint_failure::EndpointFailureKind,
        tls::{RejectionReason, TlsFailure},
    };

    const FROM_SETUP: &str =
        r#"callboard_tls_certificate_warn_after_seconds{of="peer",part="ca",source="setup"} 1"#;

    #[test]
    fn repairs_go_through_the_directory() {
        let wrong_name = EndpointFailureKind::Tls(TlsFailure::Rejected {
            reason: RejectionReason::WrongHost,
            is_from_setup: true,
        });
        let expiry = r#"callboard_tls_certificate_not_after_seconds{of="peer"} 1.8e9"#;
        let client = |name| {
            format!(r#"callboard_tls_client_certificate_not_after_seconds{{user="{name}"}} 1.8e9"#)
        };
        let cases: [(&str, Option<EndpointFailureKind>, &str); 6] = [
            ("callboard_cors_any_origin 1", None, "set cors to none under [options]"),
            (expiry, None, "; callboard setup replace-ca peer"),
            (&client("web"), None, "; callboard setup renew web"),
            (&client("a;b"), None, "; callboard setup renew USER"),
            (
                "",
                Some(EndpointFailureKind::Refused),
                "member remove n3; callboard setup member n3=HOST",
            ),
            ("", Some(wrong_name), "; callboard setup apply"),
        ];
        for (metric, error, expected) in cases {
            let mut state = cluster(&[FROM_SETUP, metric]);
            state.add_loaded_certificates();
            if let Some(error) = error {
                stop(&mut state.members[2]);
                state.members[2].endpoints[0].error = Some(error.with_message("failed"));
                state.members[0].metrics = crate::cluster::Metrics::default();
                state.members[1].metrics = crate::cluster::Metrics::parse(FROM_SETUP);
            }
            let problems = described(&state).join("\n");
            assert!(problems.contains(expected), "{expected}: {problems}");
        }
    }
}
