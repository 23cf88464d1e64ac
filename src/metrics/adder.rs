//! Helpers that create and register metrics.

use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    core::Collector,
};

/// Returns etcd's buckets for disk operations: 1 ms to 8 s.
pub(super) fn disk_buckets() -> Vec<f64> {
    powers_of_two(0.001, 14)
}

pub(super) fn powers_of_two(from: f64, count: usize) -> Vec<f64> {
    prometheus::exponential_buckets(from, 2.0, count).expect("positive start, factor and count")
}

/// Creates metrics and registers them.
pub(super) struct Adder<'a>(pub(super) &'a Registry);

impl Adder<'_> {
    pub(super) fn collector(&self, collector: Box<dyn Collector>) {
        self.0.register(collector).expect("each name and label is used once");
    }

    pub(super) fn counter(&self, opts: Opts) -> IntCounter {
        let counter = IntCounter::with_opts(opts).expect("a valid name");
        self.collector(Box::new(counter.clone()));
        counter
    }

    pub(super) fn counters(&self, opts: Opts, label: &str) -> IntCounterVec {
        let counters = IntCounterVec::new(opts, &[label]).expect("a valid name and label");
        self.collector(Box::new(counters.clone()));
        counters
    }

    pub(super) fn gauge(&self, name: &str, help: &str) -> IntGauge {
        let gauge = IntGauge::new(name, help).expect("a valid name");
        self.collector(Box::new(gauge.clone()));
        gauge
    }

    pub(super) fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        let gauges = IntGaugeVec::new(Opts::new(name, help), labels).expect("valid names");
        self.collector(Box::new(gauges.clone()));
        gauges
    }

    pub(super) fn histogram(&self, name: &str, help: &str, buckets: Vec<f64>) -> Histogram {
        self.histogram_with(HistogramOpts::new(name, help).buckets(buckets))
    }

    pub(super) fn histogram_with(&self, opts: HistogramOpts) -> Histogram {
        let histogram = Histogram::with_opts(opts).expect("a valid name and ascending buckets");
        self.collector(Box::new(histogram.clone()));
        histogram
    }

    pub(super) fn disk_histogram(&self, name: &str, help: &str) -> Histogram {
        self.histogram(name, help, disk_buckets())
    }
}
