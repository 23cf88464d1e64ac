//! The actix-web application, which serves everything on the client ports except gRPC.
//!
//! Each API declares its own routes. Before a request reaches one, it passes through [`tracking`],
//! [`delivery`], [`checks`] and [`audit`].

mod audit;
mod checks;
mod delivery;
mod tracking;

use std::sync::Arc;

use actix_web::{
    App, Error,
    dev::{ServiceFactory, ServiceRequest, ServiceResponse},
    middleware::{Condition, from_fn},
    web::{self, ServiceConfig},
};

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
        .wrap(Condition::new(api.monitoring.audit.is_some(), from_fn(audit::record)))
        .wrap(from_fn(checks::check))
        .wrap(from_fn(delivery::deliver))
        .wrap(from_fn(tracking::track))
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
