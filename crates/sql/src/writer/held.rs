//! A transaction that stays open on a writer across calls, until the client ends it.
//!
//! ```text
//!   begin (BEGIN IMMEDIATE) ─► run ─► … ─┬─► commit: publishes a new version
//!                                        └─► roll_back, or `OR ROLLBACK`: no effect
//! ```
//!
//! As in SQLite, a failed statement leaves the transaction open. The transaction ends if SQLite
//! rolls it back, or if a write statement exceeds a server limit, because SQLite cannot undo that
//! statement alone.
//!
//! The writer is either the leader's, whose commits are replicated, or the private writer of a
//! [`Draft`](super::Draft). Nothing else may run on the writer while the transaction is open.

use super::replay::Text;
use super::{Counters, Run, Scene, Writer};
use crate::budget::Stop;
use crate::verdict::{Halt, refuse};
use crate::{Reply, Request, Shape, SqlError, SqlFailure, Statement};
use rusqlite::ffi;
use sqlrep_env::UnixMillis;
use sqlrep_vfs::Connection;

/// The result of running statements in an open transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct Drafted {
    /// One outcome for each SQL text that contains a statement.
    pub reply: Reply,
    /// Whether the transaction is still open. If not, it has been rolled back.
    pub open: bool,
}

/// An open transaction. The caller passes the same writer to each call.
#[derive(Debug)]
pub struct Held {
    /// The transaction's own counters, which start at zero (safety rule 38: counters).
    counters: Counters,
    open: bool,
}

impl Held {
    /// Begins a transaction on the latest version. `stop` cancels only this transaction.
    ///
    /// # Errors
    ///
    /// Returns node-local failures.
    pub fn begin(writer: &mut Writer, stop: Stop) -> Result<Self, SqlFailure> {
        let nothing = Scene {
            now: UnixMillis(0),
            seed: 0,
        };
        let Writer {
            connection, run, ..
        } = writer;
        run.begin(connection, true, nothing)?;
        run.open(connection)?;
        run.budget.stop_by(Some(stop));
        Ok(Self {
            counters: Counters::default(),
            open: true,
        })
    }

    /// Runs the statements of `request`, each with a new context from `next_context`. Every
    /// statement with result columns returns rows. The reply size limit and the step budget apply
    /// to each call.
    ///
    /// # Errors
    ///
    /// Fails on a node-local failure or after cancellation. The caller must then roll back.
    pub fn run(
        &mut self,
        writer: &mut Writer,
        request: &Request,
        scene: impl FnMut() -> Scene,
    ) -> Result<Drafted, SqlFailure> {
        if let Err(halt) = crate::check_count(request, writer.run.settings.statements_max) {
            let outcomes = vec![crate::failed(halt)?];
            let (reply, open) = (Reply { outcomes }, self.open);
            return Ok(Drafted { reply, open });
        }
        writer.run.budget.refill();
        writer.run.spent = false;
        self.texts(writer, request, scene, |_, _, _| ())
    }

    /// Like [`run`](Self::run), but uses the remaining step budget. Calls `record` for each SQL
    /// text that becomes part of the transaction.
    pub(super) fn texts(
        &mut self,
        writer: &mut Writer,
        request: &Request,
        mut scene: impl FnMut() -> Scene,
        mut kept: impl FnMut(&Statement, Scene, &Text),
    ) -> Result<Drafted, SqlFailure> {
        let request = Request {
            transaction: true,
            shape: Shape::Request,
            qualify_columns: request.qualify_columns,
            statements: request.statements.clone(),
            replay: None,
        };
        writer.run.room = writer.run.whole_room();
        let mut reply = Reply::default();
        if let Err(halt) = writer.run.check_call(&request) {
            reply.outcomes.push(crate::failed(halt)?);
            return Ok(Drafted {
                reply,
                open: self.open,
            });
        }
        for statement in &request.statements {
            if !self.open {
                break;
            }
            let scene = scene();
            let text = self.text(writer, &request, statement, scene);
            let text = text.inspect_err(|_| self.open = false)?;
            if self.open && !text.marked.ruled {
                kept(statement, scene, &text);
            }
            reply.outcomes.extend(text.outcome);
        }
        let open = self.open;
        Ok(Drafted { reply, open })
    }

    fn text(
        &mut self,
        writer: &mut Writer,
        request: &Request,
        statement: &Statement,
        scene: Scene,
    ) -> Result<Text, SqlFailure> {
        let counters = &mut self.counters;
        let ran = writer.caught(|run, connection| {
            run.session_text(connection, request, statement, scene, counters)
        });
        let text = match ran {
            Ok(text) => text,
            Err(failure) if writer.is_unforeseen(&failure) => {
                return Ok(Text::failed(self.renew(writer, &failure)?));
            }
            Err(failure) => return Err(failure),
        };
        let connection = &writer.connection;
        let refused = text.marked.ruled && text.marked.touched;
        if connection.sqlite().is_autocommit() || refused {
            self.take_back(writer)?;
        }
        Ok(text)
    }

    /// Commits the transaction and updates the database's `counters`.
    ///
    /// After an SQL error, such as a deferred constraint violation, the transaction stays open if
    /// it would in SQLite. See [`is_open`](Self::is_open).
    ///
    /// # Errors
    ///
    /// Returns node-local failures, which end the transaction.
    pub fn commit(
        &mut self,
        writer: &mut Writer,
        counters: &mut Counters,
    ) -> Result<Result<(), SqlError>, SqlFailure> {
        let open = self.open;
        let committed = writer.caught(|run, connection| match run.commit_held(connection, open) {
            Err(Halt::Failed(failure)) => Err(failure),
            told => Ok(told),
        });
        let committed = match committed {
            Err(failure) if writer.is_unforeseen(&failure) => {
                return Ok(Err(self.renew(writer, &failure)?));
            }
            committed => committed.unwrap_or_else(|failure| Err(failure.into())),
        };
        match committed {
            Ok(()) => {
                self.end(writer);
                writer.run.count(self.counters, counters);
                Ok(Ok(()))
            }
            Err(Halt::Refused(error)) => {
                if writer.connection.sqlite().is_autocommit() {
                    self.end(writer);
                }
                Ok(Err(error))
            }
            Err(Halt::Failed(failure)) => {
                self.end(writer);
                Err(failure)
            }
        }
    }

    /// Rolls the transaction back.
    ///
    /// # Errors
    ///
    /// Returns node-local failures.
    pub fn roll_back(mut self, writer: &mut Writer) -> Result<(), SqlFailure> {
        self.take_back(writer)
    }

    fn take_back(&mut self, writer: &mut Writer) -> Result<(), SqlFailure> {
        self.end(writer);
        let Writer {
            connection, run, ..
        } = writer;
        run.roll_back(connection)
            .map_err(|error| run.local(connection, error))?;
        // The rollback may have reverted the schema that cached statements were compiled for.
        run.forget(connection);
        Ok(())
    }

    /// Ends the transaction after an internal error, and replaces the writer's connection.
    fn renew(&mut self, writer: &mut Writer, failure: &SqlFailure) -> Result<SqlError, SqlFailure> {
        self.end(writer);
        writer.renew(failure)
    }

    fn end(&mut self, writer: &Writer) {
        self.open = false;
        writer.run.guard.own();
        writer.run.budget.stop_by(None);
    }

    /// Whether the transaction can still be committed.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.open
    }
}

impl Run {
    fn commit_held(&self, connection: &Connection, open: bool) -> Result<(), Halt> {
        if !open {
            return Err(refuse(
                ffi::SQLITE_ABORT,
                "the transaction was rolled back; begin another one",
            ));
        }
        self.savepoints
            .check()
            .and_then(|()| self.commit(connection))
    }

    /// Copies the session's last_insert_id and rows_affected to the database's counters.
    pub(super) fn count(&self, own: Counters, counters: &mut Counters) {
        if self.set.0 {
            counters.last_insert_id = own.last_insert_id;
        }
        if self.set.1 {
            counters.rows_affected = own.rows_affected;
        }
    }
}
