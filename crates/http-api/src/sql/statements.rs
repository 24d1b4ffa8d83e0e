//! `/db/execute`, `/db/query` and `/db/request`: parses the body, runs the statements and renders
//! the results as JSON.

use crate::request::idempotency;
use crate::request::parse;
use crate::response::budget::hold;
use crate::response::render::{self, Envelope, Format};
use crate::response::{OUTCOME, Refusal, Response, json_as_is, laid_out, of_write_effect};
use crate::router::{Call, Front, tell_index};
use crate::sql::durable;
use crate::sql::empty_statements::Idle;
use bytes::Bytes;
use hyper::Method;
use sqlrep_core::{ReadBound, ReadError, ReadLevel, WriteError};
use sqlrep_hrana::{OFFLOAD_BYTES_MIN, offload};
use sqlrep_service::{Answer, QueryOptions, WriteOptions};
use sqlrep_sql::{Outcome, Reply, Request, Shape, Statement, Value};
use tokio::time::Instant;

/// Handles `/db/execute`, which always takes the write path.
pub(crate) async fn execute(
    front: &Front,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Response, Refusal> {
    let started = Instant::now();
    let statements = text_or_json(front, call, body).await?;
    write(
        front,
        call,
        request_of(call, statements, Shape::Execute),
        started,
    )
    .await
}

/// Handles `/db/query`, which never writes.
pub(crate) async fn query(
    front: &Front,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Response, Refusal> {
    let started = Instant::now();
    let statements = if call.method == Method::GET {
        vec![Statement::text(call.params.get("q").unwrap_or_default())]
    } else {
        text_or_json(front, call, body).await?
    };
    read(
        front,
        call,
        request_of(call, statements, Shape::Query),
        started,
    )
    .await
}

/// Handles `/db/request`, which takes the write path if any statement writes or the request has an
/// idempotency key. A retried statement may no longer prepare, and would then be mistaken for a
/// read.
pub(crate) async fn request(
    front: &Front,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Response, Refusal> {
    let started = Instant::now();
    let statements = parse_json(front, body).await?;
    let request = request_of(call, statements, Shape::Request);
    if idempotency::of(call)?.is_some() {
        return write(front, call, request, started).await;
    }
    if front.api.database.is_read_only(&request).await {
        read(front, call, request, started).await
    } else {
        write(front, call, request, started).await
    }
}

async fn text_or_json(
    front: &Front,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Vec<Statement>, Refusal> {
    if call.content_type().starts_with(b"text/plain") {
        return Ok(vec![Statement::text(String::from_utf8_lossy(body))]);
    }
    parse_json(front, body).await
}

async fn parse_json(front: &Front, body: &Bytes) -> Result<Vec<Statement>, Refusal> {
    let items_max = front.api.options.items_max;
    if body.len() < OFFLOAD_BYTES_MIN {
        return parse::statements(body, items_max);
    }
    let body = body.clone();
    offload(body.len(), move || parse::statements(&body, items_max)).await
}

fn request_of(call: &Call<'_>, statements: Vec<Statement>, shape: Shape) -> Request {
    Request {
        statements,
        transaction: call.params.has("transaction"),
        shape,
        qualify_columns: shape != Shape::Execute && call.params.has("qualify_columns"),
        replay: None,
    }
}

async fn write(
    front: &Front,
    call: &Call<'_>,
    request: Request,
    started: Instant,
) -> Result<Response, Refusal> {
    let is_durable = durable::is_asked(front, call)?;
    front.redirect(call).await?;
    let idle = Idle::of(&request);
    let options = WriteOptions {
        wait_max: call
            .params
            .duration("timeout")
            .or(front.api.options.apply_timeout),
        key: idempotency::of(call)?,
    };
    let executed = match front
        .api
        .database
        .execute_with_effect(request, options)
        .await
    {
        Ok(executed) => executed,
        Err(error) => return Err(refused_write(front, call, error).await),
    };
    let (mut answer, outcome) = (executed.answer, of_write_effect(executed.failed));
    idle.tell(&mut answer.reply);
    let missing = if is_durable {
        durable::missing(front, call, answer.entry.map(|entry| entry.index)).await
    } else {
        None
    };
    let format = format(call, false);
    let answered = answered(front, call, answer, started, format, missing).await;
    let mut response = answered.ok_or_else(untold)?;
    durable::tell(front, &mut response);
    response.headers_mut().insert(OUTCOME, outcome);
    Ok(response)
}

/// Returns the error for a request that was executed, but whose response exceeds the memory limit.
pub(crate) fn untold() -> Refusal {
    let cause =
        "the request was executed, but its results were dropped: response memory limit reached";
    Refusal::Write(WriteError::Unknown {
        cause: cause.to_owned(),
    })
}

/// Converts a write error. The leader may have changed since the redirect check, so that check is
/// repeated after a `NotLeader` error.
async fn refused_write(front: &Front, call: &Call<'_>, error: WriteError) -> Refusal {
    let moved = matches!(error, WriteError::NotLeader { .. });
    moved_or(front, call, moved, error.into()).await
}

async fn moved_or(front: &Front, call: &Call<'_>, moved: bool, refusal: Refusal) -> Refusal {
    match moved {
        true => front.redirect(call).await.err().unwrap_or(refusal),
        false => refusal,
    }
}

async fn read(
    front: &Front,
    call: &Call<'_>,
    request: Request,
    started: Instant,
) -> Result<Response, Refusal> {
    let options = query_options(front, call);
    if options.level != ReadLevel::None {
        front.redirect(call).await?;
    }
    let idle = Idle::of(&request);
    match front.api.database.query(request, options).await {
        Ok(mut answer) => {
            idle.tell(&mut answer.reply);
            let format = format(call, true);
            answered(front, call, answer, started, format, None)
                .await
                .ok_or(Refusal::AnswersFull)
        }
        Err(error) => Err(refused_read(front, call, error).await),
    }
}

async fn refused_read(front: &Front, call: &Call<'_>, error: ReadError) -> Refusal {
    let moved = matches!(error, ReadError::NotLeader { .. });
    moved_or(front, call, moved, error.into()).await
}

pub(crate) fn query_options(front: &Front, call: &Call<'_>) -> QueryOptions {
    let params = &call.params;
    let level = params.level();
    let cluster = || {
        params
            .cluster()
            .unwrap_or_else(|| front.api.admin.cluster())
    };
    let own = match level {
        ReadLevel::Linearizable => params.duration("linearizable_timeout"),
        _ => None,
    };
    QueryOptions {
        level,
        bound: ReadBound {
            freshness: params.duration("freshness"),
            freshness_strict: params.has("freshness_strict"),
            at_least: params.min_index().map(|index| (cluster(), index)),
            wait_max: own.or_else(|| params.duration("timeout")),
        },
        run_max: params.duration("db_timeout"),
    }
}

/// Returns the output format that the query parameters select.
pub(crate) fn format(call: &Call<'_>, read: bool) -> Format {
    let params = &call.params;
    Format {
        associative: params.has("associative"),
        blob_array: params.has("blob_array"),
        timings: params.has("timings"),
        codes: params.has("codes"),
        read,
    }
}

/// Returns the size of a reply in memory, counting only until it is large enough to be offloaded.
pub(crate) fn reply_bytes(reply: &Reply) -> usize {
    let mut bytes = reply.outcomes.len() * size_of::<Outcome>();
    for outcome in &reply.outcomes {
        let Outcome::Rows(rows) = outcome else {
            continue;
        };
        for value in rows.values.iter().flatten() {
            bytes += size_of::<Value>() + value.heap_bytes();
            if bytes >= OFFLOAD_BYTES_MIN {
                return bytes;
            }
        }
    }
    bytes
}

/// Builds a response from the JSON that `render` produces for a reply of `bytes`. Returns `None` if
/// the response memory limit is reached.
pub(crate) async fn respond(
    front: &Front,
    call: &Call<'_>,
    bytes: usize,
    render: impl FnOnce() -> Vec<u8> + Send + 'static,
) -> Option<Response> {
    let pretty = call.pretty();
    let body = offload(bytes, move || laid_out(render(), pretty)).await;
    Some(json_as_is(hold(&front.answers, body)?))
}

/// Builds the HTTP response, or returns `None` if the response memory limit is reached. `error` is
/// a request-level error that is reported alongside the valid results.
async fn answered(
    front: &Front,
    call: &Call<'_>,
    answer: Answer,
    started: Instant,
    format: Format,
    error: Option<String>,
) -> Option<Response> {
    let params = &call.params;
    let index = answer.entry.map(|entry| u64::from(entry.index));
    let envelope = Envelope {
        took: format.timings.then(|| started.elapsed()),
        raft_index: index.filter(|_| params.has("raft_index")),
        replayed: answer.replayed,
        error: None,
    };
    let (bytes, reply) = (reply_bytes(&answer.reply), answer.reply);
    let render = move || {
        let error = error.as_deref();
        render::reply(&reply, format, Envelope { error, ..envelope })
    };
    let mut response = respond(front, call, bytes, render).await?;
    front.served_by(&mut response, answer.served_by.as_deref());
    if let Some(index) = index {
        tell_index(&mut response, index);
    }
    Some(response)
}
