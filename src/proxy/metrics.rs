//! Proxy metrics. Those that also exist in etcd's proxy have the same names.

use actix_http::{Method, StatusCode};
use callboard_common::metric_names::PROXY_ENDPOINTS;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Registry, TextEncoder};

use crate::metrics::{Adder, ProcessCollector, define_metrics};

define_metrics! {
    |add|

    pub struct ProxyMetrics {
        pub failures: IntCounter = add.counter("callboard_proxy_endpoint_failures_total",
            "Requests to which an endpoint did not respond."),
        pub shared_watches: IntGauge = add.gauge("callboard_proxy_shared_watches",
            "Open requests for polls that clients can share."),
        pub shared_clients: IntCounter = add.counter("callboard_proxy_shared_watch_clients_total",
            "Polls of clients that such requests have served."),
        endpoints: IntGauge = add.gauge(PROXY_ENDPOINTS, "Known endpoints."),
        endpoints_up: IntGauge = add.gauge("callboard_proxy_endpoints_up",
            "Endpoints that pass their health checks, and have not failed recently."),
        requests: IntCounterVec = add.counters("etcd_proxy_requests_total",
            "Counter requests incoming by method.", &["method"]),
        handled: IntCounterVec = add.counters("etcd_proxy_handled_total",
            "Counter of requests fully handled (by an endpoint).", &["method", "code"]),
        dropped: IntCounterVec = add.counters("etcd_proxy_dropped_total",
            "Counter of requests dropped on the proxy.", &["method", "proxying_error"]),
        _process: ProcessCollector = add.metric(ProcessCollector::new()),
        registry: Registry = add.0.clone(),
    }
}

impl ProxyMetrics {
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
        ProxyMetrics::register(&Adder::default())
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
