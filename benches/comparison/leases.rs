//! Many leases that expire within the same second. etcd is not measured, because it limits itself
//! to 1,000 revocations per second.

use std::time::Duration;

use callboard::http::v3::pb::etcdserverpb::{RangeRequest, RangeResponse};
use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;

use super::{
    Bench, KEYS,
    grpc::Channel,
    v3::{self, Op, Target},
};
use crate::support::{now, server::Program};

const LEASES: usize = 100_000;
/// The time from the first grant until the leases expire. It must suffice to grant them all.
const TTL: Duration = Duration::from_secs(20);

/// Measures the time from the expiry of the first lease until all keys are deleted, and the latency
/// of puts meanwhile.
pub async fn expire_together(bench: &mut Bench) {
    let program = Program::callboard();
    for _ in 0..bench.rounds {
        let server = bench.start(&program, &[]);
        let target = Target::filled(&server).await;
        let channel = Channel::open(server.address()).await;
        let expiry = now() + TTL;
        let grants = stream::iter(KEYS..KEYS + LEASES).for_each_concurrent(200, async |number| {
            let ttl = expiry.saturating_duration_since(now()).as_secs_f64().ceil();
            assert!(ttl >= 2.0, "this machine is too slow to grant the leases in time");
            v3::put(&channel, v3::key(number), v3::grant(&channel, ttl as i64).await).await;
        });
        grants.await;
        sleep(expiry.saturating_duration_since(now())).await;
        let all_expired = async {
            while has_leased_keys(&channel).await {
                sleep(Duration::from_millis(50)).await;
            }
            expiry.elapsed().as_secs_f64()
        };
        let load = target.start(64, Op::Put).await;
        let (puts, seconds) = load.measure_during(&server, all_expired).await;
        bench.results.add_figure("Time to expire 100,000 leases (s)", &program, seconds);
        bench.results.add_figure("Put p99 meanwhile, 64 clients (ms)", &program, puts.p99_millis);
    }
}

async fn has_leased_keys(channel: &Channel) -> bool {
    let (key, range_end) = (v3::key(KEYS), v3::key(KEYS + LEASES));
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    channel.call::<RangeResponse>(v3::RANGE, &request).await.expect("a count").count > 0
}
