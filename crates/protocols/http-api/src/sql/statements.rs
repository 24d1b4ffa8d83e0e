//! `/db/execute`, `/db/query` and `/db/request`: parses the body, runs the statements and renders
//! the results as JSON.

use crate::request::parse;
use crate::request::{Call, idempotency};
use crate::response::budget::reserve;
use crate::response::render::{self, Envelope, Format};
use crate::response::{
    ApiError, OUTCOME, Response, format_json, json_response, set_index_header, write_outcome_header,
};
use crate::router::Router;
use crate::sql::durable;
use crate::sql::empty_statements::EmptyStatements;
use bytes::Bytes;
use hyper::Method;
use sqlrep_core::{ReadBound, ReadError, ReadLevel, WriteError};
use sqlrep_hrana::{OFFLOAD_BYTES_MIN, offload};
use sqlrep_service::{QueryOptions, Response as DatabaseResponse, WriteOptions};
use sqlrep_sql::{Outcome, Reply, Request, Shape, Statement, Value};
use tokio::time::Instant;

/// Handles `/db/execute`, which always takes the write path.
pub(crate) async fn execute(
    router: &Router,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Response, ApiError> {
    let started = Instant::now();
    let statements = text_or_json(router, call, body).await?;
    write(
        router,
        call,
        build_request(call, statements, Shape::Execute),
        started,
    )
    .await
}

/// Handles `/db/query`, which never writes.
pub(crate) async fn query(
    router: &Router,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Response, ApiError> {
    let started = Instant::now();
    let statements = if call.method == Method::GET {
        vec![Statement::text(call.params.get("q").unwrap_or_default())]
    } else {
        text_or_json(router, call, body).await?
    };
    read(
        router,
        call,
        build_request(call, statements, Shape::Query),
        started,
    )
    .await
}

/// Handles `/db/request`, which takes the write path if any statement writes or the request has an
/// idempotency key. The key matters because a retried write may no longer compile, and would then
/// be mistaken for a read.
pub(crate) async fn request(
    router: &Router,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Response, ApiError> {
    let started = Instant::now();
    let statements = parse_json(router, body).await?;
    let request = build_request(call, statements, Shape::Request);
    if idempotency::from_headers(call)?.is_some() {
        return write(router, call, request, started).await;
    }
    if router.database(call).await?.is_read_only(&request).await {
        read(router, call, request, started).await
    } else {
        write(router, call, request, started).await
    }
}

async fn text_or_json(
    router: &Router,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Vec<Statement>, ApiError> {
    if call.content_type().starts_with(b"text/plain") {
        return Ok(vec![Statement::text(String::from_utf8_lossy(body))]);
    }
    parse_json(router, body).await
}

async fn parse_json(router: &Router, body: &Bytes) -> Result<Vec<Statement>, ApiError> {
    let items_max = router.api.options.items_max;
    if body.len() < OFFLOAD_BYTES_MIN {
        return parse::statements(body, items_max);
    }
    let body = body.clone();
    offload(body.len(), move || parse::statements(&body, items_max)).await
}

fn build_request(call: &Call<'_>, statements: Vec<Statement>, shape: Shape) -> Request {
    Request {
        statements,
        transaction: call.params.has("transaction"),
        shape,
        qualify_columns: shape != Shape::Execute && call.params.has("qualify_columns"),
        replay: None,
    }
}

async fn write(
    router: &Router,
    call: &Call<'_>,
    request: Request,
    started: Instant,
) -> Result<Response, ApiError> {
    let is_durable = durable::is_requested(router, call)?;
    router.redirect(call).await?;
    let empty_statements = EmptyStatements::of(&request);
    let options = WriteOptions {
        wait_max: call
            .params
            .duration("timeout")
            .or(router.api.options.apply_timeout),
        key: idempotency::from_headers(call)?,
        run_max: call.params.duration("db_timeout"),
        caller: call.caller.clone(),
    };
    let mut result = match router.database(call).await?.execute(request, options).await {
        Ok(result) => result,
        Err(error) => return Err(write_error(router, call, error).await),
    };
    let outcome = write_outcome_header(result.failed);
    empty_statements.insert_results(&mut result.reply);
    let backup_error = if is_durable {
        durable::wait_for_backup(router, call, result.entry.map(|entry| entry.index)).await
    } else {
        None
    };
    let format = format(call, false);
    let rendered = render_response(router, call, result, started, format, backup_error).await;
    let mut response = rendered.map_err(|_| results_dropped())?;
    durable::set_backup_header(router, &mut response);
    response.headers_mut().insert(OUTCOME, outcome);
    Ok(response)
}

/// Returns the error for a request that was executed, but whose response exceeds the memory limit.
pub(crate) fn results_dropped() -> ApiError {
    let cause = "the request was executed, but its results were dropped: response memory limit \
                 reached (this node's --memory)";
    ApiError::Write(WriteError::Unknown {
        cause: cause.to_owned(),
    })
}

/// Converts a write error. The leader may have changed since the redirect check, so that check is
/// repeated after a `NotLeader` error.
async fn write_error(router: &Router, call: &Call<'_>, error: WriteError) -> ApiError {
    let lost_leadership = matches!(error, WriteError::NotLeader { .. });
    redirect_or(router, call, lost_leadership, error.into()).await
}

async fn redirect_or(
    router: &Router,
    call: &Call<'_>,
    lost_leadership: bool,
    api_error: ApiError,
) -> ApiError {
    match lost_leadership {
        true => router.redirect(call).await.err().unwrap_or(api_error),
        false => api_error,
    }
}

async fn read(
    router: &Router,
    call: &Call<'_>,
    request: Request,
    started: Instant,
) -> Result<Response, ApiError> {
    let options = query_options(router, call);
    if options.level != ReadLevel::None {
        router.redirect(call).await?;
    }
    let empty_statements = EmptyStatements::of(&request);
    // Only running a statement shows whether one of its functions writes.
    let as_write = (request.shape == Shape::Request).then(|| request.clone());
    match router.database(call).await?.query(request, options).await {
        Ok(mut result) => {
            if let Some(request) = as_write.filter(|_| result.reply.needs_writer()) {
                return Box::pin(write(router, call, request, started)).await;
            }
            empty_statements.insert_results(&mut result.reply);
            let format = format(call, true);
            render_response(router, call, result, started, format, None).await
        }
        Err(error) => Err(read_error(router, call, error).await),
    }
}

async fn read_error(router: &Router, call: &Call<'_>, error: ReadError) -> ApiError {
    let lost_leadership = matches!(error, ReadError::NotLeader { .. });
    redirect_or(router, call, lost_leadership, error.into()).await
}

pub(crate) fn query_options(router: &Router, call: &Call<'_>) -> QueryOptions {
    let params = &call.params;
    let level = params.level();
    let cluster = || {
        params
            .cluster()
            .unwrap_or_else(|| router.api.admin.cluster())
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
        caller: call.caller.clone(),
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
        may_have_written: !read,
    }
}

/// Returns the size of a reply in memory. Counting stops once the size reaches the offload
/// threshold.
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

/// Builds a response from the JSON that `render` produces. `bytes` is the size of the reply in
/// memory. Fails if the response memory limit is reached.
pub(crate) async fn respond(
    router: &Router,
    call: &Call<'_>,
    bytes: usize,
    render: impl FnOnce() -> Vec<u8> + Send + 'static,
) -> Result<Response, ApiError> {
    let pretty = call.pretty();
    let body = offload(bytes, move || format_json(render(), pretty)).await;
    Ok(json_response(reserve(&router.responses, body)?))
}

/// Builds the HTTP response, or fails if the response memory limit is reached. `error` is a
/// request-level error that is reported alongside the valid results.
async fn render_response(
    router: &Router,
    call: &Call<'_>,
    result: DatabaseResponse,
    started: Instant,
    format: Format,
    error: Option<String>,
) -> Result<Response, ApiError> {
    let params = &call.params;
    let index = result.entry.map(|entry| u64::from(entry.index));
    let envelope = Envelope {
        took: format.timings.then(|| started.elapsed()),
        raft_index: index.filter(|_| params.has("raft_index")),
        replayed: result.replayed,
        error: None,
    };
    let (bytes, reply) = (reply_bytes(&result.reply), result.reply);
    let render = move || {
        let error = error.as_deref();
        render::reply(&reply, format, Envelope { error, ..envelope })
    };
    let mut response = respond(router, call, bytes, render).await?;
    router.served_by(&mut response, result.served_by.as_deref());
    if let Some(index) = index {
        set_index_header(&mut response, index);
    }
    Ok(response)
}
