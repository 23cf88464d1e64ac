//! Checks the memory, file descriptors and disk space that the long-running processes use.

use std::{collections::BTreeMap, fs, time::Duration};

use crate::{
    members::{MEMORY_BYTES_MAX, SEGMENT_BYTES},
    sandbox::{Daemon, HOSTS, ip, read, sh},
    timeline::{self, fail, note},
};

/// Shorter series are dominated by warm-up and by the faults that they happen to contain.
const GROWTH_PERIOD_MIN: Duration = Duration::from_secs(30 * 60);

/// The variation in a resource that is not growth.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Noise {
    /// By how much the lowest use may rise.
    rise: u64,
    /// The percentage of samples that may be below the usual lowest use.
    dips_percent: usize,
}

const MEMORY: Noise = Noise { rise: 8 << 20, dips_percent: 0 };
/// A wiped volume is empty, and then fills with the snapshots and the log that a member retains.
const DISK: Noise = Noise { rise: 8 * SEGMENT_BYTES, dips_percent: 0 };
/// A sample right after a partition lacks the connections that have yet to be reopened.
const DESCRIPTORS: Noise = Noise { rise: 5, dips_percent: 5 };

impl Noise {
    fn lowest(self, samples: impl Iterator<Item = u64>) -> u64 {
        let mut samples: Vec<u64> = samples.collect();
        samples.sort_unstable();
        samples[samples.len() * self.dips_percent / 100]
    }
}

/// Samples, each with its time, by resource.
#[derive(Default)]
pub struct Resources(BTreeMap<(String, Noise), Vec<(Duration, u64)>>);

impl Resources {
    /// Samples a process between two faults, and checks its peak memory.
    pub fn sample(&mut self, daemon: &Daemon) {
        let (name, pid) = (&daemon.name, daemon.process.pid());
        // HAProxy is not under test, and 2.6 accumulates connections after outages.
        if name == "haproxy" {
            return;
        }
        let status = read(&format!("/proc/{pid}/status"));
        let bytes = |field| {
            let value = status.lines().find_map(|line| line.strip_prefix(field))?;
            Some(value.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10)
        };
        let (Some(peak), Some(memory)) = (bytes("VmHWM:"), bytes("RssAnon:")) else { return };
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        let host = HOSTS.iter().position(|host| host == name);
        let descriptors = descriptors.saturating_sub(host.map_or(0, dns_connections_to));
        let mut add = |resource, noise, value| {
            self.0.entry((resource, noise)).or_default().push((timeline::elapsed(), value));
        };
        add(format!("memory of {name} ({pid})"), MEMORY, memory);
        add(format!("descriptors of {name} ({pid})"), DESCRIPTORS, descriptors as u64);
        if host.is_some() {
            let volume = rustix::fs::statvfs(format!("volumes/{name}")).unwrap();
            let used = (volume.f_blocks - volume.f_bfree) * volume.f_frsize;
            add(format!("disk of {name}"), DISK, used);
            if peak > MEMORY_BYTES_MAX {
                fail("memory stays under the bound", format!("{name} has used {peak} bytes"));
            }
            let [peak, memory, used] = [peak, memory, used].map(|bytes| bytes >> 20);
            note(format!(
                "  {name}: {memory} MiB (peak {peak}), {descriptors} descriptors, {used} MiB on disk"
            ));
        }
    }

    /// Compares the lowest use in the last third of each long series with that in the middle third.
    /// The first is left for warm-up.
    pub fn check_growth(&self) {
        for ((resource, noise), samples) in &self.0 {
            if samples[samples.len() - 1].0.saturating_sub(samples[0].0) >= GROWTH_PERIOD_MIN {
                let thirds = samples.chunks(samples.len().div_ceil(3));
                let lowest: Vec<u64> =
                    thirds.map(|third| noise.lowest(third.iter().map(|it| it.1))).collect();
                note(format!("{resource}: {lowest:?}"));
                if lowest[2] > lowest[1] + noise.rise {
                    fail(&format!("the {resource} does not grow"), format!("{lowest:?}"));
                }
            }
        }
    }
}

/// Counts the DNS connections that HAProxy keeps open to a member.
fn dns_connections_to(host: usize) -> usize {
    sh(&format!("ss --no-header --tcp --numeric state established dst {}:8600", ip(host)))
        .lines()
        .count()
}

#[test]
fn a_dip_is_ignored_only_for_descriptors() {
    let samples = || [44; 99].into_iter().chain([34]);
    assert_eq!([DESCRIPTORS, MEMORY, DISK].map(|noise| noise.lowest(samples())), [44, 34, 34]);
}
