//! Finds the programs that tests run, and skips a test that lacks one.

use std::{
    env,
    fs::OpenOptions,
    io::{self, Write as _},
    path::{self, Path, PathBuf},
    thread,
};

/// Returns the binary of this build.
pub fn callboard() -> PathBuf {
    // Cargo sets the variable. A test that is run directly is in `deps`, next to the binary.
    path_in("CARGO_BIN_EXE_callboard").unwrap_or_else(|| {
        env::current_exe().unwrap().parent().unwrap().with_file_name("callboard")
    })
}

/// Fails the current test if `CI` is set. Otherwise reports it as skipped, on standard error and in
/// the file that `TEST_SKIP_LOG` names, and returns `None`.
pub fn skip<T>(reason: &str) -> Option<T> {
    assert!(env::var_os("CI").is_none_or(|ci| ci.is_empty()), "{reason}");
    let line = format!("{}: {reason}\n", thread::current().name().unwrap_or("a test"));
    // The test harness captures `eprintln!`, but not direct writes to standard error.
    _ = io::stderr().write_all(format!("SKIPPED {line}").as_bytes());
    if let Some(log) = path_in("TEST_SKIP_LOG") {
        let mut log = OpenOptions::new().create(true).append(true).open(log).unwrap();
        log.write_all(line.as_bytes()).unwrap();
    }
    None
}

/// Returns the path of a program in `PATH`, or skips the test.
pub fn require(name: &str) -> Option<PathBuf> {
    require_any(&[name])
}

/// Returns the first of these programs that is installed, or skips the test. A name that contains
/// a slash is a path.
pub fn require_any(names: &[impl AsRef<Path>]) -> Option<PathBuf> {
    let found = names.iter().find_map(|name| locate(name.as_ref()));
    found.or_else(|| skip(&format!("{} is not installed", names[0].as_ref().display())))
}

/// Like [`require_any`], unless the environment variable names the program.
pub fn require_from(variable: &str, names: &[&str]) -> Option<PathBuf> {
    path_in(variable).map_or_else(|| require_any(names), |path| require_any(&[path]))
}

/// Returns the binary of the previous release, or skips the test. `CALLBOARD_PREVIOUS` names
/// another binary.
pub fn previous_release() -> Option<PathBuf> {
    match path_in("CALLBOARD_PREVIOUS") {
        Some(path) => require_any(&[path]),
        None => require_built("previous-release/debug/callboard"),
    }
}

/// Returns a program that `tests/build-programs` builds in the target directory, or skips the test.
pub fn require_built(name: &str) -> Option<PathBuf> {
    let found = locate(&callboard().parent().unwrap().with_file_name(name));
    found.or_else(|| skip(&format!("{name} is not built; run tests/build-programs")))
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
