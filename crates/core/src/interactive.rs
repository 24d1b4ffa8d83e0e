//! Interactive transactions, which run step by step on the leader with exclusive use of the writer
//! (safety rule 41: sessions).
//!
//! ```text
//!   begin ─► step ─► step ─► … ─► commit ─► (Epoch::seal) the next command
//!     │        └───────┴────────── roll_back: discards all changes
//!     └ after a seal, or directly after the previous commit if the transaction is pipelined
//! ```
//!
//! This interface is for modes in which the leader executes requests. This crate handles admission,
//! timeouts and the release of replies, so implementations do not have to.

use crate::{Interrupt, Step, WriteError};
use std::sync::Arc;

/// Outcome of a step of an interactive transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOutcome<R> {
    /// The reply for the client.
    pub reply: R,
    /// Whether the transaction is still open. If it has ended, none of its changes will ever be
    /// applied.
    pub open: bool,
}

/// Outcome of a COMMIT.
#[derive(Debug)]
pub enum CommitStep<R> {
    /// The transaction has ended: it is part of the next command, needs no entry, or was rejected.
    Over(Step<R>),
    /// The transaction cannot commit in its current state and remains open. The reply gives the
    /// reason.
    Open(R),
}

/// Runs one interactive transaction at a time within an [`Epoch`](crate::Epoch).
///
/// Contract:
/// 1. `begin` is called directly after `seal`, or as the first call of the epoch. Neither
///    `Epoch::run` nor `seal` is called until the transaction has ended.
/// 2. Uncommitted changes are not part of any command and leave no trace in the state.
/// 3. Calls without an open transaction are rejected and change nothing.
/// 4. An application that requests [pipelined](crate::ReserveOptions::pipelined) transactions must
///    support two exceptions to rule 1: `begin` without a base may directly follow `commit`, and
///    `seal` may be called during a transaction. That seal covers only the earlier commits.
pub trait Interactive {
    /// A client's request.
    type Request;
    /// The reply to a step.
    type Reply;

    /// Begins a transaction on the newest state. If `base` is given, the newest state must have
    /// that version number, as assigned by this state machine. The returned handle cancels only
    /// this transaction and can be used from any thread: the running step returns promptly and the
    /// transaction is rolled back.
    ///
    /// # Errors
    ///
    /// Returns [`WriteError::Conflict`] if the newest state is not `base`, or any error with which
    /// an ordinary request can be rejected.
    fn begin(&mut self, base: Option<u64>) -> Result<Arc<dyn Interrupt>, WriteError>;

    /// Runs one request in the transaction.
    ///
    /// # Errors
    ///
    /// Any error means that the transaction has ended and was rolled back.
    fn step(&mut self, request: Self::Request) -> Result<StepOutcome<Self::Reply>, WriteError>;

    /// Commits the transaction by adding it to the next command.
    fn commit(&mut self) -> CommitStep<Self::Reply>;

    /// Rolls back the open transaction, if there is one.
    fn roll_back(&mut self);
}
