//! `GET /v1/changes`: the change feed as a stream of [server-sent
//! events](https://html.spec.whatwg.org/multipage/server-sent-events.html).
//!
//! A stream has no task and no queue. It renders the next chunk when its connection can take more
//! data, so a slow consumer only falls behind in the node's change log.
//!
//! Invariant: the ID of a message is a cursor after which every event is still to come, so a
//! consumer can resume from any ID on any node.

mod message;
mod render;
mod request;
mod stream;

use crate::access::client_limits::ConnectionPermit;
use crate::request::Call;
use crate::response::{ApiError, Response, with_body};
use crate::router::Router;
use bytes::Bytes;
use futures_util::stream::unfold;
use http_body_util::{BodyExt, Either, StreamBody};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::{ACCEPT, CACHE_CONTROL, CONNECTION, HeaderName, HeaderValue};
use request::{StreamRequest, TableFilter};
use sqlrep_core::{ReadLevel, Retry};
use sqlrep_service::catalog::DatabaseError;
use sqlrep_service::{Database, FeedError, QueryOptions};
use sqlrep_sql::{Outcome, Request, Value};
use std::sync::atomic::Ordering;
use std::time::Duration;
use stream::{ChangeStream, Consumer};
use tokio::time::timeout;

const EVENT_STREAM: &str = "text/event-stream";

/// Keeps nginx from buffering a response.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Maximum time that a stream waits for the names of the tables before it starts.
const TABLE_NAMES_WAIT_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    permit: &ConnectionPermit,
) -> Result<Response, ApiError> {
    let consumer = Consumer::new(router.authorizer.clone(), call);
    consumer.authorize().await?;
    let request = StreamRequest::parse(call)?;
    let resume_at = request.after.cursor();
    let opened = tokio::select! {
        opened = open(router, call, consumer, request) => opened,
        error = router.streams.closed() => Err(error),
    };
    let mut response = with_body(StatusCode::OK, Bytes::new(), EVENT_STREAM);
    match opened {
        Ok(stream) => {
            let chunks = unfold(stream, |mut stream| async move {
                let chunk = stream.next().await?;
                Some((chunk.map(Frame::data), stream))
            });
            *response.body_mut() = Either::Right(StreamBody::new(chunks).boxed_unsync());
        }
        // An `EventSource` gives up after any status but 200, and reconnects when a body ends.
        Err(error) if error.retry() == Retry::Safe && accepts_events(call) => {
            *response.body_mut() = Either::Left(message::error(resume_at, &error).into());
        }
        Err(error) => return Err(error),
    }
    permit.is_streaming.store(true, Ordering::Relaxed);
    let (headers, fixed) = (response.headers_mut(), HeaderValue::from_static);
    headers.insert(CACHE_CONTROL, fixed("no-store, no-transform"));
    headers.insert(ACCEL_BUFFERING, fixed("no"));
    // A shutdown doesn't wait for this connection, so it must not carry another request.
    headers.insert(CONNECTION, fixed("close"));
    Ok(response)
}

fn accepts_events(call: &Call<'_>) -> bool {
    let mut values = call.headers.get_all(ACCEPT).iter();
    values.any(|value| value.to_str().is_ok_and(|text| text.contains(EVENT_STREAM)))
}

async fn open(
    router: &Router,
    call: &Call<'_>,
    consumer: Consumer,
    request: StreamRequest,
) -> Result<ChangeStream, ApiError> {
    let database = router.selected(call).await?;
    let feed = database
        .admin
        .change_feed()
        .await
        .map_err(|error| match error {
            DatabaseError::NoFeed => FeedError::Disabled.into(),
            error => ApiError::of_database(&call.database, error),
        })?;
    let slot = router.streams.admit(database.admin.binding().id)?;
    let warnings = warn_of_unknown_tables(&*database.sql, &request.tables).await;
    ChangeStream::open(feed, slot, consumer, request, &warnings).await
}

/// Returns a warning for each selected name that no table has. Such a name is not an error, because
/// the table may have existed at the consumer's position or may be created later. For the same
/// reason, a node that can't read its schema at the moment starts the stream without warnings.
async fn warn_of_unknown_tables(database: &dyn Database, tables: &TableFilter) -> Vec<String> {
    if tables.names().next().is_none() {
        return Vec::new();
    }
    // Views and virtual tables have no root page, and no rows of their own.
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0";
    let options = QueryOptions {
        level: ReadLevel::None,
        ..QueryOptions::linearizable()
    };
    let query = database.query(Request::query(sql), options);
    let Ok(Ok(response)) = timeout(TABLE_NAMES_WAIT_MAX, query).await else {
        return Vec::new();
    };
    let Some(Outcome::Rows(rows)) = response.reply.outcomes.first() else {
        return Vec::new();
    };
    let mut unknown = tables.clone();
    for value in rows.values.iter().flatten() {
        if let Value::Text(name) = value {
            unknown.remove(name);
        }
    }
    let warning = |name| format!("the database has no ordinary table named {name:?}");
    unknown.names().map(warning).collect()
}
