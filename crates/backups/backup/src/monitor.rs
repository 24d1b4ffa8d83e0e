//! Checks that a restore of the newest transaction would succeed. The check is cheap enough to run
//! several times a minute.
//!
//! A check lists the backup, plans the restore, and verifies the files of that plan that are new or
//! have changed since the previous check. `idle` has a cheaper form for an unchanged backup.

mod idle;
mod intact;

use crate::blocking::{self, Kind};
use crate::error::BackupError;
use crate::headers::{check_name, header};
use crate::plan::Plan;
use crate::reader::{Reader, SEQUENTIAL, classify_read_error};
use crate::store::listing::list_files;
use crate::store::{FileId, Store, StoredFile};
use sqlrep_ltx::{Decoder, HEADER_BYTES, LtxError, TRAILER_BYTES, Txid};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// Maximum size of a file that is read in full when it is first seen. For a larger file, only the
/// header and the end are checked, unless the file changes later.
const FULL_READ_BYTES_MAX: u64 = 64 << 20;

/// Number of bytes that a check reads before it defers the remaining new files to the next check.
const CHECK_BYTES_MAX: u64 = 128 << 20;

/// Up to this size, the newest file is read in every check even if it seems unchanged.
const REREAD_BYTES_MAX: u64 = 1 << 20;

/// Number of consecutive attempts that must find damage before it is reported. Levels are listed
/// one by one while files are compacted and deleted, so a single listing can show a gap that never
/// existed.
const ATTEMPTS: usize = 3;

/// The reason why a backup can't be restored to its newest transaction. A new snapshot repairs the
/// damage.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The damaged file, or `None` if files are missing.
    pub file: Option<FileId>,
    /// The highest transaction in the name of any file of the backup; 0 if there are no files.
    pub newest: Txid,
    reason: String,
}

impl Damage {
    /// Creates a damage report with `error` as its reason.
    #[must_use]
    pub fn new(file: Option<FileId>, newest: Txid, error: &BackupError) -> Self {
        Self {
            file,
            newest,
            reason: error.to_string(),
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

/// Checks one backup repeatedly, and remembers which files it has verified.
#[derive(Debug)]
pub struct Monitor {
    store: Arc<dyn Store>,
    /// The verified files of the latest plan, with the size and time that they had then.
    verified: BTreeMap<FileId, StoredFile>,
    /// The highest transaction in the latest listing.
    pub(crate) newest: Txid,
    intact: Option<intact::Intact>,
}

impl Monitor {
    /// Creates a monitor that has verified nothing yet.
    #[must_use]
    pub const fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            verified: BTreeMap::new(),
            newest: Txid(0),
            intact: None,
        }
    }

    /// Checks that the backup can be restored, and that it reaches at least `stored`, the last
    /// transaction that the caller knows to be stored (0 if it knows of none).
    ///
    /// # Errors
    ///
    /// Fails if the destination can't be read. Such an error doesn't mean that the backup is
    /// damaged.
    pub async fn check(&mut self, stored: Txid) -> Result<Option<Damage>, BackupError> {
        Ok(self.inspect(stored, usize::MAX).await?.1)
    }

    /// Like [`check`](Self::check), but verifies only the newest `depth` files of the plan. Also
    /// returns the listing.
    pub(crate) async fn inspect(
        &mut self,
        stored: Txid,
        depth: usize,
    ) -> Result<(Vec<StoredFile>, Option<Damage>), BackupError> {
        let mut attempts = 0;
        loop {
            let files = list_files(&*self.store).await?;
            let damage = self.find_damage(&files, stored, depth, true).await?;
            attempts += 1;
            if damage.is_none() || attempts == ATTEMPTS {
                return Ok((files, damage));
            }
        }
    }

    async fn find_damage(
        &mut self,
        files: &[StoredFile],
        stored: Txid,
        depth: usize,
        rereads_newest: bool,
    ) -> Result<Option<Damage>, BackupError> {
        let newest = files.iter().map(|file| file.id.max).max();
        let newest = newest.unwrap_or_default();
        self.newest = newest;
        if newest < stored {
            let error = BackupError::Missing {
                place: self.store.name(),
                from: newest.next(),
                to: stored,
            };
            return Ok(Some(Damage::new(None, newest, &error)));
        }
        if files.is_empty() {
            return Ok(None);
        }
        let plan = match Plan::newest(&*self.store, files) {
            Ok(plan) => plan,
            Err(error) => return Ok(Some(Damage::new(None, newest, &error))),
        };
        let planned = plan.files.iter();
        let planned = planned.filter_map(|file| Some((file.id, *self.verified.get(&file.id)?)));
        self.verified = planned.collect();
        let mut read_bytes = 0;
        for file in plan.files.into_iter().rev().take(depth) {
            let is_reread =
                rereads_newest && file.id.max == newest && file.bytes <= REREAD_BYTES_MAX;
            let verified = match self.verified.get(&file.id) {
                Some(before) if *before != file || is_reread => verify(&self.store, file).await,
                Some(_) => continue,
                None if file.bytes > FULL_READ_BYTES_MAX => verify_ends(&*self.store, file).await,
                None if read_bytes >= CHECK_BYTES_MAX => continue,
                None => {
                    read_bytes += file.bytes;
                    verify(&self.store, file).await
                }
            };
            match verified {
                Ok(()) => self.verified.insert(file.id, file),
                Err(error @ BackupError::Damaged { .. }) => {
                    return Ok(Some(Damage::new(Some(file.id), newest, &error)));
                }
                // The key fits the newest file, so a snapshot with that key is a repair. The old
                // file isn't named, because it may still be readable with another key.
                Err(error @ BackupError::Key { .. }) if file.id.max < newest => {
                    return Ok(Some(Damage::new(None, newest, &error)));
                }
                Err(error) => return Err(error),
            };
        }
        Ok(None)
    }
}

/// Reads a file in full and verifies its checksum.
pub(crate) async fn verify(store: &Arc<dyn Store>, file: StoredFile) -> Result<(), BackupError> {
    let slot = blocking::admit(Kind::Check).await;
    let reader = Reader::start(store.clone(), file, SEQUENTIAL);
    let read = blocking::spawn(store.is_inline(), move || {
        let _slot = slot;
        let mut decoder = Decoder::new(reader)?;
        check_name(file.id, decoder.header())?;
        let mut page = vec![0; decoder.header().page_size.length()];
        while decoder.page(&mut page)?.is_some() {}
        Ok(())
    });
    let read = read.await.map_err(|error| BackupError::Source {
        source: error.into(),
    })?;
    read.map_err(|error| {
        classify_read_error(&format_args!("{} of {}", file.id, store.name()), error)
    })
}

/// Checks the header of a large file and verifies that the file isn't truncated. The length of the
/// page index is stored just before the trailer, and the end-of-pages marker must be found that
/// many bytes earlier.
async fn verify_ends(store: &dyn Store, file: StoredFile) -> Result<(), BackupError> {
    const END_OF_PAGES: [u8; 6] = [0; 6];
    let truncated = || BackupError::Damaged {
        file: format!("{} of {}", file.id, store.name()),
        source: LtxError::Short { part: "pages" },
    };
    header(store, file.id).await?;
    let index_end = store.content_bytes(file).await? - TRAILER_BYTES as u64 - 8;
    let length = store.read(file.id, index_end..index_end + 8).await?;
    let length = u64::from_be_bytes(*length.first_chunk().ok_or_else(truncated)?);
    let index_start = index_end.saturating_sub(length);
    if length == 0 || index_start < (HEADER_BYTES + END_OF_PAGES.len()) as u64 {
        return Err(truncated());
    }
    let marker = index_start - END_OF_PAGES.len() as u64..index_start;
    if store.read(file.id, marker).await?[..] != END_OF_PAGES {
        return Err(truncated());
    }
    Ok(())
}

impl Plan {
    /// Reads the files that aren't in `verified` yet, checks their checksums, and adds them.
    pub async fn verify_files(
        &self,
        store: &Arc<dyn Store>,
        verified: &mut BTreeSet<FileId>,
    ) -> Result<(), BackupError> {
        for file in &self.files {
            if !verified.contains(&file.id) {
                verify(store, *file).await?;
                verified.insert(file.id);
            }
        }
        Ok(())
    }
}

#[cfg(all(test, feature = "destinations"))]
mod tests {
    use super::*;
    use crate::store::{DirectoryStore, Level};
    use sqlrep_ltx::{Encoder, Header, PageSize};

    #[tokio::test]
    async fn the_ends_of_a_file_reveal_every_truncation() {
        let header = Header::new(PageSize::new(512).unwrap(), 2, Txid(1), Txid(1), 0);
        let mut encoder = Encoder::new(Vec::new(), &header).unwrap();
        encoder.page(1, &[1; 512]).unwrap();
        encoder.page(2, &[2; 512]).unwrap();
        let bytes = encoder.finish().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(directory.path().to_owned());
        let id = FileId {
            level: Level::SNAPSHOTS,
            min: Txid(1),
            max: Txid(1),
        };
        let level = directory.path().join("ltx/9");
        std::fs::create_dir_all(&level).unwrap();
        for length in HEADER_BYTES..=bytes.len() {
            std::fs::write(level.join(id.name()), &bytes[..length]).unwrap();
            let file = store.list(Level::SNAPSHOTS).await.unwrap()[0];
            let verified = verify_ends(&store, file).await;
            assert_eq!(verified.is_ok(), length == bytes.len(), "{length}");
        }
    }
}
