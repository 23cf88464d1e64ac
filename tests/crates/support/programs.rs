//! Finds the programs that tests run. A test that lacks one fails.

use std::{
    env,
    ffi::OsStr,
    path::{self, Path, PathBuf},
    process::Command,
};

/// Returns the binary of this build.
pub fn callboard() -> PathBuf {
    // Cargo and nextest set the variable. A test that is run directly is below the binary's directory.
    path_in("CARGO_BIN_EXE_callboard").unwrap_or_else(|| {
        let test = env::current_exe().unwrap();
        let found = test.ancestors().map(|dir| dir.join("callboard")).find(|path| path.is_file());
        found.expect("the binary is not built; run cargo build")
    })
}

/// Returns a command for the binary of this build that finds no saved context of the user.
pub fn callboard_command() -> Command {
    let mut command = Command::new(callboard());
    command.env_remove("HOME").env_remove("XDG_CONFIG_HOME");
    command
}

/// Fails the current test because this machine lacks something that the test needs.
pub fn fail_prerequisite(reason: &str) -> ! {
    panic!("{reason}; see \"Prerequisites\" in CONTRIBUTING.md")
}

/// Fails the test unless `unshare` with these arguments can run a program.
pub fn require_namespaces(args: &[impl AsRef<OsStr>]) {
    let output = Command::new(require("unshare")).args(args).arg("true").output().unwrap();
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        fail_prerequisite(&format!("cannot set up namespaces ({})", error.trim_end()));
    }
}

/// Returns the path of a program in `PATH`, or fails the test.
pub fn require(name: &str) -> PathBuf {
    require_any(&[name])
}

/// Returns the first of these programs that is installed, or fails the test. A name that contains
/// a slash is a path.
pub fn require_any(names: &[impl AsRef<Path>]) -> PathBuf {
    let found = names.iter().find_map(|name| locate(name.as_ref()));
    found.unwrap_or_else(|| {
        fail_prerequisite(&format!("{} is not installed", names[0].as_ref().display()))
    })
}

/// Like [`require_any`], unless the environment variable names the program.
pub fn require_from(variable: &str, names: &[&str]) -> PathBuf {
    path_in(variable).map_or_else(|| require_any(names), |path| require_any(&[path]))
}

/// Returns the binary of the previous release, or fails the test. `CALLBOARD_PREVIOUS` names
/// another binary.
pub fn previous_release() -> PathBuf {
    match path_in("CALLBOARD_PREVIOUS") {
        Some(path) => require_any(&[path]),
        None => require_built("previous-release", "previous-release/debug/callboard"),
    }
}

/// Returns a file that `tests/scripts/build-programs PROGRAM` builds in the target directory, or fails the
/// test.
pub fn require_built(program: &str, file: &str) -> PathBuf {
    let found = locate(&callboard().parent().unwrap().with_file_name(file));
    found.unwrap_or_else(|| {
        fail_prerequisite(&format!(
            "{file} is not built; run tests/scripts/build-programs {program}"
        ))
    })
}

/// Returns the value of an environment variable, unless it is empty.
pub fn path_in(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Returns the path of a program, if it is installed. A name that contains a slash is a path.
pub fn locate(name: &Path) -> Option<PathBuf> {
    if name.components().count() > 1 {
        return path::absolute(name).ok().filter(|path| path.is_file());
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).chain(["/usr/sbin".into()]);
    directories.map(|directory| directory.join(name)).find(|path| path.is_file())
}
