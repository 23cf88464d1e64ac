//! Declares sets of metrics, and creates and registers them.

use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    core::Collector,
};

/// Defines structs whose fields are declared together with their initial values, as in
/// `pub puts: IntCounter = add.counter(name, help),`. The help text documents the field.
///
/// `|add|` names the [`Adder`]. Each struct gets the constructor `register(add)`.
macro_rules! define_metrics {
    (|$add:ident| $(
        $(#[$meta:meta])*
        $visibility:vis struct $name:ident {
            $($(#[$doc:meta])* $field_visibility:vis $field:ident: $type:ty = $value:expr,)*
        }
    )*) => {$(
        $(#[$meta])*
        #[derive(Debug)]
        $visibility struct $name {
            $($(#[$doc])* $field_visibility $field: $type,)*
        }

        impl $name {
            pub(crate) fn register($add: &$crate::metrics::Adder) -> $name {
                $name { $($field: $value,)* }
            }
        }
    )*};
}
pub(crate) use define_metrics;

/// Returns etcd's buckets for disk operations: 1 ms to 8 s.
pub(super) fn disk_buckets() -> Vec<f64> {
    powers_of_two(0.001, 14)
}

pub(super) fn powers_of_two(from: f64, count: usize) -> Vec<f64> {
    prometheus::exponential_buckets(from, 2.0, count).expect("positive start, factor and count")
}

/// Creates metrics and registers them.
#[derive(Default)]
pub(crate) struct Adder(pub(crate) Registry);

impl Adder {
    pub(crate) fn metric<T: Collector + Clone + 'static>(
        &self,
        metric: prometheus::Result<T>,
    ) -> T {
        let metric = metric.expect("valid names and ascending buckets");
        self.0.register(Box::new(metric.clone())).expect("each name and label is used once");
        metric
    }

    pub(crate) fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.metric(IntCounter::new(name, help))
    }

    pub(crate) fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.metric(IntCounterVec::new(Opts::new(name, help), labels))
    }

    pub(crate) fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.metric(IntGauge::new(name, help))
    }

    pub(crate) fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.metric(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    pub(crate) fn histogram(&self, name: &str, help: &str, buckets: Vec<f64>) -> Histogram {
        self.metric(Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets)))
    }
}
