//! `callboard doctor`: diagnoses current and impending cluster problems and suggests commands to
//! fix them.

use std::fmt::Write as _;

use callboard_client::{
    context::Context,
    error::CommandError,
    output::{Report, Table, Text, TextColor, shown, to_json},
    rpc::api::{
        callboardpb::GetClusterVersionRequest,
        etcdserverpb::{AuthRoleGetRequest, AuthRoleListRequest},
    },
    settings::GlobalArgs,
};
use callboard_common::{
    activity::{ClientOrder, ClientsReport, UsageReport},
    cluster::{ExposedKey, MemberState},
    diagnostics::{self, Problem, REJECTION_CHECK, RepairStep, Severity},
    metric_names,
    quoting::shell_quoted,
    sizes::format_size,
};
use serde::Serialize;

use super::{
    role::{described_range, empty_key_ranges},
    usage::shown_prefix,
};
use crate::cluster::{
    MetricsClient, Scope,
    activity::{ActivityClient, one_line},
    measure_changes, probe_cluster,
};

/// The line width for problem explanations.
const EXPLANATION_WIDTH: usize = 90;
/// The maximum number of watchers whose rejections are quoted.
const REJECTIONS_SHOWN_MAX: usize = 3;

const EXAMPLES: &str = "\
Exits with status 1 if there are errors or warnings, and 0 otherwise.

Examples:
  callboard doctor
  sudo callboard doctor   # on a member's host
  callboard doctor --endpoints https://10.0.0.1:2379 --user root
  callboard doctor -w json | jq -r '.problems[] | select(.severity == \"error\") | .message'";

const JSON_FIELDS: &str = "\
JSON:
  problems[]      the most urgent first
    severity      error (clients are affected), warning (they will be) or advice
    check         the stable name of the check
    message       a summary of the problem
    explanation   its impact or cause
    steps[]       the steps that fix it
      command     the command
      on[]        the members on whose hosts to run it; if empty, run it locally
  not_known[]   unavailable information, with the reason";

/// Diagnose cluster problems and suggest fixes
#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = format!("{JSON_FIELDS}\n\n{EXAMPLES}"))]
pub struct DoctorArgs {}

/// Runs the command.
pub async fn run(context: &Context, _args: DoctorArgs) -> Result<(), CommandError> {
    let metrics = MetricsClient::new(&context.global, context.client().await?)?;
    let mut state = probe_cluster(context, &metrics, Scope::All).await?;
    if state.members.iter().any(|member| !member.metrics.is_empty()) {
        measure_changes(&mut state, &metrics).await;
    }
    if let Some(member) = state.members.iter().find(|member| {
        member.metrics.value(metric_names::SERVICES_SKIPPED_KEYS).is_some_and(|keys| keys > 0.0)
    }) {
        let skipped =
            metrics.skipped_services(member.endpoint(), context.global.dial_timeout).await;
        state.skipped_services = skipped.unwrap_or_default();
    }
    let is_open = |(_, ranges)| ranges > 0.0;
    if state.members.iter().any(|member| {
        member.metrics.by_label(metric_names::AUTH_ANONYMOUS_RANGES, "access").any(is_open)
    }) {
        // Only root may see the ranges, and the problem is reported without them too.
        let guest = context.call(AuthRoleGetRequest { role: "guest".to_owned() }).await;
        state.guest_ranges = guest.iter().flat_map(|it| &it.perm).map(described_range).collect();
    }
    if state.is_auth_enabled == Some(true) && state.members.iter().any(MemberState::is_callboard) {
        state.empty_key_permissions = empty_key_permissions(context).await;
        state.exposed_keys = exposed_keys(context).await;
    }
    let mut problems = diagnostics::find(&state);
    let activity = ActivityClient::new(context).await?;
    name_contributors(&activity, &mut problems).await;
    name_rejections(&activity, &mut problems).await;
    let is_unprivileged = context.global.has_member_certificate
        && context.global.user.is_none()
        && state.is_auth_enabled != Some(false);
    for step in problems.iter_mut().flat_map(|problem| &mut problem.steps) {
        if let Some(command) = step.command.strip_prefix("callboard ").filter(|_| step.is_client) {
            step.command = if is_unprivileged {
                format!("callboard {command}  # on the administrator's workstation")
            } else {
                context.command_line(command)
            };
        } else {
            step.command = with_cluster(&step.command, &context.global);
        }
    }
    let mut not_known = state.missing();
    if is_unprivileged && state.is_auth_enabled == Some(true) {
        not_known
            .push("permissions of roles: an administrator must run doctor to check them".into());
    }
    let report = Diagnosis { problems, not_known, members: state.members.len() };
    context.print(&report)?;
    if report.problems.iter().any(|problem| problem.severity != Severity::Advice) {
        return Err(CommandError::failure(""));
    }
    Ok(())
}

/// Makes the `setup` commands in a line act on this cluster, even if the current context is another.
fn with_cluster(line: &str, global: &GlobalArgs) -> String {
    const SETUP: &str = "callboard setup ";
    let flag = match &global.context {
        _ if ["endpoints", "discovery-srv"].iter().any(|it| global.given.contains(it)) => {
            "--dir DIR".to_owned()
        }
        Some(name) if global.given.is_flag("context") => {
            format!("--context {}", shell_quoted(name))
        }
        _ => return line.to_owned(),
    };
    let mut parts = line.split(SETUP);
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |line, part| {
        let (subcommand, rest) = part.split_at(part.find(' ').unwrap_or(part.len()));
        format!("{line}{SETUP}{subcommand} {flag}{rest}")
    })
}

/// Returns the role of each permission with an empty key, and the command that revokes it. Only
/// root may list the roles.
async fn empty_key_permissions(context: &Context) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for role in context.call(AuthRoleListRequest {}).await.unwrap_or_default().roles {
        for end in empty_key_ranges(context, &role).await.unwrap_or_default() {
            let end = range_end_argument(&end);
            let command = format!("role revoke-permission {} '' {end}", shell_quoted(&role));
            found.push((role.clone(), command));
        }
    }
    found
}

/// Returns the keys that roles reach only through a trailing slash. Only root may list them.
async fn exposed_keys(context: &Context) -> Vec<ExposedKey> {
    let found = context.call(GetClusterVersionRequest {}).await.unwrap_or_default().exposed_keys;
    let described = found.into_iter().map(|it| {
        let (start, end) = (key_argument(&it.range_start), range_end_argument(&it.range_end));
        let role = shell_quoted(&it.role);
        let repair = format!("role grant-permission {role} {} {start} {end}", it.access);
        ExposedKey { key: shown(&it.key), role: it.role, repair }
    });
    described.collect()
}

fn key_argument(key: &[u8]) -> String {
    std::str::from_utf8(key).map_or_else(|_| format!("$'{}'", key.escape_ascii()), shell_quoted)
}

fn range_end_argument(end: &[u8]) -> String {
    if end == b"\0" { "--from-key".to_owned() } else { key_argument(end) }
}

/// Adds the largest prefix or the busiest client to the problems with the quota and with overload,
/// if the user may see them.
async fn name_contributors(client: &ActivityClient, problems: &mut [Problem]) {
    for problem in problems.iter_mut().filter(|problem| problem.severity != Severity::Advice) {
        let sentence = match (problem.check, &problem.limit) {
            ("quota" | "memory" | "alarm-nospace", _) => largest_prefix(client).await,
            (_, Some(option)) => busiest_client(client, option).await,
            _ => None,
        };
        if let Some(sentence) = sentence {
            let separator = if problem.explanation.is_empty() { "" } else { ". " };
            _ = write!(problem.explanation, "{separator}{sentence}");
        }
    }
}

/// Adds the names and reasons to the problem of a rejected change, if the user may see them. Removes
/// the problem if the members only remember a rejection that has been resolved.
async fn name_rejections(client: &ActivityClient, problems: &mut Vec<Problem>) {
    let Some(index) = problems.iter().position(|it| it.check == REJECTION_CHECK) else { return };
    let target = format!("/watchers?prefix=&limit={REJECTIONS_SHOWN_MAX}");
    let Ok(report) = client.watchers(&target).await else { return };
    let named = report.named;
    if named.rejected == 0 && report.unavailable.is_empty() {
        problems.remove(index);
        return;
    }
    let explanation = &mut problems[index].explanation;
    for watcher in named.watchers.iter().take(named.rejected) {
        let reason = watcher.reason.as_deref().unwrap_or("rejected");
        _ = write!(explanation, ". {}: {}", one_line(&watcher.name), one_line(reason));
    }
    if named.rejected > REJECTIONS_SHOWN_MAX {
        _ = write!(explanation, ". In all, {} watchers reject their keys", named.rejected);
    }
}

async fn largest_prefix(client: &ActivityClient) -> Option<String> {
    let report: UsageReport = client.get("/usage?sort=size&limit=1").await.ok()?;
    let usage = report.prefixes.first()?;
    let size = format_size(usage.bytes + usage.history_bytes);
    Some(format!(
        "The largest prefix is {}, with {size} including history",
        shown_prefix(&usage.prefix)
    ))
}

/// Names the client that uses most of what `option` limits.
async fn busiest_client(client: &ActivityClient, option: &str) -> Option<String> {
    let order = ClientOrder::of_option(option);
    let (sort, _) = ClientOrder::NAMES.into_iter().find(|(_, named)| *named == order)?;
    let report: ClientsReport = client.get(&format!("/clients?sort={sort}&limit=1")).await.ok()?;
    Some(format!("The busiest client is {}", one_line(&report.clients.first()?.client.to_string())))
}

#[derive(Serialize)]
struct Diagnosis {
    problems: Vec<Problem>,
    not_known: Vec<String>,
    #[serde(skip)]
    members: usize,
}

impl Report for Diagnosis {
    fn simple(&self, text: &mut Text) {
        for (index, problem) in self.problems.iter().enumerate() {
            if index > 0 {
                text.line("");
            }
            let (name, color) = described(problem.severity);
            text.colored(color, name);
            text.label(format!("  {}\n", problem.message));
            for line in wrapped(&problem.explanation, EXPLANATION_WIDTH) {
                text.label(format!("         {line}\n"));
            }
            for RepairStep { on, command, .. } in &problem.steps {
                let place =
                    if on.is_empty() { String::new() } else { format!("on {}: ", on.join(", ")) };
                text.label(format!("         {place}$ {command}\n"));
            }
        }
        if self.problems.is_empty() {
            let members = if self.members == 1 {
                "The member".to_owned()
            } else {
                format!("All {} members", self.members)
            };
            let verb = if self.members == 1 { "is" } else { "are" };
            text.colored(TextColor::Green, &format!("{members} {verb} healthy."));
            text.line("");
        }
        if !self.not_known.is_empty() {
            text.line("");
        }
        for missing in &self.not_known {
            text.label(format!("Unavailable: {missing}\n"));
        }
    }

    fn terminal(&self, text: &mut Text) {
        self.simple(text);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        for problem in &self.problems {
            text.quoted_field("Severity", described(problem.severity).0.trim_end().as_bytes());
            text.quoted_field("Check", problem.check.as_bytes());
            text.quoted_field("Message", problem.message.as_bytes());
            text.quoted_field("Explanation", problem.explanation.as_bytes());
            for RepairStep { on, command, .. } in &problem.steps {
                text.quoted_field("Members", on.join(",").as_bytes());
                text.quoted_field("Command", command.as_bytes());
            }
            _ = writeln!(text);
        }
        Some(())
    }

    fn callboard_table(&self) -> Option<Table> {
        let rows = self.problems.iter().map(|problem| {
            let commands = problem.steps.iter().map(|step| step.command.as_str());
            vec![
                described(problem.severity).0.trim_end().to_owned(),
                problem.message.clone(),
                commands.collect::<Vec<_>>().join("; "),
            ]
        });
        let headings = ["severity", "problem", "commands"].map(str::to_owned).into();
        Some(Table { headings, rows: rows.collect() })
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }
}

/// Wraps text at `width` characters. Longer words are not broken.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Returns a severity's fixed-width label and its color.
fn described(severity: Severity) -> (&'static str, TextColor) {
    match severity {
        Severity::Error => ("ERROR  ", TextColor::Red),
        Severity::Warning => ("WARNING", TextColor::Yellow),
        Severity::Advice => ("ADVICE ", TextColor::Green),
    }
}

#[cfg(test)]
mod tests {
    use callboard_client::settings::Program;

    use super::*;

    #[test]
    fn setup_commands_name_the_cluster_unless_it_is_the_current_one() {
        for (flag, expected) in [
            ("--debug", ""),
            ("--context=prod", " --context prod"),
            ("--endpoints=a:1", " --dir DIR"),
        ] {
            let args = vec!["doctor".into(), flag.into()];
            let (line, given) =
                crate::parse::<crate::CommandLine>(Program::Callboard, args, &<_>::default())
                    .unwrap();
            assert_eq!(
                with_cluster(
                    "callboard setup member n=h && callboard setup apply",
                    &GlobalArgs { given, ..line.global }
                ),
                format!("callboard setup member{expected} n=h && callboard setup apply{expected}")
            );
        }
    }

    #[test]
    fn explanations_are_wrapped_at_words() {
        assert_eq!(wrapped("one two  three fourfive", 7), ["one two", "three", "fourfive"]);
        assert_eq!(wrapped("", 7), [""; 0]);
    }
}
