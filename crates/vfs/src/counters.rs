//! Resettable versions of `last_insert_rowid()`, `changes()` and `total_changes()`.
//!
//! A request sees only its own changes, regardless of what the connection did before (safety rule
//! 38: counters). SQLite has an API to set the last rowid. `changes()` is reset by running a DELETE
//! that deletes nothing. `total_changes()` never decreases, so it is replaced by a function that
//! subtracts its value at the last reset.
//!
//! Comparing values cannot show whether a statement set `last_insert_rowid()`, because the
//! statement may set the same value again. Each statement therefore starts with a sentinel rowid,
//! and the SQL function returns the previous value until a row is inserted.
//!
//! `changes()` must really be reset, not just masked. At the end of a trigger, SQLite restores the
//! earlier value, which could predate the reset.

use rusqlite::functions::{self, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::vtab::{
    Context, CreateVTab, Filters, IndexInfo, Inserts, Module, UpdateVTab, Updates, VTab,
    VTabConfig, VTabConnection, VTabCursor, VTabKind,
};
use rusqlite::{Connection, Error, Result, ffi};
use std::borrow::Cow;
use std::ffi::{CStr, c_int};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// The name of an empty virtual table, from which
/// [`Connection::reset_counters`](crate::Connection::reset_counters) deletes to reset `changes()`.
/// The table belongs to no schema and has no other use. An authorizer must allow that DELETE.
pub const COUNTERS_TABLE: &str = "sqlrep_counters";

const ZERO_CHANGES: &str = "DELETE FROM sqlrep_counters";

/// The sentinel that SQLite's last rowid holds until the statement inserts a row.
const NO_ROWID: i64 = i64::MAX;

/// The state of the SQL counter functions.
#[derive(Clone, Default)]
pub(crate) struct Counters(Arc<Bases>);

#[derive(Default)]
struct Bases {
    /// `total_changes()` at the last reset.
    changes: AtomicU64,
    /// `last_insert_rowid()` when the statement began.
    rowid: AtomicI64,
}

impl Counters {
    /// Registers the virtual table and the functions on a new connection.
    pub(crate) fn install(&self, sqlite: &Connection) -> Result<()> {
        const MODULE: &Module<'static, EmptyTable> = &Module::update_module();
        sqlite.create_module(COUNTERS_TABLE, MODULE, None)?;
        let total: fn(&Self, &Connection) -> i64 =
            |own, sqlite| own.since_reset(sqlite).cast_signed();
        self.function(sqlite, "total_changes", total)?;
        self.function(sqlite, "last_insert_rowid", Self::last_rowid)
    }

    fn function(
        &self,
        sqlite: &Connection,
        name: &str,
        compute: fn(&Self, &Connection) -> i64,
    ) -> Result<()> {
        let own = self.clone();
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        sqlite.create_scalar_function(name, 0, flags, move |call: &mut functions::Context<'_>| {
            // SAFETY: the connection is only used to read a counter while it runs this function,
            // and the reference is not kept.
            let sqlite = unsafe { call.get_connection() }?;
            Ok(compute(&own, &sqlite))
        })
    }

    pub(crate) fn since_reset(&self, sqlite: &Connection) -> u64 {
        let base = self.0.changes.load(Ordering::Relaxed);
        sqlite
            .total_changes()
            .checked_sub(base)
            .expect("SQLite's total_changes never decreases")
    }

    /// Resets all counters to zero. If `writes` is false, only the rowid can have been set.
    pub(crate) fn reset(&self, sqlite: &Connection, writes: bool) -> Result<()> {
        set_rowid(sqlite, 0);
        if writes {
            sqlite.prepare_cached(ZERO_CHANGES)?.execute([])?;
        }
        let changes = sqlite.total_changes();
        self.0.changes.store(changes, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn begin_statement(&self, sqlite: &Connection) {
        self.0
            .rowid
            .store(self.last_rowid(sqlite), Ordering::Relaxed);
        set_rowid(sqlite, NO_ROWID);
    }

    /// Returns the rowid that the current statement set, if any.
    pub(crate) fn inserted(sqlite: &Connection) -> Option<i64> {
        Some(sqlite.last_insert_rowid()).filter(|rowid| *rowid != NO_ROWID)
    }

    pub(crate) fn last_rowid(&self, sqlite: &Connection) -> i64 {
        Self::inserted(sqlite).unwrap_or_else(|| self.0.rowid.load(Ordering::Relaxed))
    }
}

fn set_rowid(sqlite: &Connection, rowid: i64) {
    // SAFETY: the handle is only used for the call below, while `sqlite` is borrowed.
    let handle = unsafe { sqlite.handle() };
    // SAFETY: `handle` is an open connection that no other thread uses: `sqlite` isn't shared.
    unsafe { ffi::sqlite3_set_last_insert_rowid(handle, rowid) };
}

/// The virtual table, which is always empty.
#[repr(C)]
struct EmptyTable {
    base: ffi::sqlite3_vtab,
}

// SAFETY: the struct is `repr(C)` and starts with SQLite's base struct, as the trait requires.
unsafe impl VTab<'_> for EmptyTable {
    type Aux = ();
    type Cursor = EmptyCursor;

    fn connect(
        db: &mut VTabConnection,
        _aux: Option<&()>,
        _module: &[u8],
        _database: &[u8],
        _table: &[u8],
        _arguments: &[&[u8]],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        db.config(VTabConfig::DirectOnly)?;
        let base = ffi::sqlite3_vtab::default();
        Ok((Cow::Borrowed(c"CREATE TABLE x(y)"), Self { base }))
    }

    fn best_index(&self, info: &mut IndexInfo) -> Result<bool> {
        info.set_estimated_cost(1.0);
        Ok(true)
    }

    fn open(&mut self) -> Result<EmptyCursor> {
        let base = ffi::sqlite3_vtab_cursor::default();
        Ok(EmptyCursor { base })
    }
}

impl CreateVTab<'_> for EmptyTable {
    const KIND: VTabKind = VTabKind::EponymousOnly;
}

impl UpdateVTab<'_> for EmptyTable {
    fn delete(&mut self, _row: ValueRef<'_>) -> Result<()> {
        Err(always_empty())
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
struct EmptyCursor {
    base: ffi::sqlite3_vtab_cursor,
}

// SAFETY: the struct is `repr(C)` and starts with SQLite's base struct, as the trait requires.
unsafe impl VTabCursor for EmptyCursor {
    fn filter(&mut self, _number: c_int, _text: Option<&str>, _args: &Filters<'_>) -> Result<()> {
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        Ok(())
    }

    fn eof(&self) -> bool {
        true
    }

    fn column(&self, _context: &mut Context, _column: c_int) -> Result<()> {
        Ok(())
    }

    fn rowid(&self) -> Result<i64> {
        Ok(0)
    }
}
