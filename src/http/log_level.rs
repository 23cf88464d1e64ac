//! `PUT /config/local/log` with `{"Level":"DEBUG"}` changes the member's log level until it
//! restarts, as in etcd 2 through 3.4. With authentication enabled, it is restricted to `root`.

use std::sync::Arc;

use actix_http::{Method, Request, StatusCode};
use serde::Deserialize;

use super::{
    body,
    response::{self, ApiResponse},
    v2::members::unauthorized,
};
use crate::{
    http::{credentials::v2_credentials, response::RouteOutcome},
    service::ApiContext,
};

#[derive(Deserialize)]
struct LevelRequest {
    #[serde(rename = "Level", alias = "level")]
    level: String,
}

/// Handles a request to change the log level.
pub fn handle(api: &Arc<ApiContext>, request: &mut Request) -> RouteOutcome {
    const BODY_BYTES_MAX: usize = 1024;
    if request.method() != Method::PUT {
        return RouteOutcome::Now(response::method_not_allowed(Some("PUT")));
    }
    let (api, declared) = (Arc::clone(api), body::declared_len(request.head()));
    let credentials = v2_credentials(request);
    let payload = request.take_payload();
    RouteOutcome::later(async move {
        // Authorize after reading the body, because users may change in the meantime.
        let body = body::read(payload, declared, BODY_BYTES_MAX, None).await;
        if let Err(error) = credentials.authorize_root_or_token(&api).await {
            return unauthorized(error);
        }
        match body {
            Ok(bytes) => change(&api, &bytes),
            Err(_) => bad_request("expected a JSON body such as {\"Level\":\"DEBUG\"}"),
        }
    })
}

fn change(api: &ApiContext, bytes: &[u8]) -> ApiResponse {
    let Ok(LevelRequest { level }) = serde_json::from_slice(bytes) else {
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
