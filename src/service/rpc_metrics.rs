//! RPC counters, using etcd's metric names. Methods and status codes are identified by number; the
//! API supplies the method names once, in [`GrpcMetrics::new`]. `/metrics` renders the counters as
//! text.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use callboard_common::metric_names;
use tokio::time::Instant;

use crate::metrics::{Kind, Page};

/// The names of the gRPC status codes, indexed by code.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
/// The bucket upper bounds of the handling time histogram, in milliseconds.
const BOUNDS_MILLIS: [u32; 11] = [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];
/// The maximum number of client versions counted separately. The rest share one set of counters.
const CLIENTS_MAX: usize = 32;
/// The maximum length of a client version string.
const CLIENT_BYTES_MAX: usize = 32;

/// The metric labels of an RPC.
#[derive(Clone, Copy, Debug)]
pub struct MethodLabels {
    /// The package-qualified service name.
    pub service: &'static str,
    pub name: &'static str,
    /// `unary`, `server_stream` or `bidi_stream`.
    pub kind: &'static str,
}

/// The gRPC status code `CANCELLED`, recorded for a call that is dropped before it completes.
const CANCELLED: usize = 1;

/// The counters for all of the member's RPCs.
#[derive(Debug)]
pub struct GrpcMetrics {
    methods: Vec<MethodMetrics>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    clients: Mutex<Vec<Arc<ClientMetrics>>>,
    /// Whether handling times are measured (`--metrics=extensive`).
    pub timed: bool,
}

#[derive(Debug)]
struct MethodMetrics {
    labels: [(&'static str, &'static str); 3],
    started: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    /// Call counts by duration, one per histogram bucket.
    took: [AtomicU64; BOUNDS_MILLIS.len() + 1],
    took_micros: AtomicU64,
}

/// Counts the start of a call on creation, and its end exactly once. If dropped before `end`, the
/// call counts as cancelled.
#[derive(Debug)]
pub struct CallMetricsGuard {
    metrics: Arc<GrpcMetrics>,
    method: usize,
    started_at: Option<Instant>,
    ended: bool,
}

impl CallMetricsGuard {
    /// Counts the start of a call. `method` is its index in the list passed to
    /// [`GrpcMetrics::new`].
    pub fn begin(metrics: &Arc<GrpcMetrics>, method: usize) -> CallMetricsGuard {
        add(&metrics.methods[method].started, 1);
        let started_at = metrics.timed.then(Instant::now);
        CallMetricsGuard { metrics: Arc::clone(metrics), method, started_at, ended: false }
    }

    /// Counts a request message. `bytes` is its encoded Protobuf size.
    pub fn received(&self, bytes: usize) {
        self.metrics.received(self.method, bytes);
    }

    /// Counts response messages. `bytes` is their total encoded Protobuf size.
    pub fn sent(&self, messages: usize, bytes: usize) {
        add(&self.metrics.methods[self.method].sent, messages);
        add(&self.metrics.sent_bytes, bytes);
    }

    /// Counts the end of the call, at most once. `code` is its gRPC status code, or `None` on
    /// success.
    pub fn end(&mut self, code: Option<usize>) {
        if !std::mem::replace(&mut self.ended, true) {
            self.metrics.handled(
                self.method,
                code,
                self.started_at.map(|started_at| started_at.elapsed()),
            );
        }
    }
}

impl Drop for CallMetricsGuard {
    fn drop(&mut self) {
        self.end(Some(CANCELLED));
    }
}

/// Counters for clients of one version.
#[derive(Debug)]
pub struct ClientMetrics {
    version: String,
    unary: AtomicU64,
    stream: AtomicU64,
}

impl ClientMetrics {
    pub fn is(&self, version: &str) -> bool {
        self.version == version
    }

    /// Counts a request for a unary or a streaming RPC.
    pub fn count(&self, is_unary: bool) {
        let cell = if is_unary { &self.unary } else { &self.stream };
        add(cell, 1);
    }
}

fn add(cell: &AtomicU64, count: usize) {
    cell.fetch_add(count as u64, Ordering::Relaxed);
}

fn load(cell: &AtomicU64) -> u64 {
    cell.load(Ordering::Relaxed)
}

impl GrpcMetrics {
    /// Creates counters for these methods. If `timed` is set, call durations are measured too.
    pub fn new(methods: &[MethodLabels], timed: bool) -> GrpcMetrics {
        let methods = methods.iter().map(|&MethodLabels { service, name, kind }| MethodMetrics {
            labels: [("grpc_method", name), ("grpc_service", service), ("grpc_type", kind)],
            started: AtomicU64::new(0),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            handled: Default::default(),
            took: Default::default(),
            took_micros: AtomicU64::new(0),
        });
        let methods = methods.collect();
        GrpcMetrics {
            methods,
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            clients: Mutex::new(Vec::new()),
            timed,
        }
    }

    /// Counts a message from a client.
    pub fn received(&self, method: usize, bytes: usize) {
        add(&self.methods[method].received, 1);
        add(&self.received_bytes, bytes);
    }

    fn handled(&self, method: usize, code: Option<usize>, took: Option<Duration>) {
        let metrics = &self.methods[method];
        add(&metrics.handled[code.unwrap_or(0)], 1);
        if let Some(took) = took {
            let is_below = |bound: &u32| Duration::from_millis((*bound).into()) < took;
            add(&metrics.took[BOUNDS_MILLIS.partition_point(is_below)], 1);
            add(&metrics.took_micros, took.as_micros() as usize);
        }
    }

    pub fn client(&self, version: &str) -> Arc<ClientMetrics> {
        let is_invalid = |b: u8| !b.is_ascii_alphanumeric() && !b".-+_".contains(&b);
        let is_valid = version.len() <= CLIENT_BYTES_MAX && !version.bytes().any(is_invalid);
        let version = if is_valid { version } else { "other" };
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let version = if clients.len() < CLIENTS_MAX { version } else { "other" };
        if let Some(known) = clients.iter().find(|client| client.is(version)) {
            return Arc::clone(known);
        }
        let client = Arc::new(ClientMetrics {
            version: version.to_owned(),
            unary: AtomicU64::new(0),
            stream: AtomicU64::new(0),
        });
        clients.push(Arc::clone(&client));
        client
    }

    /// Adds all metrics to `page`.
    pub fn write(&self, page: &mut Page) {
        page.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "The total number of bytes received from grpc clients.",
            load(&self.received_bytes),
        );
        page.counter(
            "etcd_network_client_grpc_sent_bytes_total",
            "The total number of bytes sent to grpc clients.",
            load(&self.sent_bytes),
        );
        self.write_clients(page);
        let mut by_method = |name, help, cell: fn(&MethodMetrics) -> &AtomicU64| {
            let mut family = page.family(Kind::Counter, name, help);
            for method in &self.methods {
                family.sample(&method.labels, load(cell(method)));
            }
        };
        let help = "Total number of RPCs started on the server.";
        by_method("grpc_server_started_total", help, |method| &method.started);
        let help = "Total number of RPC stream messages received on the server.";
        by_method(metric_names::GRPC_SERVER_MSG_RECEIVED_TOTAL, help, |method| &method.received);
        let help = "Total number of gRPC stream messages sent by the server.";
        by_method("grpc_server_msg_sent_total", help, |method| &method.sent);
        let help =
            "Total number of RPCs completed on the server, regardless of success or failure.";
        let mut family = page.family(Kind::Counter, metric_names::GRPC_SERVER_HANDLED_TOTAL, help);
        for method in &self.methods {
            let [name, service, kind] = method.labels;
            for (code, cell) in CODES.into_iter().zip(&method.handled) {
                family.sample(&[("grpc_code", code), name, service, kind], load(cell));
            }
        }
        if self.timed {
            self.write_times(page);
        }
    }

    fn write_clients(&self, page: &mut Page) {
        let clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if clients.is_empty() {
            return;
        }
        let help = "The total number of client requests per client version.";
        let mut family = page.family(Kind::Counter, "etcd_server_client_requests_total", help);
        for client in clients.iter() {
            let version = ("client_api_version", client.version.as_str());
            family.sample(&[version, ("type", "stream")], load(&client.stream));
            family.sample(&[version, ("type", "unary")], load(&client.unary));
        }
    }

    fn write_times(&self, page: &mut Page) {
        let help = "Histogram of response latency (seconds) of gRPC that had been application-level \
                    handled by the server.";
        let mut family = page.family(Kind::Histogram, "grpc_server_handling_seconds", help);
        let bounds = BOUNDS_MILLIS.map(|bound| f64::from(bound) / 1000.0);
        for method in &self.methods {
            let counts = method.took.each_ref().map(load);
            let (seconds, count) = (load(&method.took_micros) as f64 / 1e6, counts.iter().sum());
            family.histogram(&method.labels, bounds.into_iter().zip(counts), seconds, count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHODS: [MethodLabels; 2] = [
        MethodLabels { service: "etcdserverpb.KV", name: "Put", kind: "unary" },
        MethodLabels { service: "etcdserverpb.Watch", name: "Watch", kind: "bidi_stream" },
    ];
    const NOT_FOUND: usize = 5;
    const UNAVAILABLE: usize = 14;

    fn text(metrics: &GrpcMetrics) -> String {
        Page::text(|page| metrics.write(page))
    }

    #[test]
    fn calls_are_counted_under_etcds_names() {
        let metrics = Arc::new(GrpcMetrics::new(&METHODS, true));
        let (put, watch) = (0, 1);
        let mut call = CallMetricsGuard::begin(&metrics, put);
        call.received(10);
        call.sent(2, 20);
        call.started_at = None;
        call.end(Some(NOT_FOUND));
        drop(call); // not counted twice
        let mut abandoned = CallMetricsGuard::begin(&metrics, put);
        abandoned.started_at = None;
        drop(abandoned);
        metrics.handled(put, None, Some(Duration::from_millis(7)));
        metrics.handled(put, Some(UNAVAILABLE), Some(Duration::from_secs(20)));
        metrics.handled(watch, Some(CANCELLED), None);
        metrics.client("3.6").count(true);
        metrics.client("3.6").count(false);
        metrics.client("3.6").count(false);
        metrics.client("\"x\"").count(true);
        let text = text(&metrics);
        let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
        let watch =
            r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
        for line in [
            format!("grpc_server_started_total{{{put}}} 2"),
            format!("grpc_server_msg_received_total{{{put}}} 1"),
            format!("grpc_server_msg_sent_total{{{put}}} 2"),
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{put}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Unavailable\",{put}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"NotFound\",{put}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{put}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Aborted\",{put}}} 0"),
            format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{watch}}} 1"),
            format!("grpc_server_handling_seconds_bucket{{{put},le=\"0.005\"}} 0"),
            format!("grpc_server_handling_seconds_bucket{{{put},le=\"0.01\"}} 1"),
            format!("grpc_server_handling_seconds_bucket{{{put},le=\"10\"}} 1"),
            format!("grpc_server_handling_seconds_bucket{{{put},le=\"+Inf\"}} 2"),
            format!("grpc_server_handling_seconds_count{{{put}}} 2"),
            "etcd_network_client_grpc_received_bytes_total 10".to_owned(),
            "etcd_network_client_grpc_sent_bytes_total 20".to_owned(),
            r#"etcd_server_client_requests_total{client_api_version="3.6",type="stream"} 2"#
                .to_owned(),
            r#"etcd_server_client_requests_total{client_api_version="3.6",type="unary"} 1"#
                .to_owned(),
            r#"etcd_server_client_requests_total{client_api_version="other",type="unary"} 1"#
                .to_owned(),
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in {text}");
        }
    }

    #[test]
    fn invalid_and_excess_versions_are_counted_together() {
        let metrics = GrpcMetrics::new(&METHODS, false);
        (0..1000).for_each(|n| metrics.client(&format!("3.{n}")).count(true));
        let clients = metrics.clients.lock().expect("no panic").len();
        assert!(clients <= CLIENTS_MAX + 1, "{clients}");
        assert!(!text(&metrics).contains("handling_seconds"), "it is not timed");
    }
}
