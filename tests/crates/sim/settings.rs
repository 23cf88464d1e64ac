//! The settings of a run, drawn from its seed: the cluster, its limits, its clients, and its
//! clocks, disks and network.
//!
//! Each is drawn by itself, so rare combinations are common.

use super::{plan::Plan, random::Random};

pub const MS: u64 = 1000;
pub const SECOND: u64 = 1000 * MS;

/// A bug that the simulator adds around the product's code, to prove that it would be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// RaftNode learns that a batch is on disk before it is written.
    AcknowledgedBeforeSync,
    /// Reads are served without a read index.
    StaleRead,
    /// A vote is not written to the disk.
    UnsavedVote,
    /// The Store gets no membership changes.
    LostMemberChange,
    /// One member does not apply some entries.
    SkippedWrite,
    /// The compares of a transaction are evaluated when it is proposed.
    ComparedAtPropose,
    /// Every member expires v3 leases by its own clock, which knows of no renewals.
    EveryoneExpiresLeases,
    /// A leader serves lease requests without a read index.
    LeasesWithoutReadIndex,
    /// A member whose disk was wiped joins under its old ID.
    WipedMemberRejoins,
    /// A member accepts a peer with a different history.
    IgnoredConflict,
    /// The leader takes any process for the one at the member's peer URL.
    UncheckedPeerUrl,
    /// A poll trusts the member's copy as soon as there is a leader again.
    LeaderMeansCurrent,
}

/// The options of a run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub seed: u64,
    /// Replaces the plan of the seed.
    pub plan: Option<Plan>,
    /// Replaces the number of clients of the seed.
    pub clients: Option<u64>,
    /// Replaces the number of keys of the seed.
    pub keys: Option<u64>,
    pub planted: Option<Planted>,
    /// The number of last events to keep as text.
    pub trace_lines: usize,
}

/// The settings of a run. Times are in microseconds.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is drawn by itself")]
pub struct Settings {
    pub members: u64,
    pub election_ticks: usize,
    pub pre_vote: bool,
    pub proposal_ticks: u64,
    pub catch_up_entries: u64,
    /// The size of the log in memory. Followers get older entries from the WAL.
    pub log_memory_bytes: usize,
    pub uncommitted_bytes_max: u64,
    pub snapshot_entries: u64,
    pub snapshots_kept: usize,
    pub segment_bytes: u64,
    pub wal_slots: usize,
    pub apply_slots: usize,
    pub peer_slots: usize,
    pub watch_slots: usize,
    pub history_kept: u64,
    /// Heartbeats between two comparisons of the members' states; 0: none.
    pub corruption_check_ticks: u64,
    /// The log must be this share of the state before a snapshot is taken.
    pub snapshot_ratio_percent: u64,
    /// How long there are faults.
    pub duration: u64,
    pub clients: u64,
    pub keys: u64,
    pub watchers: u64,
    /// The longest pause of a client between two operations.
    pub think: u64,
    pub client_timeout: u64,
    pub value_bytes: u64,
    pub ttl_per_mille: u64,
    /// Operations through the v3 API.
    pub v3_per_mille: u64,
    /// Operations on v3 leases.
    pub lease_per_mille: u64,
    /// Changes of users and roles, of all operations of the administrator's clients.
    pub auth_per_mille: u64,
    /// Operations that the keyspace generator supplies.
    pub generated_per_mille: u64,
    /// The time from which clients try to raise the cluster version, if they do.
    pub raise_at: Option<u64>,
    /// The time between two checkpoints of a v3 lease.
    pub checkpoint_ticks: u64,
    pub streams: u64,
    pub net_delay: u64,
    pub net_jitter: u64,
    pub net_ordered: bool,
    pub disk_latency: u64,
    pub scheduling_delay: u64,
    pub apply_delay: u64,
    /// How much faster or slower the members' clocks run, at most.
    pub drift_percent: u64,
    /// How much the members' wall clocks differ, at most.
    pub skew: u64,
    /// Whether the leader promotes learners that have caught up.
    pub promote_learners: bool,
    /// Whether wall clocks jump.
    pub wall_jumps: bool,
}

/// The interval between two ticks of RaftNode.
pub const HEARTBEAT: u64 = 100 * MS;

impl Settings {
    /// Whether members keep applied entries for the continuous backup.
    pub fn keeps_log(&self) -> bool {
        self.catch_up_entries % 2 == 1
    }

    pub fn draw(options: &Options) -> Settings {
        let mut random = Random::of(options.seed, "settings", 0);
        let r = &mut random;
        let mut settings = Settings {
            members: r.pick(&[1, 3, 3, 3, 3, 5]),
            election_ticks: r.pick(&[5, 10, 10, 10, 20]),
            pre_vote: !r.per_mille(200),
            proposal_ticks: r.pick(&[20, 70, 70, 70]),
            catch_up_entries: r.pick(&[0, 1, 5, 20, 100, 5000]),
            uncommitted_bytes_max: r.pick(&[1 << 20, 64 << 20]),
            snapshot_entries: r.pick(&[1, 7, 30, 100, 300, 1000]),
            snapshots_kept: r.pick(&[1, 1, 2, 5]),
            segment_bytes: r.pick(&[4 << 10, 16 << 10, 64 << 10]),
            wal_slots: r.pick(&[1, 2, 4, 64]),
            peer_slots: r.pick(&[4, 64, 1024]),
            watch_slots: r.pick(&[1, 4, 100]),
            history_kept: r.pick(&[20, 200, 2000]),
            corruption_check_ticks: r.pick(&[0, 30, 100]),
            snapshot_ratio_percent: r.pick(&[0, 0, 50]),
            duration: r.between(15, 40) * SECOND,
            clients: r.between(2, 7),
            keys: r.between(1, 6),
            watchers: r.between(0, 4),
            think: r.pick(&[2 * MS, 20 * MS, 100 * MS, 400 * MS]),
            client_timeout: r.pick(&[1500 * MS, 7 * SECOND]),
            value_bytes: r.pick(&[1, 8, 200, 200, 700, 4000]),
            ttl_per_mille: r.pick(&[0, 50, 200]),
            net_delay: r.pick(&[100, MS, 10 * MS, 40 * MS]),
            net_jitter: r.pick(&[50, MS, 20 * MS, 200 * MS]),
            net_ordered: r.per_mille(500),
            disk_latency: r.pick(&[50, MS, 10 * MS, 60 * MS]),
            scheduling_delay: r.pick(&[10, 200, 5 * MS]),
            apply_delay: r.pick(&[10, MS, 20 * MS, 300 * MS]),
            drift_percent: r.pick(&[0, 2, 20]),
            skew: r.pick(&[0, 0, 2 * SECOND]),
            wall_jumps: r.per_mille(200),
            promote_learners: r.per_mille(300),
            v3_per_mille: r.pick(&[0, 300, 600, 900]),
            lease_per_mille: r.pick(&[0, 100, 300]),
            auth_per_mille: r.pick(&[0, 0, 50, 200]),
            checkpoint_ticks: r.pick(&[5, 20, 3000]),
            streams: r.between(0, 3),
            log_memory_bytes: r.pick(&[0, 4 << 10, 64 << 20]),
            apply_slots: Random::of(options.seed, "apply", 0).pick(&[1, 8, 65_536, 65_536]),
            generated_per_mille: 0,
            raise_at: None,
        };
        // The other operations expose the planted bugs, so those searches need no generated ones.
        if options.planted.is_none() && r.per_mille(750) {
            settings.generated_per_mille = r.pick(&[100, 250, 500]);
            let midway = Some(r.below(settings.duration));
            settings.raise_at = r.pick(&[None, Some(0), midway, midway]);
        }
        // Raft requires messages to be much faster than elections. If responses took as long as a
        // leader waits for them, every leader would step down.
        let one_way = settings.net_delay + settings.net_jitter + 2 * settings.scheduling_delay;
        let round_trip = 2 * (one_way + settings.disk_latency);
        let least = (2 * round_trip).div_ceil(HEARTBEAT) as usize;
        settings.election_ticks = settings.election_ticks.max(least);
        if settings.value_bytes > 1000 {
            settings.think = settings.think.max(100 * MS); // the ledger keeps all values in memory
        }
        if let Some(clients) = options.clients {
            settings.clients = clients;
        }
        if let Some(keys) = options.keys {
            settings.keys = keys;
        }
        settings
    }

    /// Returns the longest time after which a follower without a leader becomes a candidate.
    pub fn election(&self) -> u64 {
        2 * self.election_ticks as u64 * HEARTBEAT * (100 + self.drift_percent) / 100
    }
}
