//! Runs transactions on a copy of a database, and finds the pages that they change.

use rusqlite::{Connection, MAIN_DB};
use sqlrep_file_format::header::{CHANGE_COUNTER, VERSION_VALID_FOR};
use sqlrep_file_format::page::{set_u32, u32_at};
use sqlrep_store::{PageNumber, page_hash};
use std::collections::BTreeMap;

/// The contents of a database file.
#[derive(Clone, Debug)]
pub struct Image {
    /// The size of a page in bytes.
    pub page_bytes: usize,
    /// The concatenated pages.
    pub bytes: Vec<u8>,
}

/// The effect of a transaction.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// The new size of the database in pages.
    pub size: u32,
    /// The new images by page number.
    pub pages: BTreeMap<u32, Vec<u8>>,
}

impl Image {
    fn pages(&self) -> impl Iterator<Item = (u32, &[u8])> {
        (1..).zip(self.bytes.chunks(self.page_bytes))
    }

    /// Returns the checksum that a node computes for the same database.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        let hash = |(number, image)| Some(page_hash(PageNumber::new(number)?, image));
        self.pages().filter_map(hash).fold(0, |all, one| all ^ one)
    }

    pub(crate) fn overwrite<'p>(&mut self, pages: impl Iterator<Item = (u32, &'p [u8])>) {
        for (number, page) in pages {
            let start = (number as usize - 1) * page.len();
            self.bytes[start..start + page.len()].copy_from_slice(page);
        }
    }

    pub(crate) fn after(&self, change: &Change) -> Self {
        let mut after = self.clone();
        after
            .bytes
            .resize(change.size as usize * self.page_bytes, 0);
        after.overwrite((change.pages.iter()).map(|(number, page)| (*number, &page[..])));
        after
    }

    /// Opens a private copy of the database.
    ///
    /// # Errors
    ///
    /// Returns SQLite's error.
    pub fn open(&self) -> rusqlite::Result<Connection> {
        let mut sqlite = Connection::open_in_memory()?;
        match self.bytes.len() {
            0 => sqlite.execute_batch(&format!("PRAGMA page_size = {}", self.page_bytes))?,
            length => sqlite.deserialize_read_exact(MAIN_DB, &self.bytes[..], length, false)?,
        }
        Ok(sqlite)
    }

    /// Returns the first column of a query's rows.
    ///
    /// # Errors
    ///
    /// Returns SQLite's error.
    pub fn integers(&self, sql: &str) -> rusqlite::Result<Vec<i64>> {
        let sqlite = self.open()?;
        let mut statement = sqlite.prepare(sql)?;
        statement.query_map([], |row| row.get(0))?.collect()
    }

    /// Runs the statements of `sql` on a copy, and returns their effect as one transaction.
    ///
    /// # Errors
    ///
    /// Returns SQLite's error.
    pub fn execute(&self, sql: &str) -> rusqlite::Result<Change> {
        let mut sqlite = self.open()?;
        sqlite.execute_batch(sql)?;
        let mut after = Self {
            page_bytes: self.page_bytes,
            bytes: sqlite.serialize(MAIN_DB)?.to_vec(),
        };
        // The change counter advances once per transaction, however many SQLite has run.
        let counter = u32_at(&self.bytes, CHANGE_COUNTER).wrapping_add(1);
        set_u32(&mut after.bytes, CHANGE_COUNTER, counter);
        set_u32(&mut after.bytes, VERSION_VALID_FOR, counter);
        let (mut change, mut before) = (Change::default(), self.pages());
        for (number, image) in after.pages() {
            change.size = number;
            if before.next() != Some((number, image)) {
                change.pages.insert(number, image.to_vec());
            }
        }
        Ok(change)
    }
}
