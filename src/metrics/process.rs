//! Process metrics, with the same names and meanings as in etcd and other programs.

use std::time::UNIX_EPOCH;

use callboard_common::{metric_names, platform};
use prometheus::{
    Counter, IntGauge,
    core::{Collector, Desc},
    proto::MetricFamily,
};
use rustix::process::{Resource, getrlimit};

/// Reads the process metrics on each scrape. One that cannot be read keeps its last value.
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
                metric_names::PROCESS_CPU_SECONDS_TOTAL,
                "Total user and system CPU time, in seconds.",
            )?,
            open_files: gauge(metric_names::PROCESS_OPEN_FDS, "Open file descriptors.")?,
            open_files_max: gauge(
                metric_names::PROCESS_MAX_FDS,
                "Maximum number of open file descriptors.",
            )?,
            virtual_memory: gauge("process_virtual_memory_bytes", "Virtual memory in bytes.")?,
            resident_memory: gauge(
                metric_names::PROCESS_RESIDENT_MEMORY_BYTES,
                "Resident memory in bytes.",
            )?,
            start_time: gauge(
                metric_names::PROCESS_START_TIME_SECONDS,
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
        if let Some(count) = platform::open_file_count() {
            self.open_files.set(count as i64);
        }
        let limit = getrlimit(Resource::Nofile).current;
        self.open_files_max.set(limit.map_or(i64::MAX, |limit| limit as i64));
        let Some(usage) = platform::process_usage() else { return };
        self.cpu_seconds.inc_by((usage.cpu_seconds - self.cpu_seconds.get()).max(0.0));
        self.virtual_memory.set(usage.virtual_bytes as i64);
        self.resident_memory.set(usage.resident_bytes as i64);
        self.threads.set(usage.threads as i64);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_metrics_have_plausible_values() {
        let collector = ProcessCollector::new().unwrap();
        let families = collector.collect();
        assert_eq!(families.len(), collector.desc().len());
        for gauge in collector.metrics().iter().skip(1).flat_map(|metric| metric.collect()) {
            let value = gauge.get_metric()[0].get_gauge().get_value();
            let needs_usage = gauge.name().ends_with("_bytes") || gauge.name() == "process_threads";
            let is_known = !(needs_usage && platform::IS_PORTABLE);
            assert_eq!(value > 0.0, is_known, "{}: {value}", gauge.name());
        }
    }
}
