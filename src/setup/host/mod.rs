//! `callboard setup host`: installs a member's directory for the service, and starts the service.
//! `setup agent` does the same for `setup apply`.
//!
//! Every check precedes the first change. Only the steps of a [`recovery`] change the data
//! directory, and nothing changes `/etc/default/callboard`.

mod agent;
mod checks;
mod data_paths;
mod installation;
mod installed;
mod paths;
mod probe;
mod recovery;
mod service;

use std::path::Path;

use callboard_client::error::CommandError;

pub(super) use self::installed::{CONFIG_COPY, INSTALLED_DIR, RECORD, Record, installed_path};
pub use self::{
    agent::run_agent,
    recovery::{LoadedSource, LocalBackup, LocalSource},
};
use self::{installation::Installation, service::Progress};
use super::{
    console::{Console, listed},
    files,
    member_files::MemberFiles,
    protocol::{Action, ServiceState},
};
use crate::config::PACKAGED_FILE;

/// Installs the member's directory `dir` on this host. `overwrites` discards the edits made here.
pub fn install_member(
    dir: &Path,
    overwrites: bool,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let files = MemberFiles::collect(dir, |name| files::read_if_exists(&dir.join(name)))?;
    let installation = Installation::prepare(&files, overwrites);
    let installation =
        installation.map_err(|failed| failed.error.with_hint("nothing was changed"))?;
    let Installation { plan, config, config_change, changed_files, .. } = &installation;
    let has_changes = !plan.changes.is_empty();
    let keeps_running = plan.is_installed
        && (plan.service == ServiceState::Active || (plan.service.is_running() && !has_changes));
    let action = if keeps_running { Action::Reload } else { Action::Start };
    plan.check(action).map_err(|error| error.with_hint("nothing was changed"))?;
    installation.run(action, false)?;

    let has_edits = !config_change.kept.is_empty();
    if config_change.is_new {
        console.print(format!("Wrote {PACKAGED_FILE}."));
    } else if !has_edits {
        console.print(format!("{PACKAGED_FILE} is up to date."));
    }
    console.print_all(has_edits.then(|| format!("Kept your edits in {PACKAGED_FILE}.")));
    if !plan.overridden.is_empty() {
        console.print(format!("That file now overrides {}.", listed(&plan.overridden)));
    }
    console.print(match &changed_files[..] {
        [] => format!("{INSTALLED_DIR} is up to date."),
        names => format!("Wrote {} in {INSTALLED_DIR}.", listed(names)),
    });
    console.print_all((keeps_running && has_changes).then_some("Reloaded the service."));
    if keeps_running && !plan.restart_for.is_empty() {
        let names = listed(&plan.restart_for);
        console.print(format!("Run `systemctl restart callboard` to apply {names}."));
    }
    let name = &config.name;
    console.print(match service::wait_for_start(config.listen_peer_urls.first())? {
        Progress::Serving => format!("{name} is serving clients."),
        Progress::WaitingForPeers => format!(
            "{name} has started, and is waiting for the other members. Set up their hosts next.\n\
             If they are running, `journalctl -u callboard` shows what is missing."
        ),
    });
    let dir = dir.display();
    console.print(format!("{dir} has private keys and is no longer needed here, so delete it."));
    Ok(())
}
