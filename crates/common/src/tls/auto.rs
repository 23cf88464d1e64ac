//! Generates self-signed certificates for `--auto-tls` and `--peer-auto-tls`, and renews them.
//!
//! They encrypt connections, but do not prove the identity of the server.

use std::{
    fs,
    net::IpAddr,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, SanType,
    date_time_ymd,
};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, pem::PemObject},
};

use super::{
    CertificateMetrics, CertificateReloader, FileSetting, KeyPairFiles, ReloadingConfig, TlsConfig,
    TlsError, days_left,
};

/// The files of a self-signed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSigned {
    /// The certificate, `cert.pem`.
    pub cert_file: PathBuf,
    /// The key, `key.pem`. Only its owner can read it.
    pub key_file: PathBuf,
}

/// Days before its expiry at which a certificate is replaced.
const RENEW_DAYS: f64 = 30.0;

/// Returns the files of the certificate in `dir`. Creates a new certificate if there is none or if it expires
/// soon. It is valid for `hosts`, for `years` from `now` (Unix seconds). Errors name `setting`.
pub fn self_signed(
    setting: &'static str,
    dir: &Path,
    hosts: &[String],
    years: u32,
    now: i64,
) -> Result<SelfSigned, TlsError> {
    let files = SelfSigned { cert_file: dir.join("cert.pem"), key_file: dir.join("key.pem") };
    if is_usable(&files, now) {
        return Ok(files);
    }
    let setting_error =
        |error: rcgen::Error| TlsError::Setting { setting, what: error.to_string() };
    let dir_error = |error| TlsError::File { setting, path: dir.to_owned(), error };
    let key = KeyPair::generate().map_err(setting_error)?;
    let params = params(hosts, years, now).map_err(setting_error)?;
    let certificate = params.self_signed(&key).map_err(setting_error)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(dir_error)?;
    let (certificate, key) = (certificate.pem(), key.serialize_pem());
    KeyPairFiles { cert: (&files.cert_file, &certificate), key: (&files.key_file, &key) }
        .replace()
        .map_err(|(path, error)| TlsError::File { setting, path, error })?;
    tracing::info!(cert = ?files.cert_file, years, "created a self-signed certificate");
    Ok(files)
}

/// Whether both files exist and the certificate does not expire soon.
fn is_usable(files: &SelfSigned, now: i64) -> bool {
    let Ok(pem) = fs::read(&files.cert_file) else { return false };
    let days = CertificateDer::from_pem_slice(&pem).ok().and_then(|cert| days_left(&cert, now));
    files.key_file.exists() && days.is_some_and(|days| days > RENEW_DAYS)
}

fn params(hosts: &[String], years: u32, now: i64) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "callboard");
    for host in hosts {
        params.subject_alt_names.push(match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into()?),
        });
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let day = jiff::Timestamp::from_second(now).unwrap_or_default();
    let day = jiff::tz::Offset::UTC.to_datetime(day).date();
    // Valid from yesterday, as clocks differ.
    let from = day.yesterday().unwrap_or(day);
    let month_day = |date: jiff::civil::Date| (date.month() as u8, date.day().min(28) as u8);
    let (month, first) = month_day(from);
    params.not_before = date_time_ymd(from.year().into(), month, first);
    let (month, last) = month_day(day);
    let end = i32::from(day.year()).saturating_add(years as i32).min(9999);
    params.not_after = date_time_ymd(end, month, last);
    Ok(params)
}

/// How to generate the certificate of a port.
#[derive(Clone, Debug)]
pub struct SelfSignedConfig {
    /// The setting that requires it, for errors.
    pub setting: &'static str,
    /// The folder of its files.
    pub dir: PathBuf,
    /// The addresses and DNS names that it is valid for.
    pub hosts: Vec<String>,
    /// How many years it is valid.
    pub years: u32,
    /// Returns Unix seconds.
    pub clock: fn() -> i64,
}

impl SelfSignedConfig {
    /// Returns the files of the certificate, and creates or renews it before if necessary.
    fn files(&self) -> Result<SelfSigned, TlsError> {
        self_signed(self.setting, &self.dir, &self.hosts, self.years, (self.clock)())
    }
}

/// The TLS configuration of a port, and what keeps it up to date.
pub struct PortCertificates {
    /// The current server configuration.
    pub certificates: Arc<ReloadingConfig<ServerConfig>>,
    /// To be passed to [`watch_certificates`](super::watch_certificates), in this order.
    pub reloaders: Vec<Arc<dyn CertificateReloader>>,
}

/// Loads the certificate that `settings` name. If they name none, generates one as `self_signed` says.
pub fn port_certificates(
    mut settings: TlsConfig,
    self_signed: Option<SelfSignedConfig>,
    protocols: &'static [&'static [u8]],
) -> Result<PortCertificates, TlsError> {
    let self_signed = self_signed.filter(|_| settings.cert_file.is_none());
    if let Some(config) = &self_signed {
        let (cert, key) = config.files()?.settings(config.setting);
        (settings.cert_file, settings.key_file) = (Some(cert), Some(key));
    }
    let certificates = ReloadingConfig::new(settings, protocols)?;
    let mut reloaders: Vec<Arc<dyn CertificateReloader>> = Vec::new();
    if let Some(config) = self_signed {
        let metrics = Arc::clone(&certificates.metrics);
        reloaders.push(Arc::new(Renewal { config, metrics, next: AtomicI64::new(i64::MIN) }));
    }
    reloaders.push(Arc::<ReloadingConfig<ServerConfig>>::clone(&certificates));
    Ok(PortCertificates { certificates, reloaders })
}

/// Replaces the files of a self-signed certificate before it expires. The port's [`ReloadingConfig`] then notices
/// that they changed.
struct Renewal {
    config: SelfSignedConfig,
    /// Metrics of the certificate in use, with its expiry.
    metrics: Arc<CertificateMetrics>,
    /// Unix seconds of the next attempt, after one has failed.
    next: AtomicI64,
}

/// Seconds between attempts to renew.
const RETRY_SECONDS: i64 = 3600;

impl CertificateReloader for Renewal {
    fn reload_if_changed(&self) {
        let now = (self.config.clock)();
        let left = self.metrics.not_after.load(Ordering::Relaxed).saturating_sub(now);
        if left as f64 > RENEW_DAYS * 86_400.0 || now < self.next.load(Ordering::Relaxed) {
            return;
        }
        self.next.store(now.saturating_add(RETRY_SECONDS), Ordering::Relaxed);
        if let Err(error) = self.config.files() {
            tracing::warn!(%error, "cannot renew the self-signed certificate, which expires soon");
        }
    }

    fn reload(&self) {
        self.reload_if_changed();
    }
}

impl SelfSigned {
    /// Returns certificate and key as if the setting `name` contained their paths.
    pub fn settings(self, name: &'static str) -> (FileSetting, FileSetting) {
        (FileSetting { name, path: self.cert_file }, FileSetting { name, path: self.key_file })
    }
}
