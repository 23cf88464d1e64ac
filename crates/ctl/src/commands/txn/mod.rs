//! `callboard txn`: runs several requests as one transaction.

mod condition;

use std::{
    ffi::OsString,
    io::{self, BufRead},
    os::unix::ffi::OsStringExt as _,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    input::quoting::split_words,
    rpc::api::etcdserverpb::{RequestOp, TxnRequest, request_op::Request},
    settings::{Program, accept_values_of_etcdctl},
};
use callboard_common::text::BYTE_ORDER_MARK;
use clap::{Command, FromArgMatches as _, Subcommand as _};

use crate::commands::{del::DelArgs, get::GetArgs, put::PutArgs};

/// Run a conditional, atomic transaction
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Standard input has three sections, each ended by an empty line: the conditions, the commands to run
if all conditions hold, and the commands to run otherwise.

Example:
  callboard txn <<'END'
  version(\"/app/owner\") = \"0\"

  put /app/owner \"me\"

  get /app/owner

  END

A condition compares a key's version, create or mod revision, value or lease using =, !=, < or >.")]
#[command(override_usage = "callboard txn [OPTIONS]")]
pub struct TxnArgs {
    /// Prompt for each part of the transaction
    #[arg(long, short)]
    interactive: bool,
    #[arg(hide = true)]
    arguments: Vec<OsString>,
}

/// A command in a transaction.
#[derive(clap::Subcommand)]
enum Operation {
    Get(GetArgs),
    Put(PutArgs),
    Del(DelArgs),
}

pub async fn run(context: &Context, args: TxnArgs) -> Result<(), CommandError> {
    if !args.arguments.is_empty() {
        let message = "txn command does not accept argument";
        return Err(CommandError::arguments(message)
            .with_hint("the transaction is read from standard input"));
    }
    let can_correct = context.is_interactive();
    let is_strict = context.program != Program::Callboard;
    let mut input = Input { lines: io::stdin().lock(), is_strict, can_correct, has_ended: false };
    let prompt = |prompt: &str| {
        if args.interactive || can_correct {
            context.output.write(format!("{prompt}\n").as_bytes())?;
        }
        Ok::<(), CommandError>(())
    };
    prompt("compares:")?;
    let compare = input.read_part(|line| condition::parse(line, is_strict))?;
    if input.has_ended {
        let message =
            "the input ended in the conditions section\nend each section with an empty line";
        return Err(CommandError::input(message));
    }
    prompt("success requests (get, put, del):")?;
    let success = input.read_part(|line| parse_operation(line, is_strict))?;
    prompt("failure requests (get, put, del):")?;
    let failure = input.read_part(|line| parse_operation(line, is_strict))?;
    let response = context.call(TxnRequest { compare, success, failure }).await?;
    context.print(&response)
}

/// The lines of a transaction.
struct Input<R> {
    lines: R,
    /// Reject comments and an incomplete final section, as etcdctl does.
    is_strict: bool,
    /// The user sees errors immediately and can retype the line.
    can_correct: bool,
    has_ended: bool,
}

impl<R: BufRead> Input<R> {
    /// Reads and parses lines up to an empty one.
    fn read_part<T>(
        &mut self,
        parse: impl Fn(&[u8]) -> Result<T, CommandError>,
    ) -> Result<Vec<T>, CommandError> {
        let mut items = Vec::new();
        while !self.has_ended {
            let line = self.read_line()?;
            // A line is not decoded, because its keys and values may be any bytes.
            let line = line.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(&line).trim_ascii();
            if line.is_empty() {
                break;
            }
            if line.starts_with(b"#") && !self.is_strict {
                continue;
            }
            match parse(line) {
                Ok(item) => items.push(item),
                Err(error) if self.can_correct => {
                    eprintln!("{}", error.explanation.unwrap_or(error.message));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(items)
    }

    fn read_line(&mut self) -> Result<Vec<u8>, CommandError> {
        let mut line = Vec::new();
        let read = self.lines.read_until(b'\n', &mut line);
        read.map_err(|error| CommandError::io("cannot read standard input", &error))?;
        self.has_ended = !line.ends_with(b"\n");
        if self.has_ended && self.is_strict {
            return Err(CommandError::input("EOF"));
        }
        Ok(line)
    }
}

/// Parses a command with its options, like `put key "value" --lease 1f`.
fn parse_operation(line: &[u8], is_strict: bool) -> Result<RequestOp, CommandError> {
    let shown = String::from_utf8_lossy(line);
    let words = split_words(line).map_err(|error| CommandError::input(error.to_string()))?;
    if words.len() < 2 {
        return Err(CommandError::input(format!("invalid txn compare request: {shown}")));
    }
    let command = Operation::augment_subcommands(Command::new("txn").no_binary_name(true));
    let words = words.into_iter().map(OsString::from_vec);
    let operation = accept_values_of_etcdctl(command)
        .try_get_matches_from(words)
        .and_then(|matches| Operation::from_arg_matches(&matches))
        .map_err(|error| {
            let error = error.to_string();
            let cause = error.lines().next().unwrap_or_default().trim_start_matches("error: ");
            CommandError::input(format!("invalid txn request: {shown}")).with_hint(cause)
        })?;
    let request = match operation {
        Operation::Get(args) => Request::RequestRange(args.request()?),
        Operation::Put(args) if args.ttl.is_some() => {
            let error = CommandError::arguments("--ttl cannot be used in a transaction");
            return Err(error.with_hint("grant a lease first, and use --lease"));
        }
        Operation::Put(args) if args.deployment.applied_by.is_some() => {
            return Err(CommandError::arguments("--applied-by cannot be used in a transaction"));
        }
        Operation::Put(args) if args.deployment.wait_for_watchers => {
            let error =
                CommandError::arguments("--wait-for-watchers cannot be used in a transaction");
            return Err(error.with_hint("use `callboard watchers --wait-for` afterwards"));
        }
        Operation::Put(args) => Request::RequestPut(args.request(!is_strict, || Ok(Vec::new()))?),
        Operation::Del(args) => Request::RequestDeleteRange(args.request()?),
    };
    Ok(RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, is_strict: bool) -> Result<Vec<Vec<String>>, CommandError> {
        let mut input =
            Input { lines: text.as_bytes(), is_strict, can_correct: false, has_ended: false };
        let mut parts = Vec::new();
        for _ in 0..3 {
            parts.push(input.read_part(|line| Ok(String::from_utf8_lossy(line).into_owned()))?);
        }
        Ok(parts)
    }

    #[test]
    fn parts_are_read_as_people_write_them() {
        let complete = [vec!["a".to_owned(), "b".to_owned()], vec![], vec!["c".to_owned()]];
        assert_eq!(read("a\n b \n\n\nc\n\n", true).unwrap(), complete);
        for text in ["\u{feff}a\r\nb\r\n\r\n\r\nc\r\n", "a\n# both\nb\n\n\nc"] {
            assert_eq!(read(text, false).unwrap(), complete);
            assert!(read(text, true).is_err());
        }
    }

    #[test]
    fn invalid_commands_are_rejected_with_the_cause() {
        for (line, message, hint) in [
            ("get", "invalid txn compare request: get", ""),
            ("watch a", "invalid txn request: watch a", "unrecognized subcommand 'watch'"),
            (
                "get a --foo",
                "invalid txn request: get a --foo",
                "unexpected argument '--foo' found",
            ),
            ("put \"\\q\" a", "invalid syntax", ""),
            (
                "get a --prefix --from-key",
                "`--prefix` and `--from-key` cannot be set at the same time, choose one",
                "",
            ),
        ] {
            let error = parse_operation(line.as_bytes(), true).unwrap_err();
            assert_eq!(error.message, message);
            assert!(error.explanation.unwrap_or_default().contains(hint), "{line}");
        }
    }
}
