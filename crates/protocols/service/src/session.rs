//! Interactive transactions, called sessions: their ids, options, errors and traits.
//!
//! A session is one transaction and lives on one node. A session that may take the write
//! lock lives on the leader. The session id names the session's node and contains an unguessable
//! secret. Any client that has the id can use the session through any node. After a session ends,
//! every further call fails with the reason, so a statement never runs in autocommit mode by
//! accident.

use crate::monitor::Caller;
use crate::{ConnectionDefaults, WriterWait};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use sqlrep_core::{LogIndex, NodeId, ReadBound, ReadError, ReadLevel, Retry, WriteError};
use sqlrep_sql::{Begin, Reply, Request, SqlError};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Default idle timeout of a session.
pub const SESSION_IDLE: Duration = Duration::from_secs(5);

/// Default limit on the total duration of a session.
pub const SESSION_TOTAL: Duration = Duration::from_secs(30);

/// Upper limit for both the idle timeout and the total duration. It is needed because an open
/// session pins a version of the database.
pub const SESSION_MAX: Duration = Duration::from_secs(3600);

/// A session id. `Display` and `Debug` truncate the secret so that ids can be logged;
/// [`token`](Self::token) returns the full form for clients.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId {
    owner: NodeId,
    secret: u128,
}

impl SessionId {
    /// Creates a session id. `secret` must be unguessable.
    #[must_use]
    pub const fn new(owner: NodeId, secret: u128) -> Self {
        Self { owner, secret }
    }

    /// Returns the node that the session lives on.
    #[must_use]
    pub const fn owner(self) -> NodeId {
        self.owner
    }

    /// Returns the full id: the owner, a hyphen, and the secret as 32 hexadecimal digits. The token
    /// alone grants access to the session.
    #[must_use]
    pub fn token(self) -> String {
        format!("{}-{:032x}", self.owner.get(), self.secret)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // 24 bits are enough to distinguish sessions in a log, and don't help to guess the rest.
        write!(f, "{}-{:06x}…", self.owner, self.secret >> 104)
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error returned when a string is not a valid session id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid session id: expected a node id, a hyphen and 32 hexadecimal digits")]
pub struct InvalidSessionId;

impl FromStr for SessionId {
    type Err = InvalidSessionId;

    fn from_str(text: &str) -> Result<Self, InvalidSessionId> {
        let (owner, digits) = text.split_once('-').ok_or(InvalidSessionId)?;
        let digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        if digits.len() != 32 || !digits.bytes().all(digit) {
            return Err(InvalidSessionId);
        }
        let owner = owner
            .parse()
            .ok()
            .and_then(NodeId::new)
            .ok_or(InvalidSessionId)?;
        let secret = u128::from_str_radix(digits, 16).map_err(|_| InvalidSessionId)?;
        let id = Self { owner, secret };
        // Accept only the canonical form, without leading zeros or a sign.
        (id.token() == text).then_some(id).ok_or(InvalidSessionId)
    }
}

/// Default for the time that a session waits for the write lock.
pub const WRITER_WAIT_MAX: Duration = Duration::from_secs(10);

/// Options for opening a session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionOptions {
    /// Transaction type.
    pub begin: Begin,
    /// Consistency level of the snapshot that the transaction starts from. A session that holds the
    /// write lock runs on the leader, so its level is at least `weak`. On a follower, `weak` is
    /// upgraded to `linearizable`, because the session stays on that node.
    pub level: ReadLevel,
    /// Limits on the snapshot's staleness and minimum log index.
    pub bound: ReadBound,
    /// Idle timeout between two calls, at most [`SESSION_MAX`].
    pub idle_max: Duration,
    /// Maximum duration until the COMMIT begins, at most [`SESSION_MAX`].
    pub total_max: Duration,
}

impl SessionOptions {
    /// Returns options for a linearizable transaction with the default timeouts.
    #[must_use]
    pub fn new(begin: Begin) -> Self {
        Self {
            begin,
            level: ReadLevel::Linearizable,
            bound: ReadBound::default(),
            idle_max: SESSION_IDLE,
            total_max: SESSION_TOTAL,
        }
    }
}

/// The reason why a session's transaction ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum End {
    /// The client rolled the transaction back.
    RolledBack,
    /// The transaction was committed. Holds the index of its log entry if it wrote anything.
    Committed(Option<LogIndex>),
    /// The idle timeout expired.
    Idle,
    /// The limit on the total duration was reached.
    Total,
    /// The leader that was executing the transaction lost its leadership.
    LeaderChanged,
    /// The session's node shut down.
    NodeStopped,
    /// A statement rolled the transaction back, or exceeded a server limit that aborts the whole
    /// transaction.
    Statement,
    /// The session's node could not continue the transaction, for the given reason.
    Failed(String),
    /// The COMMIT was rejected and definitely had no effect.
    Rejected(WriteError),
    /// The COMMIT may have taken effect, or may still do so.
    Unknown(String),
}

impl End {
    /// Returns the identifier that represents this reason in metrics and error messages.
    #[must_use]
    pub const fn word(&self) -> &'static str {
        match self {
            Self::RolledBack => "rolled_back",
            Self::Committed(_) => "committed",
            Self::Idle => "idle",
            Self::Total => "total",
            Self::LeaderChanged => "leader_changed",
            Self::NodeStopped => "node_stopped",
            Self::Statement => "statement",
            Self::Failed(_) => "failed",
            Self::Rejected(_) => "refused",
            Self::Unknown(_) => "unknown",
        }
    }

    /// All identifiers that [`word`](Self::word) returns.
    pub const WORDS: [&'static str; 10] = [
        "rolled_back",
        "committed",
        "idle",
        "total",
        "leader_changed",
        "node_stopped",
        "statement",
        "failed",
        "refused",
        "unknown",
    ];

    /// Returns whether the transaction can be retried in a new session.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Committed(_) => Retry::Useless,
            Self::Unknown(_) => Retry::Ambiguous,
            _ => Retry::Safe,
        }
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RolledBack => f.write_str("it was rolled back"),
            Self::Committed(None) => f.write_str("it was committed"),
            Self::Committed(Some(index)) => write!(f, "it was committed at index {index}"),
            Self::Idle => f.write_str("rolled back: idle timeout exceeded (idle_ms)"),
            Self::Total => f.write_str("rolled back: maximum duration exceeded (total_ms)"),
            Self::LeaderChanged => f.write_str("rolled back: the leader changed"),
            Self::NodeStopped => f.write_str("rolled back: its node stopped"),
            Self::Statement => f.write_str("rolled back by one of its statements"),
            Self::Failed(what) => write!(f, "rolled back: {what}"),
            Self::Rejected(error) => write!(f, "not committed: {error}"),
            Self::Unknown(cause) => write!(f, "the outcome of its COMMIT is unknown: {cause}"),
        }
    }
}

/// Identifies a call within a session, so that a client can retry the call if its response is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CallNumber {
    /// Increasing request number. Replies are stored until a call with a higher `turn` arrives.
    pub turn: u64,
    /// Position of the call within its request, starting at zero.
    pub call: u32,
}

/// Maximum total size of the replies that a session stores for retried calls.
pub const CALLS_BYTES_MAX: usize = 1 << 20;

/// An error from a session call. It is serializable because calls are forwarded between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The session never existed, or ended so long ago that it has been forgotten.
    #[error("no such session")]
    NotFound,
    /// The transaction has ended.
    #[error("the transaction is over ({}): {_0}", _0.word())]
    Ended(End),
    /// A read-only session received a write. No statement of the call was executed.
    #[error("a read transaction can't become a writer; begin a deferred or immediate one")]
    ReadOnly,
    /// SQLite rejected the COMMIT, for example because of a deferred constraint. The transaction is
    /// still open.
    #[error("not committed, the transaction is still open: {}", _0.client_message())]
    Open(SqlError),
    /// The node has reached its limit on open sessions.
    #[error(
        "this node has reached its limit of {limit} open sessions; end a session, or try another \
         node"
    )]
    Full {
        /// The node's limit.
        limit: usize,
    },
    /// The call would exceed a size limit of the transaction. The call was not executed, and the
    /// transaction is still open.
    #[error("the transaction would have more than {limit} {what}; the call was not executed")]
    TooLong {
        /// Name of the limited quantity.
        what: String,
        /// Maximum allowed amount.
        limit: u64,
    },
    /// The session's node is unreachable. The call was not executed.
    #[error("the session's node can't be reached: {0}")]
    Unreachable(String),
    /// A write failed.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The snapshot to start the transaction from was unavailable.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A deferred transaction tried to write after its snapshot had become outdated. The call was
    /// not executed, and the transaction can still read its snapshot. This corresponds to SQLite's
    /// `SQLITE_BUSY_SNAPSHOT`, and occurs only in page mode.
    #[error(
        "a read transaction can't become a writer: the database has changed since it began to \
         read; roll back and retry, using an immediate transaction for writes"
    )]
    Outdated,
    /// The call is a retry, but its reply is no longer stored. The call was not executed again.
    #[error(
        "this call was already executed, but its response is no longer available; roll back the \
         transaction and retry it"
    )]
    ReplyNotKept,
}

impl SessionError {
    /// Returns whether the transaction can be retried, in a new session if this one has ended.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Ended(end) => end.retry(),
            Self::Write(error) => error.retry(),
            Self::Read(error) => error.retry(),
            Self::Full { .. } | Self::Unreachable(_) | Self::Outdated => Retry::Safe,
            Self::NotFound
            | Self::ReadOnly
            | Self::Open(_)
            | Self::TooLong { .. }
            | Self::ReplyNotKept => Retry::Useless,
        }
    }
}

/// The result of a successful COMMIT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// Index of the log entry that contains the writes. If the transaction wrote nothing, the index
    /// of the snapshot that it read.
    pub at: LogIndex,
    /// Whether the transaction wrote a log entry.
    pub wrote: bool,
}

/// Identifies a transaction across attempts. A client that sends a whole transaction in one request
/// may lose the response, and then run the transaction again in another session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitName {
    /// An identifier that is the same for every attempt of the transaction.
    pub name: u128,
    /// Number of earlier failed COMMITs under this name.
    pub attempt: u32,
}

/// The result of [`Sessions::find_commit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundCommit {
    /// The transaction was committed at this index.
    Committed(LogIndex),
    /// The transaction has not been committed. Commit it with [`CommitKind::Named`] and this name.
    Absent(CommitName),
}

/// How a session that may write is isolated from other writers.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum SessionKind {
    /// The session runs on the leader, and an immediate one waits there for the write lock, for up
    /// to [`WRITER_WAIT_MAX`]. In statement mode, this requires
    /// [`ConnectionDefaults::writers_wait`], and the session is optimistic otherwise.
    #[default]
    Locking,
    /// Like `Locking`, but the session is always immediate, and waits as specified. It waits in
    /// arrival order with all other writes, and its COMMIT can't conflict.
    Writer(WriterWait),
    /// The session runs on this node, and never blocks other writers. Its writes are private until
    /// COMMIT, which fails with [`WriteError::Conflict`] if the results that it saw have changed.
    Optimistic,
    /// Like `Optimistic`, for a session that isn't expected to write to the database. If it commits
    /// without doing so, the node may keep its TEMP objects for one later session.
    ///
    /// With the ID of such a session, the new one begins with those objects, or isn't opened and
    /// fails with [`SessionError::NotFound`]. If it writes to the database, its COMMIT conflicts.
    Temporary(Option<SessionId>),
}

/// Options for [`Sessions::open`]. Only `session` is sent to other nodes.
#[derive(Clone, Debug, PartialEq)]
pub struct OpenOptions {
    /// The transaction's type, snapshot and timeouts.
    pub session: SessionOptions,
    /// The isolation from other writers.
    pub kind: SessionKind,
    /// The client that opens the session.
    pub caller: Caller,
}

impl OpenOptions {
    /// Returns the options for a session of this process.
    #[must_use]
    pub fn new(session: SessionOptions, kind: SessionKind) -> Self {
        Self {
            session,
            kind,
            caller: Caller::default(),
        }
    }
}

impl From<SessionOptions> for OpenOptions {
    fn from(session: SessionOptions) -> Self {
        Self::new(session, SessionKind::Locking)
    }
}

/// Options for [`Sessions::run`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunOptions {
    /// With a number, the statements run at most once. A retry returns the stored reply, even if it
    /// arrives through another node.
    pub number: Option<CallNumber>,
    /// The client that has sent the statements.
    pub caller: Caller,
}

impl From<CallNumber> for RunOptions {
    fn from(number: CallNumber) -> Self {
        Self {
            number: Some(number),
            ..Self::default()
        }
    }
}

/// What a repetition of a COMMIT does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommitKind {
    /// Nothing is recorded, so the outcome stays unknown if the response is lost.
    #[default]
    Plain,
    /// The session commits at most once. If the response is lost or the session's node fails, the
    /// call determines the outcome, unless the cluster has no leader for a long time.
    Once,
    /// Like `Once`, and at most one session commits under this name.
    Named(CommitName),
}

/// Options for [`Sessions::commit`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CommitOptions {
    /// Whether the COMMIT can be repeated.
    pub kind: CommitKind,
    /// The client that has sent the COMMIT.
    pub caller: Caller,
}

impl From<CommitKind> for CommitOptions {
    fn from(kind: CommitKind) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }
}

/// Access to the cluster's sessions by id, for protocols whose clients keep the id between calls.
#[async_trait]
pub trait Sessions: Send + Sync {
    /// Opens a session.
    ///
    /// # Errors
    ///
    /// Fails if too many sessions are open or the snapshot is unavailable. Returns
    /// [`WriteError::NotLeader`] if there is no leader, and [`WriteError::Expired`] if the wait for
    /// the write lock exceeds its limit or the session's total duration.
    async fn open(&self, options: OpenOptions) -> Result<SessionId, SessionError>;

    /// Returns the current defaults for driver connections.
    fn connection_defaults(&self) -> ConnectionDefaults {
        ConnectionDefaults::default()
    }

    /// Runs statements in a session. As in SQLite, an SQL error is an outcome and leaves the
    /// transaction open. The request's `transaction` and `shape` are ignored: every statement that
    /// has result columns returns rows.
    ///
    /// # Errors
    ///
    /// Returns a [`SessionError`]. [`WriteError::Unknown`] means that the response was lost and the
    /// statements may have been executed. [`WriteError::Expired`] means that the first write of a
    /// deferred session timed out waiting for the write lock; the session can still read.
    ///
    /// A numbered retry fails with [`SessionError::ReplyNotKept`] after a call with a higher
    /// `turn`, or if the stored replies exceeded [`CALLS_BYTES_MAX`].
    async fn run(
        &self,
        session: SessionId,
        request: Request,
        options: RunOptions,
    ) -> Result<Reply, SessionError>;

    /// Commits the transaction.
    ///
    /// # Errors
    ///
    /// Returns a [`SessionError`]. An optimistic session fails with [`WriteError::Conflict`] if the
    /// results that it saw have changed. Unless the COMMIT is plain, [`End::Committed`] means that
    /// an earlier call or another session of that name has committed, or that the commit is known
    /// only from the log.
    async fn commit(
        &self,
        session: SessionId,
        options: CommitOptions,
    ) -> Result<Committed, SessionError>;

    /// Looks up whether a transaction was committed under `name`.
    ///
    /// # Errors
    ///
    /// [`SessionError::Read`] if the node can't confirm that it is up to date.
    async fn find_commit(&self, name: u128) -> Result<FoundCommit, SessionError> {
        Ok(FoundCommit::Absent(CommitName { name, attempt: 0 }))
    }

    /// Rolls back the transaction. Succeeds if it was already rolled back.
    ///
    /// # Errors
    ///
    /// Returns [`SessionError::Ended`] if the transaction was committed or may have been.
    async fn rollback(&self, session: SessionId) -> Result<(), SessionError>;
}

/// An exclusive handle to a session. Dropping the handle rolls back the transaction.
#[async_trait]
pub trait Session: Send {
    /// Runs statements in the transaction.
    ///
    /// # Errors
    ///
    /// See [`Sessions::run`].
    async fn run(&mut self, request: Request) -> Result<Reply, SessionError>;

    /// Commits the transaction.
    ///
    /// # Errors
    ///
    /// See [`Sessions::commit`]. The transaction remains open only after [`SessionError::Open`].
    async fn commit(&mut self) -> Result<Committed, SessionError>;

    /// Rolls back the transaction.
    ///
    /// # Errors
    ///
    /// See [`Sessions::rollback`].
    async fn rollback(&mut self) -> Result<(), SessionError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(owner: u64, secret: u128) -> SessionId {
        SessionId::new(NodeId::new(owner).unwrap_or(NodeId::MAX), secret)
    }

    #[test]
    fn session_id_round_trips_and_has_one_canonical_form() {
        for id in [id(0, 0), id(7, u128::MAX), id(u64::MAX, 0xabc)] {
            assert_eq!(id.token().parse(), Ok(id));
        }
        let good = id(2, 0xab).token();
        for bad in [
            "",
            "2",
            "2-",
            &good[1..],
            &format!("0{good}"),
            &format!("+{good}"),
            &good.to_uppercase(),
            &format!("{good}0"),
            &good[..good.len() - 1],
        ] {
            assert_eq!(bad.parse::<SessionId>(), Err(InvalidSessionId), "{bad}");
        }
    }

    #[test]
    fn logged_session_id_omits_most_of_the_secret() {
        let id = id(3, 0x1234_5678_9abc_def0_1234_5678_9abc_def0);
        assert_eq!(format!("{id} {id:?}"), "3-123456… 3-123456…");
    }

    #[test]
    fn every_end_reason_has_an_identifier_and_a_retry_class() {
        let ends = [
            End::RolledBack,
            End::Committed(None),
            End::Idle,
            End::Total,
            End::LeaderChanged,
            End::NodeStopped,
            End::Statement,
            End::Failed(String::new()),
            End::Rejected(WriteError::Conflict),
            End::Unknown(String::new()),
        ];
        assert_eq!(ends.each_ref().map(End::word), End::WORDS);
        let not_safe = ends.iter().filter(|end| end.retry() != Retry::Safe);
        assert_eq!(not_safe.count(), 2);
    }
}
