//! Pages of a database that another program writes, out of its file and its log.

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

/// Where the image of a page is.
#[derive(Clone)]
enum Image {
    /// In the log, from here on.
    At(u64),
    /// In memory, since the log may begin anew.
    Held(Vec<u8>),
    /// Nowhere: SQLite grew the database by it and never wrote it.
    Empty,
}

/// Changed pages, which can be read as often as it takes.
#[derive(Clone)]
pub(super) struct Changes {
    wal: Arc<File>,
    pub(super) from: Position,
    pub(super) end: Position,
    pub(super) pages: u32,
    pub(super) is_cut: bool,
    /// Each page's image, and its hash when the log was scanned.
    images: Arc<BTreeMap<u32, (Image, u64)>>,
}

impl Changes {
    /// What `scan` has found behind `from`, where the database had `before` pages.
    pub(super) fn new(wal: Arc<File>, from: Position, before: u32, scan: Scan) -> Self {
        let Scan {
            end,
            pages,
            frames,
            is_cut,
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
            is_cut,
            images,
        }
    }

    /// Takes all images into memory.
    pub(super) fn hold(&mut self) -> Result<(), Failure> {
        let mut images = BTreeMap::new();
        let mut bytes = vec![0; self.end.page_size.length()];
        for (page, (image, hash)) in &*self.images {
            read(&self.wal, image, &mut bytes)?;
            images.insert(*page, (Image::Held(bytes.clone()), *hash));
        }
        self.images = Arc::new(images);
        Ok(())
    }

    /// The number and hash of each changed page.
    pub(super) fn hashes(&self) -> impl Iterator<Item = (u32, u64)> + Clone {
        self.images.iter().map(|(page, (_, hash))| (*page, *hash))
    }

    /// The pages. Reading them fails and sets `diverged` if the log was overwritten since the scan.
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
        Image::Held(bytes) => page.copy_from_slice(bytes),
        Image::Empty => page.fill(0),
        Image::At(at) => {
            // If the log was truncated, the page doesn't match its hash.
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

/// The whole database behind one commit. Its reader keeps SQLite from changing what it is made of.
///
/// SQLite writes the log's pages into the database's file only up to what the oldest reader sees, and those are in `frames`. It begins
/// the log anew only if a reader sees no part of it: then all of it is in the file, which stays as it is for that reader.
pub(super) struct Whole {
    /// Held until the last page is read. Declared first so that it is closed before `database`.
    pub(super) _reader: Option<Connection>,
    pub(super) database: Arc<File>,
    /// The log and the round that it was in; none if there is no log.
    pub(super) wal: Option<(Arc<File>, Position)>,
    pub(super) frames: BTreeMap<u32, Frame>,
    pub(super) page_size: PageSize,
    pub(super) pages: u32,
    /// The page before.
    pub(super) last: u32,
}

impl Whole {
    /// The same from its first page on, for another attempt; it needs a reader that is held elsewhere.
    pub(super) fn again(&self) -> Self {
        Self {
            database: self.database.clone(),
            wal: self.wal.clone(),
            frames: self.frames.clone(),
            last: 0,
            _reader: None,
            ..*self
        }
    }

    /// Reads a page from the log; false if it isn't there, or no longer.
    fn logged(&self, number: u32, page: &mut [u8]) -> Result<bool, Failure> {
        let (Some((wal, round)), Some(frame)) = (&self.wal, self.frames.get(&number)) else {
            return Ok(false);
        };
        let read = read_at(wal, frame.at, page)?;
        // A round begins with its header, so what was read before that had changed is right.
        let now = Position::first(wal)?;
        Ok(read == page.len() && now.is_some_and(|now| now.salts == round.salts))
    }
}

impl PageSource for Whole {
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
        if !self.logged(self.last, page)? {
            let at = u64::from(self.last - 1) * u64::from(self.page_size.bytes());
            let read = read_at(&self.database, at, page)?;
            // Pages at the end that SQLite never wrote.
            page[read..].fill(0);
        }
        Ok(Some(self.last))
    }
}

/// The first page of a database, as if it alone had changed.
#[derive(Clone)]
pub(super) struct FirstPage {
    page_size: PageSize,
    pages: u32,
    /// `None` once it has been read.
    image: Option<Vec<u8>>,
}

impl FirstPage {
    pub(super) fn read(mut whole: Whole) -> Result<Self, Failure> {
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
