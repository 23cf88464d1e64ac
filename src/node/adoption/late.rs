//! The peers and the log message of a member whose cluster may have been adopted without it.

use super::preflight::AdoptionError;
use crate::{
    config::Config,
    storage::{
        disk::RealDisk,
        etcd_dir::{self, EtcdPaths},
    },
};

/// Returns the URLs of the peers that are known without reading etcd's data.
pub(super) fn known_peer_urls(config: &Config, paths: &EtcdPaths) -> Vec<String> {
    let stored = etcd_dir::known_members(&RealDisk, paths).into_iter();
    let stored = stored.map(|member| (member.name, member.peer_urls));
    let configured = config.initial_cluster.iter().map(|member| {
        let urls = member.peer_urls.iter().map(|url| url.as_str().to_owned());
        (member.name.clone(), urls.collect())
    });
    let is_own =
        |url: &String| config.initial_advertise_peer_urls.iter().any(|it| it.as_str() == url);
    let others = stored.chain(configured).filter(|(name, urls): &(String, Vec<String>)| {
        *name != config.name && !urls.iter().any(is_own)
    });
    others.flat_map(|(_, urls)| urls).collect()
}

pub(super) fn log_unusable_data(error: &AdoptionError) {
    tracing::warn!(%error, "cannot use etcd's data, but the adopted cluster does not need it");
}
