//! What must hold in every run of deployments.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use callboard::storage::mvcc::trials::{TrialOutcome, TrialStatus};
use callboard_ctl::deployment::procedure::AppliedBy;

use super::{
    cluster::{Cluster, Values},
    instance::Process,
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
    let has_values = |values: &Values| job.wanted.iter().all(|(key, it)| values[*key] == *it);
    let is_left_out = |process: &&Process| {
        process.known_since.is_some_and(|since| since < job.started)
            && !process.starts.iter().any(|start| has_values(&start.values))
    };
    match running.find(is_left_out).filter(|_| job.applied_by == AppliedBy::All) {
        Some(process) => Err(format!("job {id} exits 0 without instance {}", process.instance)),
        None => Ok(()),
    }
}

/// Once all jobs have ended, the keys have exactly the accepted changes, and none of them has overwritten
/// that of a job which began after its own plan.
pub fn check_keys(jobs: &[&Job], cluster: &Cluster) -> Verdict {
    let trials = cluster.state.trials();
    require(trials.open().len() == 0, || "a trial outlives its job".to_owned())?;
    let values = cluster.values();
    require(!is_bad(&values), || format!("{values:?} outlives its jobs"))?;
    let (mut expected, mut starts) = (Cluster::new().values(), [Duration::ZERO; 3]);
    for trial in trials.ended().filter(|trial| trial.outcome == TrialOutcome::Accepted) {
        let job = jobs.iter().find(|job| job.id == trial.id).expect("each trial has a job");
        for (key, value) in &job.wanted {
            if expected[*key] != *value {
                let is_newest = job.planned.is_some_and(|planned| planned >= starts[*key]);
                require(is_newest, || format!("job {} overwrites a newer one", job.id.0))?;
                (expected[*key], starts[*key]) = (value.clone(), job.started);
            }
        }
    }
    require(values == expected, || format!("the keys are {values:?} instead of {expected:?}"))
}
