//! The state of one WebSocket connection: concurrent streams, each with its own request queue.
//!
//! ```text
//!   message ─► authentication ─► the stream's queue ─► execution, one per stream ─► response
//! ```
//!
//! Invariants:
//!
//! 1. The requests of one stream run in arrival order, and no stream waits for another.
//! 2. An `sql_id` refers to the SQL text that was stored when the request arrived.

use crate::baton::StoredSql;
use crate::request::{Batch, RequestKind, Stmt, StreamRequest};
use crate::stream::{Stream, StreamResponse};
use crate::{Hrana, HranaError, RequestOptions, Rights, offload, render};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::Deserialize;
use sqlrep_service::monitor::Caller;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of open streams per connection.
const STREAMS_MAX: usize = 256;

/// Maximum number of pending requests per connection. At the limit, no more messages are read.
const REQUESTS_MAX: usize = 1024;

/// Maximum total size of the entries buffered by a connection's cursors.
const CURSORS_BYTES_MAX: usize = 64 << 20;

/// Size at which a fetch stops adding entries. The last entry may exceed it.
const FETCH_BYTES_MAX: usize = 1 << 20;

/// Number of entries per fetch if the client sends no `max_count`.
const FETCH_COUNT_DEFAULT: u32 = 1000;

/// A message from the client.
#[derive(Debug, Deserialize)]
pub(crate) struct ClientMessage {
    #[serde(rename = "type")]
    pub(crate) kind: MessageKind,
    pub(crate) jwt: Option<String>,
    pub(crate) request_id: Option<i32>,
    pub(crate) request: Option<WsRequest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MessageKind {
    Hello,
    Request,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WsRequestKind {
    OpenStream,
    CloseStream,
    Execute,
    Batch,
    Sequence,
    Describe,
    StoreSql,
    CloseSql,
    GetAutocommit,
    OpenCursor,
    FetchCursor,
    CloseCursor,
}

impl WsRequestKind {
    const fn word(self) -> &'static str {
        match self {
            Self::OpenStream => "open_stream",
            Self::CloseStream => "close_stream",
            Self::Execute => RequestKind::Execute.word(),
            Self::Batch => RequestKind::Batch.word(),
            Self::Sequence => RequestKind::Sequence.word(),
            Self::Describe => RequestKind::Describe.word(),
            Self::StoreSql => RequestKind::StoreSql.word(),
            Self::CloseSql => RequestKind::CloseSql.word(),
            Self::GetAutocommit => RequestKind::GetAutocommit.word(),
            Self::OpenCursor => "open_cursor",
            Self::FetchCursor => "fetch_cursor",
            Self::CloseCursor => "close_cursor",
        }
    }
}

/// The request in a client message.
#[derive(Debug, Deserialize)]
pub(crate) struct WsRequest {
    #[serde(rename = "type")]
    kind: WsRequestKind,
    stream_id: Option<i32>,
    cursor_id: Option<i32>,
    max_count: Option<u32>,
    stmt: Option<Stmt>,
    batch: Option<Batch>,
    sql: Option<String>,
    sql_id: Option<i32>,
}

/// An operation for a stream to perform.
enum Operation {
    Request(StreamRequest),
    OpenCursor(Batch),
    Fetch(u32),
    CloseCursor,
    Close,
}

struct Job {
    request: i32,
    kind: WsRequestKind,
    texts: StoredSql,
    rights: Rights,
    caller: Caller,
    work: Operation,
    /// Size of the request message.
    bytes: usize,
}

/// A stream and the unfetched entries of its cursor.
struct StreamState<'a> {
    stream: Stream<'a>,
    entries: Option<VecDeque<Vec<u8>>>,
    /// Total size of the entries when the cursor was opened.
    bytes: usize,
}

/// A stream and its queued requests.
struct StreamQueue<'a> {
    /// `None` while the stream is executing a request.
    state: Option<StreamState<'a>>,
    waiting: VecDeque<Job>,
}

/// A completed request.
struct Completion<'a> {
    request: i32,
    kind: WsRequestKind,
    /// Size of the request message.
    bytes: usize,
    stream: i32,
    /// `None` if the request closed the stream.
    state: Option<StreamState<'a>>,
    reply: Result<Vec<u8>, HranaError>,
}

/// The state of one WebSocket connection.
pub(crate) struct WsSession<'a> {
    hrana: &'a Hrana,
    options: RequestOptions,
    /// `None` until the client has sent `hello`.
    rights: Option<Rights>,
    texts: StoredSql,
    queues: BTreeMap<i32, StreamQueue<'a>>,
    /// Maps each open cursor to its stream.
    cursors: BTreeMap<i32, i32>,
    running: FuturesUnordered<BoxFuture<'a, Completion<'a>>>,
    /// Number of pending requests. `bytes` is the total size of their messages.
    open: usize,
    bytes: usize,
}

fn protocol_error(code: &'static str, text: impl Into<String>) -> HranaError {
    HranaError::protocol(code, text)
}

impl<'a> WsSession<'a> {
    pub(crate) fn new(hrana: &'a Hrana, options: RequestOptions) -> Self {
        Self {
            hrana,
            options,
            rights: None,
            texts: StoredSql::default(),
            queues: BTreeMap::new(),
            cursors: BTreeMap::new(),
            running: FuturesUnordered::new(),
            open: 0,
            bytes: 0,
        }
    }

    /// Sets the handler, and thus the database, of the streams that are opened later.
    pub(crate) const fn set_handler(&mut self, hrana: &'a Hrana) {
        self.hrana = hrana;
    }

    /// Sets the rights that apply to subsequent requests.
    pub(crate) const fn set_rights(&mut self, rights: Rights) {
        self.rights = Some(rights);
    }

    /// Sets the caller of subsequent requests, also on the streams that are open.
    pub(crate) fn set_caller(&mut self, caller: Caller) {
        self.options.connection.caller = caller;
    }

    /// Returns whether the connection can accept another message.
    pub(crate) const fn has_capacity(&self) -> bool {
        self.open < REQUESTS_MAX && self.bytes < self.hrana.limits.message_bytes_max
    }

    /// Accepts a request whose message was `bytes` long. Returns the response if it is available
    /// immediately, or `None` if the request was queued.
    ///
    /// # Errors
    ///
    /// Fails on a protocol violation, which closes the connection.
    pub(crate) fn submit(
        &mut self,
        request: i32,
        ws_request: WsRequest,
        bytes: usize,
    ) -> Result<Option<Vec<u8>>, HranaError> {
        let rights = self.rights.ok_or_else(|| {
            protocol_error(
                "REQUEST_INVALID",
                "received a request before the hello message",
            )
        })?;
        let kind = ws_request.kind;
        let immediate = match kind {
            WsRequestKind::StoreSql | WsRequestKind::CloseSql => self.store(ws_request),
            WsRequestKind::OpenStream => self.open_stream(&ws_request),
            _ => {
                let Some((stream, work)) = self.work(ws_request)? else {
                    let none = HranaError::request("STREAM_NOT_OPEN", "the stream isn't open");
                    return Ok(Some(reply(request, kind, &Err(none))));
                };
                let texts = self.texts.clone();
                let job = Job {
                    request,
                    kind,
                    texts,
                    rights,
                    caller: self.options.connection.caller.clone(),
                    work,
                    bytes,
                };
                if let Some(queue) = self.queues.get_mut(&stream) {
                    queue.waiting.push_back(job);
                    self.open += 1;
                    self.bytes += bytes;
                }
                self.start_next(stream);
                return Ok(None);
            }
        };
        match immediate {
            Err(error) if error.is_fatal() => Err(error),
            result => Ok(Some(reply(request, kind, &result))),
        }
    }

    fn store(&mut self, ws_request: WsRequest) -> Result<StreamResponse, HranaError> {
        let id = ws_request
            .sql_id
            .ok_or_else(|| missing_field(ws_request.kind, "sql_id"))?;
        if ws_request.kind == WsRequestKind::CloseSql {
            self.texts.close(id);
            return Ok(StreamResponse::Nothing);
        }
        let sql = ws_request
            .sql
            .ok_or_else(|| missing_field(ws_request.kind, "sql"))?;
        self.texts
            .store(id, sql, &self.hrana.limits)
            .map(|()| StreamResponse::Nothing)
    }

    fn open_stream(&mut self, ws_request: &WsRequest) -> Result<StreamResponse, HranaError> {
        let id = ws_request
            .stream_id
            .ok_or_else(|| missing_field(ws_request.kind, "stream_id"))?;
        if self.queues.contains_key(&id) {
            return Err(protocol_error(
                "STREAM_ID_USED",
                format!("stream {id} is already open"),
            ));
        }
        if self.queues.len() >= STREAMS_MAX {
            let text =
                format!("this connection has reached its limit of {STREAMS_MAX} open streams");
            return Err(HranaError::request("STREAM_TOO_MANY", text));
        }
        let stream = Stream::persistent(self.hrana, self.options.clone());
        let state = Some(StreamState {
            stream,
            entries: None,
            bytes: 0,
        });
        let waiting = VecDeque::new();
        self.queues.insert(id, StreamQueue { state, waiting });
        Ok(StreamResponse::Nothing)
    }

    /// Returns the stream that a request is for and the operation to perform, or `None` if the
    /// stream isn't open.
    fn work(&mut self, ws_request: WsRequest) -> Result<Option<(i32, Operation)>, HranaError> {
        let WsRequest { kind, .. } = ws_request;
        let cursor = || {
            ws_request
                .cursor_id
                .ok_or_else(|| missing_field(kind, "cursor_id"))
        };
        let stream = match kind {
            WsRequestKind::FetchCursor => self.cursors.get(&cursor()?).copied(),
            WsRequestKind::CloseCursor => self.cursors.remove(&cursor()?),
            _ => Some(
                ws_request
                    .stream_id
                    .ok_or_else(|| missing_field(kind, "stream_id"))?,
            ),
        };
        let Some(stream) = stream.filter(|stream| self.queues.contains_key(stream)) else {
            return Ok(None);
        };
        let stream_request = |kind, ws_request: WsRequest| {
            Operation::Request(StreamRequest {
                kind,
                stmt: ws_request.stmt,
                batch: ws_request.batch,
                sql: ws_request.sql,
                sql_id: ws_request.sql_id,
            })
        };
        let work = match kind {
            WsRequestKind::Execute => stream_request(RequestKind::Execute, ws_request),
            WsRequestKind::Batch => stream_request(RequestKind::Batch, ws_request),
            WsRequestKind::Sequence => stream_request(RequestKind::Sequence, ws_request),
            WsRequestKind::Describe => stream_request(RequestKind::Describe, ws_request),
            WsRequestKind::GetAutocommit => stream_request(RequestKind::GetAutocommit, ws_request),
            WsRequestKind::FetchCursor => {
                Operation::Fetch(ws_request.max_count.unwrap_or(FETCH_COUNT_DEFAULT))
            }
            WsRequestKind::CloseCursor => Operation::CloseCursor,
            WsRequestKind::OpenCursor => {
                let id = cursor()?;
                if self.cursors.insert(id, stream).is_some() {
                    return Err(protocol_error(
                        "CURSOR_ID_USED",
                        format!("cursor {id} is already open"),
                    ));
                }
                Operation::OpenCursor(
                    ws_request
                        .batch
                        .ok_or_else(|| missing_field(kind, "batch"))?,
                )
            }
            WsRequestKind::CloseStream
            | WsRequestKind::OpenStream
            | WsRequestKind::StoreSql
            | WsRequestKind::CloseSql => Operation::Close,
        };
        Ok(Some((stream, work)))
    }

    /// Starts a stream's next queued request, unless the stream is busy.
    fn start_next(&mut self, id: i32) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };
        if queue.waiting.is_empty() {
            return;
        }
        let Some(state) = queue.state.take() else {
            return;
        };
        if let Some(job) = queue.waiting.pop_front() {
            self.running.push(Box::pin(run(id, state, job)));
        }
    }

    /// Waits for the next response. Never completes while no request is running.
    ///
    /// # Errors
    ///
    /// Fails on a protocol violation, which closes the connection.
    pub(crate) async fn next(&mut self) -> Result<Vec<u8>, HranaError> {
        let Some(mut completion) = self.running.next().await else {
            return std::future::pending().await;
        };
        self.release_request(completion.bytes);
        if completion.kind == WsRequestKind::OpenCursor
            && let Some(state) = &mut completion.state
            && state.bytes + self.cursor_bytes() > CURSORS_BYTES_MAX
        {
            state.entries = None;
            state.bytes = 0;
            let text = format!(
                "the cursors of this connection exceed the limit of {CURSORS_BYTES_MAX} buffered \
                 bytes; fetch their entries, or request fewer rows"
            );
            let full = HranaError::request("RESPONSE_TOO_LARGE", text);
            completion.reply = Ok(reply(completion.request, completion.kind, &Err(full)));
        }
        match (completion.state, self.queues.get_mut(&completion.stream)) {
            (Some(state), Some(queue)) => queue.state = Some(state),
            _ => {
                let closed = self.queues.remove(&completion.stream);
                for job in closed.into_iter().flat_map(|queue| queue.waiting) {
                    self.release_request(job.bytes);
                }
                self.cursors
                    .retain(|_, stream| *stream != completion.stream);
            }
        }
        self.start_next(completion.stream);
        completion.reply
    }

    const fn release_request(&mut self, bytes: usize) {
        self.open -= 1;
        self.bytes -= bytes;
    }

    fn cursor_bytes(&self) -> usize {
        let states = self
            .queues
            .values()
            .filter_map(|queue| queue.state.as_ref());
        states.map(|state| state.bytes).sum()
    }
}

fn missing_field(kind: WsRequestKind, what: &str) -> HranaError {
    protocol_error(
        "REQUEST_INVALID",
        format!(
            "a request of type {} requires the field {what}",
            kind.word()
        ),
    )
}

fn reply(
    request: i32,
    kind: WsRequestKind,
    result: &Result<StreamResponse, HranaError>,
) -> Vec<u8> {
    render::reply(request, kind.word(), result)
}

async fn run(id: i32, mut state: StreamState<'_>, job: Job) -> Completion<'_> {
    let Job {
        request,
        kind,
        bytes,
        ..
    } = job;
    state.stream.set_caller(job.caller);
    state.stream.start_request(job.rights, job.texts);
    let (result, closed) = match job.work {
        Operation::Close => {
            state.stream.close().await;
            (Ok(StreamResponse::Nothing), true)
        }
        work => (state.work(work).await, false),
    };
    let reply = match result {
        Err(error) if error.is_fatal() => Err(error),
        result => Ok(offload(state.stream.row_bytes(), move || {
            reply(request, kind, &result)
        })
        .await),
    };
    Completion {
        request,
        kind,
        bytes,
        stream: id,
        state: (!closed).then_some(state),
        reply,
    }
}

impl StreamState<'_> {
    async fn work(&mut self, work: Operation) -> Result<StreamResponse, HranaError> {
        match work {
            Operation::Request(request) => return self.stream.handle(request).await,
            Operation::OpenCursor(batch) => {
                let steps = self.stream.batch(batch).await?;
                let entries =
                    offload(self.stream.row_bytes(), move || render::entries(&steps)).await;
                self.bytes = entries.iter().map(Vec::len).sum();
                self.entries = Some(entries.into());
            }
            Operation::Fetch(limit) => {
                let entries = self.entries.as_mut();
                let entries = entries.ok_or_else(|| {
                    HranaError::request("CURSOR_NOT_OPEN", "the cursor isn't open")
                })?;
                return Ok(fetch_entries(entries, limit));
            }
            Operation::CloseCursor | Operation::Close => {
                self.entries = None;
                self.bytes = 0;
            }
        }
        Ok(StreamResponse::Nothing)
    }
}

fn fetch_entries(entries: &mut VecDeque<Vec<u8>>, limit: u32) -> StreamResponse {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    while taken.len() < usize::try_from(limit).unwrap_or(usize::MAX) && bytes < FETCH_BYTES_MAX {
        let Some(entry) = entries.pop_front() else {
            break;
        };
        bytes += entry.len();
        taken.push(entry);
    }
    StreamResponse::Entries {
        entries: taken,
        done: entries.is_empty(),
    }
}
