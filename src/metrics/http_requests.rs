//! Counts the responses of `/v2/keys` and `/kv`.

use http::StatusCode;
use prometheus::{IntCounter, IntCounterVec, Opts};

use super::adder::Adder;

/// The kind of a request to `/v2/keys` or `/kv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2RequestKind {
    /// A successful read.
    Read,
    /// A successful write.
    Write,
    /// A long poll or an event stream.
    Watch,
    /// Any rejected request.
    Rejected,
}

/// One metric, with a counter for each pair of labels.
#[derive(Debug)]
pub(super) struct RequestCounters {
    reads: IntCounter,
    writes: IntCounter,
    created: IntCounter,
    watches: IntCounter,
    rejected_client: IntCounter,
    rejected_server: IntCounter,
}

impl RequestCounters {
    pub(super) fn register(add: &Adder, name: &str, help: &str) -> RequestCounters {
        let counter = |kind: &str, code: &str| {
            let opts = Opts::new(name, help).const_label("kind", kind).const_label("code", code);
            add.metric(IntCounter::with_opts(opts))
        };
        RequestCounters {
            reads: counter("read", "2xx"),
            writes: counter("write", "200"),
            created: counter("write", "201"),
            watches: counter("watch", "2xx"),
            rejected_client: counter("refused", "4xx"),
            rejected_server: counter("refused", "5xx"),
        }
    }

    pub(super) fn count(&self, kind: V2RequestKind, status: u16) {
        let counter = match kind {
            V2RequestKind::Read => &self.reads,
            V2RequestKind::Write if status == 201 => &self.created,
            V2RequestKind::Write => &self.writes,
            V2RequestKind::Watch => &self.watches,
            V2RequestKind::Rejected if status < 500 => &self.rejected_client,
            V2RequestKind::Rejected => &self.rejected_server,
        };
        counter.inc();
    }

    pub(super) fn watches(&self) -> u64 {
        self.watches.get()
    }
}

/// The rejected requests, by their exact status.
#[derive(Debug)]
pub(super) struct ErrorCounters(IntCounterVec);

impl ErrorCounters {
    pub(super) fn register(add: &Adder) -> ErrorCounters {
        let help = "Rejected requests for /v2/keys and /kv, by API and HTTP status.";
        let counters = add.counters("callboard_http_errors_total", help, &["api", "status"]);
        // Prometheus misses the first increase of a series that begins with it.
        for api in ["kv", "v2"] {
            for status in ["401", "403", "429", "503"] {
                counters.with_label_values(&[api, status]);
            }
        }
        ErrorCounters(counters)
    }

    pub(super) fn count(&self, api: &str, kind: V2RequestKind, status: u16) {
        if kind == V2RequestKind::Rejected
            && let Ok(status) = StatusCode::from_u16(status)
        {
            self.0.with_label_values(&[api, status.as_str()]).inc();
        }
    }
}
