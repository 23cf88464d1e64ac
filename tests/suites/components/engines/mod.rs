//! Replays the conversations in `tests/golden/store` and `tests/golden/raft_node` directly against
//! the engines, without actors, a clock or a disk. `UPDATE_GOLDEN=1` rewrites the responses.
//!
//! A file contains cases separated by blank lines, all of which run against one engine.
//! `tests/golden/README.md` describes the commands.

mod raft_node;
mod store;

use std::{env, fs};

use test_support::{golden::conversations, script::replay};

/// Runs the commands of a script with one engine and returns its effects as text.
trait ScriptRunner: Default {
    fn run(&mut self, line: &str) -> Result<Vec<String>, String>;
}

fn replay_folder<R: ScriptRunner>(folder: &str) {
    let paths = conversations(folder);
    assert!(!paths.is_empty(), "no golden files in {folder}");
    let mut failures = Vec::new();
    for path in paths {
        let mut runner = R::default();
        let (actual, differences) = replay(&fs::read_to_string(&path).unwrap(), |case| {
            let lines = case.script.lines().filter(|line| !line.starts_with('#'));
            let responses: Vec<String> = lines
                .flat_map(|line| runner.run(line).unwrap_or_else(|error| panic!("{error}: {line}")))
                .collect();
            responses.join("\n")
        });
        if env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&path, actual).unwrap();
        } else if !differences.is_empty() {
            failures.push(format!("{}\n{differences}", path.display()));
        }
    }
    assert!(failures.is_empty(), "- golden, + actual:\n\n{}", failures.join("\n"));
}

#[test]
fn store_engine_matches_the_golden_files() {
    replay_folder::<store::StoreRunner>("store");
}

#[test]
fn raft_engine_matches_the_golden_files() {
    replay_folder::<raft_node::RaftNodeRunner>("raft_node");
}
