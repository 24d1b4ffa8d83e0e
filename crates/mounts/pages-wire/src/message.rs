//! The messages, and the behavior that each one requires of the node.

use std::time::Duration;

use crate::Pages;

/// The version of the protocol.
pub const VERSION: u32 = 1;

/// Maximum number of pages in [`Pinned::changed`].
pub const CHANGED_PAGES_MAX: usize = 16_384;

/// Time for which the node keeps the writer for a client after [`Response::Outdated`]. SQLite
/// doesn't tell the extension whether it will retry, so the offer has to expire.
pub const OFFER_TIME: Duration = Duration::from_millis(25);

/// Returns the time limit of a commit of `bytes`, for a client that waits `wait` for a leader.
#[must_use]
pub fn commit_time(wait: Duration, bytes: u64) -> Duration {
    wait + Duration::from_secs(bytes >> 20)
}

/// An applied state of the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// An arbitrary number that changes whenever the node replaces its database, as a load, a
    /// snapshot install or a repair does, and whenever the node restarts. It has no meaning on
    /// other nodes. Within one generation, `index` orders the states.
    pub generation: u64,
    /// The term of the last applied log entry.
    pub term: u64,
    /// The index of the last applied log entry.
    pub index: u64,
    /// The checksum of the database.
    pub checksum: u64,
    /// The size of the database in pages, which is 0 for a new database.
    pub pages: u32,
    /// The cluster's page size in bytes. It is valid even if the database has no pages.
    pub page_size: u32,
}

impl State {
    /// Returns whether both states have the same pages. Their positions can still differ, because
    /// some log entries change no page.
    #[must_use]
    pub fn has_same_pages(&self, other: &Self) -> bool {
        (self.checksum, self.pages, self.page_size)
            == (other.checksum, other.pages, other.page_size)
    }
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Level {
    /// The read sees every write that completed before it began, on any node.
    #[default]
    Linearizable,
    /// The read sees the local node's newest state. The level's name is `none`.
    Local,
}

/// The random idempotency key of one attempt to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CommitKey(pub [u8; 16]);

/// The first message of a connection. Its encoding starts with [`VERSION`], which the decoder
/// checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The marker's cluster ID. If it isn't empty, the node rejects any ID other than its own.
    pub cluster: String,
    /// The client's process ID in its own namespace, for the status and the log.
    pub process: u32,
    /// The name of the client's program, for the status and the log.
    pub program: String,
    /// The client's `sqlite3_libversion_number()`.
    pub sqlite_version: u32,
    /// Maximum time in milliseconds for which the node may wait for a leader or for its own
    /// readiness before it fails a request with [`FailureKind::Unavailable`]. The limit doesn't
    /// apply after [`Response::Queued`], or to a commit that has been proposed.
    pub wait_ms: u32,
    /// Whether the client requests a slot on the [board](crate::board).
    pub wants_slot: bool,
}

/// The response to [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// Whether the socket rejects [`Request::Reserve`], [`Request::Commit`] and
    /// [`Request::Settle`].
    pub read_only: bool,
    /// The cluster's page size in bytes.
    pub page_size: u32,
    /// Maximum number of pages that one transaction may write.
    pub transaction_pages_max: u32,
    /// The ID in the board's header.
    pub board_id: u64,
    /// The connection's slot on the board. The node may always decline to assign one.
    pub slot: Option<u32>,
}

/// The response to [`Request::Begin`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pinned {
    /// The pinned state.
    pub state: State,
    /// The value that the board's counter has for as long as `state` has the node's newest pages,
    /// or 0 if the client must not reuse the pin.
    pub counter: u64,
    /// Every page that was written or added after the request's `since`, up to and including
    /// `state`, in any order. The list may contain other pages too. It is `None` if `since` is
    /// absent, too old or of another generation, or if it would exceed [`CHANGED_PAGES_MAX`].
    pub changed: Option<Vec<u32>>,
    /// Any pages of `state` that the client is likely to read next, such as the changed pages if
    /// there are only a few. They save round trips, and may be omitted.
    pub pages: Pages,
}

/// A request to commit the pages of the preceding [`Request::Write`] messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The key of this attempt. `base.index` is a log index that was known when it was created.
    pub key: CommitKey,
    /// The state that the transaction read.
    pub base: State,
    /// The new size of the database in pages.
    pub size: u32,
    /// The number of pages that were sent.
    pub written: u32,
    /// The wrapping sum of the [`page_digest`](crate::page_digest) of the pages that were sent.
    pub digest: u64,
}

/// A message from the client. Any request that has a response can also get [`Response::Failed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Opens the connection. The response is [`Response::Welcome`].
    Hello(Hello),
    /// Pins the node's newest state, once that state satisfies `level`, in place of the
    /// connection's previous pin. It doesn't affect a claim on the writer. The response is
    /// [`Response::Pinned`].
    ///
    /// A node that has restarted must not pin a state that is older than one it served before.
    Begin {
        /// The consistency level.
        level: Level,
        /// The state of the client's page cache, from an earlier [`Pinned`] or
        /// [`Response::Committed`] on any connection.
        since: Option<State>,
    },
    /// Drops the pin. There is no response. A connection with a slot doesn't send this request.
    End,
    /// Reads consecutive pages. The response is [`Response::Pages`] with page `first` and at most
    /// `count - 1` following pages. The node stops at the end of the database, before SQLite's lock
    /// page and at [`IMAGE_BYTES_MAX`](crate::IMAGE_BYTES_MAX).
    ///
    /// If the connection has no valid pin with the [same pages](State::has_same_pages) as `state`,
    /// the node waits until it has applied `state.index`, and pins its newest state if that has the
    /// same pages. Otherwise the request fails with [`FailureKind::SnapshotLost`].
    Read {
        /// The state to read.
        state: State,
        /// The page that the client needs.
        first: u32,
        /// The number of pages, including read-ahead. It is at least 1.
        count: u32,
    },
    /// Joins the queue for the cluster's writer.
    ///
    /// If another transaction holds the writer or is ahead in the queue, the node first sends
    /// [`Response::Queued`]. While it is queued, the client may send only [`Request::Release`]. The
    /// final response is [`Response::Granted`] or [`Response::Outdated`], and the node sends it
    /// only after it has applied the writer's base state itself.
    ///
    /// If the connection already has the writer through an offer, the node compares `base` without
    /// queueing, and a grant ends the offer's time limit.
    Reserve {
        /// The state that the client has read. `None` matches any state.
        base: Option<State>,
        /// Whether the node keeps the writer for [`OFFER_TIME`] if `base` is outdated, so that the
        /// client can begin again on the newest state without losing its turn.
        offer: bool,
    },
    /// Leaves the queue or releases the writer, and discards written pages. It is valid at any
    /// time, and never fails. A pending [`Request::Reserve`] may or may not get its final response
    /// first. The node sends [`Response::Released`] once the writer is available to others.
    Release,
    /// Adds pages to the next commit. Page numbers ascend across all messages of one commit, which
    /// starts with page 1 and never includes the lock page. There is no response, so the node
    /// reports any failure in its response to the commit. The client sends these messages directly
    /// before [`Request::Commit`].
    Write(Pages),
    /// Commits the written pages if the cluster's newest state has the same pages as the base. If
    /// the connection doesn't have the writer, for example after a leader change or a restart, the
    /// node first acquires it. Whatever the outcome, the writer is released, the written pages are
    /// discarded and the pin is unchanged.
    ///
    /// The node sends [`Response::Committed`] after it has applied the commit and updated the
    /// board. [`FailureKind::Unknown`] means that the commit may take effect, and every other
    /// failure means that it never will. After [`FailureKind::Unavailable`], the client may send
    /// the pages again with a new key.
    Commit(Commit),
    /// Determines the outcome of a commit whose response was lost or unknown, and ensures that the
    /// commit can't take effect later. It can be repeated, on any connection.
    ///
    /// The response is [`Response::Committed`], under the same conditions as for a commit, or
    /// [`Response::NotCommitted`]. After any failure, the outcome is still unknown.
    Settle {
        /// The commit's key.
        key: CommitKey,
        /// The commit's base.
        base: State,
    },
    /// Requests [`Response::Status`]. The node responds without waiting for a leader.
    Status,
}

/// A message from the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The connection is open.
    Welcome(Welcome),
    /// A state is pinned.
    Pinned(Pinned),
    /// The requested pages.
    Pages(Pages),
    /// Other transactions are ahead, or the leader has been occupied for seconds. Another response
    /// to the same request follows.
    Queued,
    /// The connection has the writer, and its base is the newest state. The node keeps the writer
    /// for it until a commit, a release, the end of the connection or the node's time limit. The
    /// client isn't notified if it loses the writer.
    Granted,
    /// The base isn't the newest state. Unless the request asked for an offer, the node has
    /// released the writer.
    Outdated,
    /// The connection neither has the writer nor waits for it.
    Released,
    /// The commit took effect. The state is the one directly after the commit, with no later
    /// changes, or `None` if the node doesn't know that state.
    Committed(Option<State>),
    /// The commit didn't take effect and never will. The client may retry with a new key.
    NotCommitted,
    /// Text for `PRAGMA sqlrep_status`, with one `name: value` pair on each line.
    Status(String),
    /// The request failed.
    Failed(Failure),
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The category, which determines what the client does.
    pub kind: FailureKind,
    /// An explanation for the user.
    pub message: String,
}

impl Failure {
    /// Creates a failure.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message }
    }
}

/// The category of a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The node is starting, stopping or quarantined, or has no leader. The request had no effect,
    /// and the client retries it until its own time limit.
    Unavailable,
    /// The node no longer has the requested state.
    SnapshotLost,
    /// Another transaction committed after the commit's base.
    Conflict,
    /// The socket is read-only.
    ReadOnly,
    /// The transaction exceeds a size limit.
    TooLarge,
    /// The request is invalid, for example because of its header page, schema or digest.
    Rejected,
    /// The commit may have taken effect, or may still do so.
    Unknown,
    /// The client has the wrong cluster ID or protocol version or has violated the protocol, or the
    /// cluster isn't in page mode. The node closes the connection.
    Incompatible,
}
