//! Explains why a server does not respond and how to fix it.

use super::{Problem, RepairStep, Severity};
use crate::{
    cluster::EndpointState,
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    tls::{RejectionReason, TlsFailure},
};

/// The remedy for a connection error.
pub struct Remedy {
    explanation: &'static str,
    command: &'static str,
}

/// Returns the remedy for a failure, unless the server is down or the network is unreachable.
pub fn remedy(failure: &EndpointFailure) -> Option<Remedy> {
    let (explanation, command) = match failure.kind {
        EndpointFailureKind::NoData => (
            "The cluster has no leader, or the leader cannot reach this member's peer URL",
            "status --endpoints ANOTHER-MEMBER",
        ),
        EndpointFailureKind::ServerIsPlaintext => {
            ("The server does not use TLS", "status --endpoints http://ADDRESS:2379")
        }
        EndpointFailureKind::ServerExpectsTls | EndpointFailureKind::NotHttp2 => {
            ("The server uses TLS, or is not a member", "status --endpoints https://ADDRESS:2379")
        }
        EndpointFailureKind::Tls(TlsFailure::Rejected { reason, is_from_setup }) => {
            return Some(rejection_remedy(reason, is_from_setup));
        }
        EndpointFailureKind::Tls(TlsFailure::CertificateRequired) => {
            ("The server requires a client certificate", "status --cert FILE --key FILE")
        }
        EndpointFailureKind::Tls(
            TlsFailure::AccessDenied | TlsFailure::NoApplicationProtocol | TlsFailure::OtherAlert,
        ) => (
            "The server rejected this client's certificate. See the server log for the reason",
            "status --cert FILE --key FILE",
        ),
        _ => return None,
    };
    Some(Remedy { explanation, command })
}

/// Returns the remedy for a server's certificate that this client has rejected.
fn rejection_remedy(reason: RejectionReason, is_from_setup: bool) -> Remedy {
    const NEW_CERTIFICATE: &str = "cert member --dir DIR --name NAME --host ADDRESS --force";
    let (explanation, command) = match (reason, is_from_setup) {
        (RejectionReason::Expired, true) => (
            "Renew the members' certificates from the workstation. If the CA has expired, run \
             `callboard setup replace-ca client` instead",
            "setup apply",
        ),
        (RejectionReason::WrongHost, true) => (
            "On the workstation, first add the name to `names = [...]` in cluster.toml",
            "setup apply",
        ),
        (_, true) => (
            "Specify the cluster's current CA, and check this machine's clock. If the member has \
             outdated files, run `callboard setup apply` on the workstation",
            "status --cacert FILE",
        ),
        (RejectionReason::Expired, false) => {
            ("Renew the server's certificate. DIR is the CA directory", NEW_CERTIFICATE)
        }
        (RejectionReason::UnknownIssuer, false) => {
            ("Specify the CA that signed the server's certificate", "status --cacert FILE")
        }
        (_, false) => {
            ("The server needs a different certificate. DIR is the CA directory", NEW_CERTIFICATE)
        }
    };
    Remedy { explanation, command }
}

/// Returns the remedy for a failure at a URL that may well work with other certificates. A
/// certificate that lacks the URL's host is not such a failure.
pub fn certificate_remedy(failure: &EndpointFailure) -> Option<Remedy> {
    match failure.kind {
        EndpointFailureKind::Tls(TlsFailure::Rejected { reason, .. })
            if !matches!(reason, RejectionReason::Expired | RejectionReason::UnknownIssuer) =>
        {
            None
        }
        EndpointFailureKind::Tls(_) => remedy(failure),
        _ => None,
    }
}

impl Remedy {
    pub fn add_to(&self, mut problem: Problem, prefix: &str) -> Problem {
        // Certificate commands need no connection.
        let is_client = !["cert ", "setup "].iter().any(|it| self.command.starts_with(it));
        let command = format!("callboard {}", self.command);
        problem.steps.push(RepairStep { on: Vec::new(), command, is_client });
        problem.because(format!("{prefix}{}", self.explanation))
    }
}

/// The advice for members that are down. Only their logs show whether a restart can help.
pub const READ_LOG_FIRST: &str = "Read the log before a restart: if it repeats \"cannot apply a log \
    entry\", follow \"An entry crashes every member\" in troubleshooting.md instead";

/// Returns the problem to report when none of the user's endpoints responds.
pub fn no_member(endpoints: &[EndpointState]) -> Problem {
    let causes = endpoints.iter().map(|EndpointState { url, error }| match error {
        Some(error) => format!("{url}: {error}"),
        None => url.clone(),
    });
    let causes = causes.collect::<Vec<_>>().join("; ");
    let problem =
        Problem::new(Severity::Error, "majority", format!("no member is responding: {causes}"))
            .caused_by(endpoints.last().and_then(|endpoint| endpoint.error.as_ref()));
    let failures = || endpoints.iter().filter_map(|endpoint| endpoint.error.as_ref());
    let has = |kind| failures().any(|failure| failure.kind == kind);
    // Silence does not show whether a server is down.
    let is_silent = has(EndpointFailureKind::Unreachable) || has(EndpointFailureKind::NoResponse);
    match failures().find_map(remedy) {
        Some(remedy) => remedy.add_to(problem, ""),
        None if is_silent && !has(EndpointFailureKind::Refused) => problem
            .because(
                "Check the network and --endpoints. A member that is starting or waiting for its \
                 peers keeps its clients waiting too, and its log says why. At a site that may be cut \
                 off, pass its replica in --endpoints",
            )
            .on([], "journalctl -u callboard -u etcd -n 20"),
        None => problem
            .because(format!(
                "Check that a server is running at that address and that --endpoints is correct. \
                 {READ_LOG_FIRST}"
            ))
            .on([], "journalctl -u callboard -n 20  # if it runs as a service")
            .on([], "systemctl restart callboard  # if it runs as a service")
            .on([], "callboard serve FLAGS  # if it was started by hand, in the same directory"),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{find, tests::cluster},
        *,
    };
    use crate::cluster::Role;

    #[test]
    fn the_advice_depends_on_the_kinds_and_not_on_the_messages() {
        use EndpointFailureKind::{NoResponse, Refused, ServerExpectsTls, ServerIsPlaintext};
        for (kinds, advice) in [
            (&[Refused, ServerIsPlaintext][..], "The server does not use TLS"),
            (&[ServerExpectsTls], "The server uses TLS"),
            (&[NoResponse], "Check the network"),
            (&[NoResponse, Refused], "Check that a server is running"),
        ] {
            let endpoints = kinds.iter().map(|kind| EndpointState {
                url: "refused.example:2379".to_owned(),
                error: Some(kind.with_message("certificate required")),
            });
            let explanation = no_member(&endpoints.collect::<Vec<_>>()).explanation;
            assert!(explanation.starts_with(advice), "{kinds:?}: {explanation}");
        }
    }

    #[test]
    fn a_url_is_not_blamed_for_certificates_that_the_command_lacks() {
        let tls = EndpointFailureKind::Tls;
        let rejected = |reason| tls(TlsFailure::Rejected { reason, is_from_setup: false });
        for (kind, advice) in [
            (rejected(RejectionReason::UnknownIssuer), "--cacert"),
            (tls(TlsFailure::CertificateRequired), "--cert FILE"),
            (rejected(RejectionReason::WrongHost), "advertise-client-urls"),
            (EndpointFailureKind::Refused, "advertise-client-urls"),
        ] {
            for has_other_url in [true, false] {
                let mut state = cluster(&[]);
                let (member, url) = (&mut state.members[2], "https://10.0.0.9:2379".to_owned());
                if !has_other_url {
                    member.role = Role::Down;
                    member.endpoints.clear();
                }
                member
                    .endpoints
                    .push(EndpointState { url, error: Some(kind.with_message("failed")) });
                let problems = find(&state);
                let found = problems.iter().find(|problem| problem.check == "advertised-address");
                let steps = format!("{:?}", found.expect(advice).steps);
                let steps = steps.to_lowercase().replace('_', "-");
                assert!(steps.contains(&advice.to_lowercase()), "{steps}");
                assert_eq!(steps.contains("advertise"), advice.contains("advertise"), "{steps}");
            }
        }
    }
}
