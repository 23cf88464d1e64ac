//! Generates every kind of log command from a seed, on a few paths that collide.
//!
//! Each seed also selects its paths and its mix of commands, which makes rare combinations common.
//! Some commands are ones that the APIs would reject, because applying an entry must not rely on
//! their checks.

/// Draws a value of an enum. Each row has a weight, a variant, and an expression that generates it.
/// The rows must be exhaustive, so a new variant does not compile until it has one.
macro_rules! variant {
    ($random:expr, $($weight:expr, $variant:pat => $value:expr;)+) => {{
        let weights = [$($weight),+];
        let drawn = $random.below(weights.iter().sum());
        let (mut weights, mut sum) = (weights.into_iter(), 0_u64);
        let mut is_drawn = || {
            sum += weights.next().expect("each row has a weight");
            drawn < sum
        };
        let mut value = None;
        $(if value.is_none() && is_drawn() {
            value = Some($value);
            assert!(matches!(value, Some($variant)), "a row generates another variant");
        })+
        match value.expect("some row has a weight") {
            value @ ($($variant)|+) => value,
        }
    }};
}

mod users;
mod v2;
mod v3;

use bytes::Bytes;
use callboard::command::{
    AlarmKind, AuthChange, Command, MemberChange, TokenHash, TrackingChange, TrialCommand, TrialOp,
    V3Command, V3Op,
};
use callboard::storage::mvcc::State;
use callboard::types::{LeaseId, MemberId, Revision, TrialId};
use test_support::random::Random;

pub use users::{ROLE, USER};

/// Paths that some seeds use besides `/a` and `/a/b`: deeper ones, hidden ones, and names that sort
/// between a directory and its children or right after them.
const FURTHER_PATHS: [&str; 14] = [
    "/", "/a/b/c", "/a/b/c", "/a/b/c/d", "/a/c", "/a/b/_h", "/a/_h/c", "/a-", "/a.x/b", "/a/b-",
    "/a0", "/b", "/b/a", "/_h",
];

/// The member that raises alarms. No command removes it.
pub const MEMBER: MemberId = MemberId(1);

pub struct Generator {
    random: Random,
    paths: Vec<&'static str>,
    v2_weight: u64,
    v3_weight: u64,
    /// The factor for the weights of sets and puts, which make paths collide.
    write_factor: u64,
    /// The weight of changes to users and roles.
    auth_weight: u64,
    /// The weight of changes to the tracked prefixes. Most seeds never track.
    track_weight: u64,
    /// See [`Generator::of_requests`].
    is_confined: bool,
    /// The changes that set up the users, in reverse order.
    setup: Vec<AuthChange>,
}

impl Generator {
    /// Returns a generator of all commands. For some seeds, it first enables authentication with a
    /// user that is limited to the prefix `/a/`.
    pub fn new(seed: u64) -> Generator {
        let mut generator = Generator { is_confined: false, ..Generator::of_requests(seed) };
        if generator.random.percent(30) {
            generator.auth_weight = generator.random.pick(&[2, 10, 60]);
            generator.setup = generator.setup_changes();
        }
        generator
    }

    /// Returns a generator for a cluster that has other clients. It only writes keys that sort
    /// before `/d`, and uses the leases 1 to 3. All of its TTLs are a few seconds.
    pub fn of_requests(seed: u64) -> Generator {
        let mut random = Random(Random(seed).next());
        let mut paths = vec!["/a", "/a/b"];
        for _ in 0..random.pick(&[0, 1, 2, 3, 4, 10]) {
            paths.push(random.pick(&FURTHER_PATHS));
        }
        if random.percent(50) {
            let favorite = random.pick(&paths);
            paths.resize(2 * paths.len(), favorite);
        }
        let write_factor = random.pick(&[1, 1, 3, 6]);
        let v2_weight = random.pick(&[0, 40, 80, 80, 100, 100, 120, 160]);
        let (v3_weight, setup) = (160 - v2_weight, Vec::new());
        let track_weight = random.pick(&[0, 0, 0, 4, 12]);
        Generator {
            random,
            track_weight,
            paths,
            v2_weight,
            v3_weight,
            write_factor,
            auth_weight: 0,
            is_confined: true,
            setup,
        }
    }

    /// Returns the next command. `state` only suggests revisions, leases and the like that are worth
    /// trying, so it may be out of date.
    pub fn command(&mut self, state: &State) -> Command {
        if let Some(change) = self.setup.pop() {
            return Command::V3(V3Command { caller: None, op: V3Op::Auth(change) });
        }
        let rare = u64::from(!self.is_confined);
        // An alarm blocks most writes, so it is cleared soon.
        let alarm = state.alarms().first().map(|alarm| alarm.1);
        let alarm_weight = if alarm.is_some() { 60 } else { 2 };
        let is_tracking = state.kept().is_some_and(|kept| !kept.prefixes().is_empty());
        let track_weight = self.track_weight * if is_tracking { 1 } else { 20 };
        variant! { self.random,
            self.v2_weight, Command::V2(_) => Command::V2(self.v2_command(state));
            self.v3_weight, Command::V3(_) => Command::V3(self.v3_command(state));
            14 * rare, Command::Expire { .. } => {
                Command::Expire { leases: self.several(3, |it| it.any_lease(state)) }
            };
            (3 + 2 * self.track_weight) * rare, Command::Compact { .. } => {
                Command::Compact { revision: Revision(self.revision(state)) }
            };
            rare, Command::PublishMember { .. } => {
                Command::PublishMember { id: MEMBER, name: "m".to_owned(), client_urls: Vec::new() }
            };
            rare, Command::Members(_) => Command::Members(self.member_change());
            rare, Command::Checkpoint => Command::Checkpoint;
            alarm_weight * rare, Command::Alarm { .. } => {
                let new = variant! { self.random,
                    2, AlarmKind::NoSpace => AlarmKind::NoSpace;
                    1, AlarmKind::Corrupt => AlarmKind::Corrupt;
                };
                let kind = alarm.unwrap_or(new);
                Command::Alarm { member: MEMBER, kind, raised: alarm.is_none() }
            };
            rare, Command::RaiseRevision { .. } => {
                let revision = Revision(self.random.near(state.revision.0));
                Command::RaiseRevision { caller: self.caller(state), revision }
            };
            // The simulation of deployments covers trials.
            0, Command::RaiseClusterVersionV0_10 => Command::RaiseClusterVersionV0_10;
            0, Command::RaiseClusterVersionV0_11 => Command::RaiseClusterVersionV0_11;
            0, Command::Trial(_) => {
                Command::Trial(TrialCommand { caller: None, id: TrialId(1), op: TrialOp::Renew })
            };
            // This changes no state.
            0, Command::RevokeToken { .. } => Command::RevokeToken { token: TokenHash([1; 32]) };
            4 * rare, Command::RaiseClusterVersion => Command::RaiseClusterVersion;
            track_weight, Command::Track { .. } => {
                Command::Track { caller: self.caller(state), change: self.tracking_change() }
            };
            self.track_weight / 3, Command::DiscardFromLargest { .. } => {
                Command::DiscardFromLargest { caller: self.caller(state) }
            };
        }
    }

    fn tracking_change(&mut self) -> TrackingChange {
        variant! { self.random,
            6, TrackingChange::Start { .. } => {
                let versions = self.random.pick(&[0, 1, 2, 3, 20, 20, 20]);
                TrackingChange::Start { prefix: self.prefix().into(), versions }
            };
            2, TrackingChange::Stop { .. } => TrackingChange::Stop { prefix: self.prefix().into() };
            2, TrackingChange::Purge { .. } => TrackingChange::Purge { key: self.path().into() };
            2, TrackingChange::Limit { .. } => {
                TrackingChange::Limit { bytes: self.random.pick(&[0, 300, 700, 1500, 100_000]) }
            };
        }
    }

    /// Returns one of a few prefixes that contain each other.
    pub fn prefix(&mut self) -> &'static str {
        self.random.pick(&["", "/", "/a", "/a", "/a/", "/a/b"])
    }

    pub fn path(&mut self) -> &'static str {
        self.random.pick(&self.paths)
    }

    fn value(&mut self) -> Bytes {
        self.random.pick(&["", "x", "yy", "zzz"]).into()
    }

    /// Returns a revision that is recent, or anywhere in the past, or slightly in the future.
    pub fn revision(&mut self, state: &State) -> u64 {
        let current = state.revision.0;
        if self.random.percent(30) { self.random.near(current) } else { self.random.below(current) }
    }

    /// Returns a lease of either API, or one that may not exist.
    fn any_lease(&mut self, state: &State) -> LeaseId {
        let position = self.random.index(state.leases().count() + 1);
        state.leases().nth(position).map_or(LeaseId(3), |lease| lease.id)
    }

    fn several<T>(&mut self, max: u64, mut draw: impl FnMut(&mut Generator) -> T) -> Vec<T> {
        (0..self.random.below(max + 1)).map(|_| draw(self)).collect()
    }

    fn member_change(&mut self) -> MemberChange {
        let id = MemberId(2 + self.random.below(2));
        let urls = || vec![format!("http://127.0.0.1:{id}")];
        variant! { self.random,
            2, MemberChange::Add { .. } => {
                let learner = self.random.percent(50);
                MemberChange::Add { id, peer_urls: urls(), learner, learners_max: None }
            };
            1, MemberChange::Promote { .. } => MemberChange::Promote { id };
            1, MemberChange::Remove { .. } => MemberChange::Remove { id };
            1, MemberChange::Update { .. } => MemberChange::Update { id, peer_urls: urls() };
        }
    }
}
