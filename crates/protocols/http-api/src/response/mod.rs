//! Builds responses, and maps every outcome to its status code, headers and message.
//!
//! | outcome | status | `X-Sqlrep-Outcome` |
//! | --- | --- | --- |
//! | write executed; SQL errors are in the results | 200 | `committed`; `failed` if no effect |
//! | retried write whose response wasn't stored | 200 with `error` | `committed` |
//! | write may or may not have been executed | 200 with `error` | `unknown` |
//! | not executed, can be retried | 503, 429, 408; 200 if stale | `refused` |
//! | transaction conflict, can be retried as a whole | 409 | `refused` |
//! | not executed, a retry would fail too | 400, 409, 413 | `refused` |
//! | idempotency key belongs to another request | 422 | `refused` |
//! | unknown session or database | 404 | `refused` |
//! | session has ended | 410 | `refused`, `committed` or `unknown` |
//! | redirect to the leader | 301 | `refused` |
//!
//! Invariant: a statement with an ambiguous outcome never gets a 5xx, because clients retry on 5xx.
//! `Admin` calls are safe to repeat, so their errors are 500, as in rqlite.

pub(crate) mod budget;
pub(crate) mod render;

use crate::format::json;
use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{Either, Full};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER};
use sqlrep_access::JwtRejection;
use sqlrep_changes::Cursor;
use sqlrep_core::{CatalogError, ReadError, Retry, WriteError};
use sqlrep_lexer::shorten_message;
use sqlrep_service::catalog::DatabaseError;
use sqlrep_service::gate::Denial;
use sqlrep_service::messages::{NAMESPACE, NO_USER};
use sqlrep_service::users::UsersError;
use sqlrep_service::{AdminError, End, FeedError, FileError, SessionError};
use std::io;

/// A response body, either buffered or streamed.
pub(crate) type ResponseBody = Either<Full<Bytes>, UnsyncBoxBody<Bytes, io::Error>>;

/// An HTTP response.
pub(crate) type Response = hyper::Response<ResponseBody>;

/// Header that reports whether a request took effect.
pub(crate) const OUTCOME: HeaderName = HeaderName::from_static("x-sqlrep-outcome");

const INDEX: HeaderName = HeaderName::from_static("x-sqlrep-index");
const POSITION: HeaderName = HeaderName::from_static("x-sqlrep-position");
const CLUSTER: HeaderName = HeaderName::from_static("x-sqlrep-cluster");
const NOSNIFF: HeaderName = HeaderName::from_static("x-content-type-options");

/// An error that prevents a request from returning results.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum ApiError {
    /// The parameters or the body are invalid.
    #[error("{0}")]
    BadRequest(String),
    /// A bad request for which rqlite sends no message.
    #[error("")]
    BadRequestSilent,
    #[error("")]
    NoSuchPath,
    /// An rqlite endpoint that sqlrep doesn't implement.
    #[error("{0} is not available in this release of sqlrep")]
    NotImplemented(&'static str),
    /// The user lost its access during the request.
    #[error("the outcome is unknown: the user was removed or changed during the request")]
    Revoked,
    /// The node doesn't serve this client.
    #[error(transparent)]
    Denied(#[from] Denial),
    /// The node stopped serving this client during the request.
    #[error("the outcome is unknown: {0}")]
    Interrupted(Denial),
    /// Authentication failed or a permission is missing. The response doesn't reveal which.
    #[error("")]
    Unauthorized,
    /// The client's JWT is missing or grants no access.
    #[error(transparent)]
    Jwt(#[from] JwtRejection),
    /// The route requires a user, but the node has only JWT keys.
    #[error("a JWT grants no access to this endpoint; start the node with --auth to add users")]
    UserRequired,
    /// The route doesn't accept the request's method.
    #[error("")]
    MethodNotAllowed,
    /// The body exceeds the size limit.
    #[error(
        "the request body is longer than the limit of {limit} bytes; use /db/load for files of \
         any size, or raise {flag}"
    )]
    BodyTooLarge { limit: usize, flag: &'static str },
    /// The client's address exceeded its request rate limit.
    #[error("rate limit exceeded: too many requests per second from this address; try again later")]
    RateLimited,
    /// The memory budget for request bodies is exhausted.
    #[error("too many bytes of requests are in flight; try again later")]
    RequestMemoryFull,
    /// A query's response doesn't fit in the memory budget for responses.
    #[error("response memory limit reached; try again later, or request fewer rows")]
    ResponseMemoryFull { bytes: usize },
    /// A query's response is larger than the whole memory budget for responses.
    #[error(
        "the response has {bytes} bytes, but the limit is {limit} (this node's --memory); request \
         fewer rows or smaller values"
    )]
    ResponseTooLarge { bytes: usize, limit: usize },
    /// The combined number of statements and parameters exceeds the limit.
    #[error("the request has more than {limit} statements and parameters")]
    TooManyItems { limit: usize },
    /// The body arrived too slowly.
    #[error("timed out reading the request body")]
    BodyTimeout,
    /// The wait for a queued write timed out.
    #[error("timed out waiting for the queued write; it is still queued and will be executed")]
    QueueTimeout,
    /// The body was truncated or malformed.
    #[error("failed to read the request body: {0}")]
    BodyUnreadable(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The client asked to be redirected to the leader, which is at this URL.
    #[error("the leader is at {0}")]
    Redirect(String),
    /// The cluster has no leader.
    #[error("leader not found")]
    NoLeader,
    /// The cluster has a leader, but its HTTP address is unknown.
    #[error("leader not found")]
    LeaderUnreachable,
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Session(SessionError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Feed(#[from] FeedError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Users(#[from] UsersError),
    #[error("{NO_USER} {0:?}")]
    NoSuchUser(String),
    #[error("the user {0:?} exists already")]
    UserExists(String),
    /// The message is that of libSQL's server.
    #[error("{NAMESPACE} `{0}` doesn't exist")]
    NoSuchDatabase(String),
    /// The message is that of libSQL's server.
    #[error("{NAMESPACE} `{0}` already exists")]
    DatabaseExists(String),
    #[error("no deleted database was named {0:?}; a deleted database is purged after 24 hours")]
    NoDeletedDatabase(String),
    /// The server has its maximum number of change streams.
    #[error("this node serves its maximum of {limit} change streams; try again later")]
    TooManyStreams { limit: usize },
    /// An `Admin` call failed. `call` names the operation in the message.
    #[error("{call}: {source}")]
    Admin {
        call: &'static str,
        /// The cause of the failure.
        source: AdminError,
    },
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Write(error) => Self::Write(error),
            SessionError::Read(error) => Self::Read(error),
            error => Self::Session(error),
        }
    }
}

impl ApiError {
    /// Converts an error that concerns the database `name`.
    pub(crate) fn of_database(name: &str, error: DatabaseError) -> Self {
        match error {
            DatabaseError::NotFound => Self::NoSuchDatabase(name.to_owned()),
            DatabaseError::Change(CatalogError::Exists) => Self::DatabaseExists(name.to_owned()),
            error => error.into(),
        }
    }

    /// Returns whether the request can be retried.
    pub(crate) fn retry(&self) -> Retry {
        match self {
            Self::Write(error) => error.retry(),
            Self::Read(error) => error.retry(),
            Self::Session(error) => error.retry(),
            Self::File(error) => error.retry(),
            Self::Feed(error) => error.retry(),
            Self::Database(error) => error.retry(),
            Self::Users(error) => error.retry(),
            Self::Admin { source, .. } => source.retry(),
            Self::BodyTimeout
            | Self::BodyUnreadable(_)
            | Self::RequestMemoryFull
            | Self::ResponseMemoryFull { .. } => Retry::Safe,
            Self::NoLeader | Self::LeaderUnreachable => Retry::Safe,
            Self::RateLimited | Self::TooManyStreams { .. } => Retry::Safe,
            Self::QueueTimeout | Self::Revoked | Self::Interrupted(_) => Retry::Ambiguous,
            _ => Retry::Useless,
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::NoSuchPath
            | Self::NotImplemented(_)
            | Self::NoSuchDatabase(_)
            | Self::NoSuchUser(_)
            | Self::NoDeletedDatabase(_) => StatusCode::NOT_FOUND,
            Self::Unauthorized | Self::Jwt(_) | Self::UserRequired | Self::Revoked => {
                StatusCode::UNAUTHORIZED
            }
            Self::Denied(_) | Self::Interrupted(_) => StatusCode::FORBIDDEN,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::BodyTooLarge { .. } | Self::TooManyItems { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::RateLimited
            | Self::TooManyStreams { .. }
            | Self::RequestMemoryFull
            | Self::ResponseMemoryFull { .. } => StatusCode::TOO_MANY_REQUESTS,
            Self::BodyTimeout | Self::QueueTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::Redirect(_) => StatusCode::MOVED_PERMANENTLY,
            Self::Feed(FeedError::Disabled) | Self::UserExists(_) => StatusCode::CONFLICT,
            Self::Users(error) => match error.retry() {
                Retry::Safe => StatusCode::SERVICE_UNAVAILABLE,
                Retry::Ambiguous => StatusCode::GATEWAY_TIMEOUT,
                Retry::Useless => StatusCode::CONFLICT,
            },
            Self::NoLeader | Self::Feed(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::LeaderUnreachable => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Write(error) => write_error_status(error),
            Self::Read(error) => read_error_status(error),
            Self::Session(error) => session_error_status(error),
            Self::File(error) => file_error_status(error),
            Self::Admin { source, .. } => admin_error_status(source),
            Self::Database(error) => database_error_status(error),
            Self::BadRequest(_)
            | Self::DatabaseExists(_)
            | Self::BadRequestSilent
            | Self::BodyUnreadable(_)
            | Self::ResponseTooLarge { .. } => StatusCode::BAD_REQUEST,
        }
    }
}

fn write_error_status(error: &WriteError) -> StatusCode {
    match (error, error.retry()) {
        (WriteError::Overloaded | WriteError::KeyTableFull, _) => StatusCode::TOO_MANY_REQUESTS,
        (WriteError::TooLarge { .. }, _) => StatusCode::PAYLOAD_TOO_LARGE,
        (WriteError::Conflict, _) => StatusCode::CONFLICT,
        (WriteError::KeyReused, _) => StatusCode::UNPROCESSABLE_ENTITY,
        (WriteError::ReplyNotKept { .. }, _) => StatusCode::OK,
        (_, Retry::Ambiguous) => StatusCode::OK,
        (_, Retry::Safe) => StatusCode::SERVICE_UNAVAILABLE,
        (_, Retry::Useless) => StatusCode::BAD_REQUEST,
    }
}

fn read_error_status(error: &ReadError) -> StatusCode {
    match error {
        ReadError::Stale => StatusCode::OK,
        ReadError::Overloaded => StatusCode::TOO_MANY_REQUESTS,
        ReadError::OtherCluster { .. } => StatusCode::CONFLICT,
        ReadError::Unbound => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn session_error_status(error: &SessionError) -> StatusCode {
    match error {
        SessionError::NotFound => StatusCode::NOT_FOUND,
        SessionError::Ended(_) => StatusCode::GONE,
        SessionError::ReadOnly | SessionError::Open(_) | SessionError::Outdated => {
            StatusCode::CONFLICT
        }
        SessionError::Full { .. } => StatusCode::TOO_MANY_REQUESTS,
        SessionError::TooLong { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        SessionError::Write(error) => write_error_status(error),
        SessionError::Read(error) => read_error_status(error),
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn file_error_status(error: &FileError) -> StatusCode {
    match (error, error.retry()) {
        (FileError::Conflict, _) => StatusCode::CONFLICT,
        (FileError::Busy, _) => StatusCode::TOO_MANY_REQUESTS,
        (_, Retry::Ambiguous) => StatusCode::OK,
        (_, Retry::Safe) => StatusCode::SERVICE_UNAVAILABLE,
        (_, Retry::Useless) => StatusCode::BAD_REQUEST,
    }
}

fn database_error_status(error: &DatabaseError) -> StatusCode {
    match (error, error.retry()) {
        (DatabaseError::Disabled | DatabaseError::NotFound, _) => StatusCode::NOT_FOUND,
        (DatabaseError::Change(CatalogError::Unbound), _) => StatusCode::CONFLICT,
        // libSQL's clients would take a 200 for a success.
        (_, Retry::Ambiguous) => StatusCode::INTERNAL_SERVER_ERROR,
        (_, Retry::Safe) => StatusCode::SERVICE_UNAVAILABLE,
        (_, Retry::Useless) => StatusCode::BAD_REQUEST,
    }
}

fn admin_error_status(error: &AdminError) -> StatusCode {
    match error {
        AdminError::NoLeader => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Builds the response for an error.
pub(crate) fn error_response(api_error: &ApiError, pretty: bool) -> Response {
    let status = api_error.status();
    let mut response = match api_error {
        ApiError::BadRequestSilent
        | ApiError::NoSuchPath
        | ApiError::Unauthorized
        | ApiError::MethodNotAllowed => empty(status),
        ApiError::Redirect(location) => redirect(status, location),
        ApiError::Admin {
            source: AdminError::NoLeader,
            ..
        } => text(status, "leader not found"),
        ApiError::Admin {
            call,
            source: AdminError::UnknownNode(_),
        } => text(status, &format!("{call}: node not found in cluster")),
        ApiError::Write(WriteError::ReplyNotKept { at }) => {
            let mut response = json(render::results_not_stored(&api_error.to_string()), pretty);
            set_index_header(&mut response, at.index.into());
            response
        }
        _ if status == StatusCode::OK => json(render::error(&api_error.to_string()), pretty),
        _ => text(status, &api_error.to_string()),
    };
    let headers = response.headers_mut();
    let outcome = match api_error.retry() {
        _ if matches!(
            api_error,
            ApiError::Write(WriteError::ReplyNotKept { .. })
                | ApiError::Session(SessionError::Ended(End::Committed(_)))
        ) =>
        {
            "committed"
        }
        Retry::Ambiguous => "unknown",
        Retry::Safe | Retry::Useless => "refused",
    };
    headers.insert(OUTCOME, HeaderValue::from_static(outcome));
    if matches!(status.as_u16(), 429 | 503) {
        headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

/// Returns the `X-Sqlrep-Outcome` value for a write that was executed. `failed` means that the
/// write changed nothing.
pub(crate) fn write_outcome_header(failed: bool) -> HeaderValue {
    HeaderValue::from_static(if failed { "failed" } else { "committed" })
}

/// Number of headers in the response to an authenticated write. Reserving them in advance avoids
/// rehashing the header map.
const HEADER_CAPACITY: usize = 12;

pub(crate) fn with_body(status: StatusCode, body: Bytes, content_type: &'static str) -> Response {
    let mut response = Response::new(Either::Left(Full::new(body)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.reserve(HEADER_CAPACITY);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Builds a response without a body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Either::Left(Full::default()));
    *response.status_mut() = status;
    response
}

/// Builds a plain-text error response, as Go's `http.Error` does.
fn text(status: StatusCode, message: &str) -> Response {
    let mut response = plain(status, format!("{}\n", shorten_message(message)));
    response
        .headers_mut()
        .insert(NOSNIFF, HeaderValue::from_static("nosniff"));
    response
}

pub(crate) fn plain(status: StatusCode, text: String) -> Response {
    with_body(status, text.into(), "text/plain; charset=utf-8")
}

/// Builds the response for a static file of the console.
pub(crate) fn file(text: &'static str, content_type: &'static str) -> Response {
    let mut response = with_body(
        StatusCode::OK,
        Bytes::from_static(text.as_bytes()),
        content_type,
    );
    response
        .headers_mut()
        .insert(NOSNIFF, HeaderValue::from_static("nosniff"));
    response
}

pub(crate) fn json(compact: Vec<u8>, pretty: bool) -> Response {
    json_response(format_json(compact, pretty).into())
}

/// Indents compact JSON if the client asked for `pretty`.
pub(crate) fn format_json(compact: Vec<u8>, pretty: bool) -> Vec<u8> {
    if pretty {
        json::indented(&compact)
    } else {
        compact
    }
}

/// Builds a response from JSON that is already formatted.
pub(crate) fn json_response(body: Bytes) -> Response {
    with_body(StatusCode::OK, body, "application/json; charset=utf-8")
}

/// Builds a redirect. A location that is not a valid header value is treated as an unreachable
/// leader.
fn redirect(status: StatusCode, location: &str) -> Response {
    let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) else {
        return error_response(&ApiError::LeaderUnreachable, false);
    };
    let mut response = with_body(status, Bytes::new(), "application/json; charset=utf-8");
    response.headers_mut().insert(LOCATION, location);
    response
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
