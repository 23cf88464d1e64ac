//! The time of a deployment that changes all keys of a folder: without a trial, accepted, and reverted.

use std::fmt::Write as _;

use super::{Bench, fleet::Fleet};
use crate::support::{now, server::Program};

const TABLE: &str = "`apply --applied-by`";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Deployment {
    WithoutTrial,
    Accepted,
    Reverted,
}

const DEPLOYMENTS: [(&str, Deployment); 3] = [
    ("without a trial", Deployment::WithoutTrial),
    ("accepted", Deployment::Accepted),
    ("reverted", Deployment::Reverted),
];

pub async fn run(bench: &mut Bench) {
    let program = Program::callboard();
    let directory = tempfile::tempdir_in(&bench.parent).expect("a directory");
    let file = directory.path().join("app.properties");
    for (keys, watchers) in [(10, 10), (10, 1000), (10_000, 10), (10_000, 1000)] {
        let mut fleet = Fleet::start(bench.start(&program, &[]), watchers, true).await;
        let size = format!("{keys} keys, {watchers} watchers");
        let deployments = DEPLOYMENTS.into_iter().cycle().take(bench.rounds * DEPLOYMENTS.len());
        for (version, (name, deployment)) in deployments.enumerate() {
            // The fleet's own key counts too, because a poll returns at most 10,000.
            let mut text = format!("version={version}\n");
            (1..keys).for_each(|key: u32| _ = writeln!(text, "key{key}=value{version}"));
            std::fs::write(&file, text).expect("the file is written");
            let (before, started) = (fleet.server.thread_times(), now());
            deploy(&mut fleet, &program, file.to_str().expect("a UTF-8 path"), deployment).await;
            let figures = [
                ("time (ms)", started.elapsed().as_secs_f64()),
                ("CPU (ms)", fleet.server.cpu_since(&before)),
            ];
            for (unit, seconds) in figures {
                let name = format!("{size}, {name}, {unit}");
                bench.results.add_cell(TABLE, &name, &program, seconds * 1e3);
            }
            fleet.settle().await;
        }
    }
}

/// Returns once the command has exited, and the watchers have the final values.
async fn deploy(fleet: &mut Fleet, program: &Program, file: &str, deployment: Deployment) {
    let mut args = vec!["apply", file, "/app/", "--yes"];
    args.extend((deployment != Deployment::WithoutTrial).then_some("--revert-on-failure"));
    let apply = fleet.deploy(program, &args);
    if deployment == Deployment::Reverted {
        fleet.reject().await;
    }
    fleet.follow().await;
    let output = apply.wait_with_output().expect("an exit status");
    let expected = i32::from(deployment == Deployment::Reverted);
    assert_eq!(output.status.code(), Some(expected), "{}", String::from_utf8_lossy(&output.stderr));
}
