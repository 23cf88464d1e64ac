//! Decides when the expiry of a certificate deserves a warning, and which command renews it.

use std::collections::BTreeMap;

use x509_parser::prelude::X509Certificate;

pub(super) const DAY_SECONDS: i64 = 86_400;
/// The longest warning period. A renewal that is scheduled for 30 days before has time to finish.
const WARNING_SECONDS_MAX: i64 = 30 * DAY_SECONDS - 2 * 3600;
/// The time that an operator needs at least to hand out a certificate.
const HANDOVER_SECONDS: i64 = DAY_SECONDS;
/// The longest lifetime of a certificate that is assumed to be renewed automatically. cert-manager's
/// default is 90 days.
const SHORT_LIVED_SECONDS_MAX: i64 = 100 * DAY_SECONDS;
/// A client's certificate counts as in use for this long after its last connection.
const IN_USE_SECONDS: i64 = 15 * 60;
/// The number of clients whose certificates are reported.
const CLIENTS_MAX: usize = 32;

/// The start of the common name in a member's certificates from `callboard setup`.
pub const SETUP_MEMBER_PREFIX: &str = "member ";

/// The validity period of a certificate, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lifetime {
    pub not_after: i64,
    pub not_before: i64,
}

impl Lifetime {
    pub fn of(certificate: &X509Certificate<'_>) -> Lifetime {
        let validity = certificate.validity();
        Lifetime {
            not_after: validity.not_after.timestamp(),
            not_before: validity.not_before.timestamp(),
        }
    }

    /// Whether the lifetime is so short that a program, not an operator, is likely to renew it.
    pub(super) fn is_short(self) -> bool {
        self.not_after - self.not_before <= SHORT_LIVED_SECONDS_MAX
    }

    /// Returns when warnings begin, because an automatic renewal is overdue. By default, cert-manager
    /// renews when a third of the lifetime is left, and `setup apply` when half is.
    pub fn warn_after(self) -> i64 {
        self.not_after - ((self.not_after - self.not_before) / 4).min(WARNING_SECONDS_MAX)
    }
}

/// The holder of a certificate, which determines how it is renewed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    Member,
    ClientCa,
    PeerCa,
    /// A client with this common name, which is empty if it is unknown.
    Client(String),
}

impl Holder {
    /// Returns the holder for a value of the metrics' label `of`.
    pub fn of_port(port: &str, is_ca: bool) -> Holder {
        match (is_ca, port) {
            (false, _) => Holder::Member,
            (true, "client") => Holder::ClientCa,
            (true, _) => Holder::PeerCa,
        }
    }

    /// Returns the command that renews the certificate, and the instructions that go with it.
    pub fn renewal(&self, is_from_setup: bool) -> (String, &'static str) {
        const WORKSTATION: &str = "Run the command on the workstation with the cluster's directory";
        let (command, instructions) = match (self, is_from_setup) {
            (Holder::Member, true) => ("setup apply".to_owned(), WORKSTATION),
            (Holder::ClientCa, true) => ("setup replace-ca client".to_owned(), WORKSTATION),
            (Holder::PeerCa, true) => ("setup replace-ca peer".to_owned(), WORKSTATION),
            (Holder::Client(name), true) => (
                format!("setup renew {}", user_argument(name)),
                "Run the command on the workstation with the cluster's directory. Then give the \
                 user's directory to each instance of the client, and restart it",
            ),
            (Holder::Member, false) => (
                "cert member --dir DIR --name NAME --host ADDRESS --force".to_owned(),
                "DIR is the CA directory. Copy the new files to the member, which reloads them \
                 immediately",
            ),
            (Holder::ClientCa | Holder::PeerCa, false) => (
                "cert ca --dir NEW-DIR".to_owned(),
                "To replace the CA, follow renew-certificates.md",
            ),
            (Holder::Client(name), false) => (
                format!("cert client --dir DIR --name {} --force", user_argument(name)),
                "DIR is the CA directory. Give the new files to each instance of the client, and \
                 restart it",
            ),
        };
        (format!("callboard {command}"), instructions)
    }
}

/// Returns a common name if it is safe to paste into a shell, and otherwise a placeholder.
fn user_argument(name: &str) -> &str {
    let is_plain = name.starts_with(char::is_alphanumeric)
        && name.chars().all(|c| c.is_alphanumeric() || "._-@:".contains(c));
    if is_plain { name } else { "USER" }
}

/// The client certificates in use that expire soon. Each common name has its earliest, so that a
/// renewed instance of an application does not hide the others.
#[derive(Debug, Default)]
pub(super) struct ExpiringClients {
    /// Whether the certificates are from `callboard setup`, so that an operator hands them out.
    /// Others may be short-lived and renewed automatically.
    pub is_from_setup: bool,
    by_name: BTreeMap<String, ExpiringClient>,
}

#[derive(Debug)]
struct ExpiringClient {
    not_after: i64,
    used_at: i64,
}

impl ExpiringClients {
    /// Records that a certificate is in use.
    pub fn record(&mut self, name: &str, lifetime: Lifetime, now: i64) {
        let is_due = if self.is_from_setup {
            // Members report their own certificates.
            now > lifetime.warn_after().min(lifetime.not_after - HANDOVER_SECONDS)
                && !name.starts_with(SETUP_MEMBER_PREFIX)
        } else {
            now > lifetime.warn_after()
        };
        let not_after = lifetime.not_after;
        if !is_due || self.by_name.get(name).is_some_and(|known| known.not_after < not_after) {
            return;
        }
        self.by_name.insert(name.to_owned(), ExpiringClient { not_after, used_at: now });
        if self.by_name.len() > CLIENTS_MAX {
            let latest = self.by_name.iter().max_by_key(|(_, client)| client.not_after);
            let latest = latest.map_or_default(|(name, _)| name.clone());
            self.by_name.remove(&latest);
        }
    }

    /// Forgets the certificates that are no longer in use.
    pub fn remove_unused(&mut self, now: i64) {
        self.by_name.retain(|_, client| now - client.used_at < IN_USE_SECONDS);
    }

    /// Returns each common name with its expiry time.
    pub fn list(&self) -> Vec<(String, i64)> {
        self.by_name.iter().map(|(name, client)| (name.clone(), client.not_after)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a lifetime of `days`, of which `left` remain at time 0.
    fn lifetime(days: i64, left: i64) -> Lifetime {
        Lifetime { not_after: left * DAY_SECONDS, not_before: (left - days) * DAY_SECONDS }
    }

    #[test]
    fn warnings_begin_after_automatic_renewals_are_due() {
        for (days, left, is_from_setup, expected) in [
            (825, 30, true, 0),
            (825, 29, true, 1),
            (90, 29, false, 0),
            (90, 22, false, 1),
            (7, 3, true, 0),
            (7, 1, true, 1),
            (1, 1, false, 0),
        ] {
            let mut clients = ExpiringClients { is_from_setup, ..ExpiringClients::default() };
            clients.record("web", lifetime(days, left), 0);
            assert_eq!(clients.list().len(), expected, "{left} of {days} days");
        }
    }

    #[test]
    fn no_lifetime_has_warnings_before_a_third_is_left() {
        for days in [1, 7, 14, 30, 90, 825] {
            let warn_after = lifetime(days, 0).warn_after();
            assert!((-days * DAY_SECONDS / 3..0).contains(&warn_after), "{days} days");
        }
    }

    #[test]
    fn the_earliest_certificates_are_reported_until_they_are_unused() {
        let mut clients = ExpiringClients::default();
        for (left, now) in [(5, 0), (20, 1), (365, 1)] {
            clients.record("web", lifetime(365, left), now);
        }
        clients.remove_unused(IN_USE_SECONDS - 1);
        let web = ("web".to_owned(), 5 * DAY_SECONDS);
        for number in 0..100 {
            clients.record(&number.to_string(), lifetime(365, 9), 0);
        }
        assert!(clients.list().len() == CLIENTS_MAX && clients.list().contains(&web));
        clients.remove_unused(IN_USE_SECONDS);
        assert_eq!(clients.list(), []);
    }
}
