//! The extractor for the sender of a request to `/kv`, `/services` or a report.

use std::{
    future::{Ready, ready},
    pin::pin,
    sync::Arc,
};

use actix_web::{FromRequest, HttpRequest, dev::Payload, http::StatusCode};
use futures_util::FutureExt as _;

use super::error::RestError;
use crate::{
    http::{
        credentials::{self, Challenge},
        long_poll::LongPoll,
        response::ApiResponse,
        v3::error::RpcError,
    },
    service::{
        ApiContext,
        auth::{Credential, PasswordError},
        caller::RequestContext,
    },
};

/// The sender of a request, who may give a user name and a password instead of a token.
pub struct HttpCaller {
    pub context: RequestContext,
    password: Option<Arc<Credential>>,
    challenge: Challenge,
}

impl FromRequest for HttpCaller {
    type Error = !;
    type Future = Ready<Result<HttpCaller, !>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Ok(HttpCaller::of(request)))
    }
}

impl HttpCaller {
    pub fn of(request: &HttpRequest) -> HttpCaller {
        let context = RequestContext { api: "http", ..credentials::caller(request) };
        // Without a token, there is no `Authorization` header either.
        let authorization =
            context.token.as_ref().and_then(|_| credentials::authorization(request));
        let password = authorization.filter(|credential| credential.login().is_some());
        HttpCaller { context, password, challenge: Challenge::for_request(request.headers()) }
    }

    /// Checks the password, or waits until this member knows the token. A request that `reads_copy`
    /// needs no leader, so it does not wait for one on account of credentials that it does not need.
    /// The futures are boxed, so that they do not enlarge that of a long poll.
    pub async fn authenticate(
        &mut self,
        api: &ApiContext,
        poll: LongPoll,
        reads_copy: bool,
    ) -> Result<(), RestError> {
        if let Some(password) = self.password.take() {
            Box::pin(self.check_password(api, &password)).await?;
            if self.context.authenticated.is_none() && !reads_copy {
                Box::pin(api.wait_for_new_credentials(&self.context)).await;
                Box::pin(self.check_password(api, &password)).await?;
            }
        } else if self.context.token.is_some() && (!reads_copy || api.is_auth_enabled()) {
            let token = pin!(api.wait_for_token(&self.context).map(Ok));
            Box::pin(poll.read(api, None, token)).await?;
        }
        Ok(())
    }

    /// Like [`Self::authenticate`], for a request that must work without a quorum.
    pub async fn authenticate_locally(&mut self, api: &ApiContext) -> Result<(), RestError> {
        if let Some(password) = self.password.take() {
            self.check_password(api, &password).await?;
        } else if api.is_auth_enabled() {
            api.wait_for_token(&self.context).await;
        }
        Ok(())
    }

    async fn check_password(
        &mut self,
        api: &ApiContext,
        password: &Credential,
    ) -> Result<(), RestError> {
        let remote = self.context.remote.map(|remote| remote.ip());
        match api.verify_login(remote, password, api.confirmation_for(&self.context)).await {
            Ok(user) => {
                self.context.authenticated = user;
                Ok(())
            }
            // Use the same message for both, to avoid revealing which users exist.
            Err(PasswordError::Wrong | PasswordError::NoPassword) => {
                Err(RestError::new(StatusCode::UNAUTHORIZED, PasswordError::Wrong.to_string()))
            }
            Err(error) => Err(RpcError::from(error).into()),
        }
    }

    /// Builds the response for an error, which asks for credentials if they are missing or wrong.
    pub fn error_response(&self, error: &RestError) -> ApiResponse {
        self.challenge.add_to(error.to_response())
    }
}
