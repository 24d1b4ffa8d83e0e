//! Loadable SQLite extensions: shared libraries that the operator has chosen.
//!
//! A connection can load a library only during [`Library::load_into`]. At any other time, SQLite's
//! loading interface is turned off, and this crate's VFS opens no library. The SQL function
//! `load_extension()` is never turned on.

use crate::error::VfsError;
use rusqlite::{Connection, ffi};
use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::ptr::{self, NonNull};

/// The flags that SQLite's own VFS uses.
const OPEN_FLAGS: c_int = libc::RTLD_NOW | libc::RTLD_GLOBAL;

/// The start of a 64-bit, little-endian ELF file.
const ELF_MAGIC: &[u8] = b"\x7fELF\x02\x01";

/// The numbers of common processors in an ELF header, with their names in Rust.
const ELF_MACHINES: [(u16, &str); 3] = [(62, "x86_64"), (183, "aarch64"), (243, "riscv64")];

thread_local! {
    /// Whether this thread is in [`Library::load_into`].
    static IS_LOADING: Cell<bool> = const { Cell::new(false) };
}

/// A shared library with a SQLite extension.
///
/// The library stays in memory as long as this value exists. Its global state is therefore
/// initialized once, and new connections don't depend on its file.
#[derive(Debug)]
pub struct Library {
    path: PathBuf,
    handle: NonNull<c_void>,
}

// SAFETY: the handle is only passed to `dlclose`, which any thread may call.
unsafe impl Send for Library {}
// SAFETY: no method that takes `&self` uses the handle.
unsafe impl Sync for Library {}

impl Library {
    /// Opens a library, and checks that it can be loaded into a connection.
    ///
    /// This runs the library's code, which can do anything that the process can do. Use only files
    /// that you trust as much as the program itself.
    ///
    /// # Errors
    ///
    /// [`VfsError::Extension`] if the file isn't an extension for this platform, or if its
    /// initialization fails.
    pub fn open(path: &Path) -> Result<Self, VfsError> {
        let library = Self::map(path).map_err(|reason| failure(path, reason))?;
        let sqlite = Connection::open_in_memory().map_err(|source| VfsError::Sqlite {
            operation: "open a connection to check an extension",
            source,
        })?;
        library.load_into(&sqlite)?;
        Ok(library)
    }

    /// Opens the file without SQLite, which would retry with the suffix `.so` and then report only
    /// the second error.
    fn map(path: &Path) -> Result<Self, String> {
        if cfg!(target_feature = "crt-static") {
            let reason = "this binary is statically linked, so it can't load shared libraries; use \
                          a dynamically linked build";
            return Err(reason.to_owned());
        }
        // The loader would search its own directories for a name without a slash.
        let path = std::path::absolute(path).map_err(|error| error.to_string())?;
        check_header(&path).map_err(|error| error.to_string())?;
        if !cfg!(any(target_env = "gnu", target_os = "freebsd")) {
            check_imports(&std::fs::read(&path).map_err(|error| error.to_string())?)?;
        }
        let name = CString::new(path.as_os_str().as_encoded_bytes());
        let name = name.map_err(|error| error.to_string())?;
        // SAFETY: `name` is a C string. The caller trusts the code that this call runs.
        match NonNull::new(unsafe { libc::dlopen(name.as_ptr(), OPEN_FLAGS) }) {
            Some(handle) => Ok(Self { path, handle }),
            None => Err(explain(&path, &loader_error())),
        }
    }

    /// Runs the extension's entry point on a connection. What the extension registers replaces the
    /// functions, collations and modules with the same names.
    ///
    /// The entry point can't write to the database, because that write would belong to no request.
    ///
    /// # Errors
    ///
    /// [`VfsError::Extension`] if the entry point is missing or fails.
    pub fn load_into(&self, sqlite: &Connection) -> Result<(), VfsError> {
        let load = || {
            let query_only: bool =
                sqlite.pragma_query_value(None, "query_only", |row| row.get(0))?;
            sqlite.pragma_update(None, "query_only", true)?;
            let loaded = self.run_entry_point(sqlite);
            sqlite.load_extension_disable()?;
            sqlite.pragma_update(None, "query_only", query_only)?;
            loaded
        };
        load().map_err(|error| failure(&self.path, explain(&self.path, &error.to_string())))
    }

    fn run_entry_point(&self, sqlite: &Connection) -> rusqlite::Result<()> {
        // SAFETY: the handle is only used for the call below, while `sqlite` is borrowed.
        let handle = unsafe { sqlite.handle() };
        // Unlike rusqlite's `load_extension_enable`, this option leaves the SQL function off.
        let option = ffi::SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION;
        // SAFETY: this option takes an int, and a pointer for the result that may be null.
        let code = unsafe { ffi::sqlite3_db_config(handle, option, 1, ptr::null_mut::<c_int>()) };
        debug_assert_eq!(code, ffi::SQLITE_OK);
        IS_LOADING.set(true);
        // SAFETY: the caller of `open` trusts the library.
        let loaded = unsafe { sqlite.load_extension(&self.path, None::<&str>) };
        IS_LOADING.set(false);
        loaded
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        // SAFETY: `dlopen` returned the handle. Each connection holds its own reference.
        unsafe { libc::dlclose(self.handle.as_ptr()) };
    }
}

fn failure(path: &Path, reason: String) -> VfsError {
    let path = path.to_owned();
    VfsError::Extension { path, reason }
}

/// Rejects two kinds of files that the loader handles badly. It reports a library for another
/// processor as a missing file, and crashes on a truncated library.
fn check_header(path: &Path) -> io::Result<()> {
    let (mut file, mut header) = (File::open(path)?, [0; 64]);
    let bytes = file.metadata()?.len();
    if bytes < header.len() as u64 {
        return Err(io::Error::other("the file is not a shared library"));
    }
    file.read_exact(&mut header)?;
    if !header.starts_with(ELF_MAGIC) {
        return Ok(());
    }
    let short = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
    let own = std::env::consts::ARCH;
    let machine = ELF_MACHINES.iter().find(|(number, _)| *number == short(18));
    if let Some((_, other)) = machine.filter(|(_, name)| *name != own) {
        let reason = format!("it was built for {other}, but this host is {own}");
        return Err(io::Error::other(reason));
    }
    // Linkers put the table of sections at the end of the file.
    let sections = u64::from_le_bytes(std::array::from_fn(|index| header[40 + index]));
    let end = sections.saturating_add(u64::from(short(58)) * u64::from(short(60)));
    if end > bytes {
        let reason = format!("the file is truncated: it has {bytes} of {end} bytes");
        return Err(io::Error::other(reason));
    }
    Ok(())
}

/// Rejects a library that names one of the functions which `sqlrep` exports on glibc and FreeBSD.
/// Elsewhere, the library would pass our connection to another SQLite, which crashes the process.
fn check_imports(library: &[u8]) -> Result<(), String> {
    for name in [
        "sqlite3_rtree_geometry_callback",
        "sqlite3_rtree_query_callback",
    ] {
        if library.windows(name.len()).any(|it| it == name.as_bytes()) {
            return Err(format!(
                "it links to {name}, which requires Linux with glibc, or FreeBSD"
            ));
        }
    }
    Ok(())
}

fn loader_error() -> String {
    // SAFETY: `dlerror` has no preconditions.
    let message = unsafe { libc::dlerror() };
    if message.is_null() {
        return "the dynamic loader gave no reason".to_owned();
    }
    // SAFETY: the C string is valid until this thread's next call of the loader.
    let message = unsafe { CStr::from_ptr(message) };
    message.to_string_lossy().into_owned()
}

/// Removes the path from a message of the loader, and adds advice for common mistakes.
fn explain(path: &Path, message: &str) -> String {
    let prefix = format!("{}: ", path.display());
    let message = message.strip_prefix(&prefix).unwrap_or(message);
    let advice = if message.contains("undefined symbol: sqlite3_") && message.ends_with("_init") {
        "; SQLite derives this name of the entry point from the file name, so don't rename the file"
    } else if message.contains("invalid ELF header") {
        "; the file is not a shared library for this system"
    } else if message.contains("failed to map segment") {
        "; the file system may be mounted with noexec"
    } else {
        ""
    };
    format!("{message}{advice}")
}

/// The VFS method that opens a library. It returns null outside [`Library::load_into`].
///
/// # Safety
///
/// `filename` must be a C string.
pub(crate) unsafe extern "C" fn x_dl_open(
    _vfs: *mut ffi::sqlite3_vfs,
    filename: *const c_char,
) -> *mut c_void {
    if !IS_LOADING.get() {
        return ptr::null_mut();
    }
    // SAFETY: `filename` is a C string, and names a library that `Library` has already opened.
    unsafe { libc::dlopen(filename, OPEN_FLAGS) }
}

/// The type that the bindings give to a symbol. SQLite casts it to the type of an entry point.
type Symbol = unsafe extern "C" fn(*mut ffi::sqlite3_vfs, *mut c_void, *const c_char);

/// # Safety
///
/// `library` must be an open handle from [`x_dl_open`], and `symbol` a C string.
pub(crate) unsafe extern "C" fn x_dl_sym(
    _vfs: *mut ffi::sqlite3_vfs,
    library: *mut c_void,
    symbol: *const c_char,
) -> Option<Symbol> {
    // SAFETY: the caller guarantees both arguments.
    let address = unsafe { libc::dlsym(library, symbol) };
    // SAFETY: POSIX guarantees that a function pointer has this representation, and null is `None`.
    unsafe { std::mem::transmute::<*mut c_void, Option<Symbol>>(address) }
}

/// # Safety
///
/// `library` must be an open handle from [`x_dl_open`], and isn't used afterwards.
pub(crate) unsafe extern "C" fn x_dl_close(_vfs: *mut ffi::sqlite3_vfs, library: *mut c_void) {
    // SAFETY: the caller gives up the handle.
    unsafe { libc::dlclose(library) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_that_needs_an_exported_function_is_recognized() {
        check_imports(b"\0_sqlite3_uuid_init\0").unwrap();
        let error = check_imports(b"\0_sqlite3_rtree_query_callback\0").unwrap_err();
        assert!(error.contains("sqlite3_rtree_query_callback"), "{error}");
    }
}
