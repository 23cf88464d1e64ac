//! `/v2/stats/self`, `/v2/stats/leader` and `/v2/stats/store`.

use std::{sync::atomic::Ordering, time::Duration};

use actix_web::{http::StatusCode, web::ServiceConfig};

use crate::{
    clock::wall_clock,
    http::{
        json,
        response::{self, ApiResponse},
        routing::{Api, get_only},
    },
    published::RoundTrips,
    storage::v2_tree::stats::{OutcomeCounter, V2Stats},
    types::{MemberId, UnixNanos},
};

pub fn routes(config: &mut ServiceConfig) {
    config
        .service(get_only("/v2/stats/self", own_stats))
        .service(get_only("/v2/stats/leader", leader))
        .service(get_only("/v2/stats/store", store));
}

/// The append counters count peer messages. The per-second rates are omitted, as
/// etcd does for a member without traffic.
async fn own_stats(api: Api) -> ApiResponse {
    let published = &api.published;
    let leader = published.raft.leader();
    let since = published.raft.leader_since.load(Ordering::Acquire);
    let mut body = br#"{"name":"#.to_vec();
    json::push_string(&mut body, published.identity.name.as_bytes());
    let state = if published.is_leader() { "StateLeader" } else { "StateFollower" };
    let id = published.identity.member_id;
    body.extend_from_slice(format!(r#","id":"{id:x}","state":"{state}","startTime":""#).as_bytes());
    json::push_time(&mut body, api.monitoring.start_time);
    body.extend_from_slice(br#"","leaderInfo":{"leader":""#);
    match leader {
        Some(leader) => {
            body.extend_from_slice(format!(r#"{leader:x}","uptime":""#).as_bytes());
            json::push_duration(&mut body, wall_clock().0.saturating_sub(since));
            body.extend_from_slice(br#"","startTime":""#);
            json::push_time(&mut body, UnixNanos(since));
        }
        None => body.extend_from_slice(br#"","uptime":"0s","startTime":"0001-01-01T00:00:00Z"#),
    }
    let received = published.raft.appends_received.load(Ordering::Relaxed);
    let sent = published.raft.appends_sent.load(Ordering::Relaxed);
    let appends =
        format!(r#""}},"recvAppendRequestCnt":{received},"sendAppendRequestCnt":{sent}}}"#);
    body.extend_from_slice(appends.as_bytes());
    response::json(StatusCode::OK, body)
}

/// Only the leader knows its followers.
async fn leader(api: Api) -> ApiResponse {
    if !api.published.is_leader() {
        return response::message(StatusCode::FORBIDDEN, b"not current leader");
    }
    let peers = api.published.peers.load();
    let followers = peers.iter().map(|(id, peer)| {
        (format!("{id:x}"), peer.round_trips(), peer.sent_failures.load(Ordering::Relaxed))
    });
    let id = api.published.identity.member_id;
    response::json(StatusCode::OK, followers_json(id, followers.collect()))
}

/// Encodes a leader's followers: ID, round trips and failures.
fn followers_json(leader: MemberId, mut followers: Vec<(String, RoundTrips, u64)>) -> String {
    followers.sort_by(|a, b| a.0.cmp(&b.0)); // as strings, like etcd's map keys
    let follower = |(id, trips, failures): (String, RoundTrips, u64)| {
        let millis = |time: Duration| time.as_nanos() as f64 / 1e6;
        let count = trips.count.max(1) as f64;
        let average = trips.sum / count;
        let deviation = (trips.sum_of_squares / count - average * average).max(0.0).sqrt();
        // As in etcd, the minimum is the largest possible value if there are no samples.
        let minimum = if trips.count == 0 { i64::MAX as f64 } else { millis(trips.min) };
        format!(
            concat!(
                r#""{}":{{"latency":{{"current":{},"average":{},"standardDeviation":{},"#,
                r#""minimum":{},"maximum":{}}},"counts":{{"fail":{},"success":{}}}}}"#,
            ),
            id,
            millis(trips.current),
            average * 1e3,
            deviation * 1e3,
            minimum,
            millis(trips.max),
            failures,
            trips.count,
        )
    };
    let followers: Vec<String> = followers.into_iter().map(follower).collect();
    format!(r#"{{"leader":"{leader:x}","followers":{{{}}}}}"#, followers.join(","))
}

async fn store(api: Api) -> ApiResponse {
    response::json(StatusCode::OK, counters(&api.monitoring.v2_stats))
}

fn counters(stats: &V2Stats) -> Vec<u8> {
    let mut body = Vec::with_capacity(320);
    let tallies: [(&str, &OutcomeCounter); 7] = [
        ("gets", &stats.gets),
        ("sets", &stats.sets),
        ("delete", &stats.deletes),
        ("update", &stats.updates),
        ("create", &stats.creates),
        ("compareAndSwap", &stats.compare_and_swaps),
        ("compareAndDelete", &stats.compare_and_deletes),
    ];
    for (name, tally) in tallies {
        push_member(&mut body, &format!("{name}Success"), tally.success.load(Ordering::Relaxed));
        push_member(&mut body, &format!("{name}Fail"), tally.fail.load(Ordering::Relaxed));
    }
    push_member(&mut body, "expireCount", stats.expires.load(Ordering::Relaxed));
    push_member(&mut body, "watchers", stats.watchers.load(Ordering::Relaxed));
    body[0] = b'{';
    body.push(b'}');
    body
}

fn push_member(body: &mut Vec<u8>, name: &str, number: u64) {
    body.extend_from_slice(format!(",\"{name}\":{number}").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::published::PeerStatus;

    #[test]
    fn follower_latencies_are_in_milliseconds() {
        assert_eq!(followers_json(MemberId(10), Vec::new()), r#"{"leader":"a","followers":{}}"#);
        let peer = PeerStatus::default();
        peer.record_round_trip(Duration::from_secs(3));
        peer.record_round_trip(Duration::from_secs(1));
        let followers = vec![
            ("b".to_owned(), RoundTrips::default(), 7),
            ("1f".to_owned(), peer.round_trips(), 0),
        ];
        let expected = concat!(
            r#"{"leader":"a","followers":{"#,
            r#""1f":{"latency":{"current":1000,"average":2000,"standardDeviation":1000,"minimum":1000,"#,
            r#""maximum":3000},"counts":{"fail":0,"success":2}},"#,
            r#""b":{"latency":{"current":0,"average":0,"standardDeviation":0,"#,
            r#""minimum":9223372036854776000,"maximum":0},"counts":{"fail":7,"success":0}}}}"#,
        );
        assert_eq!(followers_json(MemberId(10), followers), expected);
    }

    #[test]
    fn json_fields_are_in_etcds_order() {
        let stats = V2Stats::default();
        stats.gets.count(true);
        stats.deletes.count(false);
        stats.watchers.store(3, Ordering::Relaxed);
        let expected = concat!(
            r#"{"getsSuccess":1,"getsFail":0,"setsSuccess":0,"setsFail":0,"deleteSuccess":0,"#,
            r#""deleteFail":1,"updateSuccess":0,"updateFail":0,"createSuccess":0,"createFail":0,"#,
            r#""compareAndSwapSuccess":0,"compareAndSwapFail":0,"compareAndDeleteSuccess":0,"#,
            r#""compareAndDeleteFail":0,"expireCount":0,"watchers":3}"#,
        );
        assert_eq!(String::from_utf8(counters(&stats)).expect("JSON is text"), expected);
    }
}
