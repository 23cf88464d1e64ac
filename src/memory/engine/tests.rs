//! Tests of the engine, for a member with 512 MiB unless the limit is generated.

use proptest::prelude::*;

use super::{MemoryEffect::*, WritePolicy::*, *};

/// Returns a measurement of amounts in MiB.
fn after(seconds: u64, used: u64, data: u64, pinned: u64) -> Measurement {
    let [limit, used, data, pinned] = [512, used, data, pinned].map(|mib| mib << 20);
    let (elapsed, soft_limit, size) = (Duration::from_secs(seconds), limit, data);
    Measurement { elapsed, limit, soft_limit, used, data, size, pinned, ..<_>::default() }
}

#[test]
fn only_growth_is_slowed_near_the_limit() {
    let mut engine = MemoryEngine::default();
    let found = [470, 482, 482, 482, 482, 482, 482, 497, 494, 480]
        .map(|used| engine.handle(&after(1, used, 420, 0)).0.writes);
    assert_eq!(found, [Accept, Delay, Delay, Delay, Delay, Delay, Accept, Hold, Hold, Accept]);
}

#[test]
fn writes_await_a_release_for_a_limited_time() {
    let mut engine = MemoryEngine::default();
    for (seconds, used, data, pinned, writes, stall) in [
        (1, 470, 300, 140, Accept, None), // compacted versions may use the free capacity
        (1, 470, 460, 5, Accept, None),
        (1, 480, 420, 40, Delay, Some(1)),
        (3, 488, 420, 45, Hold, Some(0)),
        (8, 488, 420, 0, Delay, Some(1)),
        (11, 498, 420, 45, Hold, Some(1)),
        (1, 498, 420, 0, Hold, Some(1)), // the pages have not been returned yet
        (30, 498, 420, 0, Reject, Some(1)),
        (1, 470, 420, 0, Accept, None),
        (8, 498, 420, 0, Hold, Some(1)), // exhausted by buffers or clients
        (31, 498, 420, 0, Reject, Some(1)),
        (1, 498, 420, 45, Hold, Some(1)),
        (108, 498, 420, 45, Reject, Some(0)),
    ] {
        let (policy, _) = engine.handle(&after(seconds, used, data, pinned));
        let expected = (writes, stall.map(Duration::from_secs));
        assert_eq!((policy.writes, policy.stall_max), expected, "{engine:?}");
    }
}

#[test]
fn a_write_that_never_finds_room_counts_as_exhaustion() {
    let mut engine = MemoryEngine::default();
    for (seconds, free, refused, pinned, expected) in [
        (0, 5, Some(8), 0, false),
        (40, 5, None, 0, false), // the client has given up
        (1, 9, None, 0, false),
        (9, 5, Some(8), 0, false),
        (20, 5, Some(8), 45, false),
        (20, 5, Some(8), 0, false),
        (11, 5, Some(8), 0, true),
        (99, 7, None, 0, true),
        (1, 9, None, 0, false),
        (9, 50, Some(80), 0, false), // left to the check of the capacity
        (40, 50, Some(80), 0, false),
    ] {
        let refused = refused.map(|mib| mib << 20);
        let input = Measurement { refused, ..after(seconds, 499 - free, 0, pinned) };
        assert_eq!(engine.handle(&input).0.writes == Reject, expected, "{engine:?}");
    }
}

#[test]
fn http2_connections_are_limited_before_other_clients() {
    for (free, http2, clients) in [(66, 10_251, None), (7, 256, None), (0, 256, Some(256))] {
        let (policy, _) = MemoryEngine::default().handle(&after(1, 499 - free, 0, 0));
        assert_eq!((policy.http2_connections_max, policy.clients_max), (Some(http2), clients));
    }
}

#[test]
fn effects_follow_their_causes() {
    let mut engine = MemoryEngine::default();
    for (input, expected) in [
        (Measurement { sockets: 150 << 20, ..after(1, 460, 300, 0) }, None),
        (after(1, 460, 300, 0), Some(Defragment)),
        (after(60, 460, 300, 0), None),
        (after(61, 460, 300, 0), Some(Defragment)),
        (after(1, 470, 420, 40), Some(WarnOfPinnedVersions)),
        (after(1, 470, 420, 40), None),
        (after(1, 485, 460, 0), None),
        (Measurement { is_learner: true, ..after(1, 485, 460, 0) }, Some(ExitLearner)),
        (Measurement { has_revisions_to_free: true, ..after(1, 400, 10, 0) }, None),
        (after(1, 400, 10, 0), Some(Defragment)),
    ] {
        let (policy, effects) = engine.handle(&input);
        assert_eq!(effects[0], ReturnFreedMemory { is_urgent: policy.is_near_limit });
        assert_eq!(effects[1..], *expected.as_slice(), "{input:?}");
    }
}

proptest! {
    #[test]
    fn a_full_member_stops_growing_and_always_recovers(
        limit in 64_u64 << 20..8 << 30,
        steps in prop::collection::vec((0..40_u64, 70..105_u64, 0..70_u64, any::<bool>()), 1..50),
    ) {
        let mut engine = MemoryEngine::default();
        let idle = Measurement { limit, soft_limit: limit, ..after(1, 10, 1, 0) };
        for (seconds, used, pinned, is_refused) in steps {
            let [used, pinned] = [used, pinned].map(|percent| limit / 100 * percent);
            let (elapsed, refused) = (Duration::from_secs(seconds), is_refused.then_some(8 << 20));
            let input = Measurement { elapsed, used, pinned, refused, data: used - pinned, ..idle };
            let (policy, _) = engine.handle(&input);
            prop_assert!(policy.free_bytes.unwrap() <= limit.saturating_sub(used));
            prop_assert!(used <= capacity(limit) || policy.peer_bytes.is_some());
            prop_assert!(used > capacity(limit) || policy.writes == Accept);
            prop_assert!(policy.writes < Reject || engine.now >= RECOVERY_WAIT_MAX);
            let is_limiting = policy.clients_max.and(policy.stall_max).is_some();
            prop_assert!(used < usable(limit) || (policy.writes >= Hold && is_limiting));
        }
        let policy = MemoryPolicy { free_bytes: None, relocated_bytes_max: None, ..engine.handle(&idle).0 };
        prop_assert_eq!(MemoryPolicy { http2_connections_max: None, ..policy }, MemoryPolicy::default());
    }
}
