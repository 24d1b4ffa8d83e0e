//! Page sources that read from the file and the WAL of a database that another application writes.

use super::checksum::{Diverged, Verified, hash_page};
use super::wal::{Frame, Position, Scan, read_at};
use crate::writer::PageSource;
use rusqlite::Connection;
use sqlrep_ltx::{PageSize, is_lock_page};
use std::collections::{BTreeMap, btree_map};
use std::error::Error;
use std::fs::File;
use std::sync::Arc;

type Failure = Box<dyn Error + Send + Sync>;

/// The location of a page image.
#[derive(Clone)]
enum Image {
    /// In the WAL, at this offset.
    At(u64),
    /// In memory, because the WAL may restart.
    InMemory(Vec<u8>),
    /// A page of zeros: SQLite extended the database to include the page but never wrote it.
    Empty,
}

/// A set of changed pages that can be read repeatedly.
#[derive(Clone)]
pub(super) struct Changes {
    wal: Arc<File>,
    pub(super) from: Position,
    pub(super) end: Position,
    pub(super) pages: u32,
    pub(super) is_partial: bool,
    /// Each page's image, and its hash when the WAL was scanned.
    images: Arc<BTreeMap<u32, (Image, u64)>>,
}

impl Changes {
    /// Collects the changes that `scan` found after `from`. The database had `before` pages at
    /// `from`.
    pub(super) fn new(wal: Arc<File>, from: Position, before: u32, scan: Scan) -> Self {
        let Scan {
            end,
            pages,
            frames,
            is_partial,
        } = scan;
        let mut images: BTreeMap<u32, (Image, u64)> = frames
            .into_iter()
            .map(|(page, frame)| (page, (Image::At(frame.at), frame.hash)))
            .collect();
        for page in (before..pages).map(|page| page + 1) {
            if !is_lock_page(page, end.page_size) {
                let hash = || hash_page(page, &vec![0; end.page_size.length()]);
                images.entry(page).or_insert_with(|| (Image::Empty, hash()));
            }
        }
        let images = Arc::new(images);
        Self {
            wal,
            from,
            end,
            pages,
            is_partial,
            images,
        }
    }

    /// Copies all page images into memory.
    pub(super) fn load_into_memory(&mut self) -> Result<(), Failure> {
        let mut images = BTreeMap::new();
        let mut bytes = vec![0; self.end.page_size.length()];
        for (page, (image, hash)) in &*self.images {
            read(&self.wal, image, &mut bytes)?;
            images.insert(*page, (Image::InMemory(bytes.clone()), *hash));
        }
        self.images = Arc::new(images);
        Ok(())
    }

    /// Returns the number and hash of each changed page.
    pub(super) fn hashes(&self) -> impl Iterator<Item = (u32, u64)> + Clone {
        self.images.iter().map(|(page, (_, hash))| (*page, *hash))
    }

    /// Returns a source of the changed pages. Reading it fails and sets `diverged` if the WAL was
    /// overwritten since the scan.
    pub(super) fn source(&self, diverged: Diverged) -> Box<dyn PageSource> {
        let changed = Changed {
            wal: self.wal.clone(),
            page_size: self.end.page_size,
            pages: self.pages,
            images: (*self.images).clone().into_iter(),
        };
        let checksum = self.hashes().fold(0, |checksum, (_, hash)| checksum ^ hash);
        Box::new(Verified::new(changed, checksum, diverged))
    }
}

fn read(wal: &File, image: &Image, page: &mut [u8]) -> Result<(), Failure> {
    match image {
        Image::InMemory(bytes) => page.copy_from_slice(bytes),
        Image::Empty => page.fill(0),
        Image::At(at) => {
            // If the WAL was truncated, the page won't match its hash.
            let read = read_at(wal, *at, page)?;
            page[read..].fill(0);
        }
    }
    Ok(())
}

struct Changed {
    wal: Arc<File>,
    page_size: PageSize,
    pages: u32,
    images: btree_map::IntoIter<u32, (Image, u64)>,
}

impl PageSource for Changed {
    fn page_size(&self) -> PageSize {
        self.page_size
    }

    fn pages(&self) -> u32 {
        self.pages
    }

    fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Failure> {
        let Some((number, (image, _))) = self.images.next() else {
            return Ok(None);
        };
        read(&self.wal, &image, page)?;
        Ok(Some(number))
    }
}

/// The whole database as of one commit. A read transaction keeps SQLite from changing the
/// underlying pages.
///
/// SQLite checkpoints only the frames that the oldest reader sees, and those pages are read through
/// `frames`. SQLite restarts the WAL only if the reader uses none of its frames. In that case all
/// pages are in the database file, which stays unchanged for that reader.
pub(super) struct FullDatabase {
    /// Held until the last page is read. Declared first so that it is closed before `database`.
    pub(super) _reader: Option<Connection>,
    pub(super) database: Arc<File>,
    /// The WAL and the start of the cycle that `frames` refers to, or `None` if there is no WAL.
    pub(super) wal: Option<(Arc<File>, Position)>,
    pub(super) frames: BTreeMap<u32, Frame>,
    pub(super) page_size: PageSize,
    pub(super) pages: u32,
    /// Number of the last page that was read.
    pub(super) last: u32,
}

impl FullDatabase {
    /// Returns a copy that starts again at the first page, for a retry. The caller must keep a read
    /// transaction open for the copy.
    pub(super) fn rewind(&self) -> Self {
        Self {
            database: self.database.clone(),
            wal: self.wal.clone(),
            frames: self.frames.clone(),
            last: 0,
            _reader: None,
            ..*self
        }
    }

    /// Reads a page from the WAL. Returns false if the WAL doesn't contain the page, or has
    /// restarted.
    fn read_from_wal(&self, number: u32, page: &mut [u8]) -> Result<bool, Failure> {
        let (Some((wal, cycle)), Some(frame)) = (&self.wal, self.frames.get(&number)) else {
            return Ok(false);
        };
        let read = read_at(wal, frame.at, page)?;
        // A restart rewrites the header first, so the page is valid if the header is still
        // unchanged.
        let now = Position::first(wal)?;
        Ok(read == page.len() && now.is_some_and(|now| now.salts == cycle.salts))
    }
}

impl PageSource for FullDatabase {
    fn page_size(&self) -> PageSize {
        self.page_size
    }

    fn pages(&self) -> u32 {
        self.pages
    }

    fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Failure> {
        self.last += 1;
        if is_lock_page(self.last, self.page_size) {
            self.last += 1;
        }
        if self.last > self.pages {
            return Ok(None);
        }
        if !self.read_from_wal(self.last, page)? {
            let at = u64::from(self.last - 1) * u64::from(self.page_size.bytes());
            let read = read_at(&self.database, at, page)?;
            // SQLite may not have written the last pages of the file; they read as zeros.
            page[read..].fill(0);
        }
        Ok(Some(self.last))
    }
}

/// A page source that contains only the first page of a database.
#[derive(Clone)]
pub(super) struct FirstPage {
    page_size: PageSize,
    pages: u32,
    /// The page, or `None` once it has been read.
    image: Option<Vec<u8>>,
}

impl FirstPage {
    pub(super) fn read(mut whole: FullDatabase) -> Result<Self, Failure> {
        let mut image = vec![0; whole.page_size.length()];
        whole.next(&mut image)?;
        Ok(Self {
            page_size: whole.page_size,
            pages: whole.pages,
            image: Some(image),
        })
    }
}

impl PageSource for FirstPage {
    fn page_size(&self) -> PageSize {
        self.page_size
    }

    fn pages(&self) -> u32 {
        self.pages
    }

    fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Failure> {
        let image = self.image.take();
        Ok(image.map(|image| page.copy_from_slice(&image)).map(|()| 1))
    }
}
