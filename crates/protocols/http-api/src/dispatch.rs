//! The request pipeline. As in rqlite, a request is checked in this order: origin, OPTIONS, query
//! parameters, route, authorization and method. The route's handler runs after that, and every
//! response gets the common headers. Only the handler looks a database up, so a client without
//! access can't learn whether it exists.

use crate::access::auth::Login;
use crate::access::client_limits::ConnectionPermit;
use crate::access::revocation::Revocation;
use crate::options::{API_VERSION, RELEASE};
use crate::request::Call;
use crate::request::params::Params;
use crate::response::{ApiError, Response, empty, error_response};
use crate::router::Router;
use crate::routes::Route;
use crate::sql::hrana;
use bytes::Bytes;
use hyper::body::Body;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, HeaderName, HeaderValue, WWW_AUTHENTICATE,
};
use hyper::{HeaderMap, Method, Request, StatusCode};
use sqlrep_service::catalog::DEFAULT_DATABASE;
use sqlrep_service::monitor::Caller;
use std::pin::pin;
use std::sync::OnceLock;

const VERSION: HeaderName = HeaderName::from_static("x-rqlite-version");
const OWN_VERSION: HeaderName = HeaderName::from_static("x-sqlrep-version");

/// Request headers that cross-origin pages may send.
const ALLOWED_HEADERS: &str = "Content-Type, Idempotency-Key, Idempotency-Index, Last-Event-ID";

/// Request headers that cross-origin pages may send when authentication is enabled.
const ALLOWED_WITH_USERS: &str =
    "Content-Type, Idempotency-Key, Idempotency-Index, Last-Event-ID, Authorization";

/// Value of `WWW-Authenticate`. The realm is rqlite's, because browsers store passwords by realm.
const BASIC_CHALLENGE: &str = "Basic realm=\"rqlite\"";

impl Router {
    pub(crate) async fn handle<B>(&self, request: Request<B>, permit: &ConnectionPermit) -> Response
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let (head, body) = request.into_parts();
        let raw_query = head.uri.query();
        let mut response = if let Some(rejection) = self.browsers.reject(&head.headers) {
            rejection
        } else if head.method == Method::OPTIONS {
            empty(StatusCode::OK)
        } else {
            match Params::parse(raw_query.unwrap_or_default()) {
                Err(text) => error_response(&ApiError::BadRequest(text), false),
                Ok(params) => {
                    let mut call = Call {
                        method: &head.method,
                        path: head.uri.path(),
                        full_path: head.uri.path(),
                        database: DEFAULT_DATABASE.into(),
                        handle: OnceLock::new(),
                        raw_query,
                        headers: &head.headers,
                        params,
                        caller: Caller::default(),
                    };
                    let revocation = self.authorizer.revocation();
                    let result = {
                        let work =
                            pin!(self.dispatch(&mut call, body, permit, revocation.as_deref()));
                        Revocation::guard(revocation.as_ref(), work).await
                    };
                    match result.flatten() {
                        Ok(response) => response,
                        Err(error) if hrana::is_for_driver(&call) => hrana::reject(&error),
                        Err(error) => error_response(&error, call.pretty()),
                    }
                }
            }
        };
        self.add_headers(response.headers_mut());
        response
    }

    async fn dispatch<B>(
        &self,
        call: &mut Call<'_>,
        body: B,
        permit: &ConnectionPermit,
        revocation: Option<&Revocation>,
    ) -> Result<Response, ApiError>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        if !permit.check_rate_limit() {
            return Err(ApiError::RateLimited);
        }
        let (selector, path) = self.selector(call.full_path, call.headers)?;
        call.path = path;
        let route = Route::find(path).ok_or(ApiError::NoSuchPath)?;
        if !route.is_probe() {
            if let Some(denial) = permit.denial.as_ref().filter(|_| !route.is_metrics()) {
                return Err(denial.clone().into());
            }
            self.authorizer.gate.check_users()?;
        }
        if self.authorizer.lacks_users() {
            let needs = route
                .permissions(call.method)
                .filter(|_| !route.concerns_database());
            Box::pin(
                self.authorizer
                    .wait_for_users(Login::from_admin_call(call), needs),
            )
            .await?;
        }
        if let Some(revocation) = revocation {
            revocation.set_user(|| Login::from_admin_call(call).credentials());
        }
        if route.concerns_database() {
            call.database = self.select(&selector, Login::from_call(call)).await?;
        }
        let caller = permit.caller.clone().with_cancel_key(call.cancel_key()?);
        let user = match route.permissions(call.method) {
            Some(needs) => {
                self.authorizer
                    .authorize(call, needs, &permit.auth_cache)
                    .await?
            }
            None => None,
        };
        call.caller = caller.with_user(user.as_deref());
        if !route.accepts(call.method) {
            return Err(ApiError::MethodNotAllowed);
        }
        let work = pin!(route.handle(self, call, body, permit));
        match route.is_probe() {
            true => work.await,
            false => self.authorizer.guard(work).await?,
        }
    }

    fn add_headers(&self, headers: &mut HeaderMap) {
        let fixed = HeaderValue::from_static;
        headers.insert(VERSION, fixed(API_VERSION));
        headers.insert(OWN_VERSION, fixed(RELEASE));
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, fixed("OPTIONS, GET, POST"));
        if self.authorizer.has_users() {
            headers.insert(WWW_AUTHENTICATE, fixed(BASIC_CHALLENGE));
            headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, fixed(ALLOWED_WITH_USERS));
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, fixed("true"));
        } else if self.authorizer.has_jwt_keys() {
            headers.insert(WWW_AUTHENTICATE, fixed("Bearer"));
            headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, fixed(ALLOWED_WITH_USERS));
        } else {
            headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, fixed(ALLOWED_HEADERS));
        }
        if let Some(origin) = &self.allow_origin {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        }
    }
}
