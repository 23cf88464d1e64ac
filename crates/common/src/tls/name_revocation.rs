//! Entries of a revocation list that revoke all earlier certificates with one common name.
//!
//! A copy of a CA's directory does not know the serial numbers that another copy has issued. Such an
//! entry therefore has a serial number that no certificate has: `name` in ASCII, 11 bytes of the
//! name's SHA-256, and 5 bytes with the latest `notBefore` that it revokes, in Unix seconds. Other
//! programs ignore it.

use aws_lc_rs::digest::{SHA256, digest};

use super::summary::{CertificateSummary, Revocations, hexadecimal};

/// The first four bytes, in hexadecimal.
const MARK: &str = "6e616d65";

fn prefix(common_name: &str) -> String {
    format!("{MARK}{}", hexadecimal(&digest(&SHA256, common_name.as_bytes()).as_ref()[..11]))
}

/// Returns the serial number that revokes the certificates of a name, if their validity begins no
/// later than `not_before_max`.
pub fn serial(common_name: &str, not_before_max: i64) -> String {
    format!("{}{not_before_max:010x}", prefix(common_name))
}

/// Returns whether an entry with this serial number stands for a name.
pub fn is_for_name(serial: &str) -> bool {
    serial.starts_with(MARK)
}

/// Returns the latest `notBefore` with which the certificates of a name are revoked.
pub fn not_before_max(revocations: &Revocations, common_name: &str) -> Option<i64> {
    let prefix = prefix(common_name);
    let serials = revocations.range(prefix.clone()..).map(|(serial, _)| serial);
    let times = serials.map_while(|serial| serial.strip_prefix(&prefix));
    times.filter_map(|time| i64::from_str_radix(time, 16).ok()).max()
}

/// Returns whether the certificates with this name and `notBefore` are revoked.
pub(super) fn applies(revocations: &Revocations, common_name: &str, not_before: i64) -> bool {
    not_before_max(revocations, common_name).is_some_and(|max| not_before <= max)
}

/// Returns whether a certificate is revoked, by its name or by its serial number.
pub fn is_revoked(certificate: &CertificateSummary, revocations: &Revocations) -> bool {
    revocations.contains_key(&certificate.serial)
        || applies(revocations, &certificate.common_name, certificate.not_before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_earlier_certificates_of_the_name_are_revoked() {
        assert_eq!(serial("web", 0x6b3c_0000), "6e616d654b5e57f6eb2f42b9039b3d006b3c0000");
        let entries = [("web", 100), ("web", 300), ("job", 500)];
        let revocations = entries.map(|(name, time)| (serial(name, time), 0)).into();
        for (name, not_before, expected) in
            [("web", 0, true), ("web", 300, true), ("web", 301, false), ("web2", 0, false)]
        {
            assert_eq!(applies(&revocations, name, not_before), expected, "{name} {not_before}");
        }
    }
}
