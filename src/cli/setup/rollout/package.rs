//! Checks and installs a .deb or an .rpm on a host.

use std::{fs, path::Path, time::Duration};

use bytes::Bytes;
use callboard_client::error::CommandError;

use super::hosts::{HostError, Hosts, STOP_TIMEOUT};
use crate::cli::setup::files::failed;

/// The commands of a package manager. `$file` is the package.
struct Format {
    magic: &'static [u8],
    file_name: &'static str,
    program: &'static str,
    /// Prints the package's name and version.
    describe: &'static str,
    /// Prints the same for the installed package, if it is complete.
    describe_installed: &'static str,
    /// Fails if the package is corrupt, or does not fit the host.
    rehearse: &'static str,
    install: &'static str,
}

const FORMATS: [Format; 2] = [
    Format {
        magic: b"!<arch>\ndebian-binary",
        file_name: "callboard.deb",
        program: "apt-get",
        describe: "dpkg-deb --show --showformat '${Package} ${Version}' \"$file\"",
        describe_installed: "dpkg-query --show --showformat '${db:Status-Status} ${Package} ${Version}' \
                             callboard | sed -n 's/^installed //p'",
        rehearse: "dpkg-deb --fsys-tarfile \"$file\" > /dev/null && \
                   apt-get install --simulate --yes --allow-downgrades --no-remove \"$file\"",
        // needrestart would restart other services.
        install: "DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install --quiet=2 --yes \
                  --allow-downgrades --no-remove --option DPkg::Lock::Timeout=60 \"$file\"",
    },
    Format {
        magic: b"\xed\xab\xee\xdb",
        file_name: "callboard.rpm",
        program: "rpm",
        describe: "rpm --query --package --queryformat '%{NAME} %{VERSION}-%{RELEASE}' \"$file\"",
        describe_installed: "rpm --query --queryformat '%{NAME} %{VERSION}-%{RELEASE}' callboard",
        rehearse: "rpm --upgrade --oldpackage --test \"$file\"",
        install: "rpm --upgrade --oldpackage \"$file\"",
    },
];

/// A package file on the workstation.
pub struct Package {
    format: &'static Format,
    contents: Bytes,
}

/// A package that is on a host, and is not installed there yet.
#[derive(Clone)]
pub(super) struct Upload {
    format: &'static Format,
    path: String,
    pub version: String,
    /// The version of the package that it replaces.
    pub installed_version: Option<String>,
}

impl Package {
    pub fn read(path: &Path) -> Result<Package, CommandError> {
        let contents = Bytes::from(fs::read(path).map_err(failed(path))?);
        let format = FORMATS.iter().find(|format| contents.starts_with(format.magic));
        let unknown =
            || CommandError::input(format!("{} is neither a .deb nor an .rpm", path.display()));
        Ok(Package { format: format.ok_or_else(unknown)?, contents })
    }

    /// Copies the package to a host, and checks it there. Returns `None` if its version is
    /// installed.
    pub(super) fn upload(
        &self,
        hosts: &mut Hosts,
        host: &str,
    ) -> Result<Option<Upload>, HostError> {
        let (format, rejected) =
            (self.format, |text| HostError::Rejected(CommandError::failure(text)));
        if !hosts.run(host, &format!("command -v {}", format.program))?.is_success {
            return Err(rejected(format!(
                "the host has no {}; use --only to give each host its kind of package",
                format.program
            )));
        }
        let path = hosts.upload(host, format.file_name, &self.contents)?;
        let mut run =
            |script| hosts.run_as_root(host, &format!("file={path}; {script}"), Duration::ZERO);
        // Warnings can precede the description.
        let version_in =
            |text: &str| Some(text.lines().next_back()?.strip_prefix("callboard ")?.to_owned());
        let description = run(format.describe.to_owned())?;
        let version = version_in(&description)
            .ok_or_else(|| rejected(format!("the package is not Callboard, but {description}")))?;
        let installed_version = version_in(&run(format!("{} || true", format.describe_installed))?);
        if installed_version.as_ref() == Some(&version) {
            return Ok(None);
        }
        run(format.rehearse.to_owned())?;
        Ok(Some(Upload { format, path, version, installed_version }))
    }
}

impl Upload {
    /// Installs the package, which restarts a running member and waits for it.
    pub fn install(&self, hosts: &mut Hosts, host: &str) -> Result<(), HostError> {
        hosts.forget_agent(host);
        let script = format!("file={}; {}", self.path, self.format.install);
        hosts.run_as_root(host, &script, STOP_TIMEOUT).map(drop)
    }
}
