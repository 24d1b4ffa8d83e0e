//! Support for `LD_PRELOAD`: wrappers of SQLite's open functions, which first register the VFS.
//!
//! A wrapper must call the function that its caller would have called without it. A process can
//! contain several copies of SQLite, and interpreters load theirs outside the global scope, so the
//! wrapper finds that function through the library that its caller belongs to.

use std::ffi::{CStr, c_int};
use std::os::unix::ffi::OsStrExt;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::api::Api;
use super::probe::Probed;
use super::progress::{self, FCNTL_YIELD, Handler};
use super::types::{self, Db, Pointer, ProgressHandler, SetProgressHandler, Text};
use super::{IS_IN_EXTENSION, IS_IN_WRAPPER, catching, os, transaction_end, vfs};

const OPEN_SHAREDCACHE: c_int = 0x2_0000;
const RTLD_LAZY: c_int = 1;
const RTLD_NOLOAD: c_int = 4;
const RTLD_NEXT: Pointer = ptr::without_provenance_mut(usize::MAX);

/// The system's shared SQLite.
const SYSTEM_SQLITE: &CStr = c"libsqlite3.so.0";

/// The beginnings of the names of PHP's own programs, and of Apache, which has it as a module.
const RUNS_PHP: [&[u8]; 3] = [b"php", b"apache2", b"httpd"];

/// Maximum number of stack frames in which to look for the caller.
const FRAMES_MAX: usize = 16;

/// `Dl_info`.
#[repr(C)]
struct AddressInfo {
    file_name: Text,
    file_base: Pointer,
    symbol_name: Text,
    symbol_address: Pointer,
}

unsafe extern "C" {
    fn dlopen(name: Text, flags: c_int) -> Pointer;
    fn dlclose(library: Pointer) -> c_int;
    fn dlsym(library: Pointer, name: Text) -> Pointer;
    fn dladdr(address: Pointer, info: *mut AddressInfo) -> c_int;
    safe fn dlerror() -> Text;
}

#[cfg(not(target_arch = "arm"))]
unsafe extern "C" {
    fn _Unwind_Backtrace(
        visit: unsafe extern "C" fn(Pointer, Pointer) -> c_int,
        data: Pointer,
    ) -> c_int;
    fn _Unwind_GetIP(frame: Pointer) -> Pointer;
}

/// Returns the return addresses of the innermost stack frames.
fn return_addresses() -> Vec<Pointer> {
    let mut addresses = Vec::<Pointer>::with_capacity(FRAMES_MAX);
    // The unwinder of 32-bit ARM has another interface.
    #[cfg(not(target_arch = "arm"))]
    {
        unsafe extern "C" fn visit(frame: Pointer, data: Pointer) -> c_int {
            // SAFETY: The data is the vector of the enclosing function.
            let addresses = unsafe { &mut *data.cast::<Vec<Pointer>>() };
            // SAFETY: The frame is the unwinder's own.
            addresses.push(unsafe { _Unwind_GetIP(frame) });
            // Any value other than 0 stops the walk.
            c_int::from(addresses.len() == FRAMES_MAX)
        }
        // SAFETY: The unwinder passes its second argument to `visit`.
        unsafe { _Unwind_Backtrace(visit, (&raw mut addresses).cast()) };
    }
    addresses
}

/// Describes the loaded file that contains `address`.
fn file_at(address: Pointer) -> Option<AddressInfo> {
    let mut info = std::mem::MaybeUninit::uninit();
    // SAFETY: Any address is allowed, and the output pointer is valid.
    let is_found = unsafe { dladdr(address, info.as_mut_ptr()) } != 0;
    // SAFETY: A successful call sets all fields.
    is_found.then(|| unsafe { info.assume_init() })
}

fn is_in_this_library(address: Pointer) -> bool {
    let base = |address| file_at(address).map(|file| file.file_base);
    base(address) == base(file_at as Pointer)
}

/// A handle of a loaded library.
struct Library(Pointer);

impl Library {
    /// # Safety
    ///
    /// `name` must be a C string.
    unsafe fn open(name: Text, flags: c_int) -> Option<Self> {
        // SAFETY: Guaranteed by the caller.
        let handle = unsafe { dlopen(name, RTLD_LAZY | flags) };
        (!handle.is_null()).then(|| Self(handle))
    }

    fn system_sqlite(flags: c_int) -> Option<Self> {
        // SAFETY: The name is a C string.
        unsafe { Self::open(SYSTEM_SQLITE.as_ptr(), flags) }
    }

    fn containing(address: Pointer) -> Option<Self> {
        let name = file_at(address)?.file_name;
        // SAFETY: The name of a loaded file is a C string.
        unsafe { Self::open(name, RTLD_NOLOAD) }
    }

    /// Looks for a symbol in the library and its dependencies.
    fn symbol(&self, name: &CStr) -> Pointer {
        // SAFETY: The handle is open.
        unsafe { dlsym(self.0, name.as_ptr()) }
    }

    /// Registers the VFS with this SQLite. After a failure, ordinary files still work, and SQLite
    /// rejects markers.
    fn register(&self) {
        // SAFETY: The symbols are looked up by name in one library.
        let api = unsafe { Api::resolve(|name, _| self.symbol(name)) };
        if let Err(error) = api.and_then(vfs::register) {
            crate::warnings::print(&error.to_string());
        }
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        // SAFETY: The handle is open.
        unsafe { dlclose(self.0) };
    }
}

/// Returns whether the program uses the system's SQLite, but the current call doesn't come from it.
pub(super) fn is_outside_system_sqlite() -> bool {
    Library::system_sqlite(RTLD_NOLOAD).is_some_and(|sqlite| {
        let mut callers = return_addresses()
            .into_iter()
            .filter_map(Library::containing);
        callers.all(|caller| caller.0 != sqlite.0)
    })
}

/// Registers the VFS with the system's SQLite, if the current call comes from it.
pub(super) fn register_with_calling_system_sqlite() {
    if let Some(sqlite) = Library::system_sqlite(RTLD_NOLOAD)
        && !is_outside_system_sqlite()
    {
        sqlite.register();
    }
    // The application must not see the errors of these lookups.
    dlerror();
}

/// Makes PHP's `ZipArchive` call the wrappers of the open functions.
///
/// PHP loads its modules with `RTLD_DEEPBIND`, so the libraries that they bring in bypass a
/// preloaded library. A library that is already loaded keeps the normal order of lookups.
pub(super) fn load_libzip_before_php() {
    if has_symbol(c"zend_execute") {
        for name in [c"libzip.so.4", c"libzip.so.5"] {
            // SAFETY: The name is a C string.
            std::mem::forget(unsafe { Library::open(name.as_ptr(), 0) });
            // The library is optional, and the application must not see this error.
            dlerror();
        }
    }
}

fn has_symbol(name: &CStr) -> bool {
    // SAFETY: The name is a C string.
    let symbol = unsafe { dlsym(ptr::null_mut(), name.as_ptr()) };
    // The application must not see the error of this lookup.
    dlerror();
    !symbol.is_null()
}

/// Returns the function of the C library that the wrapper `name` replaces.
///
/// # Safety
///
/// `name` must be a C string.
pub(super) unsafe fn next_function(name: Text) -> Pointer {
    // SAFETY: Guaranteed by the caller.
    let find = |scope| unsafe { dlsym(scope, name) };
    // If the C library precedes this library, the default search finds its function.
    let next = Some(find(RTLD_NEXT)).filter(|function| !function.is_null());
    next.unwrap_or_else(|| find(ptr::null_mut()))
}

/// Evaluates to the function of the C library that the wrapper `$name` replaces. It is found when
/// the library is loaded, because `dlsym` may allocate.
macro_rules! real_function {
    ($name:ident as $type:ty) => {{
        use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};
        use $crate::ffi::{os, preload};
        static REAL: AtomicPtr<std::ffi::c_void> = AtomicPtr::new(std::ptr::null_mut());
        #[cfg_attr(shared_library, used, unsafe(link_section = ".init_array"))]
        static CONSTRUCTOR: extern "C" fn() = resolve;
        extern "C" fn resolve() {
            let name = concat!(stringify!($name), "\0");
            // SAFETY: The name is a C string.
            let function = unsafe { preload::next_function(name.as_ptr().cast()) };
            REAL.store(function, Relaxed);
        }
        // The constructor of another library can run first.
        if REAL.load(Relaxed).is_null() {
            resolve();
        }
        // SAFETY: The C library has this function, with this type.
        unsafe { os::function_at::<$type>(REAL.load(Relaxed)) }
    }};
}
pub(super) use real_function;

/// Returns the function of SQLite that the wrapper `name` replaces.
fn find_real(name: &CStr) -> Option<Pointer> {
    let is_real = |function: &Pointer| !function.is_null() && !is_in_this_library(*function);
    let find_in = |library: Library| Some(library.symbol(name)).filter(is_real);
    // SAFETY: The name is a C string.
    let global = Some(unsafe { dlsym(RTLD_NEXT, name.as_ptr()) });
    let function = global.filter(is_real).or_else(|| {
        let callers = return_addresses().into_iter();
        let callers = callers.filter(|address| !is_in_this_library(*address));
        let libraries = callers.filter_map(Library::containing);
        let system = std::iter::once(RTLD_NOLOAD).filter_map(Library::system_sqlite);
        libraries.chain(system).find_map(find_in)
    });
    // The application must not see the errors of these lookups.
    dlerror();
    function
}

/// Like [`find_real`], and also registers the VFS with that SQLite.
fn prepare(name: &CStr) -> Option<Pointer> {
    let function = find_real(name);
    if let Some(function) = function.filter(|it| !vfs::is_registered_with(it.addr()))
        && let Some(sqlite) = Library::containing(function)
    {
        catching((), || sqlite.register());
    }
    // The registration looks for optional functions.
    dlerror();
    function
}

/// Defines a wrapper of one of SQLite's open functions.
macro_rules! wrapper {
    ($function:ident, $symbol:literal, $is_private:expr $(, $argument:ident: $type:ty)*) => {
        #[cfg_attr(shared_library, unsafe(no_mangle))]
        unsafe extern "C" fn $function(
            name: Text,
            db: *mut *mut Db,
            $($argument: $type),*
        ) -> c_int {
            let Some(address) = catching(None, || prepare($symbol)) else {
                // SAFETY: The output pointer is valid.
                unsafe { db.write(ptr::null_mut()) };
                return types::CANTOPEN;
            };
            type Open = unsafe extern "C" fn(Text, *mut *mut Db $(, $type)*) -> c_int;
            // SAFETY: The function has the same type as its wrapper.
            let real = unsafe { os::function_at::<Open>(address) };
            let outer = IS_IN_WRAPPER.replace($is_private(name));
            // SAFETY: The arguments are the application's own.
            let code = unsafe { real(name, db $(, $argument)*) };
            IS_IN_WRAPPER.set(outer);
            code
        }
    };
}
wrapper!(sqlite3_open, c"sqlite3_open", has_own_cache);
wrapper!(sqlite3_open16, c"sqlite3_open16", |_| false);
wrapper!(
    sqlite3_open_v2,
    c"sqlite3_open_v2",
    |name| flags & OPEN_SHAREDCACHE == 0 && has_own_cache(name),
    flags: c_int,
    vfs_name: Text
);

/// Whether the application has ever made shared caches its default.
static SHARES_CACHES: AtomicBool = AtomicBool::new(false);

/// Returns whether a name certainly opens no shared cache, through which another connection could
/// read undecided pages. The wrappers pass the application's own name, which is null or a C string.
fn has_own_cache(name: Text) -> bool {
    if name.is_null() || SHARES_CACHES.load(Relaxed) {
        return false;
    }
    // SAFETY: See above.
    let name = unsafe { CStr::from_ptr(name) }.to_string_lossy();
    // An escape could hide the parameter.
    (name.split_once('?'))
        .is_none_or(|(_, query)| !query.contains("cache=shared") && !query.contains('%'))
}

/// This wrapper doesn't initialize SQLite, because `sqlite3_config` may follow.
#[cfg_attr(shared_library, unsafe(no_mangle))]
unsafe extern "C" fn sqlite3_enable_shared_cache(is_enabled: c_int) -> c_int {
    let Some(address) = catching(None, || find_real(c"sqlite3_enable_shared_cache")) else {
        return types::ERROR;
    };
    SHARES_CACHES.fetch_or(is_enabled != 0, Relaxed);
    // SAFETY: The function has the same type as its wrapper.
    let real = unsafe { os::function_at::<unsafe extern "C" fn(c_int) -> c_int>(address) };
    // SAFETY: The argument is the application's own.
    unsafe { real(is_enabled) }
}

/// Lets the gate finish its work before the application replaces its handler.
#[cfg_attr(shared_library, unsafe(no_mangle))]
unsafe extern "C" fn sqlite3_progress_handler(
    db: *mut Db,
    period: c_int,
    function: Option<ProgressHandler>,
    argument: Pointer,
) {
    let Some(address) = catching(None, || prepare(c"sqlite3_progress_handler")) else {
        return;
    };
    let is_same_sqlite = |it: &&Probed| it.set_handler as usize == address.addr();
    if let Some(probed) = progress::gated().filter(is_same_sqlite)
        && !db.is_null()
        && !IS_IN_EXTENSION.get()
    {
        let mut handler = Handler {
            period,
            function,
            argument,
        };
        let handler = (&raw mut handler).cast();
        // SAFETY: The connection is the application's own. Other files don't know the operation.
        let code = unsafe { (probed.api.file_control)(db, ptr::null(), FCNTL_YIELD, handler) };
        if code == types::IOERR {
            return;
        }
    }
    // SAFETY: The function has the same type as its wrapper.
    let real = unsafe { os::function_at::<SetProgressHandler>(address) };
    // SAFETY: The arguments are the application's own.
    unsafe { real(db, period, function, argument) }
}

/// Defines a wrapper that notes that the application sets one of the deprecated callbacks.
macro_rules! callback_wrapper {
    ($function:ident, $symbol:literal) => {
        #[cfg_attr(shared_library, unsafe(no_mangle))]
        unsafe extern "C" fn $function(db: *mut Db, callback: Pointer, data: Pointer) -> Pointer {
            if !callback.is_null() && !IS_IN_EXTENSION.get() {
                transaction_end::IS_TAKEN.store(true, Relaxed);
            }
            type Set = unsafe extern "C" fn(*mut Db, Pointer, Pointer) -> Pointer;
            catching(None, || prepare($symbol)).map_or(ptr::null_mut(), |address| {
                // SAFETY: The function has the same type as its wrapper.
                let real = unsafe { os::function_at::<Set>(address) };
                // SAFETY: The arguments are the application's own.
                unsafe { real(db, callback, data) }
            })
        }
    };
}
callback_wrapper!(sqlite3_trace, c"sqlite3_trace");
callback_wrapper!(sqlite3_profile, c"sqlite3_profile");

/// Registers the VFS at startup for programs whose modules bypass preloaded functions, as PHP's do.
/// It isn't the default, because it loads the system's SQLite in place of a program's own, and
/// because `sqlite3_config` fails once SQLite is initialized.
extern "C" fn register_eagerly() {
    catching((), || {
        crate::markers::remember_listed();
        std::sync::LazyLock::force(&crate::generation::GENERATION);
        let is_eager = match std::env::var_os("SQLREP_LIBRARY_EAGER") {
            Some(value) => value == "1",
            None => std::env::current_exe().is_ok_and(|program| {
                let name = program.file_name().unwrap_or_default().as_bytes();
                (RUNS_PHP.iter()).any(|prefix| name.starts_with(prefix))
            }),
        };
        if let Some(sqlite) = is_eager.then(|| Library::system_sqlite(0)).flatten() {
            sqlite.register();
            // Unloading SQLite would undo the registration.
            std::mem::forget(sqlite);
        }
    });
}

#[cfg_attr(shared_library, used, unsafe(link_section = ".init_array"))]
static CONSTRUCTOR: extern "C" fn() = register_eagerly;
