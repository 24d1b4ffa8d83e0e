//! Serves libSQL's Hrana protocol ([`sqlrep_hrana`]) over HTTP: authenticates the client, reads the
//! body and sends the response.
//!
//! Errors have the same status codes as on other routes, but their bodies are JSON, because libSQL
//! clients display only JSON error messages.

use crate::Api;
use crate::request::body;
use crate::response::budget::hold;
use crate::response::{Refusal, Response, with_body};
use crate::router::{Call, Front};
use bytes::Bytes;
use hyper::body::Body;
use hyper::header::{AUTHORIZATION, EXPECT, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use sqlrep_access::Credentials;
use sqlrep_env::Env;
use sqlrep_hrana::{Answer, Hrana, Limits};

const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Memory cost of one JSON object, in the units of
/// [`Options::items_max`](crate::Options::items_max).
const ITEMS_PER_OBJECT: usize = 4;

/// Creates the Hrana protocol handler for the API's database.
pub(crate) fn new(api: &Api) -> Hrana {
    let limits = Limits {
        items_max: api.options.items_max / ITEMS_PER_OBJECT,
        ..Limits::default()
    };
    let (database, admin) = (api.database.clone(), api.admin.clone());
    Hrana::new(database, admin, Env::real().entropy, limits)
}

pub(crate) async fn answer<B>(
    front: &Front,
    call: &Call<'_>,
    body: B,
    visit: &crate::access::client_limits::Visit,
) -> Response
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let answered = answered(front, call, body, visit).await;
    let answer = answered.unwrap_or_else(|refusal| refused(&refusal));
    let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    match hold(&front.answers, answer.body.into()) {
        Some(body) => with_body(status, body, answer.content_type),
        None => {
            let text = "the request was executed, but its results were dropped: response memory limit \
                 reached; request fewer rows";
            let answer = Answer::refused(400, "RESPONSE_TOO_LARGE", text);
            with_body(StatusCode::BAD_REQUEST, answer.body, answer.content_type)
        }
    }
}

fn refused(refusal: &Refusal) -> Answer {
    let (code, text) = match refusal {
        Refusal::Unauthorized => return Answer::unknown(),
        Refusal::MethodNotAllowed => (
            "REQUEST_INVALID",
            "method not allowed: this path requires POST".to_owned(),
        ),
        other => ("REQUEST_REFUSED", other.to_string()),
    };
    Answer::refused(refusal.status().as_u16(), code, &text)
}

async fn answered<B>(
    front: &Front,
    call: &Call<'_>,
    body: B,
    visit: &crate::access::client_limits::Visit,
) -> Result<Answer, Refusal>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let who = call.headers.get(AUTHORIZATION);
    let who = who
        .map(HeaderValue::as_bytes)
        .and_then(|value| Credentials::of_bearer(value).or_else(|| Credentials::of_header(value)));
    let rights = front
        .admission
        .rights(who.as_ref())
        .await
        .ok_or(Refusal::Unauthorized)?;
    // A path such as `/v2` is a probe for support of that protocol version.
    let asks = call.path.matches('/').count() == 1;
    if call.method != Method::POST && !(asks && call.method == Method::GET) {
        return Err(Refusal::MethodNotAllowed);
    }
    let mut share = front.bodies.share_within(&visit.bodies);
    let waits = call.headers.contains_key(EXPECT);
    let body = body::read(body, &front.api.options, &mut share, waits).await?;
    let key = call.headers.get(KEY).map(HeaderValue::to_str);
    let key = key.transpose().map_err(|_| {
        Refusal::BadRequest("invalid Idempotency-Key: expected printable ASCII".to_owned())
    })?;
    Ok(front.hrana.answer(call.path, &body, key, rights).await)
}
