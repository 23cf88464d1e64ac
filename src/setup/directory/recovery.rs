//! Completes a directory with what only the hosts know: the revocations that an older copy has
//! missed, or the files of a cluster whose directory is lost.

use std::collections::BTreeSet;

use callboard_client::error::CommandError;

use super::{ClusterDir, authority::Owner, certificates::user_dir, state::Phase};
use crate::{
    clock::unix_seconds,
    config,
    setup::{
        console::listed,
        files::{PRIVATE, PUBLIC},
        member_files::{CONFIG, MemberFiles, Port, is_generated},
        names::MemberAddress,
    },
    storage::mvcc::auth::ROOT,
    tls::summary::CertificateSummary,
};

impl ClusterDir {
    /// Adds the revocations in a host's list, and withdraws what this copy has of their owners.
    /// Returns whether any was new.
    pub fn merge_revocations(&mut self, port: Port, text: &str) -> Result<bool, CommandError> {
        let mut revoked_by_name = self.valid_users()?;
        let Some(mut owners) = self.authority_mut(port).merge_revocations(text)? else {
            return Ok(false);
        };
        let valid = self.valid_users()?;
        revoked_by_name.retain(|user| !valid.contains(user) && !owners.contains(user));
        owners.extend(revoked_by_name);
        let names: BTreeSet<_> = owners.iter().map(Owner::name).collect();
        let names = if names.is_empty() { String::new() } else { format!(" of {}", listed(names)) };
        self.notes.push(format!(
            "This copy had missed revocations of {} certificates{names}. Added them from the hosts.",
            port.name()
        ));
        for owner in &owners {
            let Owner::User(name) = owner else { continue };
            // The password was revoked together with the certificate.
            self.revoke(owner)?;
            let dir = self.files.shown(&user_dir(name));
            if name == ROOT {
                self.write_user(ROOT, None)?;
                self.notes.push(format!(
                    "The password in {dir} is valid only after `callboard setup revoke root`."
                ));
            } else {
                self.files.remove(&user_dir(name));
                self.notes.push(format!("Removed the revoked credentials in {dir}."));
            }
        }
        self.state.awaiting_revocations = self.state.members.keys().cloned().collect();
        Ok(true)
    }

    /// Returns whether `setup take-over` has begun, and has not come to its last step.
    pub fn is_taking_over(&self) -> bool {
        !self.authority(Port::Peer).has_key()
    }

    /// Makes the files from the members' hosts those of this directory. In a new directory, the CAs
    /// become the successors of the hosts' CAs.
    pub fn import(&mut self, imports: &[(MemberAddress, MemberFiles)]) -> Result<(), CommandError> {
        let Some((_, first)) = imports.first() else { return Ok(()) };
        if self.state.phase == Phase::New {
            for port in Port::ALL {
                let is_expired = |files| {
                    certificates(files, port.files().certificate)
                        .iter()
                        .any(|it| it.not_after < unix_seconds())
                };
                let has_expired = imports.iter().any(|(_, files)| is_expired(files));
                self.authority_mut(port).succeed(&issuer(first, port)?, has_expired);
            }
            first.cluster_id().clone_into(&mut self.state.cluster_id);
            (self.state.phase, self.state.founding) = (Phase::Established, None);
            self.state.versions.clear();
            self.state.members.retain(|name, _| self.description.member(name).is_some());
        }
        for (member, files) in imports {
            self.check_import(member, files)?;
            self.files.write(&format!("{}/{CONFIG}", member.name), &files.config, PUBLIC);
            self.state.written.remove(&member.name);
            for (name, text) in &files.others {
                let is_secret = !is_generated(name) || name.contains(".key");
                self.files.write(
                    &format!("{}/{name}", member.name),
                    text,
                    if is_secret { PRIVATE } else { PUBLIC },
                );
                let is_shared =
                    imports.iter().all(|(_, other)| other.others.get(name) == Some(text));
                if is_shared && !is_generated(name) && !self.files.has(name) {
                    self.files.write(name, text, PRIVATE);
                }
            }
            for port in Port::ALL {
                let crl = files.others.get(port.files().crl);
                crl.map(|text| self.authority_mut(port).merge_revocations(text)).transpose()?;
                self.authority_mut(port).sign_crl()?;
            }
            let versions = &mut self.state.versions;
            versions.extend(files.versions.first().filter(|it| !versions.contains(it)).cloned());
        }
        Ok(())
    }

    /// Fails unless the files are those of this member of this cluster.
    fn check_import(
        &mut self,
        member: &MemberAddress,
        files: &MemberFiles,
    ) -> Result<(), CommandError> {
        let MemberAddress { name, host } = member;
        let loaded = config::load_text(&self.files.path.join(name).join(CONFIG), &files.config);
        let found = loaded.map_err(|error| CommandError::input(error.to_string()))?.config.name;
        if found != self.advertised_name(member) {
            return Err(CommandError::failure(format!(
                "{host} has the member {found}, not {name}"
            ))
            .with_hint(format!("correct {}", self.description_path())));
        }
        for port in Port::ALL {
            let mut others = certificates(files, port.files().ca);
            if files.cluster_id() != self.state.cluster_id
                || !others.iter().any(|ca| self.authority(port).has(ca))
            {
                return Err(CommandError::failure(format!(
                    "{name} is of another cluster than the other members"
                ))
                .with_hint(format!("remove it from {}", self.description_path())));
            }
            others.retain(|ca| !self.authority(port).has(ca));
            if !others.is_empty() {
                let file = self.files.shown(&format!("{name}/{}", port.files().ca));
                self.notes.push(format!(
                    "Warning: {file} has further CAs, which stay trusted. \
                        Remove any that you do not know."
                ));
            }
        }
        Ok(())
    }
}

fn certificates(files: &MemberFiles, name: &str) -> Vec<CertificateSummary> {
    files.others.get(name).and_then(|text| CertificateSummary::parse_all(text)).unwrap_or_default()
}

/// Returns the trusted CA that has issued a member's certificate.
fn issuer(files: &MemberFiles, port: Port) -> Result<CertificateSummary, CommandError> {
    let own = certificates(files, port.files().certificate);
    let mut trusted = certificates(files, port.files().ca).into_iter();
    trusted.find(|ca| own.first().is_some_and(|it| it.is_signed_by(ca))).ok_or_else(|| {
        CommandError::failure(format!(
            "{} on the hosts is from no CA that they trust",
            port.files().certificate
        ))
    })
}
