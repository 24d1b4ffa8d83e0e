//! One SQLite connection's replicated database file: the meaning of its locks, reads and writes.

use sqlrep_pages_wire::{BeginMode, Level, Marker};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::header::{self, CacheValidity};
use crate::process::Owner;
use crate::snapshot::Snapshot;
use crate::{pragma, sleep};

/// The page size that SQLite gives a new database.
const DEFAULT_PAGE_SIZE: u32 = 4096;

/// The SQLite connection that uses a session.
pub(crate) trait Host {
    /// Returns whether the connection has an open transaction on this file, which prevents SQLite
    /// from beginning again after `SQLITE_BUSY`.
    fn has_read(&self) -> bool;

    /// Returns whether the application has run BEGIN.
    fn is_in_explicit_transaction(&self) -> bool;

    /// Calls the application's busy handler, and returns whether to keep waiting.
    fn call_busy_handler(&self) -> bool;
}

/// SQLite's locks. Readers never block the writer, so all write locks are equivalent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lock {
    None,
    Read,
    Write,
}

pub(crate) struct Session {
    client: Client,
    is_read_only: bool,
    snapshot: Option<Snapshot>,
    validity: CacheValidity,
    holds_writer: bool,
    /// The process that began the write transaction.
    writing_process: Owner,
    /// Whether the last commit preceded SQLite's own commit point, which SQLite has yet to reach.
    is_commit_early: bool,
    /// Whether SQLite has yet to read the header that it reads when it opens a file.
    is_opening: bool,
    pragmas: pragma::Pragmas,
}

impl Session {
    /// Opens a session. It succeeds even if the node is unavailable, so that the application has a
    /// connection on which `PRAGMA sqlrep_status` can explain why its statements fail.
    pub(crate) fn open(marker: Marker, sqlite_version: u32, is_read_only: bool) -> Self {
        let mut client = Client::new(marker, sqlite_version);
        let mut pragmas = pragma::Pragmas::default();
        if let Err(error) = client.connect() {
            pragmas.record_error(&error);
        }
        let welcome = client.welcome.as_ref();
        Self {
            is_read_only: is_read_only || welcome.is_some_and(|welcome| welcome.read_only),
            client,
            snapshot: None,
            validity: CacheValidity::default(),
            holds_writer: false,
            writing_process: Owner::current(),
            is_commit_early: false,
            is_opening: true,
            pragmas,
        }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    pub(crate) fn record_error(&mut self, error: &Error) {
        self.pragmas.record_error(error);
    }

    /// Returns the result of a pragma, or `None` to let SQLite run it.
    pub(crate) fn pragma(&mut self, name: &str, value: Option<&str>) -> Option<String> {
        self.pragmas.run(&mut self.client, name, value)
    }

    pub(crate) fn lock(&mut self, lock: Lock, host: &dyn Host) -> Result<()> {
        let busy_handler = || host.call_busy_handler();
        if self.snapshot.is_none() {
            if self.client.marker.begin == BeginMode::Immediate
                && !self.is_read_only
                && host.is_in_explicit_transaction()
            {
                self.client.reserve(None, Some(&busy_handler))?;
                self.client.end_lease();
                self.start_writing();
            }
            self.begin()?;
        }
        if lock == Lock::Write && !self.holds_writer {
            let base = self.snapshot.as_ref().and_then(Snapshot::base);
            // Waiting is futile after a read, because the transaction ahead will outdate it.
            let handler = (!host.has_read()).then_some(&busy_handler as &dyn Fn() -> bool);
            (self.client).reserve(Some(base.ok_or(Error::Outdated)?), handler)?;
            self.start_writing();
        }
        Ok(())
    }

    fn start_writing(&mut self) {
        self.holds_writer = true;
        self.writing_process = Owner::current();
    }

    /// Begins a read transaction.
    pub(crate) fn begin(&mut self) -> Result<()> {
        // The first attempt of a statement that is retried has already satisfied the level.
        let level = match sleep::take_retry() {
            true => Level::Local,
            false => self.client.marker.level,
        };
        let begun = self.client.begin(level);
        let (state, pages) = begun.inspect_err(|_| {
            self.release_writer();
            self.client.end();
        })?;
        self.validity.begin(state);
        self.snapshot = Some(Snapshot::new(state, pages));
        Ok(())
    }

    /// Lowers the lock to `lock`.
    pub(crate) fn unlock(&mut self, lock: Lock) {
        if let Err(error) = self.reject_rollback_of_commit() {
            self.record_error(&error);
        }
        self.discard_writes();
        self.release_writer();
        if lock == Lock::None && self.snapshot.take().is_some() {
            self.client.end();
        }
    }

    fn discard_writes(&mut self) {
        if let Some(snapshot) = &mut self.snapshot {
            if snapshot.has_writes() {
                self.validity.invalidate();
            }
            snapshot.discard_writes();
        }
    }

    fn release_writer(&mut self) {
        if std::mem::take(&mut self.holds_writer) {
            self.client.release();
        }
    }

    /// Runs `action` in the open transaction. An application that accesses the file directly has no
    /// lock, and gets a transaction for this one call.
    fn in_transaction<T>(
        &mut self,
        action: impl FnOnce(&mut Snapshot, &mut Client, &mut CacheValidity) -> Result<T>,
    ) -> Result<T> {
        let is_temporary = self.snapshot.is_none();
        if is_temporary {
            self.begin()?;
        }
        let snapshot = self.snapshot.as_mut().expect("a transaction is open");
        let result = action(snapshot, &mut self.client, &mut self.validity);
        if is_temporary {
            self.validity.invalidate();
            self.unlock(Lock::None);
        }
        result
    }

    pub(crate) fn size(&mut self) -> Result<u64> {
        self.in_transaction(|snapshot, _, _| Ok(snapshot.bytes()))
    }

    /// Fills `buffer`, with zeros beyond the end. Returns whether the whole range exists.
    pub(crate) fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<bool> {
        if std::mem::take(&mut self.is_opening) && (offset, buffer.len()) == (0, 100) {
            // SQLite reads the real header again in its first transaction. A page size here is the
            // only way to choose that of an empty database, but it also disables `auto_vacuum`.
            buffer.fill(0);
            match self.client.welcome.as_ref().map(|w| w.page_size) {
                None | Some(DEFAULT_PAGE_SIZE) => {}
                Some(page_size) => header::set_page_size(buffer, page_size),
            }
            return Ok(true);
        }
        let cache_test = (header::CHANGE_COUNTER as u64, header::CACHE_TEST_BYTES);
        if (offset, buffer.len()) == cache_test && self.snapshot.is_some() {
            buffer.copy_from_slice(&self.validity.test());
            return Ok(true);
        }
        self.in_transaction(|snapshot, client, validity| {
            let page_size = snapshot.page_size();
            let (mut position, mut rest) = (offset, buffer);
            while !rest.is_empty() && position < snapshot.bytes() {
                let within = usize::try_from(position % page_size as u64).unwrap_or_default();
                let number = snapshot.whole_pages(position - within as u64)? + 1;
                let (part, later) = rest.split_at_mut(rest.len().min(page_size - within));
                let mut read_page = |image: &mut [u8]| {
                    snapshot.read(client, number, image)?;
                    if number == 1 {
                        validity.show(image);
                    }
                    Ok::<_, Error>(())
                };
                if part.len() == page_size {
                    read_page(part)?;
                } else {
                    let mut image = vec![0; page_size];
                    read_page(&mut image)?;
                    part.copy_from_slice(&image[within..within + part.len()]);
                }
                position += part.len() as u64;
                rest = later;
            }
            rest.fill(0);
            Ok(rest.is_empty())
        })
    }

    pub(crate) fn write(&mut self, offset: u64, image: &[u8]) -> Result<()> {
        self.reject_rollback_of_commit()?;
        let snapshot = self.snapshot.as_mut().ok_or_else(not_locked)?;
        let number = snapshot.whole_pages(offset + image.len() as u64)?;
        if number != 1 || image.len() != snapshot.page_size() {
            return snapshot.write(&mut self.client, number, image);
        }
        let mut image = image.to_vec();
        self.validity.store(&mut image);
        snapshot.write(&mut self.client, 1, &image)
    }

    pub(crate) fn truncate(&mut self, bytes: u64) -> Result<()> {
        let snapshot = self.snapshot.as_mut().ok_or_else(not_locked)?;
        snapshot.truncate(snapshot.whole_pages(bytes)?);
        Ok(())
    }

    /// Commits the written pages, if there are any, and releases the writer.
    pub(crate) fn commit(&mut self) -> Result<()> {
        self.is_commit_early = false;
        let result = match &mut self.snapshot {
            Some(snapshot) if snapshot.has_writes() => {
                self.client.end_lease();
                // After a failure, the release also discards any pages that were sent.
                self.holds_writer = true;
                let committed = match self.writing_process.is_inherited() {
                    true => Err(Error::Rejected(
                        "a transaction that began before fork() can't commit in the child".into(),
                    )),
                    false => snapshot.commit(&mut self.client),
                };
                committed.map(|was_changed| {
                    self.holds_writer = false;
                    self.validity.commit(snapshot.base());
                    if was_changed {
                        self.validity.invalidate();
                    }
                })
            }
            _ => Ok(()),
        };
        // In exclusive locking mode, no unlock follows.
        self.unlock(Lock::Read);
        result
    }

    /// Commits in phase one of a transaction that also writes other files, which can still fail.
    pub(crate) fn commit_early(&mut self) -> Result<()> {
        self.commit()?;
        self.is_commit_early = true;
        Ok(())
    }

    /// Fails if SQLite is rolling back an early commit. The rollback restores the old pages in
    /// SQLite's cache, so a later write would mix them with the committed pages. An error makes
    /// SQLite discard that cache, even if a cursor is open.
    fn reject_rollback_of_commit(&mut self) -> Result<()> {
        if !std::mem::take(&mut self.is_commit_early) {
            return Ok(());
        }
        self.validity.invalidate();
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.forbid_writes();
        }
        Err(Error::Rejected(
            "the transaction was committed to the replicated database, but failed in another \
             attached database"
                .into(),
        ))
    }
}

fn not_locked() -> Error {
    Error::Rejected("a replicated database can't be written without a lock".into())
}
