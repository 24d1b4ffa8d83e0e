//! The I/O methods of the files that the extension implements, in terms of a safe trait.
//!
//! SQLite calls each method with a file that [`install`] has initialized and that is still open,
//! from one thread at a time, and with valid buffers and output pointers.

use std::ffi::{c_int, c_void};
use std::slice;

use super::catching;
use super::types::{self, File, IoMethods};

/// `SAFE_APPEND`, `SEQUENTIAL` and `POWERSAFE_OVERWRITE`, which spare SQLite the precautions for a
/// journal that has to survive a crash.
const DEVICE_CHARACTERISTICS: c_int = 0x200 | 0x400 | 0x1000;

/// An open file. Errors are SQLite's result codes.
pub(super) trait Methods {
    /// Returns whether the whole range exists. The rest of the buffer is filled with zeros.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<bool, c_int>;
    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), c_int>;
    fn truncate(&self, bytes: u64) -> Result<(), c_int>;
    fn size(&self) -> Result<u64, c_int>;

    fn lock(&self, _level: c_int) -> Result<(), c_int> {
        Ok(())
    }

    fn unlock(&self, _level: c_int) -> Result<(), c_int> {
        Ok(())
    }

    /// # Safety
    ///
    /// `argument` must be what SQLite documents for `operation`.
    unsafe fn control(&self, _operation: c_int, _argument: *mut c_void) -> Result<(), c_int> {
        Err(types::NOTFOUND)
    }
}

/// The contents of a `sqlite3_file` that the extension has opened.
#[repr(C)]
pub(super) struct OwnFile {
    base: File,
    methods: Box<dyn Methods>,
}

const IO_METHODS: IoMethods = IoMethods {
    version: 1,
    close,
    read,
    write,
    truncate,
    sync,
    size,
    lock,
    unlock,
    check_reserved_lock,
    control,
    sector_size: None,
    device_characteristics,
};

/// Version 2 of `sqlite3_io_methods`.
#[repr(C)]
struct WithSharedMemory {
    base: IoMethods,
    map: extern "C" fn(*mut File, c_int, c_int, c_int, *mut c_void) -> c_int,
    lock: extern "C" fn(*mut File, c_int, c_int, c_int) -> c_int,
    barrier: extern "C" fn(*mut File),
    unmap: extern "C" fn(*mut File, c_int) -> c_int,
}

/// Without shared memory, SQLite ignores a request for WAL mode instead of failing to write it.
static READ_ONLY_METHODS: IoMethods = IO_METHODS;

/// SQLite enters WAL mode only if these methods exist. It opens no WAL, so it maps no memory.
static WRITABLE_METHODS: WithSharedMemory = {
    extern "C" fn map(_: *mut File, _: c_int, _: c_int, _: c_int, _: *mut c_void) -> c_int {
        types::IOERR
    }
    extern "C" fn lock(_: *mut File, _: c_int, _: c_int, _: c_int) -> c_int {
        types::IOERR
    }
    extern "C" fn barrier(_: *mut File) {}
    extern "C" fn unmap(_: *mut File, _: c_int) -> c_int {
        types::OK
    }
    let base = IoMethods {
        version: 2,
        ..IO_METHODS
    };
    WithSharedMemory {
        base,
        map,
        lock,
        barrier,
        unmap,
    }
};

/// Returns whether `methods` are those of a file of the extension.
pub(super) fn is_own(methods: &IoMethods) -> bool {
    std::ptr::eq(methods, &WRITABLE_METHODS.base) || std::ptr::eq(methods, &READ_ONLY_METHODS)
}

/// Initializes `file`, which is opened with `flags`.
///
/// # Safety
///
/// `file` must point to memory for an [`OwnFile`] that holds no open file.
pub(super) unsafe fn install(file: *mut File, methods: Box<dyn Methods>, flags: c_int) {
    let base = File {
        methods: match flags & types::OPEN_READONLY {
            0 => (&raw const WRITABLE_METHODS).cast(),
            _ => &raw const READ_ONLY_METHODS,
        },
    };
    // SAFETY: Guaranteed by the caller.
    unsafe { file.cast::<OwnFile>().write(OwnFile { base, methods }) };
}

/// Calls a method and returns its result code, or `panic_code` after a panic.
///
/// # Safety
///
/// `file` must be open.
unsafe fn call(
    file: *mut File,
    panic_code: c_int,
    action: impl FnOnce(&dyn Methods) -> Result<(), c_int>,
) -> c_int {
    // SAFETY: Guaranteed by the caller.
    let file = unsafe { &*file.cast::<OwnFile>() };
    let result = catching(Err(panic_code), || action(&*file.methods));
    result.err().unwrap_or(types::OK)
}

unsafe extern "C" fn close(file: *mut File) -> c_int {
    // SAFETY: The file is open, and SQLite doesn't use it again.
    let file = unsafe { file.cast::<OwnFile>().read() };
    catching((), || drop(file));
    types::OK
}

unsafe extern "C" fn read(file: *mut File, buffer: *mut u8, length: c_int, offset: i64) -> c_int {
    // SAFETY: The buffer has this length. Its old contents are never read.
    let buffer = unsafe { slice::from_raw_parts_mut(buffer, length.unsigned_abs() as usize) };
    let action = |file: &dyn Methods| match file.read(offset.unsigned_abs(), buffer)? {
        true => Ok(()),
        false => Err(types::IOERR_SHORT_READ),
    };
    // SAFETY: The file is open.
    unsafe { call(file, types::IOERR_READ, action) }
}

unsafe extern "C" fn write(file: *mut File, bytes: *const u8, length: c_int, offset: i64) -> c_int {
    // SAFETY: The buffer has this length.
    let bytes = unsafe { slice::from_raw_parts(bytes, length.unsigned_abs() as usize) };
    let action = |file: &dyn Methods| file.write(offset.unsigned_abs(), bytes);
    // SAFETY: The file is open.
    unsafe { call(file, types::IOERR_WRITE, action) }
}

unsafe extern "C" fn truncate(file: *mut File, bytes: i64) -> c_int {
    let action = |file: &dyn Methods| file.truncate(bytes.unsigned_abs());
    // SAFETY: The file is open.
    unsafe { call(file, types::IOERR_TRUNCATE, action) }
}

extern "C" fn sync(_: *mut File, _: c_int) -> c_int {
    types::OK
}

unsafe extern "C" fn size(file: *mut File, output: *mut i64) -> c_int {
    let mut bytes = 0;
    let action = |file: &dyn Methods| file.size().map(|size| bytes = size);
    // SAFETY: The file is open.
    let code = unsafe { call(file, types::IOERR_FSTAT, action) };
    // SAFETY: The output pointer is valid.
    unsafe { output.write(bytes.cast_signed()) };
    code
}

unsafe extern "C" fn lock(file: *mut File, level: c_int) -> c_int {
    // SAFETY: The file is open.
    unsafe { call(file, types::IOERR_LOCK, |file| file.lock(level)) }
}

unsafe extern "C" fn unlock(file: *mut File, level: c_int) -> c_int {
    // SAFETY: The file is open.
    unsafe { call(file, types::IOERR_LOCK, |file| file.unlock(level)) }
}

/// SQLite calls this only to decide whether an existing journal is hot, and none ever exists.
unsafe extern "C" fn check_reserved_lock(_: *mut File, output: *mut c_int) -> c_int {
    // SAFETY: The output pointer is valid.
    unsafe { output.write(0) };
    types::OK
}

unsafe extern "C" fn control(file: *mut File, operation: c_int, argument: *mut c_void) -> c_int {
    // SAFETY: SQLite passes the argument that belongs to the operation.
    let action = |file: &dyn Methods| unsafe { file.control(operation, argument) };
    // SAFETY: The file is open. The operation may be a commit, whose outcome a panic leaves
    // unknown.
    unsafe { call(file, types::IOERR_FSYNC, action) }
}

extern "C" fn device_characteristics(_: *mut File) -> c_int {
    DEVICE_CHARACTERISTICS
}
