//! The `sqlite3_io_methods` of the main file and of temporary files. This module contains only the
//! unsafe glue between C and [`OpenFile`].
//!
//! The methods implement version 1 of the interface, which has neither shared memory nor
//! memory-mapped pages. Without shared memory, SQLite cannot switch to WAL mode.
//!
//! # The I/O method contract
//!
//! All functions here rely on SQLite's contract for `sqlite3_io_methods`: [`attach`] has
//! initialized `file` with an `F`, and `xClose` has not run; only one thread uses the file at a
//! time; and pointers to buffers and results are valid for the duration of the call.

use crate::code::Code;
use crate::context::Context;
use crate::main_file::MainFile;
use crate::pragma;
use crate::temporary::TemporaryFile;
use rusqlite::ffi;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::slice;
use std::sync::Arc;

/// The safe interface of an open file. Errors must satisfy the invariant of [`Code`].
pub(crate) trait OpenFile: Sized {
    fn context(&self) -> &Context;

    fn shared_context(&self) -> Arc<Context>;

    fn size_bytes(&self) -> u64;

    /// Fills `buf`. Past the end of the file, it fills in zeros and reports a short read.
    fn read(&self, offset: u64, buf: &mut [u8]) -> Result<(), Code>;

    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Code>;

    fn truncate(&mut self, size_bytes: u64) -> Result<(), Code>;

    /// Acquires a lock of at least `level`. Files that are not shared need no lock.
    fn lock(&mut self, _level: c_int) -> Result<(), Code> {
        Ok(())
    }

    /// Downgrades the lock to `level`.
    fn unlock(&mut self, _level: c_int) {}

    /// Called after SQLite has closed the file.
    fn closed(_context: &Context) {}
}

/// The memory that SQLite allocates for an open file: SQLite's base struct, followed by a pointer
/// to the Rust state.
#[repr(C)]
struct Handle<F> {
    base: ffi::sqlite3_file,
    /// Owned by the handle and freed by `xClose`.
    inner: *mut F,
}

/// The size that SQLite must allocate for a file handle.
pub(crate) const HANDLE_BYTES: usize = size_of::<Handle<MainFile>>();
const _: () = assert!(size_of::<Handle<TemporaryFile>>() == HANDLE_BYTES);

type Control = unsafe extern "C" fn(*mut ffi::sqlite3_file, c_int, *mut c_void) -> c_int;

static MAIN: ffi::sqlite3_io_methods = methods::<MainFile>(x_file_control);
static TEMPORARY: ffi::sqlite3_io_methods = methods::<TemporaryFile>(x_no_file_control);

const fn methods<F: OpenFile>(control: Control) -> ffi::sqlite3_io_methods {
    ffi::sqlite3_io_methods {
        iVersion: 1,
        xClose: Some(x_close::<F>),
        xRead: Some(x_read::<F>),
        xWrite: Some(x_write::<F>),
        xTruncate: Some(x_truncate::<F>),
        xSync: Some(x_sync),
        xFileSize: Some(x_file_size::<F>),
        xLock: Some(x_lock::<F>),
        xUnlock: Some(x_unlock::<F>),
        xCheckReservedLock: Some(x_check_reserved_lock),
        xFileControl: Some(control),
        xSectorSize: Some(x_sector_size),
        xDeviceCharacteristics: Some(x_device_characteristics),
        xShmMap: None,
        xShmLock: None,
        xShmBarrier: None,
        xShmUnmap: None,
        xFetch: None,
        xUnfetch: None,
    }
}

/// Initializes `file` as the main file.
///
/// # Safety
///
/// See [`attach`].
pub(crate) unsafe fn attach_main(file: *mut ffi::sqlite3_file, main: MainFile) {
    main.context().set_open(true);
    // SAFETY: the caller meets the requirements of `attach`, and `MAIN` has the methods for a
    // `MainFile`.
    unsafe { attach(file, &MAIN, main) };
}

/// Initializes `file` as a temporary file.
///
/// # Safety
///
/// See [`attach`].
pub(crate) unsafe fn attach_temporary(file: *mut ffi::sqlite3_file, temporary: TemporaryFile) {
    // SAFETY: the caller meets the requirements of `attach`, and `TEMPORARY` has the methods for a
    // `TemporaryFile`.
    unsafe { attach(file, &TEMPORARY, temporary) };
}

/// # Safety
///
/// `file` must point to at least [`HANDLE_BYTES`] writable bytes, aligned as SQLite aligns an
/// `sqlite3_file`, and must not be open. `methods` must be the methods for an `F`.
unsafe fn attach<F>(
    file: *mut ffi::sqlite3_file,
    methods: &'static ffi::sqlite3_io_methods,
    inner: F,
) {
    let handle = Handle {
        base: ffi::sqlite3_file { pMethods: methods },
        inner: Box::into_raw(Box::new(inner)),
    };
    // SAFETY: the caller provides space for a handle, and the previous contents need no drop.
    unsafe { file.cast::<Handle<F>>().write(handle) };
}

/// Returns the Rust state of `file`.
///
/// # Safety
///
/// The I/O method contract must hold, and the reference must end before the next call from SQLite.
unsafe fn open_file<'call, F>(file: *mut ffi::sqlite3_file) -> &'call mut F {
    // SAFETY: only files that `attach` initialized with an `F` have these methods, and `attach`
    // wrote a complete handle.
    let inner = unsafe { (*file.cast::<Handle<F>>()).inner };
    // SAFETY: `inner` lives until `xClose`, and no other call on this file runs concurrently.
    unsafe { &mut *inner }
}

/// Returns the main file of a connection, unless it belongs to another VFS.
pub(crate) fn main_file(sqlite: &mut rusqlite::Connection) -> Option<&mut MainFile> {
    let mut file = std::ptr::null_mut::<ffi::sqlite3_file>();
    let out = (&raw mut file).cast::<c_void>();
    // SAFETY: the handle is only used for the call below, while `sqlite` is borrowed.
    let handle = unsafe { sqlite.handle() };
    // SAFETY: `handle` is an open connection, and `out` is valid for writing a pointer.
    let code = unsafe {
        ffi::sqlite3_file_control(
            handle,
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_FILE_POINTER,
            out,
        )
    };
    // SAFETY: SQLite's file object lives as long as its connection.
    let methods = unsafe { file.as_ref() }?.pMethods;
    if code != ffi::SQLITE_OK || !std::ptr::eq(methods, &raw const MAIN) {
        return None;
    }
    // SAFETY: a file with these methods is an open `MainFile`. SQLite can't call them while the
    // connection is borrowed exclusively.
    Some(unsafe { open_file(file) })
}

/// Runs a method and keeps a panic from unwinding into C. After a panic, every call returns
/// `failure`.
fn run<F: OpenFile>(
    open: &mut F,
    failure: Code,
    method: impl FnOnce(&mut F) -> Result<(), Code>,
) -> c_int {
    if open.context().is_poisoned() {
        return failure.0;
    }
    match catch_unwind(AssertUnwindSafe(|| method(open))) {
        Ok(result) => Code::of(result),
        Err(payload) => {
            open.context().poison(&*payload);
            failure.0
        }
    }
}

/// # Safety
///
/// The I/O method contract must hold.
unsafe extern "C" fn x_close<F: OpenFile>(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: only files that `attach` initialized with an `F` have these methods, and `attach`
    // wrote a complete handle.
    let inner = unsafe { (*file.cast::<Handle<F>>()).inner };
    // SAFETY: `inner` came from `Box::into_raw` in `attach`, and SQLite closes a file only once.
    let inner = unsafe { Box::from_raw(inner) };
    let context = inner.shared_context();
    // Dropping the file releases its pins in the store and its share of the transaction memory.
    let closed = catch_unwind(AssertUnwindSafe(move || drop(inner)));
    F::closed(&context);
    closed.map_or_else(
        |payload| {
            context.poison(&*payload);
            ffi::SQLITE_IOERR_CLOSE
        },
        |()| ffi::SQLITE_OK,
    )
}

/// # Safety
///
/// The I/O method contract must hold, and `buf` must have space for `amount` bytes.
unsafe extern "C" fn x_read<F: OpenFile>(
    file: *mut ffi::sqlite3_file,
    buf: *mut c_void,
    amount: c_int,
    offset: i64,
) -> c_int {
    let (Ok(amount), Ok(offset)) = (usize::try_from(amount), u64::try_from(offset)) else {
        return ffi::SQLITE_IOERR_READ;
    };
    // SAFETY: `file` satisfies the I/O method contract.
    let open = unsafe { open_file::<F>(file) };
    // SAFETY: SQLite provides `amount` bytes that nothing else accesses during the call.
    let buf = unsafe { slice::from_raw_parts_mut(buf.cast::<u8>(), amount) };
    run(open, Code::READ, |open| open.read(offset, buf))
}

/// # Safety
///
/// The I/O method contract must hold, and `bytes` must point to `amount` bytes.
unsafe extern "C" fn x_write<F: OpenFile>(
    file: *mut ffi::sqlite3_file,
    bytes: *const c_void,
    amount: c_int,
    offset: i64,
) -> c_int {
    let (Ok(amount), Ok(offset)) = (usize::try_from(amount), u64::try_from(offset)) else {
        return ffi::SQLITE_IOERR_WRITE;
    };
    // SAFETY: `file` satisfies the I/O method contract.
    let open = unsafe { open_file::<F>(file) };
    // SAFETY: SQLite provides `amount` bytes that nothing modifies during the call.
    let bytes = unsafe { slice::from_raw_parts(bytes.cast::<u8>(), amount) };
    run(open, Code::WRITE, |open| open.write(offset, bytes))
}

/// # Safety
///
/// The I/O method contract must hold.
unsafe extern "C" fn x_truncate<F: OpenFile>(
    file: *mut ffi::sqlite3_file,
    size_bytes: i64,
) -> c_int {
    let Ok(size_bytes) = u64::try_from(size_bytes) else {
        return ffi::SQLITE_IOERR_TRUNCATE;
    };
    // SAFETY: `file` satisfies the I/O method contract.
    let open = unsafe { open_file::<F>(file) };
    run(open, Code::TRUNCATE, |open| open.truncate(size_bytes))
}

/// Does nothing. The log and the store's checkpoints make pages durable, and temporary files need
/// no durability.
///
/// # Safety
///
/// No requirements: the arguments are unused.
unsafe extern "C" fn x_sync(_file: *mut ffi::sqlite3_file, _flags: c_int) -> c_int {
    ffi::SQLITE_OK
}

/// # Safety
///
/// The I/O method contract must hold, and `size_bytes` must be valid for writes.
unsafe extern "C" fn x_file_size<F: OpenFile>(
    file: *mut ffi::sqlite3_file,
    size_bytes: *mut i64,
) -> c_int {
    // SAFETY: `file` satisfies the I/O method contract.
    let open = unsafe { open_file::<F>(file) };
    let failure = Code(ffi::SQLITE_IOERR_FSTAT);
    run(open, failure, |open| {
        let size = i64::try_from(open.size_bytes()).map_err(|_| failure)?;
        // SAFETY: SQLite passes a valid pointer for the result.
        unsafe { size_bytes.write(size) };
        Ok(())
    })
}

/// # Safety
///
/// The I/O method contract must hold.
unsafe extern "C" fn x_lock<F: OpenFile>(file: *mut ffi::sqlite3_file, level: c_int) -> c_int {
    // SAFETY: `file` satisfies the I/O method contract.
    let open = unsafe { open_file::<F>(file) };
    run(open, Code(ffi::SQLITE_IOERR_LOCK), |open| open.lock(level))
}

/// # Safety
///
/// The I/O method contract must hold.
unsafe extern "C" fn x_unlock<F: OpenFile>(file: *mut ffi::sqlite3_file, level: c_int) -> c_int {
    // SAFETY: `file` satisfies the I/O method contract.
    let open = unsafe { open_file::<F>(file) };
    run(open, Code(ffi::SQLITE_IOERR_UNLOCK), |open| {
        open.unlock(level);
        Ok(())
    })
}

/// Always reports that no other connection holds a lock, because versions provide the isolation.
///
/// # Safety
///
/// `reserved` must be valid for writes.
unsafe extern "C" fn x_check_reserved_lock(
    _file: *mut ffi::sqlite3_file,
    reserved: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a valid pointer for the result.
    unsafe { reserved.write(0) };
    ffi::SQLITE_OK
}

/// # Safety
///
/// The I/O method contract must hold, and `argument` must be what SQLite documents for `operation`.
unsafe extern "C" fn x_file_control(
    file: *mut ffi::sqlite3_file,
    operation: c_int,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: `file` satisfies the I/O method contract.
    let main = unsafe { open_file::<MainFile>(file) };
    match operation {
        ffi::SQLITE_FCNTL_SYNC => run(main, Code::COMMIT, |main| main.check_page_limit()),
        ffi::SQLITE_FCNTL_COMMIT_PHASETWO => run(main, Code::COMMIT, MainFile::commit),
        ffi::SQLITE_FCNTL_PRAGMA => {
            // SAFETY: for this operation, SQLite passes an array that begins with these three
            // strings.
            let strings = unsafe { &mut *argument.cast::<PragmaStrings>() };
            run(main, Code(ffi::SQLITE_ERROR), |main| {
                // SAFETY: `strings` is the array of `SQLITE_FCNTL_PRAGMA`.
                unsafe { check_pragma(main, strings) }
            })
        }
        _ => ffi::SQLITE_NOTFOUND,
    }
}

/// Temporary files support no file controls.
///
/// # Safety
///
/// No requirements: the arguments are unused.
unsafe extern "C" fn x_no_file_control(
    _file: *mut ffi::sqlite3_file,
    _operation: c_int,
    _argument: *mut c_void,
) -> c_int {
    ffi::SQLITE_NOTFOUND
}

/// The argument of `SQLITE_FCNTL_PRAGMA`: a slot for an error message, the pragma's name, and its
/// value or null.
type PragmaStrings = [*mut c_char; 3];

/// # Safety
///
/// `strings` is the array of `SQLITE_FCNTL_PRAGMA`.
unsafe fn check_pragma(main: &MainFile, strings: &mut PragmaStrings) -> Result<(), Code> {
    let [message, name, value] = strings;
    // SAFETY: the name is never null, is NUL-terminated, and lives for the duration of the call.
    let name = unsafe { CStr::from_ptr(*name) }.to_string_lossy();
    let value = if value.is_null() {
        None
    } else {
        // SAFETY: the value is not null, so it is NUL-terminated and lives for the duration of the
        // call.
        Some(unsafe { CStr::from_ptr(*value) }.to_string_lossy())
    };
    let Some(text) = pragma::rejection(&name, value.as_deref(), main.page_size()) else {
        return Err(Code::NOT_FOUND);
    };
    let text = CString::new(text).expect("neither SQLite's strings nor the messages contain NUL");
    // SAFETY: the format takes one string, and the argument is NUL-terminated. SQLite frees the
    // copy.
    *message = unsafe { ffi::sqlite3_mprintf(c"%s".as_ptr(), text.as_ptr()) };
    Err(Code(ffi::SQLITE_ERROR))
}

/// Returns a sector size that never spans two pages. Otherwise SQLite would also write the
/// neighbors of changed pages.
///
/// # Safety
///
/// No requirements: the argument is unused.
unsafe extern "C" fn x_sector_size(_file: *mut ffi::sqlite3_file) -> c_int {
    512
}

/// Reports that parts of overflow pages can be read without the page cache, and that writing a page
/// never damages its neighbors.
///
/// # Safety
///
/// No requirements: the argument is unused.
unsafe extern "C" fn x_device_characteristics(_file: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_SUBPAGE_READ | ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}
