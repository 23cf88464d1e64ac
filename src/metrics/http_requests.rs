//! Counts the responses of `/v2/keys` and `/kv`.

use prometheus::{IntCounter, Opts};

use super::adder::Adder;

/// The kind of a request to `/v2/keys` or `/kv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2RequestKind {
    /// A successful read.
    Read,
    /// A successful write.
    Write,
    Watch,
    /// Any rejected request.
    Rejected,
}

/// The request counters of both APIs.
#[derive(Debug)]
pub(super) struct HttpRequestCounters {
    /// `callboard_http_v2_requests_total`. Despite its name it includes `/kv`, and alerting rules
    /// rely on that.
    pub(super) all: RequestCounters,
    /// `callboard_http_kv_requests_total`.
    pub(super) kv: RequestCounters,
}

impl HttpRequestCounters {
    pub(super) fn new(add: &Adder<'_>) -> HttpRequestCounters {
        HttpRequestCounters {
            all: RequestCounters::new(
                add,
                "callboard_http_v2_requests_total",
                "Responses of /v2/keys and /kv, by request kind and status class.",
            ),
            kv: RequestCounters::new(
                add,
                "callboard_http_kv_requests_total",
                "Responses of /kv, by request kind and status class.",
            ),
        }
    }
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
    fn new(add: &Adder<'_>, name: &str, help: &str) -> RequestCounters {
        let counter = |kind: &str, code: &str| {
            add.counter(Opts::new(name, help).const_label("kind", kind).const_label("code", code))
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
