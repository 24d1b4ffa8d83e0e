//! What nobody foresaw while a request ran: a panic, or an error of SQLite's that is no answer, without trouble of the disk.
//!
//! An entry runs on every node, and again after each restart. If such a thing ended the node, the same entry would end the
//! next one, and every restart. So running is total: it becomes an answer, nothing of the statement is done, and what it may have
//! left behind in the connection is closed with it.
//!
//! It doesn't do: finding out whether other nodes fared alike. Who replicates has to compare ([`Writer::take_unforeseen`]).

use super::{Run, Writer};
use crate::caught::caught;
use crate::{SqlError, SqlFailure};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

impl Writer {
    /// What nobody foresaw since the last call. This node can't know whether it would happen elsewhere: what it holds may differ
    /// from what others hold.
    #[must_use]
    pub fn take_unforeseen(&mut self) -> Option<String> {
        self.unforeseen.take()
    }

    /// Runs `act`; a panic is a failure like others.
    pub(super) fn caught<T>(
        &mut self,
        act: impl FnOnce(&mut Run, &Connection) -> Result<T, SqlFailure>,
    ) -> Result<T, SqlFailure> {
        let Self {
            connection, run, ..
        } = self;
        // What a panic leaves half done is dropped by `renew`.
        connection.meter().count(|| caught(|| act(run, connection)))
    }

    /// Whether it is neither the disk's doing, nor that of somebody who ended what runs.
    pub(super) fn is_unforeseen(&self, failure: &SqlFailure) -> bool {
        match failure {
            SqlFailure::Sqlite { code, .. } => {
                code & 0xff != ffi::SQLITE_INTERRUPT && !self.run.budget.is_stopped()
            }
            SqlFailure::Panicked { .. } => true,
            _ => false,
        }
    }

    /// Puts a new connection in the place of the one that failed; the bounds of the entry go on. What the client is told is the same
    /// wherever it happens.
    pub(super) fn renew(&mut self, failure: &SqlFailure) -> Result<SqlError, SqlFailure> {
        let (connection, run) = self.opening.open()?;
        let closed = std::mem::replace(&mut self.connection, connection);
        let former = std::mem::replace(&mut self.run, run);
        self.published
            .set(closed.take_published().or(self.published.get()));
        let pages = closed.take_pages_committed();
        self.run.memory_bytes_max = former.memory_bytes_max;
        self.keep_to(former.rules);
        self.run.effect = former.effect;
        self.run.entry_room = former.entry_room;
        self.run.entry_steps = former.entry_steps;
        self.run.entry_pages = former.entry_pages.saturating_sub(pages);
        self.unforeseen = Some(failure.to_string());
        Ok(SqlError {
            code: ffi::SQLITE_INTERNAL,
            message: "the server failed inside while it ran this statement; nothing of it was done. The server's log tells \
                      more; please report it"
                .to_owned(),
        })
    }
}
