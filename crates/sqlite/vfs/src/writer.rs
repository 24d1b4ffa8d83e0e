//! The main file of a write connection: a transaction's layer over the latest version, or over a
//! private version.
//!
//! A VFS cannot distinguish a cache spill from a commit. Nothing therefore reaches the store before
//! `COMMIT_PHASETWO`, which follows the truncation of the file. If a layer still exists when SQLite
//! drops to SHARED, the transaction was rolled back. The changes of a large transaction are kept in
//! memory up to the connection's budget and in a scratch file beyond it, and are passed to the
//! store page by page.

use crate::allocator;
use crate::code::Code;
use crate::context::Context;
use crate::error::Rejection;
use crate::images::{Images, StoredImage};
use crate::layer::{Layer, Location};
use crate::observer::Commit;
use crate::page_source::{PageSource, read_from};
use sqlrep_file_format::header::{CHANGE_COUNTER, PAGE_COUNT, SQLITE_VERSION};
use sqlrep_file_format::page::set_u32;
use sqlrep_store::{Image, PageCount, PageNumber, StoreError, Version};
use std::sync::Arc;

/// The value that a normalizing writer stores in bytes 96 to 99 of page 1 instead of SQLite's
/// version number. It is the oldest version that this crate accepts, and is part of the format of
/// replicated databases (safety rule 32: SQLite versions).
pub const PAGE_ONE_VERSION: u32 = 3_051_003;

/// The version on which a transaction runs.
enum Base {
    /// The store's latest version, recorded when SQLite acquired the SHARED lock.
    Newest {
        locked: Option<(Version, PageCount)>,
    },
    /// A fixed version plus the changes of this connection's earlier transactions, which are never
    /// published.
    Private {
        source: Arc<dyn PageSource>,
        overlay: Layer,
    },
}

/// The state of a write connection's main file.
///
/// Invariant: `transaction` is set from the first write of a transaction until the commit, or until
/// the lock is released.
pub(crate) struct Writer {
    base: Base,
    transaction: Option<Layer>,
    /// Page images of all layers.
    images: Images,
    normalize_version: bool,
    /// A shared page of zeros.
    zeros: Image,
}

impl Writer {
    pub(crate) fn newest(context: &Context, normalize_version: bool) -> Self {
        Self::on(Base::Newest { locked: None }, context, normalize_version)
    }

    pub(crate) fn private(context: &Context, source: Arc<dyn PageSource>) -> Self {
        let overlay = Layer::over(source.page_count());
        Self::on(Base::Private { source, overlay }, context, false)
    }

    fn on(base: Base, context: &Context, normalize_version: bool) -> Self {
        Self {
            base,
            transaction: None,
            images: Images::new(context.store().clone(), context.budget().clone()),
            normalize_version,
            zeros: Image::from(vec![0; context.page_bytes()]),
        }
    }

    /// Moves a private writer to other pages, and discards its changes. Returns false for any other
    /// writer.
    pub(crate) fn rebase(&mut self, pages: Arc<dyn PageSource>) -> bool {
        let Base::Private { source, overlay } = &mut self.base else {
            return false;
        };
        std::mem::replace(overlay, Layer::over(pages.page_count())).release(&mut self.images);
        *source = pages;
        true
    }

    /// Called when SQLite acquires the SHARED lock.
    pub(crate) fn lock_shared(&mut self, context: &Context) {
        if let Base::Newest { locked } = &mut self.base {
            *locked = Some(context.store().newest());
        }
    }

    /// Called when SQLite drops to SHARED or lower. Discards uncommitted changes.
    pub(crate) fn roll_back(&mut self) {
        if let Some(transaction) = self.transaction.take() {
            transaction.release(&mut self.images);
        }
    }

    /// Called when SQLite releases its lock.
    pub(crate) fn release(&mut self) {
        if let Base::Newest { locked } = &mut self.base {
            *locked = None;
        }
    }

    fn base_count(&self, context: &Context) -> PageCount {
        match &self.base {
            Base::Newest {
                locked: Some(locked),
            } => locked.1,
            Base::Newest { locked: None } => context.store().newest().1,
            Base::Private { overlay, .. } => overlay.count(),
        }
    }

    pub(crate) fn count(&self, context: &Context) -> PageCount {
        let transaction = self.transaction.as_ref().map(Layer::count);
        transaction.unwrap_or_else(|| self.base_count(context))
    }

    /// Returns the transaction's layer, creating it if necessary, and the image storage.
    fn layer(&mut self, context: &Context) -> (&mut Layer, &mut Images) {
        let count = self.base_count(context);
        let layer = self.transaction.get_or_insert_with(|| Layer::over(count));
        (layer, &mut self.images)
    }

    pub(crate) fn read(
        &self,
        context: &Context,
        page: PageNumber,
        offset: usize,
        buf: &mut [u8],
    ) -> Result<(), Code> {
        match self.transaction.as_ref().map(|layer| layer.locate(page)) {
            Some(Location::Here(stored)) => self.copy(context, page, stored, (offset, buf)),
            Some(Location::Zeros) => copy(&self.zeros, offset, buf),
            Some(Location::PastEnd) => past_end(buf),
            Some(Location::Below) | None => self.read_base(context, page, offset, buf),
        }
    }

    /// Copies part of a stored image into `buf`.
    fn copy(
        &self,
        context: &Context,
        page: PageNumber,
        stored: &StoredImage,
        (offset, buf): (usize, &mut [u8]),
    ) -> Result<(), Code> {
        if let StoredImage::Memory(image) = stored {
            return copy(image, offset, buf);
        }
        let image = self.images.image(page, stored);
        let image = image.map_err(|error| context.record_store_error(error, Code::READ))?;
        copy(&image, offset, buf)
    }

    fn read_base(
        &self,
        context: &Context,
        page: PageNumber,
        offset: usize,
        buf: &mut [u8],
    ) -> Result<(), Code> {
        let read = match &self.base {
            Base::Newest { .. } if page.get() > self.base_count(context).0 => return past_end(buf),
            Base::Newest { .. } => context.store().read_newest(page, offset, buf),
            Base::Private { source, overlay } => match overlay.locate(page) {
                Location::Here(stored) => return self.copy(context, page, stored, (offset, buf)),
                Location::Zeros => return copy(&self.zeros, offset, buf),
                Location::PastEnd => return past_end(buf),
                Location::Below => read_from(&**source, page, offset, buf)?,
            },
        };
        read.map_err(|error| context.record_store_error(error, Code::READ))
    }

    /// Writes a page to the transaction's layer. The page limit is not checked here, because spills
    /// depend on the cache and the outcome of a transaction must not (safety rule 36: replies and
    /// failures). Only node-local failures cause an error.
    pub(crate) fn write(
        &mut self,
        context: &Context,
        page: PageNumber,
        bytes: &[u8],
    ) -> Result<(), Code> {
        let image = if self.normalize_version && page.get() == 1 {
            let mut bytes = bytes.to_vec();
            set_u32(&mut bytes, SQLITE_VERSION, PAGE_ONE_VERSION);
            Image::from(bytes)
        } else {
            Image::copy_from_slice(bytes)
        };
        let (layer, images) = self.layer(context);
        let written = layer.write(images, page, image);
        context.record_written(layer.len() as u64);
        written.map_err(|error| context.record_store_error(error, Code::WRITE))
    }

    pub(crate) fn resize(&mut self, context: &Context, count: PageCount) {
        let (layer, images) = self.layer(context);
        layer.resize(images, count);
    }

    /// Checks the limits at `FCNTL_SYNC`, the last point at which SQLite rolls back cleanly.
    pub(crate) fn check_page_limit(&self, context: &Context) -> Result<(), Code> {
        let (pages, pages_max) = (self.pages_changed(), context.transaction_pages_max());
        let rejection = match pages > u64::from(pages_max) {
            true => Some(Rejection::TooLarge { pages, pages_max }),
            false => self.exceeded_size(context)?,
        };
        match rejection {
            Some(rejection) if self.is_commit(context)? => {
                Err(context.record_rejection(rejection, Code::FULL))
            }
            _ => Ok(()),
        }
    }

    fn exceeded_size(&self, context: &Context) -> Result<Option<Rejection>, Code> {
        let (store, before) = (context.store(), self.base_count(context));
        if store.exceeded_limit(before, self.count(context)).is_none() {
            return Ok(None);
        }
        // The file may still have pages that were spilled and then rolled back to a savepoint,
        // which depends on the cache. The header has the size that the commit leaves.
        let (first, mut count) = (PageNumber::new(1).expect("1 is not 0"), [0; 4]);
        self.read(context, first, PAGE_COUNT, &mut count)?;
        let exceeded = store.exceeded_limit(before, PageCount(u32::from_be_bytes(count)));
        Ok(exceeded.map(|bytes_max| Rejection::DatabaseFull { bytes_max }))
    }

    fn pages_changed(&self) -> u64 {
        let Some(transaction) = &self.transaction else {
            return 0;
        };
        let pages = match &self.base {
            Base::Newest { .. } => transaction.len(),
            Base::Private { overlay, .. } => overlay.len_with(transaction),
        };
        u64::try_from(pages).expect("page numbers have 32 bits")
    }

    /// Whether this `FCNTL_SYNC` belongs to a commit. The rollback of a spilled transaction makes
    /// the same call. A commit has incremented the change counter in page 1, whereas a rollback has
    /// restored the old page 1.
    fn is_commit(&self, context: &Context) -> Result<bool, Code> {
        let first = PageNumber::new(1).expect("1 is not 0");
        let transaction = self.transaction.as_ref();
        let Some(stored) = transaction.and_then(|layer| layer.page(first)) else {
            return Ok(false);
        };
        let (mut before, mut after) = ([0; 4], [0; 4]);
        self.copy(context, first, stored, (CHANGE_COUNTER, &mut after))?;
        match self.read_base(context, first, CHANGE_COUNTER, &mut before) {
            // A short read means that this is the first transaction of an empty database.
            Ok(()) | Err(Code::SHORT_READ) => {}
            Err(code) => return Err(code),
        }
        Ok(after != before)
    }

    /// Handles `FCNTL_COMMIT_PHASETWO`: the transaction is complete, including the truncation of
    /// the file.
    pub(crate) fn commit(&mut self, context: &Context) -> Result<(), Code> {
        let pages_changed = self.pages_changed();
        let Some(transaction) = self.transaction.take() else {
            return Ok(());
        };
        match &mut self.base {
            Base::Private { overlay, .. } => overlay.merge(&mut self.images, transaction),
            Base::Newest { locked } => {
                let lock_page = context.page_size().lock_page();
                let count = transaction.count();
                let observer = context.observer().clone();
                if let (Some(observer), Some(base)) = (&observer, *locked) {
                    let commit = Commit {
                        store: context.store(),
                        base,
                        layer: &transaction,
                        images: &self.images,
                        zeros: &self.zeros,
                    };
                    // The meter decides whether statements fail, which must not depend on the
                    // observer (safety rule 45: statement memory).
                    allocator::without_meter(|| observer.inspect(&commit));
                }
                let pages = transaction.changes(&self.images, &self.zeros, lock_page);
                let published = publish(context, *locked, count, pages);
                transaction.release(&mut self.images);
                *locked = Some((published?, count));
                if let Some(observer) = observer {
                    observer.confirm();
                }
            }
        }
        context.record_committed(pages_changed);
        Ok(())
    }
}

fn publish(
    context: &Context,
    locked: Option<(Version, PageCount)>,
    count: PageCount,
    pages: impl Iterator<Item = Result<(PageNumber, Image), StoreError>>,
) -> Result<Version, Code> {
    let newest = context.store().newest().0;
    let began_on = locked.expect("SQLite commits under a lock").0;
    if began_on != newest {
        return Err(
            context.record_rejection(Rejection::Overtaken { began_on, newest }, Code::COMMIT)
        );
    }
    match context.store().publish_pages(count, pages) {
        Ok(version) => {
            context.record_published(version);
            Ok(version)
        }
        Err(error) => {
            let code = context.record_store_error(error, Code::COMMIT);
            Err(context.record_rejection(Rejection::StoreFailed, code))
        }
    }
}

fn copy(image: &Image, offset: usize, buf: &mut [u8]) -> Result<(), Code> {
    buf.copy_from_slice(&image[offset..offset + buf.len()]);
    Ok(())
}

fn past_end(buf: &mut [u8]) -> Result<(), Code> {
    buf.fill(0);
    Err(Code::SHORT_READ)
}
