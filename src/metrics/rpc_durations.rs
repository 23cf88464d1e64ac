//! The latency histograms that etcd 3.7 has for requests and watch streams.

use std::{sync::OnceLock, time::Duration};

use prometheus::{Histogram, HistogramOpts, HistogramVec};

use super::adder::{Adder, define_metrics, disk_buckets};

/// The number of request types that can have a histogram.
const TYPES_MAX: usize = 64;

define_metrics! {
    |add|

    /// The durations of v3 requests, and of the work of watch streams.
    pub struct RpcDurations {
        requests: HistogramVec = requests(add),
        /// The histograms of `requests` by type and success, which avoids hashing the labels.
        by_type: [[OnceLock<Histogram>; 2]; TYPES_MAX] = std::array::from_fn(|_| Default::default()),
        pub watch_events: Histogram = watch(add, "watch_stream_duration",
            "Time to send a revision to a watch stream."),
        pub watch_event: Histogram = watch(add, "watch_stream_duration_per_event",
            "Time to send a revision to a watch stream, per watch that gets it."),
        pub watch_control: Histogram = watch(add, "control_stream_duration",
            "Time to create or cancel a watch."),
        pub watch_progress: Histogram = watch(add, "progress_duration",
            "Time to send progress notifications."),
    }
}

fn requests(add: &Adder) -> HistogramVec {
    let help = "Latency of v3 requests, by type.";
    let opts = HistogramOpts::new("etcd_server_request_duration_seconds", help);
    let requests =
        add.metric(HistogramVec::new(opts.buckets(disk_buckets()), &["type", "success"]));
    // A vector without a histogram is not exported.
    requests.with_label_values(&["Range", "true"]);
    requests
}

fn watch(add: &Adder, name: &str, help: &str) -> Histogram {
    let name = format!("etcd_debugging_server_watch_send_loop_{name}_seconds");
    add.histogram(&name, help, disk_buckets())
}

impl RpcDurations {
    /// Records a request. `number` identifies the type `name`, and is less than 64.
    pub fn observe(&self, number: usize, name: &str, is_success: bool, took: Duration) {
        let histogram = self.by_type[number][usize::from(is_success)].get_or_init(|| {
            self.requests.with_label_values(&[name, if is_success { "true" } else { "false" }])
        });
        histogram.observe(took.as_secs_f64());
    }
}
