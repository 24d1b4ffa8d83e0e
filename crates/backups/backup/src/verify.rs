//! Verifies a backup by reading every file and checksum that a restore would, without writing a
//! database.
//!
//! Files are read from newest to oldest, so the first image of each page is its final one, and only
//! the set of page numbers seen must be kept in memory. Verification is throttled to at most a
//! quarter of the elapsed time.

use crate::error::BackupError;
use crate::plan::Plan;
use crate::reader::{LOW_MEMORY, Reader, classify_read_error};
use crate::store::{FileId, Store, StoredFile};
use roaring::RoaringBitmap;
use sqlrep_env::{Clock, Retry};
use sqlrep_ltx::{Decoder, Header, LtxError, is_lock_page};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// Number of pages to read between two pauses.
const PAGES_PER_PAUSE: u32 = 256;

/// Length of a pause, as a multiple of the preceding working time.
const PAUSE_FACTOR: u32 = 3;

/// The reason why a backup failed verification.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct VerifyError {
    /// The file that caused the failure, if a single file did.
    pub file: Option<FileId>,
    /// The underlying error.
    #[source]
    pub error: BackupError,
}

impl VerifyError {
    /// Returns whether the error indicates damage rather than a transient failure. A wrong key
    /// counts only for the files that are read after the key has fitted the newest one.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self.error {
            BackupError::Key { .. } => self.file.is_some(),
            _ => self.error.retry() != Retry::Safe,
        }
    }
}

impl From<BackupError> for VerifyError {
    fn from(error: BackupError) -> Self {
        Self { file: None, error }
    }
}

/// Reads the files of `plan`, and calls `visit` once for each page of the resulting database.
/// Returns the header of the last file.
///
/// # Errors
///
/// Fails if a file is damaged or missing, a page is missing, or a request to the destination fails.
pub async fn read_back(
    store: Arc<dyn Store>,
    plan: Plan,
    clock: Arc<dyn Clock>,
    mut visit: impl FnMut(u32, &[u8]) + Send + 'static,
) -> Result<Header, VerifyError> {
    let inline = store.is_inline();
    let blocking = move || {
        let (mut seen, mut last) = (RoaringBitmap::new(), None);
        for file in plan.files.into_iter().rev() {
            let read = read(&store, file, &*clock, &mut |header, page, image| {
                let newest = last.get_or_insert(*header);
                if page <= newest.pages && seen.insert(page) {
                    visit(page, image);
                }
            });
            read.map_err(|source| VerifyError {
                file: Some(file.id),
                error: classify_read_error(
                    &format_args!("{} of {}", file.id, store.name()),
                    source,
                ),
            })?;
        }
        let Some(last) = last else {
            let place = store.name();
            return Err(BackupError::Empty { place }.into());
        };
        let is_missing = |page: &u32| !seen.contains(*page) && !is_lock_page(*page, last.page_size);
        match (1..=last.pages).find(is_missing) {
            None => Ok(last),
            Some(page) => Err(BackupError::Unknown {
                what: format!("page {page} is missing from the backup at {}", store.name()),
            }
            .into()),
        }
    };
    match crate::blocking::spawn(inline, blocking).await {
        Ok(read) => read,
        Err(error) => Err(BackupError::Source {
            source: error.into(),
        }
        .into()),
    }
}

fn read(
    store: &Arc<dyn Store>,
    file: StoredFile,
    clock: &dyn Clock,
    visit: &mut impl FnMut(&Header, u32, &[u8]),
) -> Result<(), LtxError> {
    let mut decoder = Decoder::new(Reader::start(store.clone(), file, LOW_MEMORY))?;
    let header = *decoder.header();
    let mut image = vec![0; header.page_size.length()];
    let (mut began, mut pages) = (clock.now(), 0);
    while let Some(page) = decoder.page(&mut image)? {
        visit(&header, page, &image);
        pages += 1;
        if pages % PAGES_PER_PAUSE == 0 && !store.is_inline() {
            let worked = clock.now().since(began);
            pause(worked * PAUSE_FACTOR).map_err(io::Error::other)?;
            began = clock.now();
        }
    }
    Ok(())
}

/// Blocks this thread. Fails if the runtime shuts down, which would panic a timer outside a task.
fn pause(length: Duration) -> Result<(), BackupError> {
    let runtime = Handle::current();
    let timer = runtime.spawn(tokio::time::sleep(length));
    runtime
        .block_on(timer)
        .map_err(|error| BackupError::Source {
            source: error.into(),
        })
}
