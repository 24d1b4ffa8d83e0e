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

use crate::baton::Texts;
use crate::request::{Asked, Batch, Kind, Stmt};
use crate::stream::{Gave, Stream};
use crate::{Hrana, HranaError, Rights, offload, render};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::Deserialize;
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
const FETCH_MAX: u32 = 1000;

/// A message from the client.
#[derive(Debug, Deserialize)]
pub(crate) struct Said {
    #[serde(rename = "type")]
    pub(crate) kind: SaidKind,
    pub(crate) jwt: Option<String>,
    pub(crate) request_id: Option<i32>,
    pub(crate) request: Option<Wanted>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SaidKind {
    Hello,
    Request,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WantedKind {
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

impl WantedKind {
    const fn word(self) -> &'static str {
        match self {
            Self::OpenStream => "open_stream",
            Self::CloseStream => "close_stream",
            Self::Execute => Kind::Execute.word(),
            Self::Batch => Kind::Batch.word(),
            Self::Sequence => Kind::Sequence.word(),
            Self::Describe => Kind::Describe.word(),
            Self::StoreSql => Kind::StoreSql.word(),
            Self::CloseSql => Kind::CloseSql.word(),
            Self::GetAutocommit => Kind::GetAutocommit.word(),
            Self::OpenCursor => "open_cursor",
            Self::FetchCursor => "fetch_cursor",
            Self::CloseCursor => "close_cursor",
        }
    }
}

/// The request in a client message.
#[derive(Debug, Deserialize)]
pub(crate) struct Wanted {
    #[serde(rename = "type")]
    kind: WantedKind,
    stream_id: Option<i32>,
    cursor_id: Option<i32>,
    max_count: Option<u32>,
    stmt: Option<Stmt>,
    batch: Option<Batch>,
    sql: Option<String>,
    sql_id: Option<i32>,
}

/// An operation for a stream to perform.
enum Work {
    Ask(Asked),
    OpenCursor(Batch),
    Fetch(u32),
    CloseCursor,
    Close,
}

struct Job {
    request: i32,
    kind: WantedKind,
    texts: Texts,
    rights: Rights,
    work: Work,
    /// Size of the request message.
    bytes: usize,
}

/// A stream and the unfetched entries of its cursor.
struct Seat<'a> {
    stream: Stream<'a>,
    entries: Option<VecDeque<Vec<u8>>>,
    /// Total size of the entries when the cursor was opened.
    bytes: usize,
}

/// A stream and its queued requests.
struct Line<'a> {
    /// `None` while the stream is executing a request.
    seat: Option<Seat<'a>>,
    waiting: VecDeque<Job>,
}

/// A completed request.
struct Ended<'a> {
    request: i32,
    kind: WantedKind,
    /// Size of the request message.
    bytes: usize,
    stream: i32,
    /// `None` if the request closed the stream.
    seat: Option<Seat<'a>>,
    reply: Result<Vec<u8>, HranaError>,
}

/// The state of one WebSocket connection.
pub(crate) struct Talk<'a> {
    hrana: &'a Hrana,
    /// `None` until the client has sent `hello`.
    rights: Option<Rights>,
    texts: Texts,
    lines: BTreeMap<i32, Line<'a>>,
    /// Maps each open cursor to its stream.
    cursors: BTreeMap<i32, i32>,
    running: FuturesUnordered<BoxFuture<'a, Ended<'a>>>,
    /// Number of pending requests. `bytes` is the total size of their messages.
    open: usize,
    bytes: usize,
}

fn bad(code: &'static str, text: impl Into<String>) -> HranaError {
    HranaError::protocol(code, text)
}

impl<'a> Talk<'a> {
    pub(crate) fn new(hrana: &'a Hrana) -> Self {
        Self {
            hrana,
            rights: None,
            texts: Texts::default(),
            lines: BTreeMap::new(),
            cursors: BTreeMap::new(),
            running: FuturesUnordered::new(),
            open: 0,
            bytes: 0,
        }
    }

    /// Sets the rights that apply to subsequent requests.
    pub(crate) const fn enter(&mut self, rights: Rights) {
        self.rights = Some(rights);
    }

    /// Returns whether the connection can accept another message.
    pub(crate) const fn has_room(&self) -> bool {
        self.open < REQUESTS_MAX && self.bytes < self.hrana.limits.message_bytes_max
    }

    /// Accepts a request whose message was `bytes` long. Returns the response if it is available
    /// immediately, or `None` if the request was queued.
    ///
    /// # Errors
    ///
    /// Fails on a protocol violation, which closes the connection.
    pub(crate) fn take(
        &mut self,
        request: i32,
        wanted: Wanted,
        bytes: usize,
    ) -> Result<Option<Vec<u8>>, HranaError> {
        let rights = self.rights.ok_or_else(|| {
            bad(
                "REQUEST_INVALID",
                "received a request before the hello message",
            )
        })?;
        let kind = wanted.kind;
        let at_once = match kind {
            WantedKind::StoreSql | WantedKind::CloseSql => self.store(wanted),
            WantedKind::OpenStream => self.open_stream(&wanted, rights),
            _ => {
                let Some((stream, work)) = self.work(wanted)? else {
                    let none = HranaError::request("STREAM_NOT_OPEN", "the stream isn't open");
                    return Ok(Some(reply(request, kind, &Err(none))));
                };
                let texts = self.texts.clone();
                let job = Job {
                    request,
                    kind,
                    texts,
                    rights,
                    work,
                    bytes,
                };
                if let Some(line) = self.lines.get_mut(&stream) {
                    line.waiting.push_back(job);
                    self.open += 1;
                    self.bytes += bytes;
                }
                self.go_on(stream);
                return Ok(None);
            }
        };
        match at_once {
            Err(error) if error.is_fatal() => Err(error),
            gave => Ok(Some(reply(request, kind, &gave))),
        }
    }

    fn store(&mut self, wanted: Wanted) -> Result<Gave, HranaError> {
        let id = wanted.sql_id.ok_or_else(|| lacks(wanted.kind, "sql_id"))?;
        if wanted.kind == WantedKind::CloseSql {
            self.texts.close(id);
            return Ok(Gave::Nothing);
        }
        let sql = wanted.sql.ok_or_else(|| lacks(wanted.kind, "sql"))?;
        self.texts
            .keep(id, sql, &self.hrana.limits)
            .map(|()| Gave::Nothing)
    }

    fn open_stream(&mut self, wanted: &Wanted, rights: Rights) -> Result<Gave, HranaError> {
        let id = wanted
            .stream_id
            .ok_or_else(|| lacks(wanted.kind, "stream_id"))?;
        if self.lines.contains_key(&id) {
            return Err(bad(
                "STREAM_ID_USED",
                format!("stream {id} is already open"),
            ));
        }
        if self.lines.len() >= STREAMS_MAX {
            let text =
                format!("this connection has reached its limit of {STREAMS_MAX} open streams");
            return Err(HranaError::request("STREAM_TOO_MANY", text));
        }
        let stream = Stream::staying(self.hrana, rights);
        let seat = Some(Seat {
            stream,
            entries: None,
            bytes: 0,
        });
        let waiting = VecDeque::new();
        self.lines.insert(id, Line { seat, waiting });
        Ok(Gave::Nothing)
    }

    /// Returns the stream that a request is for and the operation to perform, or `None` if the
    /// stream isn't open.
    fn work(&mut self, wanted: Wanted) -> Result<Option<(i32, Work)>, HranaError> {
        let Wanted { kind, .. } = wanted;
        let cursor = || wanted.cursor_id.ok_or_else(|| lacks(kind, "cursor_id"));
        let stream = match kind {
            WantedKind::FetchCursor => self.cursors.get(&cursor()?).copied(),
            WantedKind::CloseCursor => self.cursors.remove(&cursor()?),
            _ => Some(wanted.stream_id.ok_or_else(|| lacks(kind, "stream_id"))?),
        };
        let Some(stream) = stream.filter(|stream| self.lines.contains_key(stream)) else {
            return Ok(None);
        };
        let ask = |kind, wanted: Wanted| {
            Work::Ask(Asked {
                kind,
                stmt: wanted.stmt,
                batch: wanted.batch,
                sql: wanted.sql,
                sql_id: wanted.sql_id,
            })
        };
        let work = match kind {
            WantedKind::Execute => ask(Kind::Execute, wanted),
            WantedKind::Batch => ask(Kind::Batch, wanted),
            WantedKind::Sequence => ask(Kind::Sequence, wanted),
            WantedKind::Describe => ask(Kind::Describe, wanted),
            WantedKind::GetAutocommit => ask(Kind::GetAutocommit, wanted),
            WantedKind::FetchCursor => Work::Fetch(wanted.max_count.unwrap_or(FETCH_MAX)),
            WantedKind::CloseCursor => Work::CloseCursor,
            WantedKind::OpenCursor => {
                let id = cursor()?;
                if self.cursors.insert(id, stream).is_some() {
                    return Err(bad(
                        "CURSOR_ID_USED",
                        format!("cursor {id} is already open"),
                    ));
                }
                Work::OpenCursor(wanted.batch.ok_or_else(|| lacks(kind, "batch"))?)
            }
            WantedKind::CloseStream
            | WantedKind::OpenStream
            | WantedKind::StoreSql
            | WantedKind::CloseSql => Work::Close,
        };
        Ok(Some((stream, work)))
    }

    /// Starts a stream's next queued request, unless the stream is busy.
    fn go_on(&mut self, id: i32) {
        let Some(line) = self.lines.get_mut(&id) else {
            return;
        };
        if line.waiting.is_empty() {
            return;
        }
        let Some(seat) = line.seat.take() else {
            return;
        };
        if let Some(job) = line.waiting.pop_front() {
            self.running.push(Box::pin(run(id, seat, job)));
        }
    }

    /// Waits for the next response. Never completes while no request is running.
    ///
    /// # Errors
    ///
    /// Fails on a protocol violation, which closes the connection.
    pub(crate) async fn next(&mut self) -> Result<Vec<u8>, HranaError> {
        let Some(mut ended) = self.running.next().await else {
            return std::future::pending().await;
        };
        self.answered(ended.bytes);
        if ended.kind == WantedKind::OpenCursor
            && let Some(seat) = &mut ended.seat
            && seat.bytes + self.told_by_cursors() > CURSORS_BYTES_MAX
        {
            seat.entries = None;
            seat.bytes = 0;
            let text = format!(
                "the cursors of this connection exceed the limit of {CURSORS_BYTES_MAX} buffered \
                 bytes; fetch their entries, or request fewer rows"
            );
            let full = HranaError::request("RESPONSE_TOO_LARGE", text);
            ended.reply = Ok(reply(ended.request, ended.kind, &Err(full)));
        }
        match (ended.seat, self.lines.get_mut(&ended.stream)) {
            (Some(seat), Some(line)) => line.seat = Some(seat),
            _ => {
                let closed = self.lines.remove(&ended.stream);
                for job in closed.into_iter().flat_map(|line| line.waiting) {
                    self.answered(job.bytes);
                }
                self.cursors.retain(|_, stream| *stream != ended.stream);
            }
        }
        self.go_on(ended.stream);
        ended.reply
    }

    const fn answered(&mut self, bytes: usize) {
        self.open -= 1;
        self.bytes -= bytes;
    }

    fn told_by_cursors(&self) -> usize {
        let seats = self.lines.values().filter_map(|line| line.seat.as_ref());
        seats.map(|seat| seat.bytes).sum()
    }
}

fn lacks(kind: WantedKind, what: &str) -> HranaError {
    bad(
        "REQUEST_INVALID",
        format!(
            "a request of type {} requires the field {what}",
            kind.word()
        ),
    )
}

fn reply(request: i32, kind: WantedKind, gave: &Result<Gave, HranaError>) -> Vec<u8> {
    render::reply(request, kind.word(), gave)
}

async fn run(id: i32, mut seat: Seat<'_>, job: Job) -> Ended<'_> {
    let Job {
        request,
        kind,
        bytes,
        ..
    } = job;
    seat.stream.enter(job.rights, job.texts);
    let (gave, closed) = match job.work {
        Work::Close => {
            seat.stream.close().await;
            (Ok(Gave::Nothing), true)
        }
        work => (seat.work(work).await, false),
    };
    let reply = match gave {
        Err(error) if error.is_fatal() => Err(error),
        gave => Ok(offload(seat.stream.row_bytes(), move || reply(request, kind, &gave)).await),
    };
    Ended {
        request,
        kind,
        bytes,
        stream: id,
        seat: (!closed).then_some(seat),
        reply,
    }
}

impl Seat<'_> {
    async fn work(&mut self, work: Work) -> Result<Gave, HranaError> {
        match work {
            Work::Ask(asked) => return self.stream.answer(asked).await,
            Work::OpenCursor(batch) => {
                let steps = self.stream.batch(batch).await?;
                let entries =
                    offload(self.stream.row_bytes(), move || render::entries(&steps)).await;
                self.bytes = entries.iter().map(Vec::len).sum();
                self.entries = Some(entries.into());
            }
            Work::Fetch(most) => {
                let entries = self.entries.as_mut();
                let entries = entries.ok_or_else(|| {
                    HranaError::request("CURSOR_NOT_OPEN", "the cursor isn't open")
                })?;
                return Ok(fetched(entries, most));
            }
            Work::CloseCursor | Work::Close => {
                self.entries = None;
                self.bytes = 0;
            }
        }
        Ok(Gave::Nothing)
    }
}

fn fetched(entries: &mut VecDeque<Vec<u8>>, most: u32) -> Gave {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    while taken.len() < usize::try_from(most).unwrap_or(usize::MAX) && bytes < FETCH_BYTES_MAX {
        let Some(entry) = entries.pop_front() else {
            break;
        };
        bytes += entry.len();
        taken.push(entry);
    }
    Gave::Entries {
        entries: taken,
        done: entries.is_empty(),
    }
}
