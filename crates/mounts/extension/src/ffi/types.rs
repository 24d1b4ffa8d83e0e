//! SQLite's structures and constants for a VFS.

use std::ffi::{c_char, c_int, c_void};

pub(super) const OK: c_int = 0;
pub(super) const ERROR: c_int = 1;
pub(super) const BUSY: c_int = 5;
pub(super) const LOCKED: c_int = 6;
pub(super) const READONLY: c_int = 8;
pub(super) const INTERRUPT: c_int = 9;
pub(super) const NOTFOUND: c_int = 12;
pub(super) const FULL: c_int = 13;
pub(super) const CANTOPEN: c_int = 14;
pub(super) const NOTICE: c_int = 27;
pub(super) const WARNING: c_int = 28;
pub(super) const CONSTRAINT_FOREIGNKEY: c_int = 0x313;
pub(super) const BUSY_SNAPSHOT: c_int = BUSY | (2 << 8);
pub(super) const IOERR: c_int = 10;
pub(super) const IOERR_READ: c_int = IOERR | (1 << 8);
pub(super) const IOERR_SHORT_READ: c_int = IOERR | (2 << 8);
pub(super) const IOERR_WRITE: c_int = IOERR | (3 << 8);
pub(super) const IOERR_FSYNC: c_int = IOERR | (4 << 8);
pub(super) const IOERR_TRUNCATE: c_int = IOERR | (6 << 8);
pub(super) const IOERR_FSTAT: c_int = IOERR | (7 << 8);
pub(super) const IOERR_LOCK: c_int = IOERR | (15 << 8);

pub(super) const OPEN_READONLY: c_int = 0x1;
pub(super) const OPEN_READWRITE: c_int = 0x2;
pub(super) const OPEN_CREATE: c_int = 0x4;
pub(super) const OPEN_MAIN_DB: c_int = 0x100;
pub(super) const OPEN_MAIN_JOURNAL: c_int = 0x800;
pub(super) const OPEN_WAL: c_int = 0x8_0000;

/// `sqlite3`, which is opaque.
pub(super) type Db = c_void;

/// `sqlite3_file`. SQLite allocates [`Vfs::file_bytes`] bytes for it, and the rest belongs to the
/// VFS that opened the file.
#[repr(C)]
pub(super) struct File {
    pub methods: *const IoMethods,
}

/// Version 1 of `sqlite3_io_methods`, which has neither shared memory nor memory mapping.
#[repr(C)]
pub(super) struct IoMethods {
    pub version: c_int,
    pub close: unsafe extern "C" fn(*mut File) -> c_int,
    pub read: unsafe extern "C" fn(*mut File, *mut u8, c_int, i64) -> c_int,
    pub write: unsafe extern "C" fn(*mut File, *const u8, c_int, i64) -> c_int,
    pub truncate: unsafe extern "C" fn(*mut File, i64) -> c_int,
    pub sync: unsafe extern "C" fn(*mut File, c_int) -> c_int,
    pub size: unsafe extern "C" fn(*mut File, *mut i64) -> c_int,
    pub lock: unsafe extern "C" fn(*mut File, c_int) -> c_int,
    pub unlock: unsafe extern "C" fn(*mut File, c_int) -> c_int,
    pub check_reserved_lock: unsafe extern "C" fn(*mut File, *mut c_int) -> c_int,
    pub control: unsafe extern "C" fn(*mut File, c_int, *mut c_void) -> c_int,
    pub sector_size: Option<unsafe extern "C" fn(*mut File) -> c_int>,
    pub device_characteristics: unsafe extern "C" fn(*mut File) -> c_int,
}

pub(super) type Text = *const c_char;
pub(super) type Pointer = *mut c_void;

/// The callback of `sqlite3_exec`.
pub(super) type RowCallback =
    unsafe extern "C" fn(Pointer, c_int, *const Text, *const Text) -> c_int;

/// Version 3 of `sqlite3_vfs`. An instance of an earlier version lacks the last fields.
#[repr(C)]
pub(super) struct Vfs {
    pub version: c_int,
    pub file_bytes: c_int,
    pub path_bytes_max: c_int,
    pub next: *mut Vfs,
    pub name: Text,
    pub app_data: Pointer,
    pub open: Option<unsafe extern "C" fn(*mut Vfs, Text, *mut File, c_int, *mut c_int) -> c_int>,
    pub delete: Option<unsafe extern "C" fn(*mut Vfs, Text, c_int) -> c_int>,
    pub access: Option<unsafe extern "C" fn(*mut Vfs, Text, c_int, *mut c_int) -> c_int>,
    pub full_pathname: Option<unsafe extern "C" fn(*mut Vfs, Text, c_int, Pointer) -> c_int>,
    pub dl_open: Option<unsafe extern "C" fn(*mut Vfs, Text) -> Pointer>,
    pub dl_error: Option<unsafe extern "C" fn(*mut Vfs, c_int, Pointer)>,
    pub dl_sym: Option<unsafe extern "C" fn(*mut Vfs, Pointer, Text) -> Pointer>,
    pub dl_close: Option<unsafe extern "C" fn(*mut Vfs, Pointer)>,
    pub randomness: Option<unsafe extern "C" fn(*mut Vfs, c_int, Pointer) -> c_int>,
    pub sleep: Option<unsafe extern "C" fn(*mut Vfs, c_int) -> c_int>,
    pub current_time: Option<unsafe extern "C" fn(*mut Vfs, Pointer) -> c_int>,
    pub last_error: Option<unsafe extern "C" fn(*mut Vfs, c_int, Pointer) -> c_int>,
    // Version 2.
    pub current_time_int64: Option<unsafe extern "C" fn(*mut Vfs, Pointer) -> c_int>,
    // Version 3.
    pub set_system_call: Option<unsafe extern "C" fn(*mut Vfs, Text, Pointer) -> c_int>,
    pub get_system_call: Option<unsafe extern "C" fn(*mut Vfs, Text) -> Pointer>,
    pub next_system_call: Option<unsafe extern "C" fn(*mut Vfs, Text) -> Text>,
}

/// The callback of `sqlite3_profile`, which receives a statement's text and its running time.
pub(super) type ProfileCallback = unsafe extern "C" fn(Pointer, Text, u64);

pub(super) type ProgressHandler = unsafe extern "C" fn(Pointer) -> c_int;

/// `sqlite3_progress_handler`.
pub(super) type SetProgressHandler =
    unsafe extern "C" fn(*mut Db, c_int, Option<ProgressHandler>, Pointer);
