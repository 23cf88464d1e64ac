//! The command overview, per-command help, shell completion scripts and man pages.

use std::{fmt::Write as _, fs, path::Path};

use clap::{Command, CommandFactory as _, ValueEnum as _};
use clap_complete::Shell;

use super::with_server_commands;
use crate::config::flags::{self, HelpLength};

/// All commands grouped by task, with an example for each task.
const TASKS: [(&str, &str, &[&str]); 9] = [
    (
        "Run a cluster",
        "callboard serve --data-dir /var/lib/callboard",
        &[
            "setup",
            "serve",
            "proxy",
            "gateway",
            "cert",
            "backup",
            "restore",
            "check-data-dir",
            "revert-adoption",
        ],
    ),
    (
        "Keys",
        "callboard put /app/message Hello",
        &["get", "put", "del", "txn", "watch", "lease", "compaction"],
    ),
    (
        "Folders",
        "callboard tree /app/",
        &["ls", "tree", "cp", "mv", "edit", "export", "import", "apply"],
    ),
    ("History", "callboard revert /app/ --to 1200", &["history", "diff", "revert", "track", "log"]),
    ("Programs", "callboard run /app/ --restart -- ./server", &["run", "render", "lock", "elect"]),
    ("Services", "callboard register web 10.0.0.5:8080 -- ./server", &["register", "services"]),
    (
        "Cluster operations",
        "callboard status",
        &[
            "status",
            "doctor",
            "top",
            "clients",
            "usage",
            "watchers",
            "member",
            "endpoint",
            "alarm",
            "snapshot",
            "defrag",
            "move-leader",
            "make-mirror",
            "migrate",
            "migrate-v2",
            "cluster-version",
            "downgrade",
            "check",
        ],
    ),
    ("Users", "callboard role grant-permission web read /app/ --prefix", &["user", "role", "auth"]),
    (
        "Setup and help",
        "callboard completion bash",
        &["context", "completion", "man", "version", "help"],
    ),
];

/// The commands that the overview shows without `--all`.
const EVERYDAY_COMMANDS: [&str; 17] = [
    "setup", "serve", "get", "put", "del", "watch", "tree", "apply", "history", "revert", "track",
    "run", "render", "status", "doctor", "top", "watchers",
];

/// The options of `serve` that most deployments set.
pub(super) const COMMON_OPTIONS: [&str; 13] = [
    "name",
    "data-dir",
    "listen-client-urls",
    "advertise-client-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "cert-file",
    "key-file",
    "backup-to",
    "log-level",
    "config-file",
];

const SERVE_INTRODUCTION: &str = "Without flags, this starts a single member on localhost:2379. \
    Most deployments need only the flags under Options.";

const SERVE_OTHER_OPTIONS: &str = "`callboard serve --help` lists all options, including those for \
    mailbox sizes, authentication and limits.";

/// Names that users may try, such as the commands of etcdctl v2, each with its equivalent.
const SYNONYMS: [(&[&str], &str); 12] = [
    (&["set", "mk", "update", "create", "add", "write"], "put"),
    (&["rm", "rmdir", "delete", "remove", "unset"], "del"),
    (&["cat", "read", "show"], "get"),
    (&["list", "keys", "dir"], "ls"),
    (&["copy"], "cp"),
    (&["rename"], "mv"),
    (&["cluster-health", "health", "info"], "status"),
    (&["start", "server", "daemon", "agent", "up"], "serve"),
    (&["undo", "rollback", "roll-back", "reset"], "revert"),
    (&["versions", "blame", "changes"], "history"),
    (&["init", "bootstrap", "install"], "setup"),
    (&["login", "connect", "use"], "context"),
];

/// Returns the definitions of all server and client commands.
pub(super) fn all_commands() -> Command {
    // Building propagates the global client options to each client command. Server commands have
    // different options.
    let mut client = callboard_ctl::command();
    client.build();
    let root = Command::new("callboard").subcommands(client.get_subcommands().cloned());
    with_server_commands(root)
        .about("A linearizable key-value store for configuration and service discovery")
        .disable_help_subcommand(true)
}

/// Returns the list of the everyday commands or of all commands, grouped by task.
pub(super) fn overview(length: HelpLength) -> String {
    let is_full = length == HelpLength::Full;
    let is_listed = |name: &&str| is_full || EVERYDAY_COMMANDS.contains(name);
    let all = all_commands();
    let mut text = String::from(
        "Callboard is a linearizable key-value store for configuration and service discovery.\n\n\
         Usage: callboard COMMAND [OPTIONS]\n",
    );
    for (task, example, names) in TASKS {
        let names: Vec<&str> = names.iter().copied().filter(is_listed).collect();
        if names.is_empty() {
            continue;
        }
        _ = writeln!(text, "\n{task}:  {example}");
        for name in names {
            let about = all.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_default(ToString::to_string);
            _ = writeln!(text, "  {name:<15} {about}");
        }
    }
    text.push_str("\n`callboard help COMMAND` shows options and examples for a command.\n");
    text.push_str(if is_full {
        "When invoked as etcdctl or etcdutl, the binary behaves like that etcd tool.\n"
    } else {
        "`callboard help --all` lists all commands.\n"
    });
    text
}

/// Returns the help for a command path such as `["member", "add"]`, or `None` if it is unknown.
pub(super) fn of_command(path: &[String]) -> Option<String> {
    let mut command = all_commands();
    command.build();
    let mut command = &mut command;
    for name in path {
        command = command.find_subcommand_mut(name)?;
    }
    Some(command.render_long_help().to_string())
}

/// Returns the help for `serve`, with the common options ahead of the sections of all others.
pub(super) fn of_serve(length: HelpLength) -> String {
    let mut command = flags::command();
    for (index, name) in COMMON_OPTIONS.into_iter().enumerate() {
        command = command.mut_arg(name, |arg| arg.help_heading(None).display_order(index));
    }
    command = command.mut_args(|arg| {
        let is_common = COMMON_OPTIONS.contains(&arg.get_id().as_str());
        let order = arg.get_display_order() + if is_common { 0 } else { COMMON_OPTIONS.len() };
        arg.display_order(order)
    });
    if length == HelpLength::Short {
        command = command
            .mut_args(|arg| if arg.get_help_heading().is_some() { arg.hide(true) } else { arg })
            .after_help(SERVE_OTHER_OPTIONS);
    }
    let about = command.get_long_about().map_or_default(ToString::to_string);
    let about = format!("{about}\n\n{SERVE_INTRODUCTION}");
    command.about(about).bin_name("callboard serve").render_help().to_string()
}

/// Returns the command that `name` is a synonym or a misspelling of.
pub(super) fn most_similar(name: &str) -> Option<String> {
    let is_synonym = |synonym: &&str| synonym.eq_ignore_ascii_case(name);
    if let Some((_, command)) = SYNONYMS.iter().find(|(names, _)| names.iter().any(is_synonym)) {
        return Some((*command).to_owned());
    }
    let all = all_commands();
    let names = all.get_subcommands().map(Command::get_name);
    let scored = names.map(|known| (strsim::jaro_winkler(&name.to_lowercase(), known), known));
    let (score, known) = scored.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (score > 0.8).then(|| known.to_owned())
}

/// A shell for which no completion script can be generated.
#[derive(Debug, thiserror::Error)]
#[error("unsupported shell {0:?}; expected bash, elvish, fish, powershell or zsh")]
pub(super) struct UnknownShell(String);

/// Returns a program's completion script for a shell.
pub(super) fn completion(program: &str, shell: &str) -> Result<Vec<u8>, UnknownShell> {
    let shell = Shell::from_str(shell, true).map_err(|_| UnknownShell(shell.to_owned()))?;
    let mut script = Vec::new();
    let mut command = match program {
        "etcdctl" => callboard_ctl::command(),
        "etcdutl" => callboard_ctl::commands::etcdutl::UtilityLine::command(),
        _ => all_commands(),
    };
    clap_complete::generate(shell, &mut command, program, &mut script);
    Ok(script)
}

/// Writes a man page for each command to `directory`.
pub(super) fn write_man_pages(directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    clap_mangen::generate_to(all_commands(), directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::run_with;

    #[test]
    fn the_tasks_have_every_command_once() {
        let mut listed: Vec<&str> = TASKS.iter().flat_map(|task| task.2).copied().collect();
        listed.sort_unstable();
        let all = all_commands();
        let shown = all.get_subcommands().filter(|command| !command.is_hide_set());
        let mut names: Vec<&str> = shown.map(Command::get_name).collect();
        names.sort_unstable();
        assert_eq!(listed, names);
        assert!(all.get_subcommands().all(|command| command.get_about().is_some()));
    }

    /// Returns the commands that the program lists when it gets `args`, and its whole output.
    fn listed_by(args: &[&str]) -> (Vec<String>, String) {
        let (status, text, error) = run_with(args);
        assert_eq!((status, error.as_str()), (0, ""), "{args:?}");
        let rows = text.lines().filter_map(|line| line.strip_prefix("  "));
        let names = rows.filter_map(|row| row.split(' ').next()).map(str::to_owned).collect();
        (names, text)
    }

    #[test]
    fn the_overview_has_only_the_everyday_commands() {
        for help in ["help", "--help", "-help", "-h"] {
            let (names, text) = listed_by(&[help]);
            assert_eq!(names, EVERYDAY_COMMANDS);
            assert!(text.ends_with("`callboard help --all` lists all commands.\n"), "{text}");
            assert!(text.lines().count() <= 36, "{text}");
            for (_, example) in text.lines().filter_map(|line| line.split_once(":  callboard ")) {
                assert!(
                    EVERYDAY_COMMANDS.contains(&example.split(' ').next().unwrap()),
                    "{example}"
                );
            }
        }
    }

    #[test]
    fn only_the_full_help_has_the_wait_for_delivery() {
        for command in ["put", "apply"] {
            let short =
                all_commands().find_subcommand_mut(command).unwrap().render_help().to_string();
            assert!(short.contains("--applied-by") && !short.contains("--wait-for-watchers"));
            assert!(run_with(&["help", command]).1.contains("--wait-for-watchers"), "{command}");
        }
    }

    #[test]
    fn the_flag_all_lists_every_command() {
        let all: Vec<&str> = TASKS.iter().flat_map(|task| task.2).copied().collect();
        for help in ["help", "--help", "-help", "-h"] {
            assert_eq!(listed_by(&[help, "--all"]).0, all);
        }
        assert_eq!(run_with(&["help", "--all", "defrag"]), run_with(&["help", "defrag"]));
    }

    #[test]
    fn the_flag_all_is_documented_and_suggested() {
        for argument in ["help", "--help", "-h"] {
            assert!(run_with(&["help", argument]).1.contains("--all"), "{argument}");
        }
        let script = String::from_utf8(completion("callboard", "fish").unwrap()).unwrap();
        assert!(script.contains("subcommand help\" -l all"));
        for args in [&[][..], &["xyz"]] {
            assert!(run_with(args).2.contains("`callboard help --all` lists all commands"));
        }
    }

    #[test]
    fn the_manual_has_every_command() {
        let manual = include_str!("../../docs/cli.md");
        let table = manual.split("\n## ").nth(1).unwrap();
        let words: Vec<&str> = table.split(['`', ' ']).collect();
        let all = all_commands();
        let missing = all
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
            .map(Command::get_name)
            .filter(|name| !words.contains(name));
        assert_eq!(missing.collect::<Vec<_>>(), [""; 0]);
    }

    #[test]
    fn every_command_has_help_and_completion() {
        let path = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
        assert!(of_command(&path(&["member", "add"])).unwrap().contains("callboard member add"));
        assert_eq!(of_command(&path(&["member", "x"])), None);
        for shell in ["bash", "zsh", "fish", "PowerShell"] {
            assert!(
                String::from_utf8(completion("callboard", shell).unwrap())
                    .unwrap()
                    .contains("move-leader")
            );
        }
        assert!(completion("callboard", "cmd").is_err());
    }

    #[test]
    fn a_mistyped_command_gets_the_nearest_one() {
        assert_eq!(most_similar("srve").as_deref(), Some("serve"));
        assert_eq!(most_similar("Memebr").as_deref(), Some("member"));
        assert_eq!(most_similar("xyz"), None);
    }

    #[test]
    fn a_guessed_command_gets_the_one_for_its_task() {
        for (guess, expected) in [
            ("start", "did you mean serve?"),
            ("undo", "did you mean revert?"),
            ("Rollback", "did you mean revert?"),
            ("stop", "SIGTERM"),
            ("restart", "SIGTERM"),
        ] {
            let (status, _, error) = run_with(&[guess]);
            assert!(status == 2 && error.contains(expected), "{error}");
        }
        let all = all_commands();
        assert!(SYNONYMS.iter().all(|(_, command)| all.find_subcommand(command).is_some()));
    }
}
