//! Keeps the certificates of members and users, and their lists of trusted CAs, up to date.

use std::collections::BTreeSet;

use callboard_client::error::CommandError;

use super::{ClusterDir, authority::Owner};
use crate::{
    clock::unix_seconds,
    setup::{
        console::date,
        files::{PRIVATE, PUBLIC},
        member_files::{Port, TlsFiles},
    },
    storage::mvcc::auth::ROOT,
    tls::{ca::APPLE_DAYS_MAX, summary::CertificateSummary},
};

/// When a certificate is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// If it is due, or does not match the description.
    IfNeeded,
    /// In any case. The validity period overrides that of the description, also in later renewals.
    Now { days: Option<u32> },
}

/// Returns a user's subdirectory. That of `root` is apart from those that are handed out.
pub fn user_dir(name: &str) -> String {
    if name == ROOT { "admin".to_owned() } else { format!("users/{name}") }
}

/// Returns 128 random bits as text that needs no quoting.
pub fn random_word() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn owner_dir(owner: &Owner) -> String {
    match owner {
        Owner::User(name) => user_dir(name),
        Owner::Member(name) | Owner::FormerMember(name) => name.clone(),
    }
}

/// Returns the paths of an owner's trusted CAs, certificate and key.
fn paths(owner: &Owner, port: Port) -> [String; 3] {
    let TlsFiles { ca, certificate, key, .. } = port.files();
    let files = match owner {
        Owner::User(_) => ["ca.crt", "client.crt", "client.key"],
        Owner::Member(_) | Owner::FormerMember(_) => [ca, certificate, key],
    };
    files.map(|file| format!("{}/{file}", owner_dir(owner)))
}

impl ClusterDir {
    /// Returns the names of the users that have a directory, beginning with `root`.
    pub fn users(&self) -> Result<Vec<String>, CommandError> {
        let names = self.files.list("users")?.into_iter().filter(|name| {
            let dir = user_dir(name);
            self.files.path.join(&dir).is_dir()
                && ["client.crt", "password"]
                    .iter()
                    .any(|it| self.files.has(&format!("{dir}/{it}")))
        });
        Ok([ROOT.to_owned()].into_iter().chain(names).collect())
    }

    /// Returns for how many days an owner's next certificate from the client CA is valid.
    pub fn validity_days(&self, owner: &Owner) -> u32 {
        self.authority(Port::Client).validity_days(owner, self.chosen_days(owner))
    }

    /// Returns the validity period of an owner's certificates, unless it is the default.
    fn chosen_days(&self, owner: &Owner) -> Option<u32> {
        self.state.days.get(&owner_dir(owner)).copied().or(self.description.days())
    }

    /// Records `--days`. With the cluster's own period, the owner follows the description again.
    fn choose_days(&mut self, owner: &Owner, days: u32) {
        if days == self.description.days().unwrap_or(APPLE_DAYS_MAX) {
            self.state.days.remove(&owner_dir(owner));
        } else {
            self.state.days.insert(owner_dir(owner), days);
        }
    }

    pub fn password(&self, user: &str) -> Result<Option<String>, CommandError> {
        let text = self.files.read(&format!("{}/password", user_dir(user)))?;
        Ok(text.map(|text| text.trim_end_matches(['\r', '\n']).to_owned()))
    }

    /// Gives a user a new certificate and a new password, which it returns.
    pub fn write_user(&mut self, name: &str, days: Option<u32>) -> Result<String, CommandError> {
        let (owner, password) = (Owner::User(name.to_owned()), random_word());
        self.files.write(
            &format!("{}/password", user_dir(name)),
            &format!("{password}\n"),
            PRIVATE,
        );
        self.refresh_certificate(&owner, Port::Client, &BTreeSet::new(), Renewal::Now { days })?;
        Ok(password)
    }

    /// Brings a user's directory up to date. Returns whether it has a new certificate.
    pub fn refresh_user(&mut self, name: &str, renewal: Renewal) -> bool {
        let (owner, mut is_new) = (Owner::User(name.to_owned()), false);
        self.attempt(&user_dir(name), |dir| {
            is_new = dir.refresh_certificate(&owner, Port::Client, &BTreeSet::new(), renewal)?;
            Ok(())
        });
        is_new
    }

    /// Returns an owner's certificate, if it can be read.
    pub(super) fn certificate(&self, owner: &Owner, port: Port) -> Option<CertificateSummary> {
        CertificateSummary::parse(&self.files.read(&paths(owner, port)[1]).ok()??)
    }

    /// Records the certificates that are in use, wherever they come from.
    pub(super) fn record_certificates(&mut self) -> Result<(), CommandError> {
        let users = self.users()?.into_iter().map(|name| (Owner::User(name), Port::Client));
        let members = self.description.members().into_iter();
        let members =
            members.flat_map(|it| Port::ALL.map(|port| (Owner::Member(it.name.clone()), port)));
        for (owner, port) in users.chain(members) {
            if let Some(certificate) = self.certificate(&owner, port) {
                self.authority_mut(port).record(&certificate, &owner);
            }
        }
        Ok(())
    }

    /// Updates an owner's trusted CAs and its certificate. Returns whether the certificate is new.
    pub(super) fn refresh_certificate(
        &mut self,
        owner: &Owner,
        port: Port,
        hosts: &BTreeSet<String>,
        renewal: Renewal,
    ) -> Result<bool, CommandError> {
        let [ca_path, path, key_path] = paths(owner, port);
        let trusted = self.refresh_trust(&ca_path, port)?;
        let (authority, key) =
            (self.authority(port), self.files.read(&key_path)?.unwrap_or_default());
        if let Some(old) = self.certificate(owner, port) {
            if !authority.is_recorded(&old) {
                let reason = format!(
                    "{} is from another CA, and expires on {}; renew it yourself, or delete it to \
                     get one from this directory",
                    self.files.shown(&path),
                    date(old.not_after)
                );
                if renewal == Renewal::IfNeeded && old.has_key(&key) {
                    self.notes.push(format!("Note: {reason}."));
                    return Ok(false);
                } else if !trusted.iter().any(|ca| old.is_signed_by(ca)) {
                    return Err(CommandError::failure(reason));
                }
            } else if renewal == Renewal::IfNeeded
                && (!authority.can_issue_to(owner)
                    || (!authority.is_due(&old, owner)
                        && old.has_key(&key)
                        && old.hosts.into_iter().collect::<BTreeSet<_>>() == *hosts))
            {
                return Ok(false);
            }
        }
        let requested = if let Renewal::Now { days } = renewal { days } else { None };
        let days = requested.or(self.chosen_days(owner));
        let hosts: Vec<_> = hosts.iter().cloned().collect();
        let pair = self.authority_mut(port).issue(owner, &hosts, days)?;
        if let Some(days) = requested {
            self.choose_days(owner, days);
        }
        self.files.write(&key_path, &pair.key, PRIVATE);
        self.files.write(&path, &pair.certificate, PUBLIC);
        Ok(true)
    }

    /// Updates a file of trusted CAs, and returns them.
    fn refresh_trust(
        &mut self,
        path: &str,
        port: Port,
    ) -> Result<Vec<CertificateSummary>, CommandError> {
        let old = self
            .files
            .read(path)?
            .and_then(|it| CertificateSummary::parse_all(&it))
            .unwrap_or_default();
        let new = self.authority(port).update_trust(&old).ok_or_else(|| {
            let ca_dir = self.files.shown(&format!("{}-ca", port.name()));
            CommandError::failure(format!(
                "{} does not have the CA in {ca_dir}",
                self.files.shown(path)
            ))
            .with_hint(format!(
                "put the CA that the cluster uses in {ca_dir}; if it is there, delete this file \
                     and the certificate next to it"
            ))
        })?;
        if new != old {
            self.files.write(
                path,
                &new.iter().map(CertificateSummary::to_pem).collect::<String>(),
                PUBLIC,
            );
        }
        Ok(new)
    }

    /// Revokes an owner's certificates and password. Returns the number of newly revoked certificates.
    pub fn revoke(&mut self, owner: &Owner) -> Result<usize, CommandError> {
        if let Owner::User(name) = owner {
            let password = self.password(name)?;
            self.state.revoked_passwords.entry(name.clone()).or_default().extend(password);
        }
        // `root` and the successor of a former member continue to exist.
        if !matches!(owner, Owner::FormerMember(_)) && *owner != Owner::User(ROOT.to_owned()) {
            self.state.days.remove(&owner_dir(owner));
        }
        let count =
            self.authorities.iter_mut().map(|it| it.revoke(owner)).sum::<Result<usize, _>>()?;
        if count > 0 {
            self.state.awaiting_revocations = self.state.members.keys().cloned().collect();
        }
        Ok(count)
    }

    /// Also revokes the certificates that other copies of the directory have issued to an owner.
    /// Returns false if those of a former member cannot be told from its successor's.
    pub fn revoke_unrecorded(&mut self, owner: &Owner) -> Result<bool, CommandError> {
        let mut is_complete = true;
        for port in Port::ALL {
            match owner {
                Owner::User(_) if port == Port::Peer => {}
                Owner::User(_) | Owner::Member(_) => self.authority_mut(port).revoke_name(owner)?,
                Owner::FormerMember(name) => {
                    let successor = Owner::Member(name.clone());
                    if let Some(current) = self.certificate(&successor, port) {
                        is_complete &=
                            self.authority_mut(port).revoke_predecessors(&successor, &current)?;
                    }
                }
            }
        }
        self.state.awaiting_revocations = self.state.members.keys().cloned().collect();
        Ok(is_complete)
    }

    /// Returns the users whose directory has a certificate that is not revoked.
    pub(super) fn valid_users(&self) -> Result<Vec<Owner>, CommandError> {
        let is_valid = |user: &Owner| {
            let certificate = self.certificate(user, Port::Client);
            certificate.is_some_and(|it| !self.authority(Port::Client).is_revoked(&it))
        };
        Ok(self.users()?.into_iter().map(Owner::User).filter(is_valid).collect())
    }

    /// Returns a warning if a port's CA may have issued valid certificates that cannot be revoked.
    pub fn unrecorded_warning(&self, port: Port) -> Option<String> {
        let until =
            self.authority(port).unrecorded_until().filter(|until| *until > unix_seconds())?;
        let source = if self.authority(port).has_key() {
            "this directory, before it kept records,"
        } else {
            "the lost directory"
        };
        Some(format!(
            "Warning: if {source} has issued an earlier certificate for this name, that can \
             be valid until {}. Only `callboard setup replace-ca {}` withdraws it.",
            date(until),
            port.name()
        ))
    }
}
