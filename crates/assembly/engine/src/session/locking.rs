//! Locking write transactions in page mode, which run on the leader (safety rule 41: sessions).
//!
//! ```text
//!   deferred ─► reads a pinned version ─┐ first write or savepoint
//!   immediate ──────────────────────────┴─► queues for the writer ─► holds it until the end
//!                                             statement ─► runs on the newest version
//!                                             commit    ─► its pages become the next entry
//! ```
//!
//! A reading transaction is upgraded only if its version is still the newest, because it would
//! otherwise write to a different state than it has read. Nothing else is written while it holds
//! the writer, so its COMMIT cannot conflict.
//!
//! Invariant: the transaction ends when the leadership that it began in ends, even if the same node
//! is reelected.

use super::context::SessionContext;
use super::lock::{LeadingPragmas, lock_writer, lost, session_error};
use super::read_only::{NeedsWriter, ReadTransaction};
use super::transaction::{RunResult, Transaction};
use crate::WRITE_WAIT_MAX;
use crate::inline::{Inline, inline_statements_max};
use crate::machine::Machine;
use sqlrep_async_impl::async_impl;
use sqlrep_core::{
    CommitOutcome, IdempotencyKey, Leadership, LogIndex, Reserved, StepOutcome, WriteError, Written,
};
use sqlrep_service::{Committed, End, SessionError, SessionOptions, WriterWait};
use sqlrep_sql::{Outcome, Reader, Reply, Request};
use sqlrep_state_machine::RequestText;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::OwnedRwLockReadGuard;

pub(super) struct LockingTransaction {
    context: Arc<SessionContext>,
    options: SessionOptions,
    leadership: Leadership<Machine>,
    /// Keeps the leadership from following a singleton while the transaction has only read.
    transfer_delay: Option<OwnedRwLockReadGuard<()>>,
    state: State,
    /// Pragmas that are run before the first write.
    pragmas: LeadingPragmas,
    holds_writer: Arc<AtomicBool>,
}

enum State {
    /// The session has run no statement yet.
    Deferred,
    Reading(Box<ReadTransaction>),
    Writing(Box<Reserved<Machine>>),
}

const NEEDS_WRITER: NeedsWriter = Reader::needs_writer;

impl LockingTransaction {
    /// Begins a transaction that only reads until its first write.
    pub(super) async fn deferred(
        context: Arc<SessionContext>,
        options: SessionOptions,
    ) -> Result<Self, SessionError> {
        let transfers = context.member.delay_transfers().await;
        Self::new(context, options, Some(transfers))
    }

    fn new(
        context: Arc<SessionContext>,
        options: SessionOptions,
        transfers: Option<OwnedRwLockReadGuard<()>>,
    ) -> Result<Self, SessionError> {
        let leadership = context.member.leadership()?;
        Ok(Self {
            context,
            options,
            leadership,
            transfer_delay: transfers,
            state: State::Deferred,
            pragmas: LeadingPragmas::default(),
            holds_writer: Arc::default(),
        })
    }

    /// Begins a transaction after waiting for the writer.
    pub(super) async fn immediate(
        context: Arc<SessionContext>,
        options: SessionOptions,
        wait: Option<WriterWait>,
    ) -> Result<Self, SessionError> {
        let mut begun = Self::new(context, options, None)?;
        let writer = lock_writer(&begun.context, &begun.options, wait, None).await?;
        begun.hold(writer);
        Ok(begun)
    }

    fn hold(&mut self, writer: Reserved<Machine>) {
        self.state = State::Writing(Box::new(writer));
        // A transfer waits for the holder of the writer anyway, and for longer.
        self.transfer_delay = None;
        self.holds_writer.store(true, Ordering::Relaxed);
    }

    /// Runs `request` on a reader if possible. If the request needs the writer, returns an inner
    /// `Err` with the version that the transaction has read, if any.
    async fn read(
        &mut self,
        request: &Request,
    ) -> Result<Result<RunResult, Option<u64>>, SessionError> {
        match &mut self.state {
            State::Writing(_) => Ok(Err(None)),
            State::Reading(reading) => {
                let ran = reading.attempt(request.clone(), NEEDS_WRITER).await?;
                Ok(ran.ok_or(Some(reading.version())))
            }
            State::Deferred => {
                let mut reading =
                    ReadTransaction::begin(self.context.clone(), &self.options).await?;
                let ran = reading.attempt(request.clone(), NEEDS_WRITER).await?;
                if ran.is_some() {
                    self.state = State::Reading(Box::new(reading));
                }
                Ok(ran.ok_or(None))
            }
        }
    }

    /// Waits for the writer. After an error, the transaction can still read, unless the error ended
    /// the transaction.
    async fn reserve_writer(
        &mut self,
        request: &Request,
        base: Option<u64>,
    ) -> Result<Reserved<Machine>, SessionError> {
        let wait = self.pragmas.wait(request);
        let reserved = lock_writer(&self.context, &self.options, wait, base).await;
        reserved.map_err(|error| match error {
            WriteError::Conflict => SessionError::Outdated,
            error => session_error(error),
        })
    }

    /// Returns the last applied index, for a transaction that ran no statement.
    fn index(&self) -> LogIndex {
        let applied = self.context.replica.applied().id;
        applied.map_or(LogIndex(0), |id| id.index)
    }
}

fn commit_error(reply: Reply) -> SessionError {
    match reply.outcomes.into_iter().next() {
        Some(Outcome::Failed(error)) => SessionError::Open(error),
        _ => SessionError::Ended(End::Failed("the COMMIT returned no result".to_owned())),
    }
}

fn committed(written: Written<Reply>) -> Committed {
    Committed {
        at: written.at.index,
        wrote: !written.reply.outcomes.is_empty(),
    }
}

#[async_impl]
impl Transaction for LockingTransaction {
    async fn run(&mut self, mut request: Request) -> Result<RunResult, SessionError> {
        if matches!(self.state, State::Deferred)
            && let Some(result) = self.pragmas.hold(&mut request)
        {
            return Ok(result);
        }
        let base = match self.read(&request).await? {
            Ok(ran) => return Ok(ran),
            Err(base) => base,
        };
        if !matches!(self.state, State::Writing(_)) {
            let writer = self.reserve_writer(&request, base).await?;
            self.hold(writer);
        }
        let State::Writing(writer) = &mut self.state else {
            let what = "the transaction lost the writer".to_owned();
            return Err(SessionError::Ended(End::Failed(what)));
        };
        let pragmas = self.pragmas.prepend_to(&mut request);
        let (inline, text) = (&self.context.inline_writes, RequestText::of(&request));
        let run_inline = |request| match Inline::enter_client_thread() {
            Some(_inline) => writer.run_inline(request),
            None => Err(request),
        };
        let is_short = inline.is_short(text);
        let ran = match inline.run(request, is_short, inline_statements_max(), run_inline) {
            Ok(pending) => writer.finish(pending).await,
            Err(request) => writer.run(request).await,
        };
        let StepOutcome { mut reply, open } =
            ran.map_err(|error| SessionError::Ended(lost(error)))?;
        inline.learn(text, &reply);
        LeadingPragmas::strip(&mut reply, pragmas);
        let over = (!open).then_some(End::Statement);
        Ok(RunResult { reply, over })
    }

    async fn commit(&mut self, key: Option<IdempotencyKey>) -> Result<Committed, SessionError> {
        match &mut self.state {
            State::Deferred => Ok(Committed {
                at: self.index(),
                wrote: false,
            }),
            State::Reading(reading) => reading.commit(key).await,
            State::Writing(writer) => {
                let committing = writer.commit_keyed(key.as_ref(), WRITE_WAIT_MAX);
                match committing.await.map_err(session_error)? {
                    CommitOutcome::Done(written) => Ok(committed(written)),
                    CommitOutcome::Open(reply) => Err(commit_error(reply)),
                }
            }
        }
    }

    fn holds_writer(&self) -> Arc<AtomicBool> {
        self.holds_writer.clone()
    }

    async fn lost(&mut self) -> End {
        match &mut self.state {
            State::Writing(writer) => lost(writer.lost().await),
            State::Deferred | State::Reading(_) => {
                self.leadership.lost().await;
                End::LeaderChanged
            }
        }
    }
}
