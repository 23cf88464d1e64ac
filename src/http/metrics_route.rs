//! Serves `/metrics` on every listener. As in etcd, the method is ignored.

use actix_web::{
    HttpMessage as _, HttpRequest,
    web::{self, ServiceConfig},
};

use super::{
    cors::HasCertificate, probes::PROBE, response::ApiResponse, routing::Api, scrape,
    v2::members::unauthorized,
};
use crate::service::v2_access::Credentials;

pub fn routes(config: &mut ServiceConfig) {
    config.service(web::resource("/metrics").name(PROBE).to(metrics));
}

async fn metrics(api: Api, credentials: Credentials, request: HttpRequest) -> ApiResponse {
    if api.settings.metrics_auth
        && let Err(error) = credentials.authorize_root_or_token(&api).await
    {
        return unauthorized(error);
    }
    // Only administrators may list users. Without authentication, a certificate makes one.
    let shows_users = if api.published.state.load().auth().enabled() {
        !scrape::expiring_clients(&api).is_empty() && credentials.is_root(&api).await
    } else {
        request.conn_data::<HasCertificate>().is_some()
            || request.extensions().contains::<HasCertificate>()
    };
    scrape::metrics(&api, shows_users)
}
