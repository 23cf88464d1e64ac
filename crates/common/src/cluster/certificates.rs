//! Certificate expiry: covers the certificates that servers present, those in the client's files,
//! and those that members have loaded.

use std::{fs, path::Path};

use jiff::Timestamp;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::MemberState;
use crate::tls::pem;

const SECONDS_A_DAY: f64 = 86_400.0;

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Where it is used, for example `client port of n1`.
    pub place: String,
    /// The name of the member that uses it, or `None` if the client does.
    pub member: Option<String>,
    /// The Unix time at which it expires.
    pub not_after: i64,
}

impl Certificate {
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
    let read = |path: &Path| -> Vec<i64> {
        let certificates = fs::read(path).ok().and_then(|bytes| pem::certificates(&bytes).ok());
        let certificates = certificates.unwrap_or_default();
        certificates.iter().filter_map(|certificate| not_after(certificate)).collect()
    };
    let certificate = |option, path: &Path, not_after| Certificate {
        place: format!("{option} {}", path.display()),
        member: None,
        not_after,
    };
    let own = cert.and_then(|path| Some(certificate("--cert", path, earliest(read(path))?)));
    // A CA bundle may still contain old certificates.
    let authorities =
        cacert.and_then(|path| Some(certificate("--cacert", path, read(path).into_iter().max()?)));
    own.into_iter().chain(authorities).collect()
}

/// Returns the certificate that a member presented to this client, taking its chain into account.
pub fn of_connection(member: &MemberState, chain: &[impl AsRef<[u8]>]) -> Option<Certificate> {
    let times = chain.iter().filter_map(|certificate| not_after(certificate.as_ref()));
    let not_after = earliest(times.collect())?;
    let name = member.label();
    Some(Certificate { place: format!("client port of {name}"), member: Some(name), not_after })
}

/// Returns the certificates that a member has loaded, according to its metrics.
pub fn of_metrics(member: &MemberState) -> Vec<Certificate> {
    let name = member.label();
    let loaded = member.metrics.by_label("callboard_tls_certificate_not_after_seconds", "of");
    // Releases before 0.4.0 report 0 where there is no certificate.
    let certificates = loaded.filter(|(_, time)| *time > 0.0).map(|(of, time)| {
        let place = match of {
            "client" => "client port",
            "peer" => "peer port",
            _ => "connections to peers",
        };
        let place = format!("{place} of {name}");
        Certificate { place, member: Some(name.clone()), not_after: time as i64 }
    });
    certificates.collect()
}

/// Sorts certificates by expiry and removes duplicates. If a member uses a certificate for several
/// purposes, only the first is listed.
pub fn sorted(mut certificates: Vec<Certificate>) -> Vec<Certificate> {
    certificates.sort_by(|a, b| (a.not_after, &a.place).cmp(&(b.not_after, &b.place)));
    certificates.dedup_by(|next, first| {
        next.member.is_some() && (&next.member, next.not_after) == (&first.member, first.not_after)
    });
    certificates
}

fn earliest(times: Vec<i64>) -> Option<i64> {
    times.into_iter().min()
}

fn not_after(certificate: &[u8]) -> Option<i64> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(certificate.validity().not_after.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Metrics;

    #[test]
    fn an_expiry_of_zero_is_no_certificate() {
        let metrics =
            Metrics::parse("callboard_tls_certificate_not_after_seconds{of=\"peer\"} 0\n");
        assert!(of_metrics(&MemberState { metrics, ..MemberState::default() }).is_empty());
    }

    #[test]
    fn a_certificate_is_listed_once_for_each_member() {
        let member = |name: &str, text: &str| {
            let mut member = MemberState { name: name.to_owned(), ..MemberState::default() };
            member.add_metrics(Metrics::parse(text));
            of_metrics(&member)
        };
        let first = member(
            "n1",
            "callboard_tls_certificate_not_after_seconds{of=\"peer-calls\"} 1.8e+09\n\
             callboard_tls_certificate_not_after_seconds{of=\"peer\"} 1.8e+09\n\
             callboard_tls_certificate_not_after_seconds{of=\"client\"} 1.9e+09\n",
        );
        let second =
            member("n2", "callboard_tls_certificate_not_after_seconds{of=\"client\"} 1.8e9\n");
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
