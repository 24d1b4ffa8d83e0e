//! Registration and callbacks of a connection's `sqlite3_vfs`. This module contains only unsafe
//! glue.
//!
//! Each connection has its own VFS, because SQLite gets a statement's current time from the VFS.
//! The VFS handles the main file and, for a write connection, the journal and temporary files. A
//! reader's temporary files go to the host's default VFS, because they can be as large as any query
//! result and do not belong in the data directory. Near the limit on open files they become scratch
//! files too, which need not hold a descriptor.
//!
//! # The VFS contract
//!
//! All functions here rely on SQLite's contract for `sqlite3_vfs`: [`Registration::new`] has
//! registered `vfs`, and it has not been freed; strings are NUL-terminated; and pointers to results
//! are valid for the duration of the call. Sorter threads may also call these functions.

use crate::context::Context;
use crate::error::VfsError;
use crate::file;
use crate::loadable::{x_dl_close, x_dl_open, x_dl_sym};
use crate::main_file::{MainFile, Role};
use crate::temporary::TemporaryFile;
use rusqlite::ffi;
use sqlrep_env::Lock;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The name of the main file, as shown by `PRAGMA database_list`. The VFS opens no other database.
pub(crate) const MAIN_FILE: &CStr = c"main";

/// Maximum path length. It covers the name and SQLite's `-journal` suffix with a margin.
const PATH_BYTES_MAX: c_int = 64;

/// A counter for unique VFS names. SQLite looks up a VFS by name.
static NEXT_VFS_NUMBER: AtomicU64 = AtomicU64::new(1);

/// The state that the callbacks of one VFS use.
struct Shared {
    context: Arc<Context>,
    /// The role of the main file. It is taken when the file is opened, so only one main file can be
    /// opened.
    role: Lock<Option<Role>>,
    writes: bool,
    /// The host's default VFS, used for the temporary files of readers. SQLite never frees it.
    host_vfs: *mut ffi::sqlite3_vfs,
}

/// A registered VFS.
///
/// Invariants:
/// 1. `vfs`, `name` and `shared` are owned, and do not move until no SQLite connection uses the
///    VFS.
/// 2. While the VFS is registered, only SQLite writes to `*vfs`, to link it into its list.
pub(crate) struct Registration {
    vfs: *mut ffi::sqlite3_vfs,
    name: *mut c_char,
    shared: *mut Shared,
}

// SAFETY: a mutex protects SQLite's list of VFS objects, so any thread may unregister one. All
// fields of `Shared` are `Send` and `Sync` (asserted below), except for `host_vfs`, which SQLite
// itself uses from all threads.
unsafe impl Send for Registration {}

const fn assert_send_sync<T: Send + Sync>() {}
const _: () = assert_send_sync::<(Arc<Context>, Lock<Option<Role>>)>();

impl Registration {
    /// Registers a VFS whose main file has the given `role`.
    pub(crate) fn new(context: Arc<Context>, role: Role) -> Result<Self, VfsError> {
        // SAFETY: a null name requests the default VFS. SQLite initializes itself if necessary.
        let host_vfs = unsafe { ffi::sqlite3_vfs_find(ptr::null()) };
        if host_vfs.is_null() {
            return Err(VfsError::Register {
                code: ffi::SQLITE_ERROR,
            });
        }
        let number = NEXT_VFS_NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = CString::new(format!("sqlrep-{number}")).expect("the name contains no NUL byte");
        let name = name.into_raw();
        let shared = Box::into_raw(Box::new(Shared {
            context,
            writes: matches!(role, Role::Writer(_)),
            role: Lock::new(Some(role)),
            host_vfs,
        }));
        // SAFETY: SQLite's VFS objects live as long as the process, and their sizes don't change.
        let host_handle_bytes = unsafe { (*host_vfs).szOsFile };
        let vfs = Box::into_raw(Box::new(vfs(name, shared, host_handle_bytes)));
        let registration = Self { vfs, name, shared };
        // SAFETY: `vfs` is fully initialized and lives until `drop` unregisters it.
        let code = unsafe { ffi::sqlite3_vfs_register(vfs, 0) };
        if code == ffi::SQLITE_OK {
            Ok(registration)
        } else {
            Err(VfsError::Register { code })
        }
    }

    pub(crate) fn name(&self) -> &CStr {
        // SAFETY: `name` came from a `CString` and lives as long as `self`.
        unsafe { CStr::from_ptr(self.name) }
    }
}

impl Drop for Registration {
    /// Frees the VFS, unless its main file is still open. That happens if the application swapped
    /// out the SQLite connection or leaked one of its statements, and the connection may then still
    /// use the VFS.
    fn drop(&mut self) {
        // SAFETY: `shared` came from `Box::into_raw` and isn't freed before the end of this
        // function.
        let open = unsafe { &*self.shared }.context.is_open();
        if open {
            return;
        }
        // SAFETY: `vfs` is a fully initialized VFS object. Unregistering a VFS that is not in the
        // list has no effect.
        let code = unsafe { ffi::sqlite3_vfs_unregister(self.vfs) };
        assert!(code == ffi::SQLITE_OK, "unregistering a VFS cannot fail");
        // SAFETY: `vfs` came from `Box::into_raw`, and no connection uses it any more.
        drop(unsafe { Box::from_raw(self.vfs) });
        // SAFETY: `name` came from `CString::into_raw`, and the VFS that pointed to it is gone.
        drop(unsafe { CString::from_raw(self.name) });
        // SAFETY: `shared` came from `Box::into_raw`, and the VFS that pointed to it is gone.
        drop(unsafe { Box::from_raw(self.shared) });
    }
}

fn vfs(name: *const c_char, shared: *mut Shared, host_handle_bytes: c_int) -> ffi::sqlite3_vfs {
    let handle_bytes = c_int::try_from(file::HANDLE_BYTES).expect("a handle is two pointers");
    ffi::sqlite3_vfs {
        iVersion: 2,
        // The host's VFS opens temporary files in the same allocation, so it must fit both handles.
        szOsFile: handle_bytes.max(host_handle_bytes),
        mxPathname: PATH_BYTES_MAX,
        pNext: ptr::null_mut(),
        zName: name,
        pAppData: shared.cast::<c_void>(),
        xOpen: Some(x_open),
        xDelete: Some(x_delete),
        xAccess: Some(x_access),
        xFullPathname: Some(x_full_pathname),
        xDlOpen: Some(x_dl_open),
        xDlError: Some(x_dl_error),
        xDlSym: Some(x_dl_sym),
        xDlClose: Some(x_dl_close),
        xRandomness: Some(x_randomness),
        xSleep: Some(x_sleep),
        xCurrentTime: Some(x_current_time),
        xGetLastError: Some(x_get_last_error),
        xCurrentTimeInt64: Some(x_current_time_int64),
        xSetSystemCall: None,
        xGetSystemCall: None,
        xNextSystemCall: None,
    }
}

/// # Safety
///
/// The VFS contract must hold, and the reference must not outlive the current call from SQLite.
unsafe fn shared<'call>(vfs: *mut ffi::sqlite3_vfs) -> &'call Shared {
    // SAFETY: this module created `vfs`, so `pAppData` is its `Shared`, which lives as long as
    // `vfs`.
    let shared = unsafe { (*vfs).pAppData }.cast::<Shared>();
    // SAFETY: as above, and `Shared` is only accessed through shared references.
    unsafe { &*shared }
}

/// Runs a callback and keeps a panic from unwinding into C.
fn run(context: &Context, failure: c_int, call: impl FnOnce() -> c_int) -> c_int {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|payload| {
        context.poison(&*payload);
        failure
    })
}

/// # Safety
///
/// The VFS contract must hold, `file` must point to `szOsFile` bytes, and `out_flags` must be null
/// or valid for writes.
unsafe extern "C" fn x_open(
    vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `vfs` satisfies the VFS contract.
    let shared = unsafe { shared(vfs) };
    if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
        // SAFETY: these are SQLite's arguments for a main file.
        return unsafe { open_main(shared, file, flags, out_flags) };
    }
    // SAFETY: `file` is SQLite's allocation for the file. A null `pMethods` marks it as not open,
    // in case the host's VFS is not called.
    unsafe { (*file).pMethods = ptr::null() };
    let temporary = ffi::SQLITE_OPEN_TEMP_DB
        | ffi::SQLITE_OPEN_TRANSIENT_DB
        | ffi::SQLITE_OPEN_TEMP_JOURNAL
        | ffi::SQLITE_OPEN_SUBJOURNAL;
    if shared.writes && flags & (temporary | ffi::SQLITE_OPEN_MAIN_JOURNAL) != 0 {
        // SAFETY: these are SQLite's arguments for a journal or temporary file of a write
        // connection.
        return unsafe { open_temporary(shared, file, flags, out_flags) };
    }
    if flags & temporary == 0 {
        // A reader has no journal, and no connection has a WAL.
        return ffi::SQLITE_CANTOPEN;
    }
    if !sqlrep_disk::descriptors::admits_client_file() {
        // SAFETY: these are SQLite's arguments for a temporary file.
        return unsafe { open_temporary(shared, file, flags, out_flags) };
    }
    // SAFETY: SQLite's VFS objects live as long as the process.
    let Some(open) = (unsafe { (*shared.host_vfs).xOpen }) else {
        return ffi::SQLITE_CANTOPEN;
    };
    // SAFETY: the arguments are SQLite's own, and the host VFS's `szOsFile` does not exceed that of
    // this VFS.
    unsafe { open(shared.host_vfs, name, file, flags, out_flags) }
}

/// # Safety
///
/// As [`x_open`], for a main file.
unsafe fn open_main(
    shared: &Shared,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `file` is SQLite's allocation for the file. A null `pMethods` marks it as not open
    // yet.
    unsafe { (*file).pMethods = ptr::null() };
    let Some(role) = shared.role.lock().take() else {
        // A second main file would be an attached database.
        return ffi::SQLITE_CANTOPEN;
    };
    let main = MainFile::new(shared.context.clone(), role);
    // SAFETY: `szOsFile` is large enough for a handle, and the file is not open.
    unsafe { file::attach_main(file, main) };
    if !out_flags.is_null() {
        // SAFETY: `out_flags` is not null, so it is valid for writes.
        unsafe { out_flags.write(flags) };
    }
    ffi::SQLITE_OK
}

/// # Safety
///
/// As [`x_open`], for a journal or a temporary file.
unsafe fn open_temporary(
    shared: &Shared,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let temporary = TemporaryFile::new(shared.context.clone());
    // SAFETY: `szOsFile` is large enough for a handle, and the file is not open.
    unsafe { file::attach_temporary(file, temporary) };
    if !out_flags.is_null() {
        // SAFETY: `out_flags` is not null, so it is valid for writes.
        unsafe { out_flags.write(flags) };
    }
    ffi::SQLITE_OK
}

/// Does nothing, because a journal is discarded when SQLite closes it.
///
/// # Safety
///
/// No requirements: the arguments are unused.
unsafe extern "C" fn x_delete(
    _vfs: *mut ffi::sqlite3_vfs,
    _name: *const c_char,
    _sync_dir: c_int,
) -> c_int {
    ffi::SQLITE_OK
}

/// Reports that no file exists. There is never a hot journal or a WAL, because an unfinished
/// transaction is discarded with its layer.
///
/// # Safety
///
/// `exists` must be valid for writes.
unsafe extern "C" fn x_access(
    _vfs: *mut ffi::sqlite3_vfs,
    _name: *const c_char,
    _flags: c_int,
    exists: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a valid pointer for the result.
    unsafe { exists.write(0) };
    ffi::SQLITE_OK
}

/// Accepts only the name of the main file, so an attempt to attach another file fails here.
///
/// # Safety
///
/// The VFS contract must hold, and `out` must have space for `out_bytes` bytes.
unsafe extern "C" fn x_full_pathname(
    _vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    out_bytes: c_int,
    out: *mut c_char,
) -> c_int {
    // SAFETY: `name` is NUL-terminated.
    let name = unsafe { CStr::from_ptr(name) };
    let bytes = MAIN_FILE.to_bytes_with_nul();
    let capacity = usize::try_from(out_bytes).unwrap_or(0);
    if name != MAIN_FILE || bytes.len() > capacity {
        return ffi::SQLITE_CANTOPEN;
    }
    // SAFETY: the check above shows that `out` is large enough, and SQLite's buffer does not
    // overlap the constant.
    unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), out.cast::<u8>(), bytes.len()) };
    ffi::SQLITE_OK
}

/// # Safety
///
/// `message` must have space for `message_bytes` bytes.
unsafe extern "C" fn x_dl_error(
    _vfs: *mut ffi::sqlite3_vfs,
    message_bytes: c_int,
    message: *mut c_char,
) {
    let text = c"the extension can't be loaded into this connection".to_bytes_with_nul();
    if usize::try_from(message_bytes).is_ok_and(|capacity| capacity >= text.len()) {
        // SAFETY: the check above shows that `message` is large enough, and SQLite's buffer does
        // not overlap the constant.
        unsafe { ptr::copy_nonoverlapping(text.as_ptr(), message.cast::<u8>(), text.len()) };
    }
}

/// Rarely called, because SQLite seeds its process-wide generator from the default VFS. The
/// `random` module provides SQL's random functions.
///
/// # Safety
///
/// The VFS contract must hold, and `out` must have space for `out_bytes` bytes.
unsafe extern "C" fn x_randomness(
    vfs: *mut ffi::sqlite3_vfs,
    out_bytes: c_int,
    out: *mut c_char,
) -> c_int {
    // SAFETY: `vfs` satisfies the VFS contract.
    let context = unsafe { shared(vfs) }.context.as_ref();
    let bytes = usize::try_from(out_bytes).unwrap_or(0);
    // SAFETY: SQLite provides space for `out_bytes` bytes.
    let out = unsafe { slice::from_raw_parts_mut(out.cast::<u8>(), bytes) };
    run(context, 0, || {
        context.random().fill(out);
        out_bytes
    })
}

/// Returns immediately. This VFS never reports a busy lock, so there is nothing to wait for.
///
/// # Safety
///
/// No requirements: no pointer is dereferenced.
unsafe extern "C" fn x_sleep(_vfs: *mut ffi::sqlite3_vfs, microseconds: c_int) -> c_int {
    microseconds
}

/// # Safety
///
/// The VFS contract must hold, and `now` must be valid for writes.
unsafe extern "C" fn x_current_time(vfs: *mut ffi::sqlite3_vfs, now: *mut f64) -> c_int {
    // SAFETY: `vfs` satisfies the VFS contract.
    let context = unsafe { shared(vfs) }.context.as_ref();
    run(context, ffi::SQLITE_ERROR, || {
        let days = context.now_julian_days();
        // SAFETY: SQLite passes a valid pointer for the result.
        unsafe { now.write(days) };
        ffi::SQLITE_OK
    })
}

/// # Safety
///
/// The VFS contract must hold, and `now` must be valid for writes.
unsafe extern "C" fn x_current_time_int64(vfs: *mut ffi::sqlite3_vfs, now: *mut i64) -> c_int {
    // SAFETY: `vfs` satisfies the VFS contract.
    let context = unsafe { shared(vfs) }.context.as_ref();
    run(context, ffi::SQLITE_ERROR, || {
        let ms = context.now_julian_ms();
        // SAFETY: SQLite passes a valid pointer for the result.
        unsafe { now.write(ms) };
        ffi::SQLITE_OK
    })
}

/// Always returns 0, because this VFS records no operating system errors.
///
/// # Safety
///
/// No requirements: the arguments are unused.
unsafe extern "C" fn x_get_last_error(
    _vfs: *mut ffi::sqlite3_vfs,
    _bytes: c_int,
    _message: *mut c_char,
) -> c_int {
    0
}
