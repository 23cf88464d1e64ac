//! Unpacks, checks and installs a .deb or an .rpm on a host.

use std::{fs, path::Path, time::Duration};

use bytes::Bytes;
use callboard_client::error::CommandError;
use callboard_common::quoting::shell_quoted;

use super::hosts::{HostError, Hosts, STOP_TIMEOUT};
use crate::{
    setup::{
        files::{failed, quoted},
        host::INSTALLED_DIR,
    },
    types::Version,
};

/// The commands of a package manager. `$file` is the package.
struct Format {
    magic: &'static [u8],
    file_name: &'static str,
    program: &'static str,
    /// Prints the package's name and version.
    describe: &'static str,
    /// Prints a line with the state and the version of each installed package.
    describe_installed: &'static str,
    /// Extracts the files into the current directory.
    unpack: &'static str,
    install: Installer,
    /// Installs the package over one whose installation was interrupted.
    repair: Installer,
}

/// A way to install a package.
struct Installer {
    /// Fails if the package does not fit the host.
    rehearse: &'static str,
    run: &'static str,
}

const RPM: Installer = Installer {
    rehearse: "rpm --upgrade --oldpackage --replacepkgs --test \"$file\"",
    run: "rpm --upgrade --oldpackage --replacepkgs \"$file\"",
};

static FORMATS: [Format; 2] = [
    Format {
        magic: b"!<arch>\ndebian-binary",
        file_name: "callboard.deb",
        program: "apt-get",
        describe: "dpkg-deb --show --showformat '${Package} ${Version}' \"$file\"",
        describe_installed: "dpkg-query --show --showformat '${db:Status-Status} ${Version}\\n' \
                             callboard | grep -v -e ^not-installed -e ^config-files",
        unpack: "dpkg-deb --extract \"$file\" .",
        install: Installer {
            rehearse: "apt-get install --simulate --yes --reinstall --allow-downgrades --no-remove \
                       \"$file\"",
            // needrestart would restart other services.
            run: "DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install --quiet=2 \
                  --yes --reinstall --allow-downgrades --no-remove \
                  --option DPkg::Lock::Timeout=60 --option DPkg::Use-Pty=0 \"$file\"",
        },
        // apt-get does not run after an interruption of dpkg.
        repair: Installer {
            rehearse: "dpkg --dry-run --install \"$file\"",
            run: "DEBIAN_FRONTEND=noninteractive dpkg --install \"$file\"",
        },
    },
    Format {
        magic: b"\xed\xab\xee\xdb",
        file_name: "callboard.rpm",
        program: "rpm",
        describe: "rpm --query --package --queryformat '%{NAME} %{VERSION}-%{RELEASE}' \"$file\"",
        describe_installed: "rpm --query --queryformat 'installed %{VERSION}-%{RELEASE}\\n' callboard \
                             | grep ^installed",
        unpack: "if command -v cpio > /dev/null; then rpm2cpio \"$file\" | cpio -id --quiet; \
                 else rpm2archive - < \"$file\" | tar -xzf -; fi",
        install: RPM,
        repair: RPM,
    },
];

/// A package file on the workstation.
pub struct Package {
    format: &'static Format,
    contents: Bytes,
}

/// What a host's package manager has recorded about Callboard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Installed {
    Nothing,
    /// An installation has failed, or was interrupted.
    Partly,
    Version(String),
}

/// A package that is on a host, and is not installed there yet.
#[derive(Clone)]
pub(super) struct Upload {
    format: &'static Format,
    path: String,
    /// The path of the unpacked binary.
    pub binary: String,
    pub version: String,
    /// The package that it replaces.
    pub installed: Installed,
}

impl Installed {
    /// Parses the output of [`Format::describe_installed`].
    fn parse(text: &str) -> Installed {
        match text.strip_prefix("installed ") {
            _ if text.is_empty() => Installed::Nothing,
            // After an interrupted upgrade, rpm lists both versions.
            Some(version) if !version.contains('\n') => Installed::Version(version.to_owned()),
            _ => Installed::Partly,
        }
    }

    pub fn version(&self) -> Option<&str> {
        if let Installed::Version(version) = self { Some(version) } else { None }
    }

    /// Returns the version, or the state, for the report.
    pub fn shown(&self) -> &str {
        match self {
            Installed::Nothing => "not installed",
            Installed::Partly => "partly installed",
            Installed::Version(version) => version,
        }
    }
}

impl Package {
    pub fn read(path: &Path) -> Result<Package, CommandError> {
        let contents = Bytes::from(fs::read(path).map_err(failed(path))?);
        let format = FORMATS.iter().find(|format| contents.starts_with(format.magic));
        let unknown =
            || CommandError::input(format!("{} is neither a .deb nor an .rpm", path.display()));
        Ok(Package { format: format.ok_or_else(unknown)?, contents })
    }

    /// Copies the package to a host, and checks it and its binary there. Returns `None` if the host
    /// has its version and its binary.
    pub(super) fn upload(
        &self,
        hosts: &mut Hosts,
        host: &str,
        cluster_version: Option<Version>,
    ) -> Result<Option<Upload>, HostError> {
        let format = self.format;
        if !hosts.run(host, &format!("command -v {}", format.program))?.is_success {
            return Err(rejected(format!(
                "the host has no {}; use --only to give each host its kind of package",
                format.program
            )));
        }
        let dir = hosts.upload(host, format.file_name, &self.contents)?;
        let path = quoted(&dir.join(format.file_name));
        let with_file = |script| format!("file={path}; {script}");
        let description = hosts.run_as_root(host, &with_file(format.describe), Duration::ZERO)?;
        // Warnings can precede the description.
        let version = description.lines().next_back().and_then(|it| it.strip_prefix("callboard "));
        let version = version
            .ok_or_else(|| rejected(format!("the package is not Callboard, but {description}")))?;

        let files = dir.join("files");
        let name = unpack(hosts, host, &with_file(format.unpack), &files)?;
        let binary = quoted(&files.join(&name));
        let installed = self.installed(hosts, host)?;
        if installed.version() == Some(version) {
            let target = shell_quoted(&format!("/{name}"));
            let is_intact = format!(
                "[ -x {target} ] && [ \"$(sha256sum < {binary})\" = \"$(sha256sum < {target})\" ]"
            );
            if hosts.run(host, &is_intact)?.is_success {
                return Ok(None);
            }
        }
        let version = version.to_owned();
        let upload = Upload { format, path, binary, version, installed };
        upload.run(hosts, host, upload.installer().rehearse, Duration::ZERO)?;
        hosts.check_binary(host, &upload.binary, cluster_version)?;
        Ok(Some(upload))
    }

    /// Asks a host which package it has.
    pub(super) fn installed(&self, hosts: &mut Hosts, host: &str) -> Result<Installed, HostError> {
        let script = format!("{{ {}; }} 2> /dev/null || true", self.format.describe_installed);
        Ok(Installed::parse(&hosts.run_as_root(host, &script, Duration::ZERO)?))
    }
}

impl Upload {
    /// Returns whether the host has no member, and cannot be planned before it has the package.
    pub fn is_first(&self, hosts: &mut Hosts, host: &str) -> Result<bool, HostError> {
        let unit = show_unit(hosts, host, "LoadState,ActiveState")?;
        let has = |line| unit.lines().any(|it| it == line);
        Ok(has("LoadState=not-found")
            || (self.installed == Installed::Partly
                && has("ActiveState=inactive")
                && !hosts.run(host, &format!("test -d {INSTALLED_DIR}"))?.is_success))
    }

    /// Installs the package, which restarts a running member and waits for it.
    pub fn install(&self, hosts: &mut Hosts, host: &str) -> Result<(), HostError> {
        hosts.forget_agent(host);
        self.run(hosts, host, self.installer().run, STOP_TIMEOUT)?;
        hosts.select_agent(host, None)
    }

    fn installer(&self) -> &'static Installer {
        if self.installed == Installed::Partly { &self.format.repair } else { &self.format.install }
    }

    fn run(
        &self,
        hosts: &mut Hosts,
        host: &str,
        script: &str,
        extra: Duration,
    ) -> Result<(), HostError> {
        hosts.run_as_root(host, &format!("file={}; {script}", self.path), extra).map(drop)
    }
}

/// Returns an ID that changes with every start of a host's service.
pub(super) fn invocation(hosts: &mut Hosts, host: &str) -> Result<String, HostError> {
    let unit = show_unit(hosts, host, "InvocationID")?;
    Ok(unit.lines().find(|line| line.starts_with("InvocationID=")).unwrap_or_default().to_owned())
}

fn show_unit(hosts: &mut Hosts, host: &str, properties: &str) -> Result<String, HostError> {
    let script = format!("systemctl show --property={properties} callboard.service");
    hosts.run_as_root(host, &script, Duration::ZERO)
}

/// Runs the `script` that extracts a package in a new directory, as the user whose shell removes
/// it. Returns the binary's path in that directory.
fn unpack(hosts: &mut Hosts, host: &str, script: &str, dir: &Path) -> Result<String, HostError> {
    let dir = quoted(dir);
    let script = format!(
        "(mkdir {dir} && cd {dir} && {{ {script}; }} && find . -type f -path '*/bin/callboard')"
    );
    let output = hosts.run(host, &script)?;
    if !output.is_success {
        return Err(rejected(format!("cannot unpack the package: {}", output.text)));
    }
    let name = output.text.lines().next_back().and_then(|line| line.strip_prefix("./"));
    name.map(str::to_owned).ok_or_else(|| rejected("the package has no binary".to_owned()))
}

fn rejected(message: String) -> HostError {
    HostError::Rejected(CommandError::failure(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_package_has_a_version() {
        for (text, shown) in [
            ("", "not installed"),
            ("installed 1.0.0", "1.0.0"),
            ("half-installed 1.0.0", "partly installed"),
            ("unpacked 1.0.0", "partly installed"),
            ("installed 1.0.0-1\ninstalled 1.1.0-1", "partly installed"),
        ] {
            assert_eq!(Installed::parse(text).shown(), shown);
        }
    }
}
