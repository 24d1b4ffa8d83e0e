//! Optimistic write transactions, which never block other writers, in either mode (safety rule 41:
//! sessions).
//!
//! ```text
//!   begin     ─► pin a version and put a private writer on it (deferred: at the first statement)
//!   statement ─► runs privately; its text, time, seed and result digest are recorded
//!   commit    ─► all statements are replayed as one request: same results, or a conflict
//! ```
//!
//! The transaction does not enter the write queue before it commits, and it survives leader
//! changes: the replay decides the outcome, whichever leader proposes the COMMIT.

use super::context::{SessionContext, Version};
use super::transaction::{RunResult, Transaction};
use crate::machine::{last_stamp, replay_rules};
use crate::{Mode, WRITE_WAIT_MAX};
use sqlrep_async_impl::async_impl;
use sqlrep_core::{IdempotencyKey, LogIndex, Route, WriteError, Written};
use sqlrep_service::{Committed, End, SessionError, SessionId, SessionOptions};
use sqlrep_sql::{Draft, IdleDraft, Reply, Request, SqlFailure, Stop, TransactionReply};
use sqlrep_state_machine::{ContextGenerator, RequestText};
use std::sync::Arc;

/// Maximum number of short statements whose private COMMIT counts as short too.
const SHORT_COMMIT_TEXTS_MAX: usize = 32;

pub(super) struct OptimisticTransaction {
    context: Arc<SessionContext>,
    options: SessionOptions,
    state: State,
    temporary: Option<Temporary>,
}

/// The state of a session whose TEMP objects stay on this node.
#[derive(Clone, Copy)]
struct Temporary {
    id: Option<SessionId>,
    /// Whether the session began with TEMP objects, which a replay would lack.
    has_inherited: bool,
}

enum State {
    /// No statement has run yet.
    Deferred,
    Open(Box<Open>),
    /// A worker is using the transaction, or the transaction has ended.
    Taken,
}

struct Open {
    draft: Draft,
    contexts: ContextGenerator,
    version: Version,
    /// Whether all statements were short.
    is_short: bool,
}

/// Stops the statement when its caller stops waiting.
struct StopOnDrop(Option<Stop>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(token) = &self.0 {
            token.stop();
        }
    }
}

/// The outcome of the COMMIT on the private writer.
enum LocalCommit {
    Nothing,
    Proposal(Box<Request>),
    StillOpen(Box<Open>, sqlrep_sql::SqlError),
    /// The COMMIT failed and rolled the transaction back, for example at the page limit.
    Over(sqlrep_sql::SqlError),
    Failed(Version, SqlFailure),
}

/// A transaction that has been committed on its private writer.
pub(super) struct Finished {
    /// The log index of the transaction's snapshot.
    pub(super) at: LogIndex,
    /// The request that replays the transaction, or `None` if the transaction wrote nothing.
    pub(super) request: Option<Request>,
}

impl OptimisticTransaction {
    pub(super) fn deferred(context: Arc<SessionContext>, options: SessionOptions) -> Self {
        Self {
            context,
            options,
            state: State::Deferred,
            temporary: None,
        }
    }

    /// Begins the transaction immediately.
    pub(super) async fn immediate(
        context: Arc<SessionContext>,
        options: SessionOptions,
    ) -> Result<Self, SessionError> {
        let mut begun = Self::deferred(context, options);
        begun.state = State::Open(begun.take_open().await?);
        Ok(begun)
    }

    /// Begins a transaction that has the TEMP objects of the `earlier` session, and leaves its own.
    pub(super) async fn temporary(
        context: Arc<SessionContext>,
        options: SessionOptions,
        earlier: Option<SessionId>,
    ) -> Result<Self, SessionError> {
        let state = State::Open(open(&context, &options, earlier).await?);
        let temporary = Temporary {
            id: None,
            has_inherited: earlier.is_some(),
        };
        Ok(Self {
            context,
            options,
            state,
            temporary: Some(temporary),
        })
    }

    /// Commits on the private writer. Only [`SessionError::Open`] leaves the transaction open.
    pub(super) async fn finish(&mut self) -> Result<Finished, SessionError> {
        if let State::Deferred = self.state {
            let applied = self.context.replica.applied().id;
            let at = applied.map_or(LogIndex(0), |id| id.index);
            return Ok(Finished { at, request: None });
        }
        self.context.check_trusted().await?;
        let open = self.take_open().await?;
        let at = open.version.index();
        let is_short = open.is_short && open.draft.texts() <= SHORT_COMMIT_TEXTS_MAX;
        let (context, id) = (self.context.clone(), self.temporary.and_then(|it| it.id));
        let job = move || commit(&context, open, id);
        let request = match self.context.execute(is_short, job).await? {
            LocalCommit::Nothing => None,
            LocalCommit::Proposal(_) if self.temporary.is_some_and(|it| it.has_inherited) => {
                return Err(WriteError::Conflict.into());
            }
            LocalCommit::Proposal(request) => Some(*request),
            LocalCommit::StillOpen(open, error) => {
                self.state = State::Open(open);
                return Err(SessionError::Open(error));
            }
            LocalCommit::Over(error) => {
                let what = error.client_message().into_owned();
                return Err(WriteError::Unsupported { what }.into());
            }
            LocalCommit::Failed(version, failure) => {
                return Err(self.context.failed(&version, failure));
            }
        };
        Ok(Finished { at, request })
    }

    /// Takes the open transaction, beginning it first if it was deferred. If beginning fails, the
    /// transaction stays deferred.
    async fn take_open(&mut self) -> Result<Box<Open>, SessionError> {
        if let State::Deferred = self.state {
            return open(&self.context, &self.options, None).await;
        }
        match std::mem::replace(&mut self.state, State::Taken) {
            State::Open(open) => Ok(open),
            State::Deferred | State::Taken => Err(over(End::Failed(
                "the transaction's connection was lost".to_owned(),
            ))),
        }
    }

    /// Checks that the recorded statements and `request` still fit in a single request.
    fn check(&self, draft: &Draft, request: &Request) -> Result<(), SessionError> {
        let wide = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        let settings = self.context.shared_settings.get();
        let texts = wide(draft.texts()) + wide(request.statements.len());
        let bytes = wide(draft.bytes()) + wide(request.size_bytes());
        for (what, count, limit) in [
            ("statements", texts, u64::from(settings.sql.statements_max)),
            ("bytes", bytes, settings.request_bytes_max),
        ] {
            if count > limit {
                let what = what.to_owned();
                return Err(SessionError::TooLong { what, limit });
            }
        }
        Ok(())
    }
}

impl Drop for OptimisticTransaction {
    fn drop(&mut self) {
        // Many clients end a transaction that has only read with ROLLBACK.
        if let State::Open(open) = std::mem::replace(&mut self.state, State::Taken) {
            self.context.idle_drafts.keep(open.draft, None);
        }
    }
}

/// Begins a transaction, with the TEMP objects of the `earlier` session if there is one.
async fn open(
    context: &SessionContext,
    options: &SessionOptions,
    earlier: Option<SessionId>,
) -> Result<Box<Open>, SessionError> {
    let idle = context.idle_drafts.take(earlier);
    if idle.is_none() && earlier.is_some() {
        // The pin may cost a round trip to the leader.
        return Err(SessionError::NotFound);
    }
    let version = context.pin(options).await?;
    let last = last_stamp(context.mode, &version.pin.end().side.mode);
    let last = last.map_err(|error| over(End::Failed(error.to_string())))?;
    let rules = replay_rules(context.mode, &version.pin.end().side.mode);
    let rules = rules.map_err(|error| over(End::Failed(error.to_string())))?;
    let contexts = ContextGenerator::begin(&context.env, last);
    let resumed = match idle {
        Some(idle) => resume(context, &version, idle).await?,
        None => None,
    };
    let draft = match (resumed, earlier) {
        (Some(draft), _) => draft,
        (None, Some(_)) => return Err(SessionError::NotFound),
        (None, None) => connect(context, &version).await?,
    };
    let memory = context.replica.sql_memory();
    let draft = draft.with_memory(memory.write_limit(), memory.pool());
    let draft = draft.replayed_under(rules);
    Ok(Box::new(Open {
        draft,
        contexts,
        version,
        is_short: true,
    }))
}

/// Begins a transaction on an idle connection. Returns `None` if the connection is outdated.
async fn resume(
    context: &SessionContext,
    version: &Version,
    idle: IdleDraft,
) -> Result<Option<Draft>, SessionError> {
    let (settings, pin) = (context.shared_settings.get(), version.pin.clone());
    let resume = move || idle.resume(&settings.sql, pin);
    let resumed = context.execute(true, resume).await?;
    resumed.map_err(|failure| context.failed(version, failure))
}

/// Begins a transaction on a new connection.
async fn connect(context: &SessionContext, version: &Version) -> Result<Draft, SessionError> {
    let (store, env) = (context.replica.store().clone(), context.env.clone());
    let (settings, pin) = (context.shared_settings.get(), version.pin.clone());
    let (mode, functions) = (context.mode, context.replica.functions().clone());
    let begin = move || match mode {
        Mode::Statement => Draft::begin(&store, &env, &settings.sql, pin),
        Mode::Page => Draft::lead(&store, &env, &settings.sql, pin, &functions),
    };
    let begun = context.on_worker(begin).await?;
    begun.map_err(|failure| context.failed(version, failure))
}

/// Commits through the log, where the replay decides the outcome.
async fn propose(
    context: &SessionContext,
    request: Request,
    key: Option<IdempotencyKey>,
) -> Result<Committed, SessionError> {
    let wait_max = WRITE_WAIT_MAX.saturating_add(request.busy_timeout().unwrap_or_default());
    let written = context
        .member
        .write_keyed(request, key, Route::Forward, wait_max);
    replay_outcome(&Box::pin(written).await?)
}

/// Converts the reply to a replay into the outcome of its COMMIT.
pub(super) fn replay_outcome(written: &Written<Reply>) -> Result<Committed, SessionError> {
    if !written.reply.outcomes.is_empty() {
        return Err(WriteError::Conflict.into());
    }
    Ok(Committed {
        at: written.at.index,
        wrote: true,
    })
}

fn over(end: End) -> SessionError {
    SessionError::Ended(end)
}

/// Commits on the private writer. The TEMP objects are kept under `id`, unless they depend on a
/// replay that may fail.
fn commit(context: &SessionContext, mut open: Box<Open>, id: Option<SessionId>) -> LocalCommit {
    match open.draft.commit() {
        Ok(Ok(None)) => {
            context.idle_drafts.keep(open.draft, id);
            LocalCommit::Nothing
        }
        Ok(Ok(Some(request))) => {
            context.idle_drafts.keep(open.draft, None);
            LocalCommit::Proposal(Box::new(request))
        }
        Ok(Err(error)) if open.draft.is_open() => LocalCommit::StillOpen(open, error),
        Ok(Err(error)) => LocalCommit::Over(error),
        Err(failure) => LocalCommit::Failed(open.version, failure),
    }
}

#[async_impl]
impl Transaction for OptimisticTransaction {
    async fn run(&mut self, request: Request) -> Result<RunResult, SessionError> {
        self.context.check_trusted().await?;
        let mut open = self.take_open().await?;
        if let Err(error) = self.check(&open.draft, &request) {
            self.state = State::Open(open);
            return Err(error);
        }
        self.state = State::Taken;
        let mut stop = StopOnDrop(Some(open.draft.stop_token()));
        let (inline, text) = (&self.context.inline_writes, RequestText::of(&request));
        let job = move || (open.draft.run(&request, || open.contexts.generate()), open);
        let (ran, mut open) = self.context.execute(inline.is_short(text), job).await?;
        stop.0.take();
        match ran {
            Ok(TransactionReply { reply, open: true }) => {
                inline.learn(text, &reply);
                open.is_short &= inline.is_short(text);
                self.state = State::Open(open);
                Ok(RunResult { reply, over: None })
            }
            Ok(TransactionReply { reply, open: false }) => Ok(RunResult {
                reply,
                over: Some(End::Statement),
            }),
            Err(failure) => Err(self.context.failed(&open.version, failure)),
        }
    }

    async fn commit(&mut self, key: Option<IdempotencyKey>) -> Result<Committed, SessionError> {
        match self.finish().await? {
            Finished { at, request: None } => Ok(Committed { at, wrote: false }),
            Finished {
                request: Some(request),
                ..
            } => propose(&self.context, request, key).await,
        }
    }

    fn set_id(&mut self, id: SessionId) {
        if let Some(temporary) = &mut self.temporary {
            temporary.id = Some(id);
        }
    }
}
