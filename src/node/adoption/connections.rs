//! Checks that the connections that work with etcd will also work with this member.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{late::known_peer_urls, preflight::AdoptionError};
use crate::{
    config::{Config, Url},
    startup::network::blocks_own_upgrade,
    storage::{
        disk::RealDisk,
        etcd_dir::{self, EtcdPaths},
    },
    tls::{CertificateDefect, Dialer, OwnCertificateError, Purpose, check_own_certificate},
};

/// How long a member tries to reach itself, which some networks do not allow. It may be part of the
/// downtime.
const OWN_URL_TIMEOUT: Duration = Duration::from_secs(2);

/// Verifies the member's certificates against its own CAs. Fails for a defect that would keep peers
/// or clients from connecting, and returns the other defects.
pub fn verify_certificates(
    config: &Config,
) -> Result<Vec<OwnCertificateError>, OwnCertificateError> {
    let is_tls = |url: &Url| url.scheme().is_tls();
    let mut defects = Vec::new();
    if config.listen_peer_urls.iter().any(is_tls) {
        let tls = &config.peer_tls;
        let uses = [(&tls.port.serving, Purpose::Server), (&tls.outgoing, Purpose::Client)];
        for (settings, purpose) in uses {
            let Some(Err(error)) = check_own_certificate(settings, purpose) else { continue };
            let is_used =
                peer_urls(config).iter().any(|url| Url::parse(url).is_ok_and(|url| is_tls(&url)));
            if is_used && error.defect != CertificateDefect::UnknownIssuer {
                return Err(error);
            }
            defects.push(error);
        }
        defects.dedup_by_key(|error| error.to_string());
    }
    if config.listen_client_urls.iter().chain(&config.listen_client_http_urls).any(is_tls)
        && let Some(Err(error)) = check_own_certificate(&config.client_tls.serving, Purpose::Server)
    {
        match error.defect {
            // The same CA signs the clients' certificates, which are not available here.
            CertificateDefect::Algorithm => return Err(error),
            CertificateDefect::UnknownIssuer => {} // clients often have a separate CA
            _ => defects.push(error),
        }
    }
    Ok(defects)
}

/// Fails if proxies keep the peers from opening streams to this member. The peers would find that
/// out too, but only after their etcd has been stopped. `process` identifies this process.
pub(super) async fn check_upgrades(
    config: &Config,
    dialer: &Arc<Dialer>,
    process: u64,
) -> Result<(), AdoptionError> {
    let mut members = etcd_dir::known_members(&RealDisk, &paths(config));
    if members.len() < 2 {
        return Ok(());
    }
    members.retain(|member| member.name == config.name);
    let urls: Vec<String> = members.into_iter().flat_map(|member| member.peer_urls).collect();
    let probes = join_all(urls.iter().map(|url| blocks_own_upgrade(dialer, url, process)));
    let blocked = timeout(OWN_URL_TIMEOUT, probes).await.unwrap_or_default();
    if blocked.is_empty() || blocked.contains(&false) {
        return Ok(());
    }
    Err(AdoptionError::NoUpgrade(urls.join(",")))
}

fn peer_urls(config: &Config) -> Vec<String> {
    if config.force_new_cluster { Vec::new() } else { known_peer_urls(config, &paths(config)) }
}

fn paths(config: &Config) -> EtcdPaths {
    EtcdPaths::new(&config.data_dir, config.wal_dir.as_deref())
}
