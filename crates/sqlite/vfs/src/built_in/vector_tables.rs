//! The `vec0` and `vec_each` modules. Each method delegates to sqlite-vec's method, and guards
//! against these properties of sqlite-vec:
//!
//! | sqlite-vec | guard |
//! | --- | --- |
//! | crashes if certain allocations fail | a method may exceed the memory limit, and then fails |
//! | rounds the distances of a search as the C compiler chooses | no search in replicated writes |
//! | leaves part of a row after a failed INSERT | the failure is reported to the connection |
//! | leaves a BLOB open after a failed write, which blocks every COMMIT | the BLOB is closed |
//! | frees its state even if DROP TABLE fails | the table is no longer called |
//! | loses its shadow tables in ALTER TABLE RENAME | the statement is rejected |
//! | may rank a row without a distance first | the search gets a constraint on the distance |
//! | misreads some filters, and leaves others to SQLite | a search has its own plan |
//! | takes NULL or any text for an integer key | the lookup returns no rows |
//! | ignores an UPDATE of an integer key | the statement is rejected |
//!
//! All `x_` functions require the arguments that <https://sqlite.org/vtab.html> specifies.

use super::library;
use super::vector_arguments::{Argument, Failure, OwnedArgument, array, sqlite_string};
use super::vector_input::{Kind, Schema, check_finite, check_vector, parse_columns};
use super::vector_plan::{Term, parse_terms, plan_search};
use super::vector_program::{KeyEquality, check_searches};
use super::vector_search::{Library, Neighbor, SEARCH_PLAN, Search};
use crate::meter::with_overdraft;
use rusqlite::ffi::{self, sqlite3_module, sqlite3_value, sqlite3_vtab, sqlite3_vtab_cursor};
use rusqlite::{Connection, Error};
use sqlrep_lexer::quote;
use std::cell::{Cell, RefCell, UnsafeCell};
use std::collections::VecDeque;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The plan of a lookup by key, which is the only argument.
const LOOKUP_PLAN: &CStr = c"2!___";

/// The arguments of `xUpdate` that precede the columns: the old key and the new rowid.
const KEY_ARGUMENTS: usize = 2;

// SAFETY: the fields are an integer and optional function pointers, for which zero is valid.
const NO_METHODS: sqlite3_module = unsafe { std::mem::zeroed() };

const READ_METHODS: sqlite3_module = sqlite3_module {
    xConnect: Some(x_construct::<false>),
    xBestIndex: Some(x_best_index),
    xDisconnect: Some(x_disconnect),
    xOpen: Some(x_open),
    xClose: Some(x_close),
    xFilter: Some(x_filter),
    xNext: Some(x_next),
    xEof: Some(x_eof),
    xColumn: Some(x_column),
    xRowid: Some(x_rowid),
    ..NO_METHODS
};

static VEC_EACH: sqlite3_module = READ_METHODS;

static VEC0: sqlite3_module = sqlite3_module {
    iVersion: 3,
    xCreate: Some(x_construct::<true>),
    xDestroy: Some(x_destroy),
    xUpdate: Some(x_update),
    xBegin: Some(x_begin),
    xSync: Some(x_sync),
    xRename: Some(x_rename),
    xShadowName: Some(x_shadow_name),
    ..READ_METHODS
};

/// The user data of a module that is registered on a connection.
#[derive(Clone)]
struct Registered {
    methods: &'static sqlite3_module,
    deterministic: bool,
    stores_nan: bool,
    partial_write: Arc<AtomicBool>,
}

#[repr(C)]
struct Table {
    /// SQLite changes this while a search runs a query on the same table.
    base: UnsafeCell<sqlite3_vtab>,
    /// sqlite-vec's table.
    inner: *mut sqlite3_vtab,
    connection: *mut ffi::sqlite3,
    module: Registered,
    schema: Schema,
    /// Whether `xUpdate` is running. A foreign key on a shadow table could call it again.
    updating: Cell<bool>,
    /// Whether a failed DROP TABLE has freed the state of `inner`.
    unusable: Cell<bool>,
}

#[repr(C)]
struct Cursor {
    base: sqlite3_vtab_cursor,
    /// sqlite-vec's cursor.
    inner: *mut sqlite3_vtab_cursor,
    /// The plan whose statement has passed its check. A join searches once for each row.
    checked: RefCell<Option<(String, KeyEquality)>>,
    /// The remaining rows of a search that ran as a query. `inner` has looked up the first.
    found: RefCell<VecDeque<Neighbor>>,
}

/// A cursor during one of its methods.
struct Active<'a> {
    table: &'a Table,
    cursor: &'a Cursor,
}

pub(super) fn install(
    sqlite: &Connection,
    deterministic: bool,
    stores_nan: bool,
    partial_write: &Arc<AtomicBool>,
) -> rusqlite::Result<()> {
    let library = library::modules()?;
    // SAFETY: the handle is only used below, while `sqlite` is borrowed.
    let handle = unsafe { sqlite.handle() };
    for (name, guarded, methods) in [
        (c"vec0", &VEC0, library.vec0),
        (c"vec_each", &VEC_EACH, library.vec_each),
    ] {
        let partial_write = partial_write.clone();
        let data = Box::into_raw(Box::new(Registered {
            methods,
            deterministic,
            stores_nan,
            partial_write,
        }));
        // SAFETY: the connection is open and the module is static. SQLite calls `x_unregister`
        // exactly once, even if registration fails.
        let code = unsafe {
            let (name, data) = (name.as_ptr(), data.cast());
            ffi::sqlite3_create_module_v2(handle, name, guarded, data, Some(x_unregister))
        };
        if code != ffi::SQLITE_OK {
            return Err(Error::SqliteFailure(ffi::Error::new(code), None));
        }
    }
    Ok(())
}

unsafe extern "C" fn x_unregister(data: *mut c_void) {
    // SAFETY: the pointer came from `Box::into_raw`, and SQLite no longer uses it.
    drop(unsafe { Box::from_raw(data.cast::<Registered>()) });
}

/// Runs `act`, which calls sqlite-vec. No allocation fails, but the call does if it has exceeded a
/// memory limit.
fn guarded(act: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    match with_overdraft(|| library::in_c_locale(act)) {
        (_, true) => Err(Failure::Library(ffi::SQLITE_NOMEM)),
        (result, false) => result,
    }
}

/// Converts the code that one of sqlite-vec's methods returned, or `None` if it has no such method.
fn checked(call: impl FnOnce() -> Option<c_int>) -> Result<(), Failure> {
    match call().unwrap_or(ffi::SQLITE_MISUSE) {
        ffi::SQLITE_OK => Ok(()),
        // sqlite-vec uses this code internally for a missing row.
        ffi::SQLITE_EMPTY => Err(Failure::Library(ffi::SQLITE_ERROR)),
        code => Err(Failure::Library(code)),
    }
}

/// Runs `act` on the table, and passes its failure to SQLite.
///
/// # Safety
///
/// `table` was returned by [`x_construct`], and is still connected.
unsafe fn with_table(
    table: *mut sqlite3_vtab,
    act: impl FnOnce(&Table) -> Result<(), Failure>,
) -> c_int {
    // SAFETY: the caller guarantees it.
    let own = unsafe { &*table.cast::<Table>() };
    let result = match own.unusable.get() {
        true => Err(Failure::Rejected(
            "the vec0 table is unusable, because DROP TABLE has failed on it".to_owned(),
        )),
        false => guarded(|| act(own)),
    };
    let Err(failure) = result else {
        return ffi::SQLITE_OK;
    };
    let inner = own.inner;
    let (code, message) = match failure {
        // SAFETY: no method of sqlite-vec's table is running.
        Failure::Library(code) => (code, unsafe { std::mem::take(&mut (*inner).zErrMsg) }),
        Failure::Rejected(message) => (ffi::SQLITE_ERROR, sqlite_string(message)),
    };
    // SAFETY: nothing else is using the message.
    let previous = unsafe { std::mem::replace(&mut (*own.base.get()).zErrMsg, message) };
    // SAFETY: the message is null or was allocated by SQLite.
    unsafe { ffi::sqlite3_free(previous.cast()) };
    code
}

/// Like [`with_table`], for a cursor.
///
/// # Safety
///
/// `cursor` was returned by [`x_open`], and is still open.
unsafe fn with_cursor(
    cursor: *mut sqlite3_vtab_cursor,
    act: impl FnOnce(Active<'_>) -> Result<(), Failure>,
) -> c_int {
    // SAFETY: the caller guarantees it.
    let cursor = unsafe { &*cursor.cast::<Cursor>() };
    // SAFETY: a table stays connected while it has a cursor.
    unsafe { with_table(cursor.base.pVtab, |table| act(Active { table, cursor })) }
}

impl Table {
    /// Calls a method of sqlite-vec's table.
    fn call(&self, call: impl FnOnce(&sqlite3_module) -> Option<c_int>) -> Result<(), Failure> {
        self.clear_message();
        checked(|| call(self.module.methods))
    }

    /// Frees the message of sqlite-vec's table, which even a successful method may leave.
    fn clear_message(&self) {
        // SAFETY: the table is connected, and none of its methods is using the message.
        let message = unsafe { std::mem::take(&mut (*self.inner).zErrMsg) };
        // SAFETY: the message is null or was allocated by SQLite.
        unsafe { ffi::sqlite3_free(message.cast()) };
    }

    fn total_changes(&self) -> i64 {
        // SAFETY: the connection outlives its tables.
        unsafe { ffi::sqlite3_total_changes64(self.connection) }
    }

    /// Returns a handle for the guards' own queries.
    fn sqlite(&self) -> rusqlite::Result<Connection> {
        // SAFETY: the connection outlives its tables, and this handle doesn't close it.
        unsafe { Connection::from_handle(self.connection) }
    }

    /// Closes the BLOBs that are open for writing. Each is a statement without SQL text.
    fn close_blobs(&self) {
        let mut previous = ptr::null_mut();
        loop {
            // SAFETY: the connection is open, and `previous` is null or one of its statements.
            let statement = unsafe { ffi::sqlite3_next_stmt(self.connection, previous) };
            if statement.is_null() {
                return;
            }
            // SAFETY: SQLite has just returned the statement.
            let has_text = !unsafe { ffi::sqlite3_sql(statement) }.is_null();
            // SAFETY: as above.
            if has_text || unsafe { ffi::sqlite3_stmt_readonly(statement) } != 0 {
                previous = statement;
            } else {
                // SAFETY: only sqlite-vec writes to open BLOBs, and it has lost this handle.
                unsafe { ffi::sqlite3_finalize(statement) };
            }
        }
    }
}

impl Library for Active<'_> {
    fn filter(&self, number: c_int, plan: &CStr, arguments: &[Argument]) -> Result<(), Failure> {
        let count = c_int::try_from(arguments.len()).unwrap_or(c_int::MAX);
        let values = arguments.as_ptr().cast_mut().cast();
        let inner = self.cursor.inner;
        self.table.call(|methods| {
            // SAFETY: the cursor is open. The plan describes the arguments, which are only read.
            Some(unsafe { methods.xFilter?(inner, number, plan.as_ptr(), count, values) })
        })
    }

    fn message(&self) -> Option<CString> {
        // SAFETY: the table is connected, and none of its methods is running.
        let message = unsafe { (*self.table.inner).zErrMsg };
        // SAFETY: a message is NUL-terminated.
        (!message.is_null()).then(|| unsafe { CStr::from_ptr(message) }.to_owned())
    }
}

impl Active<'_> {
    fn find_nothing(&self) {
        // sqlite-vec empties the cursor before it rejects an empty plan.
        drop(self.filter(0, c"", &[]));
    }

    /// Runs the search on the column `number` that `plan` describes.
    fn search(
        &self,
        number: c_int,
        plan: &str,
        terms: Vec<Term>,
        arguments: &[Argument],
    ) -> Result<(), Failure> {
        let sqlite = self.table.sqlite()?;
        let equality = match self.cursor.checked.take() {
            Some((checked, equality)) if checked == plan => equality,
            _ => check_searches(&sqlite, plan)?,
        };
        self.cursor.checked.replace(Some((plan.into(), equality)));
        let table = &self.table.schema;
        let column = table.columns.get(number);
        let (Some((column_name, Kind::Vector(column))), [vector, k, operands @ ..]) =
            (column.map(|it| (&it.name, it.kind)), arguments)
        else {
            return Err(Failure::Library(ffi::SQLITE_MISUSE));
        };
        vector.check(check_vector)?;
        let mut search = Search {
            sqlite: &sqlite,
            table,
            column_name,
            column,
            vector: *vector,
            k: k.integer(),
            conditions: Vec::new(),
        };
        for (term, operand) in terms.into_iter().zip(operands) {
            if term != Term::KEY_EQUALS || equality == KeyEquality::Filter {
                search.add(term, *operand)?;
            }
        }
        let Some(found) = search.run(self)? else {
            return Ok(());
        };
        self.cursor.found.replace(found.into());
        self.look_up_found()
    }

    /// Moves sqlite-vec's cursor to the first of the found rows that still exists.
    fn look_up_found(&self) -> Result<(), Failure> {
        let mut found = self.cursor.found.borrow_mut();
        while let Some(first) = found.front() {
            let key = OwnedArgument::new(&self.table.sqlite()?, &first.key)?;
            self.filter(0, LOOKUP_PLAN, &[key.argument()])?;
            let eof = self.table.module.methods.xEof;
            // SAFETY: the cursor is open.
            if eof.is_some_and(|eof| unsafe { eof(self.cursor.inner) } == 0) {
                return Ok(());
            }
            found.pop_front();
        }
        self.find_nothing();
        Ok(())
    }
}

unsafe extern "C" fn x_construct<const CREATE: bool>(
    connection: *mut ffi::sqlite3,
    data: *mut c_void,
    count: c_int,
    values: *const *const c_char,
    table: *mut *mut sqlite3_vtab,
    message: *mut *mut c_char,
) -> c_int {
    // SAFETY: this is the pointer that `install` passed to SQLite.
    let module = unsafe { &*data.cast::<Registered>() }.clone();
    // SAFETY: SQLite passes `count` strings.
    let arguments = unsafe { array(values, count) }.iter();
    // SAFETY: the strings are NUL-terminated.
    let arguments = arguments.map(|one| unsafe { CStr::from_ptr(*one) }.to_string_lossy().into());
    let arguments: Vec<String> = arguments.collect();
    let [_module, database, name, definitions @ ..] = &arguments[..] else {
        return ffi::SQLITE_MISUSE;
    };
    let columns = match parse_columns(definitions) {
        Ok(columns) => columns,
        Err(reason) => {
            // SAFETY: `message` is valid for a write.
            unsafe { message.write(sqlite_string(reason)) };
            return ffi::SQLITE_ERROR;
        }
    };
    let construct = match CREATE {
        true => module.methods.xCreate,
        false => module.methods.xConnect,
    };
    let mut inner = ptr::null_mut();
    // If the memory limit is exceeded, the statement fails later, and the table stays connected.
    let (code, _) = with_overdraft(|| {
        construct.map_or(ffi::SQLITE_MISUSE, |construct| {
            // SAFETY: these are SQLite's arguments, and sqlite-vec's modules have no user data.
            unsafe {
                construct(
                    connection,
                    ptr::null_mut(),
                    count,
                    values,
                    &raw mut inner,
                    message,
                )
            }
        })
    });
    if code == ffi::SQLITE_OK {
        let own = Box::new(Table {
            base: UnsafeCell::default(),
            inner,
            connection,
            module,
            schema: Schema {
                name: format!("{}.{}", quote(database), quote(name)),
                rowids: format!("{}.{}", quote(database), quote(&format!("{name}_rowids"))),
                columns,
            },
            updating: Cell::new(false),
            unusable: Cell::new(false),
        });
        // SAFETY: `table` is valid for a write.
        unsafe { table.write(Box::into_raw(own).cast()) };
    }
    code
}

unsafe extern "C" fn x_disconnect(table: *mut sqlite3_vtab) -> c_int {
    // SAFETY: the pointer came from `Box::into_raw`, and SQLite no longer uses it.
    let table = unsafe { Box::from_raw(table.cast::<Table>()) };
    // SAFETY: the table is connected, and isn't used afterwards.
    let disconnected = table.call(|methods| Some(unsafe { methods.xDisconnect?(table.inner) }));
    disconnected.map_or(ffi::SQLITE_ERROR, |()| ffi::SQLITE_OK)
}

unsafe extern "C" fn x_destroy(table: *mut sqlite3_vtab) -> c_int {
    // SAFETY: SQLite passes a connected table.
    let own = unsafe { &*table.cast::<Table>() };
    if !own.unusable.replace(true) {
        // SAFETY: the table is connected. After a success, it isn't used again.
        let destroy = || own.call(|methods| Some(unsafe { methods.xDestroy?(own.inner) }));
        if with_overdraft(destroy).0.is_ok() {
            // SAFETY: the pointer came from `Box::into_raw`, and SQLite no longer uses it.
            drop(unsafe { Box::from_raw(table.cast::<Table>()) });
            return ffi::SQLITE_OK;
        }
    }
    ffi::SQLITE_ERROR
}

unsafe extern "C" fn x_rename(table: *mut sqlite3_vtab, _: *const c_char) -> c_int {
    let message = "a vec0 table can't be renamed; create another table and copy the rows";
    // SAFETY: SQLite passes a connected table.
    unsafe { with_table(table, |_| Err(Failure::Rejected(message.to_owned()))) }
}

unsafe extern "C" fn x_shadow_name(suffix: *const c_char) -> c_int {
    let method = library::modules().ok().and_then(|all| all.vec0.xShadowName);
    // SAFETY: this is SQLite's argument.
    method.map_or(0, |method| unsafe { method(suffix) })
}

/// SQLite calls `xSync` only if a module has this method.
extern "C" fn x_begin(_: *mut sqlite3_vtab) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_sync(table: *mut sqlite3_vtab) -> c_int {
    // SAFETY: SQLite passes a connected table.
    let table = unsafe { &*table.cast::<Table>() };
    // SAFETY: the method only finalizes the table's statements, even if the table is unusable.
    let synced = table.call(|methods| Some(unsafe { methods.xSync?(table.inner) }));
    synced.map_or(ffi::SQLITE_ERROR, |()| ffi::SQLITE_OK)
}

unsafe extern "C" fn x_update(
    table: *mut sqlite3_vtab,
    count: c_int,
    values: *mut *mut sqlite3_value,
    rowid: *mut i64,
) -> c_int {
    // SAFETY: SQLite passes `count` values.
    let arguments: &[Argument] = unsafe { array(values.cast(), count) };
    let update = |table: &Table| {
        let columns = &table.schema.columns;
        for (column, value) in columns.all.iter().zip(arguments.iter().skip(KEY_ARGUMENTS)) {
            let Kind::Vector(vector) = column.kind else {
                continue;
            };
            value.check(check_vector)?;
            if vector.has_floats() && !table.module.stores_nan {
                value.check(check_finite)?;
            }
        }
        if let [old, _, new, ..] = arguments
            && !columns.has_text_key
            && old.kind() != ffi::SQLITE_NULL
            && old.to_integer() != new.to_integer()
        {
            // sqlite-vec has this message for a text key.
            let message = "UPDATEs on vec0 primary key values are not allowed.";
            return Err(Failure::Rejected(message.to_owned()));
        }
        if table.updating.replace(true) {
            let message = "a vec0 table can't be changed while it is being changed";
            return Err(Failure::Rejected(message.to_owned()));
        }
        let changes = table.total_changes();
        // SAFETY: these are SQLite's arguments.
        let result =
            table.call(|it| Some(unsafe { it.xUpdate?(table.inner, count, values, rowid) }));
        table.updating.set(false);
        let Err(failure) = result else {
            return Ok(());
        };
        table.close_blobs();
        // SQLite undoes a failed UPDATE or DELETE, but not an INSERT of a single row.
        let inserts = arguments.first().map(|key| key.kind()) == Some(ffi::SQLITE_NULL);
        if inserts && table.total_changes() != changes {
            table.module.partial_write.store(true, Ordering::Relaxed);
        }
        Err(match failure {
            // After a constraint violation, the caller may commit the statement's changes.
            Failure::Library(ffi::SQLITE_CONSTRAINT) => Failure::Library(ffi::SQLITE_ERROR),
            failure => failure,
        })
    };
    // SAFETY: SQLite passes a connected table.
    unsafe { with_table(table, update) }
}

unsafe extern "C" fn x_best_index(
    table: *mut sqlite3_vtab,
    index: *mut ffi::sqlite3_index_info,
) -> c_int {
    let plan = |table: &Table| {
        // A replicated write gets sqlite-vec's plan, whose errors are replicated state.
        // SAFETY: this is SQLite's argument.
        if !table.module.deterministic && unsafe { plan_search(&table.schema.columns, index) }? {
            return Ok(());
        }
        // SAFETY: as above.
        table.call(|it| Some(unsafe { it.xBestIndex?(table.inner, index) }))
    };
    // SAFETY: SQLite passes a connected table.
    unsafe { with_table(table, plan) }
}

unsafe extern "C" fn x_open(
    table: *mut sqlite3_vtab,
    cursor: *mut *mut sqlite3_vtab_cursor,
) -> c_int {
    // SAFETY: SQLite passes a connected table.
    let table = unsafe { &*table.cast::<Table>() };
    let mut inner = ptr::null_mut();
    // SAFETY: `inner` is valid for a write. The method only allocates, and checks the result.
    let opened = table.call(|methods| Some(unsafe { methods.xOpen?(table.inner, &raw mut inner) }));
    if opened.is_err() {
        return ffi::SQLITE_NOMEM;
    }
    // SAFETY: sqlite-vec has returned the cursor. SQLite would set this field.
    unsafe { (*inner).pVtab = table.inner };
    let own = Box::new(Cursor {
        base: sqlite3_vtab_cursor::default(),
        inner,
        checked: RefCell::default(),
        found: RefCell::default(),
    });
    // SAFETY: `cursor` is valid for a write.
    unsafe { cursor.write(Box::into_raw(own).cast()) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_close(cursor: *mut sqlite3_vtab_cursor) -> c_int {
    // SAFETY: the pointer came from `Box::into_raw`, and SQLite no longer uses it.
    let cursor = unsafe { Box::from_raw(cursor.cast::<Cursor>()) };
    // SAFETY: a table stays connected while it has a cursor.
    let close = unsafe { &*cursor.base.pVtab.cast::<Table>() }
        .module
        .methods
        .xClose;
    // SAFETY: the cursor is open, and isn't used afterwards.
    close.map_or(ffi::SQLITE_MISUSE, |close| unsafe { close(cursor.inner) })
}

unsafe extern "C" fn x_eof(cursor: *mut sqlite3_vtab_cursor) -> c_int {
    // SAFETY: SQLite passes an open cursor.
    let cursor = unsafe { &*cursor.cast::<Cursor>() };
    // SAFETY: a table stays connected while it has a cursor.
    let eof = unsafe { &*cursor.base.pVtab.cast::<Table>() }
        .module
        .methods
        .xEof;
    // SAFETY: the cursor is open.
    eof.map_or(1, |eof| unsafe { eof(cursor.inner) })
}

unsafe extern "C" fn x_filter(
    cursor: *mut sqlite3_vtab_cursor,
    number: c_int,
    plan: *const c_char,
    count: c_int,
    values: *mut *mut sqlite3_value,
) -> c_int {
    // SAFETY: SQLite passes `count` values.
    let arguments: &[Argument] = unsafe { array(values.cast(), count) };
    // SAFETY: a plan is NUL-terminated. `vec_each` has none, and ignores it.
    let plan = (!plan.is_null()).then(|| unsafe { CStr::from_ptr(plan) });
    let filter = |active: Active<'_>| {
        active.cursor.found.take();
        let Some(plan) = plan else {
            if let Some(vector) = arguments.first() {
                vector.check(check_vector)?;
            }
            return active.filter(number, c"", arguments);
        };
        let text = plan.to_string_lossy();
        if let Some(terms) = parse_terms(&text) {
            return active.search(number, &text, terms, arguments);
        }
        if plan.to_bytes().starts_with(&[SEARCH_PLAN]) {
            return Err(Failure::Rejected(
                "MATCH on a vec0 table isn't allowed in a request that writes: its distances \
                 differ between nodes; send it as a query, or sort by a vec_distance function"
                    .to_owned(),
            ));
        }
        let is_impossible_key = plan == LOOKUP_PLAN
            && !active.table.schema.columns.has_text_key
            && arguments.first().and_then(|key| key.to_integer()).is_none();
        if is_impossible_key {
            active.find_nothing();
            return Ok(());
        }
        active.filter(number, plan, arguments)
    };
    // SAFETY: SQLite passes an open cursor.
    unsafe { with_cursor(cursor, filter) }
}

unsafe extern "C" fn x_next(cursor: *mut sqlite3_vtab_cursor) -> c_int {
    let next = |active: Active<'_>| {
        let Active { table, cursor } = active;
        let previous = cursor.found.borrow_mut().pop_front();
        match previous {
            Some(_) => active.look_up_found(),
            // SAFETY: the cursor is open.
            None => table.call(|methods| Some(unsafe { methods.xNext?(cursor.inner) })),
        }
    };
    // SAFETY: SQLite passes an open cursor.
    unsafe { with_cursor(cursor, next) }
}

unsafe extern "C" fn x_column(
    cursor: *mut sqlite3_vtab_cursor,
    context: *mut ffi::sqlite3_context,
    column: c_int,
) -> c_int {
    let read = |Active { table, cursor }: Active<'_>| {
        if let Some(row) = cursor.found.borrow().front()
            && table.schema.columns.get(column).map(|it| it.kind) == Some(Kind::Distance)
        {
            // SAFETY: this is SQLite's argument.
            unsafe { ffi::sqlite3_result_double(context, row.distance.into()) };
            return Ok(());
        }
        // SAFETY: these are SQLite's arguments.
        table.call(|methods| Some(unsafe { methods.xColumn?(cursor.inner, context, column) }))
    };
    // SAFETY: SQLite passes an open cursor.
    unsafe { with_cursor(cursor, read) }
}

unsafe extern "C" fn x_rowid(cursor: *mut sqlite3_vtab_cursor, rowid: *mut i64) -> c_int {
    let read = |Active { table, cursor }: Active<'_>| {
        // SAFETY: this is SQLite's argument.
        table.call(|methods| Some(unsafe { methods.xRowid?(cursor.inner, rowid) }))
    };
    // SAFETY: SQLite passes an open cursor.
    unsafe { with_cursor(cursor, read) }
}
