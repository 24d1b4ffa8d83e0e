//! Tests, once in each process, the behavior of SQLite on which the gate relies.
//!
//! SQLite documents none of the following, so a trial on a database in memory must confirm it:
//!
//! - With a period of 1, the progress handler is called before a statement does anything, and again
//!   just before each step returns, even with an error. It can still interrupt that step.
//! - A reset within that last call removes the statement's own error message.
//! - Two fields that no function returns are at the offsets that the trial finds: a connection's
//!   progress handler, and a statement's result code. The extension only ever reads them.

use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::ptr;

use super::api::Api;
use super::types::{self, Db, Pointer, ProgressHandler, SetProgressHandler};
use crate::steps::{Kind, Step};

/// `SQLITE_OPEN_READWRITE`, `SQLITE_OPEN_CREATE` and `SQLITE_OPEN_PRIVATECACHE`.
const OPEN_FLAGS: c_int = types::OPEN_READWRITE | types::OPEN_CREATE | 0x4_0000;

/// The part of a statement's structure that is searched. Every version has a larger structure.
const STATEMENT_BYTES: usize = 96;

const SCHEMA: &CStr = c"PRAGMA foreign_keys = ON;
    CREATE TABLE t (a PRIMARY KEY, b NOT NULL);
    CREATE TABLE child (a REFERENCES t DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO t VALUES (1, 1)";

/// Two statements that fail, with their extended result codes.
const FAILURES: [(&CStr, c_int); 2] = [
    (c"INSERT INTO t VALUES (1, 1)", 0x613),
    (c"INSERT INTO t VALUES (2, NULL)", 0x513),
];

/// What runs before each trial, its statement, and what the handler must see it return.
const TRIALS: [(&CStr, &CStr, Kind, Step); 7] = [
    (c"", FAILURES[0].0, Kind::Write, Step::Failed),
    (c"", c"SELECT a FROM t", Kind::Read, Step::Row),
    (
        c"",
        c"DELETE FROM t WHERE a = 9",
        Kind::Write,
        Step::Done(0),
    ),
    (
        c"",
        c"UPDATE t SET b = 2 RETURNING a",
        Kind::Write,
        Step::Row,
    ),
    (c"BEGIN", c"UPDATE t SET b = 3", Kind::Write, Step::Done(1)),
    (
        c"INSERT INTO child VALUES (9)",
        c"COMMIT",
        Kind::Control,
        Step::Failed,
    ),
    (c"", c"ROLLBACK", Kind::Control, Step::Done(1)),
];

/// A SQLite that has passed the trial.
#[derive(Clone, Copy)]
pub(super) struct Probed {
    pub api: &'static Api,
    pub set_handler: SetProgressHandler,
    handler_offset: usize,
    code_offset: usize,
}

impl Probed {
    /// Returns the address of a connection's progress handler, or 0.
    ///
    /// # Safety
    ///
    /// `db` must be an open connection of this SQLite, whose mutex this thread holds.
    pub(super) unsafe fn handler(&self, db: *mut Db) -> usize {
        // SAFETY: Guaranteed by the caller.
        unsafe { field(db, self.handler_offset) }
    }

    /// Returns the result code that a statement has so far.
    ///
    /// # Safety
    ///
    /// `statement` must be a started statement of this SQLite, whose mutex this thread holds.
    pub(super) unsafe fn code(&self, statement: Pointer) -> c_int {
        // SAFETY: Guaranteed by the caller.
        unsafe { field(statement, self.code_offset) }
    }

    /// # Safety
    ///
    /// As for [`code`](Self::code). The statement must belong to `db`.
    pub(super) unsafe fn step(&self, db: *mut Db, statement: Pointer, kind: Kind) -> Step {
        let api = self.api;
        // SAFETY: Guaranteed by the caller.
        let code = unsafe { self.code(statement) };
        // SAFETY: As above.
        let is_running = unsafe { (api.stmt_busy)(statement) } != 0;
        // SAFETY: As above.
        let is_explicit = || unsafe { (api.get_autocommit)(db) } == 0;
        match (code, is_running) {
            // SAFETY: As above.
            (types::OK, false) => Step::Done(unsafe { (api.changes)(db) }.unsigned_abs()),
            // SAFETY: As above.
            (types::OK, true) if unsafe { (api.data_count)(statement) } != 0 => Step::Row,
            (types::OK, true) => Step::Running,
            // These two errors leave the statement running.
            (types::BUSY, _) | (_, false) => Step::Failed,
            (types::CONSTRAINT_FOREIGNKEY, _) if kind == Kind::Control && is_explicit() => {
                Step::Failed
            }
            _ => Step::Failing,
        }
    }

    /// Removes the message of a statement whose [`step`](Self::step) is about to return.
    ///
    /// # Safety
    ///
    /// As for [`code`](Self::code). The caller must be the handler, and must interrupt the step.
    pub(super) unsafe fn discard_error(&self, statement: Pointer) {
        // SAFETY: Guaranteed by the caller.
        if !matches!(unsafe { self.code(statement) }, types::OK | types::BUSY) {
            // SAFETY: SQLite executes no further instruction. The result is the discarded error.
            unsafe { (self.api.reset)(statement) };
        }
    }
}

/// # Safety
///
/// `structure` must have an aligned `T` at this offset.
unsafe fn field<T>(structure: Pointer, offset: usize) -> T {
    // SAFETY: Guaranteed by the caller.
    unsafe {
        structure
            .wrapping_byte_add(offset)
            .cast::<T>()
            .read_volatile()
    }
}

/// Returns the offsets at which the first `bytes` of `structure` have `value`.
///
/// # Safety
///
/// `structure` must be an allocation of at least this size.
unsafe fn find<T: PartialEq>(structure: Pointer, bytes: usize, value: &T) -> Vec<usize> {
    let offsets = (0..bytes / size_of::<T>()).map(|index| index * size_of::<T>());
    // SAFETY: Guaranteed by the caller.
    Vec::from_iter(offsets.filter(|offset| unsafe { field::<T>(structure, *offset) } == *value))
}

/// The trial's connection.
struct Database {
    api: &'static Api,
    db: *mut Db,
}

/// What the handler observes of one statement.
struct Trial {
    probed: Probed,
    db: *mut Db,
    statement: Pointer,
    kind: Kind,
    has_run: Cell<bool>,
    returns: Cell<Option<Step>>,
}

unsafe extern "C" fn observe(trial: Pointer) -> c_int {
    // SAFETY: The argument is the trial, which outlives its step.
    let trial = unsafe { &*trial.cast::<Trial>() };
    // SAFETY: The statement is executing.
    let step = unsafe { trial.probed.step(trial.db, trial.statement, trial.kind) };
    if matches!(step, Step::Running | Step::Failing) {
        trial.has_run.set(true);
        return 0;
    }
    trial.returns.set(Some(step));
    // SAFETY: This handler interrupts the step.
    unsafe { trial.probed.discard_error(trial.statement) };
    1
}

impl Database {
    fn open(api: &'static Api) -> Option<Self> {
        let mut db = ptr::null_mut();
        // SAFETY: The name is a C string, and the output pointer is valid.
        let code =
            unsafe { (api.open)(c":memory:".as_ptr(), &raw mut db, OPEN_FLAGS, ptr::null()) };
        // A failed open also returns a handle, which must be closed.
        let database = Self { api, db };
        (code == types::OK).then_some(database)
    }

    fn execute(&self, sql: &CStr) -> Option<()> {
        unsafe extern "C" fn ignore(
            _: Pointer,
            _: c_int,
            _: *const types::Text,
            _: *const types::Text,
        ) -> c_int {
            types::OK
        }
        let null = ptr::null_mut();
        // SAFETY: The connection is open.
        let code = unsafe { (self.api.exec)(self.db, sql.as_ptr(), ignore, null, null) };
        (code == types::OK).then_some(())
    }

    fn with_statement<T>(&self, sql: &CStr, action: impl FnOnce(Pointer) -> T) -> Option<T> {
        let mut statement = ptr::null_mut();
        let (text, rest) = (sql.as_ptr(), ptr::null_mut());
        // SAFETY: The connection is open. The statement is null after an error.
        unsafe { (self.api.prepare)(self.db, text, -1, &raw mut statement, rest) };
        let result = (!statement.is_null()).then(|| action(statement));
        // SAFETY: The statement is null or valid. The result repeats that of its last step.
        unsafe { (self.api.finalize)(statement) };
        result
    }

    fn find_handler(&self, set_handler: SetProgressHandler) -> Option<usize> {
        // SAFETY: SQLite has allocated the connection with its own allocator.
        let bytes = usize::try_from(unsafe { (self.api.msize)(self.db) }).ok()?;
        let handler: ProgressHandler = observe;
        // SAFETY: The connection is open, and runs nothing while it has this handler.
        unsafe { set_handler(self.db, 1, Some(handler), ptr::null_mut()) };
        // SAFETY: The allocation has this size.
        let offsets = unsafe { find(self.db, bytes, &(handler as usize)) };
        // SAFETY: The connection is open.
        unsafe { set_handler(self.db, 0, None, ptr::null_mut()) };
        offsets.first().copied().filter(|_| offsets.len() == 1)
    }

    fn find_code(&self) -> Option<usize> {
        let [first, second] = FAILURES.map(|(sql, code)| {
            self.with_statement(sql, |statement| {
                // SAFETY: The statement is valid. Its error is expected.
                unsafe { (self.api.step)(statement) };
                // SAFETY: The structure is larger.
                unsafe { find(statement, STATEMENT_BYTES, &code) }
            })
        });
        let (mut offsets, second) = (first?, second?);
        offsets.retain(|offset| second.contains(offset));
        offsets.first().copied().filter(|_| offsets.len() == 1)
    }

    /// Returns what the handler has seen `statement` return, if it could replace that result.
    fn interrupt(&self, probed: Probed, statement: Pointer, kind: Kind) -> Option<Step> {
        let trial = Trial {
            probed,
            db: self.db,
            statement,
            kind,
            has_run: Cell::new(false),
            returns: Cell::new(None),
        };
        let data = (&raw const trial).cast_mut().cast();
        // SAFETY: The connection is open, and the handler is removed before the trial ends.
        unsafe { (probed.set_handler)(self.db, 1, Some(observe), data) };
        // SAFETY: The statement is valid.
        let codes = [self.api.step, self.api.reset].map(|call| unsafe { call(statement) });
        // SAFETY: The connection is open.
        unsafe { (probed.set_handler)(self.db, 0, None, ptr::null_mut()) };
        // SAFETY: The connection is open.
        let message = unsafe { (self.api.errmsg)(self.db) };
        // SAFETY: The message is a C string.
        let is_replaced = unsafe { CStr::from_ptr(message) } == c"interrupted";
        let has_passed = trial.has_run.get() && codes == [types::INTERRUPT; 2] && is_replaced;
        trial.returns.get().filter(|_| has_passed)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // SAFETY: The connection is null or open. It has no statement left, so this can't fail.
        unsafe { (self.api.close)(self.db) };
    }
}

/// Returns `None` unless this SQLite behaves as expected.
pub(super) fn probe(api: &'static Api) -> Option<Probed> {
    let set_handler = api.progress_handler?;
    if announce_to_error_log(api) {
        return None;
    }
    let database = Database::open(api)?;
    database.execute(SCHEMA)?;
    let probed = Probed {
        api,
        set_handler,
        handler_offset: database.find_handler(set_handler)?,
        code_offset: database.find_code()?,
    };
    for (before, sql, kind, expected) in TRIALS {
        database.execute(before)?;
        let step = database.with_statement(sql, |it| database.interrupt(probed, it, kind))??;
        if step != expected {
            return None;
        }
    }
    Some(probed)
}

/// Returns whether the application has an error log, and tells it so. That log would receive the
/// errors of the trial, and later those that the gate holds back.
fn announce_to_error_log(api: &Api) -> bool {
    let format = c"libsqlrep: this program has an error log, so its commits aren't chained%n";
    let mut length: c_int = 0;
    // SQLite formats a message only if there is a log, and `%n` then stores its length.
    // SAFETY: The format takes one pointer to an integer.
    unsafe { (api.log)(types::NOTICE, format.as_ptr(), &raw mut length) };
    length != 0
}
