//! The latency histograms that etcd 3.7 has for requests and watch streams.

use std::{sync::OnceLock, time::Duration};

use prometheus::{Histogram, HistogramOpts, HistogramVec};

use super::adder::{Adder, disk_buckets};

/// The number of request types that can have a histogram.
const TYPES_MAX: usize = 64;

/// The durations of v3 requests, and of the work of watch streams.
#[derive(Debug)]
pub struct RpcDurations {
    requests: HistogramVec,
    /// The histograms of `requests` by type and success, which avoids hashing the labels.
    by_type: [[OnceLock<Histogram>; 2]; TYPES_MAX],
    /// The time to send the events of a revision to a stream.
    pub watch_events: Histogram,
    /// The same time, divided by the number of the stream's watches that get the revision.
    pub watch_event: Histogram,
    /// The time to respond to a request on a watch stream.
    pub watch_control: Histogram,
    /// The time to send progress notifications.
    pub watch_progress: Histogram,
}

impl RpcDurations {
    pub(super) fn new(add: &Adder<'_>) -> RpcDurations {
        let help = "Latency of v3 requests, by type.";
        let opts = HistogramOpts::new("etcd_server_request_duration_seconds", help);
        let requests = HistogramVec::new(opts.buckets(disk_buckets()), &["type", "success"]);
        let requests = requests.expect("a valid name and labels");
        add.collector(Box::new(requests.clone()));
        // A vector without a histogram is not exported.
        requests.with_label_values(&["Range", "true"]);
        let watch = |name, help| {
            add.disk_histogram(
                &format!("etcd_debugging_server_watch_send_loop_{name}_seconds"),
                help,
            )
        };
        RpcDurations {
            requests,
            by_type: std::array::from_fn(|_| Default::default()),
            watch_events: watch(
                "watch_stream_duration",
                "Time to send a revision to a watch stream.",
            ),
            watch_event: watch(
                "watch_stream_duration_per_event",
                "Time to send a revision to a watch stream, per watch that gets it.",
            ),
            watch_control: watch("control_stream_duration", "Time to create or cancel a watch."),
            watch_progress: watch("progress_duration", "Time to send progress notifications."),
        }
    }

    /// Records a request. `number` identifies the type `name`, and is less than 64.
    pub fn observe(&self, number: usize, name: &str, is_success: bool, took: Duration) {
        let histogram = self.by_type[number][usize::from(is_success)].get_or_init(|| {
            self.requests.with_label_values(&[name, if is_success { "true" } else { "false" }])
        });
        histogram.observe(took.as_secs_f64());
    }
}
