//! The commands that show and change a member's options, in the form in which it is configured.

use crate::cluster::MemberState;

/// The metric that lists a member's configuration sources.
const SOURCES: &str = "callboard_config_source_info";

/// How a change to a configuration file is applied.
#[derive(Clone, Copy)]
pub(super) enum Activation {
    Restart,
    Reload,
}

fn sources<'a>(member: &'a MemberState, kind: &'a str) -> impl Iterator<Item = &'a str> {
    let all = member.metrics.by_labels(SOURCES, ["source", "name"]);
    all.filter(move |([source, _], _)| *source == kind).map(|([_, name], _)| name)
}

/// Whether the member reports how it is configured. etcd and release 0.2.0 do not.
pub(super) fn has_sources(member: &MemberState) -> bool {
    member.metrics.value(SOURCES).is_some()
}

/// Whether the member runs as `etcd.service`, as it does after it has replaced etcd in place.
pub(super) fn has_etcd_unit(member: &MemberState) -> bool {
    sources(member, "unit").any(|unit| unit == "etcd")
}

fn uses_variables(member: &MemberState) -> bool {
    !has_sources(member) || sources(member, "variable").next().is_some()
}

/// Returns the path of the configuration file, quoted for a shell.
fn file(member: &MemberState) -> Option<String> {
    let path = sources(member, "file").next()?;
    let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    Some(if is_plain { path.to_owned() } else { format!("'{}'", path.replace('\'', r"'\''")) })
}

/// Returns the command that sets an option. `service` is the name of the systemd unit.
pub(super) fn change(
    member: &MemberState,
    service: &str,
    (option, value): (&str, &str),
    activation: Activation,
) -> String {
    if let Some(file) = file(member) {
        let verb = match activation {
            Activation::Restart => "restart",
            Activation::Reload => "reload",
        };
        let command =
            format!("$EDITOR {file} && systemctl {verb} {service}  # set {option} to {value}");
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
    format!("echo {variable}={value} >> /etc/default/{service} && systemctl restart {service}")
}

/// Returns the command that shows the options whose names contain `word`.
pub(super) fn show(member: &MemberState, word: &str) -> String {
    match file(member) {
        Some(file) if uses_variables(member) => {
            format!("grep -i {word} {file} /etc/default/{}", super::service(&[member]))
        }
        Some(file) => format!("grep -i {word} {file}"),
        None if uses_variables(member) => {
            format!("grep -i {word} /etc/default/{}", super::service(&[member]))
        }
        None => format!("ps -o args= -C callboard | grep -i {word}"),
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
                format!("{SOURCES}{{name=\"{name}\",source=\"{source}\"}} 1")
            };
            let page = places.iter().map(line).collect::<Vec<_>>().join("\n");
            let member = MemberState { metrics: Metrics::parse(&page), ..MemberState::default() };
            let command = change(&member, "callboard", ("cors", "none"), Activation::Restart);
            assert_eq!(command, expected, "{places:?}");
        }
    }

    #[test]
    fn a_mailbox_is_also_named_as_in_its_table() {
        let metrics = Metrics::parse(&format!(r#"{SOURCES}{{name="/c.toml",source="file"}} 1"#));
        let member = MemberState { metrics, ..MemberState::default() };
        let command = change(&member, "callboard", ("mailbox-store", "8"), Activation::Reload);
        assert!(command.ends_with("mailbox-store to 8 (under [mailbox], the key is store)"));
    }
}
