//! A replicated database file, which connects SQLite's calls to a [`Session`].

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::io;
use std::path::Path;

use sqlrep_pages_wire::Level;

use super::api::Api;
use super::connection::{BusyHandler, Connection};
use super::file::Methods;
use super::progress::{FCNTL_PROGRESS, FCNTL_YIELD, Handler};
use super::transaction_end::FCNTL_TRANSACTION_END;
use super::types::{self, Text};
use crate::application::ApplicationConnection;
use crate::error::{self, Error};
use crate::markers::OpenMarker;
use crate::pragma::{Action, Pragmas};
use crate::session::{Lock, Session};

const FCNTL_SIZE_HINT: c_int = 5;
const FCNTL_CHUNK_SIZE: c_int = 6;
const FCNTL_PERSIST_WAL: c_int = 10;
const FCNTL_VFSNAME: c_int = 12;
const FCNTL_PRAGMA: c_int = 14;
const FCNTL_BUSYHANDLER: c_int = 15;
const FCNTL_MMAP_SIZE: c_int = 18;
const FCNTL_SYNC: c_int = 21;
const FCNTL_COMMIT_PHASETWO: c_int = 22;
const FCNTL_PDB: c_int = 30;

/// The extension's own operation, which calls [`Pragmas::before_lock`]. Any statement restarts the
/// busy timeout, unless it runs within a file control.
const FCNTL_BEFORE_LOCK: c_int = c_int::from_be_bytes(*b"SRlk");

/// The argument of `FCNTL_PRAGMA`.
#[repr(C)]
struct Pragma {
    result: *mut c_char,
    name: Text,
    value: *mut c_char,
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
    connection: Connection,
    pragmas: Pragmas,
    /// Empty during a call. A panic drops the session, which releases everything on the node and
    /// makes all later calls fail.
    session: Cell<Option<Box<Session>>>,
    /// The value of `FCNTL_PERSIST_WAL`, which has no effect, because there is no WAL file.
    persists_wal: Cell<bool>,
    _open: OpenMarker,
}

impl Database {
    pub(super) fn new(api: &'static Api, name: Text, path: &Path, session: Session) -> Self {
        Self {
            api,
            connection: Connection::new(api, name, path),
            pragmas: Pragmas::default(),
            session: Cell::new(Some(Box::new(session))),
            persists_wal: Cell::new(false),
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
                self.api.log_error(code, &self.connection.path, &error);
            }
            code
        })
    }

    /// # Safety
    ///
    /// The name must be a C string, and the value must be a writable C string or null.
    unsafe fn pragma(&self, pragma: &mut Pragma) -> Result<(), c_int> {
        let text = |text| {
            // SAFETY: Guaranteed by the caller.
            unsafe { CStr::from_ptr(text) }
                .to_string_lossy()
                .to_ascii_lowercase()
        };
        let name = text(pragma.name);
        let value = (!pragma.value.is_null()).then(|| text(pragma.value));
        let action = if name == "sqlrep_status" {
            Action::Return(self.with_session(types::IOERR, |session| Ok(session.status()))?)
        } else {
            let mount = self.with_session(types::IOERR, |session| Ok(session.mount()))?;
            (self.pragmas).prepare(&self.connection, &mount, &name, value.as_deref())?
        };
        match action {
            Action::Run => Err(types::NOTFOUND),
            Action::RunWithEmptyValue => {
                // SAFETY: Guaranteed by the caller.
                if let Some(first) = unsafe { pragma.value.as_mut() } {
                    *first = 0;
                }
                Err(types::NOTFOUND)
            }
            Action::Return(result) => {
                pragma.result = self.api.allocate(&result);
                Ok(())
            }
            Action::Fail(message) => {
                pragma.result = self.api.allocate(message);
                Err(types::ERROR)
            }
        }
    }
}

impl Methods for Database {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<bool, c_int> {
        self.with_session(types::IOERR_READ, |session| {
            session.read(offset, buffer, &self.connection)
        })
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), c_int> {
        self.with_session(types::IOERR_WRITE, |session| {
            session.write(offset, bytes, &self.connection)
        })
    }

    fn truncate(&self, bytes: u64) -> Result<(), c_int> {
        self.with_session(types::IOERR_TRUNCATE, |session| session.truncate(bytes))
    }

    fn size(&self) -> Result<u64, c_int> {
        self.with_session(types::IOERR_FSTAT, Session::size)
    }

    fn lock(&self, level: c_int) -> Result<(), c_int> {
        let host = &self.connection;
        if host.is_attached() {
            // See `checkpoint`. After `SQLITE_BUSY`, SQLite would call the busy handler.
            if host.is_checkpointing() {
                return Err(types::LOCKED);
            }
            let prepared = host.control(FCNTL_BEFORE_LOCK);
            prepared.unwrap_or_else(|| self.pragmas.before_lock(host))?;
        }
        self.with_session(types::IOERR_WRITE, |session| session.confirm_writer(host))?;
        self.with_session(types::IOERR_LOCK, |session| {
            if self.pragmas.is_entering_wal() {
                session.begin_at(Some(Level::Local))?;
            }
            session.lock(lock_of(level), host)
        })
    }

    fn unlock(&self, level: c_int) -> Result<(), c_int> {
        if lock_of(level) == Lock::None {
            self.pragmas.on_unlock(&self.connection);
        }
        self.with_session(types::IOERR_LOCK, |session| {
            session.unlock(lock_of(level), &self.connection);
            Ok(())
        })
    }

    unsafe fn control(&self, operation: c_int, argument: *mut c_void) -> Result<(), c_int> {
        let host = &self.connection;
        match operation {
            FCNTL_COMMIT_PHASETWO => {
                self.with_session(types::IOERR_WRITE, |session| session.finish_commit(host))?;
            }
            FCNTL_SYNC => {
                let has_super_journal = !argument.is_null();
                self.with_session(types::IOERR_WRITE, |session| {
                    session.sync(has_super_journal, host)
                })?;
            }
            FCNTL_BEFORE_LOCK => self.pragmas.before_lock(host)?,
            FCNTL_TRANSACTION_END if !host.is_writing() => {
                self.with_session(types::IOERR, |session| {
                    session.end_write(host);
                    Ok(())
                })?;
            }
            FCNTL_PROGRESS if host.resume_steps() => {}
            FCNTL_PROGRESS => self.with_session(types::INTERRUPT, |it| it.on_progress(host))?,
            FCNTL_YIELD => {
                // SAFETY: The argument has this type.
                let handler = unsafe { argument.cast::<Handler>().read() };
                let decided = self.with_session(types::IOERR, |session| session.decide(host));
                decided.inspect_err(|_| host.progress.deferred.set(Some(handler)))?;
            }
            FCNTL_PDB => host.attach(argument.cast()),
            FCNTL_BUSYHANDLER => {
                // SAFETY: The argument has this type.
                let handler = unsafe { argument.cast::<BusyHandler>().read() };
                host.busy_handler.set(Some(handler));
            }
            FCNTL_PRAGMA => {
                // SAFETY: The argument has this type.
                let pragma = unsafe { &mut *argument.cast::<Pragma>() };
                // SAFETY: SQLite passes its own allocated copies of the name and the value.
                unsafe { self.pragma(pragma) }?;
            }
            // SAFETY: The argument has this type.
            FCNTL_MMAP_SIZE => unsafe { argument.cast::<i64>().write(0) },
            // The node allocates the file's space.
            FCNTL_SIZE_HINT | FCNTL_CHUNK_SIZE => {}
            FCNTL_PERSIST_WAL => {
                // SAFETY: The argument has this type.
                let value = unsafe { &mut *argument.cast::<c_int>() };
                match *value {
                    ..0 => *value = c_int::from(self.persists_wal.get()),
                    new => self.persists_wal.set(new != 0),
                }
            }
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
