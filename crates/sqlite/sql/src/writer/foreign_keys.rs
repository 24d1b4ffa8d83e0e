//! `PRAGMA foreign_keys` and `PRAGMA defer_foreign_keys`. Both apply to the rest of their request
//! or session. The next request starts with the cluster's setting.
//!
//! SQLite ignores `PRAGMA foreign_keys` inside a transaction, because its count of violations would
//! become wrong. The server does apply the pragma if it precedes all other statements of the
//! transaction, since no violations have been counted at that point. The module `ignored_pragma`
//! handles the other case.
//!
//! Changing the setting discards all compiled statements. Since [`Rules::V6`], SQLite's setting
//! therefore changes only when a statement needs the other value, and not between two requests that
//! both override the cluster's setting.

use super::ignored_pragma::IgnoredPragmas;
use super::{StatementCall, WriterState};
use crate::classify_error::Halt;
use crate::outline::{self, ListContext};
use crate::pragma::{PragmaAction, Setting};
use crate::{Outcome, Request, Rules, Shape, SqlFailure, Statement};
use rusqlite::config::DbConfig;
use sqlrep_vfs::Connection;
use std::borrow::Cow;

/// The foreign key state of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct ForeignKeys {
    /// The setting of the running request or session.
    enforced: bool,
    /// The setting of the SQLite connection.
    configured: bool,
    pub(super) ignored: IgnoredPragmas,
    /// Whether checks are deferred. The next COMMIT or ROLLBACK ends the deferral.
    deferred: bool,
    /// Whether a statement other than a pragma has run in this request or session.
    used: bool,
}

impl ForeignKeys {
    pub(super) fn enforced(enforced: bool) -> Self {
        Self {
            enforced,
            configured: enforced,
            ignored: IgnoredPragmas::default(),
            deferred: false,
            used: false,
        }
    }

    /// Whether the running request or session enforces foreign keys.
    pub(super) const fn is_enforced(self) -> bool {
        self.enforced
    }

    /// Whether SQLite's setting must change before the next statement is compiled.
    pub(super) const fn is_pending(self) -> bool {
        self.enforced != self.configured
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
            rules: self.rules,
            has_connection: self.carried_by(request).is_some(),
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
    pub(super) fn check_call(&self, statements: &[Statement]) -> Result<(), Halt> {
        let context = ListContext {
            rules: self.rules,
            has_connection: false,
            transaction: true,
            enclosed: false,
            is_used: self.keys.used,
            foreign_keys: self.keys.enforced,
            cluster: None,
        };
        let act = |name: &str, value: &str| self.guard.authorize_pragma(name, value);
        outline::check(statements, context, act)
    }

    /// Executes a statement that the server handles itself. Returns `None` if SQLite must run it.
    pub(super) fn execute_in_server(
        &mut self,
        call: &StatementCall<'_, '_>,
    ) -> Result<Option<Outcome>, Halt> {
        let connection = call.connection;
        match call.facts.action {
            Some(PragmaAction::Ignore(_)) => {}
            Some(PragmaAction::ForeignKeys(on)) => self.enforce(on, call.request.transaction),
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

    /// Executes `sql` without compiling it if it is a [`Setting`]. Returns whether it was one.
    pub(super) fn apply_setting(&mut self, sql: &str, request: &Request) -> bool {
        let Some(setting) = Setting::parse(sql).filter(|_| request.shape != Shape::Query) else {
            return false;
        };
        match setting {
            Setting::ForeignKeys(on) => self.enforce(on, request.transaction),
            Setting::IgnoredForeignKeys(on) => self.ignore(on),
            // Under earlier rules the pragma returns a node-local value, and a session's digest
            // must be the same under both.
            Setting::BusyTimeout => self.flags.irreproducible = true,
        }
        true
    }

    /// Sets foreign key enforcement. As in SQLite, this has no effect once a transaction has run a
    /// statement.
    fn enforce(&mut self, on: bool, transaction: bool) {
        if transaction && self.keys.used {
            self.ignore(on);
        } else {
            self.keys.enforced = on;
        }
    }

    fn ignore(&mut self, on: bool) {
        if self.rules >= Rules::V6 && self.keys.enforced {
            self.keys.ignored.add(on, self.keys.used);
        }
    }

    /// Gives SQLite the setting of the running request or session.
    pub(super) fn apply_enforcement(&mut self, connection: &Connection) -> Result<(), SqlFailure> {
        self.configure_enforcement(connection, self.keys.enforced)
    }

    /// Changes SQLite's setting until the next call of `apply_enforcement`. No cached statement may
    /// be in use.
    pub(super) fn configure_enforcement(
        &mut self,
        connection: &Connection,
        on: bool,
    ) -> Result<(), SqlFailure> {
        if on == self.keys.configured {
            return Ok(());
        }
        let config = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        let set = connection.sqlite().set_db_config(config, on);
        set.map_err(|error| self.local_failure(connection, error))?;
        self.keys.configured = on;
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

    /// Restores the cluster's foreign key setting. No violation may be outstanding.
    pub(super) fn restore(&mut self, connection: &Connection) -> Result<(), SqlFailure> {
        (self.keys.used, self.keys.ignored) = (false, IgnoredPragmas::default());
        self.keys.enforced = self.settings.foreign_keys;
        self.drops.clear();
        if self.keys.deferred {
            let reset = self.defer(connection, false);
            reset.map_err(|error| self.local_failure(connection, error))?;
        }
        match self.rules >= Rules::V6 {
            true => Ok(()),
            false => self.apply_enforcement(connection),
        }
    }
}
