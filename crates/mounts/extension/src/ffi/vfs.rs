//! The VFS, which handles markers and their journals, and passes everything else to the VFS that
//! was the default before it.
//!
//! SQLite calls each method with arguments that are valid as its documentation describes. The first
//! one isn't always the registered [`Shim`]: a library such as PROJ copies the methods of the
//! default VFS into its own. Each copy of SQLite therefore gets its own instances of the methods,
//! which find their shim in a slot.

use std::ffi::{CStr, OsStr, c_int};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};
use std::time::Duration;

use sqlrep_pages_wire::directory::OpenMode;
use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};

use super::api::Api;
use super::database::Database;
use super::file::{self, OwnFile};
use super::journal::Journal;
use super::types::{self, File, Pointer, Text, Vfs};
use super::{catching, first_write, os};
use crate::error::{Error, Result};
use crate::session::Session;
use crate::{directory, markers, neighbors, wal_mode};

const NAME: &CStr = c"sqlrep";

/// A registered VFS. It is never freed.
#[repr(C)]
struct Shim {
    base: Vfs,
    inner: Inner,
}

struct Inner {
    api: Api,
    /// The previous default VFS.
    below: *mut Vfs,
}

/// The shims of the first copies of SQLite in the process.
static SLOTS: [AtomicPtr<Vfs>; NO_SLOT] = [const { AtomicPtr::new(ptr::null_mut()) }; NO_SLOT];

/// The slot of all further shims, whose methods rely on their first argument.
const NO_SLOT: usize = 4;

/// Returns the shim that a method of `SLOT` belongs to, given the method's first argument.
fn shim<const SLOT: usize>(vfs: *mut Vfs) -> *mut Vfs {
    (SLOTS.get(SLOT)).map_or(vfs, |slot| slot.load(Ordering::Acquire))
}

/// # Safety
///
/// `vfs` must point to a [`Shim`].
unsafe fn inner(vfs: *mut Vfs) -> &'static Inner {
    // SAFETY: Guaranteed by the caller. SQLite modifies only `base`.
    unsafe { &(*vfs.cast::<Shim>()).inner }
}

/// Reads a field of a registered VFS, without a reference to the fields that SQLite modifies.
macro_rules! field {
    ($vfs:expr, $field:ident) => {{
        let vfs: *mut Vfs = $vfs;
        // SAFETY: The VFS is registered, and its version has this field.
        unsafe { (*vfs).$field }
    }};
}

/// Defines functions that call the method of the same name of the VFS below.
macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty, $absent:expr;)*) => {$(
        unsafe extern "C" fn $name<const SLOT: usize>(
            vfs: *mut Vfs,
            $($argument: $type),*
        ) -> $result {
            // SAFETY: The slot is filled before its methods are registered.
            let below = unsafe { inner(shim::<SLOT>(vfs)) }.below;
            match field!(below, $name) {
                // SAFETY: The arguments are SQLite's own.
                Some(method) => unsafe { method(below, $($argument),*) },
                None => $absent,
            }
        }
    )*};
}

forward! {
    open(name: Text, file: *mut File, flags: c_int, actual: *mut c_int) -> c_int, types::CANTOPEN;
    delete(name: Text, sync: c_int) -> c_int, types::IOERR;
    access(name: Text, flags: c_int, output: *mut c_int) -> c_int, types::IOERR;
    full_pathname(name: Text, length: c_int, output: Pointer) -> c_int, types::CANTOPEN;
    dl_open(name: Text) -> Pointer, ptr::null_mut();
    dl_error(length: c_int, output: Pointer) -> (), ();
    dl_sym(library: Pointer, name: Text) -> Pointer, ptr::null_mut();
    dl_close(library: Pointer) -> (), ();
    randomness(length: c_int, output: Pointer) -> c_int, 0;
    sleep(microseconds: c_int) -> c_int, 0;
    current_time(output: Pointer) -> c_int, types::IOERR;
    last_error(length: c_int, output: Pointer) -> c_int, 0;
    current_time_int64(output: Pointer) -> c_int, types::IOERR;
    set_system_call(name: Text, function: Pointer) -> c_int, types::NOTFOUND;
    get_system_call(name: Text) -> Pointer, ptr::null_mut();
    next_system_call(name: Text) -> Text, ptr::null();
}

/// Makes the extension the default VFS of the SQLite that `api` belongs to. It can be repeated.
pub(super) fn register(api: Api) -> Result<()> {
    // SAFETY: The name is null, which selects the default, or a C string.
    let find = |name| unsafe { (api.vfs_find)(name) };
    let (below, existing) = (find(ptr::null()), find(NAME.as_ptr()));
    if below.is_null() {
        return Err(Error::Rejected("SQLite has no default VFS".into()));
    }
    let vfs = if existing.is_null() {
        os::watch_forks();
        allocate_shim(api, below)
    } else if field!(existing, app_data) == below.cast() {
        // After `sqlite3_shutdown`, SQLite makes its own VFS the default again.
        existing
    } else {
        return Ok(());
    };
    // SAFETY: The VFS is valid and is never freed.
    match unsafe { (api.vfs_register)(vfs, 1) } {
        types::OK => Ok(()),
        code => Err(Error::Rejected(format!(
            "failed to register the VFS: SQLite error {code}"
        ))),
    }
}

/// Returns whether `function` is one that a wrapper calls, of a SQLite whose default VFS is already
/// the extension. That saves the lookup of all its functions at each open.
#[cfg(all(any(shared_library, test), target_os = "linux"))]
pub(super) fn is_registered_with(function: usize) -> bool {
    let shims = SLOTS.iter().map(|slot| slot.load(Ordering::Acquire));
    shims.filter(|shim| !shim.is_null()).any(|shim| {
        // SAFETY: A slot holds a shim.
        let api = &unsafe { inner(shim) }.api;
        let is_own = function == api.open as usize
            || api
                .progress_handler
                .is_some_and(|it| function == it as usize);
        // SAFETY: That SQLite is loaded, because the caller has just found its function.
        is_own && unsafe { (api.vfs_find)(ptr::null()) } == shim
    })
}

fn allocate_shim(api: Api, below: *mut Vfs) -> *mut Vfs {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let index = COUNT.fetch_add(1, Ordering::Relaxed);
    let new = match index {
        0 => new_shim::<0>,
        1 => new_shim::<1>,
        2 => new_shim::<2>,
        3 => new_shim::<3>,
        NO_SLOT.. => new_shim::<NO_SLOT>,
    };
    let vfs = Box::into_raw(Box::new(new(api, below))).cast();
    if let Some(slot) = SLOTS.get(index) {
        slot.store(vfs, Ordering::Release);
    }
    vfs
}

fn new_shim<const SLOT: usize>(api: Api, below: *mut Vfs) -> Shim {
    let version = field!(below, version).min(3);
    let has_int64_time = version >= 2 && field!(below, current_time_int64).is_some();
    let own_bytes = c_int::try_from(size_of::<OwnFile>()).unwrap_or(c_int::MAX);
    let base = Vfs {
        version,
        file_bytes: field!(below, file_bytes).max(own_bytes),
        path_bytes_max: field!(below, path_bytes_max),
        next: ptr::null_mut(),
        name: NAME.as_ptr(),
        app_data: below.cast(),
        open: Some(open_any::<SLOT>),
        delete: Some(delete_any::<SLOT>),
        access: Some(access_any::<SLOT>),
        full_pathname: Some(full_pathname::<SLOT>),
        dl_open: Some(dl_open::<SLOT>),
        dl_error: Some(dl_error::<SLOT>),
        dl_sym: Some(dl_sym::<SLOT>),
        dl_close: Some(dl_close::<SLOT>),
        randomness: Some(randomness::<SLOT>),
        sleep: Some(sleep_or_wait::<SLOT>),
        current_time: Some(current_time::<SLOT>),
        last_error: Some(last_error::<SLOT>),
        current_time_int64: has_int64_time.then_some(current_time_int64::<SLOT>),
        set_system_call: Some(set_system_call::<SLOT>),
        get_system_call: Some(get_system_call::<SLOT>),
        next_system_call: Some(next_system_call::<SLOT>),
    };
    let inner = Inner { api, below };
    Shim { base, inner }
}

/// # Safety
///
/// `name` must be null, or a C string that outlives the result.
unsafe fn path_of<'a>(name: Text) -> Option<&'a Path> {
    // SAFETY: Guaranteed by the caller.
    let name = (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) })?;
    Some(Path::new(OsStr::from_bytes(name.to_bytes())))
}

/// # Safety
///
/// `name` must be null or a C string.
unsafe fn is_own_journal(name: Text) -> bool {
    // SAFETY: Guaranteed by the caller.
    let path = unsafe { path_of(name) };
    catching(false, || path.is_some_and(markers::is_journal))
}

unsafe extern "C" fn delete_any<const SLOT: usize>(
    vfs: *mut Vfs,
    name: Text,
    sync: c_int,
) -> c_int {
    // SAFETY: The name is a C string.
    if unsafe { is_own_journal(name) } {
        return types::OK;
    }
    // SAFETY: The arguments are SQLite's own.
    unsafe { delete::<SLOT>(vfs, name, sync) }
}

unsafe extern "C" fn access_any<const SLOT: usize>(
    vfs: *mut Vfs,
    name: Text,
    flags: c_int,
    out: *mut c_int,
) -> c_int {
    // SAFETY: The name is a C string.
    if unsafe { is_own_journal(name) } {
        // SAFETY: As above.
        let exists = unsafe { path_of(name) }.is_some_and(wal_mode::check_journal);
        // SAFETY: The output pointer is valid.
        unsafe { out.write(exists.into()) };
        return types::OK;
    }
    // SAFETY: The arguments are SQLite's own.
    unsafe { access::<SLOT>(vfs, name, flags, out) }
}

unsafe extern "C" fn sleep_or_wait<const SLOT: usize>(vfs: *mut Vfs, microseconds: c_int) -> c_int {
    let duration = Duration::from_micros(u64::try_from(microseconds).unwrap_or(0));
    if catching(false, || crate::sleep::intercept(duration)) {
        return microseconds;
    }
    // SAFETY: The arguments are SQLite's own.
    unsafe { sleep::<SLOT>(vfs, microseconds) }
}

/// The arguments of a call of `xOpen` for a named file, which are valid during that call.
struct Opening<'a> {
    vfs: *mut Vfs,
    api: &'static Api,
    name: Text,
    path: &'a Path,
    file: *mut File,
    flags: c_int,
    actual_flags: *mut c_int,
}

unsafe extern "C" fn open_any<const SLOT: usize>(
    vfs: *mut Vfs,
    name: Text,
    file: *mut File,
    flags: c_int,
    actual_flags: *mut c_int,
) -> c_int {
    // SAFETY: The name is null or a C string.
    let Some(path) = (unsafe { path_of(name) }) else {
        // SAFETY: The arguments are SQLite's own.
        return unsafe { open::<SLOT>(vfs, name, file, flags, actual_flags) };
    };
    let vfs = shim::<SLOT>(vfs);
    // SAFETY: The slot is filled before its methods are registered.
    let api = &unsafe { inner(vfs) }.api;
    let opening = Opening {
        vfs,
        api,
        name,
        path,
        file,
        flags,
        actual_flags,
    };
    opening.mark_closed();
    let code = catching(types::CANTOPEN, || {
        opening.run().unwrap_or_else(|error| {
            api.log_error(types::CANTOPEN, path, &error);
            types::CANTOPEN
        })
    });
    if code == types::OK {
        catching((), || opening.watch_neighbor());
    }
    code
}

impl Opening<'_> {
    fn run(&self) -> Result<c_int> {
        if self.flags & types::OPEN_MAIN_DB != 0 {
            return self.open_database();
        }
        if !markers::is_journal(self.path) {
            return Ok(self.open_below(self.flags));
        }
        if self.flags & types::OPEN_MAIN_JOURNAL == 0 {
            return Err(Error::Rejected("a replicated database has no WAL".into()));
        }
        let journal = Journal::new(self.api, self.path.to_owned());
        Ok(self.install(Box::new(journal), self.flags))
    }

    fn open_database(&self) -> Result<c_int> {
        if let Some(marker) = directory::marker_of(self.path)? {
            return self.open_mounted(marker);
        }
        let requirement = markers::requirement(self.path);
        if requirement.is_some()
            && let Some(contents) = markers::read_unnoticed(self.path)
        {
            return self.open_marker(&contents);
        }
        let code = self.open_below(match requirement {
            Some(_) => self.flags & !types::OPEN_CREATE,
            None => self.flags,
        });
        let contents = (code == types::OK).then(|| self.read_marker()).flatten();
        if contents.is_none() && requirement.is_none() {
            return Ok(code);
        }
        self.close_below();
        let Some(contents) = contents else {
            let denied = (code != types::OK)
                .then(|| markers::denied(self.path))
                .flatten();
            return denied.or(requirement).map_or(Ok(code), Err);
        };
        self.open_marker(&contents)
    }

    fn open_marker(&self, contents: &[u8]) -> Result<c_int> {
        self.open_mounted(markers::parse(self.path, contents)?)
    }

    fn open_mounted(&self, marker: Marker) -> Result<c_int> {
        // SAFETY: The name is that of a main database.
        let has_parameter = |parameter| unsafe { self.api.has_parameter(self.name, parameter) };
        if has_parameter(c"nolock") {
            let message = "a replicated database can't be opened with nolock=1";
            return Err(Error::Rejected(message.into()));
        }
        let is_read_only = self.flags & types::OPEN_READONLY != 0;
        let version = self.api.version.unsigned_abs();
        let mode = match self.flags & types::OPEN_CREATE {
            0 => OpenMode::Existing,
            _ => OpenMode::Create,
        };
        let mut session = match directory::is_file(&marker) {
            true => {
                let open = |is_writer: bool| {
                    Session::open_in_directory((marker, mode, is_writer), version, is_read_only)
                };
                #[cfg(target_os = "linux")]
                let opened = crate::held::guarding(self.path, open);
                #[cfg(not(target_os = "linux"))]
                let opened = open(false);
                opened?
            }
            false => Session::open(marker, version, is_read_only),
        };
        // SQLite never locks an immutable file, so the connection has one endless transaction.
        if has_parameter(c"immutable") {
            session.begin()?;
        }
        // The permissions of the socket apply, not those of the marker.
        let flags = match session.is_read_only() {
            true => {
                self.flags & !(types::OPEN_READWRITE | types::OPEN_CREATE) | types::OPEN_READONLY
            }
            false => self.flags,
        };
        let database = Database::new(self.api, self.name, self.path, session);
        Ok(self.install(Box::new(database), flags))
    }

    /// Arranges to notice a write if the open file belongs to an ordinary database.
    fn watch_neighbor(&self) {
        let name = self.path.as_os_str().as_bytes();
        let kinds = types::OPEN_MAIN_DB | types::OPEN_WAL;
        let database = match self.flags & kinds {
            types::OPEN_MAIN_DB => Some(name),
            types::OPEN_WAL => name.strip_suffix(b"-wal"),
            _ => None,
        };
        if let Some(database) = database.map(OsStr::from_bytes)
            && self.methods().is_some_and(|methods| !file::is_own(methods))
            && let Some(neighbor) = neighbors::Neighbor::of(Path::new(database))
        {
            // SAFETY: The file has just been opened.
            unsafe { first_write::watch(self.file, neighbor) };
        }
    }

    fn open_below(&self, flags: c_int) -> c_int {
        // SAFETY: The arguments are SQLite's own, and the file isn't open.
        unsafe { open::<NO_SLOT>(self.vfs, self.name, self.file, flags, self.actual_flags) }
    }

    fn methods(&self) -> Option<&types::IoMethods> {
        // SAFETY: The file is valid.
        let methods = unsafe { (*self.file).methods };
        // SAFETY: The pointer is null or was set by the VFS below, and every version of the table
        // starts with these fields.
        unsafe { methods.as_ref() }
    }

    /// Returns the contents of the file if it is a marker.
    ///
    /// The file is read through the VFS below, because closing a descriptor of our own would drop
    /// all of the process's POSIX locks on an ordinary database.
    fn read_marker(&self) -> Option<Vec<u8>> {
        let methods = self.methods()?;
        let read = |length: usize| {
            let mut bytes = vec![0; length];
            let length = c_int::try_from(length).ok()?;
            // SAFETY: The file is open, and the buffer has this length.
            let code = unsafe { (methods.read)(self.file, bytes.as_mut_ptr(), length, 0) };
            matches!(code, types::OK | types::IOERR_SHORT_READ).then_some(bytes)
        };
        // SQLite itself begins with a read of this size, so every VFS supports it.
        read(100).filter(|start| Marker::is_marker(start))?;
        let mut contents = read(MARKER_BYTES_MAX + 1)?;
        contents.truncate(contents.iter().rposition(|byte| *byte != 0)? + 1);
        Some(contents)
    }

    fn close_below(&self) {
        if let Some(methods) = self.methods() {
            // SAFETY: The file is open. Nothing was written, so the result is irrelevant.
            unsafe { (methods.close)(self.file) };
        }
        self.mark_closed();
    }

    fn mark_closed(&self) {
        let methods = ptr::null();
        // SAFETY: The file is valid.
        unsafe { self.file.write(File { methods }) };
    }

    fn install(&self, methods: Box<dyn file::Methods>, flags: c_int) -> c_int {
        // SAFETY: The file isn't open, and has the size that the shim declares.
        unsafe { file::install(self.file, methods, flags) };
        if !self.actual_flags.is_null() {
            // SAFETY: The output pointer is valid.
            unsafe { self.actual_flags.write(flags) };
        }
        types::OK
    }
}
