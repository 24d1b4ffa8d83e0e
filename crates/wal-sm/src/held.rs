//! Interactive transactions, which run on the leader's writer on top of the newest version (safety
//! rule 41: sessions).
//!
//! ```text
//!   … sealed ── (begin ── statement ── statement ── commit) ── sealed    commit adds one version
//!                               └─ rollback or any other end: no version
//! ```
//!
//! An interactive transaction creates no version until it commits, so none of its changes can
//! appear in a page set before then. After the commit, the next page set contains only this
//! transaction. Admission and timeouts are handled by higher layers.

use crate::epoch::{PageEpoch, Stopping, scene};
use sqlrep_core::{Closing, EpochEnd, Interactive, Interrupt, Step, Stepped, WriteError};
use sqlrep_sql::{
    Counters, Drafted, Held, Outcome, Reply, Request, SqlError, SqlFailure, Stop, Written,
};
use std::sync::Arc;

/// An open interactive transaction.
pub(crate) struct Lent {
    held: Held,
    /// Interrupts this transaction without ending the epoch.
    stop: Stop,
}

impl PageEpoch {
    fn lend(&mut self, stop: Stop) -> Result<(), SqlFailure> {
        let writer = self.gather()?;
        let held = Held::begin(writer, stop.clone())?;
        self.lent = Some(Lent { held, stop });
        Ok(())
    }

    fn run_lent(&mut self, lent: &mut Lent, request: &Request) -> Result<Drafted, SqlFailure> {
        let (env, last) = (self.lead.replica.env().clone(), &mut self.last_stamp);
        let writer = self
            .writer
            .as_mut()
            .expect("an open transaction has a writer");
        let ran = lent.held.run(writer, request, || scene(&env, last));
        if let Some(what) = writer.take_unforeseen() {
            self.lead.replica.failed_inside(&what);
        }
        ran
    }

    /// Commits the transaction, and returns whether it changed the database's pages or counters.
    fn commit_lent(&mut self, lent: &mut Lent) -> Result<Result<bool, SqlError>, SqlFailure> {
        let before = self.counters;
        let writer = self
            .writer
            .as_mut()
            .expect("an open transaction has a writer");
        let committed = lent.held.commit(writer, &mut self.counters)?;
        let changed = writer.take_published().is_some() || self.counters != before;
        Ok(committed.map(|()| changed))
    }

    fn end_lent(&mut self, lent: Lent) -> Result<(), SqlFailure> {
        match &mut self.writer {
            Some(writer) => lent.held.roll_back(writer),
            // Closing the connection has already rolled back the transaction.
            None => Ok(()),
        }
    }

    /// Ends an interrupted epoch. The caller discards the statement's result, which the interrupt
    /// may have caused.
    fn interrupted(&mut self) -> WriteError {
        self.writer = None;
        self.ended = Some(EpochEnd::Interrupted);
        WriteError::NotDone
    }

    /// Handles a failed statement. If only the transaction was interrupted, the epoch continues.
    fn stopped(&mut self, lent: Lent, failure: SqlFailure) -> WriteError {
        if !lent.stop.is_stopped() || self.stop.is_stopped() {
            return self.failed(failure);
        }
        match self.end_lent(lent) {
            Ok(()) => WriteError::NotDone,
            Err(failure) => self.failed(failure),
        }
    }
}

fn failed(error: SqlError) -> Reply {
    Reply {
        outcomes: vec![Outcome::Failed(error)],
    }
}

/// Returns the reply to a commit that changed the database.
fn committed(counters: Counters) -> Reply {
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
        if let Some(error) = self.refusal() {
            return Err(error);
        }
        if base.is_some_and(|base| base != self.version.0) {
            return Err(WriteError::Conflict);
        }
        let stop = Stop::default();
        match self.lend(stop.clone()) {
            Ok(()) => Ok(Arc::new(Stopping(stop))),
            Err(failure) => Err(self.failed(failure)),
        }
    }

    fn step(&mut self, request: Request) -> Result<Stepped<Reply>, WriteError> {
        let mut lent = self.lent.take().ok_or(WriteError::NotDone)?;
        match self.run_lent(&mut lent, &request) {
            Ok(_) if self.stop.is_stopped() => Err(self.interrupted()),
            Ok(Drafted { reply, open }) => {
                self.lent = open.then_some(lent);
                Ok(Stepped { reply, open })
            }
            Err(failure) => Err(self.stopped(lent, failure)),
        }
    }

    fn commit(&mut self) -> Closing<Reply> {
        let Some(mut lent) = self.lent.take() else {
            return Closing::Over(Step::Refused(WriteError::NotDone));
        };
        Closing::Over(match self.commit_lent(&mut lent) {
            Ok(_) if self.stop.is_stopped() => Step::Refused(self.interrupted()),
            Ok(Ok(true)) => {
                self.taken = true;
                let reply = committed(self.counters);
                let key_reply = None;
                Step::Executed { reply, key_reply }
            }
            Ok(Ok(false)) => Step::Answered(Reply::default()),
            Ok(Err(error)) if lent.held.is_open() => {
                self.lent = Some(lent);
                return Closing::Open(failed(error));
            }
            Ok(Err(SqlError { message, .. })) => {
                Step::Refused(WriteError::Unsupported { what: message })
            }
            Err(failure) => Step::Refused(self.failed(failure)),
        })
    }

    fn roll_back(&mut self) {
        let Some(lent) = self.lent.take() else {
            return;
        };
        if let Err(failure) = self.end_lent(lent) {
            self.fail(failure.into());
        }
    }
}
