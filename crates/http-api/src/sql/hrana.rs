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

/// Confirms the `level` parameter, which older releases ignore.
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

fn error_response(api_error: &ApiError) -> HranaResponse {
    let (code, text) = match api_error {
        ApiError::Unauthorized => return HranaResponse::unauthorized(),
        ApiError::Jwt(rejection) => (rejection.code(), rejection.to_string()),
        ApiError::MethodNotAllowed => (
            "REQUEST_INVALID",
            "method not allowed: this path requires POST".to_owned(),
        ),
        other => ("REQUEST_REFUSED", other.to_string()),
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
    let rights = router.authorizer.driver_rights(login).await?;
    // A path such as `/v2` is a probe for support of that protocol version.
    let is_version_probe = call.path.matches('/').count() == 1;
    if call.method != Method::POST && !(is_version_probe && call.method == Method::GET) {
        return Err(ApiError::MethodNotAllowed);
    }
    let options = hrana_options::parse(router, call, permit.client)?;
    let mut reservation = router.bodies.reservation_within(&permit.bodies);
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
    Ok(router
        .hrana
        .handle_http_with(call.path, &body, key, rights, options)
        .await)
}
