//! The gRPC method table: the v3 API and the standard gRPC health and reflection services.

use crate::{
    http::v3::methods::{Streaming, Unary},
    service::{ApiContext, caller::RequestContext, rpc_metrics::MethodLabels, staleness::MaxStale},
};

/// A method that a client can call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// A unary RPC of the v3 API.
    Unary(Unary),
    /// An RPC of the v3 API with streaming responses.
    Streaming(Streaming),
    /// `Check` of gRPC's health service.
    HealthCheck,
    /// `Watch` of gRPC's health service.
    HealthWatch,
    /// gRPC's reflection service, `v1` and `v1alpha`.
    Reflection,
}

/// The methods of the standard gRPC services.
const GRPC_SERVICES: [(&str, Method); 4] = [
    ("/grpc.health.v1.Health/Check", Method::HealthCheck),
    ("/grpc.health.v1.Health/Watch", Method::HealthWatch),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Method::Reflection),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Method::Reflection),
];

impl Method {
    /// Applies `replica-max-stale` to the reads of a client that cannot send a bound itself, and to the
    /// login that precedes them.
    pub fn imply_max_stale(self, api: &ApiContext, caller: &mut RequestContext) {
        let is_read = matches!(
            self,
            Method::Unary(Unary::Range | Unary::Txn | Unary::Authenticate)
                | Method::Streaming(Streaming::RangeStream | Streaming::Watch)
        );
        if is_read && !caller.is_callboard && caller.max_stale.is_none() {
            caller.max_stale = MaxStale::of_replica(api);
        }
    }

    /// Looks up a method by request path.
    pub fn from_path(path: &str) -> Option<Method> {
        if let Some(rpc) = Unary::of_grpc(path) {
            return Some(Method::Unary(rpc));
        }
        let grpc_service = || GRPC_SERVICES.iter().find(|row| row.0 == path).map(|row| row.1);
        Streaming::of_grpc(path).map(Method::Streaming).or_else(grpc_service)
    }

    /// Lists all methods with their paths, in the order of [`Method::index`]. The reflection method
    /// is listed twice.
    pub fn all() -> impl Iterator<Item = (Method, &'static str)> {
        let unary = Unary::ALL.iter().map(|(rpc, path, _)| (Method::Unary(*rpc), *path));
        let streaming =
            Streaming::ALL.iter().map(|(rpc, path, _)| (Method::Streaming(*rpc), *path));
        unary.chain(streaming).chain(GRPC_SERVICES.iter().map(|(path, method)| (*method, *path)))
    }

    /// Returns the metric labels of all methods, each at its [`Method::index`].
    pub fn labels() -> Vec<MethodLabels> {
        let mut labels = Vec::new();
        for (method, path) in Method::all() {
            if method.index() == labels.len() {
                let (service, name) = split_path(path).unwrap_or_default();
                labels.push(MethodLabels { service, name, kind: method.kind() });
            }
        }
        labels
    }

    /// Returns the method's position in [`Method::labels`].
    pub fn index(self) -> usize {
        let grpc_service = Unary::ALL.len() + Streaming::ALL.len();
        match self {
            Method::Unary(rpc) => rpc as usize,
            Method::Streaming(rpc) => Unary::ALL.len() + rpc as usize,
            Method::HealthCheck => grpc_service,
            Method::HealthWatch => grpc_service + 1,
            Method::Reflection => grpc_service + 2,
        }
    }

    /// Returns the value of the `grpc_type` metric label.
    pub fn kind(self) -> &'static str {
        match self {
            Method::Unary(_) | Method::HealthCheck => "unary",
            Method::Streaming(rpc) if rpc.takes_stream() => "bidi_stream",
            Method::Reflection => "bidi_stream",
            Method::Streaming(_) | Method::HealthWatch => "server_stream",
        }
    }

    /// Whether the client sends a stream of requests.
    pub fn takes_stream(self) -> bool {
        self.kind() == "bidi_stream"
    }
}

/// Splits a path into service and method. Returns `None` if the path is malformed.
pub fn split_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.rsplit_once('/')
}

/// Whether a service with this name exists.
pub fn is_service(name: &str) -> bool {
    Method::all().any(|(_, path)| split_path(path).is_some_and(|(service, _)| service == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_method_is_found_by_its_path_and_index() {
        for (position, (method, path)) in Method::all().enumerate() {
            assert_eq!(Method::from_path(path), Some(method), "{path}");
            let second = path.contains("v1alpha");
            assert_eq!(method.index(), position - usize::from(second), "{path}");
            assert!(split_path(path).is_some_and(|(service, _)| is_service(service)), "{path}");
        }
        assert_eq!(Method::from_path("/etcdserverpb.KV/Nothing"), None);
        assert!(!is_service("etcdserverpb"));
    }
}
