//! Reads passwords from the terminal with echo disabled, or otherwise as lines from standard input.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use callboard_common::text::{self, DecodeError};

use crate::{error::CommandError, rpc::client::Credentials, settings::Program};

/// Returns the credentials from `--user`, which may be `NAME:PASSWORD`, and `--password`. Prompts
/// for a missing password. Returns `None` if no user is set.
pub fn credentials(
    program: Program,
    user: Option<&str>,
    password: Option<&str>,
    prompt: &str,
) -> Result<Option<Credentials>, CommandError> {
    let Some(user) = user.filter(|user| !user.is_empty()) else {
        return Ok(None);
    };
    let (name, password) = match (password.filter(|it| !it.is_empty()), user.split_once(':')) {
        (Some(password), _) => (user, password.to_owned()),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => (user, ask(program, prompt)?),
    };
    Ok(Some(Credentials { name: name.to_owned(), password }))
}

/// Prompts for an existing user's password.
pub fn ask(program: Program, prompt: &str) -> Result<String, CommandError> {
    let failed = |error: io::Error| CommandError::io("cannot read the password", &error);
    if io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt).map_err(failed);
    }
    // etcdctl writes its prompt to standard output, and scripts may expect it there.
    let mut output: Box<dyn io::Write> = match program {
        Program::Callboard => Box::new(io::stderr()),
        Program::Etcdctl | Program::Etcdutl => Box::new(io::stdout()),
    };
    _ = write!(output, "{prompt}").and_then(|()| output.flush());
    let password = read_line();
    _ = writeln!(output);
    password
}

/// Prompts twice for a user's new password.
pub fn ask_for_new(program: Program, user: &str) -> Result<String, CommandError> {
    let password = ask(program, &format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(CommandError::arguments("empty password"));
    }
    let prompt = format!("Type password of {user} again for confirmation: ");
    if ask(program, &prompt)? != password {
        return Err(CommandError::arguments("given passwords are different"));
    }
    Ok(password)
}

/// Reads a new password from standard input without prompting.
pub fn read_new(program: Program) -> Result<String, CommandError> {
    let line = read_line()?;
    if program != Program::Callboard {
        // etcdctl takes the first word and accepts an empty line.
        return Ok(line.split_whitespace().next().unwrap_or_default().to_owned());
    }
    if line.is_empty() {
        let error = CommandError::arguments("empty password");
        return Err(error.with_hint("pass it as one line on standard input"));
    }
    Ok(line)
}

/// Reads a line, which may come from a file with a byte order mark or Windows line endings.
fn read_line() -> Result<String, CommandError> {
    let mut line = Vec::new();
    let read = io::stdin().lock().read_until(b'\n', &mut line);
    read.map_err(|error| CommandError::io("cannot read the password", &error))?;
    password_in(&line)
        .map_err(|error| CommandError::io("cannot read the password", &io::Error::other(error)))
}

fn password_in(line: &[u8]) -> Result<String, DecodeError> {
    Ok(text::decode(line)?.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_keeps_its_spaces() {
        for line in ["a b ", "a b \n", "a b \r\n", "\u{feff}a b \r\n"] {
            assert_eq!(password_in(line.as_bytes()).unwrap(), "a b ");
        }
    }
}
