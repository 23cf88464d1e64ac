//! The manual, the help, the manifests and the examples name the version in `Cargo.toml`.

use super::{File, Violation, files};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The texts after which a version is the current one: in the names of packages, images and tags,
/// and in the output of commands. A sentence about another release has none of them.
const MARKERS: [&str; 14] = [
    "callboard-",
    "callboard_",
    "callboard:",
    concat!("callboard", "/"),
    "/etcd:",
    "newTag: ",
    "the tag `",
    "git tag -a v",
    "\"Callboard ",
    "otes for ",
    "Version: ",
    "\"callboard\":\"",
    "name = \"callboard\"\nversion = \"",
    "  ", // a column of `callboard status`
];

/// Returns the version at the start of `text`, unless it is one of etcd's.
fn leading_version(text: &str) -> Option<&str> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let version = text[..end].trim_end_matches('.');
    let is_ours = version.split('.').count() == 3 && !version.starts_with("3.");
    is_ours.then_some(version)
}

fn check_versions(file: &File) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (start, _) in file.text.match_indices(|c: char| c.is_ascii_digit()) {
        let (before, rest) = file.text.split_at(start);
        if !MARKERS.iter().any(|marker| before.ends_with(*marker)) {
            continue;
        }
        if let Some(version) = leading_version(rest).filter(|version| *version != VERSION) {
            let line = before.matches('\n').count() + 1;
            violations.push(file.violation(line, format!("names {version} instead of {VERSION}")));
        }
    }
    violations
}

#[test]
fn all_places_name_the_current_version() {
    let mut checked = Vec::new();
    for folder in ["config", "docs", "examples", "packaging", "src/cli"] {
        files::collect(folder, &mut checked);
    }
    for path in ["README.md", "CONTRIBUTING.md", "fuzz/Cargo.lock"] {
        files::read(path, &mut checked);
    }
    // The tests of the packages invent their versions.
    checked.retain(|file| !file.path.starts_with("packaging/test"));
    let violations = checked.iter().flat_map(check_versions);
    let lines: Vec<String> =
        violations.map(|found| format!("{}:{}: {}", found.path, found.line, found.rule)).collect();
    assert!(lines.is_empty(), "the version is outdated:\n{}", lines.join("\n"));
}

#[test]
fn outdated_versions_are_found() {
    for (text, count) in [
        ("# docker load -i callboard-0.8.0-oci.tar", 1),
        ("dnf install ./callboard-0.8.0.x86_64.rpm", 1),
        ("n1  leader   0.8.0   256 B", 1),
        ("Release 0.8.0 at  10.0.0.1, etcd Version: 3.6.0", 0),
        (concat!("image: callboard:", env!("CARGO_PKG_VERSION")), 0),
    ] {
        assert_eq!(check_versions(&File::new("README.md", text)).len(), count, "{text}");
    }
}
