//! The actix-web application, which serves everything on the client ports except gRPC.
//!
//! Each API declares its own routes. On its way to one and back, a request passes through the steps of
//! [`tracking`], [`delivery`], [`checks`] and [`audit`]. They form a single middleware, because each further
//! one would allocate a future that a long poll keeps while it waits.

mod audit;
mod checks;
mod delivery;
mod tracking;

use std::{future::ready, pin::Pin, sync::Arc};

use actix_web::{
    App, Error,
    dev::{Service, ServiceFactory, ServiceRequest, ServiceResponse},
    web::{self, ServiceConfig},
};
use futures_util::{FutureExt as _, future::LocalBoxFuture};
use tokio::time::Instant;

use self::audit::HttpAuditGuard;
pub(super) use self::audit::handshake_rejected;
use super::{
    activity, api_set::ApiSet, cluster, context::WorkerContext, cors::Cors, gateway,
    host_names::HostPolicy, log_level, metrics_route, probes, response, rest, routing::Api,
    services, ui, v2,
};
use crate::config::{Config, Dashboard};

/// Builds the application of a listener, for one worker.
pub(super) fn app(
    worker: &WorkerContext,
    apis: ApiSet,
    hosts: HostPolicy,
) -> App<
    impl ServiceFactory<
        ServiceRequest,
        Config = (),
        Response = ServiceResponse,
        Error = Error,
        InitError = (),
    > + use<>,
> {
    let api = worker.api();
    App::new()
        .app_data(worker.clone())
        .app_data(Api::from(Arc::clone(api)))
        .app_data(Cors::new(&api.settings.cors))
        .app_data(hosts)
        .configure(|config| routes(config, Parts::of(apis, &api.settings)))
        .default_service(web::to(async || response::not_found()))
        .wrap_fn(serve)
}

type HandlerFuture = LocalBoxFuture<'static, Result<ServiceResponse, Error>>;

/// Runs the steps before and after the handler that `router` selects.
fn serve<S>(
    mut request: ServiceRequest,
    router: &S,
) -> impl Future<Output = Result<ServiceResponse, Error>> + use<S>
where
    S: Service<ServiceRequest, Future = HandlerFuture>,
{
    let (mut trace, started) = (tracking::start(request.request()), Instant::now());
    let has_body = delivery::prepare(&mut request);
    let allowed_origin = checks::allowed_origin(request.request());
    let (audit, mut handler) = trace.enter(|| match checks::early_response(&mut request) {
        Some(response) => {
            let response = request.into_response(response.map_into_boxed_body());
            (None, ready(Ok(response)).boxed_local())
        }
        None => (HttpAuditGuard::start(request.request()), router.call(request)),
    });
    async move {
        let response = trace.run(Pin::new(&mut handler)).await?;
        drop(handler);
        if let Some(audit) = audit {
            trace.enter(|| audit.record_response(&response));
        }
        let (request, mut response) = response.into_parts();
        if has_body && let Some(discard) = delivery::discard_unread_body(&request) {
            trace.run(Box::pin(discard).as_mut()).await;
        }
        checks::add_headers(&request, &mut response, allowed_origin);
        delivery::adapt_to_connection(&request, &mut response);
        let response = tracking::finish(trace, started, &request, response);
        Ok(ServiceResponse::new(request, response))
    }
}

/// The parts of the application that a listener serves, besides the probes.
#[allow(clippy::struct_excessive_bools, reason = "the parts are independent")]
#[derive(Clone, Copy, Debug)]
pub struct Parts {
    pub v2: bool,
    /// `/kv`, `/services` and the reports.
    pub plain: bool,
    pub gateway: bool,
    pub log_level: bool,
    pub dashboard: bool,
}

impl Parts {
    fn of(apis: ApiSet, settings: &Config) -> Parts {
        let is_for_clients = apis != ApiSet::Probes;
        let dashboard = match settings.dashboard {
            Dashboard::Off => false,
            Dashboard::Clients => is_for_clients,
            Dashboard::Http => apis == ApiSet::Http,
            Dashboard::Metrics => !is_for_clients,
        };
        let plain = is_for_clients || dashboard; // the dashboard needs these APIs
        Parts {
            v2: is_for_clients && settings.enable_v2,
            plain,
            gateway: plain && settings.enable_gateway,
            log_level: is_for_clients,
            dashboard,
        }
    }
}

/// Adds the routes. The router tries them in this order, so the busiest come first.
pub fn routes(config: &mut ServiceConfig, parts: Parts) {
    if parts.v2 {
        v2::keys::routes(config);
    }
    if parts.plain {
        config.configure(rest::routes).configure(services::routes);
    }
    if parts.gateway {
        gateway::routes(config);
    }
    config.configure(probes::routes).configure(metrics_route::routes);
    if parts.v2 {
        config
            .configure(v2::members::routes)
            .configure(v2::auth::routes)
            .configure(v2::stats::routes);
    }
    if parts.plain {
        config.configure(cluster::routes).configure(activity::routes);
    }
    if parts.log_level {
        log_level::routes(config);
    }
    if parts.dashboard {
        ui::routes(config);
    }
}
