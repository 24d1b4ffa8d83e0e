//! Registration with the SQLite that a Rust program is linked with.

use std::ffi::{c_char, c_int};

use super::api::{self, Api};
use super::types::{Db, Pointer, ProfileCallback, ProgressHandler, RowCallback, Text, Vfs};
use crate::Error;

unsafe extern "C" {
    safe fn sqlite3_libversion_number() -> c_int;
    fn sqlite3_get_autocommit(db: *mut Db) -> c_int;
    fn sqlite3_mprintf(format: Text, ...) -> *mut c_char;
    fn sqlite3_vfs_find(name: Text) -> *mut Vfs;
    fn sqlite3_vfs_register(vfs: *mut Vfs, is_default: c_int) -> c_int;
    fn sqlite3_log(code: c_int, format: Text, ...);
    fn sqlite3_db_filename(db: *mut Db, schema: Text) -> Text;
    fn sqlite3_uri_boolean(name: Text, parameter: Text, default: c_int) -> c_int;
    fn sqlite3_txn_state(db: *mut Db, schema: Text) -> c_int;
    fn sqlite3_exec(
        db: *mut Db,
        sql: Text,
        callback: RowCallback,
        data: Pointer,
        error: Pointer,
    ) -> c_int;
    fn sqlite3_file_control(db: *mut Db, schema: Text, operation: c_int, data: Pointer) -> c_int;
    fn sqlite3_next_stmt(db: *mut Db, statement: Pointer) -> Pointer;
    fn sqlite3_sql(statement: Pointer) -> Text;
    fn sqlite3_stmt_busy(statement: Pointer) -> c_int;
    fn sqlite3_data_count(statement: Pointer) -> c_int;
    fn sqlite3_stmt_readonly(statement: Pointer) -> c_int;
    fn sqlite3_changes(db: *mut Db) -> c_int;
    fn sqlite3_open_v2(name: Text, db: *mut *mut Db, flags: c_int, vfs: Text) -> c_int;
    fn sqlite3_close(db: *mut Db) -> c_int;
    fn sqlite3_prepare_v2(
        db: *mut Db,
        sql: Text,
        bytes: c_int,
        statement: *mut Pointer,
        rest: *mut Text,
    ) -> c_int;
    fn sqlite3_step(statement: Pointer) -> c_int;
    fn sqlite3_reset(statement: Pointer) -> c_int;
    fn sqlite3_finalize(statement: Pointer) -> c_int;
    fn sqlite3_errmsg(db: *mut Db) -> Text;
    fn sqlite3_msize(allocation: Pointer) -> u64;
    fn sqlite3_progress_handler(
        db: *mut Db,
        period: c_int,
        handler: Option<ProgressHandler>,
        data: Pointer,
    );
    fn sqlite3_db_name(db: *mut Db, index: c_int) -> Text;
    fn sqlite3_profile(db: *mut Db, callback: Option<ProfileCallback>, data: Pointer) -> Pointer;
}

/// Makes the extension the default VFS of the SQLite that the program is linked with, for example
/// through `rusqlite`. Connections that are opened afterwards recognize markers. Further calls have
/// no effect. Linking requires SQLite 3.39 or later.
///
/// # Errors
///
/// Returns an error if SQLite can't be initialized.
pub fn register() -> Result<(), Error> {
    let version = sqlite3_libversion_number();
    api::check_version(version)?;
    super::vfs::register(Api {
        version,
        get_autocommit: sqlite3_get_autocommit,
        mprintf: sqlite3_mprintf,
        vfs_find: sqlite3_vfs_find,
        vfs_register: sqlite3_vfs_register,
        log: sqlite3_log,
        db_filename: sqlite3_db_filename,
        uri_boolean: sqlite3_uri_boolean,
        txn_state: sqlite3_txn_state,
        exec: sqlite3_exec,
        file_control: sqlite3_file_control,
        next_stmt: sqlite3_next_stmt,
        sql: sqlite3_sql,
        stmt_busy: sqlite3_stmt_busy,
        data_count: sqlite3_data_count,
        stmt_readonly: sqlite3_stmt_readonly,
        changes: sqlite3_changes,
        open: sqlite3_open_v2,
        close: sqlite3_close,
        prepare: sqlite3_prepare_v2,
        step: sqlite3_step,
        reset: sqlite3_reset,
        finalize: sqlite3_finalize,
        errmsg: sqlite3_errmsg,
        msize: sqlite3_msize,
        progress_handler: Some(sqlite3_progress_handler),
        db_name: Some(sqlite3_db_name),
        profile: Some(sqlite3_profile),
    })
}
