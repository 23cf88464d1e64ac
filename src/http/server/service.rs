//! The actix service that handles each HTTP request. It is called directly, bypassing actix-web's
//! router and middleware. It enforces the cross-origin policy, and adapts responses for HTTP/1.0
//! clients and half-closed connections.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
};

use actix_http::{ConnectionType, Request, StatusCode, Version, body::MessageBody as _};
use actix_web::dev::{Service, ServiceFactory, always_ready};

use crate::{
    http::{
        api_set::ApiSet,
        cors::{self, AllowedOrigin, Cors},
        response::{self, ApiBody, ApiResponse, RouteOutcome},
        server::{
            connection::{ConnectionState, NO_EVENT, end_with_connection},
            route,
            tracking::TrackedRequest,
        },
    },
    service::ApiContext,
};

/// Creates the service for each worker of a listener.
#[derive(Clone)]
pub struct ApiServiceFactory {
    api: Arc<ApiContext>,
    cors: Cors,
    apis: ApiSet,
}

impl ApiServiceFactory {
    /// Creates a factory for a listener with these APIs.
    pub fn new(api: Arc<ApiContext>, apis: ApiSet) -> ApiServiceFactory {
        let cors = Cors::new(&api.settings.cors);
        ApiServiceFactory { api, cors, apis }
    }
}

impl ServiceFactory<Request> for ApiServiceFactory {
    type Response = ApiResponse;
    type Error = Infallible;
    type Config = ();
    type Service = ApiService;
    type InitError = ();
    type Future = Ready<Result<ApiService, ()>>;

    fn new_service(&self, (): ()) -> Self::Future {
        crate::actors::mailbox::wake_batch::start(); // runs on the worker's own thread
        let (api, cors, apis) = (Rc::new(Arc::clone(&self.api)), self.cors.clone(), self.apis);
        ready(Ok(ApiService { api, cors, apis }))
    }
}

/// A worker's reference to the context. Cloning it touches no memory that other threads write.
type WorkerApi = Rc<Arc<ApiContext>>;

/// Handles the requests of a listener on one worker.
pub struct ApiService {
    api: WorkerApi,
    cors: Cors,
    apis: ApiSet,
}

impl Service<Request> for ApiService {
    type Response = ApiResponse;
    type Error = Infallible;
    type Future = ApiFuture;

    always_ready!();

    fn call(&self, request: Request) -> ApiFuture {
        let connection = ConnectionState::of(&request);
        let mut delivery = Delivery {
            tracked: TrackedRequest::new(&request, connection.as_deref()),
            api: Rc::clone(&self.api),
            connection,
            is_http10: request.version() == Version::HTTP_10,
            awaits_event: false,
            allowed_origin: self.cors.allowed(request.head()),
        };
        match delivery.tracked.begin(|| route::route(&self.api, &self.cors, self.apis, request)) {
            RouteOutcome::Now(response) => ApiFuture::Now(Some(delivery.finish(response))),
            RouteOutcome::Later(future) => ApiFuture::Later(future, delivery),
            RouteOutcome::Awaiting(future) => {
                delivery.awaits_event = true;
                let future = match &delivery.connection {
                    Some(connection) => until_half_closed(Rc::clone(connection), future),
                    None => future,
                };
                ApiFuture::Later(future, delivery)
            }
        }
    }
}

/// The properties of a request that affect how its response is sent.
pub struct Delivery {
    api: WorkerApi,
    tracked: TrackedRequest,
    /// The state of an HTTP/1 connection. `None` for HTTP/2.
    connection: Option<Rc<ConnectionState>>,
    is_http10: bool,
    /// Whether the response, or the rest of its body, waits for an event.
    awaits_event: bool,
    allowed_origin: Option<AllowedOrigin>,
}

impl Delivery {
    /// Adapts the response to the client and the state of the connection.
    fn finish(&mut self, response: ApiResponse) -> ApiResponse {
        let mut response = self.tracked.finish(&self.api, response);
        cors::allow(&mut response, self.allowed_origin.take());
        let is_whole = response.body().is_whole();
        let Some(connection) = &self.connection else { return response };
        connection.count_response(is_whole);
        if is_whole {
            if connection.is_in_body() {
                // The body exceeded its handler's size limit or timed out.
                response.head_mut().set_connection_type(ConnectionType::Close);
            }
            return response;
        }
        if self.is_http10 {
            end_with_connection(response.head_mut());
        }
        if !self.awaits_event && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return response;
        }
        let connection = Rc::clone(connection);
        response.map_body(|_, mut body| {
            let mut next =
                connection.unless_half_closed(move |cx| Pin::new(&mut body).poll_next(cx));
            let chunks = futures_util::stream::poll_fn(move |cx| {
                next(cx).map(|chunk| match chunk.flatten()? {
                    Ok(chunk) => Some(chunk),
                    Err(infallible) => match infallible {},
                })
            });
            ApiBody::Stream(Box::pin(chunks))
        })
    }
}

/// Ends a request that is waiting for an event if the client has half-closed the connection and no
/// event arrives. This releases the request's resources as if the client had disconnected.
fn until_half_closed(
    connection: Rc<ConnectionState>,
    pending: Pin<Box<dyn Future<Output = ApiResponse>>>,
) -> Pin<Box<dyn Future<Output = ApiResponse>>> {
    Box::pin(async move {
        let response = connection.until_half_closed(pending).await;
        response
            .unwrap_or_else(|| response::message(StatusCode::REQUEST_TIMEOUT, NO_EVENT.as_bytes()))
    })
}

/// A future that resolves to a response. Must not be polled after completion.
#[allow(clippy::large_enum_variant, reason = "a box would cost each request an allocation")]
pub enum ApiFuture {
    /// The response is ready.
    Now(Option<ApiResponse>),
    /// The handler is still running.
    Later(Pin<Box<dyn Future<Output = ApiResponse>>>, Delivery),
}

impl Future for ApiFuture {
    type Output = Result<ApiResponse, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            ApiFuture::Now(response) => {
                Poll::Ready(Ok(response.take().expect("a future is not polled after completion")))
            }
            ApiFuture::Later(future, delivery) => {
                let polled = delivery.tracked.trace.enter(|| future.as_mut().poll(cx));
                polled.map(|response| Ok(delivery.finish(response)))
            }
        }
    }
}
