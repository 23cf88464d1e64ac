//! Generates and renews the self-signed certificates of `--auto-tls` and `--peer-auto-tls`.
//!
//! These certificates encrypt connections but do not authenticate the server.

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
    CertificateMetrics, CertificateReloader, FileSetting, KeyFileError, KeyPairFiles,
    ReloadingConfig, SettingError, TlsConfig, TlsError, days_left,
};

/// The files of a self-signed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSigned {
    /// The certificate, `cert.pem`.
    pub cert_file: PathBuf,
    /// The private key, `key.pem`, readable only by its owner.
    pub key_file: PathBuf,
}

/// A certificate is renewed this many days before it expires.
const RENEW_DAYS: f64 = 30.0;

/// Returns the certificate files in `dir`, first generating a certificate if there is none or it
/// expires soon. A new certificate is valid for `hosts`, for `years` from `now` (Unix seconds).
/// Errors refer to the option `setting`.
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
    let setting_error = |error| TlsError::Setting { setting, error: SettingError::Generate(error) };
    let dir_error = |error| TlsError::File { setting, path: dir.to_owned(), error };
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(setting_error)?;
    let params = params(hosts, years, now).map_err(setting_error)?;
    let certificate = params.self_signed(&key).map_err(setting_error)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(dir_error)?;
    dir.parent().into_iter().chain([dir]).for_each(crate::file_owner::hand_over);
    let (certificate, key) = (certificate.pem(), key.serialize_pem());
    KeyPairFiles { cert: (&files.cert_file, &certificate), key: (&files.key_file, &key) }
        .replace()
        .map_err(|KeyFileError { path, error }| TlsError::File { setting, path, error })?;
    tracing::info!(cert = ?files.cert_file, years, "created a self-signed certificate");
    Ok(files)
}

/// Returns whether both files exist and the certificate is not due for renewal.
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
    // Backdated by a day to tolerate clock skew.
    let from = day.yesterday().unwrap_or(day);
    let month_day = |date: jiff::civil::Date| (date.month() as u8, date.day().min(28) as u8);
    let (month, first) = month_day(from);
    params.not_before = date_time_ymd(from.year().into(), month, first);
    let (month, last) = month_day(day);
    let end = i32::from(day.year()).saturating_add(years as i32).min(9999);
    params.not_after = date_time_ymd(end, month, last);
    Ok(params)
}

/// The parameters of a listener's self-signed certificate.
#[derive(Clone, Debug)]
pub struct SelfSignedConfig {
    /// The option that enables it, for error messages.
    pub setting: &'static str,
    /// The directory for the certificate and key.
    pub dir: PathBuf,
    /// The IP addresses and DNS names to include.
    pub hosts: Vec<String>,
    /// The validity period, in years.
    pub years: u32,
    /// Returns the current time in Unix seconds.
    pub clock: fn() -> i64,
}

impl SelfSignedConfig {
    /// Returns the certificate files, first generating or renewing them if necessary.
    fn files(&self) -> Result<SelfSigned, TlsError> {
        self_signed(self.setting, &self.dir, &self.hosts, self.years, (self.clock)())
    }
}

/// A listener's TLS configuration and the reloaders that keep it current.
pub struct PortCertificates {
    pub certificates: Arc<ReloadingConfig<ServerConfig>>,
    /// Pass these to [`watch_certificates`](super::watch_certificates) in this order.
    pub reloaders: Vec<Arc<dyn CertificateReloader>>,
}

/// Loads the configured certificate. If there is none, generates one from `self_signed`.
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
        let next_attempt = AtomicI64::new(i64::MIN);
        reloaders.push(Arc::new(Renewal { config, metrics, next_attempt }));
    }
    reloaders.push(Arc::<ReloadingConfig<ServerConfig>>::clone(&certificates));
    Ok(PortCertificates { certificates, reloaders })
}

/// Replaces the files of a self-signed certificate before it expires. The listener's
/// [`ReloadingConfig`] then picks up the change.
struct Renewal {
    config: SelfSignedConfig,
    /// The metrics of the active certificate, which include its expiry time.
    metrics: Arc<CertificateMetrics>,
    /// The earliest time, in Unix seconds, at which a failed renewal is retried.
    next_attempt: AtomicI64,
}

/// The interval between renewal attempts.
const RETRY_SECONDS: i64 = 3600;

impl CertificateReloader for Renewal {
    fn reload_if_changed(&self) {
        let now = (self.config.clock)();
        let left = self.metrics.not_after.load(Ordering::Relaxed).saturating_sub(now);
        if left as f64 > RENEW_DAYS * 86_400.0 || now < self.next_attempt.load(Ordering::Relaxed) {
            return;
        }
        self.next_attempt.store(now.saturating_add(RETRY_SECONDS), Ordering::Relaxed);
        if let Err(error) = self.config.files() {
            tracing::warn!(%error, "failed to renew the self-signed certificate; it expires soon");
        }
    }

    fn reload(&self) {
        self.reload_if_changed();
    }
}

impl SelfSigned {
    /// Returns the certificate and key paths, attributed to the option `name`.
    pub fn settings(self, name: &'static str) -> (FileSetting, FileSetting) {
        (FileSetting { name, path: self.cert_file }, FileSetting { name, path: self.key_file })
    }
}
