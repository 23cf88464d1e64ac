//! Command errors and etcdctl-compatible exit statuses.

use std::{fmt, io};

use callboard_common::{endpoint_failure::EndpointFailure, tls::TlsError};
use tonic::Code;

use crate::rpc::{
    ClientConfigError, FailureKind, RpcError, advice,
    server_error::{ServerErrorKind, is_unknown_outcome},
};

/// The last line of the explanation of a denial.
pub const LOG_IN_HINT: &str = "\nuse --user to log in as a user who has this permission";

/// The exit status of a command. The numbers are etcdctl's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatus {
    /// The command failed.
    Error = 1,
    /// The connection options are invalid, or the login has failed. For etcdctl, it can also mean
    /// that no endpoint could be reached.
    BadConnection = 2,
    /// The user supplied an invalid value, such as a number, lease ID or transaction.
    InvalidInput = 3,
    /// The option is not supported by this command.
    BadFeature = 4,
    Interrupted = 5,
    /// A file could not be read or written.
    Io = 6,
    /// The arguments are incomplete or contradict each other.
    BadArguments = 128,
    /// The output pipe was closed by its reader.
    ClosedOutput = 141,
}

/// Why a command failed.
#[derive(Debug)]
pub struct CommandError {
    pub status: ExitStatus,
    /// The message that etcdctl prints after `Error: `. If empty, nothing is printed.
    pub message: String,
    /// A human-readable message with the endpoint, cause and remedy. Not printed when invoked as
    /// `etcdctl`.
    pub explanation: Option<String>,
    /// The exit status of a subprocess, which this process passes on.
    pub program_status: Option<u8>,
    /// The exit status when invoked as `etcdctl` or `etcdutl`, if that differs.
    pub etcdctl_status: Option<ExitStatus>,
    /// The kind of error that a server reported, if that is the cause.
    pub server_error: Option<ServerErrorKind>,
    /// Whether the cause is an outage or a denial, if it is either.
    pub kind: Option<FailureKind>,
}

impl CommandError {
    /// Creates an error with the same message for interactive use and scripts.
    pub fn new(status: ExitStatus, message: impl Into<String>) -> CommandError {
        CommandError {
            status,
            message: message.into(),
            explanation: None,
            program_status: None,
            etcdctl_status: None,
            server_error: None,
            kind: None,
        }
    }

    /// Creates an error with exit status 1.
    pub fn failure(message: impl Into<String>) -> CommandError {
        CommandError::new(ExitStatus::Error, message)
    }

    /// Creates an error for a cluster that cannot be reached, for which only etcdctl has a separate
    /// exit status.
    pub fn unreachable(message: impl Into<String>) -> CommandError {
        let error = CommandError::failure(message).with_etcdctl_status(ExitStatus::BadConnection);
        CommandError { kind: Some(FailureKind::Outage), ..error }
    }

    /// Whether the cause is an outage, so that trying again may help.
    pub fn is_outage(&self) -> bool {
        self.kind == Some(FailureKind::Outage)
    }

    /// Creates an error for a watch that the server canceled for `reason`.
    pub fn watch_ended(reason: String) -> CommandError {
        let server_error = ServerErrorKind::parse(&reason);
        CommandError {
            server_error,
            kind: server_error.filter(|it| it.is_denial()).map(|_| FailureKind::Denial),
            ..CommandError::failure(reason)
        }
    }

    /// Creates an error for missing or contradictory arguments.
    pub fn arguments(message: impl Into<String>) -> CommandError {
        CommandError::new(ExitStatus::BadArguments, message)
    }

    /// Creates an error for an invalid value.
    pub fn input(message: impl Into<String>) -> CommandError {
        CommandError::new(ExitStatus::InvalidInput, message)
    }

    /// Creates an error for a file that could not be read or written.
    pub fn io(what: impl fmt::Display, error: &io::Error) -> CommandError {
        CommandError::new(ExitStatus::Io, format!("{what}: {error}"))
    }

    /// Returns the exit status of the process.
    pub fn exit_code(&self) -> u8 {
        self.program_status.unwrap_or(self.status as u8)
    }

    /// Sets the exit status for when the binary is invoked as `etcdctl` or `etcdutl`.
    #[must_use]
    pub fn with_etcdctl_status(self, status: ExitStatus) -> CommandError {
        CommandError { etcdctl_status: Some(status), ..self }
    }

    /// Adds a hint on how to resolve the error.
    #[must_use]
    pub fn with_hint(mut self, hint: impl fmt::Display) -> CommandError {
        let explanation = self.explanation.as_ref().unwrap_or(&self.message);
        self.explanation = Some(format!("{explanation}\n{hint}"));
        self
    }

    /// Renames the options in the explanation to those of a command's second cluster. With the
    /// prefix `from`, `--cacert` becomes `--from-cacert`. `endpoints` replaces `--endpoints`.
    #[must_use]
    pub fn for_other_cluster(mut self, prefix: &str, endpoints: &str) -> CommandError {
        let rename = |word: &str| match word.trim_end_matches([',', ' ', '\n']) {
            "--endpoints" => word.replace("--endpoints", endpoints),
            "--cacert" | "--cert" | "--key" | "--user" | "--password" => {
                format!("--{prefix}{}", &word[1..])
            }
            _ => word.to_owned(),
        };
        self.explanation =
            self.explanation.map(|text| text.split_inclusive([' ', '\n']).map(rename).collect());
        self
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for CommandError {}

impl From<ClientConfigError> for CommandError {
    fn from(error: ClientConfigError) -> CommandError {
        let plain = CommandError::new(ExitStatus::BadConnection, error.to_string());
        let (message, explanation) = match &error {
            ClientConfigError::IncompleteKeyPair { .. } => {
                let explanation = "--cert and --key must be given together".to_owned();
                (error.to_string(), explanation)
            }
            ClientConfigError::Tls(TlsError::File { setting, path, error }) => {
                let path = path.display();
                (
                    format!("open {path}: {}", go_cause(error)),
                    format!("--{setting} {path}: {error}"),
                )
            }
            ClientConfigError::Tls(TlsError::Content { setting, path, error }) => {
                let message = format!("--{setting} {}: {error}", path.display());
                (message.clone(), message)
            }
            ClientConfigError::NoEndpoints => {
                let explanation = Some("the list of endpoints is empty".to_owned());
                return CommandError { explanation, ..plain };
            }
            ClientConfigError::Tls(_) => return plain,
        };
        let error = CommandError { message, explanation: Some(explanation), ..plain };
        error.with_etcdctl_status(ExitStatus::BadArguments)
    }
}

/// Formats an operating system error as Go does: `no such file or directory`.
pub fn go_cause(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}

impl From<RpcError> for CommandError {
    fn from(error: RpcError) -> CommandError {
        let status = match &error {
            RpcError::InvalidConfig(_) | RpcError::Login { .. } => ExitStatus::BadConnection,
            _ => ExitStatus::Error,
        };
        let explanation = match &error {
            RpcError::Rejected { endpoint, message, denial: Some(denial), .. } => {
                Some(format!("{message}\n{denial}\nreported by {endpoint}{LOG_IN_HINT}"))
            }
            RpcError::Rejected { endpoint, code, message, denial: None } => {
                Some(explain_rejection(endpoint, *code, message))
            }
            RpcError::Login { endpoint, message } if error.is_temporary() => {
                Some(format!("{message}\nreported by {endpoint}"))
            }
            RpcError::Login { endpoint, message } => {
                Some(format!("{message}\nreported by {endpoint}\ncheck --user and --password"))
            }
            RpcError::Timeout { attempts, after } => {
                Some(format!("no response within {after:?}\n{}", explain_attempts(attempts)))
            }
            RpcError::Unreachable { attempts } => {
                Some(format!("cannot reach any endpoint\n{}", explain_attempts(attempts)))
            }
            RpcError::Interrupted { endpoint, cause } => Some(format!(
                "lost the connection to {endpoint}: {cause}\n\
                 the request may have been applied; check that before you repeat the command"
            )),
            RpcError::InvalidConfig(_) => None,
        };
        let server_error = error.server_error();
        CommandError {
            explanation,
            server_error,
            kind: error.kind(),
            ..CommandError::new(status, error.to_string())
        }
    }
}

fn explain_rejection(endpoint: &str, code: Code, message: &str) -> String {
    let next_step = match (ServerErrorKind::parse(message), code) {
        (Some(ServerErrorKind::AboveSendLimit), _) => {
            return format!("{message}\nraise or omit --max-request-bytes");
        }
        (Some(ServerErrorKind::AboveReceiveLimit), _) => {
            return format!(
                "{message}\nraise --max-recv-bytes, or the server's --max-request-bytes"
            );
        }
        (Some(ServerErrorKind::NoUser), _) => "\nauthentication is enabled; log in with --user",
        (Some(ServerErrorKind::Compacted | ServerErrorKind::FutureRevision), _) => {
            "\n`callboard status` shows the current revision"
        }
        (_, Code::Unauthenticated | Code::PermissionDenied) => LOG_IN_HINT,
        (_, Code::Unimplemented) => "\nthis server does not support the command",
        (_, Code::ResourceExhausted) => "\n`callboard doctor` suggests a fix",
        _ if is_unknown_outcome(message) => {
            "\nif this was a write, it may have been applied; check that before you repeat it"
        }
        _ => "",
    };
    format!("{message}\nreported by {endpoint}{next_step}")
}

/// Lists the failure of each endpoint, followed by advice for each kind of failure.
fn explain_attempts(attempts: &[(String, EndpointFailure)]) -> String {
    let mut lines: Vec<String> =
        attempts.iter().map(|(endpoint, cause)| format!("{endpoint}: {cause}")).collect();
    for (endpoint, cause) in attempts {
        let advice = advice(endpoint, cause.kind).to_owned();
        if !lines.contains(&advice) {
            lines.push(advice);
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_outcome_warns_against_repeating_a_write() {
        for (message, is_unknown) in [
            ("etcdserver: server stopped", true),
            ("etcdserver: request timed out, possibly due to connection lost", true),
            ("etcdserver: no leader", false),
        ] {
            let explanation = explain_rejection("a:1", Code::Unavailable, message);
            assert_eq!(explanation.contains("may have been applied"), is_unknown, "{message}");
        }
    }
}
