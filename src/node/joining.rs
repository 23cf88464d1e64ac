//! Obtains a member's data at startup: opens what is on disk, or else finds the cluster and waits for
//! admission. [`rejoining`] handles a member whose data is lost or unusable.

mod rejoining;

use std::sync::Arc;

pub(super) use self::rejoining::report_promotion;
use super::{
    RunError, adoption,
    boot::{self, BootError, LockedDir, OpenedStorage},
    ports::Ports,
};
use crate::{
    admission::{Admission, Applicant, rejoin::Rejoin},
    bootstrap::{self, Bootstrap, InitialMembership, PeerProbe},
    config::Config,
    metrics::Metrics,
    storage::{adoption::EtcdFiles, roster::HistoryStage},
    tls::Dialer,
    wire::rejoin::RejoinRejection,
};

/// The result of [`Startup::open_storage`].
pub(super) enum Opened {
    /// The process runs as a member with this data.
    Member(Box<OpenedStorage>),
    /// The process runs as a proxy for these peer URLs, because the cluster was already full.
    Proxy(Vec<String>),
}

/// The locked contents of the data directory.
pub(super) enum FoundData {
    /// Callboard's directory, if it exists.
    Own(Option<LockedDir>),
    /// etcd's files, which are to be adopted.
    Etcd(EtcdFiles),
}

impl FoundData {
    pub(super) fn lock(config: &Config) -> Result<FoundData, RunError> {
        Ok(match adoption::lock(config)? {
            Some(files) => FoundData::Etcd(files),
            None => FoundData::Own(boot::open_existing_data_dir(config)?),
        })
    }
}

/// The part of startup that precedes the actors.
pub(super) struct Startup<'a> {
    pub(super) config: &'a Config,
    pub(super) dialer: &'a Arc<Dialer>,
    pub(super) metrics: &'a Arc<Metrics>,
    pub(super) ports: &'a mut Ports,
}

impl Startup<'_> {
    /// Opens the member's data, or waits until it may start without any.
    pub(super) async fn open_storage(&mut self, found: FoundData) -> Result<Opened, RunError> {
        let mut locked = match found {
            FoundData::Own(locked) => locked,
            FoundData::Etcd(files) => {
                adoption::adopt(self.config, self.dialer, self.ports, files).await?;
                boot::open_existing_data_dir(self.config)?
            }
        };
        loop {
            if let Some(opened) = self.try_open_storage(locked).await? {
                return Ok(opened);
            }
            locked = boot::open_existing_data_dir(self.config)?;
        }
    }

    /// Returns `None` if the data directory or the peers have changed, so that startup must begin
    /// again.
    async fn try_open_storage(
        &mut self,
        locked: Option<LockedDir>,
    ) -> Result<Option<Opened>, RunError> {
        self.ports.status.borrow_mut().report = None;
        if let Some(locked) = locked {
            if let Some(rejoin) = self.interrupted_rejoin(&locked)? {
                let initial = self.resume_rejoin(rejoin, locked).await?;
                return self.start_as(initial).await;
            }
            if locked.has_member()? {
                drop(locked);
                return self.open_existing().await;
            }
            if let Some(cause) = locked.missing_log()? {
                drop(locked);
                let initial = self.replace_unusable_data(cause).await?;
                return self.start_as(initial).await;
            }
        }
        match bootstrap::resolve(self.config).await? {
            Bootstrap::Member(applicant) => {
                let initial = self.start_without_data(applicant).await?;
                self.start_as(initial).await
            }
            Bootstrap::Proxy { members } => {
                let urls = members.into_iter().flat_map(|member| member.peer_urls);
                Ok(Some(Opened::Proxy(urls.collect())))
            }
        }
    }

    async fn open_existing(&mut self) -> Result<Option<Opened>, RunError> {
        // Members without data must not take this one for absent while it is loading.
        self.ports.open_peer_port(self.config)?;
        let initial = match self.load(None).await {
            Ok(opened) => match opened.known_peers.history().stage.clone() {
                HistoryStage::Superseded(caller) => self.give_way(*opened, caller).await?,
                _ => return Ok(Some(Opened::Member(opened))),
            },
            Err(BootError::Recovery(error)) if error.is_corruption() => {
                self.replace_unusable_data(error.into()).await?
            }
            Err(error) => return Err(error.into()),
        };
        self.start_as(initial).await
    }

    /// Creates the member's files, if it has been admitted.
    async fn start_as(
        &self,
        initial: Option<InitialMembership>,
    ) -> Result<Option<Opened>, RunError> {
        let Some(initial) = initial else { return Ok(None) };
        if self.config.bootstrap.adopt_etcd_data && !initial.founders.is_empty() {
            return Err(BootError::NothingToAdopt(self.config.data_dir.clone()).into());
        }
        Ok(Some(Opened::Member(self.load(Some(initial)).await?)))
    }

    /// Runs [`boot::open`] on another thread, so that the ports keep responding.
    async fn load(
        &self,
        initial: Option<InitialMembership>,
    ) -> Result<Box<OpenedStorage>, BootError> {
        let config = self.config.clone();
        let loading = tokio::task::spawn_blocking(move || boot::open(&config, initial));
        loading.await.expect("a panic ends the process").map(Box::new)
    }

    /// Waits until a member with an empty data directory is admitted or replaced. Returns `None` if
    /// data appears in the directory first, for example because its volume was mounted late.
    async fn start_without_data(
        &mut self,
        applicant: Applicant,
    ) -> Result<Option<InitialMembership>, RunError> {
        self.ports.open_peer_port(self.config)?;
        let mut admission = Admission::new(applicant);
        let mut probe = PeerProbe::new(Arc::clone(self.dialer));
        let had_snapshot = boot::has_snapshot(self.config); // of an interrupted first startup
        loop {
            self.ports.status.borrow_mut().report = Some(admission.own_report());
            let admitted = probe.admit(&mut admission).await;
            if boot::has_snapshot(self.config) != had_snapshot {
                return Ok(None);
            }
            let error = match admitted {
                Ok(None) => continue,
                Ok(initial) => return Ok(initial),
                Err(error) => error,
            };
            let rejoin = Rejoin::begin(&admission, &error, None);
            let reason = if let Some(rejoin) = rejoin.filter(|_| self.is_rejoin_enabled()) {
                let cause = "the data directory is empty";
                match self.rejoin(rejoin, None, (&mut probe, &mut admission), cause).await? {
                    Ok(initial) => return Ok(Some(initial)),
                    // An operator may have added a replacement, which the next round finds.
                    Err(reason @ RejoinRejection::Superseded) => reason.to_string(),
                    Err(reason) => return Err(BootError::NotReplaced(reason).into()),
                }
            } else if admission.may_pass(&error) {
                format!(
                    "{error}. If the cluster is being rebuilt, empty the other data directories \
                     too; waiting"
                )
            } else {
                return Err(error.into());
            };
            probe.wait(reason, admission.peer_urls()).await;
        }
    }

    fn is_rejoin_enabled(&self) -> bool {
        self.config.membership.auto_rejoin && !self.config.bootstrap.force_new_cluster
    }
}
