//! Transactions on a mount's pages without SQLite, for `sqlrep-fuse`.

mod exclusive;

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use sqlrep_file_format::btree::write_empty_schema;
use sqlrep_file_format::header::{PAGE_COUNT, page_size};
use sqlrep_file_format::page::set_u32;
use sqlrep_pages_wire::{Level, Marker, State, Welcome};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::header::CacheValidity;
use crate::snapshot::Snapshot;
use crate::{markers, sleep};
use exclusive::Exclusion;

pub use crate::control::{
    check_served, create_database, denied, import, notify, report_application, report_troubles,
    send_request, supervise,
};
#[cfg(target_os = "linux")]
pub use crate::ffi::child::{DescriptorLimits, kill_group_on_close, run_unprivileged};
#[cfg(target_os = "linux")]
pub use crate::ffi::os::kill_with_parent;
#[cfg(target_os = "linux")]
pub use crate::ffi::signals::{end_by_signal, inherit_sigpipe};
pub use crate::scans::Scans;
pub use crate::scratch::Scratch;

/// Time for which a place in the writer's queue outlasts its last wait. SQLite's busy handler
/// sleeps for up to 100 ms, and nothing shows that it has given up.
const PLACE_KEPT: Duration = Duration::from_millis(250);

/// The reason why a marker names no cluster.
pub const NOT_SERVED_YET: &str =
    "the node has no cluster yet, or hasn't been started since it was given this mount";

/// Reads and validates the marker at `path`, without causing the node's warning about copies.
pub fn read_marker(path: &Path) -> Result<Marker> {
    let contents = markers::read(path).map_err(|error| Error::Rejected(error.to_string()))?;
    markers::parse(path, &contents)
}

/// Waits for a node that is starting, updates the cluster ID in `marker`, and returns the
/// properties of the mount.
pub fn greet(marker: &mut Marker) -> Result<Welcome> {
    let mut client = Client::new(marker.clone(), 0);
    let mut backoff = client.backoff();
    loop {
        markers::refresh_cluster(&mut client.marker);
        let connected = match client.marker.cluster.is_empty() {
            true => Err(Error::Unavailable(NOT_SERVED_YET.into())),
            false => client.connect(backoff.limit()),
        };
        match connected {
            Ok(()) => break,
            Err(error) => backoff.pause_after(error)?,
        }
    }
    marker.cluster.clone_from(&client.marker.cluster);
    Ok((client.welcome.take()).expect("a connected client has a welcome"))
}

/// One connection to the node. It connects when it is first used, and again after a failure. It
/// never follows the marker to another cluster.
pub struct Connection {
    client: Client,
    snapshot: Option<Snapshot>,
    validity: CacheValidity,
    /// Whether the open transaction has the writer. It is false in exclusive locking mode.
    holds_writer: bool,
    exclusion: Option<Exclusion>,
    /// The client that has stayed in the writer's queue.
    queued: Arc<Place>,
}

impl Connection {
    pub fn new(marker: Marker) -> Self {
        // The version of the application's SQLite is unknown.
        let mut client = Client::new(marker, 0);
        client.follows_marker = false;
        Self {
            client,
            snapshot: None,
            validity: CacheValidity::default(),
            holds_writer: false,
            exclusion: None,
            queued: Arc::default(),
        }
    }

    /// Makes the node show this process ID and program name instead of the caller's own.
    #[must_use]
    pub fn on_behalf_of(mut self, application: Option<(u32, String)>) -> Self {
        self.client.application = application;
        self
    }

    /// Makes commits require this generation of a singleton, in place of the process's own.
    #[must_use]
    pub fn with_generation(mut self, generation: Option<u64>) -> Self {
        self.client.generation = generation.or(self.client.generation);
        self
    }

    /// Pins a state at `level`, or else at the mount's, in place of the previous one. A failure
    /// also releases the writer.
    pub fn begin(&mut self, level: Option<Level>) -> Result<State> {
        self.snapshot = None;
        let begun = self.client.begin(level).inspect_err(|_| {
            self.release();
            self.client.end();
        })?;
        let state = begun.state;
        self.validity.begin(state);
        self.snapshot = Some(Snapshot::new(begun));
        Ok(state)
    }

    /// Releases the writer and the pin.
    pub fn end(&mut self) {
        self.release();
        self.end_exclusion();
        if self.snapshot.take().is_some() {
            self.client.end();
        }
    }

    pub fn is_pinned(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Returns the pinned state with this connection's later commits, if it is known.
    pub fn base(&self) -> Option<State> {
        self.snapshot.as_ref()?.base()
    }

    /// Reads a page of the base. Page 1 of an empty database has an empty schema.
    pub fn read(&mut self, number: u32, image: &mut [u8]) -> Result<()> {
        self.read_stored(number, image)?;
        if number == 1 {
            self.validity.show(image);
        }
        Ok(())
    }

    fn read_stored(&mut self, number: u32, image: &mut [u8]) -> Result<()> {
        let snapshot = self.snapshot.as_mut().ok_or_else(not_pinned)?;
        snapshot.read(&mut self.client, number, image)?;
        if number == 1 && page_size(image) == 0 {
            write_empty_schema(image);
            set_u32(image, PAGE_COUNT, 1);
        }
        Ok(())
    }

    pub fn holds_writer(&self) -> bool {
        self.holds_writer
    }

    /// Acquires the writer if it is free and the base is the newest state.
    pub fn reserve(&mut self) -> Result<()> {
        if !self.holds_writer && !self.is_exclusive() {
            let base = self.base().ok_or(Error::Outdated)?;
            self.client.reserve(Some(base), None)?;
            self.client.start_work();
            self.holds_writer = true;
        }
        Ok(())
    }

    /// Waits in the writer's queue for up to `patience`. The caller must then begin again. If the
    /// next call follows promptly, it continues at the same place.
    pub fn queue(&mut self, patience: Duration) -> Result<()> {
        let wait = waiting_for(patience);
        if let Some(queued) = take_client(&self.queued) {
            self.client = queued;
        }
        let reserved = self.client.reserve_or_stay(None, Some(&wait));
        if matches!(reserved, Err(Error::Busy)) {
            self.keep_place();
        }
        reserved?;
        self.client.end_lease();
        self.client.start_work();
        self.holds_writer = true;
        Ok(())
    }

    /// Leaves the client in the queue for a while, and continues with another.
    fn keep_place(&mut self) {
        let other = self.client.sibling();
        let (client, (guard, taken)) =
            (std::mem::replace(&mut self.client, other), sync_channel(0));
        let queued = Arc::new(Mutex::new(Some((client, guard))));
        let kept = Arc::downgrade(&queued);
        let expiry = std::thread::Builder::new().spawn(move || {
            if taken.recv_timeout(PLACE_KEPT) == Err(RecvTimeoutError::Timeout) {
                drop(kept.upgrade().as_deref().and_then(take_client));
            }
        });
        // Without the thread, the place is given up at once.
        self.queued = expiry.map(|_| queued).unwrap_or_default();
    }

    pub fn release(&mut self) {
        if std::mem::take(&mut self.holds_writer) {
            self.client.release();
        }
    }

    /// Records that the transaction reads a page, which lets it keep the writer if it has that.
    pub fn note_read(&mut self) -> Result<()> {
        let base = self.base().filter(|_| self.holds_writer);
        base.map_or(Ok(()), |base| self.client.note_access(base))
    }

    /// Records that the transaction writes a page, after at least `pages` distinct ones. Fails if
    /// it is known that it can't commit.
    pub fn note_write(&mut self, pages: usize) -> Result<()> {
        // SQLite corrects the checksums in its WAL after the commit, and that must not fail.
        if let Some(base) = self.base().filter(|_| self.holds_writer) {
            self.client.note_write(base)?;
        }
        self.client.check_page_limit(pages)
    }

    /// Commits a database of `size` pages, and releases the writer unless the node keeps it for
    /// exclusive locking mode. `next` fills in the image of a changed page and returns its number,
    /// until it returns `None`. A later image wins.
    pub fn commit(
        &mut self,
        size: u32,
        next: impl FnMut(&mut [u8]) -> Result<Option<u32>>,
    ) -> Result<()> {
        let result = self.write_and_commit(size, next);
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.discard_writes();
            self.validity.commit(snapshot.base());
        }
        self.release();
        result
    }

    fn write_and_commit(
        &mut self,
        size: u32,
        mut next: impl FnMut(&mut [u8]) -> Result<Option<u32>>,
    ) -> Result<()> {
        let page_size = self.snapshot.as_ref().ok_or_else(not_pinned)?.page_size();
        let (mut first, mut image) = (vec![0; page_size], vec![0; page_size]);
        self.read_stored(1, &mut first)?;
        let snapshot = self.snapshot.as_mut().ok_or_else(not_pinned)?;
        let base = snapshot.base().ok_or(Error::Outdated)?;
        while let Some(number) = next(&mut image)? {
            self.client.note_write(base)?;
            if number == 1 {
                self.validity.store(&mut image);
                first.copy_from_slice(&image);
            } else if number <= size {
                snapshot.write(&mut self.client, number, &image)?;
            }
        }
        // Every commit includes page 1, although SQLite in WAL mode often leaves it unchanged.
        set_u32(&mut first, PAGE_COUNT, size);
        snapshot.write(&mut self.client, 1, &first)?;
        snapshot.truncate(size);
        self.client.end_lease();
        // After a failure, the release or the next exclusion discards any pages that were sent.
        self.holds_writer = self.exclusion != Some(Exclusion::Lasting);
        snapshot.commit(&mut self.client)?;
        self.holds_writer = false;
        Ok(())
    }
}

/// A queued client, and a sender whose drop ends the thread that would expire it.
type Place = Mutex<Option<(Client, SyncSender<()>)>>;

fn take_client(place: &Place) -> Option<Client> {
    let mut place = place.lock().unwrap_or_else(PoisonError::into_inner);
    place.take().map(|(client, _)| client)
}

/// Returns a busy handler that waits for up to `patience` from now on.
fn waiting_for(patience: Duration) -> impl Fn() -> bool {
    let deadline = Instant::now() + patience;
    move || {
        let left = deadline.saturating_duration_since(Instant::now());
        !left.is_zero() && sleep::intercept(left)
    }
}

fn not_pinned() -> Error {
    Error::Rejected("a replicated database can't be accessed outside a transaction".into())
}
