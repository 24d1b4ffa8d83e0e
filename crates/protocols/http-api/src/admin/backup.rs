//! `/db/backup`, `/dump`, `/db/load` and `/boot`: streaming transfer of a whole database.
//!
//! If a backup fails midway, the connection is closed before the end of the body, so a client can't
//! mistake a truncated backup for a complete one. An upload isn't buffered in memory, so only the
//! node's disk space limits its size.

use crate::access::auth::Login;
use crate::request::Call;
use crate::response::render::{self, Envelope, Format};
use crate::response::{
    ApiError, OUTCOME, Response, ResponseBody, empty, json, set_cluster_header, set_index_header,
    set_position_header,
};
use crate::router::Router;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Either, StreamBody};
use hyper::StatusCode;
use hyper::body::{Body, Frame};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use sqlrep_changes::Cursor;
use sqlrep_core::DatabaseId;
use sqlrep_service::catalog::DatabaseAdmin;
use sqlrep_service::{BackupFormat, BackupOptions, ByteStream, FileError, LoadOptions};
use sqlrep_sql::{Outcome, Reply, SqlError, Written};
use std::io;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Adapts a request body to a stream of chunks.
struct UploadStream<B> {
    body: Pin<Box<B>>,
    /// Maximum time to wait for the next chunk.
    idle_max: Duration,
}

#[async_trait]
impl<B> ByteStream for UploadStream<B>
where
    B: Body<Data = Bytes> + Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        loop {
            let frame = timeout(self.idle_max, self.body.frame()).await;
            let frame = frame.map_err(|_| "timed out reading the request body".to_owned())?;
            let Some(frame) = frame else {
                return Ok(None);
            };
            let read_error =
                |error: B::Error| format!("failed to read the request body: {}", error.into());
            if let Ok(chunk) = frame.map_err(read_error)?.into_data() {
                return Ok(Some(chunk));
            }
        }
    }
}

pub(crate) async fn backup(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    router.redirect(call).await?;
    let is_sql = call
        .params
        .get("fmt")
        .is_some_and(|format| format.eq_ignore_ascii_case("sql"));
    let names = call.params.get("tables").unwrap_or_default().split(',');
    let names = names.map(str::trim).filter(|name| !name.is_empty());
    let options = BackupOptions {
        format: if is_sql {
            BackupFormat::Sql
        } else {
            BackupFormat::Sqlite
        },
        tables: names.map(str::to_owned).collect(),
        vacuum: call.params.has("vacuum"),
        compress: call.params.has("compress"),
        local: call.params.has("noleader"),
        wait_max: router.members_timeout(call),
    };
    download(router, call, options).await
}

/// Handles libSQL's `/dump`, which returns the whole database as SQL text.
pub(crate) async fn dump(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let login = Login::from_call(call);
    router
        .authorizer
        .authorize_dump(login, &call.database)
        .await?;
    // Every dump preserves rowids, which satisfies both values.
    let preserve_row_ids = call.params.get("preserve_row_ids");
    if !matches!(preserve_row_ids, None | Some("true" | "false")) {
        let text = "invalid value for preserve_row_ids: expected true or false";
        return Err(ApiError::BadRequest(text.to_owned()));
    }
    let options = BackupOptions {
        format: BackupFormat::Sql,
        tables: Vec::new(),
        vacuum: false,
        compress: false,
        local: false,
        wait_max: router.members_timeout(call),
    };
    download(router, call, options).await
}

async fn download(
    router: &Router,
    call: &Call<'_>,
    options: BackupOptions,
) -> Result<Response, ApiError> {
    let is_sql = options.format == BackupFormat::Sql;
    let database = &router.selected(call).await?.admin;
    let mut backup = database.backup(options).await?;
    // A dump can fail because of the schema, and only the status can report that.
    let first = match is_sql {
        true => backup.pieces.next().await.map_err(FileError::Failed)?,
        false => None,
    };
    let pieces = stream::try_unfold(backup.pieces, |mut pieces| async move {
        let chunk = pieces.next().await.map_err(io::Error::other)?;
        Ok::<_, io::Error>(chunk.map(|chunk| (Frame::data(chunk), pieces)))
    });
    let pieces = stream::iter(first.map(Frame::data).map(Ok)).chain(pieces);
    let body: ResponseBody = Either::Right(BodyExt::boxed_unsync(StreamBody::new(pieces)));
    let mut response = Response::new(body);
    let content_type = match is_sql {
        true => "application/sql",
        false => "application/octet-stream",
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    if let Some(bytes) = backup.bytes {
        headers.insert(CONTENT_LENGTH, HeaderValue::from(bytes));
    }
    let id = database.binding().id;
    let catalog = router
        .api
        .admin
        .catalog()
        .filter(|_| id == DatabaseId::DEFAULT);
    if catalog.is_some_and(|catalog| catalog.watch().borrow().live().next().is_some()) {
        headers.insert("x-sqlrep-other-databases", HeaderValue::from_static("true"));
    }
    let cluster = router.api.admin.cluster();
    set_index_header(&mut response, backup.index.into());
    set_cluster_header(&mut response, cluster);
    let position = Cursor::end_of(backup.index.0, cluster.0 ^ id.0);
    set_position_header(&mut response, position);
    router.served_by(&mut response, None);
    Ok(response)
}

/// Returns what the loaded schema needs and this node lacks. The load has succeeded, so a failure
/// to find out is only a warning too.
async fn load_warnings(database: &dyn DatabaseAdmin) -> Vec<String> {
    let found = database.missing_parts().await;
    found.unwrap_or_else(|error| vec![format!("failed to check the loaded schema: {error}")])
}

/// Adds the member `warnings` to a JSON object, unless there are none.
fn add_warnings(mut object: Vec<u8>, warnings: &[String]) -> Vec<u8> {
    if !warnings.is_empty() {
        object.pop();
        let warnings = serde_json::Value::from(warnings);
        object.extend_from_slice(format!(",\"warnings\":{warnings}}}").as_bytes());
    }
    object
}

/// Loads the request body into the database. `only_file` is set for `/boot`, which accepts only
/// SQLite files and returns an empty body unless there are warnings.
pub(crate) async fn load<B>(
    router: &Router,
    call: &Call<'_>,
    body: B,
    only_file: bool,
) -> Result<Response, ApiError>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    router.redirect(call).await?;
    let started = Instant::now();
    let file = Box::new(UploadStream {
        body: Box::pin(body),
        idle_max: router.api.options.body_timeout,
    });
    let options = LoadOptions {
        only_file,
        caller: call.caller.clone(),
        ..LoadOptions::default()
    };
    let database = &*router.selected(call).await?.admin;
    let loaded = database.load(file, options).await;
    let (result, outcome, index) = match loaded {
        Ok((loaded, counters)) => {
            let written = Outcome::Written(Written {
                last_insert_id: counters.last_insert_id,
                rows_affected: counters.rows_affected,
                took: started.elapsed(),
            });
            let result = loaded.statements.map(|_| written);
            (result, "committed", Some(loaded.index))
        }
        Err(FileError::Statement(message)) => {
            // The code is never shown.
            let error = SqlError { code: 1, message };
            (Some(Outcome::Failed(error)), "failed", None)
        }
        Err(error) => return Err(error.into()),
    };
    let warnings = match index {
        Some(_) => load_warnings(database).await,
        None => Vec::new(),
    };
    let mut response = if only_file && warnings.is_empty() {
        empty(StatusCode::OK)
    } else {
        let format = Format {
            timings: call.params.has("timings"),
            ..Format::default()
        };
        let envelope = Envelope {
            took: format.timings.then(|| started.elapsed()),
            ..Envelope::default()
        };
        let outcomes = result.into_iter().collect();
        let body = render::reply(&Reply { outcomes }, format, envelope);
        json(add_warnings(body, &warnings), call.pretty())
    };
    let headers = response.headers_mut();
    headers.insert(OUTCOME, HeaderValue::from_static(outcome));
    if let Some(index) = index {
        set_index_header(&mut response, index.into());
        set_cluster_header(&mut response, router.api.admin.cluster());
    }
    router.served_by(&mut response, None);
    Ok(response)
}
