//! `PRAGMA foreign_keys` and `PRAGMA defer_foreign_keys`. Both apply to the rest of their request
//! or session. The next request starts with the cluster's setting.
//!
//! SQLite ignores `PRAGMA foreign_keys` inside a transaction, because its count of violations would
//! become wrong. The server does apply the pragma if it precedes all other statements of the
//! transaction, since no violations have been counted at that point.

use super::{StatementCall, WriterState};
use crate::classify_error::Halt;
use crate::outline::{self, ListContext};
use crate::pragma::PragmaAction;
use crate::{Outcome, Request, Rules, SqlFailure};
use rusqlite::config::DbConfig;
use sqlrep_vfs::Connection;
use std::borrow::Cow;

/// The foreign key state of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct ForeignKeys {
    enforced: bool,
    /// Whether checks are deferred. The next COMMIT or ROLLBACK ends the deferral.
    deferred: bool,
    /// Whether a statement other than a pragma has run in this request or session.
    used: bool,
}

impl ForeignKeys {
    pub(super) const fn enforced(enforced: bool) -> Self {
        Self {
            enforced,
            deferred: false,
            used: false,
        }
    }
}

impl WriterState {
    /// Checks the statement list and returns the request to run, which is transactional if BEGIN
    /// and COMMIT enclose it. Rejects a request with a pragma that cannot take effect.
    pub(super) fn check_outline<'r>(&self, request: &'r Request) -> Result<Cow<'r, Request>, Halt> {
        if self.rules < Rules::V2 || request.replay.is_some() {
            return Ok(Cow::Borrowed(request));
        }
        let enclosed = outline::is_enclosed(&request.statements);
        let enforces = self.settings.foreign_keys;
        let context = ListContext {
            transaction: request.transaction || enclosed,
            enclosed,
            is_used: false,
            foreign_keys: enforces,
            cluster: Some(enforces),
        };
        let act = |name: &str, value: &str| self.guard.authorize_pragma(name, value);
        outline::check(&request.statements, context, act)?;
        if !enclosed {
            return Ok(Cow::Borrowed(request));
        }
        self.guard.enclose();
        let mut request = request.clone();
        request.transaction = true;
        Ok(Cow::Owned(request))
    }

    /// Rejects a session's statements if they contain a pragma that cannot take effect.
    pub(super) fn check_call(&self, request: &Request) -> Result<(), Halt> {
        let context = ListContext {
            transaction: true,
            enclosed: false,
            is_used: self.keys.used,
            foreign_keys: self.keys.enforced,
            cluster: None,
        };
        let act = |name: &str, value: &str| self.guard.authorize_pragma(name, value);
        outline::check(&request.statements, context, act)
    }

    /// Executes a statement that the server handles itself. Returns `None` if SQLite must run it.
    pub(super) fn execute_in_server(
        &mut self,
        call: &StatementCall<'_, '_>,
    ) -> Result<Option<Outcome>, Halt> {
        let connection = call.connection;
        match call.facts.action {
            Some(PragmaAction::Ignore(_)) => {}
            Some(PragmaAction::ForeignKeys(on)) => {
                self.enforce(connection, on, call.request.transaction)?;
            }
            Some(PragmaAction::DeferForeignKeys(on)) => self
                .defer(connection, on)
                .map_err(|error| self.local_failure(connection, error))?,
            Some(PragmaAction::Run | PragmaAction::RunLocal | PragmaAction::DataVersion) => {
                return Ok(None);
            }
            None => {
                self.keys.used = true;
                return Ok(None);
            }
        }
        Ok(Some(super::written(*call.counters)))
    }

    /// Sets foreign key enforcement. As in SQLite, this has no effect once a transaction has run a
    /// statement. A request that relies on such a pragma has already been rejected.
    fn enforce(
        &mut self,
        connection: &Connection,
        on: bool,
        transaction: bool,
    ) -> Result<(), SqlFailure> {
        if on == self.keys.enforced || (transaction && self.keys.used) {
            return Ok(());
        }
        self.set_enforced(connection, on)
            .map_err(|error| self.local_failure(connection, error))
    }

    fn set_enforced(&mut self, connection: &Connection, on: bool) -> rusqlite::Result<()> {
        let config = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        connection.sqlite().set_db_config(config, on)?;
        self.keys.enforced = on;
        // Cached statements were compiled with the previous setting.
        self.clear_cache(connection);
        Ok(())
    }

    /// Bypasses the statement cache, because the pragma takes effect when it is compiled.
    fn defer(&mut self, connection: &Connection, on: bool) -> rusqlite::Result<()> {
        self.guard.enter_internal();
        let sql = format!("PRAGMA defer_foreign_keys={on}");
        connection.sqlite().execute_batch(&sql)?;
        self.keys.deferred = on;
        Ok(())
    }

    /// Restores the cluster's foreign key setting. No transaction may be open.
    pub(super) fn restore(&mut self, connection: &Connection) -> Result<(), SqlFailure> {
        self.keys.used = false;
        let enforced = self.settings.foreign_keys;
        let mut restored = Ok(());
        if self.keys.deferred {
            restored = self.defer(connection, false);
        }
        if restored.is_ok() && self.keys.enforced != enforced {
            restored = self.set_enforced(connection, enforced);
        }
        restored.map_err(|error| self.local_failure(connection, error))
    }
}
