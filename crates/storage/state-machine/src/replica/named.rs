//! The methods of [`Replica`] that concern the named databases.

use super::Replica;
use crate::{EntryEvents, ReplicaError, position};
use bytes::Bytes;
use sqlrep_changes::Item;
use sqlrep_core::{DatabaseId, EntryId};
use sqlrep_env::UnixMillis;
use sqlrep_sql::Writer;
use sqlrep_store::{Finish, Image, Metadata, PageCount, PageNumber, PinKind, Store, StoreError};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Replica {
    /// Creates the replica of a named database of this one's store. It shares the settings, the
    /// functions, the memory limits and the change feed.
    #[must_use]
    pub fn for_named(self: &Arc<Self>, store: Arc<Store>) -> Self {
        Self {
            root: Some(self.clone()),
            functions: self.functions.clone(),
            sql_memory: self.sql_memory.share(),
            settings: self.settings.clone(),
            ..Self::new(store, self.env.clone(), self.policy)
        }
    }

    /// Records the writer connection that stays open between entries. Returns false if it exceeds
    /// the limit of the named databases. The default database's is part of every memory budget.
    pub fn keep_writer(&self, writer: Option<&Writer>) -> bool {
        self.root.is_none() || {
            self.sql_memory
                .set_idle_writer(writer.map_or(0, Writer::memory_bytes));
            !self.sql_memory.has_too_many_writers()
        }
    }

    pub(super) fn root(&self) -> &Self {
        self.root.as_deref().unwrap_or(self)
    }

    /// Gives the new named database `target` the pages of `source`, as the result of the entry
    /// `at`.
    ///
    /// # Errors
    ///
    /// Returns the store's error. `target` is then still empty.
    pub fn fork(
        &self,
        source: DatabaseId,
        target: DatabaseId,
        at: (EntryId, UnixMillis),
    ) -> Result<(), ReplicaError> {
        let source = self.store.database(source)?;
        let (pin, target) = (source.pin(PinKind::Backup), self.store.database(target)?);
        let (count, page_size) = (pin.end().pages, source.page_size());
        let copy = |page| {
            let mut image = vec![0; page_size.bytes() as usize];
            pin.read(page, 0, &mut image).map(|()| (page, image.into()))
        };
        let pages = (1..=count.0).filter_map(PageNumber::new);
        let pages = pages.filter(|page| *page != page_size.lock_page());
        self.begin_with(&target, count, pages.map(copy), at)
    }

    /// Like [`fork`](Self::fork), with the pages of a small SQLite file.
    pub fn fill(
        &self,
        file: &Bytes,
        target: DatabaseId,
        at: (EntryId, UnixMillis),
    ) -> Result<(), ReplicaError> {
        let images = file.chunks_exact(self.store.page_size().bytes() as usize);
        let count = PageCount(u32::try_from(images.len()).unwrap_or(u32::MAX));
        let pages = (1..).filter_map(PageNumber::new).zip(images);
        // A slice would keep the whole entry in memory.
        let pages = pages.map(|(page, image)| Ok((page, Image::copy_from_slice(image))));
        self.begin_with(&*self.store.database(target)?, count, pages, at)
    }

    /// Gives an empty named database its first state.
    fn begin_with(
        &self,
        named: &Store,
        count: PageCount,
        pages: impl Iterator<Item = Result<(PageNumber, Image), StoreError>>,
        (at, time): (EntryId, UnixMillis),
    ) -> Result<(), ReplicaError> {
        named.finish(Finish {
            position: position(at),
            version: named.publish_pages(count, pages)?,
            side: Metadata::default(),
            anchor: true,
        })?;
        let events = EntryEvents::Known(time, vec![Item::Replaced]);
        self.feed.defer(at.index.0, named.id(), events);
        self.record_copy(at.index.0, named);
        Ok(())
    }

    pub(super) fn record_copy(&self, index: u64, named: &Store) {
        let pages = u64::from(named.committed().pages.0);
        self.copies
            .lock()
            .record(index, pages * u64::from(named.page_size().bytes()));
    }

    pub(super) fn copied_bytes(&self) -> u64 {
        let durable = self.store.durable().position.map_or(0, |at| at.index);
        self.copies.lock().bytes_after(durable)
    }

    /// See [`Databases::has_room_for_copy`](sqlrep_core::Databases::has_room_for_copy).
    #[must_use]
    pub fn has_room_for_copy(&self) -> bool {
        // A load prevents checkpoints, possibly for hours. The spill file is the limit meanwhile.
        self.copied_bytes() <= self.store.version_bytes_max()
            || (self.is_staged() && !self.store.is_memory_full())
    }

    /// Runs `finish`, which finishes an entry of the default database although named databases
    /// still have to finish earlier ones.
    pub fn early<T>(&self, finish: impl FnOnce() -> T) -> T {
        self.is_early.store(true, Ordering::Release);
        let finished = finish();
        self.is_early.store(false, Ordering::Release);
        finished
    }

    /// See [`Databases::pass`](sqlrep_core::Databases::pass).
    pub fn pass(&self, at: EntryId) {
        (self.feed).report(at.index.0, self.change_feed_since(), EntryEvents::NONE);
        self.store.pass(at.index.0);
    }

    /// See [`Databases::has_room_ahead`](sqlrep_core::Databases::has_room_ahead).
    #[must_use]
    pub fn has_room_ahead(&self) -> bool {
        self.feed.has_room() && !self.store.is_memory_full()
    }
}
