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

use crate::baton::Rest;
use crate::request::{Asked, Batch, Kind, Pipeline, Single, read};
use crate::stream::Stream;
use crate::websocket::unknown;
use crate::{Hrana, HranaError, Rights, offload, render};
use bytes::Bytes;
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
pub struct Answer {
    /// HTTP status code. A failed statement in a pipeline or batch is a normal result, with status 200.
    pub status: u16,
    /// Value of the `Content-Type` header.
    pub content_type: &'static str,
    /// Response body.
    pub body: Bytes,
}

impl Answer {
    /// Returns the 401 response for a client whose token is invalid or lacks read permission.
    #[must_use]
    pub fn unknown() -> Self {
        Self {
            status: 401,
            content_type: JSON,
            body: render::refusal(&unknown()).into(),
        }
    }

    /// Returns the response for a request that was rejected before execution, for example because
    /// it is too large. Clients display `message`.
    #[must_use]
    pub fn refused(status: u16, code: &'static str, message: &str) -> Self {
        Self {
            status,
            content_type: JSON,
            body: render::refusal(&HranaError::protocol(code, message)).into(),
        }
    }
}

/// Ends the stream's current request and renders the response with the next baton.
async fn ended(
    stream: Stream<'_>,
    write: impl FnOnce(Option<&str>) -> Vec<u8> + Send + 'static,
) -> Bytes {
    let bytes = stream.row_bytes();
    let baton = stream.leave().map(|rest| rest.baton());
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
    pub async fn answer(
        &self,
        path: &str,
        body: &[u8],
        key: Option<&str>,
        rights: Rights,
    ) -> Answer {
        let answered = match path {
            "/v1/execute" | "/v1/batch" => self.single(path, body, key, rights).await,
            "/v2/pipeline" | "/v3/pipeline" => self.pipeline(body, key, rights).await,
            "/v3/cursor" => self.cursor(body, key, rights).await,
            _ => Ok(Bytes::from_static(b"{\"protocol\":\"hrana\"}")),
        };
        let (status, body) = match answered {
            Ok(body) => (200, body),
            Err(error) => (400, render::refusal(&error).into()),
        };
        let content_type = if path == "/v3/cursor" && status == 200 {
            "text/plain"
        } else {
            JSON
        };
        Answer {
            status,
            content_type,
            body,
        }
    }

    /// Restores a stream's state from its baton, or creates the state of a new stream.
    fn rest(&self, baton: Option<&str>, key: Option<&str>) -> Result<Rest, HranaError> {
        let name = match (baton, key) {
            (Some(baton), _) => return Rest::of_baton(baton),
            (None, Some(key)) => halves(xxh3_128(key.as_bytes())),
            (None, None) => (self.entropy.next(), self.entropy.next()),
        };
        Ok(Rest {
            name,
            ..Rest::default()
        })
    }

    /// Returns the stream that a request belongs to.
    fn stream<'a>(
        &'a self,
        body: &'a [u8],
        baton: Option<&str>,
        key: Option<&str>,
        rights: Rights,
    ) -> Result<Stream<'a>, HranaError> {
        let rest = self.rest(baton, key)?;
        Ok(Stream::new(self, rights, rest, baton.or(key).map(|_| body)))
    }

    async fn pipeline(
        &self,
        body: &[u8],
        key: Option<&str>,
        rights: Rights,
    ) -> Result<Bytes, HranaError> {
        let asked: Pipeline = read(body, self.limits.items_max)?;
        let mut stream = self.stream(body, asked.baton.as_deref(), key, rights)?;
        let mut results = Vec::with_capacity(asked.requests.len());
        for request in asked.requests {
            let kind = request.kind.word();
            let gave = stream.answer(request).await;
            if let Err(error) = &gave
                && error.is_fatal()
            {
                // Clients read a baton only from a 200 response, so the stream can't be resumed.
                stream.close().await;
                return Err(error.clone());
            }
            results.push((kind, gave));
        }
        Ok(ended(stream, move |baton| render::pipeline(&results, baton)).await)
    }

    async fn cursor(
        &self,
        body: &[u8],
        key: Option<&str>,
        rights: Rights,
    ) -> Result<Bytes, HranaError> {
        let asked: Single = read(body, self.limits.items_max)?;
        let batch = asked.batch.ok_or_else(|| lacks("batch"))?;
        let mut stream = self.stream(body, asked.baton.as_deref(), key, rights)?;
        let steps = match stream.batch(batch).await {
            Ok(steps) => steps,
            Err(error) => {
                stream.close().await;
                return Err(error);
            }
        };
        Ok(ended(stream, move |baton| render::cursor(&steps, baton)).await)
    }

    /// Handles a version 1 request, which runs on a single-use stream.
    async fn single(
        &self,
        path: &str,
        body: &[u8],
        key: Option<&str>,
        rights: Rights,
    ) -> Result<Bytes, HranaError> {
        let asked: Single = read(body, self.limits.items_max)?;
        let request = match (path, asked.stmt, asked.batch) {
            ("/v1/execute", Some(stmt), _) => Asked {
                kind: Kind::Execute,
                stmt: Some(stmt),
                batch: None,
                sql: None,
                sql_id: None,
            },
            ("/v1/execute", None, _) => return Err(lacks("stmt")),
            (_, _, batch) => of_batch(batch.ok_or_else(|| lacks("batch"))?),
        };
        let mut stream = self.stream(body, None, key, rights)?;
        let gave = stream.answer(request).await?;
        stream.close().await;
        let body = offload(stream.row_bytes(), move || render::single(&gave));
        Ok(body.await.into())
    }
}

fn lacks(what: &str) -> HranaError {
    HranaError::protocol(
        "REQUEST_INVALID",
        format!("missing field `{what}` in the request"),
    )
}

fn of_batch(batch: Batch) -> Asked {
    Asked {
        kind: Kind::Batch,
        stmt: None,
        batch: Some(batch),
        sql: None,
        sql_id: None,
    }
}
