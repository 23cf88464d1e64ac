//! Certificate expiry: covers the certificates that servers present, those in the client's files,
//! and those that members have loaded or seen.

use std::{fs, path::Path};

use jiff::Timestamp;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{ClusterState, MemberState};
use crate::{
    metric_names,
    tls::{Holder, Lifetime, SETUP_MEMBER_PREFIX, identity_of, pem},
};

const SECONDS_A_DAY: f64 = 86_400.0;

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Where it is used, for example `client port of n1`.
    pub place: String,
    /// The name of the member that uses it, or `None` if a client does.
    pub member: Option<String>,
    /// The Unix time at which it expires.
    pub not_after: i64,
    /// The Unix time after which it should have been renewed.
    pub warn_after: i64,
    pub holder: Holder,
    /// Whether `callboard setup` issued it, or `None` if its source does not say.
    pub is_from_setup: Option<bool>,
}

impl MemberState {
    /// Whether `callboard setup` manages the member.
    pub fn is_from_setup(&self) -> bool {
        self.metrics
            .labelled(metric_names::TLS_CERTIFICATE_WARN_AFTER_SECONDS, "source", "setup")
            .is_some()
    }
}

impl ClusterState {
    /// Whether `callboard setup` manages the cluster.
    pub fn is_from_setup(&self) -> bool {
        self.members.iter().any(MemberState::is_from_setup)
    }

    /// Removes the names from the certificates of clients.
    pub fn hide_user_names(&mut self) {
        let hidden = self.certificates.drain(..).map(|certificate| match certificate.holder {
            Holder::Client(_) => of_application("", certificate.not_after),
            _ => certificate,
        });
        self.certificates = sorted(hidden.collect());
    }
}

impl Certificate {
    pub fn new(
        place: String,
        member: Option<String>,
        holder: Holder,
        lifetime: Lifetime,
    ) -> Certificate {
        let (not_after, warn_after) = (lifetime.not_after, lifetime.warn_after());
        Certificate { place, member, not_after, warn_after, holder, is_from_setup: None }
    }

    /// Returns the days until it expires. Negative if it has expired.
    pub fn days_left(&self, now: i64) -> f64 {
        (self.not_after - now) as f64 / SECONDS_A_DAY
    }
}

/// Returns the current Unix time.
pub fn unix_now() -> i64 {
    Timestamp::now().as_second()
}

/// Formats a Unix time in UTC.
pub fn format_time(time: i64) -> String {
    let time = Timestamp::from_second(time).unwrap_or_default();
    time.strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// Reads the client's certificate files. An invalid file would already have failed the command.
pub fn of_client(cert: Option<&Path>, cacert: Option<&Path>) -> Vec<Certificate> {
    let read = |path: &Path| pem::certificates(&fs::read(path).ok()?).ok();
    let own = cert.and_then(|path| {
        let (place, chain) = (format!("--cert {}", path.display()), read(path)?);
        let name = identity_of(chain.first()?)?.common_name.unwrap_or_default();
        let holder = if name.starts_with(SETUP_MEMBER_PREFIX) {
            Holder::Member
        } else {
            Holder::Client(name)
        };
        Some(Certificate::new(place, None, holder, lifetimes(&chain).min()?))
    });
    // A CA bundle may still contain old certificates.
    let authorities = cacert.and_then(|path| {
        let (place, bundle) = (format!("--cacert {}", path.display()), read(path)?);
        Some(Certificate::new(place, None, Holder::ClientCa, lifetimes(&bundle).max()?))
    });
    // Once these have expired, no member responds that could say where they are from.
    let is_beside = |name| cacert.is_some_and(|path| path.with_file_name(name).exists());
    let is_from_setup = (is_beside("cluster-id") || is_beside("../cluster.toml")).then_some(true);
    own.into_iter().chain(authorities).map(|it| Certificate { is_from_setup, ..it }).collect()
}

/// Returns the certificate that a member presented to this client, taking its chain into account,
/// unless the member's metrics describe it.
pub fn of_connection(member: &MemberState, chain: &[impl AsRef<[u8]>]) -> Option<Certificate> {
    let (name, lifetime) = (member.label(), lifetimes(chain).min()?);
    let place = format!("client port of {name}");
    let is_same = |it: &Certificate| it.place == place && it.not_after == lifetime.not_after;
    let is_known = of_metrics(member).iter().any(is_same);
    (!is_known).then(|| Certificate::new(place, Some(name), Holder::Member, lifetime))
}

/// Returns the certificates that a member has loaded, and those of its clients that expire soon.
pub fn of_metrics(member: &MemberState) -> Vec<Certificate> {
    let (name, metrics) = (member.label(), &member.metrics);
    let loaded = metrics
        .by_labels(metric_names::TLS_CERTIFICATE_WARN_AFTER_SECONDS, ["of", "part", "source"]);
    let certificates = loaded.filter_map(|([of, part, source], warn_after)| {
        let not_after =
            metrics.labelled(metric_names::TLS_CERTIFICATE_NOT_AFTER_SECONDS, "of", of)?;
        let place = match of {
            "client" => "client port",
            "peer" => "peer port",
            _ => "connections to peers",
        };
        Some(Certificate {
            place: format!("{place} of {name}"),
            member: Some(name.clone()),
            not_after: not_after as i64,
            warn_after: warn_after as i64,
            holder: Holder::of_port(of, part == "ca"),
            is_from_setup: Some(source == "setup"),
        })
    });
    let clients = metrics.by_label(metric_names::TLS_CLIENT_CERTIFICATE_NOT_AFTER_SECONDS, "user");
    certificates.chain(clients.map(|(user, time)| of_application(user, time as i64))).collect()
}

/// Describes a client's certificate. A member reports one only when it is due.
fn of_application(user: &str, not_after: i64) -> Certificate {
    let place = match user {
        "" => "a client that the members' logs name".to_owned(),
        user => format!("client {}", user.escape_debug()),
    };
    let holder = Holder::Client(user.to_owned());
    Certificate { place, member: None, not_after, warn_after: 0, holder, is_from_setup: None }
}

/// Sorts certificates by expiry and removes duplicates. If a member uses a certificate for several
/// purposes, only the first is listed.
pub fn sorted(mut certificates: Vec<Certificate>) -> Vec<Certificate> {
    certificates.sort_by(|a, b| (a.not_after, &a.place).cmp(&(b.not_after, &b.place)));
    certificates.dedup_by(|next, first| {
        (&next.member, &next.holder, next.not_after)
            == (&first.member, &first.holder, first.not_after)
    });
    certificates
}

fn lifetimes(certificates: &[impl AsRef<[u8]>]) -> impl Iterator<Item = Lifetime> {
    certificates
        .iter()
        .filter_map(|der| Some(Lifetime::of(&X509Certificate::from_der(der.as_ref()).ok()?.1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Metrics;

    #[test]
    fn a_certificate_is_listed_once_for_each_member() {
        let member = |name: &str, expiries: &[(&str, f64)]| {
            let samples = expiries.iter().map(|(of, time)| {
                format!(
                    "callboard_tls_certificate_not_after_seconds{{of=\"{of}\"}} {time}\n\
                     callboard_tls_certificate_warn_after_seconds{{of=\"{of}\",part=\"certificate\",source=\"other\"}} 1"
                )
            });
            let mut member = MemberState { name: name.to_owned(), ..MemberState::default() };
            member.add_metrics(Metrics::parse(&samples.collect::<Vec<_>>().join("\n")));
            of_metrics(&member)
        };
        let first = member("n1", &[("peer-calls", 1.8e9), ("peer", 1.8e9), ("client", 1.9e9)]);
        let second = member("n2", &[("client", 1.8e9)]);
        let places: Vec<String> = sorted([first, second].concat())
            .into_iter()
            .map(|certificate| certificate.place)
            .collect();
        assert_eq!(
            places,
            ["client port of n2", "connections to peers of n1", "client port of n1"]
        );
    }

    #[test]
    fn times_are_shown_in_utc() {
        assert_eq!(format_time(1_797_989_844), "2026-12-23 01:37 UTC");
    }
}
