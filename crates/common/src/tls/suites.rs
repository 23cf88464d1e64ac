//! TLS versions and cipher suites, identified by their Go and IANA names.

use std::sync::Arc;

use rustls::{
    SupportedCipherSuite, SupportedProtocolVersion,
    crypto::{CryptoProvider, aws_lc_rs},
    version::{TLS12, TLS13},
};

use super::error::{CipherSuiteError, SettingError, TlsError};

/// A TLS protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The enabled TLS versions and cipher suites. All supported suites are AEAD ciphers with forward
/// secrecy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suites {
    /// The lowest version, `--tls-min-version`.
    pub min: Version,
    /// The highest version, `--tls-max-version`.
    pub max: Version,
    /// The names in `--cipher-suites`; empty enables all. As in Go, they restrict only TLS 1.2.
    pub names: Vec<String>,
}

impl Default for Suites {
    fn default() -> Self {
        Suites { min: Version::Tls12, max: Version::Tls13, names: Vec::new() }
    }
}

/// The supported TLS 1.2 suites.
const SUITES_TLS12: [(&str, SupportedCipherSuite); 6] = [
    (
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        aws_lc_rs::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        aws_lc_rs::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        aws_lc_rs::cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        aws_lc_rs::cipher_suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        aws_lc_rs::cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        aws_lc_rs::cipher_suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
];
/// The TLS 1.3 suites.
const SUITES_TLS13: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
/// Suites that Go and etcd support but rustls does not: CBC, RC4, and those without forward
/// secrecy.
const UNSUPPORTED: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];
/// Go's legacy names for two suites.
const ALIASES: [(&str, &str); 2] = [
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"),
];

/// Returns the IANA name of a suite that is spelled in lowercase or in OpenSSL's notation, such as
/// `ECDHE-RSA-AES128-GCM-SHA256`.
fn correct_name(name: &str) -> Option<&'static str> {
    let normalized = |name: &str| {
        let name = name.to_ascii_uppercase().replace(['-', '_'], "");
        let name = name.strip_prefix("TLS").unwrap_or(&name).replacen("WITH", "", 1);
        name.replacen("CBC", "", 1)
    };
    let aliases = ALIASES.iter().map(|(old, new)| (*old, *new));
    let names = SUITES_TLS12.iter().map(|(name, _)| *name).chain(SUITES_TLS13).chain(UNSUPPORTED);
    let mut all = names.map(|name| (name, name)).chain(aliases);
    all.find(|(known, _)| normalized(known) == normalized(name)).map(|(_, correct)| correct)
}

impl Suites {
    /// Returns the versions from `min` to `max`. Fails if the range is empty.
    pub(super) fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
        let versions: Vec<_> = [(Version::Tls12, &TLS12), (Version::Tls13, &TLS13)]
            .into_iter()
            .filter(|(version, _)| (self.min..=self.max).contains(version))
            .map(|(_, version)| version)
            .collect();
        if versions.is_empty() {
            return Err(TlsError::Setting {
                setting: "tls-max-version",
                error: SettingError::EmptyVersionRange,
            });
        }
        Ok(versions)
    }

    /// Returns the configured names that are ignored because etcd supports them but rustls does
    /// not. Fails if a name is unknown or if no supported suite remains.
    pub fn unsupported_names(&self) -> Result<Vec<&str>, CipherSuiteError> {
        let is_supported = |name: &str| {
            SUITES_TLS12.iter().any(|(known, _)| *known == name)
                || SUITES_TLS13.contains(&name)
                || ALIASES.iter().any(|(old, _)| *old == name)
        };
        let (supported, others): (Vec<&str>, Vec<&str>) =
            self.names.iter().map(String::as_str).partition(|name| is_supported(name));
        if let Some(unknown) = others.iter().find(|name| !UNSUPPORTED.contains(name)) {
            let name = (*unknown).to_owned();
            return Err(match correct_name(unknown) {
                Some(correct) => CipherSuiteError::Misspelled { name, correct },
                None => CipherSuiteError::Unknown { name, supported: supported_names() },
            });
        }
        if supported.is_empty() && !others.is_empty() {
            return Err(CipherSuiteError::NoneSupported { supported: supported_names() });
        }
        Ok(others)
    }

    /// Returns a rustls crypto provider restricted to these suites. TLS 1.3 suites are always
    /// enabled.
    pub(super) fn provider(&self) -> Result<Arc<CryptoProvider>, TlsError> {
        let mut provider = aws_lc_rs::default_provider();
        if self.names.is_empty() {
            return Ok(Arc::new(provider));
        }
        self.unsupported_names().map_err(|error| TlsError::Setting {
            setting: "cipher-suites",
            error: SettingError::CipherSuites(error),
        })?;
        let chosen: Vec<_> = SUITES_TLS12
            .iter()
            .filter(|(known, _)| {
                self.names.iter().any(|name| {
                    let alias = ALIASES.iter().find(|(old, _)| old == name);
                    alias.map_or(name.as_str(), |(_, new)| new) == *known
                })
            })
            .map(|(_, suite)| suite.suite())
            .collect();
        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || chosen.contains(&suite.suite()));
        Ok(Arc::new(provider))
    }
}

fn supported_names() -> Vec<&'static str> {
    SUITES_TLS12.iter().map(|(name, _)| *name).chain(SUITES_TLS13).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_suites_are_ignored_if_a_supported_one_remains() {
        const GCM: &str = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        const CBC: &str = "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA";
        for (names, expected) in [
            (&[][..], Ok(&[][..])),
            (&[GCM], Ok(&[])),
            (&[CBC, GCM], Ok(&[CBC])),
            (&[CBC, "TLS_AES_128_GCM_SHA256"], Ok(&[CBC])),
            (&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"], Ok(&[])),
            (&[CBC], Err("at least one of TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, ")),
            (&[GCM, "TLS_NONE"], Err("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, ")),
            (&["tls_ecdhe_rsa_with_aes_128_gcm_sha256"], Err(GCM)),
            (&["ECDHE-RSA-AES128-GCM-SHA256"], Err(GCM)),
            (&["ECDHE-RSA-AES128-SHA"], Err(CBC)),
            (
                &["ECDHE-RSA-CHACHA20-POLY1305"],
                Err("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 instead of ECDHE"),
            ),
        ] {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            let suites = Suites { names, ..Suites::default() };
            match (suites.unsupported_names(), expected) {
                (Ok(names), Ok(expected)) => assert_eq!(names, expected, "{suites:?}"),
                (Err(error), Err(expected)) => {
                    assert!(error.to_string().starts_with(expected), "{error}");
                }
                (result, _) => panic!("{suites:?}: {result:?}"),
            }
            assert_eq!(suites.provider().is_ok(), expected.is_ok(), "{suites:?}");
        }
    }
}
