//! The pragmas that need preparation on a replicated database.
//!
//! SQLite runs a pragma itself wherever possible, so that the result describes its real state. If
//! the extension provides a result, SQLite uses that result as the name of the column too.
//!
//! `locking_mode=EXCLUSIVE` still applies to the other files of a connection that has attached a
//! mount. Before SQLite 3.39, the program must set it with `PRAGMA main.locking_mode`.

use std::cell::Cell;

use crate::application::ApplicationConnection;
use crate::header::DEFAULT_PAGE_SIZE;
use crate::wal_mode::StoredMode;

/// SQLite selects the first of these modes that starts with the pragma's value.
const JOURNAL_MODES: [&str; 6] = ["delete", "persist", "off", "truncate", "memory", "wal"];

/// What happens to a pragma.
pub(crate) enum Action {
    Run,
    /// SQLite runs the pragma with an empty value, which changes no setting.
    RunWithEmptyValue,
    Return(String),
    Fail(&'static str),
}

/// The properties of a mount that pragmas depend on.
pub(crate) struct Mount {
    /// The cluster's page size, unless the node has never been reached.
    pub page_size: Option<u32>,
    pub is_read_only: bool,
    pub mode: StoredMode,
}

/// One connection's state for its pragmas.
#[derive(Default)]
pub(crate) struct Pragmas {
    /// Whether the running statement is the extension's own.
    is_nested: Cell<bool>,
    is_entering_wal: Cell<bool>,
    /// Whether a read-only connection has requested WAL mode, which it can't enter.
    has_requested_wal: Cell<bool>,
    has_locked: Cell<bool>,
    /// Whether the connection's exclusive mode is off until SQLite unlocks the mount.
    is_exclusive_suspended: Cell<bool>,
}

impl Pragmas {
    /// Returns whether the running transaction only enters WAL mode, and returns no data.
    pub(crate) fn is_entering_wal(&self) -> bool {
        self.is_entering_wal.get()
    }

    /// Ensures that SQLite will release the lock that it is taking on an attached mount. SQLite
    /// applies `PRAGMA locking_mode=EXCLUSIVE` to all files, but tells only the main file.
    pub(crate) fn before_lock(&self, host: &dyn ApplicationConnection) -> Result<(), i32> {
        let is_attaching = !self.has_locked.replace(true);
        if self.is_nested.get() || host.execute("PRAGMA locking_mode").as_deref() != Ok("exclusive")
        {
            return Ok(());
        }
        host.warn(NOT_EXCLUSIVE);
        // SQLite rejects a pragma that names a database while it reads a schema, as ATTACH does.
        let schema = (!is_attaching && host.knows_schema()).then(|| host.quoted_schema());
        let leave = |schema| host.execute(&format!("PRAGMA {schema}.locking_mode = NORMAL"));
        self.is_nested.set(true);
        let left = schema.flatten().map(leave);
        self.is_nested.set(false);
        if !matches!(left, Some(Ok(_))) {
            // The other files keep their locks, unless they take part in this transaction.
            host.execute("PRAGMA locking_mode = NORMAL")?;
            self.is_exclusive_suspended.set(true);
        }
        Ok(())
    }

    /// Restores the mode that [`before_lock`](Self::before_lock) has suspended.
    pub(crate) fn on_unlock(&self, host: &dyn ApplicationConnection) {
        if self.is_exclusive_suspended.take()
            && host.execute("PRAGMA locking_mode = EXCLUSIVE").is_err()
        {
            host.warn("failed to return the connection's other files to exclusive locking mode");
        }
    }

    /// Prepares a pragma, whose name and value are in lowercase. An error is SQLite's result code.
    pub(crate) fn prepare(
        &self,
        host: &dyn ApplicationConnection,
        mount: &Mount,
        name: &str,
        value: Option<&str>,
    ) -> Result<Action, i32> {
        if self.is_nested.replace(true) {
            return Ok(Action::Run);
        }
        let action = match (name, value) {
            ("journal_mode", _) => self.prepare_journal_mode(host, mount, value),
            ("locking_mode", Some("exclusive")) => leave_exclusive_mode(host).map(|()| {
                host.warn(NOT_EXCLUSIVE);
                Action::RunWithEmptyValue
            }),
            ("locking_mode", _) => leave_exclusive_mode(host).map(|()| Action::Run),
            // See `checkpoint`.
            ("table_list", None) if host.is_checkpointing() => Ok(Action::Return(String::new())),
            ("page_size", Some(value)) => Ok(prepare_page_size(host, mount, value)),
            ("auto_vacuum", Some(mode @ ("1" | "2" | "full" | "incremental"))) => {
                prepare_auto_vacuum(host, mount, mode).map(|()| Action::Run)
            }
            _ => Ok(Action::Run),
        };
        self.is_nested.set(false);
        action
    }

    /// Puts the connection into WAL mode if the mount is in that mode or the pragma requests it.
    fn prepare_journal_mode(
        &self,
        host: &dyn ApplicationConnection,
        mount: &Mount,
        value: Option<&str>,
    ) -> Result<Action, i32> {
        let requested = value.and_then(|value| {
            JOURNAL_MODES
                .into_iter()
                .find(|mode| mode.starts_with(value))
        });
        let requests_wal = requested == Some("wal");
        let leaves_wal = requested.is_some() && !requests_wal;
        let was_wal = mount.mode.is_wal();
        if mount.is_read_only {
            // An application that sets the mode on each connection must work on a read-only mount.
            if requested.is_some() {
                self.has_requested_wal.set(requests_wal);
            }
            let is_wal = self.has_requested_wal.get() || (was_wal && !leaves_wal);
            return Ok(match is_wal {
                true => Action::Return("wal".into()),
                false => Action::Run,
            });
        }
        let Some(schema) = host.quoted_schema().filter(|_| was_wal || requests_wal) else {
            return Ok(Action::Run);
        };
        let actual = host.execute(&format!("PRAGMA {schema}.journal_mode"))?;
        if actual == "wal" {
            mount.mode.set(true);
        } else if host.is_idle() {
            leave_exclusive_mode(host)?;
            self.is_entering_wal.set(true);
            let entered = host.execute(&format!("PRAGMA {schema}.journal_mode = WAL"));
            self.is_entering_wal.set(false);
            // An authorizer or a commit hook can reject the statement, but a query must succeed.
            if entered.is_err() && requested.is_none() && actual != "off" {
                return Ok(Action::Return("wal".into()));
            }
            entered?;
        } else if was_wal && actual != "off" {
            // SQLite can't enter the mode now, but every journal gives the same guarantees.
            return Ok(match leaves_wal {
                true => Action::Fail("cannot change out of wal mode from within a transaction"),
                false => Action::Return("wal".into()),
            });
        }
        Ok(Action::Run)
    }
}

const NOT_EXCLUSIVE: &str = "locking_mode stays NORMAL, because one program must not lock the \
                             cluster; other connections can still read and write";

/// Ends the exclusive mode that an attached mount has inherited from its connection. In that mode,
/// SQLite would keep reading one state forever.
fn leave_exclusive_mode(host: &dyn ApplicationConnection) -> Result<(), i32> {
    if let Some(schema) = host.quoted_schema().filter(|schema| schema != "\"main\"")
        && host.execute(&format!("PRAGMA {schema}.locking_mode"))? == "exclusive"
    {
        host.warn(NOT_EXCLUSIVE);
        // SQLite releases its lock only at the end of the next read.
        host.execute(&format!(
            "PRAGMA {schema}.locking_mode = NORMAL; PRAGMA {schema}.schema_version"
        ))?;
    }
    Ok(())
}

/// SQLite would remember another size, and every later VACUUM would fail.
fn prepare_page_size(host: &dyn ApplicationConnection, mount: &Mount, requested: &str) -> Action {
    match mount.page_size {
        Some(actual) if requested.parse() != Ok(actual) => {
            host.warn(&format!(
                "PRAGMA page_size has no effect, because the cluster's pages have {actual} bytes"
            ));
            Action::RunWithEmptyValue
        }
        _ => Action::Run,
    }
}

/// Once SQLite has been given a page size, only VACUUM enables `auto_vacuum`, even if the database
/// is empty.
fn prepare_auto_vacuum(
    host: &dyn ApplicationConnection,
    mount: &Mount,
    mode: &str,
) -> Result<(), i32> {
    if mount
        .page_size
        .is_some_and(|size| size != DEFAULT_PAGE_SIZE)
        && let Some(schema) = host.quoted_schema()
        && host.execute(&format!("PRAGMA {schema}.page_count"))? == "0"
    {
        if host.is_idle() {
            host.execute(&format!(
                "PRAGMA {schema}.auto_vacuum = {mode}; VACUUM {schema}"
            ))?;
        } else {
            host.warn("PRAGMA auto_vacuum in a transaction takes effect only after VACUUM");
        }
    }
    Ok(())
}
