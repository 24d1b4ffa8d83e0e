//! The history of all client operations and their results. It is the input of the consistency
//! checks.
//!
//! Times are simulated time. Within one tick, nodes run one after another, so two times in the same
//! tick imply no order. A call precedes another call only if it ended in an earlier tick than the
//! other call began.

use sqlrep_core::ReadLevel;
use sqlrep_env::Lock;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The way in which a bank transfer is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferMethod {
    Request,
    /// In a session that reads both balances and then writes the new balances.
    Session(SessionEnd),
}

/// The way in which a client ends a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionEnd {
    /// The client commits.
    Commit,
    /// Another client continues the session through its own node, and commits.
    HandOver,
    RollBack,
    /// The client stops using the session without ending it.
    Abandon,
}

/// The way in which rows are written to the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// A write with `durable=backup`.
    Durable,
    /// A write with `queue`.
    Queue,
    /// A load of SQL text.
    Text,
}

/// An operation on the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JournalOp {
    Append {
        ids: Vec<u64>,
        route: Route,
    },
    /// An append in a transaction whose last statement fails.
    Invalid {
        ids: Vec<u64>,
    },
    /// Replaces the database with a file whose journal holds only `id`.
    LoadFile {
        id: u64,
    },
    /// A linearizable read.
    Read,
    /// Reads the journal of the newest backup.
    Restore,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Operation {
    Write {
        register: u64,
        value: u64,
    },
    /// Compare-and-set: stores `new` if the register holds `old`, and returns the resulting value.
    Compare {
        register: u64,
        old: u64,
        new: u64,
    },
    Read {
        register: u64,
        level: ReadLevel,
    },
    Insert {
        ids: Vec<u64>,
    },
    /// Like `Insert`, but with a final statement that fails.
    FailingInsert {
        ids: Vec<u64>,
    },
    Ids {
        level: ReadLevel,
    },
    /// Moves an amount from one account to another. `number` uniquely identifies the transfer.
    Transfer {
        number: u64,
        from: u64,
        to: u64,
        amount: i64,
        way: TransferMethod,
    },
    /// Reads the balances and the numbers of all committed transfers.
    Bank {
        level: ReadLevel,
    },
    /// Increments the counter in a session that reads and then writes it, and returns the new
    /// value.
    Count {
        ending: SessionEnd,
    },
    /// Reads the counter in a linearizable read-only session.
    Counter,
    Journal(JournalOp),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CallResult {
    Done,
    /// The write succeeded and was acknowledged with `durable=backup`.
    BackedUp,
    /// The operation succeeded, and the register or counter holds this value.
    Value(u64),
    Ids(Vec<u64>),
    /// The balances in account order, and the sorted transfer numbers.
    Bank(Vec<i64>, Vec<u64>),
    /// The operation definitely had no effect. Holds the error message.
    Rejected(String),
    /// The outcome is unknown: the operation may have taken effect. Holds the error message.
    Unknown(String),
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) client: String,
    pub(crate) operation: Operation,
    pub(crate) begun: Duration,
    /// The end time and the result. `None` if the node crashed before it responded.
    pub(crate) ended: Option<(Duration, CallResult)>,
}

impl Call {
    /// Returns the result, or `None` if the call never ended.
    pub(crate) fn result(&self) -> Option<&CallResult> {
        self.ended.as_ref().map(|(_, result)| result)
    }

    /// Returns whether the call definitely succeeded.
    pub(crate) fn done(&self) -> bool {
        !matches!(
            self.result(),
            None | Some(CallResult::Rejected(_) | CallResult::Unknown(_))
        )
    }

    /// Returns whether the call definitely had no effect.
    pub(crate) fn rejected(&self) -> bool {
        matches!(self.result(), Some(CallResult::Rejected(_)))
    }

    /// Returns whether this call ended before `other` began.
    pub(crate) fn before(&self, other: &Self) -> bool {
        self.ended
            .as_ref()
            .is_some_and(|(ended, _)| ended.as_millis() < other.begun.as_millis())
    }
}

/// All calls, in the order in which they began.
#[derive(Clone, Default)]
pub(crate) struct History {
    calls: Arc<Lock<Vec<Call>>>,
    /// The calls whose effects were discarded by a *rewind*, which restores earlier copies of all
    /// data directories. A simulation has at most one rewind.
    abandoned: Arc<OnceLock<Range<usize>>>,
}

impl History {
    /// Records the start of a call and returns its index.
    pub(crate) fn begin(&self, client: &str, operation: Operation, begun: Duration) -> usize {
        let mut calls = self.calls.lock();
        calls.push(Call {
            client: client.to_owned(),
            operation,
            begun,
            ended: None,
        });
        calls.len() - 1
    }

    /// Records the result of a call.
    pub(crate) fn end(&self, number: usize, ended: Duration, result: CallResult) {
        self.calls.lock()[number].ended = Some((ended, result));
    }

    /// Returns a copy of all calls.
    pub(crate) fn read(&self) -> Vec<Call> {
        self.calls.lock().clone()
    }

    pub(crate) fn len(&self) -> usize {
        self.calls.lock().len()
    }

    /// Records that the cluster was rewound to the point at which the history had `length` calls.
    /// No call may be in flight at that point or at the time of the rewind.
    pub(crate) fn rewind(&self, length: usize) {
        let set = self.abandoned.set(length..self.len());
        set.expect("a simulation has at most one rewind");
    }

    pub(crate) fn has_durable_write_since_rewind(&self) -> bool {
        self.abandoned.get().is_some_and(|abandoned| {
            let is_durable = |call: &Call| call.result() == Some(&CallResult::BackedUp);
            self.calls.lock()[abandoned.end..].iter().any(is_durable)
        })
    }

    /// Returns the histories that must each be consistent. A rewind creates two histories, which
    /// share the calls from before the data directories were copied.
    pub(crate) fn timelines(&self) -> Vec<Vec<Call>> {
        let mut calls = self.read();
        let Some(abandoned) = self.abandoned.get() else {
            return vec![calls];
        };
        let first = calls[..abandoned.end].to_vec();
        calls.drain(abandoned.clone());
        vec![first, calls]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewind_forks_the_history_at_the_copy() {
        let history = History::default();
        let call = |client| history.begin(client, Operation::Counter, Duration::ZERO);
        call("shared ");
        let copy = history.len();
        call("abandoned");
        history.rewind(copy);
        call("current");
        let clients = |calls: Vec<Call>| calls.into_iter().map(|call| call.client).collect();
        let timelines: Vec<String> = history.timelines().into_iter().map(clients).collect();
        assert_eq!(timelines, ["shared abandoned", "shared current"]);
    }
}
