//! Explains why a server does not respond and how to fix it.

use super::{Problem, RepairStep, Severity};
use crate::cluster::EndpointState;
use crate::tls::SETUP_MEMBER_PREFIX;

/// The remedy for a connection error.
pub struct Remedy {
    /// A substring of the error message.
    error: &'static str,
    explanation: &'static str,
    command: &'static str,
}

/// Any other error means that the server is down or the network is unreachable.
const REMEDIES: [Remedy; 8] = [
    Remedy {
        error: EndpointState::NO_DATA,
        explanation: "The cluster has no leader, or the leader cannot reach this member's peer URL",
        command: "status --endpoints ANOTHER-MEMBER",
    },
    Remedy {
        error: " expired at ",
        explanation: "Renew the server's certificate. DIR is the CA directory",
        command: "cert member --dir DIR --name NAME --host ADDRESS --force",
    },
    Remedy {
        error: "certificate required",
        explanation: "The server requires a client certificate",
        command: "status --cert FILE --key FILE",
    },
    Remedy {
        error: "remote error: tls: ",
        explanation: "The server rejected this client's certificate. See the server log for the reason",
        command: "status --cert FILE --key FILE",
    },
    Remedy {
        error: "the issuer is not trusted",
        explanation: "Specify the CA that signed the server's certificate",
        command: "status --cacert FILE",
    },
    Remedy {
        error: "InvalidContentType",
        explanation: "The server does not use TLS",
        command: "status --endpoints http://ADDRESS:2379",
    },
    Remedy {
        error: "frame with invalid size",
        explanation: "The server uses TLS, or is not a member",
        command: "status --endpoints https://ADDRESS:2379",
    },
    Remedy {
        error: " was rejected: ",
        explanation: "The server needs a different certificate. DIR is the CA directory",
        command: "cert member --dir DIR --name NAME --host ADDRESS --force",
    },
];

/// The remedies that take precedence if the rejected certificate is from `callboard setup`.
const SETUP_REMEDIES: [Remedy; 3] = [
    Remedy {
        error: " expired at ",
        explanation: "Renew the members' certificates from the workstation. If the CA has expired, \
                      run `callboard setup replace-ca client` instead",
        command: "setup apply",
    },
    Remedy {
        error: "not valid for ",
        explanation: "On the workstation, first add the name to `names = [...]` in cluster.toml",
        command: "setup apply",
    },
    Remedy {
        error: " was rejected: ",
        explanation: "Specify the cluster's current CA, and check this machine's clock. If the member \
                      has outdated files, run `callboard setup apply` on the workstation",
        command: "status --cacert FILE",
    },
];

/// Returns the remedy for an error, unless the error means that the server is down.
pub fn remedy(error: &str) -> Option<&'static Remedy> {
    let is_from_setup = error.contains(&format!("certificate \"CN={SETUP_MEMBER_PREFIX}"));
    SETUP_REMEDIES
        .iter()
        .filter(|_| is_from_setup)
        .chain(&REMEDIES)
        .find(|remedy| error.contains(remedy.error))
}

/// Parts of the errors at a URL that may well work with other certificates. A certificate that lacks
/// the URL's host is not among them.
const CERTIFICATE_ERRORS: [&str; 4] =
    ["the issuer is not trusted", "certificate required", "remote error: tls: ", " expired at "];

/// Returns the remedy for an error that says nothing against the URL.
pub fn certificate_remedy(error: &str) -> Option<&'static Remedy> {
    remedy(error).filter(|_| CERTIFICATE_ERRORS.iter().any(|text| error.contains(text)))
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

/// Parts of the errors that do not show whether a server is down.
const SILENCES: [&str; 4] = ["timed out", " within ", "unreachable", "No route"];

/// Returns the problem to report when none of the user's endpoints responds.
pub fn no_member(endpoints: &[EndpointState]) -> Problem {
    let causes = endpoints.iter().map(|EndpointState { url, error }| match error {
        Some(error) => format!("{url}: {error}"),
        None => url.clone(),
    });
    let causes = causes.collect::<Vec<_>>().join("; ");
    let problem =
        Problem::new(Severity::Error, "majority", format!("no member is responding: {causes}"));
    match remedy(&causes) {
        Some(remedy) => remedy.add_to(problem, ""),
        None if SILENCES.iter().any(|text| causes.contains(text)) && !causes.contains("refused") => problem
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
    use super::super::{find, tests::cluster};
    use crate::cluster::{EndpointState, Role};

    #[test]
    fn a_url_is_not_blamed_for_certificates_that_the_command_lacks() {
        for (error, advice) in [
            ("the certificate was rejected: the issuer is not trusted", "--cacert"),
            ("remote error: tls: certificate required", "--cert FILE"),
            ("the certificate was rejected: not valid for 10.0.0.9", "advertise-client-urls"),
            ("Connection refused", "advertise-client-urls"),
        ] {
            for has_other_url in [true, false] {
                let mut state = cluster(&[]);
                let (member, url) = (&mut state.members[2], "https://10.0.0.9:2379".to_owned());
                if !has_other_url {
                    member.role = Role::Down;
                    member.endpoints.clear();
                }
                member.endpoints.push(EndpointState { url, error: Some(error.to_owned()) });
                let problems = find(&state);
                let found = problems.iter().find(|problem| problem.check == "advertised-address");
                let steps = format!("{:?}", found.expect(error).steps);
                let steps = steps.to_lowercase().replace('_', "-");
                assert!(steps.contains(&advice.to_lowercase()), "{steps}");
                assert_eq!(steps.contains("advertise"), advice.contains("advertise"), "{steps}");
            }
        }
    }
}
