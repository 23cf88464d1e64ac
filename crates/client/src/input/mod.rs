//! Parses user input: arguments, lines of interactive commands, and passwords.

pub mod arguments;
pub mod password;
pub mod quoting;
pub mod variables;

use std::io::{self, BufRead as _, Write as _};

use crate::error::CommandError;

/// Prompts on the standard error, and reads the answer from the standard input. The default is no.
pub fn ask_yes_or_no(question: &str) -> Result<bool, CommandError> {
    let failed = |error: io::Error| CommandError::io("the terminal", &error);
    let mut stderr = io::stderr();
    write!(stderr, "{question} [y/N] ").and_then(|()| stderr.flush()).map_err(failed)?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).map_err(failed)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
