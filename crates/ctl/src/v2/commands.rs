//! Definitions of the v2 commands, their flags and their help texts.

use std::{ffi::OsString, fmt::Write as _};

use super::flags::{Flag, HELP, Kind, Order, Parsed, parse};

/// The etcdctl version that these commands match.
const VERSION: &str = "3.5.1";

/// A command, or a group of commands.
#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    /// The arguments, as the help shows them.
    arguments: &'static str,
    /// One line for the help.
    help: &'static str,
    flags: &'static [Flag],
    /// Empty for a leaf command.
    subcommands: &'static [Command],
}

/// A command line that can be run.
#[derive(Debug)]
pub struct Invocation {
    /// The command, like `member list`.
    pub command: String,
    /// The global flags.
    pub global: Parsed,
    /// The flags and arguments of the command.
    pub args: Parsed,
}

/// Text to print instead of running a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// For standard output.
    pub text: String,
    /// For standard error.
    pub error: String,
    /// The exit status.
    pub status: u8,
}

/// Finds the command specified by `args`.
pub fn find(args: Vec<OsString>) -> Result<Invocation, Usage> {
    let mut global = None;
    let (mut command, mut path, mut args) = (&ETCDCTL, ETCDCTL.name.to_owned(), args);
    loop {
        let is_group = !command.subcommands.is_empty();
        let order = if is_group { Order::FlagsFirst } else { Order::Any };
        let parsed = parse(command.flags, args, order).map_err(|error| Usage {
            text: format!(
                "Incorrect Usage{} {error}\n\n{}",
                if is_group { '.' } else { ':' },
                command.help_text(&path)
            ),
            error: error.to_string(),
            status: 1,
        })?;
        let print = |text| Usage { text, ..Usage::default() };
        if parsed.is_on("help") {
            return Err(print(command.help_text(&path)));
        }
        if parsed.is_on("version") {
            return Err(print(format!("etcdctl version: {VERSION}\nAPI version: 2\n")));
        }
        if !is_group {
            let command = path.split_once(' ').map_or("", |(_, command)| command).to_owned();
            return Ok(Invocation { command, global: global.unwrap_or_default(), args: parsed });
        }
        let mut names = parsed.arguments.iter().map(|name| name.to_string_lossy());
        let mut name = names.next();
        let is_help = matches!(name.as_deref(), Some("help" | "h"));
        if is_help {
            name = names.next();
        }
        let Some(name) = name else { return Err(print(command.help_text(&path))) };
        command = command.subcommands.iter().find(|known| known.name == name).ok_or_else(|| {
            Usage { text: String::new(), error: format!("No help topic for '{name}'"), status: 3 }
        })?;
        _ = write!(path, " {name}");
        if is_help {
            return Err(print(command.help_text(&path)));
        }
        args = parsed.arguments[1..].to_vec();
        global.get_or_insert(parsed);
    }
}

impl Command {
    fn help_text(&self, path: &str) -> String {
        let mut usage = path.to_owned();
        let is_root = path == self.name;
        if is_root {
            usage.push_str(" [global options]");
        }
        if !self.subcommands.is_empty() {
            usage.push_str(" command");
        }
        if is_root || !self.flags.is_empty() {
            usage.push_str(" [command options]");
        }
        let mut text = format!("NAME:\n   {path} - {}\n\nUSAGE:\n   {usage}", self.help);
        if !self.arguments.is_empty() {
            _ = write!(text, " {}", self.arguments);
        }
        text.push('\n');
        if !self.subcommands.is_empty() {
            text.push_str("\nCOMMANDS:\n");
            let commands = self.subcommands.iter();
            let rows = commands.map(|command| (command.name.to_owned(), command.help));
            push_columns(
                &mut text,
                rows.chain([("help, h".to_owned(), "show help for a command")]),
            );
        }
        text.push_str(if is_root { "\nGLOBAL OPTIONS:\n" } else { "\nOPTIONS:\n" });
        let flags = self.flags.iter().chain([&HELP]);
        push_columns(&mut text, flags.map(|flag| (flag.usage(), flag.help)));
        text
    }
}

impl Flag {
    fn usage(&self) -> String {
        let value = if self.kind == Kind::Switch { "" } else { " value" };
        let names = self.names.iter().map(|name| {
            let dashes = if name.len() == 1 { "-" } else { "--" };
            format!("{dashes}{name}{value}")
        });
        names.collect::<Vec<_>>().join(", ")
    }
}

fn push_columns(text: &mut String, rows: impl Iterator<Item = (String, &'static str)>) {
    let rows: Vec<_> = rows.collect();
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    for (name, help) in rows {
        _ = writeln!(text, "   {name:width$}  {help}");
    }
}

const fn flag(kind: Kind, names: &'static [&'static str], help: &'static str) -> Flag {
    Flag { names, kind, help }
}

const fn command(
    name: &'static str,
    arguments: &'static str,
    help: &'static str,
    flags: &'static [Flag],
) -> Command {
    Command { name, arguments, help, flags, subcommands: &[] }
}

const fn group(name: &'static str, help: &'static str, subcommands: &'static [Command]) -> Command {
    Command { name, arguments: "[arguments...]", help, flags: &[], subcommands }
}

const TTL: Flag = flag(Kind::Number, &["ttl"], "remove the key after this number of seconds");
const SORT: Flag = flag(Kind::Switch, &["sort"], "sort the keys");
const QUORUM: Flag = flag(Kind::Switch, &["quorum", "q"], "read what a majority of members has");
const RECURSIVE: Flag = flag(Kind::Switch, &["recursive", "r"], "include all keys below the key");
const AFTER: Flag = flag(Kind::Number, &["after-index"], "begin after this index, not now");
const ROLES: Flag = flag(Kind::List, &["roles"], "a role; may be repeated");
const PERMISSIONS: &[Flag] = &[
    flag(Kind::Text, &["path"], "the key, or the beginning of keys if * follows"),
    flag(Kind::Switch, &["read"], "only reading"),
    flag(Kind::Switch, &["write"], "only writing"),
    flag(Kind::Switch, &["readwrite", "rw"], "reading and writing"),
];

static ETCDCTL: Command = Command {
    name: "etcdctl",
    arguments: "[arguments...]",
    help: "the commands of etcd's v2 API",
    flags: &[
        flag(Kind::Switch, &["debug"], "print the requests as curl commands to standard error"),
        flag(Kind::Switch, &["no-sync"], "use only the given endpoints, not those of all members"),
        flag(Kind::Text, &["output", "o"], "simple, extended or json (default: simple)"),
        flag(
            Kind::Text,
            &["discovery-srv", "D"],
            "find the endpoints by the DNS records of this domain",
        ),
        flag(
            Kind::Switch,
            &["insecure-discovery"],
            "accept endpoints without TLS from DNS records",
        ),
        flag(Kind::Text, &["discovery-srv-name"], "a suffix of the DNS records' service name"),
        flag(Kind::Text, &["peers", "C"], "an old name of --endpoints"),
        flag(Kind::Text, &["endpoint"], "an old name of --endpoints"),
        flag(
            Kind::Text,
            &["endpoints"],
            "the URLs of members, separated by commas (default: http://127.0.0.1:2379,http://127.0.0.1:4001)",
        ),
        flag(Kind::Text, &["cert-file"], "the client's certificate (PEM)"),
        flag(Kind::Text, &["key-file"], "the key of the client's certificate (PEM)"),
        flag(
            Kind::Text,
            &["ca-file"],
            "the CA certificates that sign the servers' certificates (PEM)",
        ),
        flag(
            Kind::Text,
            &["username", "u"],
            "NAME or NAME:PASSWORD; a missing password is asked for",
        ),
        flag(Kind::Duration, &["timeout"], "how long to wait for one endpoint (default: 2s)"),
        flag(
            Kind::Duration,
            &["total-timeout"],
            "how long to wait for the result, except of a watch (default: 5s)",
        ),
        flag(Kind::Switch, &["version", "v"], "print the version"),
    ],
    subcommands: &[
        command(
            "backup",
            "",
            "copy the data of a stopped etcd; not possible here",
            &[
                flag(Kind::Text, &["data-dir"], "the data directory"),
                flag(Kind::Text, &["wal-dir"], "the directory of its log"),
                flag(Kind::Text, &["backup-dir"], "the directory for the copy"),
                flag(Kind::Text, &["backup-wal-dir"], "the directory for the copy of the log"),
                flag(Kind::Switch, &["with-v3"], "include the data of the v3 API"),
            ],
        ),
        command(
            "cluster-health",
            "",
            "ask all members whether they are healthy",
            &[flag(Kind::Switch, &["forever", "f"], "ask again every 10 seconds")],
        ),
        command(
            "mk",
            "<key> <value>",
            "create a key that does not exist yet",
            &[
                flag(
                    Kind::Switch,
                    &["in-order"],
                    "create a key with the next number in the directory <key>",
                ),
                TTL,
            ],
        ),
        command("mkdir", "<key>", "create a directory that does not exist yet", &[TTL]),
        command(
            "rm",
            "<key>",
            "remove a key",
            &[
                flag(Kind::Switch, &["dir"], "also remove an empty directory"),
                flag(
                    Kind::Switch,
                    &["recursive", "r"],
                    "remove a directory with all that is in it",
                ),
                flag(Kind::Text, &["with-value"], "only if this is its value"),
                flag(Kind::Number, &["with-index"], "only if this is its modified index"),
            ],
        ),
        command("rmdir", "<key>", "remove an empty directory, or a key", &[]),
        command("get", "<key>", "print the value of a key", &[SORT, QUORUM]),
        command(
            "ls",
            "[key]",
            "list a directory",
            &[
                SORT,
                flag(Kind::Switch, &["recursive", "r"], "list all directories below it, too"),
                flag(Kind::Switch, &["p"], "print a slash after the name of a directory"),
                QUORUM,
            ],
        ),
        command(
            "set",
            "<key> <value>",
            "set the value of a key",
            &[
                TTL,
                flag(Kind::Text, &["swap-with-value"], "only if this is its value"),
                flag(Kind::Number, &["swap-with-index"], "only if this is its modified index"),
            ],
        ),
        command("setdir", "<key>", "create a directory, or replace a key by one", &[TTL]),
        command("update", "<key> <value>", "set the value of a key that exists", &[TTL]),
        command("updatedir", "<key>", "set the time to live of a directory that exists", &[TTL]),
        command(
            "watch",
            "<key>",
            "print the next change of a key",
            &[flag(Kind::Switch, &["forever", "f"], "print all further changes"), AFTER, RECURSIVE],
        ),
        command(
            "exec-watch",
            "<key> -- <command> [args...]",
            "run a command after each change of a key",
            &[AFTER, RECURSIVE],
        ),
        group(
            "member",
            "list, add, remove and update members",
            &[
                command("list", "", "list the members", &[]),
                command("add", "<name> <peerURL>", "add a member", &[]),
                command("remove", "<memberID>", "remove a member", &[]),
                command("update", "<memberID> <peerURLs>", "change the peer URLs of a member", &[]),
            ],
        ),
        group(
            "user",
            "create and remove users, and give them roles",
            &[
                command(
                    "add",
                    "<user>",
                    "create a user; NAME:PASSWORD, or the password is asked for",
                    &[],
                ),
                command("get", "<user>", "show the roles of a user", &[]),
                command("list", "", "list the users", &[]),
                command("remove", "<user>", "remove a user", &[]),
                command("grant", "<user>", "give roles to a user", &[ROLES]),
                command("revoke", "<user>", "take roles from a user", &[ROLES]),
                command("passwd", "<user>", "change the password of a user", &[]),
            ],
        ),
        group(
            "role",
            "create and remove roles, and give them permissions",
            &[
                command("add", "<role>", "create a role", &[]),
                command("get", "<role>", "show the permissions of a role", &[]),
                command("list", "", "list the roles", &[]),
                command("remove", "<role>", "remove a role", &[]),
                command("grant", "<role>", "allow a role to use keys", PERMISSIONS),
                command("revoke", "<role>", "take a permission from a role", PERMISSIONS),
            ],
        ),
        group(
            "auth",
            "turn authentication on and off",
            &[
                command("enable", "", "require a user for all requests", &[]),
                command("disable", "", "accept requests without a user", &[]),
            ],
        ),
    ],
};
