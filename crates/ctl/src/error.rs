//! Command errors and etcdctl-compatible exit statuses.

use std::{fmt, io};

use tonic::Code;

use crate::rpc::{RpcError, server_error::ServerErrorKind};

/// The exit status of a command. The numbers are etcdctl's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatus {
    /// The command failed.
    Error = 1,
    /// No endpoint could be reached.
    BadConnection = 2,
    /// The user supplied an invalid value, such as a number, lease ID or transaction.
    InvalidInput = 3,
    /// The option is not supported by this command.
    BadFeature = 4,
    /// The command was interrupted.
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
    /// The exit status of the process.
    pub status: ExitStatus,
    /// The message that etcdctl prints after `Error: `. If empty, nothing is printed.
    pub message: String,
    /// A human-readable message with the endpoint, cause and remedy. Not printed when invoked as
    /// `etcdctl`.
    pub explanation: Option<String>,
    /// The exit status of a subprocess, which this process passes on.
    pub program_status: Option<u8>,
    /// The kind of error that a server reported, if that is the cause.
    pub server_error: Option<ServerErrorKind>,
}

impl CommandError {
    /// Creates an error with the same message for interactive use and scripts.
    pub fn new(status: ExitStatus, message: impl Into<String>) -> CommandError {
        CommandError {
            status,
            message: message.into(),
            explanation: None,
            program_status: None,
            server_error: None,
        }
    }

    /// Creates an error with exit status 1.
    pub fn failure(message: impl Into<String>) -> CommandError {
        CommandError::new(ExitStatus::Error, message)
    }

    /// Creates an error for a watch that the server canceled for `reason`.
    pub fn watch_ended(reason: String) -> CommandError {
        CommandError {
            server_error: ServerErrorKind::parse(&reason),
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

    /// Adds a hint on how to resolve the error.
    #[must_use]
    pub fn with_hint(mut self, hint: impl fmt::Display) -> CommandError {
        let explanation = self.explanation.as_ref().unwrap_or(&self.message);
        self.explanation = Some(format!("{explanation}\n{hint}"));
        self
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for CommandError {}

impl From<RpcError> for CommandError {
    fn from(error: RpcError) -> CommandError {
        const CHECK: &str = "is the server running, and is --endpoints right?";
        let list = |attempts: &[(String, String)]| {
            let lines = attempts.iter().map(|(endpoint, cause)| format!("{endpoint}: {cause}"));
            lines.collect::<Vec<_>>().join("\n")
        };
        let status = match &error {
            RpcError::Settings(_) | RpcError::Login { .. } => ExitStatus::BadConnection,
            _ => ExitStatus::Error,
        };
        let explanation = match &error {
            RpcError::Rejected { endpoint, code, message } => {
                let next_step = match code {
                    Code::Unauthenticated | Code::PermissionDenied => {
                        "\nname a user who may do this with --user"
                    }
                    Code::OutOfRange => {
                        "\n`callboard endpoint status -w fields` shows the current revision"
                    }
                    Code::Unimplemented => "\nthe version of this server does not know the command",
                    Code::ResourceExhausted => "\n`callboard doctor` shows what to do",
                    _ => "",
                };
                Some(format!("{message}\nthe response of {endpoint}{next_step}"))
            }
            RpcError::Login { endpoint, message } => {
                Some(format!("{message}\nthe response of {endpoint}\ncheck --user and --password"))
            }
            RpcError::Timeout { attempts, after } => {
                Some(format!("no response within {after:?}\n{}\n{CHECK}", list(attempts)))
            }
            RpcError::Unreachable { attempts } => {
                Some(format!("no endpoint can be reached\n{}\n{CHECK}", list(attempts)))
            }
            RpcError::Interrupted { endpoint, cause } => Some(format!(
                "the connection to {endpoint} broke: {cause}\n\
                 the change may have been made: check that before you repeat the command"
            )),
            RpcError::Settings(_) => None,
        };
        let server_error = error.server_error();
        CommandError { explanation, server_error, ..CommandError::new(status, error.to_string()) }
    }
}
