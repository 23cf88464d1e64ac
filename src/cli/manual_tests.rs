//! Checks the messages, options and variables that the manual quotes against the code.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use clap::Command;

use super::help::all_commands;
use crate::config::settings::by_name;

/// The beginnings of quotations that are not ours: commands and options of other programs, and
/// examples of mistakes.
const FOREIGN: &[&str] = &[
    "all-servers",
    "callboard-restore",
    "cargo ",
    "etcd ",
    "etcdctl ",
    "etcdutl ",
    "exec callboard ",
    "kubeadm",
    "kubectl ",
    "patronictl ",
    "rustup ",
    "sudo ",
    "systemctl ",
    "trap ",
    "member foo",
    "oldest id",
    "--etcd-",
    "--no-healthcheck",
    "--path-as-is",
];

/// The code that quotations are checked against.
struct Code {
    /// The source without comments and tests, with continued string literals joined.
    text: String,
    commands: Command,
    /// The names of all commands and flags.
    names: BTreeSet<String>,
}

impl Code {
    fn read() -> Code {
        let mut text = String::new();
        let roots = [
            "src",
            "crates/client/src",
            "crates/common/src",
            "crates/ctl/src",
            "crates/migrate/src",
        ];
        for path in roots.into_iter().flat_map(files) {
            let name = path.to_str().unwrap();
            if name.ends_with("tests.rs") || name.contains("/tests/") {
                continue;
            }
            let source = fs::read_to_string(&path).unwrap();
            let source = source.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
            for line in source.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
                text.push_str(line.strip_suffix('\\').unwrap_or(line));
            }
        }
        let mut commands = all_commands();
        commands.build();
        let mut names = BTreeSet::new();
        let mut pending = vec![&commands];
        while let Some(command) = pending.pop() {
            names.extend(flags(command).chain([command.get_name()]).map(str::to_owned));
            pending.extend(command.get_subcommands());
        }
        Code { text, commands, names }
    }

    /// Returns whether this names an option or a command, or is a string literal such as a label.
    fn has_name(&self, name: &str) -> bool {
        by_name(name).is_some()
            || self.names.contains(name)
            || self.text.contains(&format!("\"{name}\""))
    }

    /// Returns the flags in `callboard WORDS` that its command does not have.
    fn unknown_flags(&self, words: &[&str]) -> Vec<String> {
        let words = words.iter().take_while(|&&word| word != "--");
        let mut command = &self.commands;
        for word in words.clone() {
            command = command.find_subcommand(word).unwrap_or(command);
        }
        let is_known = |name: &str| match command.get_name() {
            "callboard" => self.has_name(name),
            "serve" | "proxy" => by_name(name).is_some() || flags(command).any(|flag| flag == name),
            _ => {
                command.get_subcommands().chain([command]).flat_map(flags).any(|flag| flag == name)
            }
        };
        let unknown = words.filter_map(|word| flag_name(word)).filter(|name| !is_known(name));
        unknown.map(|name| format!("{} --{name}", command.get_name())).collect()
    }

    /// Returns what is unknown in a code span. `…` in a message stands for any text.
    fn check_span(&self, span: &str) -> Vec<String> {
        let words: Vec<&str> = span.split(' ').collect();
        let name = span.split('=').next().unwrap();
        let variable = name.strip_prefix("ETCD_").or_else(|| name.strip_prefix("CALLBOARD_"));
        let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let is_prose = |c: char| c.is_alphanumeric() || " :;,.'…%-".contains(c);
        let is_known = if FOREIGN.iter().any(|start| span.starts_with(start)) {
            true
        } else if words[0] == "callboard" {
            return self.unknown_flags(&words[1..]);
        } else if span.starts_with("--") || span.contains(" -") {
            let is_ours = span.starts_with("--") || self.names.contains(words[0]);
            return if is_ours { self.unknown_flags(&words) } else { Vec::new() };
        } else if let Some(variable) = variable.filter(|name| !name.contains(['*', '<', '…'])) {
            self.has_name(&variable.to_lowercase().replace('_', "-")) || self.has_name(name)
        } else if name.contains('-')
            && name.starts_with(char::is_lowercase)
            && name.chars().all(is_name)
        {
            self.has_name(name)
        } else if words.len() > 1
            && span.contains(char::is_alphabetic)
            && span.chars().all(is_prose)
        {
            let is_header_or_yaml = words.len() == 2 && words[0].ends_with(':');
            is_header_or_yaml
                || words.iter().all(|word| self.names.contains(*word))
                || span.split('…').all(|part| self.text.contains(part.trim()))
        } else {
            true
        };
        if is_known { Vec::new() } else { vec![span.to_owned()] }
    }

    /// Returns what is unknown in the code spans and the `callboard` commands of a Markdown page.
    fn check_page(&self, page: &str) -> Vec<String> {
        let mut unknown = Vec::new();
        for paragraph in page.split("```").step_by(2).flat_map(|prose| prose.split("\n\n")) {
            let paragraph: String = paragraph.split("``").step_by(2).collect();
            for span in paragraph.split('`').skip(1).step_by(2) {
                unknown.extend(
                    self.check_span(&span.split_whitespace().collect::<Vec<_>>().join(" ")),
                );
            }
        }
        for block in page.split("```").skip(1).step_by(2) {
            for command in block.replace("\\\n", " ").split(['\n', '|', ';', '&', '(', ')', '#']) {
                if let ["callboard", words @ ..] =
                    &command.split_whitespace().collect::<Vec<_>>()[..]
                {
                    unknown.extend(self.unknown_flags(words));
                }
            }
        }
        unknown
    }
}

fn flags(command: &Command) -> impl Iterator<Item = &str> {
    command
        .get_arguments()
        .flat_map(|arg| arg.get_all_aliases().into_iter().flatten().chain(arg.get_long()))
}

/// Returns `name` for `--name` or `--name=value`, and `None` for a pattern such as `--peer-*`.
fn flag_name(word: &str) -> Option<&str> {
    let name = word.strip_prefix("--")?.split('=').next()?;
    name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-').then_some(name)
}

/// Returns the Rust and Markdown files at or below a path of the repository.
fn files(path: impl AsRef<Path>) -> Vec<PathBuf> {
    let path = path.as_ref();
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(entry.unwrap().path())).collect(),
        Err(_) if path.extension().is_some_and(|it| it == "rs" || it == "md") => vec![path.into()],
        Err(_) => Vec::new(),
    }
}

#[test]
fn the_manual_quotes_only_messages_and_options_that_exist() {
    let code = Code::read();
    let pages = ["docs", "README.md", "ARCHITECTURE.md", "SECURITY.md"].map(files).concat();
    assert!(pages.len() > 10, "the manual was not found");
    let mut unknown = Vec::new();
    // This page describes tests, with their variables and events.
    let about_tests = ["simulation.md"];
    for path in pages.iter().filter(|path| !about_tests.iter().any(|page| path.ends_with(page))) {
        let found = code.check_page(&fs::read_to_string(path).unwrap());
        unknown.extend(found.iter().map(|quotation| format!("{}: {quotation}", path.display())));
    }
    assert!(unknown.is_empty(), "not in the code, and not in FOREIGN:\n{}", unknown.join("\n"));
}

#[test]
fn wrong_quotations_are_found() {
    let code = Code::read();
    for (right, wrong) in [
        ("`WAL write\nfailed`", "`WAL write\nhas failed`"),
        ("`… is damaged at byte …`", "`… is damaged at offset …`"),
        ("`election-timeout`", "`election-timeouts`"),
        ("`quota-auto-disarm=false`", "`quota-disarm=false`"),
        ("`--data-dir DIR`", "`--data-folder DIR`"),
        ("`ETCD_DATA_DIR`", "`ETCD_DATA_FOLDER`"),
        ("`get --prefix`", "`put --prefix`"),
        (
            "```sh\ncallboard serve \\\n  --name a\n```",
            "```sh\ncallboard serve \\\n  --prefix\n```",
        ),
    ] {
        assert_eq!(code.check_page(right), [""; 0]);
        assert_eq!(code.check_page(wrong).len(), 1, "{wrong}");
    }
}
