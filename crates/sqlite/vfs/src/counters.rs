//! Settable versions of `last_insert_rowid()`, `changes()` and `total_changes()`.
//!
//! A request starts with zeros or with the values of its client, regardless of what the connection
//! did before (safety rule 38: counters). SQLite has an API to set the last rowid. `changes()` is
//! set by deleting that many rows from a virtual table. `total_changes()` never decreases, so it is
//! replaced by a function that adds an offset.
//!
//! Comparing values cannot show whether a statement set `last_insert_rowid()`, because the
//! statement may set the same value again. Each statement therefore starts with a sentinel rowid,
//! and the SQL function returns the previous value until a row is inserted.
//!
//! `changes()` must really be set, not just masked. Each statement of a trigger sets the value, and
//! SQLite restores the earlier value at the end of the trigger. Only a value that is unknown or too
//! large to set cheaply is represented by a sentinel.

use rusqlite::functions::{self, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::vtab::{
    Context, CreateVTab, Filters, IndexInfo, Inserts, Module, UpdateVTab, Updates, VTab,
    VTabConfig, VTabConnection, VTabCursor, VTabKind,
};
use rusqlite::{Connection, Error, Result, ffi};
use sqlrep_env::Lock;
use std::borrow::Cow;
use std::ffi::{CStr, c_int};
use std::sync::{Arc, MutexGuard};

/// The name of a virtual table, from which
/// [`Connection::set_counters`](crate::Connection::set_counters) deletes to set `changes()`. The
/// table belongs to no schema and has no other use. An authorizer must allow that DELETE.
pub const COUNTERS_TABLE: &str = "sqlrep_counters";

const SET_CHANGES: &str = "DELETE FROM sqlrep_counters";

/// The sentinel that SQLite's last rowid holds until the statement inserts a row.
const NO_ROWID: i64 = i64::MAX;

/// The sentinel for a value of `changes()` that is unknown or larger than this number.
const MANY_CHANGES: u64 = 4099;

/// The values of SQLite's counter functions, which are zero by default. `None` means that the value
/// is unknown, and makes the function fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionCounters {
    /// The value of `last_insert_rowid()`.
    pub last_insert_rowid: Option<i64>,
    /// The value of `changes()`.
    pub changes: Option<i64>,
    /// The value of `total_changes()`.
    pub total_changes: Option<i64>,
}

impl ConnectionCounters {
    /// The counters after a write whose result was lost.
    pub const UNKNOWN: Self = Self {
        last_insert_rowid: None,
        changes: None,
        total_changes: None,
    };
}

impl Default for ConnectionCounters {
    fn default() -> Self {
        Self {
            last_insert_rowid: Some(0),
            changes: Some(0),
            total_changes: Some(0),
        }
    }
}

/// The state of the SQL counter functions.
#[derive(Clone, Default)]
pub(crate) struct Counters(Arc<Lock<Bases>>);

#[derive(Default)]
struct Bases {
    /// The values when they were last set. The rowid is updated at the start of each statement.
    given: ConnectionCounters,
    /// SQLite's `total_changes()` when the values were last set.
    total: u64,
    /// The value of SQLite's `changes()` that represents `given.changes`.
    sentinel: Option<u64>,
    /// Number of rows in the virtual table.
    rows: u64,
}

impl Bases {
    fn last_rowid(&self, sqlite: &Connection) -> Option<i64> {
        Counters::inserted(sqlite).or(self.given.last_insert_rowid)
    }

    fn since_reset(&self, sqlite: &Connection) -> u64 {
        let since = sqlite.total_changes().checked_sub(self.total);
        since.expect("SQLite's total_changes never decreases")
    }
}

impl Counters {
    /// Registers the virtual table and the functions on a new connection.
    pub(crate) fn install(&self, sqlite: &Connection) -> Result<()> {
        const MODULE: &Module<CountingTable> = &Module::update_module();
        sqlite.create_module(COUNTERS_TABLE, MODULE, Some(self.clone()))?;
        self.function(sqlite, "changes", |all| all.changes)?;
        self.function(sqlite, "total_changes", |all| all.total_changes)?;
        self.function(sqlite, "last_insert_rowid", |all| all.last_insert_rowid)
    }

    fn function(
        &self,
        sqlite: &Connection,
        name: &'static str,
        select: fn(ConnectionCounters) -> Option<i64>,
    ) -> Result<()> {
        let own = self.clone();
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        sqlite.create_scalar_function(name, 0, flags, move |call: &mut functions::Context<'_>| {
            // SAFETY: the connection is only used to read a counter while it runs this function,
            // and the reference is not kept.
            let sqlite = unsafe { call.get_connection() }?;
            select(own.get(&sqlite)).ok_or_else(|| {
                // A write can return this text, so it is replicated state and must not change.
                let text = format!(
                    "{name}() is unknown on this connection: the result of an earlier write was \
                     lost, or a node runs an earlier release"
                );
                Error::UserFunctionError(text.into())
            })
        })
    }

    fn bases(&self) -> MutexGuard<'_, Bases> {
        self.0.lock()
    }

    pub(crate) fn get(&self, sqlite: &Connection) -> ConnectionCounters {
        let bases = self.bases();
        let (changes, since) = (sqlite.changes(), bases.since_reset(sqlite));
        let total = bases.given.total_changes;
        ConnectionCounters {
            last_insert_rowid: bases.last_rowid(sqlite),
            changes: match bases.sentinel == Some(changes) {
                true => bases.given.changes,
                false => Some(changes.cast_signed()),
            },
            total_changes: total.map(|total| total.wrapping_add_unsigned(since)),
        }
    }

    pub(crate) fn since_reset(&self, sqlite: &Connection) -> u64 {
        self.bases().since_reset(sqlite)
    }

    /// Resets all counters to zero. If `writes` is false, SQLite's own counters never change.
    pub(crate) fn reset(&self, sqlite: &Connection, writes: bool) -> Result<()> {
        self.assign(sqlite, ConnectionCounters::default(), writes.then_some(0))
    }

    /// Sets all counters, without running a statement if `changes()` already has its value.
    pub(crate) fn set(
        &self,
        sqlite: &Connection,
        given: ConnectionCounters,
        writes: bool,
    ) -> Result<()> {
        let changes = given.changes.map_or(u64::MAX, i64::cast_unsigned);
        let differs = writes && sqlite.changes() != changes;
        self.assign(sqlite, given, differs.then_some(changes.min(MANY_CHANGES)))
    }

    fn assign(
        &self,
        sqlite: &Connection,
        given: ConnectionCounters,
        rows_to_delete: Option<u64>,
    ) -> Result<()> {
        set_rowid(sqlite, NO_ROWID);
        if let Some(rows) = rows_to_delete {
            self.bases().rows = rows;
            sqlite.prepare_cached(SET_CHANGES)?.execute([])?;
        }
        *self.bases() = Bases {
            given,
            total: sqlite.total_changes(),
            sentinel: Some(sqlite.changes()),
            rows: 0,
        };
        Ok(())
    }

    pub(crate) fn begin_statement(&self, sqlite: &Connection) {
        let mut bases = self.bases();
        bases.given.last_insert_rowid = bases.last_rowid(sqlite);
        set_rowid(sqlite, NO_ROWID);
    }

    pub(crate) fn end_change(&self) {
        self.bases().sentinel = None;
    }

    /// Returns the rowid that the current statement set, if any.
    pub(crate) fn inserted(sqlite: &Connection) -> Option<i64> {
        Some(sqlite.last_insert_rowid()).filter(|rowid| *rowid != NO_ROWID)
    }
}

fn set_rowid(sqlite: &Connection, rowid: i64) {
    // SAFETY: the handle is only used for the call below, while `sqlite` is borrowed.
    let handle = unsafe { sqlite.handle() };
    // SAFETY: `handle` is an open connection that no other thread uses: `sqlite` isn't shared.
    unsafe { ffi::sqlite3_set_last_insert_rowid(handle, rowid) };
}

/// The virtual table, which has rows only while `changes()` is being set.
#[repr(C)]
struct CountingTable {
    base: ffi::sqlite3_vtab,
    counters: Counters,
}

// SAFETY: the pointers belong to the table's connection, which one thread uses at a time.
unsafe impl Send for CountingTable {}

// SAFETY: the struct is `repr(C)` and starts with SQLite's base struct, as the trait requires.
unsafe impl VTab for CountingTable {
    type Aux = Counters;
    type Cursor<'a> = CountingCursor;

    fn connect(
        db: &mut VTabConnection,
        counters: Option<&Counters>,
        _module: &str,
        _database: &str,
        _table: &str,
        _arguments: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        db.config(VTabConfig::DirectOnly)?;
        let base = ffi::sqlite3_vtab::default();
        let counters = counters.expect("the module has counters").clone();
        Ok((Cow::Borrowed(c"CREATE TABLE x(y)"), Self { base, counters }))
    }

    fn best_index(&self, info: &mut IndexInfo) -> Result<bool> {
        info.set_estimated_cost(1.0);
        Ok(true)
    }

    fn open(&self) -> Result<CountingCursor> {
        let base = ffi::sqlite3_vtab_cursor::default();
        let rows_left = self.counters.bases().rows;
        Ok(CountingCursor { base, rows_left })
    }
}

impl CreateVTab for CountingTable {
    const KIND: VTabKind = VTabKind::EponymousOnly;
}

impl UpdateVTab for CountingTable {
    fn delete(&mut self, _row: ValueRef<'_>) -> Result<()> {
        Ok(())
    }

    fn insert(&mut self, _values: &Inserts<'_>) -> Result<i64> {
        Err(always_empty())
    }

    fn update(&mut self, _values: &Updates<'_>) -> Result<()> {
        Err(always_empty())
    }
}

fn always_empty() -> Error {
    Error::ModuleError(format!("{COUNTERS_TABLE} is always empty"))
}

#[repr(C)]
struct CountingCursor {
    base: ffi::sqlite3_vtab_cursor,
    rows_left: u64,
}

// SAFETY: the struct is `repr(C)` and starts with SQLite's base struct, as the trait requires.
unsafe impl VTabCursor for CountingCursor {
    fn filter(&mut self, _number: c_int, _text: Option<&CStr>, _args: &Filters<'_>) -> Result<()> {
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        self.rows_left -= 1;
        Ok(())
    }

    fn eof(&self) -> bool {
        self.rows_left == 0
    }

    fn column(&self, _context: &mut Context, _column: c_int) -> Result<()> {
        Ok(())
    }

    fn rowid(&self) -> Result<i64> {
        Ok(self.rows_left.cast_signed())
    }
}
