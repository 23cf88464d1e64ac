//! Process metrics from `/proc`, with the same names and meanings as in etcd and other programs.

use std::{fs, time::UNIX_EPOCH};

use prometheus::{
    Counter, IntGauge,
    core::{Collector, Desc},
    proto::MetricFamily,
};
use rustix::{
    param::{clock_ticks_per_second, page_size},
    process::{Resource, getrlimit},
};

/// Reads the process metrics on each scrape. A metric missing from `/proc` keeps its last value.
#[derive(Clone, Debug)]
pub struct ProcessCollector {
    cpu_seconds: Counter,
    open_files: IntGauge,
    open_files_max: IntGauge,
    virtual_memory: IntGauge,
    resident_memory: IntGauge,
    start_time: IntGauge,
    threads: IntGauge,
}

impl ProcessCollector {
    pub fn new() -> prometheus::Result<ProcessCollector> {
        let gauge = |name, help| IntGauge::new(name, help);
        let collector = ProcessCollector {
            cpu_seconds: Counter::new(
                "process_cpu_seconds_total",
                "Total user and system CPU time, in seconds.",
            )?,
            open_files: gauge("process_open_fds", "Open file descriptors.")?,
            open_files_max: gauge("process_max_fds", "Maximum number of open file descriptors.")?,
            virtual_memory: gauge("process_virtual_memory_bytes", "Virtual memory in bytes.")?,
            resident_memory: gauge("process_resident_memory_bytes", "Resident memory in bytes.")?,
            start_time: gauge(
                "process_start_time_seconds",
                "Start time of the process, in seconds since the Unix epoch.",
            )?,
            threads: gauge("process_threads", "Number of threads.")?,
        };
        // The kernel's start time would hide the restart of a process that replaces itself.
        collector.start_time.set(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64);
        Ok(collector)
    }

    fn metrics(&self) -> [&dyn Collector; 7] {
        [
            &self.cpu_seconds,
            &self.open_files,
            &self.open_files_max,
            &self.virtual_memory,
            &self.resident_memory,
            &self.start_time,
            &self.threads,
        ]
    }

    fn update(&self) {
        if let Ok(open) = fs::read_dir("/proc/self/fd") {
            self.open_files.set(open.count().saturating_sub(1) as i64); // exclude the listing's fd
        }
        let limit = getrlimit(Resource::Nofile).current;
        self.open_files_max.set(limit.map_or(i64::MAX, |limit| limit as i64));
        let Some(stat) =
            fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(Stat::parse)
        else {
            return;
        };
        let ticks = clock_ticks_per_second();
        let cpu_seconds = stat.cpu_ticks as f64 / ticks as f64;
        self.cpu_seconds.inc_by((cpu_seconds - self.cpu_seconds.get()).max(0.0));
        self.virtual_memory.set(stat.virtual_bytes as i64);
        self.resident_memory.set((stat.resident_pages * page_size() as u64) as i64);
        self.threads.set(stat.threads as i64);
    }
}

impl Collector for ProcessCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.metrics().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.update();
        self.metrics().into_iter().flat_map(Collector::collect).collect()
    }
}

/// The relevant fields of `/proc/self/stat`.
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    cpu_ticks: u64,
    threads: u64,
    virtual_bytes: u64,
    resident_pages: u64,
}

impl Stat {
    fn parse(text: &str) -> Option<Stat> {
        // The second field is the process name in parentheses, and may contain spaces.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Stat {
            cpu_ticks: field(14)? + field(15)?,
            threads: field(20)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_the_process_is_parsed() {
        let text = "7 (a) b) S 1 7 7 0 -1 4194560 9 8 7 6 250 50 2 1 20 0 12 0 3000 8192000 200 18446744073709551615";
        let stat =
            Stat { cpu_ticks: 300, threads: 12, virtual_bytes: 8_192_000, resident_pages: 200 };
        assert_eq!(Stat::parse(text), Some(stat));
        assert_eq!(Stat::parse("7 (a) S 1"), None);
    }

    #[test]
    fn all_metrics_have_plausible_values() {
        let collector = ProcessCollector::new().unwrap();
        let families = collector.collect();
        assert_eq!(families.len(), collector.desc().len());
        for gauge in collector.metrics().iter().skip(1).flat_map(|metric| metric.collect()) {
            let value = gauge.get_metric()[0].get_gauge().get_value();
            assert!(value > 0.0, "{}: {value}", gauge.name());
        }
    }
}
