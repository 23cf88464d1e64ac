//! Finds out whether the cluster has been adopted without this member, which then needs none of its
//! own data.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::preflight::AdoptionError;
use crate::{
    admission::adoption::Peer,
    bootstrap::Poller,
    config::Config,
    storage::{
        disk::RealDisk,
        etcd_dir::{self, EtcdLog, EtcdPaths},
    },
    tls::Dialer,
    types::{ClusterId, Index},
};

/// How long the peers have to respond before the data is read. It may be part of the downtime.
const FIRST_QUERY_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a member with unusable data waits for peers that are in the middle of the adoption.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Queries the peers that are known without reading etcd's data.
pub(super) struct Scout {
    probe: Poller<Peer>,
    paths: EtcdPaths,
}

impl Scout {
    /// Sends the first queries, and briefly waits for the responses.
    pub async fn start(config: &Config, dialer: &Arc<Dialer>, paths: EtcdPaths) -> Scout {
        let stored = etcd_dir::known_members(&RealDisk, &paths).into_iter();
        let stored = stored.map(|member| (member.name, member.peer_urls));
        let configured = config.initial_cluster.iter().map(|member| {
            let urls = member.peer_urls.iter().map(|url| url.as_str().to_owned());
            (member.name.clone(), urls.collect())
        });
        let is_own =
            |url: &String| config.initial_advertise_peer_urls.iter().any(|it| it.as_str() == url);
        let others = stored.chain(configured).filter(|(name, urls): &(String, Vec<String>)| {
            *name != config.name && !urls.iter().any(is_own) && !config.force_new_cluster
        });
        let mut probe = Poller::<Peer>::new(Arc::clone(dialer));
        for url in others.flat_map(|(_, urls)| urls) {
            probe.add(&url);
        }
        let mut scout = Scout { probe, paths };
        let responses = async {
            while scout.probe.has_pending_peer() && scout.adopted().next().is_none() {
                scout.probe.next().await;
            }
        };
        _ = timeout(FIRST_QUERY_TIMEOUT, responses).await;
        scout
    }

    /// Returns this member's log if its cluster has been adopted at another entry.
    pub fn outdated_log(&self) -> Option<EtcdLog> {
        let (log, adopted_at) = self.own_adopted_log()?;
        (log.end.1 != adopted_at).then_some(log)
    }

    /// Returns this member's log if its cluster has been adopted, so that `error` does not matter.
    pub async fn excuse(&mut self, error: AdoptionError) -> Result<EtcdLog, AdoptionError> {
        let is_pledged = |peer: &Peer| matches!(peer, Peer::Waiting(it) if it.pledge.is_some());
        self.probe.start_over();
        let responses = async {
            while self.adopted().next().is_none()
                && (self.probe.has_pending_peer()
                    || self.probe.has_busy_peer()
                    || self.probe.peers().any(is_pledged))
            {
                self.probe.next().await;
            }
        };
        _ = timeout(SETTLE_TIMEOUT, responses).await;
        if let Some((log, _)) = self.own_adopted_log() {
            tracing::warn!(%error, "cannot use etcd's data, but the adopted cluster does not need it");
            return Ok(log);
        }
        let has_left_etcd = self.adopted().next().is_some() || self.probe.peers().any(is_pledged);
        Err(if has_left_etcd { AdoptionError::Late(Box::new(error)) } else { error })
    }

    /// Returns the peers that are running members.
    pub fn running(&self) -> impl Iterator<Item = &Peer> {
        self.probe.peers().filter(|peer| matches!(peer, Peer::Running(_)))
    }

    /// Waits for the next response.
    pub async fn next(&mut self) {
        self.probe.next().await;
    }

    /// Returns the adopted clusters that peers have reported, each with the last index of etcd's log.
    fn adopted(&self) -> impl Iterator<Item = (ClusterId, Index)> {
        self.probe.peers().filter_map(|peer| match peer {
            Peer::Running(view) if !view.members.is_empty() => {
                Some((view.cluster, view.roster.adopted_at()?))
            }
            _ => None,
        })
    }

    fn own_adopted_log(&self) -> Option<(EtcdLog, Index)> {
        self.adopted().next()?;
        let log = etcd_dir::survey(&RealDisk, &self.paths)?;
        let (_, index) = self.adopted().find(|(cluster, _)| *cluster == log.cluster)?;
        Some((log, index))
    }
}
