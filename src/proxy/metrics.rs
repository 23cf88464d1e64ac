//! Proxy metrics. Those that also exist in etcd's proxy have the same names.

use actix_http::{Method, StatusCode};
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder};

use crate::metrics::ProcessCollector;

#[derive(Debug)]
pub struct ProxyMetrics {
    /// Number of requests to which an endpoint did not respond.
    pub failures: IntCounter,
    /// Number of open shared watches.
    pub shared_watches: IntGauge,
    /// Number of clients that have joined shared watches.
    pub shared_clients: IntCounter,
    endpoints: IntGauge,
    endpoints_up: IntGauge,
    requests: IntCounterVec,
    handled: IntCounterVec,
    dropped: IntCounterVec,
    registry: Registry,
}

impl ProxyMetrics {
    /// Creates all metrics, initialized to 0.
    pub fn new() -> ProxyMetrics {
        let registry = Registry::new();
        let counter = |name, help| valid(IntCounter::new(name, help));
        let gauge = |name, help| valid(IntGauge::new(name, help));
        let labelled = |name: &str, help: &str, labels: &[&str]| {
            valid(IntCounterVec::new(Opts::new(name, help), labels))
        };
        let metrics = ProxyMetrics {
            failures: counter(
                "callboard_proxy_endpoint_failures_total",
                "Requests to which an endpoint did not respond.",
            ),
            shared_watches: gauge(
                "callboard_proxy_shared_watches",
                "Upstream watches that clients can share.",
            ),
            shared_clients: counter(
                "callboard_proxy_shared_watch_clients_total",
                "Clients that joined a shared watch.",
            ),
            endpoints: gauge("callboard_proxy_endpoints", "Known endpoints."),
            endpoints_up: gauge(
                "callboard_proxy_endpoints_up",
                "Endpoints that have not failed recently.",
            ),
            requests: labelled(
                "etcd_proxy_requests_total",
                "Counter requests incoming by method.",
                &["method"],
            ),
            handled: labelled(
                "etcd_proxy_handled_total",
                "Counter of requests fully handled (by an endpoint).",
                &["method", "code"],
            ),
            dropped: labelled(
                "etcd_proxy_dropped_total",
                "Counter of requests dropped on the proxy.",
                &["method", "proxying_error"],
            ),
            registry,
        };
        let all: [Box<dyn prometheus::core::Collector>; 9] = [
            Box::new(metrics.failures.clone()),
            Box::new(metrics.shared_watches.clone()),
            Box::new(metrics.shared_clients.clone()),
            Box::new(metrics.endpoints.clone()),
            Box::new(metrics.endpoints_up.clone()),
            Box::new(metrics.requests.clone()),
            Box::new(metrics.handled.clone()),
            Box::new(metrics.dropped.clone()),
            Box::new(valid(ProcessCollector::new())),
        ];
        for collector in all {
            valid(metrics.registry.register(collector));
        }
        metrics
    }

    /// Counts an incoming request.
    pub fn request(&self, method: &Method) {
        self.requests.with_label_values(&[method_label(method)]).inc();
    }

    /// Counts a request that an endpoint has responded to.
    pub fn handled(&self, method: &Method, status: StatusCode) {
        self.handled.with_label_values(&[method_label(method), status.as_str()]).inc();
    }

    /// Counts a request that was not forwarded, or that no endpoint has responded to.
    pub fn dropped(&self, method: &Method, reason: &str) {
        self.dropped.with_label_values(&[method_label(method), reason]).inc();
    }

    /// Renders all metrics in the Prometheus text format. `endpoints` is the total number of
    /// endpoints, and `up` is how many are up.
    pub fn text(&self, endpoints: usize, up: usize) -> String {
        self.endpoints.set(endpoints as i64);
        self.endpoints_up.set(up as i64);
        // Encoding fails only for metrics without a name.
        TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap_or_default()
    }
}

impl Default for ProxyMetrics {
    fn default() -> ProxyMetrics {
        ProxyMetrics::new()
    }
}

/// Returns the label for a method. Clients can send any method, so all unusual ones share a label.
fn method_label(method: &Method) -> &str {
    match *method {
        Method::GET
        | Method::PUT
        | Method::POST
        | Method::DELETE
        | Method::HEAD
        | Method::OPTIONS => method.as_str(),
        _ => "other",
    }
}

/// Unwraps a result that can fail only on invalid or duplicate names. All names are constants in
/// this file.
fn valid<T>(result: prometheus::Result<T>) -> T {
    result.expect("the metrics' names are valid and unique")
}
