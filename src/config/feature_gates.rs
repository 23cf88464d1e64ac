//! etcd's feature gates. None has an effect, so the member says what it does instead.

use callboard_common::go_values::parse_bool;

use super::{
    raw::RawSettings,
    settings::{
        CHECKPOINTS_LEASES, COMPARES_AFTER_COMPACTION, COMPARES_AT_STARTUP,
        STOPS_FOR_DEFRAGMENTATION,
    },
};

/// The gates of etcd 3.6 and 3.7 that are off by default, and change what operators or clients see.
/// Each has its effect in etcd, and what Callboard does.
pub(super) const GATES: [(&str, &str); 7] = [
    ("CompactHashCheck", COMPARES_AFTER_COMPACTION),
    ("InitialCorruptCheck", COMPARES_AT_STARTUP),
    ("LeaseCheckpoint", CHECKPOINTS_LEASES),
    ("LeaseCheckpointPersist", CHECKPOINTS_LEASES),
    (
        "PriorityRequest",
        "etcd then prefers lease revocations under overload; Callboard always admits lease requests \
         separately, up to max-requests-leases",
    ),
    (
        "SetMemberLocalAddr",
        "etcd then connects to its peers from its advertised address; Callboard leaves the source \
         address to the routing table, so firewalls and the peer certificate must allow that \
         address, unless the peers have peer-skip-client-san-verification",
    ),
    ("StopGRPCServiceOnDefrag", STOPS_FOR_DEFRAGMENTATION),
];

/// The gates that concern only etcd's implementation, and those that select groups.
const OTHER_GATES: [&str; 4] =
    ["AllAlpha", "AllBeta", "FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"];

/// Adds a notice for each enabled gate that changes what etcd does, and for each unknown one.
pub(super) fn report(raw: &RawSettings, notices: &mut Vec<String>) {
    let text = raw.effective("feature-gates").text;
    let gates = text.split(',').map(str::trim).filter(|gate| !gate.is_empty()).map(|gate| {
        let (name, value) = gate.split_once('=').unwrap_or((gate, "true"));
        (name.trim(), parse_bool(value.trim()) != Some(false))
    });
    let gates: Vec<_> = gates.collect();
    let value_of = |name: &str| {
        gates.iter().rfind(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, is_on)| *is_on)
    };
    for (name, effect) in GATES {
        if value_of(name).or_else(|| value_of("AllAlpha")) == Some(true) {
            notices.push(format!("feature gate {name} has no effect: {effect}"));
        }
    }
    for (name, _) in &gates {
        let mut known = GATES.iter().map(|(name, _)| name).chain(&OTHER_GATES);
        if !known.any(|known| known.eq_ignore_ascii_case(name)) {
            notices.push(format!("option feature-gates: unknown gate {name:?} is ignored"));
        }
    }
}
