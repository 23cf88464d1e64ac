//! The commands that restart a member and show its log, which depend on how it was started.

use crate::{cluster::MemberState, metric_names};

/// What has started a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Launcher {
    /// systemd, as the service with this name.
    Unit(&'static str),
    /// A shell, a container runtime or an unknown service.
    Other,
}

/// Returns the names of a member's configuration sources of one kind.
pub(super) fn sources<'a>(member: &'a MemberState, kind: &'a str) -> impl Iterator<Item = &'a str> {
    let all = member.metrics.by_labels(metric_names::CONFIG_SOURCE_INFO, ["source", "name"]);
    all.filter(move |([source, _], _)| *source == kind).map(|([_, name], _)| name)
}

impl Launcher {
    /// Returns the launcher of members that are assumed to run alike. Those that are down do not
    /// say that they lack a unit, and `setup` always installs one.
    pub fn of<'a>(members: impl IntoIterator<Item = &'a MemberState>) -> Launcher {
        let members: Vec<&MemberState> = members.into_iter().collect();
        let reports =
            |unit: &str| members.iter().any(|it| sources(it, "unit").any(|name| name == unit));
        if reports("etcd") || members.iter().any(|member| !member.is_callboard()) {
            Launcher::Unit("etcd")
        } else if reports("none")
            && !reports("callboard")
            && !members.iter().any(|member| member.is_from_setup())
        {
            Launcher::Other
        } else {
            Launcher::Unit("callboard")
        }
    }

    pub fn restart(self) -> String {
        match self {
            Launcher::Unit(unit) => format!("systemctl restart {unit}"),
            Launcher::Other => {
                "callboard serve FLAGS  # restart it the way it was started".to_owned()
            }
        }
    }

    /// Returns the command that shows the log. `arguments` are those of `journalctl`, namely
    /// `--grep WORD` and `-n LINES`, and may be followed by a semicolon and another command.
    pub fn log(self, arguments: &str) -> String {
        if let Launcher::Unit(unit) = self {
            return format!("journalctl -u {unit} {arguments}");
        }
        let (options, rest) = arguments.split_at(arguments.find(';').unwrap_or(arguments.len()));
        let value = |name: &str| options.split(' ').skip_while(|word| *word != name).nth(1);
        let lines = value("-n").unwrap_or("20");
        let command = match value("--grep") {
            Some(word) => format!("grep {word} LOG | tail -n {lines}"),
            None => format!("tail -n {lines} LOG"),
        };
        format!("{command}{rest}  # LOG has the member's standard error")
    }
}

#[cfg(test)]
mod tests {
    use crate::diagnostics::tests::{changed, cluster, described, recorded, stop};

    #[test]
    fn systemd_is_advised_only_for_a_member_that_it_may_run() {
        let by_variable = r#"callboard_config_source_info{name="ETCD_NAME",source="variable"} 1"#;
        let by_file = r#"callboard_config_source_info{name="/c.toml",source="file"} 1"#;
        for (fault, source, down) in [
            ("", "", 1),
            ("", "", 2),
            ("callboard_cors_any_origin 1", by_variable, 0),
            ("callboard_cors_any_origin 1", by_file, 0),
            ("callboard_tls_certificate_untrusted 1", "", 0),
            ("callboard_disk_full 1", "", 0),
            ("process_open_fds 99\nprocess_max_fds 100", "", 0),
        ] {
            for unit in ["none", "callboard"] {
                let line =
                    format!(r#"callboard_config_source_info{{name="{unit}",source="unit"}} 1"#);
                let lines: Vec<_> = fault.lines().chain(source.lines()).chain([&*line]).collect();
                let mut state = cluster(&lines);
                state.members[0].metrics = changed(&recorded(0), &[&line]);
                state.members.iter_mut().rev().take(down).for_each(stop);
                let advice = described(&state).join("\n");
                let words = ["systemctl", "journalctl", "/etc/default", "/var/lib"];
                let names_service = words.iter().any(|word| advice.contains(word));
                assert_eq!(names_service, unit != "none", "{fault} {down}: {advice}");
            }
        }
    }

    #[test]
    fn a_log_file_is_searched_like_the_journal() {
        for (arguments, command) in [
            ("-n 20", "tail -n 20 LOG  #"),
            ("--grep certificate -n 5", "grep certificate LOG | tail -n 5  #"),
            ("--grep audit; df -h", "grep audit LOG | tail -n 20; df -h  #"),
        ] {
            assert!(super::Launcher::Other.log(arguments).starts_with(command), "{arguments}");
        }
    }
}
