//! Replays a session's transaction at its position in the log (safety rule 41: sessions).
//!
//! Invariant: whether the transaction commits depends only on the database and the request, so
//! every node reaches the same decision. A transaction that does not commit has no effect.

use super::{Counters, Marked, Run};
use crate::step::Room;
use crate::verdict::Halt;
use crate::{Digest, Outcome, Replay, Reply, Request, Scene, SqlError, SqlFailure, Statement};
use sqlrep_vfs::Connection;

/// The result of one SQL text in a session.
pub(super) struct Text {
    /// `None` if the text contained no statement.
    pub(super) outcome: Option<Outcome>,
    pub(super) marked: Marked,
}

impl Text {
    /// Returns the result of a text that hit an internal error.
    pub(super) fn failed(error: SqlError) -> Self {
        let marked = Marked {
            touched: true,
            lasting: true,
            ruled: true,
            described: false,
        };
        Self {
            outcome: Some(Outcome::Failed(error)),
            marked,
        }
    }

    /// Returns the outcome that a replay must reproduce.
    pub(super) fn shown(&self) -> Option<&Outcome> {
        self.outcome.as_ref().filter(|_| !self.marked.described)
    }
}

impl Run {
    /// Replays a session's statements. An empty reply means that they produced the same results and
    /// were committed.
    pub(super) fn replay(
        &mut self,
        connection: &Connection,
        request: &Request,
        replay: &Replay,
        counters: &mut Counters,
    ) -> Result<Reply, SqlFailure> {
        self.open(connection)?;
        let mut own = Counters::default();
        let same = self.same_again(connection, request, replay, &mut own)?;
        // The rows of a replay are discarded, so they do not count toward the entry's reply limit.
        self.room.bytes = self.room_given;
        if same && self.ended_well(connection)? {
            self.count(own, counters);
            return Ok(Reply::default());
        }
        self.roll_back(connection)
            .map_err(|error| self.local(connection, error))?;
        // The rollback may have reverted the schema that cached statements were compiled for.
        self.forget(connection);
        Ok(Reply::conflict())
    }

    /// Begins the transaction of a session.
    pub(super) fn open(&self, connection: &Connection) -> Result<(), SqlFailure> {
        self.own(connection, "BEGIN IMMEDIATE")
            .map_err(|error| self.local(connection, error))
    }

    fn same_again(
        &mut self,
        connection: &Connection,
        request: &Request,
        replay: &Replay,
        counters: &mut Counters,
    ) -> Result<bool, SqlFailure> {
        if replay.scenes.len() != request.statements.len() {
            return Ok(false);
        }
        let mut digest = Digest::default();
        for (statement, scene) in request.statements.iter().zip(&replay.scenes) {
            self.room = self.whole_room();
            let scene = Scene::from(*scene);
            let text = self.session_text(connection, request, statement, scene, counters)?;
            // A text that the server rejected is never recorded, so a rejection here is a conflict.
            if text.marked.ruled || connection.sqlite().is_autocommit() {
                return Ok(false);
            }
            digest.add(text.shown());
        }
        Ok(digest.finish() == replay.digest)
    }

    /// Returns the full allowance for the result rows of one SQL text.
    pub(super) fn whole_room(&self) -> Room {
        Room {
            rows: u64::MAX,
            bytes: self.reply_limit().0,
            shared: None,
        }
    }

    /// Runs one SQL text in a session's open transaction. An SQL error becomes the text's outcome,
    /// and this function does not roll back.
    pub(super) fn session_text(
        &mut self,
        connection: &Connection,
        request: &Request,
        statement: &Statement,
        scene: Scene,
        counters: &mut Counters,
    ) -> Result<Text, SqlFailure> {
        connection.set_time(Some(scene.now));
        connection.set_random(Some(scene.seed));
        self.marked = Marked::default();
        let ran = self.text(connection, statement, request, counters, &mut None);
        self.guard.own();
        let outcome = match ran {
            Ok(outcome) => outcome,
            Err(halt) => Some(crate::failed(halt)?),
        };
        let marked = self.marked;
        Ok(Text { outcome, marked })
    }

    fn ended_well(&mut self, connection: &Connection) -> Result<bool, SqlFailure> {
        let ended = self
            .savepoints
            .check()
            .and_then(|()| self.commit(connection));
        match ended {
            Ok(()) => Ok(true),
            Err(Halt::Refused(_)) => Ok(false),
            Err(Halt::Failed(failure)) => Err(failure),
        }
    }
}
