//! The database as one transaction sees it: a pinned state and the connection's own writes.

use sqlrep_file_format::header::{CHANGE_COUNTER, PAGE_COUNT, page_size};
use sqlrep_file_format::page::{lock_page, u32_at};
use sqlrep_pages_wire::{CommitKey, IMAGE_BYTES_MAX, Pages, State};

use crate::client::{Begun, Client};
use crate::direct_reads::DirectReads;
use crate::error::{Error, Result};
use crate::overlay::Overlay;
use crate::scans::Scans;
use crate::{commit, header};

/// Maximum number of committed pages that are copied to the process's cache. A bulk write would
/// otherwise displace the pages that are being read, and its COMMIT would wait for the copies.
const CACHED_COMMIT_PAGES_MAX: usize = 32;

/// Returns the error of a transaction whose predecessors may have failed.
pub(crate) fn lost() -> Error {
    Error::SnapshotLost(
        "the transaction began on a chained commit that may have been lost; nothing was written, \
         so roll it back and run it again"
            .into(),
    )
}

pub(crate) struct Snapshot {
    pinned: State,
    /// The state after the connection's own commits, or `None` if it is unknown.
    base: Option<State>,
    /// The number of pages after the connection's own commits.
    base_size: u32,
    /// The number of pages, including uncommitted changes.
    size: u32,
    overlay: Overlay,
    /// The node's last response. The process's cache doesn't accept it if another thread has moved
    /// that cache to a newer state.
    received: Pages,
    /// The pages of other connections' commits after the pinned state. They were undecided when the
    /// transaction began, so no cache may have them.
    inherited: Pages,
    /// The last of those commits, until it is known to have succeeded.
    predecessor: Option<CommitKey>,
    /// Whether those commits may have failed.
    is_lost: bool,
    scans: Scans,
    direct: DirectReads,
}

impl Snapshot {
    pub(crate) fn new(begun: Begun) -> Self {
        let (base, predecessor, inherited) = match begun.undecided {
            Some(it) => (it.state, Some(it.predecessor), it.pages),
            None => (begun.state, None, Pages::default()),
        };
        Self {
            pinned: begun.state,
            base: Some(base),
            base_size: base.pages,
            size: base.pages,
            overlay: Overlay::default(),
            received: begun.pages,
            inherited,
            predecessor,
            is_lost: false,
            scans: Scans::default(),
            direct: DirectReads::new(begun.state),
        }
    }

    /// Returns whether the transaction has read commits whose outcome it doesn't know.
    pub(crate) fn is_undecided(&self) -> bool {
        self.predecessor.is_some()
    }

    /// Returns whether those commits may have failed.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Returns whether such a commit has written a page other than the first in this range.
    pub(crate) fn has_undecided_page(&self, offset: u64, length: usize) -> bool {
        let page_size = u64::from(self.pinned.page_size);
        let numbers =
            (offset / page_size + 1).max(2)..=(offset + length as u64).div_ceil(page_size);
        let mut inherited = self.inherited.numbers.iter();
        self.is_undecided() && inherited.any(|it| numbers.contains(&u64::from(*it)))
    }

    /// Like [`confirm_base`](Self::confirm_base), but keeps the writer if it can.
    pub(crate) fn decide(&mut self, client: &mut Client) -> Result<()> {
        // The node grants the writer only on a base that is durable.
        if self.is_undecided() && client.reserve(self.base, None).is_ok() {
            self.predecessor = None;
        }
        self.confirm_base(client)
    }

    /// Releases the writer, and waits for the commits that the transaction has read. Unless they
    /// have succeeded, it fails, and so do all later reads.
    pub(crate) fn confirm_base(&mut self, client: &mut Client) -> Result<()> {
        let Some(key) = self.predecessor else {
            return Ok(());
        };
        let confirmed = commit::confirm(client, key, self.pinned);
        match confirmed {
            Ok(()) => self.predecessor = None,
            Err(_) => self.doubt_base(),
        }
        confirmed
    }

    /// Ends all access to the pages of commits whose outcome is still unknown.
    pub(crate) fn doubt_base(&mut self) {
        if self.predecessor.take().is_some() {
            (self.is_lost, self.base) = (true, None);
        }
    }

    pub(crate) fn base(&self) -> Option<State> {
        self.base
    }

    pub(crate) fn forbid_writes(&mut self) {
        self.base = None;
    }

    pub(crate) fn page_size(&self) -> usize {
        self.pinned.page_size as usize
    }

    pub(crate) fn bytes(&self) -> u64 {
        u64::from(self.size) * u64::from(self.pinned.page_size)
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.overlay.written_count() > 0
    }

    fn lock_page(&self) -> u32 {
        lock_page(self.pinned.page_size)
    }

    /// Converts a length in bytes to pages.
    pub(crate) fn whole_pages(&self, bytes: u64) -> Result<u32> {
        let page_size = u64::from(self.pinned.page_size);
        let pages = u32::try_from(bytes / page_size).ok();
        let pages = pages.filter(|_| bytes.is_multiple_of(page_size));
        pages.ok_or_else(|| self.wrong_page_size())
    }

    fn wrong_page_size(&self) -> Error {
        Error::Rejected(format!(
            "the page size of a replicated database can't be changed from {} bytes",
            self.page_size()
        ))
    }

    /// Reads a page that is within the database.
    pub(crate) fn read(
        &mut self,
        client: &mut Client,
        number: u32,
        image: &mut [u8],
    ) -> Result<()> {
        if self.overlay.read(number, image)? {
            return Ok(());
        }
        self.read_pinned(client, number, image)
    }

    fn read_pinned(&mut self, client: &mut Client, number: u32, image: &mut [u8]) -> Result<()> {
        if self.is_lost {
            return Err(lost());
        }
        if let Some(inherited) = self
            .inherited
            .get(number)
            .filter(|_| number <= self.base_size)
        {
            image.copy_from_slice(inherited);
            return Ok(());
        }
        if number > self.pinned.pages.min(self.base_size) || number == self.lock_page() {
            image.fill(0);
            return Ok(());
        }
        if let Some(received) = self.received.get(number) {
            image.copy_from_slice(received);
            return Ok(());
        }
        let is_read = client.read_cached(&self.pinned, number, image)
            || self.direct.read(client, number, image)
            || client.read_shared(&self.pinned, number, image);
        if is_read {
            return Ok(());
        }
        self.request(client, number, image)
    }

    /// Reads a page of the pinned state with the help of the node.
    fn request(&mut self, client: &mut Client, number: u32, image: &mut [u8]) -> Result<()> {
        let size_max = u32::try_from(IMAGE_BYTES_MAX / image.len()).unwrap_or(1);
        let count = self.scans.read_size(number, size_max);
        let backoff = client.backoff();
        if self
            .direct
            .learn_hashes(client, number, count, backoff.limit())?
            && self.direct.read(client, number, image)
        {
            return Ok(());
        }
        self.received = match (client.read(self.pinned, number, count, backoff), self.base) {
            // The node has restarted since the connection's own commit, which is then the only
            // state that it can still provide. The overlay hides the pages that differ.
            (Err(Error::SnapshotLost(_)), Some(base)) if base != self.pinned => {
                let pages = client.read(base, number, count, client.backoff())?;
                self.pinned = base;
                self.direct = DirectReads::new(base);
                pages
            }
            (result, _) => result?,
        };
        self.direct.renew();
        let received = self.received.get(number);
        image.copy_from_slice(received.expect("the client checks responses"));
        Ok(())
    }

    pub(crate) fn write(&mut self, client: &mut Client, number: u32, image: &[u8]) -> Result<()> {
        if image.len() != self.page_size() {
            return Err(self.wrong_page_size());
        }
        client.check_page_limit(self.overlay.written_count())?;
        self.overlay.write(number, image)?;
        self.size = self.size.max(number);
        Ok(())
    }

    pub(crate) fn truncate(&mut self, size: u32) {
        self.overlay.truncate(size);
        self.size = size;
    }

    pub(crate) fn discard_writes(&mut self) {
        self.overlay.truncate(0);
        self.size = self.base_size;
    }

    /// Reads page 1 without the uncommitted changes.
    pub(crate) fn read_base_header(&mut self, client: &mut Client) -> Result<Vec<u8>> {
        let mut image = vec![0; self.page_size()];
        if !self.overlay.read_committed(1, &mut image)? {
            self.read_pinned(client, 1, &mut image)?;
        }
        Ok(image)
    }

    /// Returns whether SQLite has written page 1, and `test` accepts its old and new images.
    fn test_header(&mut self, client: &mut Client, test: fn(&[u8], &[u8]) -> bool) -> Result<bool> {
        if !self.overlay.is_written(1) {
            return Ok(false);
        }
        let mut new = vec![0; self.page_size()];
        self.overlay.read(1, &mut new)?;
        Ok(test(&self.read_base_header(client)?, &new))
    }

    /// Returns whether the written pages are those of a commit. SQLite also writes and syncs pages
    /// in a rollback, but it increments the change counter only in a commit.
    pub(crate) fn is_committing(&mut self, client: &mut Client) -> Result<bool> {
        self.test_header(client, |old, new| {
            let counter = |page| u32_at(page, CHANGE_COUNTER);
            counter(new) == counter(old).wrapping_add(1)
        })
    }

    /// Returns whether the transaction changes nothing but the format versions.
    pub(crate) fn changes_only_format(&mut self, client: &mut Client) -> Result<bool> {
        Ok(self.overlay.written_count() == 1
            && self.test_header(client, header::has_same_contents)?)
    }

    /// Commits the written pages. Returns whether they differ from what SQLite wrote.
    pub(crate) fn commit(&mut self, client: &mut Client) -> Result<bool> {
        let base = self.base.ok_or(Error::Outdated)?;
        let mut image = self.read_base_header(client)?;
        let base_counter = u32_at(&image, CHANGE_COUNTER);
        self.overlay.read(1, &mut image)?;
        if page_size(&image) != base.page_size {
            return Err(self.wrong_page_size());
        }
        let was_changed = header::normalize(&mut image, base_counter);
        self.overlay.write(1, &image)?;
        // In a commit with a super-journal, SQLite hasn't truncated the file yet.
        self.truncate(self.size.min(u32_at(&image, PAGE_COUNT)));
        // SQLite doesn't write new pages that it has freed again.
        image.fill(0);
        for number in self.base_size + 1..=self.size {
            if number != self.lock_page() && !self.overlay.is_written(number) {
                self.write(client, number, &image)?;
            }
        }
        client.check_page_limit(self.overlay.written_count())?;

        self.base = commit::commit(client, &mut self.overlay, base, self.size)?;
        self.predecessor = None;
        if let Some(state) = self.base {
            self.update_cache(client, base, state, &mut image);
        }
        self.base_size = self.size;
        self.overlay.commit();
        Ok(was_changed)
    }

    fn update_cache(&mut self, client: &Client, base: State, state: State, image: &mut [u8]) {
        let numbers = self.overlay.written_numbers();
        // An undecided base has the index of the state before the inherited pages.
        let changed = [&numbers[..], &self.inherited.numbers].concat();
        let changes = Some((base, changed.as_slice()));
        (client.database).with(|database| database.cache.advance(state, changes));
        for number in numbers.into_iter().take(CACHED_COMMIT_PAGES_MAX) {
            // The commit has succeeded, so a page that can't be read is merely not cached.
            if matches!(self.overlay.read(number, image), Ok(true)) {
                (client.database).with(|database| database.cache.insert(&state, number, image));
            }
        }
    }
}
