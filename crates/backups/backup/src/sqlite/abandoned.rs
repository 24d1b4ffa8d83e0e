//! Remembers the uploads that were given up with an unknown outcome, when the database was
//! reopened. The destination may still complete such an upload.
//!
//! If the next upload has the same name, only one of the two is stored. If that is the abandoned
//! one, replication resumes from it. If the names differ, both could be stored, and one transaction
//! number would stand for two states. That number is skipped instead.

use crate::error::BackupError;
use crate::headers::header;
use crate::monitor::Damage;
use crate::origin::Origin;
use crate::store::listing::newest;
use crate::store::{FileId, Store};
use sqlrep_env::Lock;
use sqlrep_ltx::Txid;

/// Number of uploads that are remembered.
const UPLOADS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Abandoned(Lock<State>);

#[derive(Default)]
struct State {
    /// An origin includes the checksum of the database, so it identifies an upload.
    uploads: Vec<(FileId, Origin)>,
    /// The newest transaction number that must not be used again.
    skipped: Txid,
}

impl Abandoned {
    /// Records an upload that has failed, but may be stored nevertheless.
    pub(super) fn add(&self, file: FileId, origin: Origin) {
        let uploads = &mut self.0.lock().uploads;
        uploads.retain(|upload| *upload != (file, origin));
        if uploads.len() == UPLOADS_MAX {
            uploads.remove(0);
        }
        uploads.push((file, origin));
    }

    /// Skips the transaction of `file` if an abandoned upload has the same transaction under
    /// another name. Returns whether it did.
    pub(super) fn skip_if_ambiguous(&self, file: FileId) -> bool {
        let mut state = self.0.lock();
        let mut files = state.uploads.iter().map(|(other, _)| *other);
        let is_ambiguous = files.any(|other| other.max == file.max && other != file);
        if is_ambiguous {
            state.skipped = file.max;
        }
        is_ambiguous
    }

    /// Returns the gap that a skipped transaction leaves after transaction `stored`, if any. As
    /// after a lost file, the backup must continue with a snapshot.
    pub(super) fn gap_after(&self, stored: Txid) -> Option<Damage> {
        let skipped = self.0.lock().skipped;
        (skipped > stored).then(|| {
            let what = format!("transaction {skipped} was skipped");
            Damage::new(None, skipped, &BackupError::Unknown { what })
        })
    }

    /// Returns whether the newest file of the backup is an abandoned upload that follows
    /// transaction `stored`.
    pub(super) async fn has_arrived(
        &self,
        store: &dyn Store,
        stored: Txid,
    ) -> Result<bool, BackupError> {
        let mut uploads = self.0.lock().uploads.clone();
        uploads.retain(|(file, _)| file.max > stored);
        if uploads.is_empty() {
            return Ok(false);
        }
        let Some(file) = newest(store).await? else {
            return Ok(false);
        };
        let header = header(store, file).await?;
        let origin = Origin {
            wal: header.wal,
            node: header.node,
            reserved: header.reserved,
        };
        Ok(uploads.contains(&(file, origin)))
    }
}
