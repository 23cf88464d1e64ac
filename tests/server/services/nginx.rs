//! Long-poll loops behind nginx, whose read timeout is 5 s, during writes to other keys, a
//! compaction and the loss of the leader. `CALLBOARD_OTHER_WRITES` sets the number of those writes.

use std::{
    env,
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use super::{
    json,
    programs::{NGINX_ARGUMENTS, Program, documented, nginx_configuration},
};
use crate::support::{
    clock::{Deadline, pause, poll},
    cluster::{Cluster, SETTLE},
    http::{Client, Request, Response},
    process::free_addr,
    programs::require,
};

const CHANGES: usize = 30;
const WRITERS: u64 = 16;

/// Sends a request until it gets a response other than the errors that a failover can cause.
fn send_through_failover(client: &mut Client, request: &Request) -> Response {
    let response =
        poll(SETTLE, || client.send(request).ok().filter(|it| !matches!(it.status(), 502 | 503)));
    response.expect("the cluster recovers")
}

/// Writes a key exactly once, through any member.
fn create(members: &[SocketAddr], id: usize) {
    let request = Request::new("PUT", &format!("/kv/services/web/{id}"))
        .header("If-None-Match", "*")
        .body("10.0.0.1:80");
    let mut members = members.iter().cycle();
    let created = poll(SETTLE, || {
        let response = Client::new(*members.next()?).send(&request).ok()?;
        matches!(response.status(), 201 | 412).then_some(())
    });
    created.expect("the cluster recovers");
}

fn write_other_keys(members: &[SocketAddr], count: u64) {
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || {
                let request = Request::new("PUT", &format!("/kv/other/{writer}")).body("x");
                let mut clients: Vec<Client> = members.iter().copied().map(Client::new).collect();
                for _ in 0..count.div_ceil(WRITERS) {
                    let written = poll(SETTLE, || {
                        let is_ok = clients[0].send(&request).is_ok_and(|it| it.status() < 300);
                        clients.rotate_left(usize::from(!is_ok));
                        is_ok.then_some(())
                    });
                    written.expect("the cluster recovers");
                }
            });
        }
    });
}

/// Follows the changes by revision, and returns their keys.
fn follow_events(
    proxy: SocketAddr,
    since: &AtomicU64,
    timeouts: &AtomicU64,
    deadline: Deadline,
) -> Vec<String> {
    let (mut client, mut keys) = (Client::new(proxy), Vec::new());
    while keys.len() < CHANGES && deadline.left().is_some() {
        let target = format!(
            "/kv/services/web/?prefix&wait&timeout=1s&since={}",
            since.load(Ordering::SeqCst)
        );
        let response = send_through_failover(&mut client, &Request::new("GET", &target));
        let revision = if response.status() == 204 {
            timeouts.fetch_add(1, Ordering::SeqCst);
            response.header("Callboard-Revision").unwrap().parse().unwrap()
        } else {
            let body = json(&response);
            let events = body["events"].as_array().unwrap();
            keys.extend(events.iter().map(|event| event["key"].as_str().unwrap().to_owned()));
            body["revision"].as_u64().unwrap()
        };
        since.store(revision, Ordering::SeqCst);
    }
    keys
}

/// Follows the service by its entity tag, and returns the instance counts that it saw.
fn follow_service(proxy: SocketAddr, deadline: Deadline) -> Vec<usize> {
    let (mut client, mut counts, mut etag) = (Client::new(proxy), Vec::new(), "\"0\"".to_owned());
    while counts.last() != Some(&CHANGES) && deadline.left().is_some() {
        let request =
            Request::new("GET", "/services/web?wait&timeout=1s").header("If-None-Match", &etag);
        let response = send_through_failover(&mut client, &request);
        if response.status() != 304 {
            counts.push(json(&response)["instances"].as_array().unwrap().len());
            response.header("ETag").unwrap().clone_into(&mut etag);
        }
    }
    counts
}

#[test]
fn long_polls_through_nginx_deliver_each_change_once() {
    let Some(_) = require("nginx") else { return };
    let writes: u64 =
        env::var("CALLBOARD_OTHER_WRITES").map_or(4000, |text| text.parse().expect("a number"));
    let (mut cluster, proxy) = (Cluster::start(3, &[]), free_addr());
    let leader = cluster.leader();
    // nginx prefers the first member, so the polls are connected to the leader when it is killed.
    let members = [0, 1, 2].map(|n| cluster.member((leader + n) % 3).client_addr());
    let site = documented("proxy_pass")
        .replace("10.0.0.1:2379", &members[0].to_string())
        .replace("10.0.0.2:2379", &format!("{} backup", members[1]))
        .replace("10.0.0.3:2379", &format!("{} backup", members[2]))
        .replace("listen 8379", &format!("listen {proxy}"));
    assert!(site.contains("proxy_read_timeout 5s"));
    let configuration = nginx_configuration("master_process off;", &site);
    let mut nginx =
        Program::start("nginx", ("nginx.conf", &configuration), &NGINX_ARGUMENTS).unwrap();
    nginx.wait_listening(proxy);

    let (since, timeouts) = (AtomicU64::new(1), AtomicU64::new(0));
    let deadline = Deadline::after(Duration::from_secs(120 + writes / 100));
    let (keys, counts) = thread::scope(|scope| {
        let keys = scope.spawn(|| follow_events(proxy, &since, &timeouts, deadline));
        let counts = scope.spawn(|| follow_service(proxy, deadline));
        (0..10).for_each(|id| create(&members, id));

        // The service stays quiet for longer than nginx waits, and its last change is compacted.
        write_other_keys(&members, writes / 2);
        let has_advanced =
            || since.load(Ordering::SeqCst) > writes / 2 && timeouts.load(Ordering::SeqCst) >= 6;
        assert!(
            poll(SETTLE, || has_advanced().then_some(())).is_some(),
            "timeouts advance the revision"
        );
        let compact = Request::new("POST", "/v3/kv/compaction")
            .body(format!(r#"{{"revision":{}}}"#, since.load(Ordering::SeqCst)));
        assert_eq!(Client::new(members[0]).send(&compact).unwrap().status(), 200);

        let others = scope.spawn(|| write_other_keys(&members, writes / 2));
        for id in 10..CHANGES - 1 {
            if id == 20 {
                cluster.member(leader).kill();
            }
            create(&members, id);
            pause();
        }
        others.join().unwrap();
        create(&members, CHANGES - 1);
        (keys.join().unwrap(), counts.join().unwrap())
    });
    assert_eq!(keys, (0..CHANGES).map(|id| format!("/services/web/{id}")).collect::<Vec<_>>());
    assert!(counts.is_sorted_by(|a, b| a < b) && counts.last() == Some(&CHANGES), "{counts:?}");
}
