//! Tests of the files in `config/`, which must all load, and of the two texts that are generated
//! from the option table: `config/callboard.toml` and the end of `docs/server-reference.md`.

use super::super::settings::{Kind, SETTINGS, Section, Setting, SettingSupport};
use super::*;

const HEAD: &str = "\
# Every Callboard option, with its default. The etcd options that are accepted but have no effect
# are in the manual, under \"Ignored options\".
#
#   callboard serve --config-file /etc/callboard/callboard.toml
#
# To change an option, remove the # before its name. Only `merge-with-flags` is already
# set. Each option is also a flag (--data-dir) and an environment variable (ETCD_DATA_DIR or
# CALLBOARD_DATA_DIR), over which this file takes precedence. Names and meanings are etcd's, unless
# marked \"Not in etcd\". etcd's YAML files work too. Durations are strings, such as \"100ms\" or
# \"1h30m\".";

const IGNORED_HEAD: &str = "\
## Ignored options

Callboard accepts the following etcd options, so you can leave them in a configuration that you bring
from etcd. They accept any value and have no effect, and the member logs a notice for each one that
is set. [Options](options.md) lists the options that do have an effect.

| Options | Why they have no effect |
|---|---|";

const GATES_HEAD: &str = "
### Feature gates

The member logs a notice for each of these gates that `feature-gates` enables. etcd's other gates
concern only its implementation.

| Gate | What Callboard does instead |
|---|---|";

const UNSUPPORTED_HEAD: &str = "
### Unsupported options

Any value but the default prevents startup, because you would be relying on a missing feature.

| Options | Missing feature |
|---|---|";

fn with_effect() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(|setting| setting.support == SettingSupport::Used)
}

/// Generates the section "Ignored options" from the option table, with one row for each reason.
fn ignored_options_section() -> String {
    let (mut ignored, mut unsupported) = (vec![IGNORED_HEAD.into()], vec![UNSUPPORTED_HEAD.into()]);
    for setting in SETTINGS {
        let (rows, reason): (&mut Vec<String>, _) = match setting.support {
            SettingSupport::Used => continue,
            SettingSupport::Ignored(reason) => (&mut ignored, reason),
            SettingSupport::NotYet(feature) => (&mut unsupported, feature),
        };
        let alike = SETTINGS.iter().filter(|other| other.support == setting.support);
        let names: Vec<_> = alike.flat_map(Setting::names).map(|it| format!("`{it}`")).collect();
        let row = format!("| {} | {reason} |", names.join(", "));
        if !rows.contains(&row) {
            rows.push(row);
        }
    }
    let gates = crate::config::feature_gates::GATES;
    ignored.push(GATES_HEAD.into());
    ignored.extend(gates.map(|(name, effect)| format!("| `{name}` | {effect} |")));
    [ignored, unsupported].concat().join("\n") + "\n"
}

/// Checks that the file at `path` has this text. `UPDATE_GOLDEN=1` rewrites the file.
fn assert_generated(path: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text, "UPDATE_GOLDEN=1 rewrites it");
}

/// Generates `config/callboard.toml` from the option table.
fn commented_toml() -> String {
    let mut lines = vec![HEAD.to_owned()];
    let mut section = None;
    for setting in with_effect().filter(|s| s.section != Section::Mailbox) {
        if section.replace(setting.section) != Some(setting.section) {
            lines.push(format!("\n\n# ---- {} ----", setting.section.title()));
        }
        lines.push(describe(setting));
        lines.push(match setting.name {
            "merge-with-flags" => "# The default is false.\nmerge-with-flags = true".to_owned(),
            name => format!("#{name} = {}", literal(setting)),
        });
    }
    lines.push(format!("\n\n# ---- {} ----", Section::Mailbox.title()));
    lines.push("# The flags are --mailbox-raft-node and so on. This table must come last.".into());
    lines.push("[mailbox]".into());
    for setting in with_effect().filter(|s| s.section == Section::Mailbox) {
        lines.push(describe(setting));
        lines.push(format!("#{} = {}", key(setting), literal(setting)));
    }
    lines.join("\n") + "\n"
}

fn key(setting: &Setting) -> &'static str {
    setting.name.strip_prefix("mailbox-").unwrap_or(setting.name)
}

fn describe(setting: &Setting) -> String {
    let mut sentences = vec![setting.help.to_owned()];
    if let Kind::Choice(choice) = setting.kind {
        let choice: Vec<&str> = choice.iter().copied().filter(|w| !w.is_empty()).collect();
        sentences.push(format!("One of: {}.", choice.join(", ")));
    }
    if !setting.is_in_etcd {
        sentences.push("Not in etcd.".to_owned());
    }
    if setting.is_in_etcd && !setting.aliases.is_empty() {
        sentences.push(format!("Also known as {}.", setting.aliases.join(", ")));
    }
    if setting.is_cluster_wide {
        sentences.push("Use the same value on all members.".to_owned());
    }
    format!("\n{}", wrap(&sentences.join(" ")))
}

fn wrap(words: &str) -> String {
    let mut lines = vec![String::from("#")];
    for word in words.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= 100 => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(format!("# {word}")),
        }
    }
    lines.join("\n")
}

fn literal(setting: &Setting) -> String {
    match setting.kind {
        Kind::Bool | Kind::Count(..) | Kind::Signed => setting.default.to_owned(),
        _ => format!("{:?}", setting.default),
    }
}

#[test]
fn the_manual_lists_every_option_without_effect() {
    let page = include_str!("../../../docs/server-reference.md");
    let (before, _) = page.split_once("## Ignored options\n").unwrap();
    let section = ignored_options_section();
    assert_generated("docs/server-reference.md", &format!("{before}{section}"));
}

#[test]
fn callboard_toml_has_every_other_option_with_its_default() {
    let text = commented_toml();
    assert_generated("config/callboard.toml", &text);
    let unchanged = from_file("callboard.toml", &text).unwrap();
    let expected = Config::default();
    assert_eq!((&unchanged.config, unchanged.notices.len()), (&expected, 0));

    // Uncommenting every option must not change the configuration, except that a `max-txn-ops` that is
    // set also limits plain writes.
    let uncommented: Vec<&str> = text
        .lines()
        .map(|line| line.strip_prefix('#').filter(|l| !l.starts_with([' ', '#'])).unwrap_or(line))
        .collect();
    let all = from_file("callboard.toml", &uncommented.join("\n")).unwrap();
    assert_eq!(all.config, Config { plain_txn_ops_max: 128, ..expected });
    for setting in with_effect() {
        let start = format!("{} = ", key(setting));
        assert!(uncommented.iter().any(|line| line.starts_with(&start)), "{start}");
    }
}

#[test]
fn the_etcd_style_example_loads() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/etcd-style.yaml");
    let LoadedConfig { config, .. } = loaded(&["--config-file", path.to_str().unwrap()], &[]);
    assert_eq!(config.name, "member-1");
    assert_eq!(config.cors, ["none"]);
    assert_eq!(config.auto_compaction, AutoCompaction::Period(Duration::from_secs(3600)));
    assert_eq!(verify_bootstrap(&config), Ok(()));
}

#[test]
fn the_single_member_example_loads_without_notices() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/single-member.toml");
    let LoadedConfig { config, notices, .. } =
        loaded(&["--config-file", path.to_str().unwrap()], &[]);
    assert_eq!((config.name.as_str(), notices.len()), ("callboard-1", 0), "{notices:?}");
    assert_eq!(config.auto_compaction, Config::default().auto_compaction);
    assert_eq!(config.cors, ["none"]);
    assert_eq!(verify_bootstrap(&config), Ok(()));
}

#[test]
fn the_local_example_watches_its_file_and_keeps_the_other_defaults() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/local.toml");
    let with_file = loaded(&["--config-file", path.to_str().unwrap()], &[]);
    let flags = ["--watch-config-file"];
    assert_eq!(with_file.config, loaded(&flags, &[]).config);
    assert_eq!(with_file.notices, [""; 0]);
}

#[test]
fn the_file_of_the_service_changes_no_option() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/service.toml");
    let variables = [("ETCD_DATA_DIR", "/var/lib/callboard"), ("ETCD_CORS", "https://a.example")];
    let with_file = loaded(&["--name=n1", "--config-file", path.to_str().unwrap()], &variables);
    assert_eq!(with_file.config, loaded(&["--name=n1"], &variables).config);
    assert_eq!(with_file.notices, [""; 0]);
}
