//! Interactive transactions, which run on the leader's writer on top of the newest version (safety
//! rule 41: sessions).
//!
//! ```text
//!   … sealed ── (begin ── statement ── statement ── commit) ── sealed    commit adds one version
//!                               └─ rollback or any other end: no version
//! ```
//!
//! An interactive transaction creates no version until it commits, so none of its changes can
//! appear in a page set before then. The commits of several transactions can therefore share a page
//! set, and a set can be sealed while a later transaction is open. Admission and timeouts are
//! handled by higher layers.

use crate::epoch::{InteractiveTransaction, PageEpoch, StopHandle, next_context};
use sqlrep_core::{CommitStep, EpochEnd, Interactive, Interrupt, Step, StepOutcome, WriteError};
use sqlrep_sql::{
    Counters, OpenTransaction, Outcome, Reply, Request, SqlError, SqlFailure, Stop,
    TransactionReply, Written,
};
use std::sync::Arc;

impl PageEpoch {
    fn begin_transaction(&mut self, stop: Stop) -> Result<(), SqlFailure> {
        let writer = self.batch_writer()?;
        let held = OpenTransaction::begin(writer, stop.clone())?;
        self.transaction = Some(InteractiveTransaction { held, stop });
        Ok(())
    }

    fn run_in_transaction(
        &mut self,
        transaction: &mut InteractiveTransaction,
        request: &Request,
    ) -> Result<TransactionReply, SqlFailure> {
        let (env, last) = (self.config.replica.env().clone(), &mut self.last_stamp);
        let writer = self
            .writer
            .as_mut()
            .expect("an open transaction has a writer");
        let result = transaction
            .held
            .run(writer, request, || next_context(&env, last));
        if let Some(what) = writer.take_internal_error() {
            self.config.replica.record_internal_error(&what);
        }
        result
    }

    /// Commits the transaction, and returns whether it changed the database's pages or counters.
    fn commit_transaction(
        &mut self,
        transaction: &mut InteractiveTransaction,
    ) -> Result<Result<bool, SqlError>, SqlFailure> {
        let before = self.counters;
        let writer = self
            .writer
            .as_mut()
            .expect("an open transaction has a writer");
        let committed = transaction.held.commit(writer, &mut self.counters)?;
        let changed = writer.take_published().is_some() || self.counters != before;
        Ok(committed.map(|()| changed))
    }

    fn roll_back_transaction(
        &mut self,
        transaction: InteractiveTransaction,
    ) -> Result<(), SqlFailure> {
        match &mut self.writer {
            Some(writer) => transaction.held.roll_back(writer),
            // Closing the connection has already rolled back the transaction.
            None => Ok(()),
        }
    }

    /// Ends an interrupted epoch. The caller discards the statement's result, because the interrupt
    /// may have affected it.
    fn end_interrupted(&mut self) -> WriteError {
        self.writer = None;
        self.ended = Some(EpochEnd::Interrupted);
        WriteError::NotDone
    }

    /// Handles a failed statement. If only the transaction was interrupted, the epoch continues.
    fn handle_failure(
        &mut self,
        transaction: InteractiveTransaction,
        failure: SqlFailure,
    ) -> WriteError {
        if !transaction.stop.is_stopped() || self.stop.is_stopped() {
            return self.fail_request(failure);
        }
        match self.roll_back_transaction(transaction) {
            Ok(()) => WriteError::NotDone,
            Err(failure) => self.fail_request(failure),
        }
    }
}

fn error_reply(error: SqlError) -> Reply {
    Reply {
        outcomes: vec![Outcome::Failed(error)],
    }
}

/// Returns the reply to a commit that changed the database.
fn commit_reply(counters: Counters) -> Reply {
    let written = Written {
        last_insert_id: counters.last_insert_id,
        rows_affected: counters.rows_affected,
        ..Written::default()
    };
    Reply {
        outcomes: vec![Outcome::Written(written)],
    }
}

impl Interactive for PageEpoch {
    type Request = Request;
    type Reply = Reply;

    fn begin(&mut self, base: Option<u64>) -> Result<Arc<dyn Interrupt>, WriteError> {
        if let Some(error) = self.rejection() {
            return Err(error);
        }
        if base.is_some_and(|base| base != self.version.0) {
            return Err(WriteError::Conflict);
        }
        let stop = Stop::default();
        match self.begin_transaction(stop.clone()) {
            Ok(()) => Ok(Arc::new(StopHandle(stop))),
            Err(failure @ SqlFailure::Schema { .. }) => {
                self.trim();
                let what = failure.to_string();
                Err(WriteError::Unsupported { what })
            }
            Err(failure) => Err(self.fail_request(failure)),
        }
    }

    fn step(&mut self, request: Request) -> Result<StepOutcome<Reply>, WriteError> {
        let mut transaction = self.transaction.take().ok_or(WriteError::NotDone)?;
        match self.run_in_transaction(&mut transaction, &request) {
            Ok(_) if self.stop.is_stopped() => Err(self.end_interrupted()),
            Ok(TransactionReply { reply, open }) => {
                self.transaction = open.then_some(transaction);
                Ok(StepOutcome { reply, open })
            }
            Err(failure) => Err(self.handle_failure(transaction, failure)),
        }
    }

    fn commit(&mut self) -> CommitStep<Reply> {
        let Some(mut transaction) = self.transaction.take() else {
            return CommitStep::Over(Step::Refused(WriteError::NotDone));
        };
        CommitStep::Over(match self.commit_transaction(&mut transaction) {
            Ok(_) if self.stop.is_stopped() => Step::Refused(self.end_interrupted()),
            Ok(Ok(true)) => {
                self.require_set();
                let reply = commit_reply(self.counters);
                let key_reply = None;
                Step::Executed { reply, key_reply }
            }
            Ok(Ok(false)) => Step::Answered(Reply::default()),
            Ok(Err(error)) if transaction.held.is_open() => {
                self.transaction = Some(transaction);
                return CommitStep::Open(error_reply(error));
            }
            Ok(Err(SqlError { message, .. })) => {
                Step::Refused(WriteError::Unsupported { what: message })
            }
            Err(failure) => Step::Refused(self.fail_request(failure)),
        })
    }

    fn roll_back(&mut self) {
        let Some(transaction) = self.transaction.take() else {
            return;
        };
        if let Err(failure) = self.roll_back_transaction(transaction) {
            self.fail(failure.into());
        }
        self.trim();
    }
}
