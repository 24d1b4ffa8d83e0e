//! Serves libSQL's Hrana protocol ([`sqlrep_hrana`]) over HTTP: authenticates the client, reads the
//! body and sends the response.
//!
//! Errors have the same status codes as on other routes, but their bodies are JSON, because libSQL
//! clients display only JSON error messages.

use crate::access::auth::Login;
use crate::request::{Call, body};
use crate::response::budget::reserve;
use crate::response::{ApiError, Response, with_body};
use crate::router::Router;
use crate::sql::hrana_options;
use bytes::Bytes;
use hyper::body::Body;
use hyper::header::{EXPECT, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use sqlrep_hrana::HttpResponse as HranaResponse;

const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Confirms the `level` parameter. The shell of release 0.1.7 warns if it is missing.
const LEVEL: HeaderName = HeaderName::from_static("x-sqlrep-level");

pub(crate) async fn handle<B>(
    router: &Router,
    call: &Call<'_>,
    body: B,
    permit: &crate::access::client_limits::ConnectionPermit,
) -> Response
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let result = execute(router, call, body, permit).await;
    let response = result.unwrap_or_else(|api_error| error_response(&api_error));
    let status = StatusCode::from_u16(response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    match reserve(&router.responses, response.body.into()) {
        Ok(body) => {
            let mut response = with_body(status, body, response.content_type);
            let level = call.params.get("level").filter(|_| status.is_success());
            if let Some(Ok(level)) = level.map(HeaderValue::from_str) {
                response.headers_mut().insert(LEVEL, level);
            }
            response
        }
        Err(_) => {
            let text = "the request was executed, but its results were dropped: response memory \
                 limit reached (this node's --memory); request fewer rows";
            let response = HranaResponse::rejected(400, "RESPONSE_TOO_LARGE", text);
            with_body(
                StatusCode::BAD_REQUEST,
                response.body,
                response.content_type,
            )
        }
    }
}

/// Returns whether a request that names a database in its path comes from a libSQL driver.
pub(crate) fn is_for_driver(call: &Call<'_>) -> bool {
    let is_driver_path = |path: &&str| call.full_path.ends_with(path) && call.full_path != *path;
    sqlrep_hrana::PATHS.iter().any(is_driver_path) && call.full_path.starts_with("/dbs/")
}

/// Rejects a driver's request before it has reached the handler.
pub(crate) fn reject(api_error: &ApiError) -> Response {
    let response = error_response(api_error);
    with_body(api_error.status(), response.body, response.content_type)
}

/// Returns the code and the message with which a driver learns of an error.
pub(crate) fn describe(api_error: &ApiError) -> (&'static str, String) {
    let code = match api_error {
        ApiError::Jwt(rejection) => rejection.code(),
        ApiError::NoSuchDatabase(_) => "NAMESPACE_DOESNT_EXIST",
        _ => "REQUEST_REFUSED",
    };
    (code, api_error.to_string())
}

fn error_response(api_error: &ApiError) -> HranaResponse {
    let (code, text) = match api_error {
        ApiError::Unauthorized => return HranaResponse::unauthorized(),
        ApiError::MethodNotAllowed => (
            "REQUEST_INVALID",
            "method not allowed: this path requires POST".to_owned(),
        ),
        other => describe(other),
    };
    HranaResponse::rejected(api_error.status().as_u16(), code, &text)
}

async fn execute<B>(
    router: &Router,
    call: &Call<'_>,
    body: B,
    permit: &crate::access::client_limits::ConnectionPermit,
) -> Result<HranaResponse, ApiError>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let login = Login::from_call(call);
    let (rights, user) = router
        .authorizer
        .driver_rights(login, &call.database)
        .await?;
    // A path such as `/v2` is a probe for support of that protocol version.
    let is_version_probe = call.path.matches('/').count() == 1;
    if call.method != Method::POST && !(is_version_probe && call.method == Method::GET) {
        return Err(ApiError::MethodNotAllowed);
    }
    let mut options = hrana_options::parse(router, call, permit.client)?;
    options.connection.caller = call.caller.clone().with_user(user.as_deref());
    let mut reservation = router.bodies.begin(call.database.clone(), &permit.bodies);
    let expects_continue = call.headers.contains_key(EXPECT);
    let body = body::read(
        body,
        &router.api.options,
        &mut reservation,
        expects_continue,
    )
    .await?;
    let key = call.headers.get(KEY).map(HeaderValue::to_str);
    let key = key.transpose().map_err(|_| {
        ApiError::BadRequest("invalid Idempotency-Key: expected printable ASCII".to_owned())
    })?;
    let database = router.selected(call).await?.sql.clone();
    Ok(router
        .hrana
        .for_database(database)
        .handle_http_with(call.path, &body, key, rights, options)
        .await)
}
