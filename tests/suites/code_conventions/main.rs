//! Checks the code conventions that can be tested mechanically. Violations are printed as
//! `file:line: rule`.
//!
//! The [`IMPORTS`] table defines which modules may import which; every other rule is a function.

mod files;
mod import_cycles;
mod modules;
mod stale_entries;
mod string_errors;
mod versions;

use std::fs;
use std::path::Path;

use self::files::{all_files, root};

/// The maximum file length. Split longer files by topic.
const LINES_MAX: usize = 600;

/// The modules that each module of the crate may import besides itself. `*` allows all. A new
/// module needs a row. A submodule with a row counts as a separate module, also for its parent.
/// `tls` is in the package `callboard-common`.
#[rustfmt::skip] // a table is read by its rows
const IMPORTS: [(&str, &str); 28] = [
    ("types", ""),
    ("command", "types"),
    ("clock", "types"),
    ("freshness", "types"),
    ("identity", "types"),
    ("metrics", "types"),
    ("audit_log", "types clock"),
    ("net", ""),
    ("systemd", ""),
    ("config", "tls"),
    ("telemetry", "config"),
    ("unit_environment", "config"),
    ("storage", "types command identity"),
    ("backup_target", "types storage"),
    ("memory", "types storage tls"),
    ("published", "memory types freshness command storage wire clock identity"),
    ("wire", "types command storage"),
    ("startup", "types command storage wire identity"),
    ("startup::network", "types storage wire startup clock identity net tls config"),
    ("actors", "memory types freshness command storage published wire clock identity metrics telemetry tls"),
    ("service", "memory types freshness command storage published wire actors clock identity metrics audit_log telemetry tls config"),
    ("http", "memory types freshness command storage published wire startup actors service clock identity metrics audit_log telemetry tls config"),
    ("proxy", "memory types published http service clock metrics net systemd tls config"),
    ("node", "memory backup_target types freshness command storage published wire actors service http startup startup::network clock identity metrics audit_log telemetry net systemd tls config"),
    ("setup", "types command storage backup_target startup::network node clock identity unit_environment tls config"),
    ("cli", "*"),
    ("lib", "*"),
    ("main", "cli"),
];

/// Returns the module of the crate that a file belongs to: `storage` for `src/storage/disk/mod.rs`.
fn top_module(path: &str) -> Option<&str> {
    path.strip_prefix("src/")?.split(['/', '.']).next()
}

/// The files that must be pure although they are not engines.
const BESIDE_ENGINES: [&str; 15] = [
    "src/memory/pool/ledger.rs",
    "src/actors/raft_node/conf_change.rs",
    "src/actors/raft_node/contract.rs",
    "src/actors/raft_node/driver/mod.rs",
    "src/actors/raft_node/log.rs",
    "src/actors/raft_node/proposals/mod.rs",
    "src/actors/raft_node/raft_core.rs",
    "src/actors/raft_node/reads.rs",
    "src/actors/raft_node/wal_entry.rs",
    "src/actors/snapshotter/driver/mod.rs",
    "src/actors/store/compactor.rs",
    "src/actors/store/lessor.rs",
    "src/actors/store/trial_timers.rs",
    "src/actors/store/v3_lessor.rs",
    "src/actors/store/range_hub/mod.rs",
];

/// Returns whether a file must be pure: no clock, I/O, threads, runtime, or collections with
/// nondeterministic order.
fn is_pure(path: &str) -> bool {
    match top_module(path) {
        Some("types" | "command" | "wire" | "freshness") => true,
        Some("startup") => !path.starts_with("src/startup/network/"),
        Some("setup") => path.starts_with("src/setup/rollout/procedure/"),
        Some("storage") => !path.starts_with("src/storage/disk/"),
        Some("actors" | "memory" | "service") => {
            let is_engine = path.ends_with("/engine.rs") || path.contains("/engine/");
            is_engine || BESIDE_ENGINES.contains(&path)
        }
        _ if path.starts_with("crates/ctl/src/deployment/procedure/") => true,
        _ if path.starts_with("crates/ctl/src/instance/engine/") => true,
        _ => path.starts_with("crates/migrate/src/engine/") && !path.contains("/tests/"),
    }
}

/// Paths that a pure file must not use. The first part is a crate, a module or a type.
const IMPURE: [&str; 15] = [
    "actix",
    "actix_rt",
    "actix_web",
    "actix_http",
    "tokio",
    "rand",
    "rustix",
    "std::fs",
    "std::net",
    "std::thread",
    "std::process",
    "std::env",
    "std::time::Instant",
    "std::time::SystemTime",
    "std::collections::hash_map",
];
/// Names that a pure file must not use, wherever they are defined.
const IMPURE_NAMES: [&str; 4] = ["HashMap", "HashSet", "Instant", "SystemTime"];

type Rule = fn(&File) -> Vec<Violation>;

/// A file of the repository.
struct File {
    /// Relative to the root of the repository.
    path: String,
    text: String,
}

#[derive(Debug, PartialEq, Eq)]
struct Violation {
    path: String,
    line: usize,
    rule: String,
}

impl File {
    fn new(path: &str, text: &str) -> File {
        File { path: path.to_owned(), text: text.to_owned() }
    }

    fn violation(&self, line: usize, rule: impl Into<String>) -> Violation {
        Violation { path: self.path.clone(), line, rule: rule.into() }
    }

    fn is_rust(&self) -> bool {
        self.has_extension("rs")
    }

    fn has_extension(&self, extension: &str) -> bool {
        Path::new(&self.path).extension().is_some_and(|found| found == extension)
    }

    /// Returns the file without its inline test module.
    fn without_tests(&self) -> File {
        File::new(
            &self.path,
            self.text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or_default(),
        )
    }

    /// Returns the lines without comments, numbered from 1.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(at, line)| (at + 1, without_comment(line)))
    }

    /// Returns all paths in the code: each import separately, and paths in other lines.
    fn named_paths(&self) -> Vec<(usize, String)> {
        let mut named = Vec::new();
        let mut import: Option<(usize, String)> = None;
        for (line, code) in self.code() {
            let trimmed = code.trim();
            if import.is_none() && is_import(trimmed) {
                import = Some((line, String::new()));
            }
            if let Some((from, mut text)) = import.take() {
                text.push_str(trimmed);
                if trimmed.ends_with(';') {
                    let tree = text.split_once("use ").map_or("", |(_, tree)| tree);
                    expand_import("", tree.trim_end_matches(';'), &mut |path| {
                        named.push((from, path));
                    });
                } else {
                    import = Some((from, text));
                }
                continue;
            }
            for word in code.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':')) {
                let word = word.trim_matches(':');
                if !word.is_empty() {
                    named.push((line, word.to_owned()));
                }
            }
        }
        named
    }
}

fn without_comment(line: &str) -> &str {
    let comment = line.match_indices("//").find(|&(at, _)| !line[..at].ends_with(':'));
    comment.map_or(line, |(at, _)| &line[..at])
}

fn is_import(code: &str) -> bool {
    code.starts_with("use ") || (code.starts_with("pub") && code.contains(" use "))
}

/// Expands an import tree: `a::{b, c::{d, self}}` gives `a::b`, `a::c::d` and `a::c`.
fn expand_import(stem: &str, tree: &str, found: &mut impl FnMut(String)) {
    let tree = tree.trim();
    let join = |path: &str| match (stem, path) {
        ("", path) => path.to_owned(),
        (stem, "self") => stem.to_owned(),
        (stem, path) => format!("{stem}::{path}"),
    };
    let Some((head, inner)) = tree.split_once('{') else {
        if !tree.is_empty() {
            found(join(tree.split(" as ").next().unwrap_or(tree)));
        }
        return;
    };
    let head = head.trim_end_matches("::");
    let stem = if head.is_empty() { stem.to_owned() } else { join(head) };
    let inner = inner.strip_suffix('}').unwrap_or(inner);
    let (mut depth, mut from) = (0, 0);
    for (at, c) in inner.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                expand_import(&stem, &inner[from..at], found);
                from = at + 1;
            }
            _ => {}
        }
    }
    expand_import(&stem, &inner[from..], found);
}

fn is_below(path: &str, stem: &str) -> bool {
    path.strip_prefix(stem).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Returns the name under which [`IMPORTS`] lists a path that starts at the root of the crate.
fn row_name(path: &[&str]) -> String {
    let nested = path[..path.len().min(2)].join("::");
    if IMPORTS.iter().any(|row| row.0 == nested) { nested } else { path[0].to_owned() }
}

/// Modules only import what the table allows.
fn check_imports(file: &File) -> Vec<Violation> {
    let (Some(top), Some(own)) = (top_module(&file.path), modules::module_path(file)) else {
        return Vec::new();
    };
    let module = if own.len() > 1 { row_name(&own[1..]) } else { top.to_owned() };
    let allowed = IMPORTS.iter().find(|row| row.0 == module).map_or("", |row| row.1);
    let lines_before_tests = file.without_tests().text.lines().count();
    let violation = |(line, path): (usize, String)| {
        let path = if top == "main" { path.replacen("callboard::", "crate::", 1) } else { path };
        let mut from = own.clone();
        from.extend((line > lines_before_tests).then_some("tests"));
        // Any other path can start with a submodule.
        let relative = || from.iter().copied().chain(path.split("::")).collect();
        let target = modules::absolute(&from, &path).or_else(|| (own.len() > 1).then(relative))?;
        let other = (target.len() > 1).then(|| row_name(&target[1..]))?;
        let is_allowed =
            allowed == "*" || other == module || allowed.split(' ').any(|name| name == other);
        (!is_allowed).then(|| file.violation(line, format!("{module} may not use {other}")))
    };
    let paths = file.named_paths().into_iter().filter(|(_, path)| path.contains("::"));
    paths.filter_map(violation).collect()
}

/// Only `src/cli/` imports the client crates, except that `setup` and `unit_environment` may use
/// `callboard_client`. The crates under `crates/` do not import the server.
fn check_crate_imports(file: &File) -> Vec<Violation> {
    if modules::module_path(file).is_none() {
        return Vec::new();
    }
    let client_crates: &[&str] = match top_module(&file.path) {
        Some("setup" | "unit_environment") => &["callboard_ctl", "callboard_migrate"],
        _ => &["callboard_client", "callboard_ctl", "callboard_migrate"],
    };
    let may_use_client =
        ["src/cli/", "crates/ctl/", "crates/migrate/"].iter().any(|dir| file.path.starts_with(dir));
    let may_use_server = file.path.starts_with("src/");
    let violation = |(line, path): (usize, String)| {
        let is_forbidden = (!may_use_client
            && client_crates.iter().any(|name| is_below(&path, name)))
            || (!may_use_server && path.starts_with("callboard::"));
        is_forbidden.then(|| file.violation(line, format!("may not use {path} from that crate")))
    };
    file.named_paths().into_iter().filter_map(violation).collect()
}

/// APIs, engines and storage use messages, not the actors that handle them.
fn check_no_actors(file: &File) -> Vec<Violation> {
    let pure = is_pure(&file.path);
    if !pure && !file.path.starts_with("src/http/") {
        return Vec::new();
    }
    let is_actor = |path: &str| {
        let own = pure && is_below(path, "super::actor");
        own || (path.starts_with("crate::actors::") && path.split("::").any(|part| part == "actor"))
    };
    let named = file.named_paths().into_iter().filter(|(_, path)| is_actor(path));
    named.map(|(line, path)| file.violation(line, format!("uses an actor: {path}"))).collect()
}

/// An actor's `mod.rs` declares all messages that other modules can send or receive.
fn check_messages(file: &File) -> Vec<Violation> {
    if top_module(&file.path).is_none() || file.path.ends_with("/mod.rs") {
        return Vec::new();
    }
    let declares = |&((_, code), (_, next)): &((usize, &str), (usize, &str))| {
        (code.starts_with("#[rtype") && next.starts_with("pub "))
            || code.starts_with("impl ActorRequest for")
            || code.starts_with("impl actix::Message for")
    };
    let found = file.code().zip(file.code().skip(1)).filter(declares);
    found.map(|((line, _), _)| file.violation(line, "messages are declared in mod.rs")).collect()
}

/// Engines and storage are pure.
fn check_purity(file: &File) -> Vec<Violation> {
    if !is_pure(&file.path) {
        return Vec::new();
    }
    let impure = |path: &str| {
        IMPURE.iter().any(|stem| is_below(path, stem) && (*stem != path || stem.contains(':')))
            || path.split("::").any(|part| IMPURE_NAMES.contains(&part))
    };
    let named = file.named_paths().into_iter().filter(|(_, path)| impure(path));
    named
        .map(|(line, path)| file.violation(line, format!("engines and storage may not use {path}")))
        .collect()
}

/// What only Linux has is in one module. The compiler finds the rest in a build for macOS.
fn check_platform(file: &File) -> Vec<Violation> {
    const WORDS: [&str; 4] = ["\"/proc", "\"/sys/", "os::linux", "target_os"];
    let is_product = file.path.starts_with("src/") || file.path.starts_with("crates/");
    if !file.is_rust() || !is_product || file.path.starts_with("crates/common/src/platform/") {
        return Vec::new();
    }
    let found = file.code().filter(|(_, code)| WORDS.iter().any(|word| code.contains(word)));
    found.map(|(line, _)| file.violation(line, "belongs in callboard_common::platform")).collect()
}

/// Every file begins with a comment that states its purpose.
fn check_heads(file: &File) -> Vec<Violation> {
    let is_fine = !file.is_rust() || file.text.starts_with("//! ");
    if is_fine {
        Vec::new()
    } else {
        vec![file.violation(1, "must begin with //! and what the file is for")]
    }
}

/// No unfinished code and no disabled tests.
fn check_unfinished(file: &File) -> Vec<Violation> {
    const WORDS: [&str; 4] =
        [concat!("todo", "!("), concat!("unimplemented", "!("), concat!("#[", "ignore"), "dbg!("];
    if !file.is_rust() || file.path.starts_with("tests/suites/code_conventions/") {
        return Vec::new();
    }
    let found = file.code().filter(|(_, code)| WORDS.iter().any(|word| code.contains(word)));
    found.map(|(line, _)| file.violation(line, "unfinished code or an ignored test")).collect()
}

/// Files are not too long.
fn check_lengths(file: &File) -> Vec<Violation> {
    let lines = file.text.lines().count();
    if !file.is_rust() || lines <= LINES_MAX {
        return Vec::new();
    }
    vec![file.violation(LINES_MAX + 1, format!("{lines} lines, at most {LINES_MAX} are allowed"))]
}

/// No file contains paths of a developer's machine.
fn check_local_paths(file: &File) -> Vec<Violation> {
    const LOCAL_PATHS: [&str; 5] = [
        concat!("/ho", "me/"),
        concat!("/Us", "ers/"),
        concat!("/ro", "ot/"),
        concat!("/wo", "rk/"),
        concat!("/tmp", "/wt"),
    ];
    let lines = file.text.lines().enumerate();
    let found = lines.filter(|(_, line)| LOCAL_PATHS.iter().any(|place| line.contains(place)));
    found.map(|(at, _)| file.violation(at + 1, "a path of a developer's machine")).collect()
}

/// Markdown pages only mention files that exist.
fn check_links(file: &File) -> Vec<Violation> {
    const FOLDERS: [&str; 5] = ["src/", "tests/", "docs/", "config/", ".ci/"];
    if !file.has_extension("md") {
        return Vec::new();
    }
    let folder = Path::new(&file.path).parent().unwrap_or(Path::new(""));
    let is_there =
        |name: &str| root().join(name).exists() || root().join(folder).join(name).exists();
    let mut violations = Vec::new();
    for (at, line) in file.text.lines().enumerate() {
        let links = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let links = links.filter(|link| !link.contains("://") && !link.starts_with('#'));
        let words = line.split(|c: char| c.is_whitespace() || "`(),;|".contains(c));
        let words = words.map(|word| word.trim_end_matches(['.', ':']));
        let words = words.filter(|word| FOLDERS.iter().any(|folder| word.starts_with(folder)));
        let words = words.filter(|word| !word.contains(['*', '{', '<', '…', '[']));
        let named = links.chain(words).map(|name| name.split('#').next().unwrap_or(name));
        for name in named.filter(|name| !is_there(name)) {
            violations.push(file.violation(at + 1, format!("mentions a missing file: {name}")));
        }
    }
    violations
}

#[test]
fn all_files_follow_the_conventions() {
    let rules: [Rule; 11] = [
        check_imports,
        check_crate_imports,
        check_no_actors,
        check_messages,
        check_purity,
        check_platform,
        check_heads,
        check_unfinished,
        check_lengths,
        check_local_paths,
        check_links,
    ];
    let files = all_files();
    assert!(files.len() > 100, "the source files were not found");
    let violations = files.iter().flat_map(|file| rules.iter().flat_map(move |rule| rule(file)));
    let lines: Vec<String> =
        violations.map(|b| format!("{}:{}: {}", b.path, b.line, b.rule)).collect();
    assert!(lines.is_empty(), "code conventions are violated:\n{}", lines.join("\n"));
}

#[test]
fn errors_between_modules_are_typed() {
    let files = all_files();
    let violations = files.iter().flat_map(string_errors::check_string_errors);
    let lines: Vec<String> =
        violations.map(|b| format!("{}:{}: {}", b.path, b.line, b.rule)).collect();
    assert!(lines.is_empty(), "errors are not typed:\n{}", lines.join("\n"));
}

/// The README and `./check` use the same command to run the tests.
#[test]
fn the_test_command_is_the_same_everywhere() {
    let command = |path: &str| {
        let text = fs::read_to_string(root().join(path)).unwrap();
        let lines = text.lines().map(str::trim).filter(|line| line.starts_with("cargo test"));
        let found: Vec<String> = lines.map(str::to_owned).collect();
        assert_eq!(found.len(), 1, "{path} has one line with the test command: {found:?}");
        found[0].clone()
    };
    assert_eq!(command("README.md"), command("check"));
}

/// Each rule detects an example violation.
#[test]
fn each_rule_finds_violations() {
    let cases: [(Rule, &str, &str, usize); 32] = [
        (check_platform, "src/x.rs", "fn f() {\n    read(\"/proc/uptime\");\n}", 2),
        (check_crate_imports, "src/service/mod.rs", "use callboard_ctl::cluster::Scope;", 1),
        (check_crate_imports, "src/config/x.rs", "fn f() {\n    callboard_ctl::command();\n}", 2),
        (check_crate_imports, "src/http/x.rs", "use callboard_client::rpc;", 1),
        (check_crate_imports, "src/setup/x.rs", "use callboard_ctl::run;", 1),
        (check_imports, "src/setup/x.rs", "use crate::cli::StdStreams;", 1),
        (check_purity, "src/setup/rollout/procedure/mod.rs", "use std::fs;", 1),
        (check_crate_imports, "crates/common/src/x.rs", "use callboard_ctl as ctl;", 1),
        (check_crate_imports, "crates/ctl/src/x.rs", "use callboard::storage;", 1),
        (check_imports, "src/storage/x.rs", "use crate::{types::Index as _, http};", 1),
        (
            check_imports,
            "src/storage/x.rs",
            "use crate::types::Index;\nuse crate::actors::store;",
            2,
        ),
        (
            check_imports,
            "src/storage/x.rs",
            "use crate::{\n    types::{Index, Term},\n    http,\n};",
            1,
        ),
        (check_imports, "src/http/x.rs", "fn f() {\n    crate::node::run();\n}", 2),
        (check_imports, "src/startup/engine.rs", "use super::network::Rounds;", 1),
        (check_imports, "src/startup/mod.rs", "pub use network::Rounds;", 1),
        (check_imports, "src/startup/engine.rs", "use crate::config::Config;", 1),
        (check_imports, "src/http/x.rs", "use crate::startup::{network, replacement};", 1),
        (check_imports, "src/main.rs", "use callboard::{cli, storage};", 1),
        (check_purity, "src/startup/adoption/x.rs", "use tokio::time::sleep;", 1),
        (check_imports, "src/new.rs", "use crate::types::Index;", 1),
        (check_no_actors, "src/http/x.rs", "use crate::actors::{mailbox, store::actor::Store};", 1),
        (check_no_actors, "src/actors/store/engine/mod.rs", "use super::actor::Store;", 1),
        (check_purity, "src/storage/x.rs", "use std::{\n    fs,\n    io,\n};", 1),
        (check_purity, "src/storage/x.rs", "let now = std::time::Instant::now();", 1),
        (
            check_purity,
            "src/actors/store/engine/mod.rs",
            "use std::collections::{BTreeMap, HashMap};",
            1,
        ),
        (check_purity, "src/actors/store/engine/mod.rs", "use tokio::sync::mpsc;", 1),
        (check_messages, "src/actors/x/actor.rs", "#[rtype(result = \"()\")]\npub struct A;", 1),
        (check_heads, "src/x.rs", "use std::io;", 1),
        (check_unfinished, "src/x.rs", concat!("fn f() {\n    todo", "!()\n}"), 2),
        (check_lengths, "src/x.rs", &"\n".repeat(LINES_MAX + 1), LINES_MAX + 1),
        (check_local_paths, "docs/x.md", concat!("see\n/ho", "me/me/x"), 2),
        (check_links, "docs/x.md", "see [it](gone.md)", 1),
    ];
    for (rule, path, text, line) in cases {
        let file = File::new(path, text);
        let lines: Vec<usize> = rule(&file).iter().map(|violation| violation.line).collect();
        assert_eq!(lines, [line], "{path}: {text}");
    }
    for (rule, path, text) in [
        (check_purity as Rule, "src/storage/disk/real_disk.rs", "use std::fs;"),
        (
            check_purity,
            "src/storage/x.rs",
            "//! No `HashMap`, no `std::fs`.\nlet rand = 1; // std::thread",
        ),
        (check_imports, "src/startup/network/x.rs", "use crate::{config, startup::Ask};"),
        (check_imports, "src/cli/x.rs", "use crate::node;"),
        (check_crate_imports, "src/cli/x.rs", "use callboard_ctl::run;"),
        (check_crate_imports, "src/setup/x.rs", "use callboard_client::rpc;"),
        (check_crate_imports, "src/http/x.rs", "use callboard_common::cluster;"),
        (
            check_crate_imports,
            "crates/ctl/src/x.rs",
            "let hint = \"callboard: run callboard doctor\";",
        ),
        (check_no_actors, "src/http/x.rs", "let host = request.host();"),
        (
            check_links,
            "docs/x.md",
            "`src/{a,b}.rs`, `docs/*.md`, [home](https://example.com/docs/)",
        ),
    ] {
        let file = File::new(path, text);
        assert_eq!(rule(&file), [], "{path}: {text}");
    }
}
