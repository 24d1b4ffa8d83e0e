//! The SQLite connection that uses a replicated file.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_int};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::api::Api;
use super::progress::Progress;
use super::types::{self, Db, File, IoMethods, Pointer, Text};
use super::{file, transaction_end};
use crate::application::{ApplicationConnection, CommitOrder};
use crate::checkpoint::is_checkpoint_of_all;
use sqlrep_file_format::header;
use sqlrep_lexer::quote;

const FCNTL_FILE_POINTER: c_int = 7;
const FCNTL_JOURNAL_POINTER: c_int = 28;
const TXN_WRITE: c_int = 2;

/// The argument of `FCNTL_BUSYHANDLER`.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct BusyHandler {
    function: Option<unsafe extern "C" fn(Pointer) -> c_int>,
    argument: Pointer,
}

pub(super) struct Running<'a> {
    pub address: Pointer,
    /// The statement's text, which is empty if SQLite hasn't kept it.
    pub sql: &'a CStr,
    /// Whether the statement has returned a row, and waits for the application's next step.
    pub has_row: bool,
}

pub(super) struct Connection {
    pub api: &'static Api,
    /// SQLite's own pointer to the file's name, which identifies the file in its connection.
    name: Text,
    pub path: PathBuf,
    /// Where SQLite stores the connection that currently uses the file.
    db: Cell<*const *mut Db>,
    /// Whether a further connection has joined this one's cache, possibly on another thread.
    is_shared: AtomicBool,
    pub busy_handler: Cell<Option<BusyHandler>>,
    pub progress: Progress,
}

impl Connection {
    pub(super) fn new(api: &'static Api, name: Text, path: &Path) -> Self {
        Self {
            api,
            name,
            path: path.to_owned(),
            db: Cell::new(ptr::null()),
            is_shared: AtomicBool::new(false),
            busy_handler: Cell::new(None),
            progress: Progress::new(),
        }
    }

    /// Records where SQLite stores the connection. It says so for each one that opens the file.
    pub(super) fn attach(&self, db: *const *mut Db) {
        match self.db.get().is_null() {
            true => self.db.set(db),
            false => self.is_shared.store(true, Relaxed),
        }
    }

    pub(super) fn db(&self) -> Option<*mut Db> {
        // SAFETY: The pointer is null, or points into the b-tree that owns this file.
        unsafe { self.db.get().as_ref() }.copied()
    }

    fn schemas(&self, db: *mut Db) -> impl Iterator<Item = Text> {
        // SAFETY: The connection is open, and this thread is inside one of its calls.
        unsafe { self.api.schemas(db) }
    }

    /// Returns the statements that have been started, and have neither finished nor been reset.
    pub(super) fn running(&self, db: *mut Db) -> impl Iterator<Item = Running<'_>> {
        // SAFETY: The connection is open, and the statement is null or belongs to it.
        let next = move |statement: &Pointer| Some(unsafe { (self.api.next_stmt)(db, *statement) });
        std::iter::successors(next(&ptr::null_mut()), next)
            .take_while(|statement| !statement.is_null())
            // SAFETY: The statement is valid.
            .filter(|statement| unsafe { (self.api.stmt_busy)(*statement) } != 0)
            .map(|statement| {
                // SAFETY: As above.
                let sql = unsafe { (self.api.sql)(statement) };
                let sql = if sql.is_null() { c"".as_ptr() } else { sql };
                Running {
                    address: statement,
                    // SAFETY: The text is a C string, which lasts while its statement runs.
                    sql: unsafe { CStr::from_ptr(sql) },
                    // SAFETY: The statement is valid.
                    has_row: unsafe { (self.api.data_count)(statement) } != 0,
                }
            })
    }

    /// Returns whether the connection runs VACUUM, which attaches its output under a name of its
    /// own.
    fn is_vacuuming(&self, db: *mut Db) -> bool {
        self.schemas(db).last().is_some_and(|name| {
            // SAFETY: The name is a C string.
            let suffix = unsafe { CStr::from_ptr(name) }
                .to_bytes()
                .strip_prefix(b"vacuum_");
            suffix.is_some_and(|suffix| suffix == b"db" || suffix.len() == 16)
        })
    }

    /// Returns the name under which the connection has this file, or null if it is unknown.
    fn schema(&self, db: *mut Db) -> Text {
        let own = self.schemas(db).find(|schema| self.is_own(db, *schema));
        own.unwrap_or(ptr::null())
    }

    pub(super) fn is_attached(&self) -> bool {
        self.db()
            .is_some_and(|db| !self.is_own(db, c"main".as_ptr()))
    }

    /// Returns whether SQLite has a write transaction on this file.
    pub(super) fn is_writing(&self) -> bool {
        // SAFETY: The connection is open. A null schema selects all of its files.
        let state = |db| unsafe { (self.api.txn_state)(db, self.schema(db)) };
        self.db().is_none_or(|db| state(db) == TXN_WRITE)
    }

    /// Has SQLite send `operation`, which has no argument, to this file. Returns `None` if the
    /// file's name in the connection is unknown.
    pub(super) fn control(&self, operation: c_int) -> Option<Result<(), c_int>> {
        let db = self.db().filter(|_| self.knows_schema())?;
        // SAFETY: The connection is open, and has a database of this name.
        match unsafe { (self.api.file_control)(db, self.schema(db), operation, ptr::null_mut()) } {
            types::OK => Some(Ok(())),
            code => Some(Err(code)),
        }
    }

    fn is_own(&self, db: *mut Db, schema: Text) -> bool {
        // SAFETY: The connection is open, and has a database of this name.
        self.name == unsafe { (self.api.db_filename)(db, schema) }
    }

    /// Returns the file or the journal of a database, if it is open.
    fn file(&self, db: *mut Db, schema: Text, which: c_int) -> Option<(*mut File, &IoMethods)> {
        let mut file = ptr::null_mut::<File>();
        // SAFETY: The connection is open, and both operations store a pointer to a file.
        unsafe { (self.api.file_control)(db, schema, which, (&raw mut file).cast()) };
        // SAFETY: The pointer is null or valid.
        let methods = unsafe { file.as_ref() }?.methods;
        // SAFETY: The pointer is null if the file is closed.
        Some((file, unsafe { methods.as_ref() }?))
    }

    /// Returns the constraint that another database in the write transaction imposes.
    fn order_beside(&self, db: *mut Db, schema: Text, is_earlier: bool) -> CommitOrder {
        // SAFETY: The connection is open, and has a database of this name.
        let name = unsafe { (self.api.db_filename)(db, schema) };
        // SAFETY: The name is null or a C string.
        let is_temporary = unsafe { name.as_ref() }.is_none_or(|first| *first == 0);
        let file = self
            .file(db, schema, FCNTL_FILE_POINTER)
            .filter(|_| !is_temporary);
        let commits_in_phase_one = file.is_some_and(|(file, methods)| {
            let mut start = [0; 100];
            // SAFETY: The file is open, and the buffer has this length.
            let mut read = || unsafe { (methods.read)(file, start.as_mut_ptr(), 100, 0) };
            file::is_own(methods) || (read() == types::OK && header::is_in_wal_mode(&start))
        });
        // A file without a journal is either unchanged or has `journal_mode=OFF`.
        let lacks_journal =
            file.is_some() && self.file(db, schema, FCNTL_JOURNAL_POINTER).is_none();
        match (is_earlier, commits_in_phase_one || lacks_journal) {
            (true, true) => CommitOrder::AfterOtherFile,
            (false, false) => CommitOrder::PhaseTwo,
            _ => CommitOrder::PhaseOne,
        }
    }
}

impl ApplicationConnection for Connection {
    fn has_read(&self) -> bool {
        // SAFETY: The connection is open. A null schema selects all of its files.
        let state = |db| unsafe { (self.api.txn_state)(db, self.schema(db)) };
        self.db().is_none_or(|db| state(db) != 0)
    }

    fn is_in_explicit_transaction(&self) -> bool {
        // SAFETY: The connection is open.
        let has_begun = |db| unsafe { (self.api.get_autocommit)(db) } == 0;
        // VACUUM INTO runs a BEGIN of its own, but only reads.
        (self.db()).is_some_and(|db| has_begun(db) && !self.is_vacuuming(db))
    }

    fn is_vacuum_output(&self) -> bool {
        self.db().is_some_and(|db| {
            let last = self.schemas(db).last();
            self.is_vacuuming(db) && last.is_some_and(|schema| self.is_own(db, schema))
        })
    }

    fn call_busy_handler(&self) -> bool {
        let Some(BusyHandler {
            function: Some(function),
            argument,
        }) = self.busy_handler.get()
        else {
            return false;
        };
        // SAFETY: SQLite provides the handler for use during calls on this file.
        unsafe { function(argument) != 0 }
    }

    fn is_idle(&self) -> bool {
        // SAFETY: The connection is open. A null schema selects all of its files.
        let state = |db| unsafe { (self.api.txn_state)(db, ptr::null()) };
        !self.is_in_explicit_transaction() && self.db().is_some_and(|db| state(db) == 0)
    }

    fn is_setting_journal_mode(&self) -> bool {
        // Few other statements turn a read into a write without BEGIN.
        let is_possible = self.has_read() && !self.is_in_explicit_transaction();
        let Some(db) = self.db().filter(|_| is_possible) else {
            return false;
        };
        let mut running = self.running(db);
        // SQLite enters WAL mode only if no other statement is running.
        let (Some(only), None) = (running.next(), running.next()) else {
            return false;
        };
        let sql = only.sql.to_string_lossy().to_ascii_lowercase();
        sql.contains("pragma") && sql.contains("journal_mode")
    }

    fn is_checkpointing(&self) -> bool {
        let mut running = self.db().into_iter().flat_map(|db| self.running(db));
        running.any(|it| !it.has_row && is_checkpoint_of_all(&it.sql.to_string_lossy()))
    }

    fn running_statements(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for statement in self.db().into_iter().flat_map(|db| self.running(db)) {
            statement.sql.hash(&mut hasher);
        }
        hasher.finish()
    }

    fn watch_for_end(&self) {
        if let Some(db) = self.db() {
            // SAFETY: The connection is open.
            unsafe { transaction_end::watch(self.api, db) };
        }
    }

    fn commit_order(&self) -> CommitOrder {
        let mut order = match self.api.db_name {
            Some(_) => CommitOrder::PhaseTwo,
            None => CommitOrder::Unknown,
        };
        let Some(db) = self.db() else { return order };
        let mut is_earlier = true;
        for schema in self.schemas(db) {
            // SAFETY: The connection is open.
            let state = unsafe { (self.api.txn_state)(db, schema) };
            if self.is_own(db, schema) {
                is_earlier = false;
            } else if state == TXN_WRITE {
                order = order.max(self.order_beside(db, schema, is_earlier));
            }
        }
        order
    }

    fn has_only_main(&self) -> bool {
        // The second name is always `temp`, unless SQLite is too old to list any.
        let is_alone = |db| self.schemas(db).count() == 2;
        // SAFETY: The connection is open. The name is null until SQLite opens that database.
        let lacks_temp = |db| unsafe { (self.api.db_filename)(db, c"temp".as_ptr()) }.is_null();
        !self.is_shared.load(Relaxed) && self.db().is_some_and(|db| is_alone(db) && lacks_temp(db))
    }

    fn knows_schema(&self) -> bool {
        self.db().is_some_and(|db| !self.schema(db).is_null())
    }

    fn quoted_schema(&self) -> Option<String> {
        let name = self.schema(self.db()?);
        let name = if name.is_null() {
            let path = self.path.to_str()?.replace('\'', "''");
            let query = format!("SELECT name FROM pragma_database_list WHERE file = '{path}'");
            self.execute(&query).ok().filter(|name| !name.is_empty())?
        } else {
            // SAFETY: The name is a C string.
            unsafe { CStr::from_ptr(name) }.to_str().ok()?.to_owned()
        };
        Some(quote(&name))
    }

    fn execute(&self, sql: &str) -> Result<String, i32> {
        unsafe extern "C" fn store(
            result: Pointer,
            _: c_int,
            row: *const Text,
            _: *const Text,
        ) -> c_int {
            // SAFETY: The row is null or has at least one column.
            if let Some(value) = unsafe { row.as_ref() }.filter(|value| !value.is_null()) {
                // SAFETY: The value is a C string.
                let value = unsafe { CStr::from_ptr(*value) }.to_string_lossy();
                // SAFETY: The pointer is that of the enclosing function's result.
                unsafe { *result.cast::<String>() = value.into_owned() };
            }
            types::OK
        }
        let (db, sql) = self.db().zip(CString::new(sql).ok()).ok_or(types::ERROR)?;
        let mut result = String::new();
        let output = (&raw mut result).cast();
        // SAFETY: The connection is open. SQLite can run statements while it prepares another one,
        // as it does to read the schema.
        match unsafe { (self.api.exec)(db, sql.as_ptr(), store, output, ptr::null_mut()) } {
            types::OK => Ok(result),
            code => Err(code),
        }
    }

    fn warn(&self, message: &str) {
        self.api.log_warning(&self.path, message);
    }
}
