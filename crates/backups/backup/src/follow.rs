//! Follows a backup: restores its newest state, and then fetches only the pages that change.
//!
//! Changes are applied only while the backup demonstrably continues the history that was restored.
//! After a gap, or if the backup was replaced, the whole database is restored again.

use crate::error::{BackupError, local};
use crate::headers::header;
use crate::plan::{Goal, Plan};
use crate::reader::{Reader, SEQUENTIAL};
use crate::restore::{Restored, parent_directory, read_pages, restore};
use crate::store::listing::list_files;
use crate::store::{FileId, Level, Store, StoredFile};
use sqlrep_ltx::{Header, Txid};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;

/// The pages of a new state of the database. All checksums have been verified.
#[derive(Debug)]
pub enum Pages {
    /// The whole database.
    Whole(Restored),
    /// The pages that changed since the previous state.
    Changed {
        /// A sparse temporary file, which has each changed page at its offset in the database.
        file: File,
        /// The numbers of the changed pages, in ascending order.
        numbers: Vec<u32>,
    },
}

/// The state that a [`Follower`] returned last.
#[derive(Debug)]
struct Position {
    header: Header,
    /// The listing from which that state was read.
    files: BTreeMap<FileId, StoredFile>,
}

/// Polls a backup for new transactions.
#[derive(Debug)]
pub struct Follower {
    store: Arc<dyn Store>,
    to: PathBuf,
    position: Option<Position>,
}

impl Follower {
    /// Creates a follower whose temporary files are in the directory of the database `to`.
    #[must_use]
    pub const fn new(store: Arc<dyn Store>, to: PathBuf) -> Self {
        Self {
            store,
            to,
            position: None,
        }
    }

    /// Makes the next [`poll`](Self::poll) return the whole database.
    pub fn restart(&mut self) {
        self.position = None;
    }

    /// Returns the newest state, with the header of its last file, or `None` if it is the state
    /// that was returned last.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`restore`]. The call can be repeated.
    pub async fn poll(&mut self) -> Result<Option<(Header, Pages)>, BackupError> {
        let store = &*self.store;
        // Every new transaction appears in one of these levels, and object stores charge for each
        // listing.
        let mut files = store.list(Level::CHANGES).await?;
        files.extend(store.list(Level::SNAPSHOTS).await?);
        let mut next = self.continuation(&files);
        if next.is_none() {
            files = list_files(store).await?;
            next = self.continuation(&files);
        }
        let update = match (next, &self.position) {
            (Some(next), Some(_)) if next.is_empty() => None,
            (Some(next), Some(position)) => match self.fetch(position.header, next).await {
                // The writer repairs such damage with a snapshot.
                Err(error @ BackupError::Damaged { .. }) => {
                    self.restart();
                    return Err(error);
                }
                fetched => Some(fetched?),
            },
            _ => Some(self.fetch_whole().await?),
        };
        let header = update.as_ref().map(|(header, _)| *header);
        let header = header.or(self.position.as_ref().map(|position| position.header));
        let files = files.into_iter().map(|file| (file.id, file)).collect();
        self.position = header.map(|header| Position { header, files });
        Ok(update)
    }

    /// Returns the files that lead from the current position to the newest transaction in `files`,
    /// or `None` if there is no such sequence.
    fn continuation(&self, files: &[StoredFile]) -> Option<Vec<StoredFile>> {
        let position = self.position.as_ref()?;
        // A backup that was deleted and started again reuses the same names for other files.
        let is_unchanged = |file: &StoredFile| position.files.get(&file.id).map(|was| was == file);
        let mut known = files.iter().filter_map(is_unchanged).peekable();
        if known.peek().is_none() || !known.all(|is_unchanged| is_unchanged) {
            return None;
        }
        let newest = files.iter().map(|file| file.id.max).max()?;
        let changes = files
            .iter()
            .filter(|file| file.id.level != Level::SNAPSHOTS);
        let changes: BTreeMap<_, _> = changes
            .map(|file| ((file.id.min, file.id.max), *file))
            .collect();
        let (mut next, mut txid) = (Vec::new(), position.header.max);
        while txid < newest {
            // The file that starts latest repeats the fewest changes.
            let mut applicable = changes.range(..=(txid.next(), Txid(u64::MAX))).rev();
            let (_, file) = applicable.find(|(_, file)| file.id.max > txid)?;
            next.push(*file);
            txid = file.id.max;
        }
        (txid == newest).then_some(next)
    }

    async fn fetch_whole(&self) -> Result<(Header, Pages), BackupError> {
        let plan = Plan::find(&self.store, Goal::Newest).await?;
        let last = plan.files.last().ok_or_else(|| BackupError::Empty {
            place: self.store.name(),
        })?;
        let header = header(&*self.store, last.id).await?;
        let restored = restore(self.store.clone(), plan, self.to.clone()).await?;
        Ok((header, Pages::Whole(restored)))
    }

    async fn fetch(
        &self,
        mut last: Header,
        files: Vec<StoredFile>,
    ) -> Result<(Header, Pages), BackupError> {
        let (store, to) = (self.store.clone(), self.to.clone());
        let fetched = tokio::task::spawn_blocking(move || {
            let mut file = tempfile::tempfile_in(parent_directory(&to)).map_err(local(&to))?;
            let mut numbers = BTreeSet::new();
            for stored in files {
                let reader = Reader::start(store.clone(), stored, SEQUENTIAL);
                last = read_pages(&*store, stored, reader, Some(&last), |number, at, page| {
                    numbers.insert(number);
                    file.seek(SeekFrom::Start(at)).map_err(local(&to))?;
                    file.write_all(page).map_err(local(&to))
                })?;
            }
            let numbers = numbers.range(..=last.pages).copied().collect();
            Ok((last, Pages::Changed { file, numbers }))
        });
        fetched.await.map_err(|error| BackupError::Source {
            source: error.into(),
        })?
    }
}
