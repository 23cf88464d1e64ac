//! What must hold in every run of deployments.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use callboard::storage::mvcc::trials::{TrialOutcome, TrialStatus};
use callboard_ctl::{
    deployment::procedure::{AppliedBy, LATE_START},
    instance::engine::{Attempt, Order},
};

use super::{
    cluster::{Cluster, Values},
    instance::{Process, Start},
    is_bad,
    job::Job,
};

/// Returns the broken invariant.
pub type Verdict = Result<(), String>;

fn require(holds: bool, message: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(message()) }
}

/// The instances that each bad change has reached, by its revision.
#[derive(Default)]
pub struct Exposure(BTreeMap<i64, BTreeSet<usize>>);

impl Exposure {
    /// A bad change reaches at most `holders_max` of the instances that were running.
    pub fn check(&mut self, process: &Process, cluster: &Cluster, holders_max: usize) -> Verdict {
        let start = process.starts.last().filter(|it| it.is_restart && is_bad(&it.values));
        let Some(start) = start.filter(|_| !process.has_exited) else { return Ok(()) };
        let reached = self.0.entry(cluster.last_change(start.revision)).or_default();
        reached.insert(process.instance);
        require(reached.len() <= holders_max, || format!("{:?} reached {reached:?}", start.values))
    }

    /// Lets another instance try the change in place of one that has been stopped.
    pub fn forget(&mut self, instance: usize) {
        self.0.values_mut().for_each(|reached| _ = reached.remove(&instance));
    }
}

/// The baseline of an attempt has no bad values, and an instance that has confirmed any knows one.
pub fn check_attempt(attempt: &Attempt, has_confirmed: bool, cluster: &Cluster) -> Verdict {
    let holds = match attempt.baseline {
        Some(revision) => !is_bad(&cluster.values_at(revision)),
        None => !has_confirmed || !is_bad(&cluster.values_at(attempt.revision)),
    };
    require(holds, || format!("{attempt:?} has no usable baseline"))
}

/// An instance does not start with bad values whose rejection has a baseline.
pub fn check_start(order: Option<&Order<Values>>, cluster: &Cluster) -> Verdict {
    let Some(Order::Apply { content, .. }) = order else { return Ok(()) };
    let version = cluster.read().version;
    let is_rejection =
        |it: &Attempt| it.is_rejected && it.version == version && it.baseline.is_some();
    let is_rejected = cluster.attempts().iter().any(|stored| is_rejection(&stored.attempt));
    require(!(is_rejected && is_bad(content)), || format!("an instance starts with {content:?}"))
}

/// An instance whose check fails does not wait for the lock once the keys have returned to the values that
/// it had confirmed before.
pub fn check_return(starts: &[Start], keys: &Values, order: Option<&Order<Values>>) -> Verdict {
    let [.., earlier, current] = starts else { return Ok(()) };
    let has_returned = earlier.values == *keys && current.values != *keys;
    let is_due = has_returned && earlier.is_accepted && current.is_accepted;
    require(!is_due || order.is_some(), || format!("a failed instance waits to return to {keys:?}"))
}

/// A job that exits 0 has a good change that is accepted, and with `all`, every instance that was there
/// throughout has run it.
pub fn check_success<'a>(
    job: &Job,
    cluster: &Cluster,
    mut running: impl Iterator<Item = &'a Process>,
) -> Verdict {
    let id = job.id.0;
    let values: Vec<_> = job.wanted.iter().map(|(_, value)| value.clone()).collect();
    require(!is_bad(&values), || format!("job {id} exits 0 with {values:?}"))?;
    let is_accepted = match cluster.state.trials().status(job.id) {
        Some(TrialStatus::Ended(trial)) => trial.outcome == TrialOutcome::Accepted,
        status => status.is_none(),
    };
    require(is_accepted, || format!("job {id} exits 0 without an accepted trial"))?;
    // A job does not notice that a key which was already absent has come and gone during its wait.
    let has_come = |key: usize| {
        cluster.changes_after(job.start_revision).any(|at| cluster.values_at(at)[key].is_some())
    };
    let is_checked = |(key, value): &&(usize, Option<Bytes>)| {
        value.is_some() || job.writes(*key) || !has_come(*key)
    };
    let has_values =
        |values: &Values| job.wanted.iter().filter(is_checked).all(|(key, it)| values[*key] == *it);
    let is_left_out = |process: &&Process| {
        process.known_since.is_some_and(|since| since < job.started)
            && !process.starts.iter().any(|start| has_values(&start.values))
    };
    match running.find(is_left_out).filter(|_| job.applied_by == AppliedBy::All) {
        Some(process) => Err(format!("job {id} exits 0 without instance {}", process.instance)),
        None => Ok(()),
    }
}

/// Once all jobs have ended, the keys have exactly the accepted changes and the plain writes. No job has
/// overwritten one that began after its own plan, or long after its own start.
pub fn check_keys(jobs: &[&Job], cluster: &Cluster) -> Verdict {
    let trials = cluster.state.trials();
    require(trials.open().len() == 0, || "a trial outlives its job".to_owned())?;
    let values = cluster.values();
    require(!is_bad(&values), || format!("{values:?} outlives its jobs"))?;
    let plain = cluster.plain_writes.iter();
    let mut writes: Vec<_> =
        plain.map(|(at, key, value)| ((*at, false), *key, value, None)).collect();
    for trial in trials.ended().filter(|trial| trial.outcome == TrialOutcome::Accepted) {
        let job = *jobs.iter().find(|job| job.id == trial.id).expect("each trial has a job");
        let of_job = job.wanted.iter();
        writes.extend(of_job.map(|(key, value)| (job.position_of(*key), *key, value, Some(job))));
    }
    writes.sort_by_key(|(position, ..)| *position);
    let (mut expected, mut authors) = (Cluster::new().values(), [None::<&Job>; 3]);
    for (_, key, value, job) in writes {
        if expected[key] == *value {
            continue;
        }
        if let Some((job, author)) = job.zip(authors[key]) {
            let is_newest = job.planned.is_some_and(|planned| planned >= author.started)
                && (job.started + LATE_START >= author.started || !author.writes(key));
            require(is_newest, || format!("job {} overwrites a newer one", job.id.0))?;
        }
        (expected[key], authors[key]) = (value.clone(), job);
    }
    require(values == expected, || format!("the keys are {values:?} instead of {expected:?}"))
}
