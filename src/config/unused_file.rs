//! Finds a configuration file that an operator expects a reload to apply, but that the running
//! member does not read.
//!
//! The units run `serve --check-config` before they send SIGHUP. `systemctl reload` prints nothing
//! unless that command fails, so an edited file must fail it.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
};

use callboard_common::platform::{Invocation, invocation_of, is_in_unit};

use super::{
    env::Variables,
    file,
    flags::{self, ParsedArgs},
    source::{ConfigSources, Inputs},
};

/// The file that the packages install.
pub const PACKAGED_FILE: &str = "/etc/callboard/callboard.toml";

const MERGE: (&str, &str) = ("merge-with-flags", "true");

/// The options that any release has installed in [`PACKAGED_FILE`].
const PACKAGED_OPTIONS: [(&str, &str); 3] =
    [MERGE, ("cors", "none"), ("data-dir", "/var/lib/callboard")];

/// Returns whether `text` sets only options that a package has installed in [`PACKAGED_FILE`].
pub fn is_packaged(text: &str) -> bool {
    file::parse(Path::new(PACKAGED_FILE), text, &mut Vec::new()).is_ok_and(|(values, _)| {
        values.by_name().all(|(name, value)| PACKAGED_OPTIONS.contains(&(name, &value.text)))
    })
}

/// A configuration file that the running member does not read. Its text includes the next step.
#[derive(Debug)]
pub struct UnusedFile {
    path: PathBuf,
    advice: String,
    /// Whether the reload must fail, because it would ignore the operator's changes.
    pub is_error: bool,
}

impl UnusedFile {
    /// Compares the running member `pid` with the `sources` that its next startup would have.
    /// Returns `None` also if the process cannot be inspected or does not belong to a known unit.
    pub fn find(pid: u32, sources: &ConfigSources) -> Option<UnusedFile> {
        let unit = ["callboard", "etcd"].into_iter().find(|unit| is_in_unit(Some(pid), unit))?;
        let in_use = inputs_of(pid)?.config_file();
        let next = sources.0.iter().find(|(kind, _)| *kind == "file").map(|it| Path::new(&it.1));
        UnusedFile::among(in_use.as_deref(), next, Path::new(PACKAGED_FILE), unit)
    }

    fn among(
        in_use: Option<&Path>,
        next: Option<&Path>,
        packaged: &Path,
        unit: &str,
    ) -> Option<UnusedFile> {
        let resolved = in_use.and_then(|path| path.canonicalize().ok());
        let mut candidates = next.into_iter().chain([packaged]);
        let path = candidates.find(|path| path.canonicalize().ok() != resolved)?;
        let text = file::decode_text(&fs::read(path).ok()?).ok();
        let parsed = text.and_then(|text| file::parse(path, &text, &mut Vec::new()).ok());
        let options: Option<Vec<_>> = parsed.as_ref().map(|(values, _)| {
            values.by_name().map(|(name, value)| (name, value.text.as_str())).collect()
        });
        let is_edited =
            options.as_ref().is_none_or(|all| all.iter().any(|it| !PACKAGED_OPTIONS.contains(it)));
        let (advice, is_error) = match in_use {
            // The member's own file must remain reloadable.
            Some(other) => (format!("The running member reads {}.", other.display()), false),
            None if next.is_some() => {
                (format!("To use it, run: systemctl restart {unit}"), is_edited)
            }
            None => {
                let merge = if options.is_some_and(|all| all.contains(&MERGE)) {
                    ""
                } else {
                    ", make sure that it begins with `merge-with-flags = true`,"
                };
                let advice = format!(
                    "To use it, review its options{merge} and run:\n  \
                     echo ETCD_CONFIG_FILE={} >> /etc/default/{unit}\n  \
                     systemctl restart {unit}",
                    path.display()
                );
                (advice, is_edited)
            }
        };
        Some(UnusedFile { path: path.to_owned(), advice, is_error })
    }
}

impl fmt::Display for UnusedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = if self.is_error { ", so its options were not applied" } else { "" };
        write!(f, "{} is not in use{effect}.\n{}", self.path.display(), self.advice)
    }
}

/// Returns the flags and variables that a member was started with. They can differ from those of
/// this process, because systemd reads the environment file again for each command.
fn inputs_of(pid: u32) -> Option<Inputs> {
    let Invocation { args, environment } = invocation_of(pid)?;
    let args = args.into_iter().skip(1).skip_while(|arg| arg == "serve");
    let ParsedArgs::Run(flags) = flags::parse(args).ok()? else { return None };
    let environment = environment.into_iter().filter_map(|entry| {
        entry.to_str()?.split_once('=').map(|(name, value)| (name.into(), value.into()))
    });
    Some(Inputs { flags, variables: Variables::new(environment).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_edited_file_of_a_member_without_one_fails_the_reload() {
        let dir = tempfile::tempdir().unwrap();
        let [path, link, other] = ["a.toml", "b.toml", "c.toml"].map(|it| dir.path().join(it));
        let find = |in_use, next| UnusedFile::among(in_use, next, &path, "callboard");
        assert!(find(None, None).is_none());
        std::os::unix::fs::symlink(&path, &link).unwrap();
        fs::write(&other, "").unwrap();
        for (text, is_edited, is_merged) in [
            (include_str!("../../config/service.toml"), false, true),
            (include_str!("../../config/callboard.toml"), false, true),
            ("data-dir = '/var/lib/callboard'\ncors = 'none'\n[mailbox]", false, false),
            ("merge-with-flags = true\n[mailbox]\nstore = 7", true, true),
            ("cors = '*'", true, false),
            ("[mailbox", true, false),
        ] {
            fs::write(&path, text).unwrap();
            let unused = find(None, None).unwrap();
            assert_eq!(unused.is_error, is_edited, "{text}");
            assert_eq!(unused.advice.contains(MERGE.0), !is_merged, "{text}");
            assert_eq!(find(None, Some(&path)).unwrap().is_error, is_edited, "{text}");
            assert!(!find(Some(&other), Some(&other)).unwrap().is_error, "{text}");
            assert!(find(Some(&link), Some(&link)).is_none(), "{text}");
        }
    }
}
