//! Reloads a TLS configuration when its files change. If a changed file is invalid, the previous
//! configuration stays active, and the error is logged and counted.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use rustls::{ClientConfig, ServerConfig, pki_types::CertificateDer};
use tracing::{info, warn};
use x509_parser::prelude::*;

use super::{
    CertificateDefect, FileSetting, OpenConnections, Purpose, TlsConfig, TlsError,
    check_own_certificate, client_config,
    expiry::{DAY_SECONDS, Lifetime, SETUP_MEMBER_PREFIX},
    files, identity_of,
    retirement::TrustedCas,
    revocation::RevocationList,
    server_config,
};

/// A rustls server or client configuration that can be built from a [`TlsConfig`].
pub trait ReloadableConfig: Sized + Send + Sync + 'static {
    /// The purpose for which it presents its certificate.
    const PURPOSE: Purpose;

    /// Builds the configuration from the configured files.
    fn build(settings: &TlsConfig, protocols: &[&[u8]]) -> Result<Arc<Self>, TlsError>;

    /// Returns a file that `build` reads in addition to the configured ones.
    fn additional_file(_settings: &TlsConfig) -> Option<PathBuf> {
        None
    }
}

impl ReloadableConfig for ServerConfig {
    const PURPOSE: Purpose = Purpose::Server;

    fn build(settings: &TlsConfig, protocols: &[&[u8]]) -> Result<Arc<Self>, TlsError> {
        server_config(settings, protocols)
    }
}

impl ReloadableConfig for ClientConfig {
    const PURPOSE: Purpose = Purpose::Client;

    fn build(settings: &TlsConfig, protocols: &[&[u8]]) -> Result<Arc<Self>, TlsError> {
        client_config(settings, protocols)
    }

    fn additional_file(settings: &TlsConfig) -> Option<PathBuf> {
        let uses_system_roots = settings.ca_file.is_none() && !settings.insecure_skip_verify;
        files::system_bundle().filter(|_| uses_system_roots)
    }
}

/// Reload counters, the certificate's expiry time, and the certificates of open connections.
#[derive(Debug, Default)]
pub struct CertificateMetrics {
    /// The number of successful reloads.
    pub reloads: AtomicU64,
    /// The number of file changes that were rejected as invalid.
    pub reload_failures: AtomicU64,
    /// Whether the current files were rejected as invalid.
    pub has_reload_failed: AtomicBool,
    /// Whether the trusted CAs validated an earlier certificate, but do not validate this one.
    pub is_untrusted: AtomicBool,
    /// Why the trusted CAs do not validate the certificate. That is harmless if the other side has
    /// other CAs, or does not verify it.
    pub defect: ArcSwap<Option<CertificateDefect>>,
    /// When the certificate or its CA expires, in Unix seconds; 0 without a certificate.
    pub not_after: AtomicI64,
    /// When warnings about the expiry begin, in Unix seconds.
    pub warn_after: AtomicI64,
    /// Whether a renewal would not help, because the CA expires too.
    pub expires_with_ca: AtomicBool,
    /// Whether `callboard setup` issued the certificate.
    pub is_from_setup: AtomicBool,
    /// Whether a TLS configuration exists. The metrics are exported only if it does.
    pub is_used: AtomicBool,
    /// The connections that were opened with any version of the files.
    pub connections: Arc<OpenConnections>,
}

/// A TLS configuration that is rebuilt when its files change.
pub struct ReloadingConfig<S> {
    settings: TlsConfig,
    protocols: &'static [&'static [u8]],
    current: ArcSwap<S>,
    last_load: Mutex<LastLoad>,
    /// Whether the trusted CAs have ever validated the certificate. If not, the two sides of a
    /// connection have separate CAs.
    has_been_trusted: AtomicBool,
    /// Reload counters, the certificate's expiry time, and the certificates of open connections.
    pub metrics: Arc<CertificateMetrics>,
}

impl<S> fmt::Debug for ReloadingConfig<S> {
    /// Omits the rustls configuration, which contains the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloading").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// Identifies a version of a file: inode, size, and modification time in seconds and nanoseconds.
type FileStamp = (u64, u64, i64, i64);

/// The result of the last attempt to load the files.
#[derive(Default)]
struct LastLoad {
    /// The stamps of the loaded files. `None` after an error, which forces a retry even if the
    /// files are unchanged: the failure may have been a temporary lack of resources.
    stamps: Option<Vec<Option<FileStamp>>>,
    /// The last error message, kept so that each error is logged and counted only once.
    error: Option<String>,
}

impl<S: ReloadableConfig> ReloadingConfig<S> {
    /// Loads the files for the first time. Fails if they are invalid.
    pub fn new(
        settings: TlsConfig,
        protocols: &'static [&'static [u8]],
    ) -> Result<Arc<ReloadingConfig<S>>, TlsError> {
        ReloadingConfig::with_metrics(settings, protocols, Arc::default())
    }

    /// Like [`new`](Self::new), with existing metrics.
    pub fn with_metrics(
        settings: TlsConfig,
        protocols: &'static [&'static [u8]],
        metrics: Arc<CertificateMetrics>,
    ) -> Result<Arc<ReloadingConfig<S>>, TlsError> {
        let last_load = LastLoad { stamps: Some(stamps::<S>(&settings)), error: None };
        let config = S::build(&settings, protocols)?;
        metrics.is_used.store(true, Ordering::Relaxed);
        let reloading = ReloadingConfig {
            protocols,
            current: ArcSwap::new(config),
            last_load: Mutex::new(last_load),
            has_been_trusted: AtomicBool::new(false),
            metrics,
            settings,
        };
        reloading.update_expiry();
        reloading.update_trust();
        Ok(Arc::new(reloading))
    }

    /// Returns the configuration for a new connection.
    pub fn current(&self) -> Arc<S> {
        self.current.load_full()
    }

    /// Reloads the files if any has changed. Blocks on file I/O.
    pub fn reload_if_changed(&self) {
        let mut last_load = self.last_load.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = Some(stamps::<S>(&self.settings));
        if last_load.stamps != stamps || self.has_become_valid() {
            last_load.stamps = stamps;
            self.load(&mut last_load);
        }
    }

    /// Returns whether the validity period of the certificate has begun since it was loaded.
    fn has_become_valid(&self) -> bool {
        let is_early = |defect| defect == Some(CertificateDefect::NotYetValid);
        let check = || check_own_certificate(&self.settings, S::PURPOSE);
        is_early(**self.metrics.defect.load())
            && check().is_some_and(|result| !is_early(result.err().map(|error| error.defect)))
    }

    /// Reloads the files unconditionally. Blocks on file I/O.
    pub fn reload(&self) {
        let mut last_load = self.last_load.lock().unwrap_or_else(PoisonError::into_inner);
        *last_load = LastLoad { stamps: Some(stamps::<S>(&self.settings)), error: None };
        self.load(&mut last_load);
    }

    fn load(&self, last_load: &mut LastLoad) {
        let config = S::build(&self.settings, self.protocols);
        match config.and_then(|config| Ok((config, self.read_crls()?, self.read_cas()?))) {
            Ok((config, crls, cas)) => {
                last_load.error = None;
                // A handshake with a new CA must not be checked against the former ones.
                self.metrics.connections.trust(None);
                self.current.store(config);
                self.metrics.connections.revoke(crls);
                self.update_expiry();
                self.update_trust();
                // CAs that reject this process's own certificate are probably a mistake, or only the
                // first of several files. The open connections then keep the cluster serving.
                let is_untrusted = self.metrics.is_untrusted.load(Ordering::Relaxed);
                self.metrics.connections.trust(cas.filter(|_| !is_untrusted));
                self.metrics.reloads.fetch_add(1, Ordering::Relaxed);
                info!("reloaded TLS certificates");
            }
            Err(error) => {
                last_load.stamps = None;
                let text = error.to_string();
                if last_load.error.as_ref() != Some(&text) {
                    self.metrics.reload_failures.fetch_add(1, Ordering::Relaxed);
                    warn!(%error, "failed to reload TLS certificates; keeping the previous ones");
                    last_load.error = Some(text);
                }
            }
        }
        self.metrics.has_reload_failed.store(last_load.error.is_some(), Ordering::Relaxed);
    }

    /// Returns whether the other side's certificates are verified.
    fn is_verified(&self) -> bool {
        match S::PURPOSE {
            Purpose::Server => self.settings.ca_file.is_some(),
            Purpose::Client => !self.settings.insecure_skip_verify,
        }
    }

    /// Reads the revocation lists that apply to open connections.
    fn read_crls(&self) -> Result<Vec<RevocationList>, TlsError> {
        // A pipe can be read only once.
        let file = self.settings.crl_file.as_ref();
        RevocationList::read(file.filter(|file| self.is_verified() && file.path.is_file()))
    }

    /// Reads the configured CAs that apply to open connections.
    fn read_cas(&self) -> Result<Option<TrustedCas>, TlsError> {
        let file = self.settings.ca_file.as_ref();
        let Some(file) = file.filter(|file| self.is_verified() && file.path.is_file()) else {
            return Ok(None);
        };
        let purpose = match S::PURPOSE {
            Purpose::Server => Purpose::Client,
            Purpose::Client => Purpose::Server,
        };
        let algorithms = self.settings.suites.provider()?.signature_verification_algorithms;
        Ok(Some(TrustedCas { store: files::trusted(file)?, purpose, algorithms }))
    }

    /// Reports a certificate that is no longer trusted. The files are used nevertheless, because the
    /// removal of a CA must take effect, and the other side may trust more CAs.
    fn update_trust(&self) {
        let Some(result) = check_own_certificate(&self.settings, S::PURPOSE) else { return };
        self.metrics.defect.store(Arc::new(result.as_ref().err().map(|error| error.defect)));
        let has_been_trusted = self.has_been_trusted.fetch_or(result.is_ok(), Ordering::Relaxed);
        let error = result.err().filter(|_| has_been_trusted);
        self.metrics.is_untrusted.store(error.is_some(), Ordering::Relaxed);
        if let Some(error) = error {
            warn!(%error, "the trusted CAs no longer validate this certificate; new connections may fail");
        }
    }

    /// Sets the expiry metrics.
    fn update_expiry(&self) {
        // A pipe can be read only once.
        let read = |file: &Option<FileSetting>| {
            let file = file.as_ref().filter(|file| file.path.is_file());
            file.and_then(|file| files::chain(file).ok()).unwrap_or_default()
        };
        let (chain, metrics) = (read(&self.settings.cert_file), &self.metrics);
        let (lifetime, is_ca) = expiry(&chain, &read(&self.settings.ca_file)).unzip();
        metrics.warn_after.store(lifetime.map_or(0, Lifetime::warn_after), Ordering::Relaxed);
        metrics.not_after.store(lifetime.map_or(0, |it| it.not_after), Ordering::Relaxed);
        metrics.expires_with_ca.store(is_ca == Some(true), Ordering::Relaxed);
        let name = chain.first().and_then(identity_of).and_then(|it| it.common_name);
        let has_cluster_id = |file: &FileSetting| file.path.with_file_name("cluster-id").exists();
        let is_from_setup = name.is_some_and(|name| name.starts_with(SETUP_MEMBER_PREFIX))
            && self.settings.cert_file.as_ref().is_some_and(has_cluster_id);
        metrics.is_from_setup.store(is_from_setup, Ordering::Relaxed);
        metrics.connections.set_from_setup(is_from_setup);
    }
}

/// Returns the lifetime that limits a chain, and whether a CA ends with it. A chain stops working
/// when one of its certificates expires, or the last trusted one that issued it. If it has another
/// CA, all trusted certificates count.
fn expiry(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Option<(Lifetime, bool)> {
    fn parse<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
        certificates.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect()
    }
    let (chain, trusted) = (parse(chain), parse(trusted));
    let is_issuer = |ca: &&X509Certificate<'_>| chain.iter().any(|it| it.issuer() == ca.subject());
    let of_issuer = trusted.iter().filter(is_issuer).map(Lifetime::of).max();
    let of_trusted = of_issuer.or_else(|| trusted.iter().map(Lifetime::of).max());
    let leaf = Lifetime::of(chain.first()?);
    let ca = chain.iter().skip(1).map(Lifetime::of).chain(of_trusted).min();
    // A certificate that is cut to its CA's lifetime is rounded down to whole days.
    let ca = ca.filter(|ca| ca.not_after <= leaf.not_after + DAY_SECONDS);
    Some((ca.map_or(leaf, |ca| ca.min(leaf)), ca.is_some()))
}

/// Returns a stamp for each file that the configuration depends on, or `None` for one that is
/// inaccessible or a pipe.
fn stamps<S: ReloadableConfig>(settings: &TlsConfig) -> Vec<Option<FileStamp>> {
    use std::os::unix::fs::MetadataExt as _;
    let stamp = |path: &Path| {
        let meta = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some((meta.ino(), meta.len(), meta.mtime(), meta.mtime_nsec()))
    };
    [&settings.cert_file, &settings.key_file, &settings.ca_file, &settings.crl_file]
        .into_iter()
        .flatten()
        .map(|file| file.path.clone())
        .chain(S::additional_file(settings))
        .map(|path| stamp(&path))
        .collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_certificate_expires_with_its_ca() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = |name: &str, year| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_after = date_time_ymd(year, 1, 1);
            params
        };
        let ca = |name, year| params(name, year).self_signed(&key).unwrap().der().clone();
        let issuer = Issuer::new(params("a", 2030), &key);
        let chain = [params("member", 2040).signed_by(&key, &issuer).unwrap().der().clone()];
        for (trusted, year) in [
            (vec![], 2040),
            (vec![ca("a", 2030), ca("b", 2050)], 2030),
            (vec![ca("a", 2030), ca("a", 2050)], 2040), // renewed
            (vec![ca("b", 2020), ca("c", 2035)], 2035),
        ] {
            let (lifetime, is_ca) = expiry(&chain, &trusted).unwrap();
            assert_eq!(lifetime.not_after, date_time_ymd(year, 1, 1).unix_timestamp());
            assert_eq!(is_ca, year < 2040);
        }
    }

    #[test]
    fn the_system_ca_bundle_is_watched_only_when_used() {
        let without_files = TlsConfig::default();
        assert_eq!(ClientConfig::additional_file(&without_files), files::system_bundle());
        let ca_file = Some(FileSetting { name: "trusted-ca-file", path: "ca".into() });
        for settings in [
            TlsConfig { ca_file, ..TlsConfig::default() },
            TlsConfig { insecure_skip_verify: true, ..TlsConfig::default() },
        ] {
            assert_eq!(ClientConfig::additional_file(&settings), None, "{settings:?}");
        }
        assert_eq!(ServerConfig::additional_file(&without_files), None);
        let system_files = usize::from(files::system_bundle().is_some());
        assert_eq!(stamps::<ServerConfig>(&without_files).len(), 0);
        assert_eq!(stamps::<ClientConfig>(&without_files).len(), system_files);
    }
}
