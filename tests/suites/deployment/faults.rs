//! Injects each kind of fault, and removes its cause again.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt as _,
    sync::atomic::Ordering,
    thread,
    time::Duration,
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::Signal;
use test_support::{certs, clock::Deadline, http::Request};

use crate::{
    deployment::{
        Deployment,
        Effect::{Degraded, Down},
        hold,
    },
    history, locks,
    members::{self, ALL, ROOT_TLS, get_json, send},
    sandbox::{Daemon, HOSTS, drop_packets, freeze_host, restore_packets, sh, try_sh},
    schedule::{Fault, Step},
    timeline::{ensure, expect, fail, note, sleep},
    watchers,
};

pub fn inject(deployment: &mut Deployment, step: Step) {
    let order = ALL.map(|offset| (deployment.leader + step.target + offset) % 3);
    let [member, second, third] = order;
    let (name, length) = (HOSTS[member], Duration::from_secs(step.seconds));
    note(format!("the leader is {}, and the target is {name}", HOSTS[deployment.leader]));
    let daemons = &mut deployment.members.daemons;
    let hold =
        |length, affected: &[usize], effect| hold(length, affected, effect, step.fault.causes());
    let affected = match step.fault {
        Fault::KillQuorum | Fault::LateVolume => &order[..2],
        Fault::KillAll | Fault::SlowDisks | Fault::FullDisks | Fault::PartitionAll => &order,
        _ => &order[..1],
    };
    match step.fault {
        Fault::Kill | Fault::KillQuorum | Fault::KillAll | Fault::Wipe => {
            for &member in affected {
                daemons[member].process.kill();
            }
            if step.fault == Fault::Wipe {
                wipe(member);
            }
            hold(length, affected, Down);
            for &member in affected {
                daemons[member].restart();
            }
        }
        Fault::KillClients => deployment.services.kill_instances(|| deployment.locks.kill_holder()),
        // With a quorum, the empty member would be replaced, and its old volume would be useless.
        Fault::LateVolume => {
            for &member in affected {
                daemons[member].process.kill();
            }
            sh(&format!("umount --lazy data/{name}"));
            daemons[member].restart();
            hold(length, affected, Down);
            sh(&format!("mount --bind volumes/{name} data/{name}"));
            members::wait_ready(member);
            daemons[second].restart();
            expect_same_members(deployment);
        }
        Fault::FlipBit => flip_bit(&mut daemons[member], step.seconds),
        // The clone has the member's configuration and certificates, but no data.
        Fault::Clone => {
            members::configure(member, 3, "");
            sh("ln -sf callboard bin/n4");
            let mut clone = Daemon::start("clone", &members::serve_script(3));
            daemons[member].process.kill();
            hold(length, affected, Down);
            daemons[member].restart();
            expect_same_members(deployment);
            clone.process.kill();
            wipe(3);
        }
        // Consumers that depend on one member keep their last result for a while. Only instances that
        // come and go show that they still get answers.
        Fault::StopInTurn => {
            for member in order {
                deployment.members.terminate(member);
                let deadline = Deadline::after(length);
                hold(length * 2 / 3, &[member], Down);
                deployment.services.kill_instances(|| {});
                sleep(deadline.left().unwrap_or_default());
                deployment.members.daemons[member].restart();
                members::wait_ready(member);
            }
        }
        Fault::Upgrade | Fault::RollingRestart | Fault::RollingReplacement => {
            for member in order {
                deployment.members.terminate(member);
                sh(&format!("ln -sf callboard bin/{}", HOSTS[member]));
                if step.fault == Fault::RollingReplacement {
                    wipe(member);
                }
                deployment.members.daemons[member].restart();
                // Supervisors wait for one signal or the other, so each must be enough.
                expect("a restarted member becomes ready", || {
                    members::readiness(member)
                        .or_else(|_| members::probe(member, "/health").map(drop))
                });
                if let Err(error) = history::try_mark(member)
                    && step.overlap.is_none()
                {
                    fail("a ready member accepts writes", format!("{}: {error}", HOSTS[member]));
                }
            }
        }
        Fault::Freeze => {
            locks::pass_to(member);
            freeze_host(member, || hold(length, affected, Down));
        }
        Fault::Isolate
        | Fault::Partition
        | Fault::PartitionAll
        | Fault::DropOutbound
        | Fault::DropInbound
        | Fault::CutLink => {
            locks::pass_to(member);
            let [member, second, third] = [member, second, third].map(Some);
            let links = match step.fault {
                Fault::Isolate => vec![(member, second), (member, third), (member, None)],
                Fault::PartitionAll => vec![(member, second), (member, third), (second, third)],
                Fault::CutLink => vec![(member, second)],
                _ => vec![(member, second), (member, third)],
            };
            let outbound = links.iter().copied().filter(|_| step.fault != Fault::DropInbound);
            let inbound = links.iter().map(|&(one, other)| (other, one));
            let inbound = inbound.filter(|_| step.fault != Fault::DropOutbound);
            let links: Vec<_> = outbound.chain(inbound).collect();
            for &(from, to) in &links {
                drop_packets(from, to);
            }
            if step.fault == Fault::CutLink {
                // Whichever end of the link is not the leader may be unable to serve.
                history::mark(order[2]);
                sleep(length);
            } else {
                hold(length, affected, Down);
            }
            for (from, to) in links {
                restore_packets(from, to);
            }
        }
        Fault::SlowDisk | Fault::SlowDisks | Fault::StalledDisk => {
            let delay = if step.fault == Fault::StalledDisk { "600s" } else { "600ms" };
            let delay_syncs = |&member: &usize| {
                let script = format!(
                    "exec strace -f -o /dev/null -e trace=fsync,fdatasync \
                     -e inject=fsync,fdatasync:delay_enter={delay} -p {}",
                    daemons[member].process.pid()
                );
                Daemon::start("strace", &script)
            };
            let mut tracers: Vec<Daemon> = affected.iter().map(delay_syncs).collect();
            match step.fault {
                Fault::StalledDisk => hold(length, affected, Down),
                // A member that falls behind needs a snapshot, which takes minutes on such a disk.
                _ if step.overlap.is_some() => hold(length, &ALL, Degraded),
                Fault::SlowDisk => hold(length, affected, Degraded),
                _ => hold(length, &[], Degraded),
            }
            for tracer in &mut tracers {
                assert_eq!(tracer.process.exited(), None, "{}", tracer.last_log_line());
                tracer.process.kill();
            }
        }
        Fault::FullDisk | Fault::FullDisks => {
            let are_all_full = step.fault == Fault::FullDisks;
            history::ARE_DISKS_FULL.store(are_all_full, Ordering::Relaxed);
            fill_disks(affected);
            hold(length, affected, if are_all_full { Degraded } else { Down });
            sh("rm volumes/*/filler");
            history::ARE_DISKS_FULL.store(false, Ordering::Relaxed);
            delete_and_compact("/padding", second);
        }
        Fault::ListBurst => {
            load_keys(member, step.seconds);
            list_concurrently(member);
        }
        Fault::LargeDelete => {
            load_keys(member, step.seconds);
            delete_and_compact("/bulk/", member);
        }
        Fault::RotateCertificates => {
            let presented = |member| {
                let stream = certs::connect(&ROOT_TLS, members::address(member, 2379)).unwrap();
                stream.conn.peer_certificates().unwrap()[0].clone()
            };
            members::issue_certificates();
            for member in ALL {
                let pem = fs::read_to_string(format!("clients/member-{}.crt", HOSTS[member]));
                let pem: String = pem.unwrap().lines().collect();
                expect("members present their new certificates", || {
                    ensure(pem.contains(&BASE64_STANDARD.encode(presented(member))), HOSTS[member])
                });
            }
        }
        Fault::Reload => {
            let size = 5000 + step.seconds;
            for member in ALL {
                members::configure(member, member, &format!("store = {size}"));
                daemons[member].process.signal(Signal::HUP);
                expect("members reload their configuration", || {
                    let metrics = members::probe(member, "/metrics")?;
                    let mut lines = metrics.lines().filter(|it| it.contains("mailbox_capacity"));
                    ensure(lines.any(|line| line.ends_with(&format!(" {size}"))), HOSTS[member])
                });
            }
        }
    }
}

fn wipe(host: usize) {
    sh(&format!("rm -rf volumes/{}/*", HOSTS[host]));
}

fn expect_same_members(deployment: &Deployment) {
    let (ids, _) = members::wait_for_voters();
    if ids != deployment.ids {
        fail("no member that has its data is replaced", format!("{:?} to {ids:?}", deployment.ids));
    }
}

/// Corrupts the WAL of a stopped member, which must then rejoin. A member does that only once a
/// day, so the next time this corrupts the snapshot of the running member, which must repair it.
fn flip_bit(member: &mut Daemon, bit: u64) {
    let directory = format!("volumes/{}/member", member.name);
    let newest = |kind| sh(&format!("ls {directory}/{kind}/*.{kind} | tail -1")).trim().to_owned();
    let flip = |path: &str| {
        note(format!("flipping a bit in {path}"));
        let (file, mut byte) = (OpenOptions::new().read(true).write(true).open(path).unwrap(), [0]);
        file.read_exact_at(&mut byte, 100).unwrap();
        file.write_all_at(&[byte[0] ^ (1 << (bit % 8))], 100).unwrap();
        file.sync_all().unwrap();
    };
    if fs::exists(format!("{directory}/wal/corrupt")).unwrap() {
        let path = newest("snap");
        flip(&path);
        let checksum = || try_sh(&format!("cksum {}", newest("snap")));
        let corrupt = checksum();
        expect("a corrupt snapshot is repaired", || ensure(checksum() != corrupt, &path));
        member.process.kill();
    } else {
        member.process.kill();
        flip(&newest("wal"));
    }
    member.restart();
}

/// Takes all free space on these members' volumes, and writes until they have used up their WAL.
fn fill_disks(affected: &[usize]) {
    let request = Request::new("PUT", "/kv/padding").body(vec![b'x'; 256 << 10]);
    let mut clients = ALL.map(|member| members::client(member).timeout(Duration::from_secs(2)));
    expect("a full disk is noticed", || {
        // This also takes the space that a member has freed since the last attempt.
        for &member in affected {
            sh(&format!("fallocate -l 4G volumes/{}/filler 2> /dev/null || :", HOSTS[member]));
        }
        // Several writes, because the probe of a member that is behind takes seconds.
        if (0..8).any(|_| send(&mut clients[0], &request, &[]).is_err()) {
            clients.rotate_left(1);
        }
        // Once a quorum is full, the last member gets nothing more to write.
        let unready =
            affected.iter().filter(|&&member| members::readiness(member).is_err()).count();
        ensure(unready >= affected.len().min(2), "the member is still ready")?;
        // A second fault can make a member unready too.
        let mut metrics = affected.iter().flat_map(|&member| members::probe(member, "/metrics"));
        ensure(metrics.any(|it| it.contains("\ncallboard_disk_full 1")), "no disk is full yet")
    });
}

/// Writes 2000 keys of 1 KiB for each unit of `scale`, unless they are left from an earlier fault.
fn load_keys(member: usize, scale: u64) {
    let mut client = members::client(member).timeout(Duration::from_secs(30));
    let value = BASE64_STANDARD.encode([b'x'; 1024]);
    if get_json(&mut client, "/kv/bulk/?prefix&limit=1").is_ok_and(|it| it["next"].is_string()) {
        return;
    }
    for batch in 0..20 * scale {
        let puts = (0..100).map(|n| {
            let key = BASE64_STANDARD.encode(format!("/bulk/{batch}/{n}"));
            format!(r#"{{"request_put":{{"key":"{key}","value":"{value}"}}}}"#)
        });
        let body = format!(r#"{{"success":[{}]}}"#, puts.collect::<Vec<_>>().join(","));
        let request = Request::new("POST", "/v3/kv/txn").body(body);
        expect("writes succeed", || send(&mut client, &request, &[]));
    }
}

/// Sends more concurrent lists than `max-requests-large` lets run. All of them must succeed.
fn list_concurrently(member: usize) {
    let mut clients: Vec<_> =
        (0..150).map(|_| members::client(member).timeout(Duration::from_secs(90))).collect();
    // Connecting first makes the lists arrive together.
    for client in &mut clients {
        _ = client.get("/version");
    }
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| {
                if let Err(error) = send(client, &Request::new("GET", "/kv/bulk/?prefix"), &[]) {
                    fail("a burst of lists is served", error);
                }
            });
        }
    });
}

/// Frees space as docs/troubleshooting.md describes, once the watchers have caught up.
fn delete_and_compact(prefix: &str, member: usize) {
    expect("writes succeed", || try_sh(&format!("callboard del --prefix {prefix}")));
    let marker = history::mark(member);
    watchers::expect_to_see(&marker);
    if let Err(error) = try_sh(&format!("callboard compact {}", marker.revision)) {
        note(format!("  compaction: {error}"));
    }
}
