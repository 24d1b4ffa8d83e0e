//! Hrana over HTTP, where a baton carries a stream from one request to the next.
//!
//! | path | request | response |
//! | --- | --- | --- |
//! | `/v2/pipeline`, `/v3/pipeline` | baton, requests | baton, one result per request |
//! | `/v3/cursor` | baton, batch | JSON lines: the baton, then the step results |
//! | `/v1/execute`, `/v1/batch` | a statement or a batch | its result |
//! | `/v1`, `/v2`, `/v3` | empty | confirms that the version is supported |
//!
//! The HTTP server must send the content type unchanged, without adding a charset, because clients
//! compare the whole header.

use crate::baton::{BatonState, StoredSql};
use crate::request::{Batch, PipelineBody, RequestKind, SingleBody, StreamRequest, read};
use crate::stream::Stream;
use crate::websocket::auth_error;
use crate::{Hrana, HranaError, RequestOptions, Rights, offload, render};
use bytes::Bytes;
use sqlrep_connection::{Retryable, may_commit};
use xxhash_rust::xxh3::xxh3_128;

/// The HTTP paths of the protocol.
pub const PATHS: [&str; 8] = [
    "/v1",
    "/v1/execute",
    "/v1/batch",
    "/v2",
    "/v2/pipeline",
    "/v3",
    "/v3/pipeline",
    "/v3/cursor",
];

const JSON: &str = "application/json";

/// A response for the HTTP server to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// HTTP status code. It is 200 even if a statement in a pipeline or batch failed.
    pub status: u16,
    /// Value of the `Content-Type` header.
    pub content_type: &'static str,
    /// Response body.
    pub body: Bytes,
}

impl HttpResponse {
    /// Returns the 401 response for a client whose token is invalid or lacks read permission.
    #[must_use]
    pub fn unauthorized() -> Self {
        Self {
            status: 401,
            content_type: JSON,
            body: render::error_body(&auth_error()).into(),
        }
    }

    /// Returns the response for a request that was rejected before execution, for example because
    /// it is too large. Clients display `message`.
    #[must_use]
    pub fn rejected(status: u16, code: &'static str, message: &str) -> Self {
        Self {
            status,
            content_type: JSON,
            body: render::error_body(&HranaError::protocol(code, message)).into(),
        }
    }
}

/// An HTTP request and the permissions of its client.
struct Call<'a> {
    body: &'a [u8],
    /// The `Idempotency-Key` header.
    key: Option<&'a str>,
    rights: Rights,
    options: RequestOptions,
}

/// Ends the stream's current request and renders the response with the next baton.
async fn finish_request(
    stream: Stream<'_>,
    write: impl FnOnce(Option<&str>) -> Vec<u8> + Send + 'static,
) -> Bytes {
    let bytes = stream.row_bytes();
    let baton = stream.into_state().map(|state| state.baton());
    offload(bytes, move || write(baton.as_deref())).await.into()
}

/// Splits a 128-bit number into its high and low halves.
fn halves(number: u128) -> (u64, u64) {
    let low = |number: u128| u64::try_from(number & u128::from(u64::MAX)).unwrap_or_default();
    (low(number >> 64), low(number))
}

impl Hrana {
    /// Handles a request to one of [`PATHS`]. `key` is the request's `Idempotency-Key` header, if
    /// any.
    pub async fn handle_http(
        &self,
        path: &str,
        body: &[u8],
        key: Option<&str>,
        rights: Rights,
    ) -> HttpResponse {
        let options = RequestOptions::default();
        self.handle_http_with(path, body, key, rights, options)
            .await
    }

    /// Like [`handle_http`](Self::handle_http), with options.
    pub async fn handle_http_with(
        &self,
        path: &str,
        body: &[u8],
        key: Option<&str>,
        rights: Rights,
        options: RequestOptions,
    ) -> HttpResponse {
        let call = Call {
            body,
            key,
            rights,
            options,
        };
        let result = match path {
            "/v1/execute" | "/v1/batch" => self.single(path, call).await,
            "/v2/pipeline" | "/v3/pipeline" => self.pipeline(call).await,
            "/v3/cursor" => self.cursor(call).await,
            _ => Ok(Bytes::from_static(b"{\"protocol\":\"hrana\"}")),
        };
        let (status, body) = match result {
            Ok(body) => (200, body),
            Err(error) => (400, render::error_body(&error).into()),
        };
        let content_type = if path == "/v3/cursor" && status == 200 {
            "text/plain"
        } else {
            JSON
        };
        HttpResponse {
            status,
            content_type,
            body,
        }
    }

    /// Restores a stream's state from its baton, or creates the state of a new stream.
    fn restore_state(
        &self,
        baton: Option<&str>,
        call: &Call<'_>,
    ) -> Result<BatonState, HranaError> {
        let id = match (baton, call.key) {
            (Some(baton), _) => return BatonState::from_baton(baton),
            (None, Some(key)) => halves(xxh3_128(key.as_bytes())),
            (None, None) => (self.entropy.next(), self.entropy.next()),
        };
        Ok(BatonState {
            connection: self.new_state(id, &call.options),
            texts: StoredSql::default(),
        })
    }

    /// Returns the stream that a request belongs to. `texts` are the SQL texts in the request.
    fn stream<'a, 't>(
        &'a self,
        call: Call<'a>,
        baton: Option<&str>,
        mut texts: impl Iterator<Item = &'t str>,
    ) -> Result<Stream<'a>, HranaError> {
        let state = self.restore_state(baton, &call)?;
        let options = call.options.into_connection_options();
        let connection = if baton.is_some() || call.key.is_some() {
            let may_commit = texts.any(may_commit) || state.texts.iter().any(may_commit);
            let request = Retryable::new(call.body, may_commit);
            self.connector.resume(state.connection, options, request)
        } else {
            self.connector.connect(state.connection, options)
        };
        let mut stream = Stream::new(self, connection);
        stream.start_request(call.rights, state.texts);
        Ok(stream)
    }

    async fn pipeline(&self, call: Call<'_>) -> Result<Bytes, HranaError> {
        let parsed: PipelineBody = read(call.body, self.limits.items_max)?;
        let texts = parsed.requests.iter().flat_map(StreamRequest::texts);
        let mut stream = self.stream(call, parsed.baton.as_deref(), texts)?;
        let mut results = Vec::with_capacity(parsed.requests.len());
        for request in parsed.requests {
            let kind = request.kind.word();
            let result = stream.handle(request).await;
            if let Err(error) = &result
                && error.is_fatal()
            {
                // Clients read a baton only from a 200 response, so the stream can't be resumed.
                stream.close().await;
                return Err(error.clone());
            }
            results.push((kind, result));
        }
        Ok(finish_request(stream, move |baton| render::pipeline(&results, baton)).await)
    }

    async fn cursor(&self, call: Call<'_>) -> Result<Bytes, HranaError> {
        let parsed: SingleBody = read(call.body, self.limits.items_max)?;
        let batch = parsed.batch.ok_or_else(|| missing_field("batch"))?;
        let mut stream = self.stream(call, parsed.baton.as_deref(), batch.texts())?;
        let steps = match stream.batch(batch).await {
            Ok(steps) => steps,
            Err(error) => {
                stream.close().await;
                return Err(error);
            }
        };
        Ok(finish_request(stream, move |baton| render::cursor(&steps, baton)).await)
    }

    /// Handles a version 1 request, which runs on a single-use stream.
    async fn single(&self, path: &str, call: Call<'_>) -> Result<Bytes, HranaError> {
        let parsed: SingleBody = read(call.body, self.limits.items_max)?;
        let request = match (path, parsed.stmt, parsed.batch) {
            ("/v1/execute", Some(stmt), _) => StreamRequest {
                kind: RequestKind::Execute,
                stmt: Some(stmt),
                batch: None,
                sql: None,
                sql_id: None,
            },
            ("/v1/execute", None, _) => return Err(missing_field("stmt")),
            (_, _, batch) => batch_request(batch.ok_or_else(|| missing_field("batch"))?),
        };
        let mut stream = self.stream(call, None, request.texts())?;
        let result = stream.handle(request).await?;
        stream.close().await;
        let body = offload(stream.row_bytes(), move || render::single(&result));
        Ok(body.await.into())
    }
}

fn missing_field(what: &str) -> HranaError {
    HranaError::protocol(
        "REQUEST_INVALID",
        format!("missing field `{what}` in the request"),
    )
}

fn batch_request(batch: Batch) -> StreamRequest {
    StreamRequest {
        kind: RequestKind::Batch,
        stmt: None,
        batch: Some(batch),
        sql: None,
        sql_id: None,
    }
}
