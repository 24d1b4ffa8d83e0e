//! One SQLite connection's replicated database file: the meaning of its locks, reads and writes.

mod gate;

use sqlrep_file_format::header;
use sqlrep_pages_wire::directory::OpenMode;
use sqlrep_pages_wire::{BeginMode, Level, Marker, State};

use crate::application::{ApplicationConnection, CommitOrder};
use crate::client::{Begun, Client, is_shell, soon};
use crate::error::{Error, Result};
use crate::header::{CACHE_TEST_BYTES, CacheValidity, DEFAULT_PAGE_SIZE};
use crate::process::Owner;
use crate::snapshot::Snapshot;
use crate::steps::{Kind, Statement};
use crate::wal_mode::WalMode;
use crate::{pragma, sleep, snapshot};
use gate::Gate;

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
    gate: Gate,
    holds_writer: bool,
    /// The statements that were running when the connection last lost its turn at the writer.
    outdated: Option<u64>,
    /// Whether the busy handler is known to sleep through SQLite, as that of a timeout does.
    sleeps_in_sqlite: bool,
    /// The process that began the write transaction.
    writing_process: Owner,
    /// Whether the last commit preceded SQLite's own commit point, which SQLite has yet to reach.
    is_commit_early: bool,
    /// Whether SQLite has yet to read the header that it reads when it opens a file.
    is_opening: bool,
    /// Whether the open transaction has written a header in WAL mode.
    has_wal_header: bool,
    wal_mode: WalMode,
    last_error: Option<String>,
}

impl Session {
    /// Opens a session. It succeeds even if the node is unavailable, so that the application has a
    /// connection on which `PRAGMA sqlrep_status` can explain why its statements fail.
    pub(crate) fn open(marker: Marker, sqlite_version: u32, is_read_only: bool) -> Self {
        let mut client = Client::new(marker, sqlite_version);
        client.unpark();
        let connected = client.connect(soon());
        Self::of(client, connected, sqlite_version, is_read_only)
    }

    /// Like [`open`](Self::open), for a file in a mounted directory. It waits for the node, because
    /// the name may have another database, or none, by the time of the first statement.
    pub(crate) fn open_in_directory(
        (marker, mode, is_file_writer): (Marker, OpenMode, bool),
        sqlite_version: u32,
        is_read_only: bool,
    ) -> Result<Self> {
        let mut client = Client::new(marker, sqlite_version);
        (client.open_mode, client.is_file_writer) = (mode, is_file_writer);
        let mut backoff = client.backoff();
        while let Err(error) = client.connect(backoff.limit()) {
            backoff.pause_after(error)?;
        }
        Ok(Self::of(client, Ok(()), sqlite_version, is_read_only))
    }

    fn of(client: Client, connected: Result<()>, sqlite_version: u32, is_read_only: bool) -> Self {
        let last_error = connected.err().map(|error| error.to_string());
        let welcome = client.welcome.as_ref();
        Self {
            is_read_only: is_read_only || welcome.is_some_and(|welcome| welcome.read_only),
            wal_mode: WalMode::new(&client.marker, sqlite_version),
            client,
            snapshot: None,
            validity: CacheValidity::default(),
            gate: Gate::default(),
            holds_writer: false,
            outdated: None,
            sleeps_in_sqlite: false,
            writing_process: Owner::current(),
            is_commit_early: false,
            is_opening: true,
            has_wal_header: false,
            last_error,
        }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    pub(crate) fn record_error(&mut self, error: &Error) {
        self.last_error = Some(error.to_string());
    }

    pub(crate) fn mount(&self) -> pragma::Mount {
        pragma::Mount {
            page_size: self
                .client
                .welcome
                .as_ref()
                .map(|welcome| welcome.page_size),
            is_read_only: self.is_read_only,
            mode: self.wal_mode.stored.clone(),
        }
    }

    /// Returns the result of `PRAGMA sqlrep_status`.
    pub(crate) fn status(&mut self) -> String {
        let node = self.client.status();
        let node = node.unwrap_or_else(|error| format!("node_error: {error}"));
        let level = match self.client.marker.level {
            Level::Linearizable => "linearizable",
            Level::Local => "none",
        };
        format!(
            "last_error: {}\nsocket: {}\nlevel: {level}\ncached_pages: {}\n\
             pages_read_directly: {}\n{}",
            self.last_error.as_deref().unwrap_or("none"),
            self.client.marker.socket.display(),
            self.client.database.with(|database| database.cache.len()),
            self.client.direct_reads,
            node.trim_end(),
        )
    }

    pub(crate) fn lock(&mut self, lock: Lock, host: &dyn ApplicationConnection) -> Result<()> {
        if self.snapshot.is_none() {
            self.begin_for_statement(host)?;
        }
        if lock == Lock::Read {
            self.wal_mode.begin();
        }
        // A change of the journal mode commits nothing, so it must not compete with writers. If the
        // transaction has other changes after all, the node obtains the writer for its commit.
        if lock == Lock::Write && !self.holds_writer && !host.is_setting_journal_mode() {
            self.reserve(host)?;
            self.start_writing();
        }
        self.gate.may_restart &= lock != Lock::Write;
        Ok(())
    }

    /// Begins a transaction, with the writer if the statement is going to need it.
    fn begin_for_statement(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        self.explain_vacuum_into(host);
        // The shell's commands, such as `.dump`, read in transactions of their own, and don't all
        // report that they failed to get a lock.
        let is_immediate = self.client.marker.begin == BeginMode::Immediate
            && !self.is_read_only
            && !is_shell()
            && host.is_in_explicit_transaction();
        // A retry that read first would be outdated again at its next turn.
        let is_retry = (self.outdated.take()).is_some_and(|it| it == host.running_statements());
        // Finding the statement takes time for each prepared one, and a lease makes a read free.
        let is_sought = is_immediate || is_retry || self.client.contention().has_queued;
        let is_hurried = self.is_read_only || (!is_sought && self.client.has_lease());
        let running = if is_hurried {
            Vec::new()
        } else {
            host.statements()
        };
        let is_write = |it: &Statement| matches!(it.kind, Kind::Write | Kind::BeginImmediate);
        let writes_here = matches!(&running[..], [only] if is_write(only)) && host.has_only_main();
        if is_immediate || is_retry || writes_here {
            let level = level_of_retry();
            if is_retry {
                self.sleeps_in_sqlite = level.is_some();
            }
            self.begin_writing(level, &running, host)?;
        } else {
            host.disarm();
            self.begin()?;
        }
        self.gate.may_restart = is_hurried || running.iter().any(|it| it.kind == Kind::Write);
        if is_immediate {
            host.watch_for_end();
        }
        Ok(())
    }

    /// Obtains the writer for the open transaction.
    fn reserve(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        let base = self.snapshot.as_ref().and_then(Snapshot::base);
        let base = Some(base.ok_or(Error::Outdated)?);
        // Waiting is futile after a read, because the transaction ahead will outdate it.
        if host.has_read() && host.knows_schema() {
            return self.client.reserve(base, None);
        }
        // After a wait, SQLite calls the handler once more to restart the outdated transaction.
        // That is harmless if its sleep can be skipped. For any other handler, the restart comes
        // first and the wait second, so that it isn't called while the writer is free.
        let waits = self.sleeps_in_sqlite || host.has_read();
        let handler = || waits && host.call_busy_handler();
        let reserved = self.client.reserve(base, Some(&handler));
        match reserved {
            Err(Error::Busy) if !waits => sleep::skip_next(),
            Err(Error::Outdated) => {}
            _ => return reserved,
        }
        self.outdated = Some(host.running_statements());
        reserved
    }

    /// SQLite reports a lack of memory if it can't set the page size of VACUUM's output.
    fn explain_vacuum_into(&self, host: &dyn ApplicationConnection) {
        let page_size = self.client.welcome.as_ref().map(|it| it.page_size);
        if page_size.is_some_and(|size| size != DEFAULT_PAGE_SIZE) && host.is_vacuum_output() {
            host.warn(
                "VACUUM INTO a mount fails with \"out of memory\" unless the cluster's page size \
                 is 4096; use SQLite's backup API, or an ordinary file and `sqlrep load`",
            );
        }
    }

    /// Checks that the transaction still has the writer, if another file will commit first. SQLite
    /// locks all files before it commits any, so a failure at that point rolls back all of them.
    /// The node responds from its own state, which may lag, so the commit itself can still fail.
    pub(crate) fn confirm_writer(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        if self.is_lost() {
            return Err(snapshot::lost());
        }
        if !self.holds_writer || host.commit_order() != CommitOrder::AfterOtherFile {
            return Ok(());
        }
        let base = self.snapshot.as_ref().and_then(Snapshot::base);
        self.client
            .reserve(Some(base.ok_or(Error::Outdated)?), None)
    }

    fn start_writing(&mut self) {
        self.holds_writer = true;
        self.writing_process = Owner::current();
        self.client.start_work();
    }

    /// Returns the base of a transaction that has obtained the writer.
    fn writing_base(&self) -> Option<State> {
        self.snapshot.as_ref().filter(|_| self.holds_writer)?.base()
    }

    /// Obtains the writer, of which the node may have made an offer, and begins a transaction.
    fn begin_writing(
        &mut self,
        level: Option<Level>,
        running: &[Statement],
        host: &dyn ApplicationConnection,
    ) -> Result<()> {
        let may_chain = self.may_chain(running, host);
        let handler = || host.call_busy_handler();
        let mut begun = self.client.acquire(level, may_chain, &handler);
        let undecided = begun.as_ref().ok().and_then(|it| it.undecided.as_ref());
        match undecided.map(|it| self.gate.open(it.has_same_header, running, host)) {
            Some(true) => {}
            Some(false) => {
                host.disarm();
                begun = self.client.acquire(Some(Level::Local), false, &handler);
            }
            None => host.disarm(),
        }
        self.start_writing();
        self.enter(begun)
    }

    /// Begins a read transaction.
    pub(crate) fn begin(&mut self) -> Result<()> {
        self.begin_at(level_of_retry())
    }

    /// Begins a read transaction at `level` or else at the mount's, unless a transaction is open.
    pub(crate) fn begin_at(&mut self, level: Option<Level>) -> Result<()> {
        if self.snapshot.is_some() {
            return Ok(());
        }
        let begun = self.client.begin(level);
        self.enter(begun)
    }

    fn enter(&mut self, begun: Result<Begun>) -> Result<()> {
        let begun = begun.inspect_err(|_| {
            self.release_writer();
            self.client.end();
        })?;
        (self.validity).begin(begun.undecided.as_ref().map_or(begun.state, |it| it.state));
        self.snapshot = Some(Snapshot::new(begun));
        Ok(())
    }

    /// Lowers the lock to `lock` for SQLite.
    pub(crate) fn unlock(&mut self, lock: Lock, host: &dyn ApplicationConnection) {
        let ends = lock == Lock::None && self.snapshot.is_some();
        self.end_write(host);
        self.lower(lock);
        if ends {
            self.rest_gate(host);
        }
    }

    /// Releases the writer, and fails the statement that does so if the predecessors are lost.
    pub(crate) fn end_write(&mut self, host: &dyn ApplicationConnection) {
        let was_undecided = self.is_undecided();
        self.release_writer();
        self.note_end(was_undecided, host);
    }

    fn lower(&mut self, lock: Lock) {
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
        self.has_wal_header = false;
        if let Some(snapshot) = &mut self.snapshot {
            if snapshot.has_writes() {
                self.validity.invalidate();
            }
            snapshot.discard_writes();
        }
    }

    fn release_writer(&mut self) {
        // SQLite would ignore an error.
        if let Err(error) = self.confirm_base() {
            self.record_error(&error);
        }
        if std::mem::take(&mut self.holds_writer) {
            self.client.release();
        }
    }

    /// Ends a transaction that has read undecided commits without writing, once they are decided.
    fn confirm_base(&mut self) -> Result<()> {
        let Some(snapshot) = self.snapshot.as_mut().filter(|it| it.is_undecided()) else {
            return Ok(());
        };
        snapshot.confirm_base(&mut self.client)?;
        self.holds_writer = false;
        Ok(())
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
            self.lower(Lock::None);
        }
        result
    }

    pub(crate) fn size(&mut self) -> Result<u64> {
        if self.wal_mode.check_size() {
            return Ok(0);
        }
        self.in_transaction(|snapshot, _, _| Ok(snapshot.bytes()))
    }

    /// Fills `buffer`, with zeros beyond the end. Returns whether the whole range exists.
    pub(crate) fn read(
        &mut self,
        offset: u64,
        buffer: &mut [u8],
        host: &dyn ApplicationConnection,
    ) -> Result<bool> {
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
        let cache_test = (header::CHANGE_COUNTER as u64, CACHE_TEST_BYTES);
        if (offset, buffer.len()) == cache_test && self.snapshot.is_some() {
            buffer.copy_from_slice(&self.validity.test());
            return Ok(true);
        }
        if let Some(base) = self.writing_base() {
            self.client.note_access(base)?;
        }
        if (self.snapshot.as_ref()).is_some_and(|it| it.has_undecided_page(offset, buffer.len())) {
            self.before_undecided_read(host)?;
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

    pub(crate) fn write(
        &mut self,
        offset: u64,
        image: &[u8],
        host: &dyn ApplicationConnection,
    ) -> Result<()> {
        self.write_page(offset, image).map_err(|error| {
            // A commit writes page 1 first.
            let is_partial = host.commit_order() == CommitOrder::AfterOtherFile
                && (offset == 0 || self.is_committing().unwrap_or(true));
            if is_partial {
                partly_committed(&error)
            } else {
                error
            }
        })
    }

    fn write_page(&mut self, offset: u64, image: &[u8]) -> Result<()> {
        self.reject_rollback_of_commit()?;
        if let Some(base) = self.writing_base() {
            self.client.note_write(base)?;
        }
        let snapshot = self.snapshot.as_mut().ok_or_else(not_locked)?;
        let number = snapshot.whole_pages(offset + image.len() as u64)?;
        if number != 1 || image.len() != snapshot.page_size() {
            return snapshot.write(&mut self.client, number, image);
        }
        self.has_wal_header = header::is_in_wal_mode(image);
        let mut image = image.to_vec();
        self.validity.store(&mut image);
        snapshot.write(&mut self.client, 1, &image)
    }

    pub(crate) fn truncate(&mut self, bytes: u64) -> Result<()> {
        let snapshot = self.snapshot.as_mut().ok_or_else(not_locked)?;
        snapshot.truncate(snapshot.whole_pages(bytes)?);
        Ok(())
    }

    fn is_committing(&mut self) -> Result<bool> {
        let snapshot = self.snapshot.as_mut().ok_or_else(not_locked)?;
        snapshot.is_committing(&mut self.client)
    }

    /// Ends phase one of a commit, or a rollback. Commits now if phase two would be too late to
    /// roll back the other files. With a super-journal, SQLite even ignores errors in phase two.
    pub(crate) fn sync(
        &mut self,
        has_super_journal: bool,
        host: &dyn ApplicationConnection,
    ) -> Result<()> {
        let order = host.commit_order();
        let mut commit_if_due = || {
            if has_super_journal || (order != CommitOrder::PhaseTwo && self.is_committing()?) {
                self.commit(host)?;
                self.is_commit_early = true;
            }
            Ok(())
        };
        commit_if_due().map_err(|error| match order {
            CommitOrder::AfterOtherFile => partly_committed(&error),
            _ => error,
        })
    }

    /// Runs phase two of a commit.
    pub(crate) fn finish_commit(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        self.commit(host)
            .map_err(|error| match host.commit_order() {
                CommitOrder::PhaseTwo | CommitOrder::Unknown => error,
                _ => partly_committed(&error),
            })
    }

    /// Commits the written pages, if there are any, and releases the writer.
    fn commit(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        self.is_commit_early = false;
        let result = (self.before_commit(host))
            .and_then(|()| self.commit_pages())
            .and_then(|()| self.confirm_base());
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.doubt_base();
        }
        if result.is_ok() && self.has_wal_header {
            self.wal_mode.enter();
        }
        // In exclusive locking mode, no unlock follows.
        self.lower(Lock::Read);
        result
    }

    fn commit_pages(&mut self) -> Result<()> {
        let Some(snapshot) = self.snapshot.as_mut().filter(|it| it.has_writes()) else {
            return Ok(());
        };
        if self.has_wal_header && snapshot.changes_only_format(&mut self.client)? {
            return Ok(());
        }
        self.client.end_lease();
        // After a failure, the release also discards any pages that were sent.
        self.holds_writer = true;
        if self.writing_process.is_inherited() {
            return Err(Error::Rejected(
                "a transaction that began before fork() can't commit in the child".into(),
            ));
        }
        let was_changed = snapshot.commit(&mut self.client)?;
        self.holds_writer = false;
        self.validity.commit(snapshot.base());
        if was_changed {
            self.validity.invalidate();
        }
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

impl Drop for Session {
    fn drop(&mut self) {
        if self.snapshot.is_none() && !self.holds_writer && !std::thread::panicking() {
            self.client.park();
        }
    }
}

/// The first attempt of a statement that is retried has already satisfied the mount's level.
fn level_of_retry() -> Option<Level> {
    sleep::take_retry().then_some(Level::Local)
}

/// Describes a failure that must not be reported as a rollback.
fn partly_committed(error: &Error) -> Error {
    Error::Unknown(format!(
        "SQLite had already committed any changes to another file when the replicated database \
         failed ({error}); open the mount as the main database, so that it commits first, \
         and change only one mount in a transaction"
    ))
}

fn not_locked() -> Error {
    Error::Rejected("a replicated database can't be written without a lock".into())
}
