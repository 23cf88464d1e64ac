//! `callboard status`: shows a one-screen cluster overview.

use std::fmt::Write as _;

use callboard_client::{
    context::Context,
    error::CommandError,
    output::{Report, Table, Text, TextColor, to_json},
};
use callboard_common::{
    cluster::{ClusterJson, ClusterState, MemberState, Role, format_lag, format_time},
    diagnostics::{self, Problem, SNAPSHOT_CHECK, Severity},
    endpoint_failure::EndpointFailureKind,
    metric_names,
    sizes::format_size,
};

use crate::cluster::{MetricsClient, Scope, measure_changes, probe_cluster};

const EXAMPLES: &str = "\
Exits with status 0 if the cluster is healthy, and 1 if there are problems.
A warning about a client's certificate does not make the cluster unhealthy.
Members must respond within 2 seconds, or within --command-timeout if it is set.

Examples:
  callboard status
  callboard status --endpoints https://10.0.0.1:2379
  callboard status -w json | jq -r '.members[] | select(.role == \"down\") | .name'";

const JSON_FIELDS: &str = "\
JSON fields (null if the member does not report the value to this user):
  healthy                whether there are no problems
  cluster_id, revision, leases, authentication, cluster_version
  members[]
    id, name, version
    role                 leader, follower, learner, no leader, unknown, down or not started
    read_seconds         latency of a linearizable read
    behind               log entries that the member has yet to apply
    size, quota          in bytes
    endpoints[]          url, and error if it does not reach the member
    snapshot             only during a snapshot transfer: phase (writing, sending or
                         loading), size and sent in bytes
    unavailable          only if the member cannot serve: its reason, such as no_leader
    replica              only for a replica, whose role is learner: lag_seconds
  other_endpoints[]      entries of --endpoints that reach no member: url, error
  alarms[]               member, alarm
  certificates[]         place, expires, warn_after (Unix times)
  backup                 only if one is configured: age_seconds of the last good backup,
                         and uncertain if the responding members may not know the latest
  not_known[]            unavailable information, with the reason
  problems[]             summaries; `callboard doctor` shows the details";

/// What the role column shows during a snapshot transfer.
const RECEIVING: &str = "receiving snapshot";

/// Show a summary of the cluster
#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = format!("{JSON_FIELDS}\n\n{EXAMPLES}"))]
pub struct StatusArgs {}

/// Runs the command.
pub async fn run(context: &Context, _args: StatusArgs) -> Result<(), CommandError> {
    let metrics = MetricsClient::new(&context.global, context.client().await?)?;
    let mut state = probe_cluster(context, &metrics, Scope::All).await?;
    if diagnostics::needs_second_measurement(&state) {
        measure_changes(&mut state, &metrics).await;
    }
    let report = Overview::new(&state);
    context.print(&report)?;
    if report.problems.is_empty() { Ok(()) } else { Err(CommandError::failure("")) }
}

struct Overview<'a> {
    state: &'a ClusterState,
    /// The problems that make the cluster unhealthy.
    problems: Vec<Problem>,
    /// The other warnings, and the progress of snapshot transfers that are only advisory.
    notes: Vec<Problem>,
}

impl Overview<'_> {
    fn new(state: &ClusterState) -> Overview<'_> {
        let all = diagnostics::find(state).into_iter();
        let (problems, mut notes): (Vec<Problem>, _) = all.partition(|it| it.affects_health);
        notes.retain(|note| note.severity != Severity::Advice || note.check == SNAPSHOT_CHECK);
        Overview { state, problems, notes }
    }

    fn members(&self) -> Table {
        let headings =
            ["Member", "Role", "Latency", "Behind", "Version", "Size", "Quota used", "Endpoint"];
        let members = self.state.members.iter().map(|member| self.row(member));
        let others = self.state.other_endpoints.iter().map(|endpoint| {
            let mut row = vec![String::new(); headings.len()];
            "?".clone_into(&mut row[0]);
            let kind = endpoint.error.as_ref().map(|error| error.kind);
            let is_separate = kind == Some(EndpointFailureKind::SeparateStore);
            let role = if is_separate { "separate store" } else { Role::Down.name() };
            role.clone_into(&mut row[1]);
            row[headings.len() - 1].clone_from(&endpoint.url);
            row
        });
        Table {
            headings: headings.map(str::to_owned).into(),
            rows: members.chain(others).collect(),
        }
    }

    fn row(&self, member: &MemberState) -> Vec<String> {
        let read = match &member.read {
            Some(Ok(time)) => format!("{:.1} ms", time.as_secs_f64() * 1e3),
            Some(Err(_)) => "failed".to_owned(),
            None => String::new(),
        };
        let text = |number: Option<u64>| number.map_or_default(|number| number.to_string());
        let (role, behind) = if member.is_replica() {
            let works = member.role == Role::Learner || self.state.is_hidden(member);
            let lag = self.state.replica_lag(member).map_or("unknown".to_owned(), format_lag);
            (
                if works {
                    "replica".to_owned()
                } else {
                    format!("replica, {}", member.role.name())
                },
                lag,
            )
        } else {
            (member.role.name().to_owned(), text(self.state.lag(member)))
        };
        vec![
            member.label(),
            if member.snapshot.is_some() { RECEIVING.to_owned() } else { role },
            read,
            behind,
            // All members run the same product.
            member
                .version
                .as_ref()
                .and_then(|version| version.split(' ').next_back())
                .unwrap_or_default()
                .to_owned(),
            member.db_size.map_or_default(format_size),
            member.space_used().map_or_default(|used| format!("{:.0} %", used * 100.0)),
            // The scheme is optional in endpoints, and omitting it makes lines fit most terminals.
            member.endpoint().trim_start_matches("http://").to_owned(),
        ]
    }

    /// Returns a one-line summary of cluster-wide state.
    fn summary(&self) -> String {
        let state = self.state;
        let is_known = state.revision > 0;
        let mut parts = Vec::new();
        if is_known {
            parts.push(format!("revision {}", state.revision));
        }
        let keys = |member: &MemberState| {
            member.metrics.value(metric_names::ETCD_DEBUGGING_MVCC_KEYS_TOTAL)
        };
        parts.extend(state.members.iter().find_map(keys).map(|keys| format!("{keys} keys")));
        parts.extend(state.leases.map(|leases| format!("{leases} leases")));
        let auth = |is_on| if is_on { "authentication on" } else { "authentication off" };
        parts.extend(state.is_auth_enabled.map(|is_on| auth(is_on).to_owned()));
        let alarms = state.alarms.iter().map(|alarm| alarm.kind.as_str()).collect::<Vec<_>>();
        if !alarms.is_empty() {
            parts.push(format!("alarms: {}", alarms.join(", ")));
        } else if is_known {
            parts.push("no alarms".to_owned());
        }
        parts.extend(state.cluster_version().map(|version| format!("cluster version {version}")));
        let next = state.certificates.first();
        parts.extend(next.map(|next| {
            format!("next certificate to expire: {}, {}", format_time(next.not_after), next.place)
        }));
        parts.join(", ")
    }
}

impl Report for Overview<'_> {
    fn simple(&self, text: &mut Text) {
        text.table(&self.members(), |heading, content| match (heading, content) {
            ("Role", "leader" | "follower" | "replica") => Some(TextColor::Green),
            ("Role", "learner" | "unknown" | "not started" | RECEIVING) => Some(TextColor::Yellow),
            ("Role", _) | ("Latency", "failed") => Some(TextColor::Red),
            _ => None,
        });
        text.line("");
        if self.state.members.iter().any(MemberState::is_up) {
            text.label(self.summary() + "\n");
        }
        for note in &self.notes {
            text.colored(TextColor::Yellow, &note.message);
            text.line("");
        }
        for missing in self.state.missing() {
            text.label(format!("Unavailable: {missing}\n"));
        }
        if self.problems.is_empty() {
            if self.state.missing().is_empty() {
                text.colored(TextColor::Green, "The cluster is healthy.");
            } else {
                text.colored(TextColor::Yellow, "No problems found in the available information.");
            }
            text.line("");
            return;
        }
        for problem in &self.problems {
            let color = match problem.severity {
                Severity::Error => TextColor::Red,
                _ => TextColor::Yellow,
            };
            text.colored(color, &problem.message);
            text.line("");
        }
        text.line("Run `callboard doctor` for details and fixes.");
    }

    fn terminal(&self, text: &mut Text) {
        self.simple(text);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        let state = self.state;
        text.field("Healthy", self.problems.is_empty());
        text.field("ClusterID", state.id);
        text.field("Revision", state.revision);
        for member in &state.members {
            _ = writeln!(text);
            text.quoted_field("Name", member.name.as_bytes());
            text.field("ID", member.id);
            text.quoted_field("Role", member.role.name().as_bytes());
            text.quoted_field("Version", member.version.as_deref().unwrap_or_default().as_bytes());
            text.field("Behind", state.lag(member).unwrap_or_default());
            text.field("Size", member.db_size.unwrap_or_default());
            text.field("Quota", member.quota.unwrap_or_default());
            text.quoted_field("Endpoint", member.endpoint().as_bytes());
            text.quoted_field(
                "Error",
                member.error().map_or("", |error| &error.message).as_bytes(),
            );
            if member.is_replica() {
                text.field("ReplicaLag", state.replica_lag(member).unwrap_or(f64::INFINITY));
            }
            if let Some(transfer) = member.snapshot {
                text.field("SnapshotSize", transfer.size_bytes);
                text.field("SnapshotSent", transfer.sent_bytes);
            }
        }
        for problem in &self.problems {
            _ = writeln!(text);
            text.quoted_field("Problem", problem.message.as_bytes());
        }
        Some(())
    }

    fn callboard_table(&self) -> Option<Table> {
        Some(self.members())
    }

    fn json(&self) -> Option<String> {
        let problems = self.problems.iter().map(|problem| problem.message.as_str()).collect();
        to_json(&ClusterJson::new(self.state, self.problems.is_empty(), problems))
    }
}

#[cfg(test)]
mod tests {
    use callboard_common::cluster::Metrics;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_client_certificate_is_noted_in_a_healthy_cluster() {
        let metrics =
            Metrics::parse("callboard_tls_client_certificate_not_after_seconds{user=\"web\"} 1");
        let members = vec![MemberState { role: Role::Leader, metrics, ..MemberState::default() }];
        let mut state = ClusterState { time: 2, members, ..ClusterState::default() };
        state.add_loaded_certificates();

        let overview = Overview::new(&state);
        let [note] = &overview.notes[..] else { panic!("{:?}", overview.notes) };
        assert!(note.message.starts_with("a certificate has expired: client web"), "{note:?}");
        let json: Value = serde_json::from_str(&overview.json().unwrap()).unwrap();
        assert_eq!((&json["healthy"], &json["problems"]), (&json!(true), &json!([])));
    }

    #[test]
    fn a_snapshot_transfer_is_shown_with_its_progress() {
        for (is_learner, size, sent, phase, progress) in [
            (true, 0, 0, "writing", "the leader is still writing it"),
            (true, 100, 25, "sending", "25 B of 100 B sent (25 %)"),
            (false, 100, 100, "loading", "all 100 B sent, now loading"),
        ] {
            let member = |id, role| MemberState { id, role, ..MemberState::default() };
            let metrics = Metrics::parse(&format!(
                "callboard_peer_snapshot_size_bytes{{To=\"c\"}} {size}\n\
                 callboard_peer_snapshot_sent_bytes{{To=\"c\"}} {sent}\n"
            ));
            let members = vec![
                MemberState { metrics, ..member(0xa, Role::Leader) },
                member(0xb, Role::Follower),
                MemberState { is_learner, ..member(0xc, Role::NotStarted) },
            ];
            let mut state = ClusterState { members, ..ClusterState::default() };
            state.add_snapshot_transfers();

            let overview = Overview::new(&state);
            assert_eq!(overview.members().rows[2][..2], ["c", RECEIVING]);
            let shown = overview.notes.iter().chain(&overview.problems);
            let shown: Vec<&str> = shown.map(|problem| problem.message.as_str()).collect();
            assert_eq!(shown, [format!("c is receiving a snapshot: {progress}")]);

            let json: Value = serde_json::from_str(&overview.json().unwrap()).unwrap();
            assert_eq!(json["healthy"], is_learner);
            assert_eq!(json["members"][1].get("snapshot"), None);
            assert_eq!(json["members"][2]["role"], "unknown");
            assert_eq!(
                json["members"][2]["snapshot"],
                json!({"phase": phase, "size": size, "sent": sent})
            );
        }
    }
}
