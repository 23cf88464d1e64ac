//! [`ApiSet`]: which APIs a listener serves.

/// The APIs that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiSet {
    Everything,
    /// Everything but gRPC: `--listen-client-http-urls`.
    Http,
    /// gRPC only: `--listen-client-urls`, when HTTP-only listeners are configured.
    Grpc,
    /// Probes and metrics: `--listen-metrics-urls`.
    Probes,
}

impl ApiSet {
    /// Whether gRPC is served.
    pub fn has_grpc(self) -> bool {
        matches!(self, ApiSet::Everything | ApiSet::Grpc)
    }

    /// Whether any non-gRPC API is served.
    pub fn has_http(self) -> bool {
        self != ApiSet::Grpc
    }
}
