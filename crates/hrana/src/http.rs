//! The protocol over HTTP: a stream goes on from request to request by its baton.
//!
//! | path | body | answer |
//! | --- | --- | --- |
//! | `/v2/pipeline`, `/v3/pipeline` | baton, requests | baton, one result for each |
//! | `/v3/cursor` | baton, batch | lines: baton, then what the steps gave |
//! | `/v1/execute`, `/v1/batch` | one of them | its result |
//! | `/v1`, `/v2`, `/v3` | none | that there is this version |
//!
//! Whoever serves this sends its `Content-Type` as it is, without a charset: clients compare the whole of it.

use crate::ask::{Asked, Batch, Kind, Pipeline, Single, read};
use crate::baton::Rest;
use crate::socket::unknown;
use crate::stream::Stream;
use crate::{Hrana, HranaError, Rights, offload, render};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

/// Where it is served.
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

/// What goes back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// HTTP's: 200 or 400. A statement that fails is an answer like others.
    pub status: u16,
    /// Its `Content-Type`.
    pub content_type: &'static str,
    /// Its body.
    pub body: Bytes,
}

impl Answer {
    /// For a client whose token isn't known, or may not read.
    #[must_use]
    pub fn unknown() -> Self {
        Self {
            status: 401,
            content_type: JSON,
            body: render::refusal(&unknown()).into(),
        }
    }

    /// For a request that isn't let in, or is too large to be read: clients show the text.
    #[must_use]
    pub fn refused(status: u16, code: &'static str, message: &str) -> Self {
        Self {
            status,
            content_type: JSON,
            body: render::refusal(&HranaError::protocol(code, message)).into(),
        }
    }
}

/// The answer of a stream, with the baton for what comes next.
async fn ended(
    stream: Stream<'_>,
    write: impl FnOnce(Option<&str>) -> Vec<u8> + Send + 'static,
) -> Bytes {
    let bytes = stream.row_bytes();
    let baton = stream.leave().map(|rest| rest.baton());
    offload(bytes, move || write(baton.as_deref())).await.into()
}

/// Two halves of 128 bits.
fn halves(number: u128) -> (u64, u64) {
    let low = |number: u128| u64::try_from(number & u128::from(u64::MAX)).unwrap_or_default();
    (low(number >> 64), low(number))
}

impl Hrana {
    /// Answers a request for one of [`PATHS`]. `key` is what its client says that it will repeat it under, if it does.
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

    /// Where a stream goes on, or begins.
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

    /// The stream that a request belongs to.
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
                // Clients take no answer but 200 for one that has a baton.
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

    /// A stream for one request.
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
    HranaError::protocol("REQUEST_INVALID", format!("the request has no {what}"))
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
