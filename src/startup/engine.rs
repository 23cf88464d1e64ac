//! Decides each step of a member's startup.

use std::{mem, time::Duration};

use super::{
    contract::{Answer, Ask, InitialMembership, NotReplaced, Refusal, StartupOptions, Wait},
    eligibility::{Applicant, Decision, Eligibility, IsSameAddress},
    rejoin::{Rejoin, RejoinStep},
};
use crate::{
    storage::{
        mvcc::Member,
        roster::{Caller, Roster},
    },
    types::{ClusterId, MemberId, UnixNanos},
    wire::rejoin::{RejoinRejection, RejoinResponse},
};

/// What the data directory holds.
#[derive(Debug)]
pub enum DiskState {
    /// No member's data.
    Empty,
    /// etcd's files, which are to be adopted.
    Etcd,
    /// A member's files, which have not been read yet.
    Member,
    /// A member's files that are corrupt or incomplete.
    Unusable {
        cause: String,
        found_at: UnixNanos,
        /// Whether the last corruption was found less than a day earlier.
        is_failing: bool,
        /// The cluster and the members that the files still name.
        known: Option<(ClusterId, Vec<Member>)>,
        /// The history to which the files belong.
        roster: Option<Roster>,
    },
    /// A cluster that this member has founded, although the caller's lists it.
    Superseded(Caller),
    /// The record of an interrupted rejoin, and the history to which the other files belong.
    Rejoining(Box<Rejoin>, Option<Roster>),
}

/// The result of a step.
pub enum Input<'a> {
    /// The result of [`StartupStep::Inspect`], or of a [`StartupStep::Load`] that has not ended
    /// the startup.
    Found(DiskState),
    /// The result of [`StartupStep::Discover`].
    Discovered(Applicant),
    /// The result of [`StartupStep::Ask`].
    Answered {
        /// The answers, each with the peer URL that it came from.
        answers: Vec<(String, Answer)>,
        /// The time since an arbitrary epoch.
        now: Duration,
        is_same: IsSameAddress<'a>,
        /// Whether a volume has been mounted, or the directory moved, since it was inspected.
        has_disk_changed: bool,
    },
    /// Any other step is complete.
    Done,
}

/// What a starting member does next.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "there is one value at a time")]
pub enum StartupStep {
    /// Lock the data directory, and find out what it holds.
    Inspect,
    /// Turn etcd's files into a member's.
    Adopt,
    /// Find the configured members. With a list, this member has been part of a cluster before, and
    /// also knows of these.
    Discover(Option<Vec<Member>>),
    /// Query the peers.
    Ask(Ask),
    /// Report that the member requests its replacement, for this cause.
    RequestRejoin(&'static str),
    /// Store the leader's agreement on this successor.
    Record(MemberId),
    /// Move the old member's files aside.
    SetAside,
    /// Remove the record of a rejoin that will never happen.
    Abandon(RejoinRejection),
    /// Load the member's files and serve them. With an identity, first create them, to found or to
    /// join a cluster.
    Load(Option<InitialMembership>),
    /// Serve nothing until the operator replaces the directory.
    Hold(Option<NotReplaced>),
    /// End the process.
    Refuse(Refusal),
}

/// The state of a startup, whose first step is [`StartupStep::Inspect`].
#[derive(Debug)]
pub struct Startup {
    options: StartupOptions,
    /// What the directory held when it was last inspected.
    disk: DiskState,
    eligibility: Option<Eligibility>,
    rejoin: Option<Rejoin>,
    then: Then,
}

/// What follows [`Input::Done`].
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one value at a time")]
enum Then {
    StartupStep(StartupStep),
    /// Send the rejoin request, as it is by then.
    SendRequest,
    /// Forget the rejoin, and collect reports again.
    StartOver(RejoinRejection),
}

impl Startup {
    pub fn new(options: StartupOptions) -> Startup {
        Startup {
            options,
            disk: DiskState::Empty,
            eligibility: None,
            rejoin: None,
            then: Then::StartupStep(StartupStep::Inspect),
        }
    }

    /// Returns the rejoin in progress, on which the steps for the disk operate.
    pub(super) fn rejoin(&mut self) -> &mut Rejoin {
        self.rejoin.as_mut().expect("these steps are part of a rejoin")
    }

    /// Returns the step that follows from the result of the last one.
    pub fn next(&mut self, input: Input<'_>) -> StartupStep {
        match input {
            Input::Found(disk) => self.found(disk),
            Input::Discovered(applicant) => {
                self.eligibility = Some(Eligibility::new(applicant));
                match self.rejoin {
                    Some(_) => self.request_rejoin("resuming an interrupted replacement"),
                    None => self.ask(None),
                }
            }
            Input::Answered { has_disk_changed: true, .. } if self.rejoin.is_none() => {
                StartupStep::Inspect
            }
            Input::Answered { has_disk_changed: true, .. } => self.before(
                StartupStep::Abandon(RejoinRejection::Superseded),
                Then::StartupStep(StartupStep::Inspect),
            ),
            Input::Answered { answers, now, is_same, .. } => {
                let (eligibility, mut replies) = (self.eligibility(), Vec::new());
                for (url, answer) in answers {
                    match answer {
                        Answer::Report(report) => eligibility.record(&url, report),
                        Answer::Busy => eligibility.record_busy(&url),
                        Answer::Reply(reply) => replies.push(reply),
                    }
                }
                match self.rejoin {
                    Some(_) => self.continue_rejoin(replies),
                    None => self.check_eligibility(now, is_same),
                }
            }
            Input::Done => {
                match mem::replace(&mut self.then, Then::StartupStep(StartupStep::Inspect)) {
                    Then::StartupStep(step) => step,
                    Then::SendRequest => self.ask(None),
                    Then::StartOver(reason) => {
                        self.rejoin = None;
                        self.ask(Some(Wait::Leader(reason)))
                    }
                }
            }
        }
    }

    fn found(&mut self, disk: DiskState) -> StartupStep {
        (self.eligibility, self.rejoin, self.disk) = (None, None, disk);
        let StartupOptions { may_rejoin, is_forced, process, .. } = self.options;
        match &mut self.disk {
            DiskState::Empty => StartupStep::Discover(None),
            DiskState::Etcd => StartupStep::Adopt,
            DiskState::Member => StartupStep::Load(None),
            DiskState::Unusable { cause, .. } if is_forced => {
                StartupStep::Refuse(Refusal::Unusable { cause: cause.clone(), reason: None })
            }
            DiskState::Unusable { .. } if !may_rejoin => self.keep_files(NotReplaced::Disabled),
            DiskState::Unusable { is_failing: true, .. } => {
                self.keep_files(NotReplaced::FailingDisk)
            }
            DiskState::Unusable { known, .. } => {
                StartupStep::Discover(Some(known.clone().map_or_default(|(_, members)| members)))
            }
            DiskState::Superseded(_) if !may_rejoin => StartupStep::Hold(None),
            DiskState::Superseded(Caller { member, peer_urls, .. }) => {
                let caller =
                    Member { id: *member, peer_urls: peer_urls.clone(), ..Member::default() };
                StartupStep::Discover(Some(vec![caller]))
            }
            DiskState::Rejoining(rejoin, roster) => {
                rejoin.identify(process, roster.clone());
                let rejoin = self.rejoin.insert(Rejoin::clone(rejoin));
                let peer =
                    |url: &String| Member { peer_urls: vec![url.clone()], ..Member::default() };
                StartupStep::Discover(Some(rejoin.peer_urls().iter().map(peer).collect()))
            }
        }
    }

    /// Decides on the peers' reports.
    fn check_eligibility(&mut self, now: Duration, is_same: IsSameAddress<'_>) -> StartupStep {
        let decision = self.eligibility().decide(now, is_same);
        let eligibility = self.eligibility.as_ref().expect("it has just decided");
        let (cause, corrupt_at, cluster, roster) = match &self.disk {
            DiskState::Unusable { found_at, known, roster, .. } => {
                let cluster = known.as_ref().map(|(cluster, _)| *cluster);
                ("the data is corrupt or incomplete", Some(*found_at), cluster, roster.clone())
            }
            DiskState::Superseded(_) => ("it has founded a second cluster", None, None, None),
            _ => ("the data directory is empty", None, None, None),
        };
        let rejoin =
            decision.as_ref().err().and_then(|it| Rejoin::begin(eligibility, it, corrupt_at));
        if let Some(mut rejoin) = rejoin
            && self.options.may_rejoin
            && !self.options.is_forced
            && cluster.is_none_or(|id| id == rejoin.request().cluster)
        {
            rejoin.identify(self.options.process, roster);
            self.rejoin = Some(rejoin);
            return self.request_rejoin(cause);
        }
        let is_empty = matches!(self.disk, DiskState::Empty);
        match decision {
            Ok(Decision::Wait(awaited, peers)) if is_empty => {
                self.ask(Some(Wait::Peers(awaited, peers)))
            }
            Ok(Decision::Wait(_, peers)) => self.ask(Some(Wait::Replacement(peers))),
            // Whatever else the reports allow, files make way only for the leader's replacement.
            _ if !is_empty => self.keep_files(NotReplaced::Unknown),
            Ok(Decision::Found) => {
                if let Some(path) = &self.options.adopts_from {
                    return StartupStep::Refuse(Refusal::NothingToAdopt(path.clone()));
                }
                let Applicant { own, initial, .. } = eligibility.applicant();
                let (cluster, founders) = (eligibility.new_cluster_id(), initial.clone());
                StartupStep::Load(Some(InitialMembership { cluster, own: own.id, founders }))
            }
            Ok(Decision::Join { own, cluster }) => join(cluster, own),
            Err(error) if eligibility.may_pass(&error) => self.ask(Some(Wait::OtherCluster(error))),
            Err(error) => StartupStep::Refuse(Refusal::Ineligible(error)),
        }
    }

    fn request_rejoin(&mut self, cause: &'static str) -> StartupStep {
        self.before(StartupStep::RequestRejoin(cause), Then::SendRequest)
    }

    /// Decides on the replies to a rejoin request.
    fn continue_rejoin(&mut self, replies: Vec<RejoinResponse>) -> StartupStep {
        let (rejoin, eligibility) =
            self.rejoin.as_mut().zip(self.eligibility.as_ref()).expect("a request was sent");
        let reason = match rejoin.decide(replies) {
            RejoinStep::Record(successor) => {
                return self.before(StartupStep::Record(successor), Then::SendRequest);
            }
            RejoinStep::Join(own) => {
                let load = join(rejoin.request().cluster, own);
                return self.before(StartupStep::SetAside, Then::StartupStep(load));
            }
            RejoinStep::Wait(_) if rejoin.is_obsolete(eligibility) => RejoinRejection::Superseded,
            RejoinStep::Wait(reason) => return self.ask(Some(Wait::Leader(reason))),
            RejoinStep::Abandon(reason) => reason,
        };
        let then = match self.disk {
            // An operator may have added a replacement, which the next round finds.
            DiskState::Empty if reason == RejoinRejection::Superseded => Then::StartOver(reason),
            DiskState::Empty => Then::StartupStep(StartupStep::Refuse(Refusal::Rejected(reason))),
            DiskState::Rejoining(..) => Then::StartupStep(StartupStep::Inspect),
            _ => Then::StartupStep(self.keep_files(NotReplaced::Rejected(reason))),
        };
        self.before(StartupStep::Abandon(reason), then)
    }

    /// Returns the step for files that can neither be served nor replaced.
    fn keep_files(&self, reason: NotReplaced) -> StartupStep {
        match &self.disk {
            DiskState::Unusable { cause, .. } => StartupStep::Refuse(Refusal::Unusable {
                cause: cause.clone(),
                reason: Some(reason),
            }),
            _ => StartupStep::Hold(Some(reason)),
        }
    }

    fn ask(&self, wait: Option<Wait>) -> StartupStep {
        let eligibility = self.eligibility.as_ref().expect("the members are discovered first");
        let mut urls = eligibility.peer_urls();
        urls.extend(self.rejoin.iter().flat_map(|rejoin| rejoin.peer_urls().iter().cloned()));
        // A member that has been part of a cluster must not help to found another.
        let is_new = matches!(self.disk, DiskState::Empty) && self.rejoin.is_none();
        let rejoin = self.rejoin.as_ref().map(|rejoin| rejoin.request().clone());
        StartupStep::Ask(Ask {
            urls,
            rejoin,
            report: is_new.then(|| eligibility.own_report()),
            wait,
        })
    }

    fn before(&mut self, first: StartupStep, then: Then) -> StartupStep {
        self.then = then;
        first
    }

    fn eligibility(&mut self) -> &mut Eligibility {
        self.eligibility.as_mut().expect("the members are discovered first")
    }
}

fn join(cluster: ClusterId, own: MemberId) -> StartupStep {
    StartupStep::Load(Some(InitialMembership { cluster, own, founders: Vec::new() }))
}
