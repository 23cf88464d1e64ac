//! Chooses the permissions of the files that `render` and `export` write.

use callboard_client::{error::CommandError, settings::GlobalArgs, system::atomic_file::Mode};

/// The mode of a new file with keys that may need credentials.
pub const PRIVATE: Mode = Mode::IfNew(0o600);
/// The mode of a new file with keys that anyone can read from the cluster.
const PUBLIC: Mode = Mode::IfNew(0o666);

/// The option that sets the permissions of a file.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct ModeArgs {
    /// The permissions of the file, in octal, such as 0640. Without this, an existing file keeps its
    /// permissions, and a new file is private if the command has a password or a client certificate
    #[arg(long, value_name = "MODE", value_parser = parse_mode)]
    mode: Option<u32>,
}

impl ModeArgs {
    /// Returns the permissions for a command with these connection options.
    pub fn mode(self, global: &GlobalArgs) -> Mode {
        let has_user = global.user.as_ref().is_some_and(|user| !user.is_empty());
        match self.mode {
            Some(mode) => Mode::Exact(mode),
            None if has_user || global.cert.is_some() => PRIVATE,
            None => PUBLIC,
        }
    }

    /// Fails if a mode is given, which cannot apply to a stream.
    pub fn reject_for_stream(self) -> Result<(), CommandError> {
        match self.mode {
            Some(_) => Err(CommandError::arguments("--mode needs a regular file")),
            None => Ok(()),
        }
    }
}

/// Parses the octal value of `--mode`.
fn parse_mode(text: &str) -> Result<u32, &'static str> {
    let digits = text.strip_prefix("0o").unwrap_or(text);
    match u32::from_str_radix(digits, 8) {
        Ok(_) if digits.starts_with('+') => Err("expected an octal mode such as 0600"),
        Ok(mode @ 0o400..=0o777) => Ok(mode),
        Ok(_) => Err("the mode must be from 0400 to 0777, so that the owner can read the file"),
        Err(_) => Err("expected an octal mode such as 0600"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::CommandLine;

    #[test]
    fn a_mode_is_octal_and_lets_the_owner_read() {
        for text in ["640", "0640", "0o640"] {
            assert_eq!(parse_mode(text), Ok(0o640), "{text}");
        }
        for text in ["", "u=rw", "+640", "680", "60", "0200", "4755"] {
            assert!(parse_mode(text).is_err(), "{text}");
        }
    }

    #[test]
    fn credentials_make_a_new_file_private() {
        for (option, expected) in [
            ("--user=ann", PRIVATE),
            ("--cert=ann.crt", PRIVATE),
            ("--user=", PUBLIC),
            ("--cacert=ca.crt", PUBLIC),
        ] {
            let line = CommandLine::parse_from(["callboard", "ls", option]);
            assert_eq!(ModeArgs { mode: None }.mode(&line.global), expected, "{option}");
        }
    }
}
