//! VACUUM of a database of any size.
//!
//! As a statement, VACUUM is one transaction that changes every page, so the limits of a
//! transaction apply to it. A larger database is *compacted* instead:
//!
//! ```text
//!   pause writes ─► copy ─► VACUUM INTO a second copy ─► load that copy ─► resume writes
//! ```
//!
//! The leader does this work. Every step streams, so memory use doesn't depend on the size of the
//! database, and the log contains only the entries of an ordinary load.
//!
//! The statement also renumbers the rows of a table that has neither a primary key nor an index.
//! [`Vacuum::run`] must not change anything that a client can see, so it compacts a database with
//! such a table regardless of its size.
//!
//! Unlike the statement, a compaction needs no collations or functions, and keeps the order of
//! every index. It is therefore also used for a schema that depends on an application's own.

use super::failed;
use super::load::Loads;
use super::replicate::step_result;
use crate::{Mode, WRITE_WAIT_MAX};
use sqlrep_core::{Cancellation, ReserveOptions, WriteError};
use sqlrep_engine::activity::Tracker;
use sqlrep_engine::peer::{self, PeerRequest, Peers, StepResult};
use sqlrep_engine::requests::{InitialDataGate, Queries, Writes};
use sqlrep_engine::storage::Storage;
use sqlrep_lexer::{StatementKind, classify, unquote};
use sqlrep_service::monitor::Caller;
use sqlrep_service::{FileError, QueryOptions, Response, WriteOptions};
use sqlrep_sql::{Outcome, Reply, Request, Shape, Written};
use sqlrep_vfs::rusqlite::ffi;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Size of the largest database on which VACUUM runs as a statement, even if the cluster allows
/// larger transactions. A larger statement could exceed the request's timeout or the spill limit.
const STATEMENT_BYTES_MAX: u64 = 256 << 20;

/// Timeout for a VACUUM statement that no client is waiting for.
const STATEMENT_WAIT_MAX: Duration = Duration::from_secs(600);

/// Maximum time that a follower waits for a compaction. The wait ends earlier if the connection
/// fails or another leader is elected.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Finds a table whose rows VACUUM would renumber.
const RENUMBERED_TABLE: &str = r"
    SELECT name FROM sqlite_schema AS t
    WHERE type = 'table' AND rootpage > 0 AND name NOT LIKE 'sqlite\_%' ESCAPE '\'
      AND NOT EXISTS (SELECT 1 FROM pragma_table_info(t.name) WHERE pk > 0)
      AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name))
    LIMIT 1";

/// Finds an index that VACUUM would sort again.
const COLLATED_INDEX: &str = "
    SELECT 1 FROM sqlite_schema AS s, pragma_index_xinfo(s.name) AS c
    WHERE s.rootpage > 0 AND c.coll <> 'BINARY' COLLATE NOCASE LIMIT 1";

/// The beginnings of the errors of a statement that needs an application's definitions.
const NEEDS_APPLICATION: [&str; 3] = [
    sqlrep_script::REBUILD_REJECTION,
    "no such collation sequence",
    "no such function",
];

/// Returns whether `request` is a valid VACUUM of the main database, and nothing else.
pub(crate) fn is_vacuum(request: &Request) -> bool {
    let [statement] = &request.statements[..] else {
        return false;
    };
    let (StatementKind::Vacuum, rest) = classify(&statement.sql) else {
        return false;
    };
    let mut rest = rest.peekable();
    rest.next_if(|schema| unquote(schema).eq_ignore_ascii_case("main"));
    rest.all(|token| token == ";")
        && !request.transaction
        && request.replay.is_none()
        && request.shape != Shape::Query
}

/// Returns whether the statement failed for a reason that doesn't apply to a compaction.
fn needs_compaction(reply: &Reply) -> bool {
    let [Outcome::Failed(error)] = &reply.outcomes[..] else {
        return false;
    };
    error.code == ffi::SQLITE_FULL
        || error.exceeds_steps()
        || NEEDS_APPLICATION
            .iter()
            .any(|start| error.message.starts_with(start))
}

fn write_error(error: FileError) -> WriteError {
    match error {
        FileError::NoLeader => WriteError::NotLeader { leader: None },
        FileError::Busy => WriteError::Overloaded,
        // Only another leader or a load can write during the pause.
        FileError::Conflict => WriteError::NotDone,
        FileError::Unknown(cause) => WriteError::Unknown { cause },
        error => WriteError::Failed {
            what: error.to_string(),
        },
    }
}

/// Runs VACUUM as a statement or as a compaction.
pub(crate) struct Vacuum {
    pub(crate) peers: Peers,
    pub(crate) storage: Storage,
    pub(crate) gate: Arc<InitialDataGate>,
    pub(crate) queries: Arc<Queries>,
    pub(crate) writes: Arc<Writes>,
    pub(crate) loads: Arc<Loads>,
    pub(crate) tracker: Arc<Tracker>,
}

impl Vacuum {
    /// Implements [`Node::vacuum`](crate::Node::vacuum).
    pub(crate) async fn run(&self) -> Result<(), FileError> {
        let query = Request::query(RENUMBERED_TABLE);
        let found = self
            .queries
            .query(&query, QueryOptions::linearizable())
            .await;
        let result = match found.map_err(failed)?.reply.outcomes.pop() {
            Some(Outcome::Rows(rows)) if rows.values.is_empty() => {
                let options = WriteOptions {
                    wait_max: Some(STATEMENT_WAIT_MAX),
                    ..WriteOptions::default()
                };
                match self.gate.admit_write(options).await {
                    Ok(options) => {
                        let request = Request::execute("VACUUM");
                        let run =
                            |request, cancellation| self.write(request, options, cancellation);
                        Box::pin(self.tracker.track_write(request, Caller::default(), run))
                            .await
                            .0
                    }
                    Err(closed) => Err(closed.into()),
                }
            }
            Some(Outcome::Failed(error)) => return Err(failed(error.client_message())),
            _ => self.compact(STATEMENT_WAIT_MAX).await,
        };
        match result.map(|mut response| response.reply.outcomes.pop()) {
            Ok(Some(Outcome::Failed(error))) => Err(failed(error.client_message())),
            Ok(_) => Ok(()),
            Err(error) if error.is_rejection() => Err(failed(error)),
            Err(error) => Err(FileError::Unknown(error.to_string())),
        }
    }

    /// Executes a request for which [`is_vacuum`] holds. A compaction doesn't record the request's
    /// idempotency key, which is harmless because it changes no data.
    pub(crate) async fn write(
        &self,
        request: Request,
        options: WriteOptions,
        cancellation: Cancellation,
    ) -> Result<Response, WriteError> {
        let wait_max = options.wait_max.unwrap_or(WRITE_WAIT_MAX);
        if self.is_too_large_for_statement() || self.may_reorder_index(wait_max).await {
            return match self.compact(wait_max).await {
                // The disk is simulated.
                Err(WriteError::Unsupported { .. }) => {
                    self.writes.write(request, options, cancellation).await
                }
                compacted => compacted,
            };
        }
        let response = self.writes.write(request, options, cancellation).await?;
        if !needs_compaction(&response.reply) {
            return Ok(response);
        }
        match self.compact(wait_max).await {
            Err(WriteError::Unsupported { .. }) => Ok(response),
            compacted => compacted,
        }
    }

    /// Returns whether the statement might change the order of an index. In page mode, the writer
    /// prevents that itself. In statement mode it can't, because entries must keep their meaning.
    async fn may_reorder_index(&self, wait_max: Duration) -> bool {
        if self.storage.mode != Mode::Statement || self.loads.scratch.directory.is_none() {
            return false;
        }
        let mut options = QueryOptions::linearizable();
        options.bound.wait_max = Some(wait_max);
        let found = self
            .queries
            .query(&Request::query(COLLATED_INDEX), options)
            .await;
        // If the query fails, a compaction is the safe choice.
        let outcome = found.map(|mut response| response.reply.outcomes.pop());
        !matches!(outcome, Ok(Some(Outcome::Rows(rows))) if rows.values.is_empty())
    }

    fn is_too_large_for_statement(&self) -> bool {
        let store = self.storage.store();
        let pages = store.committed().pages.0;
        pages > self.storage.settings.get().sql.transaction_pages_max
            || u64::from(pages) * u64::from(store.page_size().bytes()) > STATEMENT_BYTES_MAX
    }

    /// Has the leader compact the database. `wait_max` limits only the wait for the compaction to
    /// begin.
    async fn compact(&self, wait_max: Duration) -> Result<Response, WriteError> {
        let since = Instant::now();
        loop {
            let wait_max = wait_max.saturating_sub(since.elapsed());
            let leader = self.peers.member.leader(wait_max).await?;
            let result = if leader == self.peers.node {
                self.compact_as_leader(wait_max).await
            } else {
                let request = PeerRequest::Compact { wait_max };
                let call =
                    peer::call_leader(&self.peers.member, leader, &request, COMPACTION_WAIT_MAX);
                step_result(call.await, true)
            };
            match result {
                Err(WriteError::NotLeader { .. } | WriteError::NotDone)
                    if wait_max > RETRY_INTERVAL =>
                {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                result => {
                    let written = Written {
                        took: since.elapsed(),
                        ..Written::default()
                    };
                    let outcomes = vec![Outcome::Written(written)];
                    return Ok(Response {
                        reply: Reply { outcomes },
                        entry: result?,
                        served_by: self.peers.address(leader),
                        replayed: false,
                        failed: false,
                    });
                }
            }
        }
    }

    /// Compacts the database on this node, and returns the entry that replaced it. The work
    /// continues if the caller is cancelled, because it may take longer than any client waits.
    pub(crate) async fn compact_as_leader(&self, wait_max: Duration) -> StepResult {
        let unsupported = |what| WriteError::Unsupported { what };
        if self.loads.scratch.directory.is_none() {
            let what = "a database on a simulated disk can't be compacted";
            return Err(unsupported(what.to_owned()));
        }
        let (member, loads) = (self.peers.member.clone(), self.loads.clone());
        let task = tokio::spawn(async move {
            let busy = |_| WriteError::Overloaded;
            let _guard = loads.lock.try_lock().map_err(busy)?;
            let mut options = ReserveOptions::new(wait_max);
            options.client = "VACUUM".to_owned();
            let replace = Box::pin(loads.replace_with_compacted_copy());
            let replaced = member.pause_writes(options, replace).await?;
            replaced.map(Some).map_err(write_error)
        });
        task.await.unwrap_or_else(|error| {
            let cause = error.to_string();
            Err(WriteError::Unknown { cause })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_vacuum_of_the_main_database_is_recognized() {
        for sql in [
            "VACUUM",
            " /* all */ vacuum main ; -- done",
            "VACUUM \"Main\";;",
        ] {
            assert!(is_vacuum(&Request::execute(sql)), "{sql}");
            assert!(!is_vacuum(&Request::query(sql)), "{sql}");
            let transaction = Request {
                transaction: true,
                ..Request::execute(sql)
            };
            assert!(!is_vacuum(&transaction), "{sql}");
        }
        for sql in [
            "VACUUM temp",
            "VACUUM INTO 'x'",
            "VACUUM main INTO 'x'",
            "VACUUM; SELECT 1",
            "VACUUM; main",
            "EXPLAIN VACUUM",
            "-- VACUUM",
        ] {
            assert!(!is_vacuum(&Request::execute(sql)), "{sql}");
        }
    }
}
