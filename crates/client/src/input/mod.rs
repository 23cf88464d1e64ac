//! Parses user input: arguments, lines of interactive commands, text files, and passwords.

pub mod arguments;
pub mod encoding;
pub mod password;
pub mod quoting;
pub mod variables;
