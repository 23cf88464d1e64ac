//! Three jobs that compete for one lock. Each uses only one member, so that a fault of that member
//! cuts it off. A job keeps the lock until the test ends it, so that it is held during each fault.

use std::fs;

use crate::{
    members::{ALL, AS_APP},
    sandbox::{Daemon, ip, read, try_sh},
    timeline::{ensure, expect, fail},
};

/// The job. The kernel's file lock shows whether another one is still running.
const JOB: &str = r#"exec 9> job.lock
flock --nonblock 9 || echo "$1 got $ETCD_LOCK_REV while another job was running" >> overlaps
echo "$ETCD_LOCK_REV $1 $$" >> holders
exec sleep infinity
"#;

pub struct Locks {
    contenders: [Daemon; 3],
}

/// One acquisition of the lock.
struct Holder {
    revision: u64,
    contender: usize,
    pid: u64,
}

fn holders() -> Vec<Holder> {
    let parse = |line: &str| {
        let fields: Vec<u64> = line.split(' ').map(|field| field.parse().unwrap()).collect();
        Holder { revision: fields[0], contender: fields[1] as usize, pid: fields[2] }
    };
    read("holders").lines().map(parse).collect()
}

/// Waits until a job is running, other than those of the first `count` acquisitions.
fn expect_holder(check: &str, count: usize) -> Option<Holder> {
    expect(check, || {
        let holder = holders().into_iter().skip(count).next_back().ok_or("no new holder")?;
        ensure(read(&format!("/proc/{}/comm", holder.pid)) == "sleep\n", "no job is running")?;
        Ok(holder)
    })
}

impl Locks {
    pub fn start() -> Locks {
        fs::write("job", JOB).unwrap();
        let contenders = ALL.map(|member| {
            let script = format!(
                "{AS_APP} ETCDCTL_ENDPOINTS=https://{}:2379
                while :; do callboard lock --ttl 5 /locks/job -- sh job {member}; sleep 1; done",
                ip(member)
            );
            Daemon::start(&format!("lock{}", member + 1), &script)
        });
        Locks { contenders }
    }

    /// Kills the holder together with its job, and waits until another contender has the lock.
    pub fn kill_holder(&mut self) {
        let Some(holder) = expect_holder("the lock is acquired", 0) else { return };
        let (count, contender) = (holders().len(), &mut self.contenders[holder.contender]);
        contender.process.kill();
        expect_holder("a dead holder's lock is released", count);
        contender.restart();
    }
}

/// Ends the current job unless its contender is to keep the lock. Returns whether it has.
fn pass_on(keeper: Option<usize>) -> bool {
    let holder = expect_holder("the lock is acquired", 0);
    let Some(holder) = holder.filter(|holder| Some(holder.contender) != keeper) else {
        return false;
    };
    let count = holders().len();
    if try_sh(&format!("kill {}", holder.pid)).is_ok() {
        expect_holder("the lock passes on", count);
    }
    true
}

/// Ends jobs until the contender that uses this member holds the lock.
pub fn pass_to(member: usize) {
    expect("every contender gets the lock", || ensure(!pass_on(Some(member)), member));
}

/// Checks that the lock passes on, and that all acquisitions so far were exclusive.
pub fn check() {
    pass_on(None);
    if let Ok(overlaps) = fs::read_to_string("overlaps") {
        fail("a lock never has two holders", overlaps.trim());
        fs::remove_file("overlaps").unwrap();
    }
    if !holders().is_sorted_by(|one, next| one.revision < next.revision) {
        fail("fencing tokens increase", "see the file holders");
    }
}
