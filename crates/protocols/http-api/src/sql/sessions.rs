//! `/v1/sessions`: interactive transactions. The path contains the session id, and any node accepts
//! requests for any session.
//!
//! | request | response |
//! | --- | --- |
//! | `POST /v1/sessions` | 201 `{"session":"…"}` |
//! | `POST /v1/sessions/{s}/statements` | same body and response as `/db/request` |
//! | `POST /v1/sessions/{s}/commit` | `{"raft_index":N}` |
//! | `POST /v1/sessions/{s}/rollback` | `{}` |
//! | `DELETE /v1/sessions/{s}` | 204, unless the session was or may have been committed |
//!
//! This module is stateless. The sessions are kept by [`Sessions`](sqlrep_service::Sessions).

use crate::request::{Call, parse};
use crate::response::render;
use crate::response::{ApiError, OUTCOME, Response, empty, json, set_index_header};
use crate::router::Router;
use crate::sql::durable;
use crate::sql::statements;
use hyper::header::HeaderValue;
use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json as object};
use sqlrep_core::ReadLevel;
use sqlrep_service::{
    CommitKind, CommitOptions, Database, OpenOptions, QueryOptions, RunOptions, SESSION_IDLE,
    SESSION_MAX, SESSION_TOTAL, SessionError, SessionId, SessionKind, SessionOptions,
};
use sqlrep_sql::{Begin, Outcome, Reply, Request, Shape, uses_fail};
use std::time::Duration;
use tokio::time::Instant;

/// Path prefix of the session endpoints.
pub(crate) const PATH: &str = "/v1/sessions";

enum SessionAction {
    Open,
    Run(SessionId),
    Commit(SessionId),
    Rollback(SessionId),
    Delete(SessionId),
}

impl SessionAction {
    fn of(call: &Call<'_>) -> Result<Self, ApiError> {
        let post = call.method == Method::POST;
        let rest = call.path.strip_prefix(PATH).unwrap_or_default();
        if rest.is_empty() {
            return post.then_some(Self::Open).ok_or(ApiError::MethodNotAllowed);
        }
        let rest = rest.strip_prefix('/').ok_or(ApiError::NoSuchPath)?;
        let (name, what) = match rest.split_once('/') {
            Some((name, what)) => (name, Some(what)),
            None => (rest, None),
        };
        let session = || {
            let read = name.parse::<SessionId>();
            read.map_err(|_| ApiError::Session(SessionError::NotFound))
        };
        match what {
            None if post => Err(ApiError::MethodNotAllowed),
            None => session().map(Self::Delete),
            Some("statements" | "commit" | "rollback") if !post => Err(ApiError::MethodNotAllowed),
            Some("statements") => session().map(Self::Run),
            Some("commit") => session().map(Self::Commit),
            Some("rollback") => session().map(Self::Rollback),
            Some(_) => Err(ApiError::NoSuchPath),
        }
    }
}

pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let sessions = router.database(call).await?;
    match SessionAction::of(call)? {
        SessionAction::Open => open(router, call, body).await,
        SessionAction::Run(session) => run(router, call, body, session).await,
        SessionAction::Commit(session) => {
            let is_durable = durable::is_requested(router, call)?;
            let options = CommitOptions {
                kind: CommitKind::Plain,
                caller: call.caller.clone(),
            };
            let committed = sessions.commit(session, options).await?;
            let index = u64::from(committed.at);
            let mut body = object!({ "raft_index": index });
            if is_durable
                && let Some(message) =
                    durable::wait_for_backup(router, call, Some(committed.at)).await
            {
                body["error"] = message.into();
            }
            let mut response = json(body.to_string().into_bytes(), call.pretty());
            durable::set_backup_header(router, &mut response);
            set_index_header(&mut response, index);
            set_outcome_header(&mut response, "committed");
            Ok(response)
        }
        SessionAction::Rollback(session) => {
            sessions.rollback(session).await?;
            Ok(json(b"{}".to_vec(), call.pretty()))
        }
        SessionAction::Delete(session) => {
            sessions.rollback(session).await?;
            Ok(empty(StatusCode::NO_CONTENT))
        }
    }
}

fn set_outcome_header(response: &mut Response, outcome: &'static str) {
    let outcome = HeaderValue::from_static(outcome);
    response.headers_mut().insert(OUTCOME, outcome);
}

async fn open(router: &Router, call: &Call<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let (options, is_private) = options(router, call, body)?;
    let database = router.database(call).await?;
    let options = OpenOptions {
        session: options,
        kind: match is_private {
            true => SessionKind::Optimistic,
            false => SessionKind::Locking,
        },
        caller: call.caller.clone(),
    };
    let session = database.open(options).await?;
    let body = format!("{{\"session\":\"{}\"}}", session.token());
    let mut response = json(body.into_bytes(), call.pretty());
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

async fn run(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
    session: SessionId,
) -> Result<Response, ApiError> {
    let started = Instant::now();
    if call.params.has("transaction") {
        let text = "the transaction parameter is not allowed in a session, which is already a \
             transaction; use SAVEPOINT instead";
        return Err(ApiError::BadRequest(text.to_owned()));
    }
    let request = Request {
        statements: parse::statements(body, router.api.options.items_max)?,
        shape: Shape::Request,
        qualify_columns: call.params.has("qualify_columns"),
        ..Request::default()
    };
    let texts = || request.statements.iter().map(|statement| &*statement.sql);
    let is_atomic =
        texts().all(|sql| sqlrep_hrana::statements(sql).nth(1).is_none() && !uses_fail(sql));
    let database = router.database(call).await?;
    let options = RunOptions {
        number: None,
        caller: call.caller.clone(),
    };
    let reply = database.run(session, request, options).await?;
    let format = render::Format {
        may_have_written: true,
        ..statements::format(call, true)
    };
    let took = started.elapsed();
    let envelope = render::Envelope {
        took: format.timings.then_some(took),
        ..render::Envelope::default()
    };
    let failed = reply.all_failed() && is_atomic && !may_keep_changes(database, &reply).await;
    let bytes = statements::reply_bytes(&reply);
    let render = move || render::reply(&reply, format, envelope);
    // If the response is dropped, the statements have still been executed. The client must then end
    // the transaction, because it hasn't seen their results.
    let mut response = statements::respond(router, call, bytes, render)
        .await
        .map_err(|_| statements::results_dropped())?;
    if failed {
        set_outcome_header(&mut response, "failed");
    }
    Ok(response)
}

/// Returns whether an `ON CONFLICT FAIL` clause in the schema may have kept some changes of a
/// failed statement.
async fn may_keep_changes(database: &dyn Database, reply: &Reply) -> bool {
    let violates = |outcome: &Outcome| matches!(outcome, Outcome::Failed(error) if error.is_constraint_violation());
    if !reply.outcomes.iter().any(violates) {
        return false;
    }
    let request = Request::query("SELECT sql FROM sqlite_schema WHERE instr(lower(sql), 'fail')");
    let options = QueryOptions {
        level: ReadLevel::None,
        ..QueryOptions::linearizable()
    };
    let Ok(result) = database.query(request, options).await else {
        return true;
    };
    result.reply.outcomes.iter().any(|outcome| match outcome {
        Outcome::Rows(rows) => {
            let mut values = rows.values.iter().flatten();
            values.any(|value| matches!(value, sqlrep_sql::Value::Text(sql) if uses_fail(sql)))
        }
        _ => true,
    })
}

/// Parses the session options from the body. Also returns whether the session is private
/// (optimistic).
fn options(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<(SessionOptions, bool), ApiError> {
    let fields = fields(body)?;
    let named = |name: &str| fields.get(name).filter(|value| !value.is_null());
    let read = statements::query_options(router, call);
    let not_bool = || bad_request("private must be true or false");
    let is_private = named("private").map_or(Ok(false), |it| it.as_bool().ok_or_else(not_bool))?;
    let options = SessionOptions {
        begin: named("begin").map_or(Ok(Begin::Deferred), begin)?,
        level: named("level").map_or(Ok(read.level), level)?,
        bound: read.bound,
        idle_max: named("idle_ms").map_or(Ok(SESSION_IDLE), |it| millis("idle_ms", it))?,
        total_max: named("total_ms").map_or(Ok(SESSION_TOTAL), |it| millis("total_ms", it))?,
    };
    Ok((options, is_private))
}

fn bad_request(text: impl Into<String>) -> ApiError {
    ApiError::BadRequest(text.into())
}

/// Parses the body as a JSON object. An empty body is treated as an empty object.
fn fields(body: &[u8]) -> Result<Map<String, Value>, ApiError> {
    const NAMES: [&str; 5] = ["begin", "level", "idle_ms", "total_ms", "private"];
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(Map::new());
    }
    let read = serde_json::from_slice::<Value>(body);
    let Value::Object(fields) =
        read.map_err(|error| bad_request(format!("invalid JSON body: {error}")))?
    else {
        return Err(bad_request(
            "the body must be an object, such as {\"begin\":\"deferred\"}",
        ));
    };
    match fields.keys().find(|name| !NAMES.contains(&name.as_str())) {
        None => Ok(fields),
        Some(_) => Err(bad_request(format!(
            "unknown field in the body; valid fields are {}",
            NAMES.join(", ")
        ))),
    }
}

fn begin(value: &Value) -> Result<Begin, ApiError> {
    match value.as_str() {
        Some("deferred") => Ok(Begin::Deferred),
        Some("immediate") => Ok(Begin::Immediate),
        Some("read") => Ok(Begin::Read),
        _ => Err(bad_request(
            "begin must be \"deferred\", \"immediate\" or \"read\"",
        )),
    }
}

pub(super) fn level(value: &Value) -> Result<ReadLevel, ApiError> {
    match value.as_str() {
        Some("none") => Ok(ReadLevel::None),
        Some("weak") => Ok(ReadLevel::Weak),
        Some("linearizable") => Ok(ReadLevel::Linearizable),
        Some("strong") => Ok(ReadLevel::Strong),
        Some("auto") => Ok(ReadLevel::Auto),
        _ => Err(bad_request(
            "level must be \"none\", \"weak\", \"linearizable\", \"strong\" or \"auto\"",
        )),
    }
}

pub(super) fn millis(name: &str, value: &Value) -> Result<Duration, ApiError> {
    let max =
        u64::try_from(SESSION_MAX.as_millis()).expect("an hour in milliseconds fits in 64 bits");
    match value.as_u64() {
        Some(millis) if (1..=max).contains(&millis) => Ok(Duration::from_millis(millis)),
        _ => Err(bad_request(format!(
            "{name} must be a whole number of milliseconds from 1 to {max}"
        ))),
    }
}
