//! What the APIs use to declare their routes, and to read a request's path.
//!
//! Keys are arbitrary bytes, which actix-web's path parameters cannot hold. An API for keys is
//! therefore a [`Prefix`] with one handler, which calls [`path_tail`].

use std::{borrow::Cow, sync::Arc};

use actix_web::{
    Error, FromRequest, Handler, HttpRequest, HttpResponse, Resource, Responder, Route,
    dev::{
        AppService, HttpServiceFactory, ResourceDef, ServiceRequest, ServiceResponse, fn_service,
    },
    http::{
        Method, StatusCode,
        header::{self, HeaderValue},
    },
    web,
};

use super::{
    path,
    response::{self, ApiResponse},
};
use crate::service::ApiContext;

/// The extractor for the member's context.
pub type Api = web::Data<ApiContext>;

/// One handler for a path and everything below it. A scope with a default route does the same, but
/// allocates three futures for each request instead of one.
pub struct Prefix<H>(pub &'static str, pub H);

impl<H> HttpServiceFactory for Prefix<H>
where
    H: AsyncFn(&HttpRequest) -> HttpResponse + Copy + 'static,
{
    fn register(self, config: &mut AppService) {
        let Prefix(path, handler) = self;
        let service = fn_service(move |request: ServiceRequest| {
            // The middleware has moved the body to the extensions.
            let (request, _) = request.into_parts();
            async move {
                let response = handler(&request).await;
                Ok::<_, Error>(ServiceResponse::new(request, response))
            }
        });
        config.register_service(ResourceDef::root_prefix(path), None, service, None);
    }
}

/// Returns the member's context, without the reference counting of [`Api`].
pub fn api_of(request: &HttpRequest) -> &Arc<ApiContext> {
    request.app_data::<Api>().expect("the application has the context")
}

/// Returns the path without escapes. Only middleware can see one that is invalid.
pub fn decoded_path(request: &HttpRequest) -> Cow<'_, [u8]> {
    let raw = request.path().as_bytes();
    path::decode(raw).unwrap_or(Cow::Borrowed(raw))
}

/// Returns the decoded path below the scope of the handler. It is empty or begins with a slash.
pub fn path_tail(request: &HttpRequest) -> Cow<'_, [u8]> {
    match decoded_path(request) {
        Cow::Borrowed(path) => Cow::Borrowed(&path[matched_len(request)..]),
        Cow::Owned(mut path) => Cow::Owned(path.split_off(matched_len(request))),
    }
}

/// Returns the length of the part of the decoded path that scopes and resources have matched.
pub fn matched_len(request: &HttpRequest) -> usize {
    request.match_info().as_str().len() - request.match_info().unprocessed().len()
}

/// Returns the remainder of `path` if it equals `scope` or lies below it.
pub fn strip_scope<'a>(path: &'a [u8], scope: &str) -> Option<&'a [u8]> {
    path.strip_prefix(scope.as_bytes()).filter(|rest| rest.is_empty() || rest[0] == b'/')
}

/// Returns the route for the methods that a resource lacks. `allow` lists those that it has.
pub fn only(allow: &'static str) -> Route {
    web::to(move || async move { response::method_not_allowed(Some(allow)) })
}

/// Returns a resource whose only method is GET.
pub fn get_only<Args: FromRequest + 'static>(
    path: &str,
    handler: impl Handler<Args, Output: Responder + 'static>,
) -> Resource {
    web::resource(path).get(handler).default_service(only("GET"))
}

/// Redirects to the canonical path, preserving the query. Like Go's server, includes an HTML link
/// in responses to GET.
pub fn redirect(path: &[u8], query: Option<&str>, method: &Method) -> ApiResponse {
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
