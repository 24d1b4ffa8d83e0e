//! The `sqlite_dbpage` virtual table (<https://sqlite.org/dbpage.html>), which exposes the pages of
//! a reader's database as rows.
//!
//! The bundled SQLite lacks this table. This implementation differs from SQLite's in two ways. It
//! is read-only regardless of the connection's settings. A write connection cannot read it, because
//! that connection's latest pages are in SQLite's cache.

use crate::random::integer_of;
use rusqlite::types::ValueRef;
use rusqlite::vtab::{
    Context, CreateVTab, Filters, IndexConstraintOp, IndexFlags, IndexInfo, Inserts, Module,
    UpdateVTab, Updates, VTab, VTabConfig, VTabConnection, VTabCursor, VTabKind,
};
use rusqlite::{Connection, Error, Result, ffi};
use sqlrep_file_format::page::lock_page;
use std::borrow::Cow;
use std::ffi::{CStr, c_int, c_void};
use std::ptr;

const TABLE: &str = "sqlite_dbpage";

const PGNO: c_int = 0;
const DATA: c_int = 1;
const SCHEMA: c_int = 2;

/// Flags of a query plan: the schema is constrained, or the page number is constrained.
const BY_SCHEMA: c_int = 2;
const BY_PGNO: c_int = 1;

/// Registers the table on a new connection.
pub(crate) fn install(sqlite: &Connection, page_bytes: u32, writes: bool) -> Result<()> {
    const MODULE: &Module<Pages> = &Module::update_module();
    let aux = Aux { page_bytes, writes };
    sqlite.create_module(TABLE, MODULE, Some(aux))
}

#[derive(Clone, Copy)]
struct Aux {
    page_bytes: u32,
    writes: bool,
}

#[repr(C)]
struct Pages {
    base: ffi::sqlite3_vtab,
    /// The connection that owns this table.
    sqlite: *mut ffi::sqlite3,
    aux: Aux,
}

// SAFETY: the pointers belong to the table's connection, which one thread uses at a time.
unsafe impl Send for Pages {}

// SAFETY: the struct is `repr(C)` and starts with SQLite's base struct, as the trait requires.
unsafe impl VTab for Pages {
    type Aux = Aux;
    type Cursor<'a> = Cursor;

    fn connect(
        db: &mut VTabConnection,
        aux: Option<&Aux>,
        _module: &str,
        _database: &str,
        _table: &str,
        _arguments: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        db.config(VTabConfig::DirectOnly)?;
        // This makes SQLite hold its shared lock, and thus one version, while the table is read.
        db.config(VTabConfig::UsesAllSchemas)?;
        // SAFETY: the table does not outlive its connection.
        let sqlite = unsafe { db.handle() };
        let table = Self {
            base: ffi::sqlite3_vtab::default(),
            sqlite,
            aux: *aux.expect("the module is registered with auxiliary data"),
        };
        let columns = c"CREATE TABLE x(pgno INTEGER PRIMARY KEY, data BLOB, schema HIDDEN)";
        Ok((Cow::Borrowed(columns), table))
    }

    fn best_index(&self, info: &mut IndexInfo) -> Result<bool> {
        let mut plan = 0;
        for (constraint, mut usage) in info.constraints_and_usages() {
            if constraint.column() == SCHEMA && is_equal(&constraint.operator()) {
                if !constraint.is_usable() {
                    return Ok(false);
                }
                usage.set_argv_index(1);
                usage.set_omit(true);
                plan = BY_SCHEMA;
                break;
            }
        }
        for (constraint, mut usage) in info.constraints_and_usages() {
            let by_pgno = constraint.column() <= PGNO && is_equal(&constraint.operator());
            if by_pgno && constraint.is_usable() {
                usage.set_argv_index(if plan == 0 { 1 } else { 2 });
                usage.set_omit(true);
                plan |= BY_PGNO;
                break;
            }
        }
        info.set_idx_num(plan);
        if plan & BY_PGNO == 0 {
            info.set_estimated_cost(1.0e6);
        } else {
            info.set_estimated_cost(1.0);
            info.set_estimated_rows(1);
            info.set_idx_flags(IndexFlags::SQLITE_INDEX_SCAN_UNIQUE);
        }
        let first = info.order_bys().next();
        let sorted = first.is_some_and(|by| by.column() <= PGNO && !by.is_order_by_desc());
        if sorted {
            info.set_order_by_consumed(true);
        }
        Ok(true)
    }

    fn open(&self) -> Result<Cursor> {
        Ok(Cursor {
            base: ffi::sqlite3_vtab_cursor::default(),
            sqlite: self.sqlite,
            aux: self.aux,
            pgno: 1,
            last: 0,
        })
    }
}

fn is_equal(operator: &IndexConstraintOp) -> bool {
    *operator == IndexConstraintOp::SQLITE_INDEX_CONSTRAINT_EQ
}

impl CreateVTab for Pages {
    const KIND: VTabKind = VTabKind::EponymousOnly;
}

/// Writes fail with the same error as SQLite's own table on a defensive connection.
impl UpdateVTab for Pages {
    fn delete(&mut self, _row: ValueRef<'_>) -> Result<()> {
        Err(read_only())
    }

    fn insert(&mut self, _values: &Inserts<'_>) -> Result<i64> {
        Err(read_only())
    }

    fn update(&mut self, _values: &Updates<'_>) -> Result<()> {
        Err(read_only())
    }
}

fn read_only() -> Error {
    Error::ModuleError("read-only".to_owned())
}

/// A cursor over the pages from `pgno` to `last`.
#[repr(C)]
struct Cursor {
    base: ffi::sqlite3_vtab_cursor,
    sqlite: *mut ffi::sqlite3,
    aux: Aux,
    pgno: i64,
    last: i64,
}

impl Cursor {
    fn page_bytes(&self) -> i64 {
        i64::from(self.aux.page_bytes)
    }

    /// Returns the open main file and its methods.
    fn file(&self) -> Result<(*mut ffi::sqlite3_file, &ffi::sqlite3_io_methods)> {
        let mut file = ptr::null_mut::<ffi::sqlite3_file>();
        let out = (&raw mut file).cast::<c_void>();
        // SAFETY: the connection is open, because it is running a statement that uses this cursor.
        // `out` is valid for writing a pointer.
        let code = unsafe {
            ffi::sqlite3_file_control(
                self.sqlite,
                c"main".as_ptr(),
                ffi::SQLITE_FCNTL_FILE_POINTER,
                out,
            )
        };
        check(code)?;
        // SAFETY: SQLite's file object lives as long as its connection.
        let methods = unsafe { (*file).pMethods };
        // SAFETY: the main file stays open as long as the connection, and its methods are a static
        // of this crate.
        let methods = unsafe { methods.as_ref() }.ok_or_else(|| to_error(ffi::SQLITE_IOERR))?;
        Ok((file, methods))
    }

    fn count(&self) -> Result<i64> {
        let (file, methods) = self.file()?;
        let size = methods
            .xFileSize
            .expect("the main file implements all version 1 methods");
        let mut bytes = 0;
        // SAFETY: `file` is open, and `bytes` is valid for writes.
        check(unsafe { size(file, &raw mut bytes) })?;
        Ok(bytes / self.page_bytes())
    }

    fn page(&self) -> Result<Vec<u8>> {
        let mut page =
            vec![0; usize::try_from(self.page_bytes()).expect("a page is at most 64 KiB")];
        if self.pgno == i64::from(lock_page(self.aux.page_bytes)) {
            return Ok(page);
        }
        let (file, methods) = self.file()?;
        let read = methods
            .xRead
            .expect("the main file implements all version 1 methods");
        let bytes = c_int::try_from(page.len()).expect("a page is at most 64 KiB");
        let offset = (self.pgno - 1) * self.page_bytes();
        // SAFETY: `file` is open, and `page` is `bytes` bytes long.
        check(unsafe { read(file, page.as_mut_ptr().cast::<c_void>(), bytes, offset) })?;
        Ok(page)
    }
}

fn to_error(code: c_int) -> Error {
    Error::SqliteFailure(ffi::Error::new(code), None)
}

fn check(code: c_int) -> Result<()> {
    match code {
        ffi::SQLITE_OK => Ok(()),
        code => Err(to_error(code)),
    }
}

// SAFETY: the struct is `repr(C)` and starts with SQLite's base struct, as the trait requires.
unsafe impl VTabCursor for Cursor {
    fn filter(&mut self, plan: c_int, _text: Option<&CStr>, arguments: &Filters<'_>) -> Result<()> {
        (self.pgno, self.last) = (1, 0);
        if self.aux.writes {
            let text = "sqlite_dbpage can only be read on a connection that doesn't write";
            return Err(Error::ModuleError(text.to_owned()));
        }
        let mut arguments = arguments.iter();
        if plan & BY_SCHEMA != 0 {
            let schema = arguments.next().and_then(|schema| schema.as_str().ok());
            // The TEMP database of a read-only connection has no pages.
            if !schema.is_some_and(|schema| schema.eq_ignore_ascii_case("main")) {
                return Ok(());
            }
        }
        let count = self.count()?;
        if plan & BY_PGNO == 0 {
            self.last = count;
        } else {
            let requested = arguments.next().map_or(0, integer_of);
            if (1..=count).contains(&requested) {
                (self.pgno, self.last) = (requested, requested);
            }
        }
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        self.pgno += 1;
        Ok(())
    }

    fn eof(&self) -> bool {
        self.pgno > self.last
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        match column {
            PGNO => context.set_result(self.pgno),
            DATA => context.set_result(self.page()?),
            _ => context.set_result("main"),
        }
    }

    fn rowid(&self) -> Result<i64> {
        Ok(self.pgno)
    }
}
