//! Parses user input: arguments, lines of interactive commands, and passwords.

pub mod arguments;
pub mod flag_errors;
pub mod password;
pub mod quoting;
pub(crate) mod variables;
