//! Routes requests by method and path. Checks run in the same order as in etcd: an undecodable path
//! is an error, OPTIONS is handled for any path, and a non-canonical path is redirected unless it
//! is a key in the `/kv` API.

use std::{borrow::Cow, sync::Arc};

use actix_http::{
    ConnectionType, Method, Payload, Request, RequestHead, StatusCode, Uri, Version,
    header::{self, HeaderValue},
};

use crate::{
    http::{
        activity::{self, Report},
        api_set::ApiSet,
        body, cluster,
        cors::Cors,
        credentials::v2_credentials,
        gateway::{self, websocket},
        log_level, path, probes,
        response::{self, ApiResponse, RouteOutcome},
        rest, scrape,
        server::{audit, host_names},
        services, ui,
        v2::{self, members::unauthorized},
    },
    published::Unavailable,
    service::{ApiContext, Dashboard},
};

/// Handles a request. Returns the response, or a future that resolves to it.
pub fn route(
    api: &Arc<ApiContext>,
    cors: &Cors,
    apis: ApiSet,
    mut request: Request,
) -> RouteOutcome {
    let is_endless = websocket::is_wanted(request.head());
    let outcome = match cors.check_http(&request) {
        Ok(()) => find_handler(api, apis, &mut request),
        Err(error) => {
            RouteOutcome::Now(response::error_text(StatusCode::FORBIDDEN, format!("{error}\n")))
        }
    };
    match (outcome, request.take_payload()) {
        // A WebSocket request is unbounded, so the connection is closed after the response.
        (outcome, _) if is_endless => outcome,
        // With HTTP/2, an unread body does not affect other requests.
        (RouteOutcome::Now(response), payload)
            if !matches!(payload, Payload::None) && request.version() < Version::HTTP_2 =>
        {
            // The handler did not read the body. Drain it so that the connection can be reused.
            let declared = body::declared_len(request.head());
            RouteOutcome::later(async move {
                body::discard(payload, declared).await;
                response
            })
        }
        (RouteOutcome::Later(pending), _) if awaits_event(request.head()) => {
            RouteOutcome::Awaiting(pending)
        }
        (outcome, _) => outcome,
    }
}

/// Whether the request waits for an event, such as a key change, rather than just for its own
/// processing.
pub fn awaits_event(head: &RequestHead) -> bool {
    const RPCS: [&str; 4] = ["/watch", "/lock/lock", "/election/campaign", "/election/observe"];
    let path = head.uri.path();
    if gateway::is_gateway(path.as_bytes()) {
        return RPCS.iter().any(|rpc| path.ends_with(rpc));
    }
    if head.method != Method::GET {
        return false;
    }
    let query = head.uri.query().unwrap_or("").as_bytes();
    let waits =
        || form_urlencoded::parse(query).any(|(name, value)| name == "wait" && value != "false");
    let accept = || head.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let streams = || accept().is_some_and(|accept| accept.contains("text/event-stream"));
    let is_long_poll_path =
        path.starts_with("/v2/keys") || strip_route(path.as_bytes(), services::PATH).is_some();
    (is_long_poll_path && waits()) || (rest::is_key(path.as_bytes()) && (waits() || streams()))
}

fn find_handler(api: &Arc<ApiContext>, apis: ApiSet, request: &mut Request) -> RouteOutcome {
    let uri = request.uri().clone(); // shares the request's bytes
    let is_options = request.method() == Method::OPTIONS;
    let Ok(decoded) = path::decode(uri.path().as_bytes()) else {
        return RouteOutcome::Now(bad_target());
    };
    if !has_port(&uri) {
        return RouteOutcome::Now(bad_target());
    }
    if !host_names::is_allowed(&api.settings.host_whitelist, request.head()) {
        return RouteOutcome::Now(host_names::not_allowed());
    }
    if is_options {
        return RouteOutcome::Now(response::empty(StatusCode::OK));
    }
    if decoded.is_empty() {
        return RouteOutcome::Now(response::not_found()); // `CONNECT host:port` has no path
    }
    if !decoded.starts_with(b"/") {
        return RouteOutcome::Now(response::empty(StatusCode::BAD_REQUEST));
    }
    if !path::is_clean(&decoded) && !rest::is_key(&decoded) {
        return RouteOutcome::Now(redirect(&decoded, uri.query(), request.method()));
    }
    let query = uri.query().unwrap_or("");
    let route = Route::of(&decoded);
    if let Some(route) = route.filter(|route| route.is_probe()) {
        return probe(api, route, &decoded, query, request);
    }
    if !route.is_some_and(|route| route.is_served_by(apis, api.settings.dashboard)) {
        return RouteOutcome::Now(response::not_found());
    }
    if api.published.availability().is(Unavailable::Stopping) {
        return RouteOutcome::Now(shutting_down());
    }
    let Some(audit) = audit::HttpAuditGuard::new(api, &decoded, query, request) else {
        return dispatch(api, route, &decoded, query, request);
    };
    match dispatch(api, route, &decoded, query, request) {
        RouteOutcome::Now(response) => {
            audit.record_response(&response);
            RouteOutcome::Now(response)
        }
        RouteOutcome::Later(pending) | RouteOutcome::Awaiting(pending) => {
            RouteOutcome::later(async move {
                let response = pending.await;
                audit.record_response(&response);
                response
            })
        }
    }
}

/// The resource that a path maps to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// `/metrics`
    Metrics,
    /// `/version`
    Version,
    /// `/health`
    Health,
    /// `/livez`, `/readyz` and their individual checks.
    Checks,
    /// `/config/local/log`
    LogLevel,
    /// `/kv` and everything below it.
    Kv,
    /// `/services` and everything below it.
    Services,
    /// `/v3/…` and its aliases for older clients.
    Gateway,
    /// `/v3`
    GatewayRoot,
    /// `/cluster`
    Cluster,
    /// `/clients`
    Clients,
    /// `/usage`
    Usage,
    /// `/watchers`
    Watchers,
    /// `/ui` and everything below it.
    Ui,
    /// `/`
    Root,
    /// `/v2/keys` and everything below it.
    V2Keys,
    /// `/v2/members` and everything below it.
    V2Members,
    /// Everything below `/v2/auth`.
    V2Auth,
    /// `/v2/machines`
    V2Machines,
    /// `/v2/stats/self`
    V2StatsSelf,
    /// `/v2/stats/leader`
    V2StatsLeader,
    /// `/v2/stats/store`
    V2StatsStore,
}

impl Route {
    /// All routes, each with an example path.
    pub const ALL: [(Route, &str); 22] = [
        (Route::Metrics, "/metrics"),
        (Route::Version, "/version"),
        (Route::Health, "/health"),
        (Route::Checks, "/readyz"),
        (Route::LogLevel, "/config/local/log"),
        (Route::Kv, "/kv/a"),
        (Route::Services, "/services"),
        (Route::Gateway, "/v3/kv/range"),
        (Route::GatewayRoot, "/v3"),
        (Route::Cluster, "/cluster"),
        (Route::Clients, "/clients"),
        (Route::Usage, "/usage"),
        (Route::Watchers, "/watchers"),
        (Route::Ui, "/ui/"),
        (Route::Root, "/"),
        (Route::V2Keys, "/v2/keys/a"),
        (Route::V2Members, "/v2/members"),
        (Route::V2Auth, "/v2/auth/users"),
        (Route::V2Machines, "/v2/machines"),
        (Route::V2StatsSelf, "/v2/stats/self"),
        (Route::V2StatsLeader, "/v2/stats/leader"),
        (Route::V2StatsStore, "/v2/stats/store"),
    ];

    /// Returns the route for a decoded, canonical path.
    pub fn of(path: &[u8]) -> Option<Route> {
        Some(match path {
            b"/metrics" => Route::Metrics,
            b"/version" => Route::Version,
            b"/health" => Route::Health,
            b"/config/local/log" => Route::LogLevel,
            b"/v3" => Route::GatewayRoot,
            b"/cluster" => Route::Cluster,
            b"/clients" => Route::Clients,
            b"/usage" => Route::Usage,
            b"/watchers" => Route::Watchers,
            b"/" => Route::Root,
            b"/v2/machines" => Route::V2Machines,
            b"/v2/stats/self" => Route::V2StatsSelf,
            b"/v2/stats/leader" => Route::V2StatsLeader,
            b"/v2/stats/store" => Route::V2StatsStore,
            _ if strip_route(path, KEYS).is_some() => Route::V2Keys,
            _ if rest::is_key(path) => Route::Kv,
            _ if strip_route(path, services::PATH).is_some() => Route::Services,
            _ if strip_route(path, b"/ui").is_some() => Route::Ui,
            _ if gateway::is_gateway(path) => Route::Gateway,
            _ if strip_route(path, MEMBERS).is_some() => Route::V2Members,
            _ if path.starts_with(b"/v2/auth/") => Route::V2Auth,
            _ if probes::checks_at(path).is_some() => Route::Checks,
            _ => return None,
        })
    }

    /// Whether the route is also served on metrics listeners, and during shutdown.
    fn is_probe(self) -> bool {
        matches!(self, Route::Metrics | Route::Version | Route::Health | Route::Checks)
    }

    fn is_v2(self) -> bool {
        match self {
            Route::V2Keys
            | Route::V2Members
            | Route::V2Auth
            | Route::V2Machines
            | Route::V2StatsSelf
            | Route::V2StatsLeader
            | Route::V2StatsStore => true,
            Route::Metrics
            | Route::Version
            | Route::Health
            | Route::Checks
            | Route::LogLevel
            | Route::Kv
            | Route::Services
            | Route::Cluster
            | Route::Clients
            | Route::Usage
            | Route::Watchers
            | Route::Ui
            | Route::Root
            | Route::Gateway
            | Route::GatewayRoot => false,
        }
    }

    /// Whether a listener serves the route.
    fn is_served_by(self, apis: ApiSet, dashboard: Dashboard) -> bool {
        let has_dashboard = match dashboard {
            Dashboard::Off => false,
            Dashboard::Clients => apis != ApiSet::Probes,
            Dashboard::Http => apis == ApiSet::Http,
            Dashboard::Metrics => apis == ApiSet::Probes,
        };
        match self {
            Route::Ui | Route::Root => has_dashboard,
            Route::Kv
            | Route::Services
            | Route::Cluster
            | Route::Clients
            | Route::Usage
            | Route::Watchers
            | Route::Gateway => apis != ApiSet::Probes || has_dashboard,
            _ => apis != ApiSet::Probes,
        }
    }
}

const KEYS: &[u8] = b"/v2/keys";
const MEMBERS: &[u8] = b"/v2/members";

/// Returns the remainder of `path` if it equals `of` or lies under it.
fn strip_route<'a>(path: &'a [u8], of: &[u8]) -> Option<&'a [u8]> {
    path.strip_prefix(of).filter(|rest| rest.is_empty() || rest[0] == b'/')
}

/// Handles a route that is also served on metrics listeners.
fn probe(
    api: &Arc<ApiContext>,
    route: Route,
    path: &[u8],
    query: &str,
    request: &Request,
) -> RouteOutcome {
    if route == Route::Metrics {
        if !api.settings.metrics_auth {
            return RouteOutcome::Now(scrape::metrics(api));
        }
        let (api, credentials) = (Arc::clone(api), v2_credentials(request));
        return RouteOutcome::later(async move {
            match credentials.authorize_root_or_token(&api).await {
                Ok(()) => scrape::metrics(&api),
                Err(error) => unauthorized(error),
            }
        });
    }
    if request.method() != Method::GET {
        return RouteOutcome::Now(response::method_not_allowed(Some("GET")));
    }
    match (route, probes::checks_at(path)) {
        (Route::Version, _) => RouteOutcome::Now(probes::version()),
        (_, Some(checks)) => probes::checks(api, checks, query),
        _ => probes::health(api, query),
    }
}

fn dispatch(
    api: &Arc<ApiContext>,
    route: Option<Route>,
    path: &[u8],
    query: &str,
    request: &mut Request,
) -> RouteOutcome {
    let Some(route) = route else { return RouteOutcome::Now(response::not_found()) };
    let is_disabled = match route {
        Route::Gateway | Route::GatewayRoot => !api.settings.enable_gateway,
        route => route.is_v2() && !api.settings.enable_v2,
    };
    if is_disabled {
        return RouteOutcome::Now(response::not_found());
    }
    let has_data = match route {
        Route::V2Auth => api.require_data(),
        Route::V2Members | Route::V2Machines => api.require_members(),
        _ => Ok(()),
    };
    if let Err(error) = has_data {
        let message = error.to_string();
        return RouteOutcome::Now(response::message(
            StatusCode::SERVICE_UNAVAILABLE,
            message.as_bytes(),
        ));
    }
    let rest = |of| strip_route(path, of).unwrap_or_default();
    let get_only = |get: fn(&ApiContext) -> ApiResponse| {
        if request.method() == Method::GET {
            return get(api);
        }
        response::method_not_allowed(Some("GET"))
    };
    RouteOutcome::Now(match route {
        Route::V2Keys => return v2::keys::handle(api, rest(KEYS), query, request),
        Route::Kv => return rest::handle(api, path, query, request),
        Route::Services => return services::handle(api, rest(services::PATH), query, request),
        Route::Gateway => return gateway::handle(api, path, request),
        Route::GatewayRoot => redirect(b"/v3/", Some(query), request.method()),
        Route::V2Members => return v2::members::handle(api, rest(MEMBERS), request),
        Route::V2Auth => return v2::auth::handle(api, path, request),
        Route::Cluster => return cluster::handle(api, request),
        Route::Clients => return activity::handle(api, Report::Clients, query, request),
        Route::Usage => return activity::handle(api, Report::Usage, query, request),
        Route::Watchers => return activity::handle(api, Report::Watchers, query, request),
        Route::Ui => ui::handle(path, request),
        Route::Root if ui::accepts_html(request) => ui::redirect(),
        Route::Root => response::not_found(),
        Route::LogLevel => return log_level::handle(api, request),
        Route::V2Machines => match *request.method() {
            Method::GET | Method::HEAD => v2::members::machines(api),
            _ => response::method_not_allowed(Some("GET,HEAD")),
        },
        Route::V2StatsSelf => get_only(v2::stats::own_stats),
        Route::V2StatsLeader => get_only(v2::stats::leader),
        Route::V2StatsStore => get_only(v2::stats::store),
        Route::Metrics | Route::Version | Route::Health | Route::Checks => {
            return probe(api, route, path, query, request);
        }
    })
}

/// Whether the port is numeric, for a target of the form `http://host:port/path`.
fn has_port(uri: &Uri) -> bool {
    let Some(authority) = uri.authority() else { return true };
    let host_end = authority.as_str().rfind(']').map_or(0, |end| end + 1);
    let port = authority.as_str()[host_end..].rsplit_once(':').map_or("", |(_, port)| port);
    port.bytes().all(|b| b.is_ascii_digit())
}

fn bad_target() -> ApiResponse {
    let mut response = response::text(StatusCode::BAD_REQUEST, &b"400 Bad Request"[..]);
    response.head_mut().set_connection_type(ConnectionType::Close);
    response
}

fn shutting_down() -> ApiResponse {
    let mut response =
        response::error_text(StatusCode::SERVICE_UNAVAILABLE, &b"server is shutting down\n"[..]);
    response.head_mut().set_connection_type(ConnectionType::Close);
    response
}

/// Redirects to the canonical path, preserving the query. Like Go's server, includes an HTML link
/// in responses to GET.
fn redirect(path: &[u8], query: Option<&str>, method: &Method) -> ApiResponse {
    let mut location = path::encode(&path::clean(path));
    if let Some(query) = query.filter(|query| !query.is_empty()) {
        location.push('?');
        location.push_str(query);
    }
    let mut response = if method == Method::GET || method == Method::HEAD {
        let page = if method == Method::GET {
            format!("<a href=\"{}\">Moved Permanently</a>.\n\n", html_escaped(&location))
        } else {
            String::new()
        };
        response::whole(StatusCode::MOVED_PERMANENTLY, "text/html; charset=utf-8", page)
    } else {
        response::empty(StatusCode::MOVED_PERMANENTLY)
    };
    if let Ok(value) = HeaderValue::from_str(&location) {
        response.headers_mut().insert(header::LOCATION, value);
    }
    response
}

fn html_escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(['&', '<', '>', '"', '\'']) {
        return Cow::Borrowed(text);
    }
    let escaped = text
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&#34;")
        .replace('\'', "&#39;");
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_map_to_routes() {
        for (route, path) in Route::ALL {
            assert_eq!(Route::of(path.as_bytes()), Some(route), "{path}");
        }
        for (path, expected) in [
            ("/v2/keys", Some(Route::V2Keys)),
            ("/v2/keys/_etcd/registry", Some(Route::V2Keys)),
            ("/v2/keysx", None),
            ("/v2/members/leader", Some(Route::V2Members)),
            ("/v2/membersx", None),
            ("/v2/auth", None),
            ("/v2/stats", None),
            ("/kv", Some(Route::Kv)),
            ("/kvx", None),
            ("/services/web", Some(Route::Services)),
            ("/servicesx", None),
            ("/v3beta/kv/range", Some(Route::Gateway)),
            ("/livez/x", None),
            ("/metrics/", None),
            ("", None),
        ] {
            assert_eq!(Route::of(path.as_bytes()), expected, "{path}");
        }
    }
}
