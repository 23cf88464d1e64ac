//! The commands that show and change a member's options, in the form in which it is configured.

use super::launcher::{Launcher, sources};
use crate::{cluster::MemberState, metric_names, quoting::shell_quoted};

/// How a change to a configuration file is applied.
#[derive(Clone, Copy)]
pub(super) enum Activation {
    Restart,
    Reload,
}

/// Whether the member reports how it is configured. etcd does not, and neither does a member that
/// is down.
fn has_sources(member: &MemberState) -> bool {
    member.metrics.value(metric_names::CONFIG_SOURCE_INFO).is_some()
}

fn uses_variables(member: &MemberState) -> bool {
    !has_sources(member) || sources(member, "variable").next().is_some()
}

/// Returns the path of the configuration file, quoted for a shell.
fn file(member: &MemberState) -> Option<String> {
    sources(member, "file").next().map(shell_quoted)
}

/// Returns the command that applies a changed configuration file.
fn activate(launcher: Launcher, activation: Activation) -> String {
    match (launcher, activation) {
        (Launcher::Unit(unit), Activation::Restart) => format!("systemctl restart {unit}"),
        (Launcher::Unit(unit), Activation::Reload) => format!("systemctl reload {unit}"),
        (Launcher::Other, Activation::Restart) => "callboard serve FLAGS".to_owned(),
        (Launcher::Other, Activation::Reload) => "kill -HUP $(cat DATA-DIR/lock)".to_owned(),
    }
}

/// Returns the command that edits and reloads the configuration file.
pub(super) fn edit(member: &MemberState) -> String {
    let file = file(member).unwrap_or_else(|| "FILE".to_owned());
    format!("$EDITOR {file} && {}", activate(Launcher::of([member]), Activation::Reload))
}

/// Returns the command that sets an option.
pub(super) fn change(
    member: &MemberState,
    (option, value): (&str, &str),
    activation: Activation,
) -> String {
    let launcher = Launcher::of([member]);
    if let Some(file) = file(member) {
        let activate = activate(launcher, activation);
        let command = format!("$EDITOR {file} && {activate}  # set {option} to {value}");
        return match option.strip_prefix("mailbox-") {
            Some(key) => format!("{command} (under [mailbox], the key is {key})"),
            None => command,
        };
    }
    // A variable for an option that a flag sets is an error.
    if !uses_variables(member) || sources(member, "flag").any(|flag| flag == option) {
        return format!("callboard serve --{option}={value} OTHER-FLAGS  # restart it this way");
    }
    let name = option.to_uppercase().replace('-', "_");
    let preferred = format!("CALLBOARD_{name}"); // takes precedence if it is set
    let is_set = sources(member, "variable").any(|variable| variable == preferred);
    let variable = if is_set { preferred } else { format!("ETCD_{name}") };
    match launcher {
        Launcher::Unit(unit) => {
            format!("echo {variable}={value} >> /etc/default/{unit} && systemctl restart {unit}")
        }
        Launcher::Other => {
            format!("{variable}={value} callboard serve FLAGS  # restart it this way")
        }
    }
}

/// Returns the command that shows the options whose names contain `word`.
pub(super) fn show(member: &MemberState, word: &str) -> String {
    match (file(member), Launcher::of([member])) {
        (Some(file), Launcher::Unit(unit)) if uses_variables(member) => {
            format!("grep -i {word} {file} /etc/default/{unit}")
        }
        (None, Launcher::Unit(unit)) if uses_variables(member) => {
            format!("grep -i {word} /etc/default/{unit}")
        }
        (file, Launcher::Other) if uses_variables(member) => {
            let file = file.map_or_default(|file| format!(" - {file}"));
            format!("ps eww -o args= -C callboard | tr ' ' '\\n' | grep -i {word}{file}")
        }
        (Some(file), _) => format!("grep -i {word} {file}"),
        (None, _) => format!("ps -o args= -C callboard | grep -i {word}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Metrics;

    #[test]
    fn a_change_has_the_form_of_the_configuration() {
        let variable =
            "echo ETCD_CORS=none >> /etc/default/callboard && systemctl restart callboard";
        let flag = "callboard serve --cors=none OTHER-FLAGS  # restart it this way";
        let cases: [(&[(&str, &str)], &str); 7] = [
            (&[], variable),
            (&[("variable", "ETCD_NAME"), ("flag", "data-dir")], variable),
            (&[("variable", "CALLBOARD_CORS")], &variable.replace("ETCD", "CALLBOARD")),
            (&[("variable", "ETCD_NAME"), ("flag", "cors")], flag),
            (&[("flag", "data-dir")], flag),
            (&[("default", "")], flag),
            (
                &[("file", "/etc/a b.toml")],
                "$EDITOR '/etc/a b.toml' && systemctl restart callboard  # set cors to none",
            ),
        ];
        for (places, expected) in cases {
            let line = |(source, name): &(&str, &str)| {
                format!("callboard_config_source_info{{name=\"{name}\",source=\"{source}\"}} 1")
            };
            let page = places.iter().map(line).collect::<Vec<_>>().join("\n");
            let member = MemberState { metrics: Metrics::parse(&page), ..MemberState::default() };
            let command = change(&member, ("cors", "none"), Activation::Restart);
            assert_eq!(command, expected, "{places:?}");
        }
    }

    #[test]
    fn a_mailbox_is_also_named_as_in_its_table() {
        let metrics =
            Metrics::parse(r#"callboard_config_source_info{name="/c.toml",source="file"} 1"#);
        let member = MemberState { metrics, ..MemberState::default() };
        let command = change(&member, ("mailbox-store", "8"), Activation::Reload);
        assert!(command.ends_with("mailbox-store to 8 (under [mailbox], the key is store)"));
    }
}
