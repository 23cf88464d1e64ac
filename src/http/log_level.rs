//! `PUT /config/local/log` with `{"Level":"DEBUG"}` changes the member's log level until it
//! restarts, as in etcd 2 through 3.4. With authentication enabled, it is restricted to `root`.

use actix_web::{
    http::StatusCode,
    web::{self, ServiceConfig},
};
use serde::Deserialize;

use super::{
    body::RequestBody,
    response::{self, ApiResponse},
    routing::{Api, only},
    v2::members::unauthorized,
};
use crate::service::v2_access::Credentials;

#[derive(Deserialize)]
struct LevelRequest {
    #[serde(rename = "Level", alias = "level")]
    level: String,
}

pub fn routes(config: &mut ServiceConfig) {
    config.service(web::resource("/config/local/log").put(change).default_service(only("PUT")));
}

async fn change(api: Api, credentials: Credentials, body: RequestBody) -> ApiResponse {
    const BODY_BYTES_MAX: usize = 1024;
    // Authorize after reading the body, because users may change in the meantime.
    let body = body.read(BODY_BYTES_MAX, None).await.unwrap_or_default();
    if let Err(error) = credentials.authorize_root_or_token(&api).await {
        return unauthorized(error);
    }
    let Ok(LevelRequest { level }) = serde_json::from_slice(&body) else {
        return bad_request("expected a JSON body such as {\"Level\":\"DEBUG\"}");
    };
    let Some(telemetry) = &api.monitoring.telemetry else { return response::not_found() };
    match telemetry.set_level(&level.to_ascii_lowercase()) {
        Ok(()) => {
            tracing::warn!(level, "changed the log level");
            response::empty(StatusCode::NO_CONTENT)
        }
        Err(error) => bad_request(&error.to_string()),
    }
}

fn bad_request(reason: &str) -> ApiResponse {
    let text = serde_json::Value::from(reason);
    response::json(StatusCode::BAD_REQUEST, format!("{{\"message\":{text}}}\n"))
}
