//! `callboard cert`: creates a private certificate authority (CA) and issues member and client
//! certificates.
//!
//! The output is standard PEM. The server equally accepts certificates created by other tools.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use clap::{CommandFactory as _, value_parser};

use super::{StdStreams, ToolResult};
use crate::clock::wall_clock;
use crate::tls::{
    KeyFileError, KeyPairFiles,
    ca::{self, CaError, CertificateAndKey, DAYS_MAX, Validity},
};

/// A failure of `callboard cert`. The message names the flag or file at fault.
#[derive(Debug, thiserror::Error)]
enum CertError {
    #[error("--name={0:?}: expected 1 to 64 letters, digits or the characters . _ - @")]
    InvalidName(String),
    #[error("--name=root: a member certificate must not use the name of the root user")]
    RootName,
    #[error("--host: {0}")]
    InvalidHost(CaError),
    #[error("{} already exists; use --force to replace it", .0.display())]
    Exists(PathBuf),
    #[error("{} not found; create the CA first: callboard cert ca --dir {}", .path.display(), .dir.display())]
    MissingCa { path: PathBuf, dir: PathBuf },
    #[error("{}: {error}", .path.display())]
    Issue { path: PathBuf, error: CaError },
    #[error("cannot {operation} {}: {error}", .path.display())]
    Io { operation: &'static str, path: PathBuf, error: io::Error },
    #[error(transparent)]
    CreateCa(CaError),
    #[error(transparent)]
    Write(#[from] KeyFileError),
}

/// Create a private CA and issue member and client certificates
#[derive(clap::Parser)]
#[command(disable_help_subcommand = true, arg_required_else_help = false)]
pub(super) struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(clap::Subcommand)]
enum CertCommand {
    /// Create the CA (ca.crt and ca.key)
    #[command(mut_args = |arg| if arg.get_id() == "days" { arg.default_value("3650") } else { arg })]
    Ca(CommonArgs),
    /// Issue a member certificate signed by the CA (member-NAME.crt)
    Member {
        #[command(flatten)]
        common: CommonArgs,
        /// Member name, used as the certificate's common name (CN)
        #[arg(long)]
        name: String,
        /// Comma-separated IP addresses and DNS names of the member
        #[arg(long = "host", required = true, value_delimiter = ',')]
        hosts: Vec<String>,
    },
    /// Issue a client certificate signed by the CA (client-NAME.crt)
    Client {
        #[command(flatten)]
        common: CommonArgs,
        /// User name, used as the certificate's common name (CN)
        #[arg(long)]
        name: String,
    },
}

#[derive(clap::Args)]
struct CommonArgs {
    /// Directory for the CA files and the new certificate
    #[arg(long)]
    dir: PathBuf,
    /// Validity period in days
    #[arg(long, default_value = "365")]
    #[arg(value_parser = value_parser!(u32).range(1..=i64::from(DAYS_MAX)))]
    days: u32,
    /// Replace existing files
    #[arg(long)]
    force: bool,
}

/// Returns the help of all subcommands.
pub(super) fn help() -> String {
    let command = CertArgs::command();
    let kinds = command.get_subcommands().map(|kind| {
        let kind = kind.clone().bin_name(format!("callboard cert {}", kind.get_name()));
        kind.disable_help_flag(true).render_help().to_string()
    });
    kinds.collect::<Vec<_>>().join("\n")
}

pub(super) fn run(args: CertArgs, streams: &mut StdStreams<'_>) -> ToolResult {
    let result = match args.command {
        CertCommand::Ca(common) => create_ca(&common),
        CertCommand::Member { common, name, hosts } => create_member(&common, &name, &hosts),
        CertCommand::Client { common, name } => create_client(&common, &name),
    };
    streams.print(&result.map_err(|error| format!("cert: {error}"))?);
    Ok(0)
}

fn create_ca(args: &CommonArgs) -> Result<String, CertError> {
    let files = CertificateFiles::new(args, "ca")?;
    let validity = validity(args);
    let pair = ca::create(validity).map_err(CertError::CreateCa)?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&files.dir)
        .map_err(|error| CertError::Io { operation: "create", path: files.dir.clone(), error })?;
    files.write(&pair)?;
    Ok(format!(
        "{}Keep {} secret and off the machines that run members or clients: anyone who has it can \
         issue certificates for any member or user.\n",
        files.summary(validity),
        files.key.display(),
    ))
}

fn create_member(args: &CommonArgs, name: &str, hosts: &[String]) -> Result<String, CertError> {
    check_name(name)?;
    if name == "root" {
        return Err(CertError::RootName);
    }
    let files = CertificateFiles::new(args, &format!("member-{name}"))?;
    let (ca, validity) = (files.read_ca()?, validity(args));
    let pair = ca::issue_member(&ca, name, hosts, validity);
    files.write(&pair.map_err(|error| files.attribute(error))?)?;
    let (cert, key, ca) = (files.cert.display(), files.key.display(), files.ca_path());
    Ok(format!(
        "{}For client connections, use https URLs in listen-client-urls and advertise-client-urls, \
         and pass these flags to `callboard serve`:\n  \
         --cert-file={cert} --key-file={key} --client-cert-auth --trusted-ca-file={ca}\n\
         For peer connections, use https URLs in listen-peer-urls and initial-advertise-peer-urls, \
         and pass these flags, but only if this CA issues no client certificates:\n  \
         --peer-cert-file={cert} --peer-key-file={key} --peer-client-cert-auth --peer-trusted-ca-file={ca}\n",
        files.summary(validity),
        ca = ca.display(),
    ))
}

fn create_client(args: &CommonArgs, name: &str) -> Result<String, CertError> {
    check_name(name)?;
    let files = CertificateFiles::new(args, &format!("client-{name}"))?;
    let (ca, validity) = (files.read_ca()?, validity(args));
    let pair = ca::issue_client(&ca, name, validity);
    files.write(&pair.map_err(|error| files.attribute(error))?)?;
    let (cert, key, ca) = (files.cert.display(), files.key.display(), files.ca_path());
    Ok(format!(
        "{}Pass these flags to client commands or curl:\n  --cacert {} --cert {cert} --key {key}\n",
        files.summary(validity),
        ca.display(),
    ))
}

fn validity(args: &CommonArgs) -> Validity {
    Validity { now: wall_clock().0 / 1_000_000_000, days: args.days }
}

/// Checks `--name`. It becomes part of file names, so its characters are restricted.
fn check_name(name: &str) -> Result<(), CertError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    // X.509 limits the common name to 64 characters.
    if name.is_empty() || name.len() > 64 || !name.chars().all(is_allowed) {
        return Err(CertError::InvalidName(name.to_owned()));
    }
    Ok(())
}

/// The paths of a new certificate and its key. The CA files are in the same directory.
struct CertificateFiles {
    dir: PathBuf,
    cert: PathBuf,
    key: PathBuf,
    force: bool,
}

impl CertificateFiles {
    /// Returns the paths for files named `stem`. Fails if either exists, unless `--force` is set.
    fn new(args: &CommonArgs, stem: &str) -> Result<CertificateFiles, CertError> {
        let dir = args.dir.clone();
        let path = |extension| dir.join(format!("{stem}.{extension}"));
        let (cert, key, force) = (path("crt"), path("key"), args.force);
        let existing = [&cert, &key].into_iter().find(|path| path.exists());
        match existing {
            Some(path) if !force => Err(CertError::Exists(path.clone())),
            _ => Ok(CertificateFiles { dir, cert, key, force }),
        }
    }

    fn ca_path(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    fn read_ca(&self) -> Result<CertificateAndKey, CertError> {
        let read = |path: &Path| {
            callboard_common::text::read(path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => {
                    CertError::MissingCa { path: path.to_owned(), dir: self.dir.clone() }
                }
                _ => CertError::Io { operation: "read", path: path.to_owned(), error },
            })
        };
        Ok(CertificateAndKey {
            certificate: read(&self.ca_path())?,
            key: read(&self.dir.join("ca.key"))?,
        })
    }

    /// Writes both files. Existing files are replaced only with `--force`.
    fn write(&self, pair: &CertificateAndKey) -> Result<(), KeyFileError> {
        // Symlinks are followed, unless they lead to one file, which would lose the key.
        let paths = [&self.cert, &self.key];
        let targets = paths.map(|path| fs::canonicalize(path).unwrap_or_else(|_| path.clone()));
        let [cert, key] =
            if self.force && targets[0] != targets[1] { targets.each_ref() } else { paths };
        let files = KeyPairFiles { cert: (cert, &pair.certificate), key: (key, &pair.key) };
        if self.force { files.replace() } else { files.create() }
    }

    /// Attributes an error to the flag or file that caused it.
    fn attribute(&self, error: CaError) -> CertError {
        match error {
            CaError::InvalidHost(_) => CertError::InvalidHost(error),
            CaError::KeyPem(_) | CaError::UnsupportedKey(_) => {
                CertError::Issue { path: self.dir.join("ca.key"), error }
            }
            _ => CertError::Issue { path: self.ca_path(), error },
        }
    }

    fn summary(&self, validity: Validity) -> String {
        let (cert, key) = (self.cert.display(), self.key.display());
        format!("Created {cert} and {key}, valid for {} days.\n", validity.days)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Runs the command. Returns the exit status, standard output and standard error.
    fn run_with(args: &[&str]) -> (u8, String, String) {
        crate::cli::tests::run_with(&[&["cert"], args].concat())
    }

    #[test]
    fn keys_are_private_and_files_are_only_replaced_with_force() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("certs");
        let text = dir.display().to_string();
        assert_eq!(run_with(&["ca", "--dir", &text]).0, 0);
        let member = ["member", "--dir", &text, "--name", "n1", "--host", "127.0.0.1,a.example"];
        let (code, out, err) = run_with(&member);
        assert_eq!((code, err.as_str()), (0, ""));
        assert!(out.contains(&format!("--cert-file={text}/member-n1.crt")), "{out}");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let key = dir.join("member-n1.key");
        assert_eq!(mode(&dir), 0o700);
        assert_eq!(mode(&key), 0o600);
        assert_eq!(mode(&dir.join("ca.key")), 0o600);
        let before = fs::read(&key).unwrap();
        let (code, _, err) = run_with(&member);
        assert_eq!(code, 1);
        assert!(err.contains("member-n1.crt already exists; use --force to replace it"), "{err}");
        assert_eq!(fs::read(&key).unwrap(), before);
        fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(run_with(&[&member[..], &["--force"]].concat()).0, 0);
        assert_ne!(fs::read(&key).unwrap(), before);
        assert_eq!(mode(&key), 0o600);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 4, "no temporary files are left");
    }

    #[test]
    fn errors_are_one_line_and_say_what_is_expected() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("certs").display().to_string();
        let in_dir = |rest: &[&'static str]| -> Vec<String> {
            let (kind, rest) = rest.split_first().unwrap();
            let words = [*kind, "--dir", &dir].into_iter().chain(rest.iter().copied());
            words.map(str::to_owned).collect()
        };
        let check = |args: Vec<String>, status: u8, part: &str| {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            let (code, out, err) = run_with(&args);
            assert_eq!((code, out.as_str()), (status, ""), "{args:?}: {err}");
            assert_eq!(err.lines().count(), 1, "{err}");
            assert!(err.starts_with("callboard: cert: ") && err.contains(part), "{err}");
        };
        let alice = ["client", "--name", "alice"];
        check(in_dir(&alice), 1, "create the CA first");
        assert_eq!(run_with(&["ca", "--dir", &dir, "--days", "100"]).0, 0);
        check(in_dir(&alice), 1, "the CA certificate expires in ");
        check(in_dir(&["client", "--name", "../a"]), 1, "expected 1 to 64 letters");
        check(in_dir(&["client", "--name", ""]), 1, "expected 1 to 64 letters");
        check(in_dir(&["member", "--name", "root", "--host", "a"]), 1, "the root user");
        let invalid_host = ["member", "--days=1", "--name=n", "--host=a b"];
        check(in_dir(&invalid_host), 1, "--host: invalid host \"a b\"");
        check(in_dir(&["member", "--name", "n"]), 2, "--host");
        check(in_dir(&["ca", "--days", "0"]), 2, "0 is not in 1..=36500");
        check(Vec::new(), 2, "ca, member or client");
        check(vec!["x".to_owned()], 2, "ca, member or client");
        check(vec!["ca".to_owned()], 2, "--dir");
    }

    #[test]
    fn help_shows_every_subcommand() {
        for args in [&["--help"][..], &["member", "--help"]] {
            let (code, out, _) = run_with(args);
            assert_eq!(code, 0);
            for part in ["cert ca", "cert member", "cert client", "--host", "--days"] {
                assert!(out.contains(part), "{part}: {out}");
            }
        }
    }
}
