//! What the clients asked for and what they were told: the one thing that the checks believe.
//!
//! Times are those of the simulation. Nodes run one after the other within a tick of it, so that two times of one tick
//! say nothing about which came first: a call is before another only if it ended in an earlier tick.

use sqlrep_core::ReadLevel;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// How a transfer is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Request,
    /// In a session that reads both balances and writes what follows from them.
    Session(Ending),
}

/// What becomes of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It is committed.
    Commit,
    /// Another client goes on with it, through its own node, and commits.
    Lend,
    RollBack,
    /// Nobody cares any more.
    Abandon,
}

/// How rows reach the journal.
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
pub(crate) enum Ask {
    Write {
        register: u64,
        value: u64,
    },
    /// Put `new` into a register if it holds `old`; tells what it holds then.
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
    /// The same, with a statement at its end that SQLite refuses.
    InsertRefused {
        ids: Vec<u64>,
    },
    Ids {
        level: ReadLevel,
    },
    /// Move an amount from one account to another; `number` is unique.
    Transfer {
        number: u64,
        from: u64,
        to: u64,
        amount: i64,
        way: Way,
    },
    /// Read the balances, and the numbers of the transfers done.
    Bank {
        level: ReadLevel,
    },
    /// Add one to the counter, in a session that reads it and writes what follows; tells what it holds then.
    Count {
        ending: Ending,
    },
    /// Read the counter, strictly, in a session that only reads.
    Counter,
    Journal(JournalOp),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Told {
    Done,
    /// Done, and acknowledged with `durable=backup`.
    BackedUp,
    /// Done; the register or the counter holds this.
    Value(u64),
    Ids(Vec<u64>),
    /// Balances by account, and numbers of transfers, sorted.
    Bank(Vec<i64>, Vec<u64>),
    /// Certainly not done, and why.
    Refused(String),
    /// Perhaps done, and why nobody knows.
    Unknown(String),
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) client: String,
    pub(crate) ask: Ask,
    pub(crate) begun: Duration,
    /// None: the node died before it answered.
    pub(crate) ended: Option<(Duration, Told)>,
}

impl Call {
    /// What it was told; none if that may still be anything.
    pub(crate) fn told(&self) -> Option<&Told> {
        self.ended.as_ref().map(|(_, told)| told)
    }

    /// Whether its effect is certain.
    pub(crate) fn done(&self) -> bool {
        !matches!(
            self.told(),
            None | Some(Told::Refused(_) | Told::Unknown(_))
        )
    }

    /// Whether it certainly had no effect.
    pub(crate) fn refused(&self) -> bool {
        matches!(self.told(), Some(Told::Refused(_)))
    }

    /// Whether it ended before `other` began.
    pub(crate) fn before(&self, other: &Self) -> bool {
        self.ended
            .as_ref()
            .is_some_and(|(ended, _)| ended.as_millis() < other.begun.as_millis())
    }
}

/// All calls, in the order in which they began.
#[derive(Clone, Default)]
pub(crate) struct History {
    calls: Arc<Mutex<Vec<Call>>>,
    /// The calls whose effects a set-back discarded. A simulation has at most one set-back.
    abandoned: Arc<OnceLock<Range<usize>>>,
}

impl History {
    fn calls(&self) -> MutexGuard<'_, Vec<Call>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that a call begins; answers its number.
    pub(crate) fn begin(&self, client: &str, ask: Ask, begun: Duration) -> usize {
        let mut calls = self.calls();
        calls.push(Call {
            client: client.to_owned(),
            ask,
            begun,
            ended: None,
        });
        calls.len() - 1
    }

    /// Notes how it ended.
    pub(crate) fn end(&self, number: usize, ended: Duration, told: Told) {
        self.calls()[number].ended = Some((ended, told));
    }

    /// A copy.
    pub(crate) fn read(&self) -> Vec<Call> {
        self.calls().clone()
    }

    pub(crate) fn len(&self) -> usize {
        self.calls().len()
    }

    /// Records that the cluster was set back to when the history had `length` calls. No call may be
    /// in flight at either time.
    pub(crate) fn set_back(&self, length: usize) {
        let set = self.abandoned.set(length..self.len());
        set.expect("a simulation has at most one set-back");
    }

    pub(crate) fn has_durable_write_since_set_back(&self) -> bool {
        self.abandoned.get().is_some_and(|abandoned| {
            let is_durable = |call: &Call| call.told() == Some(&Told::BackedUp);
            self.calls()[abandoned.end..].iter().any(is_durable)
        })
    }

    /// Returns the histories that must each be consistent. A set-back makes two of them, which
    /// share the calls from before the copy was taken.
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
    fn a_set_back_forks_the_history_at_the_copy() {
        let history = History::default();
        let call = |client| history.begin(client, Ask::Counter, Duration::ZERO);
        call("shared ");
        let copy = history.len();
        call("abandoned");
        history.set_back(copy);
        call("current");
        let clients = |calls: Vec<Call>| calls.into_iter().map(|call| call.client).collect();
        let timelines: Vec<String> = history.timelines().into_iter().map(clients).collect();
        assert_eq!(timelines, ["shared abandoned", "shared current"]);
    }
}
