//! Reads the TLS options, groups them by port, and checks them against the URLs.

use std::path::PathBuf;

use super::{
    Config,
    error::ConfigError,
    port_tls::{PeerTls, PortTls},
    raw::{RawSetting, RawSettings},
    url::Url,
};
use crate::tls::{FileSetting, Suites, TlsConfig, Version};

/// Reads the TLS options of the client port: `cert-file` and related options.
pub(super) fn client_port(
    raw: &RawSettings,
    notices: &mut Vec<String>,
) -> Result<PortTls, ConfigError> {
    let ca_file = file(raw, "trusted-ca-file").or_else(|| file(raw, "ca-file"));
    let is_optional: bool = raw.value("client-cert-optional");
    let serving = TlsConfig {
        cert_file: file(raw, "cert-file"),
        key_file: file(raw, "key-file"),
        crl_file: file(raw, "client-crl-file"),
        // As in etcd, a CA for client certificates makes them mandatory.
        client_cert_auth: !is_optional && (raw.value("client-cert-auth") || ca_file.is_some()),
        ca_file,
        allowed_cn: raw.words("client-cert-allowed-cn"),
        allowed_hostname: raw.words("client-cert-allowed-hostname"),
        suites: suites(raw)?,
        insecure_skip_verify: false,
    };
    pair(raw, "cert-file", "key-file")?;
    if is_optional && serving.ca_file.is_none() {
        return Err(raw.invalid("client-cert-optional", "requires --trusted-ca-file"));
    }
    if is_optional && !(serving.allowed_cn.is_empty() && serving.allowed_hostname.is_empty()) {
        let reason = "conflicts with --client-cert-allowed-cn and --client-cert-allowed-hostname, \
                      which require a certificate";
        return Err(raw.invalid("client-cert-optional", reason));
    }
    if let Ok(names) = serving.suites.unsupported_names()
        && !names.is_empty()
    {
        notices.push(format!(
            "option cipher-suites: ignoring suites that this build does not support: {}",
            names.join(", ")
        ));
    }
    port(raw, serving, "auto-tls")
}

/// Reads the TLS options for peer connections: `peer-cert-file` and related options.
pub(super) fn peer_port(
    raw: &RawSettings,
    notices: &mut Vec<String>,
) -> Result<PeerTls, ConfigError> {
    let ca_file = file(raw, "peer-trusted-ca-file").or_else(|| file(raw, "peer-ca-file"));
    let serving = TlsConfig {
        cert_file: file(raw, "peer-cert-file"),
        key_file: file(raw, "peer-key-file"),
        crl_file: file(raw, "peer-crl-file"),
        // As in etcd, a CA for members' certificates makes them mandatory.
        client_cert_auth: raw.value("peer-client-cert-auth") || ca_file.is_some(),
        ca_file,
        allowed_cn: raw.words("peer-cert-allowed-cn"),
        allowed_hostname: raw.words("peer-cert-allowed-hostname"),
        suites: suites(raw)?,
        insecure_skip_verify: false,
    };
    pair(raw, "peer-cert-file", "peer-key-file")?;
    pair(raw, "peer-client-cert-file", "peer-client-key-file")?;
    let mut port = port(raw, serving, "peer-auto-tls")?;
    let is_self_signed = port.is_self_signed();
    // etcd ignores the option too. A CA shows that authentication is intended, so it stays an error.
    if is_self_signed && port.serving.client_cert_auth && port.serving.ca_file.is_none() {
        port.serving.client_cert_auth = false;
        notices.push(
            "option peer-client-cert-auth has no effect with peer-auto-tls: peers are not authenticated"
                .to_owned(),
        );
    }
    let needs_ca = [
        (
            "peer-client-cert-auth",
            port.serving.client_cert_auth && raw.value("peer-client-cert-auth"),
        ),
        ("peer-crl-file", port.serving.crl_file.is_some()),
        ("peer-cert-allowed-cn", !port.serving.allowed_cn.is_empty()),
        ("peer-cert-allowed-hostname", !port.serving.allowed_hostname.is_empty()),
    ];
    for (name, is_set) in needs_ca {
        if is_set && is_self_signed {
            return Err(raw.invalid(name, CONFLICTS_WITH_AUTO_TLS));
        }
        if is_set && port.serving.ca_file.is_none() {
            return Err(raw.invalid(name, "requires --peer-trusted-ca-file"));
        }
    }
    if is_self_signed && let Some(ca_file) = &port.serving.ca_file {
        return Err(raw.invalid(ca_file.name, CONFLICTS_WITH_AUTO_TLS));
    }
    let mut outgoing = port.serving.clone();
    if let Some(cert_file) = file(raw, "peer-client-cert-file") {
        outgoing.cert_file = Some(cert_file);
        outgoing.key_file = file(raw, "peer-client-key-file");
    }
    outgoing.insecure_skip_verify = is_self_signed;
    // As in etcd, members found through DNS need a certificate for the domain unless a CA is set.
    let domain = Some(raw.text("discovery-srv")).filter(|domain| !domain.is_empty());
    let server_name = domain.filter(|_| outgoing.ca_file.is_none());
    let checks_address = !raw.value::<bool>("peer-skip-client-san-verification");
    Ok(PeerTls { port, outgoing, server_name, checks_address })
}

fn port(raw: &RawSettings, serving: TlsConfig, auto: &'static str) -> Result<PortTls, ConfigError> {
    const VALIDITY: &str = "self-signed-cert-validity";
    let self_signed_years = u32::try_from(raw.value::<u64>(VALIDITY)).map_err(|_| {
        let RawSetting { text, source, .. } = raw.effective(VALIDITY);
        let expected = "a non-negative integer".to_owned();
        ConfigError::Syntax { setting: source, value: text, expected }
    })?;
    let tls = PortTls { serving, auto: raw.value(auto), self_signed_years };
    if tls.auto && tls.self_signed_years == 0 {
        return Err(raw.expected(VALIDITY, "a positive number of years"));
    }
    Ok(tls)
}

/// Fails if only one of a certificate and its key is set.
pub(super) fn pair(
    raw: &RawSettings,
    cert: &'static str,
    key: &'static str,
) -> Result<(), ConfigError> {
    let is_set = |name| !raw.text(name).is_empty();
    let (present, missing) = match (is_set(cert), is_set(key)) {
        (true, false) => (cert, key),
        (false, true) => (key, cert),
        _ => return Ok(()),
    };
    Err(raw.invalid(present, format_args!("requires --{missing}")))
}

/// Fails if members must present certificates but a peer listener has no TLS. `peer-ca-file`, etcd
/// 2.3's name for `peer-trusted-ca-file`, also requires certificates.
pub(super) fn check_no_plain_listener(
    raw: &RawSettings,
    config: &Config,
) -> Result<(), ConfigError> {
    let tls = &config.peer_tls.port.serving;
    let requires_certificates = raw.value("peer-client-cert-auth")
        || file(raw, "peer-ca-file").is_some()
        || !tls.allowed_cn.is_empty()
        || !tls.allowed_hostname.is_empty();
    if requires_certificates && config.listen_peer_urls.iter().any(|url| !url.scheme().is_tls()) {
        let expected = "only https URLs, because members must present a certificate";
        return Err(raw.expected("listen-peer-urls", expected));
    }
    Ok(())
}

/// The error reason for `https` client URLs without a certificate.
pub(super) const CLIENT_HTTPS: &str = "https requires --cert-file and --key-file, or --auto-tls";
/// The error reason for `https` peer URLs without a certificate.
pub(super) const PEER_HTTPS: &str =
    "https requires --peer-cert-file and --peer-key-file, or --peer-auto-tls";
/// The error reason for options that conflict with `peer-auto-tls`.
const CONFLICTS_WITH_AUTO_TLS: &str =
    "conflicts with --peer-auto-tls, whose certificates are not signed by a CA";

/// Fails with `reason` if `urls` has `https` URLs but no certificate is configured. Adds notices
/// for URLs without TLS if other options suggest that the user expects it.
pub(super) fn check_https(
    raw: &RawSettings,
    name: &'static str,
    urls: &[Url],
    tls: &PortTls,
    reason: &'static str,
    notices: &mut Vec<String>,
) -> Result<(), ConfigError> {
    let has_certificate = tls.serving.cert_file.is_some();
    let secure = urls.iter().filter(|url| url.scheme().is_tls()).count();
    if secure > 0 && !has_certificate && !tls.auto {
        return Err(raw.invalid(name, reason));
    }
    if secure < urls.len() && (has_certificate || tls.auto) {
        notices.push(format!(
            "option {name}: some URLs are http and served without TLS, although there is a certificate"
        ));
    }
    let tls = &tls.serving;
    let requires_certificates =
        tls.client_cert_auth || !tls.allowed_cn.is_empty() || !tls.allowed_hostname.is_empty();
    // Metrics and health checks are not secret.
    if secure < urls.len() && requires_certificates && name != "listen-metrics-urls" {
        notices.push(format!(
            "option {name}: some URLs do not use TLS, so they do not require a client certificate"
        ));
    }
    Ok(())
}

/// Returns the file that the option `name` names, or `None` if it is not set.
pub(super) fn file(raw: &RawSettings, name: &'static str) -> Option<FileSetting> {
    raw.value::<Option<PathBuf>>(name).map(|path| FileSetting { name, path })
}

/// Reads the TLS versions and cipher suites.
pub(super) fn suites(raw: &RawSettings) -> Result<Suites, ConfigError> {
    let version = |name, by_default| match raw.text(name).as_str() {
        "TLS1.2" => Version::Tls12,
        "TLS1.3" => Version::Tls13,
        _ => by_default,
    };
    let min = version("tls-min-version", Version::Tls12);
    let max = version("tls-max-version", Version::Tls13);
    if min > max {
        return Err(raw.expected("tls-max-version", "tls-min-version or later"));
    }
    let suites = Suites { min, max, names: raw.words("cipher-suites") };
    suites.unsupported_names().map_err(|error| raw.expected("cipher-suites", error))?;
    Ok(suites)
}
