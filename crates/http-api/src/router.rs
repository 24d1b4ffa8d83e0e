//! The request pipeline. As in rqlite, a request is checked in this order: origin, OPTIONS, query
//! parameters, route, authorization and method. The route's handler runs after that, and every
//! response gets the common headers.

use crate::access::auth::Authorizer;
use crate::access::browser::BrowserPolicy;
use crate::access::client_limits::{ClientLimiter, ConnectionPermit};
use crate::changes::Streams;
use crate::monitoring::change_feed::FeedReport;
use crate::monitoring::metrics;
use crate::options::{API_VERSION, RELEASE};
use crate::request::params::Params;
use crate::response::{ApiError, Response, empty, error_response};
use crate::routes::Route;
use crate::sql::hrana;
use crate::sql::queue::Queue;
use crate::{AccessOptions, Api};
use bytes::Bytes;
use hyper::body::Body;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE,
};
use hyper::{HeaderMap, Method, Request, StatusCode};
use sqlrep_changes::Cursor;
use sqlrep_env::MemoryBudget;
use sqlrep_hrana::Hrana;
use sqlrep_service::{Metric, Role};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const VERSION: HeaderName = HeaderName::from_static("x-rqlite-version");
const OWN_VERSION: HeaderName = HeaderName::from_static("x-sqlrep-version");
const SERVED_BY: HeaderName = HeaderName::from_static("x-rqlite-served-by");
const INDEX: HeaderName = HeaderName::from_static("x-sqlrep-index");
const POSITION: HeaderName = HeaderName::from_static("x-sqlrep-position");
const CLUSTER: HeaderName = HeaderName::from_static("x-sqlrep-cluster");

/// Request headers that cross-origin pages may send.
const ALLOWED_HEADERS: &str = "Content-Type, Idempotency-Key, Idempotency-Index, Last-Event-ID";

/// Request headers that cross-origin pages may send when authentication is enabled.
const ALLOWED_WITH_USERS: &str =
    "Content-Type, Idempotency-Key, Idempotency-Index, Last-Event-ID, Authorization";

/// Value of `WWW-Authenticate`. The realm is rqlite's, because browsers store passwords by realm.
const BASIC_CHALLENGE: &str = "Basic realm=\"rqlite\"";

/// An HTTP request without its body.
pub(crate) struct Call<'a> {
    pub(crate) method: &'a Method,
    pub(crate) path: &'a str,
    pub(crate) raw_query: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) params: Params<'a>,
}

impl Call<'_> {
    pub(crate) fn pretty(&self) -> bool {
        self.params.has("pretty")
    }

    pub(crate) fn content_type(&self) -> &[u8] {
        self.headers
            .get(CONTENT_TYPE)
            .map_or(b"", HeaderValue::as_bytes)
    }
}

/// Dispatches requests to their handlers, and holds the state that the handlers share.
pub(crate) struct Router {
    pub(crate) api: Api,
    pub(crate) local_addr: SocketAddr,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) browsers: BrowserPolicy,
    pub(crate) queue: Queue,
    pub(crate) limiter: Arc<ClientLimiter>,
    pub(crate) hrana: Hrana,
    pub(crate) streams: Arc<Streams>,
    /// Memory budget for request bodies.
    pub(crate) bodies: Arc<MemoryBudget>,
    /// Memory budget for large responses that are being sent.
    pub(crate) responses: Arc<MemoryBudget>,
    /// This node's advertised HTTP address.
    served_by: Option<HeaderValue>,
    allow_origin: Option<HeaderValue>,
}

impl Router {
    pub(crate) fn new(api: Api, local_addr: SocketAddr, access: &AccessOptions) -> Self {
        let header = |text: &str| HeaderValue::from_str(text).ok();
        let status = api.admin.status();
        let traffic = MemoryBudget::new(api.options.traffic_bytes_max);
        let (database, queued) = (api.database.clone(), api.options.queue.clone());
        Self {
            served_by: header(&status.http_address),
            queue: Queue::new(database, queued, status.started_unix_ms),
            allow_origin: api.options.allow_origin.as_deref().and_then(header),
            limiter: ClientLimiter::new(
                api.options.caller.clone(),
                api.options.connections_max,
                api.options.bodies_bytes_max,
            ),
            authorizer: Authorizer::new(api.options.users.clone(), access.jwt_keys.clone()).into(),
            browsers: BrowserPolicy::new(&api.options, local_addr, &access.browser_hosts),
            hrana: hrana::new(&api),
            streams: Streams::new(&api.options),
            bodies: MemoryBudget::inside(&traffic, api.options.bodies_bytes_max),
            responses: MemoryBudget::inside(&traffic, api.options.answers_bytes_max),
            api,
            local_addr,
        }
    }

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
                    let call = Call {
                        method: &head.method,
                        path: head.uri.path(),
                        raw_query,
                        headers: &head.headers,
                        params,
                    };
                    match self.dispatch(&call, body, permit).await {
                        Ok(response) => response,
                        Err(api_error) => error_response(&api_error, call.pretty()),
                    }
                }
            }
        };
        self.add_headers(response.headers_mut());
        response
    }

    async fn dispatch<B>(
        &self,
        call: &Call<'_>,
        body: B,
        permit: &ConnectionPermit,
    ) -> Result<Response, ApiError>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        if !permit.check_rate_limit() {
            return Err(ApiError::RateLimited);
        }
        let route = Route::find(call.path).ok_or(ApiError::NoSuchPath)?;
        if let Some(needs) = route.permissions(call.method) {
            let cache = &permit.auth_cache;
            self.authorizer.authorize(call, needs, cache).await?;
        }
        if !route.accepts(call.method) {
            return Err(ApiError::MethodNotAllowed);
        }
        route.handle(self, call, body, permit).await
    }

    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let feed = FeedReport::of(self);
        metrics::collect(&self.api.admin.status(), self.queue.counts(), &feed)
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

    /// Sets `X-Rqlite-Served-By` to the leader's Raft address if the request was forwarded, or else
    /// to this node's HTTP address.
    pub(crate) fn served_by(&self, response: &mut Response, leader: Option<&str>) {
        let value = match leader {
            Some(address) => HeaderValue::from_str(address).ok(),
            None => self.served_by.clone(),
        };
        if let Some(value) = value {
            response.headers_mut().insert(SERVED_BY, value);
        }
    }

    /// Returns the timeout for operations that wait for other nodes.
    pub(crate) fn members_timeout(&self, call: &Call<'_>) -> Duration {
        call.params
            .duration("timeout")
            .unwrap_or(self.api.options.members_timeout)
    }

    /// Fails with a redirect to the leader if the request has the `redirect` parameter and this
    /// node is not the leader.
    pub(crate) async fn redirect(&self, call: &Call<'_>) -> Result<(), ApiError> {
        if !call.params.has("redirect") || self.api.admin.role() == Role::Leader {
            return Ok(());
        }
        let leader = self.api.admin.leader(self.members_timeout(call)).await;
        let address = leader.ok_or(ApiError::NoLeader)?.http_address;
        let address = address.ok_or(ApiError::LeaderUnreachable)?;
        let (mark, query) = call.raw_query.map_or(("", ""), |query| ("?", query));
        Err(ApiError::Redirect(format!(
            "{}{address}{}{mark}{query}",
            self.scheme(),
            call.path
        )))
    }

    /// Returns the URL scheme for any node's HTTP address. This assumes that all nodes use TLS if
    /// this node does.
    pub(crate) fn scheme(&self) -> &'static str {
        match self.api.options.tls {
            Some(_) => "https://",
            None => "http://",
        }
    }
}

/// Sets `X-Sqlrep-Index`, which a client can pass as `min_index` in a later read.
pub(crate) fn set_index_header(response: &mut Response, index: u64) {
    response
        .headers_mut()
        .insert(INDEX, HeaderValue::from(index));
}

/// Sets `X-Sqlrep-Position`. Unlike a log index, a position yields a gap in the change feed of
/// another cluster.
pub(crate) fn set_position_header(response: &mut Response, position: Cursor) {
    let value = HeaderValue::try_from(position.to_string()).expect("a position is printable ASCII");
    response.headers_mut().insert(POSITION, value);
}

/// Sets `X-Sqlrep-Cluster`, which identifies the cluster that the log index belongs to.
pub(crate) fn set_cluster_header(response: &mut Response, cluster: sqlrep_core::ClusterId) {
    if let Ok(value) = HeaderValue::from_str(&cluster.to_string()) {
        response.headers_mut().insert(CLUSTER, value);
    }
}
