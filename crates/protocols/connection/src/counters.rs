//! The connection's `last_insert_rowid()`, `changes()` and `total_changes()`.
//!
//! The connection sends the values with each of the client's statements, and each reply returns the
//! new values (safety rule 38: counters). If a write may have run and its reply doesn't provide
//! them, they become unknown. SQL that calls such a function then fails, until a statement sets the
//! value again.

use crate::{Connection, ConnectionError};
use serde::{Deserialize, Serialize};
use sqlrep_core::{Retry, WriteError};
use sqlrep_service::{End, Response, SessionError};
use sqlrep_sql::{ConnectionCounters, Reply, Request};

/// The counters as part of a connection's saved state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[Option<i64>; 3]", into = "[Option<i64>; 3]")]
pub(crate) struct Counters(pub(crate) ConnectionCounters);

impl From<[Option<i64>; 3]> for Counters {
    fn from([last_insert_rowid, changes, total_changes]: [Option<i64>; 3]) -> Self {
        Self(ConnectionCounters {
            last_insert_rowid,
            changes,
            total_changes,
        })
    }
}

impl From<Counters> for [Option<i64>; 3] {
    fn from(Counters(all): Counters) -> Self {
        [all.last_insert_rowid, all.changes, all.total_changes]
    }
}

impl Counters {
    pub(crate) fn attach_to(self, request: Request) -> Request {
        request.with_counters(self.0)
    }

    /// Removes the new values from `reply`, and returns whether it had any. An earlier release
    /// reports none.
    pub(crate) fn update(&mut self, reply: &mut Reply, may_write: bool) -> bool {
        let reported = reply.take_counters();
        match reported {
            Some(counters) => self.0 = counters,
            None if may_write => self.0 = ConnectionCounters::UNKNOWN,
            None => {}
        }
        reported.is_some()
    }

    /// Records that the last statement failed when it was committed. As in SQLite, its rows then
    /// don't count, but its rowid and the changes of its triggers do.
    pub(crate) fn undo_last_change(&mut self) {
        let undone = self.0.changes.replace(0);
        let both = self.0.total_changes.zip(undone);
        self.0.total_changes = both.map(|(total, undone)| total.wrapping_sub(undone));
    }

    /// Forgets the values if a write that failed with `error` has run or may have run.
    pub(crate) fn note_failure(&mut self, error: &ConnectionError) {
        let has_run = matches!(
            error,
            ConnectionError::Write(WriteError::ReplyNotKept { .. })
                | ConnectionError::Session(
                    SessionError::ReplyNotKept | SessionError::Ended(End::Committed(_))
                )
        );
        if has_run || error.retry() == Retry::Ambiguous {
            self.0 = ConnectionCounters::UNKNOWN;
        }
    }
}

impl Connection<'_> {
    /// Runs a request on the read path. Any query may use the counters, through a view.
    pub(crate) async fn query(&self, mut request: Request) -> Result<Response, ConnectionError> {
        if self.state.counters != Counters::default() {
            request = self.state.counters.attach_to(request);
        }
        let database = &self.connector.database;
        let mut response = database.query(request, self.query_options()).await?;
        response.reply.take_counters();
        Ok(response)
    }

    /// Executes a write request that starts with the connection's counters and updates them.
    pub(crate) async fn write_counted(
        &mut self,
        request: Request,
    ) -> Result<Response, ConnectionError> {
        let mut written = self.write(self.state.counters.attach_to(request)).await;
        match &mut written {
            Ok(response) => _ = self.state.counters.update(&mut response.reply, true),
            Err(error) => self.state.counters.note_failure(error),
        }
        written
    }
}
