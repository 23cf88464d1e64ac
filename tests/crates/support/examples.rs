//! Starts the command-line watchers in `examples/`.

use std::{path, process::Command};

use crate::programs::{require, require_built};

pub const RUST: &str = "watch.rs";
pub const GO: &str = "watch.go";
pub const JAVA: &str = "Watch.java";
/// All command-line watchers.
pub const FILES: [&str; 6] = ["watch.sh", "watch.py", "watch.mjs", RUST, GO, JAVA];

/// Returns the command for a watcher, without its arguments.
pub fn program(file: &str) -> Command {
    let mut command = Command::new(match file {
        GO => require_built("examples", "debug/examples/watch-go"),
        JAVA => require("java"),
        RUST => require_built("examples", "debug/examples/watch"),
        _ => path::absolute(format!("examples/{file}")).unwrap(),
    });
    if file == JAVA {
        let class = require_built("examples", "debug/examples/java/Watch.class");
        // These options save CPU time at startup.
        command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-cp"]);
        command.arg(class.parent().unwrap()).arg("Watch").env("LC_ALL", "C.UTF-8");
    }
    command.env("no_proxy", "*");
    command
}
