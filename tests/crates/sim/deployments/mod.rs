//! Simulates deployments: several jobs, the trials, and instances that take turns, under kills, signals,
//! freezes, partitions, outages, plain writes and late failures. See docs/internals/deployments.md.

mod cluster;
mod instance;
mod invariants;
mod job;

use std::time::Duration;

use bytes::Bytes;
use callboard::types::TrialId;
use callboard_ctl::{deployment::procedure::AppliedBy, instance::engine::Attempt};

use self::{
    cluster::{Cluster, KEYS, Values},
    instance::{Process, name_of},
    invariants::{Exposure, Verdict},
    job::Job,
};
use crate::random::Random;

/// One tick of the members.
const TICK: Duration = Duration::from_millis(100);
/// Jobs start and faults begin during this time.
const BUSY_TIME: Duration = Duration::from_mins(1);
/// Everything must settle within this time. A job waits for a vanished watcher for up to six minutes.
const SETTLING_TIME: Duration = Duration::from_mins(8);

/// What a seed has drawn for the whole run.
#[derive(Debug)]
struct Scenario {
    instances: usize,
    holders_max: usize,
    has_caches: bool,
    /// The chances per thousand ticks.
    jobs: u64,
    faults: u64,
    events: u64,
}

/// What has happened in some runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    pub accepted: u64,
    pub rejected: u64,
    pub replaced: u64,
    pub expired: u64,
    /// The trials from which a plain write has taken a key.
    pub released: u64,
}

/// A job or an instance, with the faults of its host.
struct Host<T> {
    party: T,
    frozen_until: Duration,
    cut_until: Duration,
}

impl<T> Host<T> {
    fn new(party: T) -> Host<T> {
        Host { party, frozen_until: Duration::ZERO, cut_until: Duration::ZERO }
    }

    fn reach<'a>(&self, cluster: &'a mut Cluster) -> Option<&'a mut Cluster> {
        (cluster.is_up() && cluster.now >= self.cut_until).then_some(cluster)
    }
}

struct World {
    scenario: Scenario,
    random: Random,
    cluster: Cluster,
    jobs: Vec<Host<Job>>,
    instances: Vec<Host<Process>>,
    processes: u64,
    exposure: Exposure,
}

fn has_value(values: &[Option<Bytes>], kind: &str) -> bool {
    values.iter().flatten().any(|value| value.starts_with(kind.as_bytes()))
}

fn is_bad(values: &[Option<Bytes>]) -> bool {
    has_value(values, "crash") || has_value(values, "sick")
}

/// Runs one seed, and adds to `stats`. Returns the broken invariant.
pub fn run(seed: u64, stats: &mut Stats) -> Result<(), String> {
    let mut world = World::new(Random::of(seed, "deployments", 0));
    let verdict = world.run();
    world.count(stats);
    let (now, scenario) = (world.cluster.now, world.scenario);
    verdict.map_err(|broken| format!("seed {seed}, at {now:?}: {broken}; {scenario:?}"))
}

impl World {
    fn new(mut random: Random) -> World {
        let scenario = Scenario {
            instances: random.between(1, 5) as usize,
            holders_max: random.between(1, 2) as usize,
            has_caches: random.per_mille(500),
            jobs: random.pick(&[3, 8, 20]),
            faults: random.pick(&[0, 5, 15, 40]),
            events: random.pick(&[0, 5, 20]),
        };
        let cluster = Cluster::new();
        let start = |index| {
            let process = Process::start(index as u64 + 1, index, None, &cluster);
            Host::new(process.expect("nothing is rejected yet"))
        };
        let instances = (0..scenario.instances).map(start).collect();
        let (processes, jobs, exposure) = (scenario.instances as u64, Vec::new(), <_>::default());
        World { scenario, random, cluster, jobs, instances, processes, exposure }
    }

    fn run(&mut self) -> Verdict {
        while self.cluster.now < BUSY_TIME {
            if self.random.per_mille(self.scenario.jobs) {
                self.start_random_job();
            }
            if self.random.per_mille(self.scenario.faults) {
                self.inject_fault();
            }
            if self.random.per_mille(self.scenario.events) && self.cluster.is_up() {
                self.inject_event();
            }
            self.tick()?;
        }
        self.settle()?;
        let jobs: Vec<_> = self.jobs.iter().map(|host| &host.party).collect();
        invariants::check_keys(&jobs, &self.cluster)?;
        self.start_job(vec![(0, Some("good-last".into()))], AppliedBy::All, Duration::ZERO);
        self.settle()?;
        let result = self.jobs.last().and_then(|host| host.party.result.clone());
        result.expect("all jobs have ended").map_err(|error| format!("the last job fails: {error}"))
    }

    /// Runs until the faults, the jobs and the trials have ended, and all instances have the keys.
    fn settle(&mut self) -> Verdict {
        let deadline = self.cluster.now + SETTLING_TIME;
        while self.cluster.now < deadline {
            self.tick()?;
            let (now, values) = (self.cluster.now, self.cluster.values());
            let is_settled = |host: &Host<Process>| {
                let runs = host.party.program.as_ref().is_some_and(|(it, _)| *it == values);
                let is_accepted = host.party.accepted.as_ref() == Some(&values);
                runs && is_accepted && now >= host.frozen_until.max(host.cut_until)
            };
            if self.jobs.iter().all(|host| host.party.result.is_some())
                && self.cluster.is_up()
                && self.cluster.failing.as_ref().is_none_or(|(_, until)| now >= *until)
                && self.cluster.state.trials().open().len() == 0
                && (is_bad(&values) || self.instances.iter().all(is_settled) || self.is_halted())
            {
                return Ok(());
            }
        }
        let programs: Vec<_> = self.instances.iter().map(|host| &host.party.program).collect();
        Err(format!("the keys are {:?}, but the programs {programs:?}", self.cluster.values()))
    }

    /// Whether an instance has rejected good keys, because they were failing, or because it was frozen
    /// beyond its time to become ready.
    fn is_halted(&self) -> bool {
        let (now, version) = (self.cluster.now, self.cluster.read().version);
        let has_rejected = |host: &Host<Process>| {
            let is_own = |it: &Attempt| it.watcher == name_of(host.party.instance);
            let mut attempts = self.cluster.attempts().into_iter().map(|stored| stored.attempt);
            attempts.any(|it| is_own(&it) && it.is_rejected && it.version == version)
        };
        let has_cause =
            |host: &Host<Process>| !host.frozen_until.is_zero() || self.cluster.failing.is_some();
        self.instances.iter().all(|host| now >= host.frozen_until.max(host.cut_until))
            && self.instances.iter().any(|host| has_cause(host) && has_rejected(host))
    }

    fn tick(&mut self) -> Verdict {
        let now = self.cluster.now + TICK;
        self.cluster.tick(now);
        let World { scenario, random, cluster, .. } = self;
        let failing = cluster.failing.clone().filter(|(_, until)| now < *until).map(|(it, _)| it);
        for host in self.instances.iter_mut().filter(|host| now >= host.frozen_until) {
            let reached = host.reach(cluster);
            if !host.party.has_exited {
                host.party.step(now, reached, failing.as_ref(), scenario, random);
                host.party.verdict.clone()?;
                self.exposure.check(&host.party, cluster, scenario.holders_max)?;
            } else if let Some(cluster) = reached.filter(|_| random.per_mille(40)) {
                let cached: Option<Values> =
                    host.party.accepted.clone().filter(|_| scenario.has_caches);
                self.processes += 1;
                let instance = host.party.instance;
                if let Some(process) = Process::start(self.processes, instance, cached, cluster) {
                    host.party = process;
                }
            }
        }
        let is_running = |host: &&mut Host<Job>| host.party.result.is_none();
        for host in self.jobs.iter_mut().filter(is_running).filter(|it| now >= it.frozen_until) {
            let reached = host.reach(cluster);
            host.party.step(now, reached, random);
            if host.party.result == Some(Ok(())) {
                let processes = self.instances.iter().map(|host| &host.party);
                invariants::check_success(
                    &host.party,
                    cluster,
                    processes.filter(|it| !it.has_exited),
                )?;
            }
        }
        Ok(())
    }

    /// Starts a job with new values, or one that repeats an earlier job.
    fn start_random_job(&mut self) {
        let (random, number) = (&mut self.random, self.jobs.len() + 1);
        let first = random.below(KEYS.len() as u64) as usize;
        let mut wanted = Vec::new();
        for key in 0..KEYS.len() {
            let kind = random.pick(&["good", "good", "good", "good", "crash", "sick", "absent"]);
            if key == first || random.per_mille(400) {
                wanted.push((key, (kind != "absent").then(|| format!("{kind}-{number}").into())));
            }
        }
        if number > 1 && random.per_mille(250) {
            wanted.clone_from(&self.jobs[random.below(number as u64 - 1) as usize].party.wanted);
        }
        let applied_by = random.pick(&[AppliedBy::All, AppliedBy::All, AppliedBy::Count(1)]);
        let bake = Duration::from_secs(random.pick(&[0, 0, 10]));
        self.start_job(wanted, applied_by, bake);
    }

    fn start_job(
        &mut self,
        wanted: Vec<(usize, Option<Bytes>)>,
        applied_by: AppliedBy,
        bake: Duration,
    ) {
        let id = TrialId(self.jobs.len() as u64 + 1);
        self.jobs.push(Host::new(Job::start(id, wanted, applied_by, bake, &self.cluster)));
    }

    /// Lets another client write a key or compact the history, or makes the current values fail.
    fn inject_event(&mut self) {
        let World { random, cluster, .. } = self;
        let (key, values) = (random.below(KEYS.len() as u64) as usize, cluster.values());
        match random.below(7) {
            0 => cluster.write_plainly(key, Some(format!("plain-{}", cluster.revision()).into())),
            1 if !is_bad(&values[key..=key]) => cluster.write_plainly(key, values[key].clone()),
            2 => cluster.write_plainly(key, None),
            3 => cluster.refresh(key),
            4 => cluster.compacted = cluster.revision(),
            _ if cluster.state.trials().open().len() > 0 => {
                cluster.failing = Some((values, cluster.now + Duration::from_secs(15)));
            }
            _ => {}
        }
    }

    fn inject_fault(&mut self) {
        let World { random, cluster, .. } = self;
        let now = cluster.now;
        let until = now + TICK * random.pick(&[5, 30, 120, 200, 400]);
        let host = &mut self.instances[random.below(self.scenario.instances as u64) as usize];
        let job = self.jobs.iter_mut().rfind(|host| host.party.result.is_none());
        match (random.below(10), job) {
            (0, _) => cluster.down_until = until,
            (1, _) => host.frozen_until = until,
            (2, _) => host.cut_until = until,
            (3, _) if !host.party.has_exited => {
                (host.party.has_exited, host.party.program) = (true, None);
                host.reach(cluster).into_iter().for_each(|it| it.close(host.party.id));
            }
            (4, _) if !host.party.has_exited && now >= host.frozen_until => {
                host.party.stop(now, host.reach(cluster));
                self.exposure.forget(host.party.instance);
            }
            (5, Some(job)) => job.frozen_until = until,
            (6, Some(job)) => job.cut_until = until,
            (7, Some(job)) => job.party.result = Some(Err("killed".to_owned())),
            (8, Some(job)) => job.party.cancel(now),
            _ if cluster.is_up() => _ = cluster.put("/other", Bytes::new()),
            _ => {}
        }
    }

    fn count(&self, stats: &mut Stats) {
        use callboard::storage::mvcc::trials::TrialOutcome::{
            Accepted, Expired, Replaced, Reverted,
        };
        for trial in self.cluster.state.trials().ended() {
            stats.released += u64::from(!trial.released.is_empty());
            match trial.outcome {
                Accepted => stats.accepted += 1,
                Reverted => stats.rejected += 1,
                Replaced(_) => stats.replaced += 1,
                Expired => stats.expired += 1,
                _ => {}
            }
        }
    }
}
