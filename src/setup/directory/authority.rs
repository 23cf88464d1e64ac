//! One of the cluster's two CAs, with the record of what it has issued and revoked.

use std::collections::BTreeMap;

use callboard_client::error::CommandError;
use serde::{Deserialize, Serialize};

use super::staged::StagedDir;
use crate::{
    clock::unix_seconds,
    setup::{
        files::{PRIVATE, PUBLIC},
        member_files::Port,
    },
    tls::{
        SETUP_MEMBER_PREFIX,
        ca::{
            self, APPLE_DAYS_MAX, CLOCK_SKEW_SECONDS, CaError, CertificateAndKey, DAYS_MAX,
            Validity,
        },
        name_revocation,
        summary::{CertificateSummary, Revocations, are_revocations_signed, parse_revocations},
    },
};

const CA_DAYS: u32 = 3650;
pub const DAY_SECONDS: i64 = 86_400;

/// The steps of a CA's replacement. Every host must have one step before the next begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplacementStep {
    /// Both CAs are trusted.
    Trust,
    /// The users' certificates are from the new CA.
    Users,
    /// The members' certificates are from the new CA.
    Members,
    /// The old CA and its certificates are revoked.
    Retirement,
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Owner {
    User(String),
    Member(String),
    /// A member that another with the same name has replaced.
    FormerMember(String),
}

impl Owner {
    pub fn name(&self) -> &str {
        let (Owner::User(name) | Owner::Member(name) | Owner::FormerMember(name)) = self;
        name
    }

    /// Returns the name in the owner's certificates. The client port accepts a member's certificate
    /// too, so that must not have a user's name.
    fn common_name(&self) -> String {
        match self {
            Owner::User(name) => name.clone(),
            Owner::Member(name) | Owner::FormerMember(name) => {
                format!("{SETUP_MEMBER_PREFIX}{name}")
            }
        }
    }
}

/// The contents of `issued.toml`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Records {
    /// Until this Unix time, certificates can be valid that are not on record. They are from
    /// before the directory's conversion, or from a lost directory.
    unrecorded_until: Option<i64>,
    replacement: Option<ReplacementStep>,
    /// The certificates, by serial number.
    certificates: BTreeMap<String, Issued>,
}

#[derive(Serialize, Deserialize)]
struct Issued {
    #[serde(flatten)]
    owner: Owner,
    /// The serial number of the CA's certificate.
    ca: String,
}

/// A CA's certificate and key. The key is empty if it is lost.
#[derive(Clone)]
struct Signer {
    pair: CertificateAndKey,
    summary: CertificateSummary,
}

impl Signer {
    fn create() -> Result<Signer, CommandError> {
        let pair = ca::create(from_now(CA_DAYS)).map_err(not_signed)?;
        Ok(Signer { summary: summary_of(&pair), pair })
    }

    fn has_key(&self) -> bool {
        !self.pair.key.is_empty()
    }

    fn read(files: &StagedDir, dir: &str, needs_key: bool) -> Result<Signer, CommandError> {
        let [certificate, key] = ["crt", "key"].map(|it| files.require(&format!("{dir}/ca.{it}")));
        let is_lost = !needs_key && !files.has(&format!("{dir}/ca.key"));
        let pair = CertificateAndKey {
            certificate: certificate?,
            key: if is_lost { String::new() } else { key? },
        };
        let summary = CertificateSummary::parse(&pair.certificate)
            .filter(|it| is_lost || it.has_key(&pair.key));
        let invalid =
            || CommandError::input(format!("{}: {}", files.shown(dir), CaError::KeyMismatch));
        Ok(Signer { summary: summary.ok_or_else(invalid)?, pair })
    }

    fn write(&self, files: &mut StagedDir, dir: &str) {
        files.write(&format!("{dir}/ca.crt"), &self.pair.certificate, PUBLIC);
        if self.has_key() {
            files.write(&format!("{dir}/ca.key"), &self.pair.key, PRIVATE);
        } else {
            files.remove(&format!("{dir}/ca.key"));
        }
    }
}

/// The directory `client-ca` or `peer-ca`.
pub struct Authority {
    port: Port,
    current: Signer,
    /// The CA that is replacing the current one.
    next: Option<Signer>,
    records: Records,
    revocations: Revocations,
    /// The signed revocation lists.
    pub crl: String,
}

impl Authority {
    pub fn create(port: Port) -> Result<Authority, CommandError> {
        let (current, records, revocations) =
            (Signer::create()?, Records::default(), Revocations::new());
        let mut authority =
            Authority { port, current, next: None, records, revocations, crl: String::new() };
        authority.sign_crl()?;
        Ok(authority)
    }

    pub fn read(files: &StagedDir, port: Port) -> Result<Authority, CommandError> {
        let dir = format!("{}-ca", port.name());
        let malformed = |name| {
            CommandError::input(format!("{}/{name} is malformed", files.shown(&dir)))
                .with_hint("restore it from a backup")
        };
        let records = files.read(&format!("{dir}/issued.toml"))?.unwrap_or_default();
        let records: Records = toml::from_str(&records).map_err(|_| malformed("issued.toml"))?;
        let crl = files.read(&format!("{dir}/revoked.crl"))?;
        let revocations = crl.as_deref().map_or(Some(Revocations::new()), parse_revocations);
        let revocations = revocations.ok_or_else(|| malformed("revoked.crl"))?;
        let has_next = records.replacement.is_some_and(|step| step < ReplacementStep::Retirement);
        let next =
            has_next.then(|| Signer::read(files, &format!("{dir}/next"), true)).transpose()?;
        let current = Signer::read(files, &dir, !has_next)?;
        let crl = crl.unwrap_or_default();
        let mut authority = Authority { port, current, next, records, revocations, crl };

        // `callboard cert` leaves what it issues next to the CA.
        for file in files.list(&dir)? {
            let owner = match file.strip_suffix(".crt").and_then(|stem| stem.split_once('-')) {
                Some(("client", _)) => Owner::User,
                Some(("member", _)) => Owner::Member,
                _ => continue,
            };
            if let Some(found) =
                CertificateSummary::parse(&files.require(&format!("{dir}/{file}"))?)
            {
                authority.record(&found, &owner(found.common_name.clone()));
            }
        }
        Ok(authority)
    }

    pub fn write(&self, files: &mut StagedDir) {
        let dir = format!("{}-ca", self.port.name());
        self.current.write(files, &dir);
        if let Some(next) = &self.next {
            next.write(files, &format!("{dir}/next"));
        } else if self.replacement().is_some() {
            files.remove(&format!("{dir}/next"));
        }
        let records = toml::to_string(&self.records).expect("the records are plain data");
        files.write(&format!("{dir}/issued.toml"), &records, PUBLIC);
        files.write(&format!("{dir}/revoked.crl"), &self.crl, PUBLIC);
    }

    fn signers(&self) -> impl Iterator<Item = &Signer> {
        [&self.current].into_iter().chain(&self.next)
    }

    fn signer_for(&self, owner: &Owner) -> &Signer {
        let is_user = matches!(owner, Owner::User(_));
        let step = if is_user { ReplacementStep::Users } else { ReplacementStep::Members };
        self.next.as_ref().filter(|_| self.replacement() >= Some(step)).unwrap_or(&self.current)
    }

    /// Returns the certificate of the current CA.
    pub fn certificate(&self) -> &CertificateSummary {
        &self.current.summary
    }

    /// Returns whether a CA is the current one or its successor.
    pub fn has(&self, ca: &CertificateSummary) -> bool {
        self.signers().any(|it| it.summary == *ca)
    }

    /// Returns whether the directory has the key of the current CA.
    pub fn has_key(&self) -> bool {
        self.current.has_key()
    }

    pub fn can_issue_to(&self, owner: &Owner) -> bool {
        self.signer_for(owner).has_key()
    }

    /// Returns the CAs to trust instead of those in `trusted`, which may include the user's own.
    /// Returns `None` if none of those is from this directory.
    pub fn update_trust(&self, trusted: &[CertificateSummary]) -> Option<Vec<CertificateSummary>> {
        let is_known = |ca| self.has(ca) || self.is_revoked(ca);
        if !trusted.is_empty() && !trusted.iter().any(is_known) {
            return None;
        }
        let new = self.signers().map(|it| &it.summary).filter(|ca| !trusted.contains(ca));
        Some(trusted.iter().filter(|ca| !self.is_revoked(ca)).chain(new).cloned().collect())
    }

    /// Returns for how many days a new certificate would be valid. It cannot outlive its CA.
    pub fn validity_days(&self, owner: &Owner, requested: Option<u32>) -> u32 {
        let default = if self.port == Port::Peer { DAYS_MAX } else { APPLE_DAYS_MAX };
        // The minute allows for the time until it is signed.
        let seconds_left = self.signer_for(owner).summary.not_after - unix_seconds() - 60;
        requested.unwrap_or(default).min((seconds_left / DAY_SECONDS).max(0) as u32)
    }

    /// Returns whether a certificate is revoked, is from a CA that is being replaced, or is past half
    /// of its validity period and can be extended.
    pub fn is_due(&self, certificate: &CertificateSummary, owner: &Owner) -> bool {
        let ca = &self.signer_for(owner).summary;
        let is_old = unix_seconds() > certificate.not_before.midpoint(certificate.not_after);
        let can_extend = certificate.not_after + 2 * DAY_SECONDS < ca.not_after
            && self.validity_days(owner, None) > 0;
        self.is_revoked(certificate) || !certificate.is_signed_by(ca) || (is_old && can_extend)
    }

    /// Issues and records a certificate. Only members have `hosts`.
    pub fn issue(
        &mut self,
        owner: &Owner,
        hosts: &[String],
        days: Option<u32>,
    ) -> Result<CertificateAndKey, CommandError> {
        let now = self.next_not_before(owner) as u64 + CLOCK_SKEW_SECONDS;
        let (ca, validity) =
            (&self.signer_for(owner).pair, Validity { now, days: self.validity_days(owner, days) });
        let port = self.port.name();
        if !self.can_issue_to(owner) {
            return Err(CommandError::failure(format!("the key of the {port} CA is lost"))
                .with_hint("first complete the takeover, as lost-directory.md describes"));
        }
        if validity.days == 0 {
            return Err(CommandError::failure(format!("the {port} CA has less than a day left"))
                .with_hint(format!("run `callboard setup replace-ca {port}`")));
        }
        let pair = match owner {
            Owner::User(name) => ca::issue_client(ca, name, validity),
            Owner::Member(_) | Owner::FormerMember(_) => {
                ca::issue_member(ca, &owner.common_name(), hosts, validity)
            }
        };
        let pair = pair.map_err(not_signed)?;
        self.record(&summary_of(&pair), owner);
        Ok(pair)
    }

    /// Records a certificate so that it can be revoked. Returns whether it is from this directory.
    pub fn record(&mut self, certificate: &CertificateSummary, owner: &Owner) -> bool {
        if self.is_recorded(certificate) {
            return true;
        }
        let signer = self.signers().find(|it| certificate.is_signed_by(&it.summary));
        let Some(ca) = signer.map(|it| it.summary.serial.clone()) else { return false };
        self.records
            .certificates
            .insert(certificate.serial.clone(), Issued { owner: owner.clone(), ca });
        true
    }

    /// Returns the serial numbers of the certificates on record.
    pub fn serials(&self) -> impl Iterator<Item = &str> {
        self.records.certificates.keys().map(String::as_str)
    }

    pub fn is_recorded(&self, certificate: &CertificateSummary) -> bool {
        self.records.certificates.contains_key(&certificate.serial)
    }

    pub fn unrecorded_until(&self) -> Option<i64> {
        self.records.unrecorded_until
    }

    pub fn set_unrecorded_until(&mut self, time: i64) {
        self.records.unrecorded_until = Some(time);
    }

    /// Returns whether an owner has ever had a certificate.
    pub fn has_issued_to(&self, owner: &Owner) -> bool {
        self.records.certificates.values().any(|issued| issued.owner == *owner)
    }

    /// Records that a member's certificates are those of its predecessor.
    pub fn mark_replaced(&mut self, name: &str) {
        let owners = self.records.certificates.values_mut().map(|issued| &mut issued.owner);
        for owner in owners.filter(|it| **it == Owner::Member(name.to_owned())) {
            *owner = Owner::FormerMember(name.to_owned());
        }
    }

    pub fn is_revoked(&self, certificate: &CertificateSummary) -> bool {
        name_revocation::is_revoked(certificate, &self.revocations)
    }

    /// Returns the latest `notBefore` with which an owner's certificates are revoked by name.
    pub fn revoked_until(&self, owner: &Owner) -> Option<i64> {
        name_revocation::not_before_max(&self.revocations, &owner.common_name())
    }

    /// Returns the `notBefore` of a certificate that is issued now. It is later than any revocation of
    /// the name, even one from the same second or from a machine whose clock is ahead.
    fn next_not_before(&self, owner: &Owner) -> i64 {
        let backdated = unix_seconds() - CLOCK_SKEW_SECONDS as i64;
        self.revoked_until(owner).map_or(backdated, |until| backdated.max(until + 1))
    }

    /// Revokes every certificate that has been issued to an owner's name so far, by any copy of the
    /// directory.
    pub fn revoke_name(&mut self, owner: &Owner) -> Result<(), CommandError> {
        self.revoke_until(owner, self.next_not_before(owner))
    }

    /// Revokes the certificates with a member's name that are older than its `first` one. Returns
    /// false instead if it has had others, because its host may still use one of those.
    pub fn revoke_predecessors(
        &mut self,
        member: &Owner,
        first: &CertificateSummary,
    ) -> Result<bool, CommandError> {
        let own = self.records.certificates.iter().filter(|(_, issued)| issued.owner == *member);
        if !own.map(|(serial, _)| serial).eq([&first.serial]) {
            return Ok(false);
        }
        self.revoke_until(member, first.not_before - 1).map(|()| true)
    }

    fn revoke_until(&mut self, owner: &Owner, not_before_max: i64) -> Result<(), CommandError> {
        let serial = name_revocation::serial(&owner.common_name(), not_before_max);
        self.revocations.entry(serial).or_insert_with(unix_seconds);
        self.sign_crl()
    }

    /// Revokes an owner's certificates on record. Returns how many had not been revoked before.
    pub fn revoke(&mut self, owner: &Owner) -> Result<usize, CommandError> {
        let count = self.revoke_if(|issued| issued.owner == *owner);
        if count > 0 {
            self.sign_crl()?;
        }
        Ok(count)
    }

    fn revoke_if(&mut self, is_revoked: impl Fn(&Issued) -> bool) -> usize {
        let before = self.revocations.len();
        for (serial, _) in self.records.certificates.iter().filter(|(_, it)| is_revoked(it)) {
            self.revocations.entry(serial.clone()).or_insert_with(unix_seconds);
        }
        self.revocations.len() - before
    }

    /// Adds the revocations in a host's lists. Returns the owners on record of those that are new,
    /// or `None` if none is.
    pub fn merge_revocations(&mut self, text: &str) -> Result<Option<Vec<Owner>>, CommandError> {
        let listed = parse_revocations(text).unwrap_or_default();
        let mut new = listed.clone();
        new.retain(|serial, _| !self.revocations.contains_key(serial));
        if new.is_empty() {
            return Ok(None);
        }
        let cas: Vec<_> = self.signers().map(|it| it.summary.clone()).collect();
        // The successor of a lost CA cannot know which CAs that has had.
        if self.has_key() && !are_revocations_signed(text, &cas) {
            return Err(CommandError::failure(format!(
                "its {} CA is not that of this directory",
                self.port.name()
            ))
            .with_hint(
                "use the latest copy of the cluster's directory; if that is lost, \
                        follow lost-directory.md",
            ));
        }
        let mut owners = Vec::new();
        for issued in new.keys().filter_map(|serial| self.records.certificates.get(serial)) {
            owners.extend(Some(issued.owner.clone()).filter(|it| !owners.contains(it)));
        }
        self.revocations.extend(new);
        if self.revocations.len() == listed.len() {
            text.clone_into(&mut self.crl); // the hosts then need no new file
        } else {
            self.sign_crl()?;
        }
        Ok(Some(owners))
    }

    /// Signs the revocation lists. They only grow, which lets a host recognize outdated files.
    pub fn sign_crl(&mut self) -> Result<(), CommandError> {
        let sign =
            |it: &Signer| ca::revocation_list(&it.pair, &self.revocations, unix_seconds() as u64);
        // All CAs have the same name, so the list of a successor also applies to the certificates
        // of a lost CA.
        let signers = self.signers().filter(|it| it.has_key());
        self.crl = signers.map(sign).collect::<Result<_, _>>().map_err(not_signed)?;
        Ok(())
    }

    pub fn replacement(&self) -> Option<ReplacementStep> {
        self.records.replacement
    }

    /// Makes this new CA the successor of one whose key is lost. `has_expired` is whether a
    /// member's certificate has, so that no step could succeed with it.
    pub fn succeed(&mut self, lost: &CertificateSummary, has_expired: bool) {
        let pair = CertificateAndKey { certificate: lost.to_pem(), key: String::new() };
        self.next =
            Some(std::mem::replace(&mut self.current, Signer { pair, summary: lost.clone() }));
        self.records.unrecorded_until = Some(lost.not_after);
        self.records.replacement = Some(match self.port {
            _ if has_expired => ReplacementStep::Members,
            Port::Client => ReplacementStep::Users,
            Port::Peer => ReplacementStep::Trust,
        });
    }

    /// Begins the replacement of the CA or its next step, or ends it after the last step.
    pub fn advance_replacement(&mut self) -> Result<(), CommandError> {
        use ReplacementStep::{Members, Retirement, Trust, Users};
        self.records.replacement = match self.replacement() {
            None => {
                self.next = Some(Signer::create()?);
                self.sign_crl()?;
                // With an expired CA, no step before this one could succeed.
                Some(if self.certificate().not_after < unix_seconds() { Members } else { Trust })
            }
            Some(Trust) if self.port == Port::Client => Some(Users),
            Some(Trust | Users) => Some(Members),
            Some(Members) => {
                self.current = self.next.take().expect("it exists until the retirement");
                let new = self.certificate().serial.clone();
                // `setup revoke` then does not count these among the certificates that still work.
                self.revoke_if(|issued| issued.ca != new);
                for issued in self.records.certificates.values().filter(|it| it.ca != new) {
                    self.revocations.entry(issued.ca.clone()).or_insert_with(unix_seconds);
                }
                self.sign_crl()?;
                self.records.unrecorded_until = None;
                Some(Retirement)
            }
            Some(Retirement) => None,
        };
        Ok(())
    }
}

fn summary_of(new: &CertificateAndKey) -> CertificateSummary {
    CertificateSummary::parse(&new.certificate).expect("a new certificate is well-formed")
}

fn from_now(days: u32) -> Validity {
    Validity { now: unix_seconds() as u64, days }
}

fn not_signed(error: CaError) -> CommandError {
    CommandError::failure(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_due_after_half_of_its_time_if_it_can_be_extended() {
        let (authority, web) =
            (Authority::create(Port::Client).unwrap(), Owner::User("web".into()));
        for (age, days, is_due) in
            [(0, 1, false), (44, 90, false), (46, 90, true), (99, 90, true), (4000, 7649, false)]
        {
            let validity = Validity { now: (unix_seconds() - age * DAY_SECONDS) as u64, days };
            let pair = ca::issue_client(&authority.current.pair, "web", validity).unwrap();
            assert_eq!(authority.is_due(&summary_of(&pair), &web), is_due, "{age} of {days}");
        }
    }

    #[test]
    fn certificates_last_as_long_as_they_can() {
        for (port, days) in [(Port::Client, 825), (Port::Peer, 3650)] {
            let pair =
                Authority::create(port).unwrap().issue(&Owner::Member("n1".into()), &[], None);
            let CertificateSummary { not_before, not_after, .. } = summary_of(&pair.unwrap());
            assert_eq!((not_after - not_before) / DAY_SECONDS, days - 1);
        }
    }

    #[test]
    fn a_member_loses_the_certificates_from_other_copies() {
        let (mut authority, n1) =
            (Authority::create(Port::Peer).unwrap(), Owner::Member("n1".into()));
        let earlier = Validity { now: unix_seconds() as u64 - 10, days: 1 };
        let other = ca::issue_member(&authority.current.pair, &n1.common_name(), &[], earlier);
        let other = summary_of(&other.unwrap());
        let first = summary_of(&authority.issue(&n1, &[], None).unwrap());
        assert!(authority.revoke_predecessors(&n1, &first).unwrap());
        assert!(authority.is_revoked(&other) && !authority.is_revoked(&first));

        let renewed = summary_of(&authority.issue(&n1, &[], None).unwrap());
        assert!(!authority.revoke_predecessors(&n1, &renewed).unwrap());
        assert!(!authority.is_revoked(&first));
        authority.revoke_name(&n1).unwrap();
        let later = summary_of(&authority.issue(&n1, &[], None).unwrap());
        assert!(authority.is_revoked(&renewed) && !authority.is_revoked(&later));
    }

    #[test]
    fn the_released_format_is_kept() {
        let text = include_str!("../../../tests/golden/formats/setup-v1/issued.toml");
        let parsed: Records = toml::from_str(text).unwrap();
        assert_eq!(toml::to_string(&parsed).unwrap(), text);
    }
}
