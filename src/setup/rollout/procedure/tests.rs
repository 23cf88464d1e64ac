//! Each row is a situation, the steps with their results, and the outcome.

use super::*;
use crate::setup::protocol::DataIds;

const IDS: DataIds = DataIds { cluster: 1, member: 1 };

/// Runs the procedure, and returns its outcome in words.
///
/// `facts` are words that describe the host and the command. `script` has the expected steps, each
/// with an optional result after a colon: the faults, or `rejected` or `lost` for a failure.
fn run(facts: &str, script: &str) -> String {
    let has = |word| facts.split(' ').any(|it| it == word);
    let named = |word, name: &str| has(word).then(|| name.to_owned());
    let changes = [
        named("reloadable", "max-connections"),
        named("option", "audit-log"),
        named("bootstrap", "initial-cluster"),
        named("certificate", "server.crt"),
        named("revocation", "client.crl"),
    ];
    let states = [("stopped", ServiceState::Stopped), ("failed", ServiceState::Failed)];
    let plan = Plan {
        service: states.into_iter().find(|it| has(it.0)).map_or(ServiceState::Active, |it| it.1),
        data: StoredData::Of(IDS),
        is_installed: true,
        changes: changes.iter().flatten().map(|name| format!("{name}: new")).collect(),
        changed_tls_files: changes[3..].iter().flatten().cloned().collect(),
        restart_for: named("option", "audit-log").into_iter().collect(),
        unusable_paths: named("bad-path", "audit-log")
            .map(|it| (it, String::new()))
            .into_iter()
            .collect(),
        unknown_version: named("old-copy", "2"),
        ..Plan::default()
    };
    let policy = Policy {
        is_dry_run: has("dry-run"),
        is_certificates_only: has("timer"),
        allow_downtime: has("downtime"),
        ..Policy::default()
    };
    let halt = Halt { member: "n0".to_owned(), includes_certificates: has("halted-fully") };
    let situation = Situation {
        member: &MemberAddress::parse("n1=a").unwrap(),
        standing: if has("no-quorum") {
            Standing::Unconfirmed
        } else {
            Standing::Listed { ids: IDS, has_started: true }
        },
        plan: &plan,
        policy: &policy,
        options: if has("corrected") { "other" } else { "" },
        restart: has("restart")
            .then_some(Restart::Service)
            .or(has("reboot").then_some(Restart::Host)),
        needs_package: has("package"),
        previous_package: None,
        objection: has("bad-limit").then_some("too low"),
        can_go_back: !has("no-way-back"),
        halt: (has("halted") || has("halted-fully")).then_some(&halt),
    };
    let attempt = Attempt { is_undone: has("undone"), ..Attempt::default() };
    let (mut procedure, mut step) =
        Procedure::begin(situation, (has("open") || has("undone")).then_some(attempt));
    for item in script.split_whitespace() {
        let (expected, result) = item.split_once(':').unwrap_or((item, ""));
        assert_eq!(name_of(&step), expected, "{facts}: {script}");
        let fault = |name: &str| (toml::Value::from(name).try_into().unwrap(), name.to_owned());
        let faults = || result.split_terminator(',').map(fault).collect();
        step = procedure.handle(match (result, expected) {
            ("rejected", _) => Event::Failed(HostError::Rejected(CommandError::failure(result))),
            ("lost", _) => Event::Failed(HostError::Unreachable(CommandError::failure(result))),
            (_, "observe") => Event::Observed { faults: faults(), ready_members: BTreeSet::new() },
            (_, "await" | "verify") => Event::Found(faults()),
            _ => Event::Done,
        });
    }
    let Step::Finish { result, halt } = step else { panic!("{facts}: {script}: then {step:?}") };
    let words = [
        Some(if result.is_ok() { "ok" } else { "error" }),
        halt.map(|it| if it.includes_certificates { "halted-fully" } else { "halted" }),
        procedure.attempt.map(|it| if it.is_undone { "undone" } else { "open" }),
    ];
    words.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn name_of(step: &Step) -> &'static str {
    match step {
        Step::AskOtherVoters => "ask",
        Step::Observe => "observe",
        Step::Change(Change::Package(Action::Start)) => "package",
        Step::Change(Change::Package(_)) => "package-only",
        Step::Change(Change::Files(Action::Certificates)) => "certificates",
        Step::Change(Change::Files(Action::Reload)) => "reload",
        Step::Change(Change::Files(Action::Start)) => "start",
        Step::Change(Change::Reboot) => "reboot",
        Step::AwaitReady => "await",
        Step::Verify => "verify",
        Step::GoBack => "back",
        Step::Finish { .. } => "finish",
    }
}

#[track_caller]
fn check(rows: &[(&str, &str, &str)]) {
    for (facts, script, outcome) in rows {
        assert_eq!(run(facts, script), *outcome, "{facts}: {script}");
    }
}

#[test]
fn a_harmless_change_is_verified() {
    check(&[
        ("", "reload await", "ok"),
        ("bootstrap", "reload await", "ok"),
        ("reloadable", "observe reload verify", "ok"),
        ("option", "ask observe start verify", "ok"),
        ("option downtime", "observe start verify", "ok"),
        ("package", "ask observe package verify", "ok"),
        ("package option certificate", "ask observe package verify", "ok"),
        ("package stopped no-quorum", "package-only", "ok"),
        ("option certificate timer", "observe certificates verify", "ok"),
        ("option dry-run", "ask start", "ok"),
        ("reloadable dry-run", "reload await", "ok"),
    ]);
}

#[test]
fn a_failed_check_leaves_only_the_certificates() {
    check(&[
        ("option bad-path", "certificates await", "error"),
        ("option bad-path dry-run", "certificates await", "error"),
        ("reloadable bad-path", "observe reload verify", "ok"),
        ("reloadable bad-limit revocation", "observe certificates verify", "error"),
        ("reloadable bad-limit revocation timer", "observe certificates verify", "ok"),
        ("package bad-path", "certificates await", "error"),
        ("package bad-limit", "certificates await", "error"),
        ("option", "ask:rejected certificates await", "error"),
        ("option no-quorum", "certificates", "error"),
        ("old-copy", "reload await", "ok"),
        ("old-copy reloadable timer", "certificates await", "ok"),
        ("old-copy certificate timer", "", "error"),
    ]);
}

#[test]
fn a_harmed_member_goes_back_and_halts_the_rollout() {
    for fault in [
        "unready",
        "unserved",
        "no-writes",
        "no-space-alarm",
        "corrupt-alarm",
        "backup",
        "other-unready",
    ] {
        let (reload, start) =
            (format!("observe reload verify:{fault}"), format!("ask observe start verify:{fault}"));
        let package = format!("ask observe package verify:{fault}");
        check(&[
            ("reloadable", &format!("{reload} back verify"), "error halted undone"),
            ("option", &format!("{start} back verify"), "error halted undone"),
            ("option revocation", &format!("{start} back verify:{fault}"), "error halted open"),
            ("option", &format!("{start} back:rejected"), "error halted open"),
            ("option no-way-back", &start, "error halted open"),
            ("package", &package, "error halted open"),
            ("package option", &format!("{package} back verify"), "error halted undone"),
            ("package option", &format!("{package} back verify:{fault}"), "error halted open"),
        ]);
    }
    check(&[
        ("reloadable", "observe reload:rejected back verify", "error halted undone"),
        (
            "certificate timer",
            "observe certificates verify:unserved back verify",
            "error halted-fully undone",
        ),
        ("revocation", "observe reload verify:unserved", "error halted open"),
        (
            "option stopped",
            "observe:unready start verify:unready back verify",
            "error halted undone",
        ),
        (
            "reloadable no-quorum",
            "observe reload verify:unready back verify",
            "error halted undone",
        ),
        ("package", "ask observe package:rejected", "error halted open"),
        ("package option", "ask observe package:rejected back verify", "error halted undone"),
    ]);
}

#[test]
fn an_unknown_outcome_halts_the_rollout_without_going_back() {
    check(&[
        ("reloadable", "observe:lost", "error"),
        ("reloadable", "observe reload:lost", "error halted open"),
        ("option", "ask observe start verify:lost", "error halted open"),
        ("", "reload:lost", "error"),
    ]);
}

#[test]
fn a_halt_keeps_the_same_change_from_other_members() {
    check(&[
        ("halted reloadable", "certificates await", "error"),
        ("halted option revocation", "observe certificates verify", "error"),
        ("halted package", "certificates await", "error"),
        ("halted option stopped", "", "error"),
        ("halted stopped", "observe:unready start verify", "ok"),
        ("halted option failed no-quorum", "start", "ok"),
        ("halted certificate", "observe reload verify", "ok"),
        ("halted-fully certificate", "", "error"),
    ]);
}

#[test]
fn a_repetition_does_not_pass_the_failed_member() {
    check(&[
        ("undone reloadable", "observe reload verify:unserved back verify", "error halted undone"),
        ("undone", "reload await", "ok"),
        ("open", "reload verify:unserved", "error halted open"),
        ("open", "reload verify", "ok"),
        ("open downtime", "reload verify:unserved", "ok"),
        ("open downtime", "reload verify:no-space-alarm", "error halted open"),
        ("open failed", "observe:unready start verify:unready", "error halted open"),
        ("open failed no-quorum", "start verify:unready", "error halted open"),
        ("open failed option", "observe:unready start verify:unready", "error halted open"),
        ("open failed option", "observe:unready start verify", "ok"),
        ("open failed package", "observe:unready package verify", "ok"),
        ("stopped package", "observe:unready package verify", "ok"),
        ("failed package", "observe:unready package verify:unready", "error halted open"),
        ("open", "reload verify:other-unready", "error halted open"),
        ("open downtime", "reload verify:other-unready", "ok"),
        ("open corrected", "reload verify:other-unready", "ok"),
    ]);
}

#[test]
fn an_unhealthy_cluster_can_be_repaired() {
    check(&[
        (
            "option",
            "ask observe:no-writes,no-space-alarm start verify:no-writes,no-space-alarm",
            "ok",
        ),
        ("option", "ask observe:backup start verify:backup", "ok"),
        (
            "option",
            "ask observe:backup start verify:backup,no-writes back verify:backup",
            "error halted undone",
        ),
        ("reloadable", "observe:unready,unserved reload verify", "ok"),
        ("reloadable", "observe:unready reload verify:unready", "error"),
        ("option failed", "observe:unready start verify:unready", "error"),
        ("option stopped", "observe:unready start verify:unready back verify:unready", "error"),
        ("open", "reload verify:backup", "error halted open"),
        ("open corrected", "reload verify:backup", "ok"),
        ("open corrected option", "ask observe:backup start verify:backup", "ok"),
        (
            "open corrected option",
            "ask observe:unserved start verify:unserved",
            "error halted open",
        ),
        ("option failed no-quorum", "start", "ok"),
        ("option no-quorum downtime", "observe:unready start", "ok"),
    ]);
}

#[test]
fn a_restart_keeps_the_quorum_and_stops_at_the_first_failure() {
    for (fact, step) in [("restart", "start"), ("reboot", "reboot")] {
        for (facts, script, outcome) in [
            ("", "ask observe STEP verify", "ok"),
            ("certificate", "ask observe STEP verify", "ok"),
            ("downtime", "observe STEP verify", "ok"),
            ("dry-run", "ask STEP", "ok"),
            ("failed", "observe:unready STEP verify", "ok"),
            ("", "ask:rejected certificates await", "error"),
            ("no-quorum", "certificates", "error"),
            ("no-quorum stopped", "reload", "ok"),
            ("bad-path", "certificates await", "error"),
            ("", "ask observe STEP verify:unready", "error halted open"),
            ("", "ask observe STEP:lost", "error halted open"),
            ("", "ask observe:unready STEP verify:unready", "error halted"),
            ("no-quorum downtime", "observe:unready STEP:lost", "error halted"),
            ("halted", "certificates await", "error"),
        ] {
            check(&[(&format!("{fact} {facts}"), &script.replace("STEP", step), outcome)]);
        }
    }
    check(&[("reboot halted stopped", "", "error")]);
}
