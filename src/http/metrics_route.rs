//! Serves `/metrics` on every listener. As in etcd, the method is ignored.

use actix_web::web::{self, ServiceConfig};

use super::{
    probes::PROBE, response::ApiResponse, routing::Api, scrape, v2::members::unauthorized,
};
use crate::service::v2_access::Credentials;

pub fn routes(config: &mut ServiceConfig) {
    config.service(web::resource("/metrics").name(PROBE).to(metrics));
}

async fn metrics(api: Api, credentials: Credentials) -> ApiResponse {
    if api.settings.metrics_auth
        && let Err(error) = credentials.authorize_root_or_token(&api).await
    {
        return unauthorized(error);
    }
    scrape::metrics(&api)
}
