//! Requests that share one transaction of SQLite's: to begin and to commit one costs more than to insert a row.
//!
//! ```text
//!   BEGIN ─► request, request, … ─► COMMIT ─► their replies
//!                 └ any refusal ─► ROLLBACK ─► each runs apart, as if nothing had been tried
//! ```
//!
//! Invariant 1 (safety rule 44: shared transactions): a request has the reply that it would have apart. It has its own time, seed, counters and
//! budget, and no refusal ever comes from here. Only its entry's bound on pages may be reached later: a page that several change counts once.
//! Invariant 2: which requests share is a function of their entry, the database and the cluster's settings. The bytes of a database hang on it, so
//! another choice needs new [`Rules`].
//!
//! A request that is refused runs twice, and so do those before it.

use super::{Counters, Run, Scene, Writer};
use crate::verdict::{Halt, refuse};
use crate::{Reply, Request, Rules, SqlFailure, text};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

/// Statements of one shared transaction.
const STATEMENTS_MAX: usize = 1024;

/// What became of the first of some requests.
#[derive(Debug)]
pub enum Shared {
    /// They are committed: a reply for each, and none with an error.
    Done(Vec<Reply>),
    /// Nothing is done: so many are for [`Writer::run`], one by one.
    Apart(usize),
    /// Nothing is done, and nothing may be answered; as an error of [`Writer::run`].
    Failed {
        /// The request that ran.
        place: usize,
        /// What this node failed at.
        failure: SqlFailure,
    },
}

impl Writer {
    /// Runs as many of the first `requests` in one transaction as may share one. `scene` tells that of the request at a place.
    pub fn run_shared(
        &mut self,
        requests: &[Request],
        scene: impl FnMut(usize) -> Scene,
        counters: &mut Counters,
    ) -> Shared {
        let Some(sharing) = self.sharing(requests) else {
            return Shared::Apart(requests.len().min(1));
        };
        let before = (*counters, self.run.entry_room, self.run.entry_steps);
        let mut replies = Vec::with_capacity(sharing.len());
        self.run.shares = true;
        let ran = self.caught(|run, connection| {
            let Err(halt) = run.shared(connection, sharing, scene, counters, &mut replies) else {
                return Ok(true);
            };
            crate::failed(halt)?;
            let undone = run.roll_back(connection).map(|()| false);
            undone.map_err(|error| run.local(connection, error))
        });
        self.run.shares = false;
        self.run.guard.own();
        if let Ok(true) = ran {
            return Shared::Done(replies);
        }
        (*counters, self.run.entry_room, self.run.entry_steps) = before;
        let place = replies.len().min(sharing.len() - 1);
        match ran.map(drop).or_else(|failure| self.recover(failure)) {
            Ok(()) => Shared::Apart(sharing.len()),
            Err(failure) => Shared::Failed { place, failure },
        }
    }

    /// Those of the first that may share; none if that saves no transaction.
    ///
    /// A deferred foreign key is judged at COMMIT, when a later request may have mended it. A function of the program's own may do something
    /// each time that it is called.
    fn sharing<'r>(&self, requests: &'r [Request]) -> Option<&'r [Request]> {
        let Run {
            rules, settings, ..
        } = &self.run;
        if *rules < Rules::V4 || settings.foreign_keys || !self.opening.functions.is_empty() {
            return None;
        }
        let mut statements = 0;
        let shares = |request: &&Request| {
            statements += request.statements.len();
            statements <= STATEMENTS_MAX && only_changes_rows(request)
        };
        let sharing = &requests[..requests.iter().take_while(shares).count()];
        match sharing {
            [] => None,
            [one] if one.transaction || one.statements.len() == 1 => None,
            _ => Some(sharing),
        }
    }

    /// What nobody foresaw is met again by its request apart, and is that one's answer then.
    fn recover(&mut self, failure: SqlFailure) -> Result<(), SqlFailure> {
        if self.is_unforeseen(&failure) {
            return self.renew(&failure).map(drop);
        }
        // The failure itself is what is reported.
        drop(self.run.roll_back(&self.connection));
        Err(failure)
    }
}

fn only_changes_rows(request: &Request) -> bool {
    let mut texts = request.statements.iter().map(|one| &*one.sql);
    request.replay.is_none() && texts.len() > 0 && texts.all(text::is_one_change)
}

impl Run {
    /// Up to the first refusal; the transaction may be open behind it.
    fn shared(
        &mut self,
        connection: &Connection,
        requests: &[Request],
        mut scene: impl FnMut(usize) -> Scene,
        counters: &mut Counters,
        replies: &mut Vec<Reply>,
    ) -> Result<(), Halt> {
        self.clean(connection)?;
        if self.has_virtual_tables(connection)? {
            return Err(refuse(ffi::SQLITE_ERROR, "there are virtual tables"));
        }
        self.own(connection, "BEGIN IMMEDIATE")
            .map_err(|error| self.local(connection, error))?;
        let mut again = None;
        for (place, request) in requests.iter().enumerate() {
            self.set_scene(connection, request.transaction, scene(place))?;
            crate::check_count(request, self.settings.statements_max)?;
            self.check_entry(connection)?;
            let mut outcomes = Vec::with_capacity(request.statements.len());
            for statement in &request.statements {
                outcomes.extend(self.text(connection, statement, request, counters, &mut again)?);
                // Only COMMIT would tell, behind all of them.
                if connection.has_spilled_too_much() {
                    return Err(refuse(ffi::SQLITE_FULL, "they are too large together"));
                }
            }
            self.charge_entry();
            replies.push(Reply { outcomes });
        }
        drop(again);
        self.commit(connection)
    }

    /// A full-text index writes what one request left in its memory while the next one runs, and sets that one's counters.
    fn has_virtual_tables(&mut self, connection: &Connection) -> Result<bool, SqlFailure> {
        if let Some(known) = self.virtual_tables {
            return Ok(known);
        }
        let sql = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND ifnull(rootpage, 0) = 0";
        let found = connection.sqlite().prepare(sql);
        let found = found.and_then(|mut look| look.exists([]));
        let found = found.map_err(|error| self.local(connection, error))?;
        Ok(*self.virtual_tables.insert(found))
    }
}
