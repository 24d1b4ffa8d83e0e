//! A replicated database file, which connects SQLite's calls to a [`Session`].

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::io;
use std::path::{Path, PathBuf};

use super::api::Api;
use super::file::Methods;
use super::types::{self, Db, Pointer, Text};
use crate::error::{self, Error};
use crate::markers::OpenMarker;
use crate::session::{Host, Lock, Session};

const FCNTL_VFSNAME: c_int = 12;
const FCNTL_PRAGMA: c_int = 14;
const FCNTL_BUSYHANDLER: c_int = 15;
const FCNTL_MMAP_SIZE: c_int = 18;
const FCNTL_SYNC: c_int = 21;
const FCNTL_COMMIT_PHASETWO: c_int = 22;
const FCNTL_PDB: c_int = 30;

/// The argument of `FCNTL_BUSYHANDLER`.
#[repr(C)]
#[derive(Clone, Copy)]
struct BusyHandler {
    function: Option<unsafe extern "C" fn(Pointer) -> c_int>,
    argument: Pointer,
}

/// The argument of `FCNTL_PRAGMA`.
#[repr(C)]
struct Pragma {
    result: *mut c_char,
    name: Text,
    value: Text,
}

/// Returns the result code for an error in an operation whose own error code is `io_code`.
///
/// Only a lock may fail with a code other than `SQLITE_IOERR` or `SQLITE_FULL`. After any other
/// code from a commit, SQLite would keep the rejected pages in its cache, and after `SQLITE_BUSY` a
/// repeated COMMIT would succeed without writing anything.
pub(super) fn result_code(error: &Error, io_code: c_int) -> c_int {
    match (error, io_code) {
        (Error::Busy, types::IOERR_LOCK) => types::BUSY,
        (Error::Outdated, types::IOERR_LOCK) => types::BUSY_SNAPSHOT,
        (Error::ReadOnly(_), types::IOERR_LOCK) => types::READONLY,
        (Error::TooLarge(_), _) => types::FULL,
        (Error::Scratch(cause), _) if cause.kind() == io::ErrorKind::StorageFull => types::FULL,
        (Error::Unknown(_), types::IOERR_WRITE) => types::IOERR_FSYNC,
        _ => io_code,
    }
}

fn lock_of(level: c_int) -> Lock {
    match level {
        0 => Lock::None,
        1 => Lock::Read,
        _ => Lock::Write,
    }
}

pub(super) struct Database {
    api: &'static Api,
    /// SQLite's own pointer to the file's name, which identifies the file in its connection.
    name: Text,
    path: PathBuf,
    /// Empty during a call. A panic drops the session, which releases everything on the node and
    /// makes all later calls fail.
    session: Cell<Option<Box<Session>>>,
    /// Where SQLite stores the connection that currently uses the file.
    db: Cell<*const *mut Db>,
    busy_handler: Cell<Option<BusyHandler>>,
    _open: OpenMarker,
}

impl Database {
    pub(super) fn new(api: &'static Api, name: Text, path: &Path, session: Session) -> Self {
        Self {
            api,
            name,
            path: path.to_owned(),
            session: Cell::new(Some(Box::new(session))),
            db: Cell::new(std::ptr::null()),
            busy_handler: Cell::new(None),
            _open: OpenMarker::new(path),
        }
    }

    fn with_session<T>(
        &self,
        io_code: c_int,
        action: impl FnOnce(&mut Session) -> error::Result<T>,
    ) -> Result<T, c_int> {
        let mut session = self.session.take().ok_or(io_code)?;
        let result = action(&mut session).inspect_err(|error| session.record_error(error));
        self.session.set(Some(session));
        result.map_err(|error| {
            let code = result_code(&error, io_code);
            if !matches!(code, types::BUSY | types::BUSY_SNAPSHOT) {
                self.api.log_error(code, &self.path, &error);
            }
            code
        })
    }

    fn db(&self) -> Option<*mut Db> {
        // SAFETY: The pointer is null, or points into the b-tree that owns this file.
        unsafe { self.db.get().as_ref() }.copied()
    }

    /// Returns the names of the connection's databases. Before SQLite 3.39, only `main` is known.
    fn schemas(&self, db: *mut Db) -> impl Iterator<Item = Text> {
        let names = (0..).map(move |index| match (index, self.api.db_name) {
            (0, _) => c"main".as_ptr(),
            // SAFETY: The connection is open, and this thread is inside one of its calls.
            (_, Some(db_name)) => unsafe { db_name(db, index) },
            (_, None) => std::ptr::null(),
        });
        names.take_while(|name| !name.is_null())
    }

    /// Returns whether the connection runs VACUUM, which attaches its output under a name of its
    /// own.
    fn is_vacuuming(&self, db: *mut Db) -> bool {
        self.schemas(db).last().is_some_and(|name| {
            // SAFETY: The name is a C string.
            let suffix = unsafe { CStr::from_ptr(name) }
                .to_bytes()
                .strip_prefix(b"vacuum_");
            suffix.is_some_and(|suffix| suffix == b"db" || suffix.len() == 16)
        })
    }

    /// Returns the name under which the connection has this file, or null if it is unknown.
    fn schema(&self, db: *mut Db) -> Text {
        let mut names = self.schemas(db);
        // SAFETY: The connection is open, and has a database of this name.
        let own = names.find(|name| unsafe { (self.api.db_filename)(db, *name) } == self.name);
        own.unwrap_or(std::ptr::null())
    }

    /// # Safety
    ///
    /// The name must be a C string, and the value must be a C string or null.
    unsafe fn pragma(&self, pragma: &mut Pragma) -> Result<(), c_int> {
        // SAFETY: Guaranteed by the caller.
        let text = |text| unsafe { CStr::from_ptr(text) }.to_string_lossy();
        let name = text(pragma.name);
        let value = (!pragma.value.is_null()).then(|| text(pragma.value));
        let run = |session: &mut Session| Ok(session.pragma(&name, value.as_deref()));
        let result = self.with_session(types::IOERR, run)?;
        pragma.result = self.api.allocate(&result.ok_or(types::NOTFOUND)?);
        Ok(())
    }
}

impl Host for Database {
    fn has_read(&self) -> bool {
        // SAFETY: The connection is open. A null schema selects all of its files.
        let state = |db| unsafe { (self.api.txn_state)(db, self.schema(db)) };
        self.db().is_none_or(|db| state(db) != 0)
    }

    fn is_in_explicit_transaction(&self) -> bool {
        // SAFETY: The connection is open.
        let has_begun = |db| unsafe { (self.api.get_autocommit)(db) } == 0;
        // VACUUM INTO runs a BEGIN of its own, but only reads.
        (self.db()).is_some_and(|db| has_begun(db) && !self.is_vacuuming(db))
    }

    fn call_busy_handler(&self) -> bool {
        let Some(BusyHandler {
            function: Some(function),
            argument,
        }) = self.busy_handler.get()
        else {
            return false;
        };
        // SAFETY: SQLite provides the handler for use during calls on this file.
        unsafe { function(argument) != 0 }
    }
}

impl Methods for Database {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<bool, c_int> {
        self.with_session(types::IOERR_READ, |session| session.read(offset, buffer))
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), c_int> {
        self.with_session(types::IOERR_WRITE, |session| session.write(offset, bytes))
    }

    fn truncate(&self, bytes: u64) -> Result<(), c_int> {
        self.with_session(types::IOERR_TRUNCATE, |session| session.truncate(bytes))
    }

    fn size(&self) -> Result<u64, c_int> {
        self.with_session(types::IOERR_FSTAT, Session::size)
    }

    fn lock(&self, level: c_int) -> Result<(), c_int> {
        let lock = lock_of(level);
        self.with_session(types::IOERR_LOCK, |session| session.lock(lock, self))
    }

    fn unlock(&self, level: c_int) -> Result<(), c_int> {
        self.with_session(types::IOERR_LOCK, |session| {
            session.unlock(lock_of(level));
            Ok(())
        })
    }

    unsafe fn control(&self, operation: c_int, argument: *mut c_void) -> Result<(), c_int> {
        match operation {
            FCNTL_COMMIT_PHASETWO => self.with_session(types::IOERR_WRITE, Session::commit)?,
            // The argument names a super-journal. SQLite then ignores the result of phase two, so
            // this is the last point at which a failure reaches the application.
            FCNTL_SYNC if !argument.is_null() => {
                self.with_session(types::IOERR_WRITE, Session::commit_early)?;
            }
            FCNTL_PDB => self.db.set(argument.cast()),
            FCNTL_BUSYHANDLER => {
                // SAFETY: The argument has this type.
                let handler = unsafe { argument.cast::<BusyHandler>().read() };
                self.busy_handler.set(Some(handler));
            }
            FCNTL_PRAGMA => {
                // SAFETY: The argument has this type.
                let pragma = unsafe { &mut *argument.cast::<Pragma>() };
                // SAFETY: SQLite has set the name and the value.
                unsafe { self.pragma(pragma) }?;
            }
            // SAFETY: The argument has this type.
            FCNTL_MMAP_SIZE => unsafe { argument.cast::<i64>().write(0) },
            FCNTL_VFSNAME => {
                let name = self.api.allocate("sqlrep");
                // SAFETY: The argument has this type.
                unsafe { argument.cast::<*mut c_char>().write(name) };
            }
            _ => return Err(types::NOTFOUND),
        }
        Ok(())
    }
}
