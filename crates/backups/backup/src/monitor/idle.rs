//! The check of a backup to which nothing was added since the previous check.
//!
//! Object stores bill a listing like an upload, and a read at about a tenth of that. This check
//! therefore reuses the previous listing, refreshes one level of it per minute, and reads single
//! bytes to see that files still exist. It never reports damage itself: any doubt leads to a full
//! check.

use super::intact::Intact;
use super::{Damage, Monitor};
use crate::error::BackupError;
use crate::store::{FileId, Level, StoredFile};
use sqlrep_ltx::Txid;
use std::collections::{BTreeMap, BTreeSet};

impl Monitor {
    /// Like [`check`](Self::check), but sends few requests if `stored` is the same as in the
    /// previous call. `changed` has the levels that maintenance has changed since then.
    pub(crate) async fn check_again(
        &mut self,
        stored: Txid,
        changed: BTreeSet<Level>,
    ) -> Result<Option<Damage>, BackupError> {
        if let Some(mut intact) = self.intact.take().filter(|intact| intact.stored == stored)
            // The full check reports an error that persists.
            && matches!(self.confirm(&mut intact, changed).await, Ok(true))
        {
            self.intact = Some(intact);
            return Ok(None);
        }
        let (files, damage) = self.inspect(stored, usize::MAX).await?;
        self.intact = damage.is_none().then_some(Intact {
            stored,
            files,
            checks: 0,
        });
        Ok(damage)
    }

    /// Returns whether the backup still looks intact.
    async fn confirm(
        &mut self,
        intact: &mut Intact,
        mut levels: BTreeSet<Level>,
    ) -> Result<bool, BackupError> {
        intact.checks += 1;
        levels.extend(intact.next_level());
        for level in levels {
            intact.files.retain(|file| file.id.level != level);
            intact.files.extend(self.store.list(level).await?);
        }
        let damage = self.find_damage(&intact.files, intact.stored, usize::MAX, false);
        if damage.await?.is_some() {
            return Ok(false);
        }
        for file in self.sample(intact.checks).into_values() {
            if !self.store.has_last_byte(file).await {
                return Ok(false);
            }
        }
        // Litestream takes no lease, so only its next file reveals it.
        let (level, min, max) = (Level::CHANGES, self.newest.next(), self.newest.next());
        let next = StoredFile {
            id: FileId { level, min, max },
            bytes: 1,
            unix_ms: 0,
        };
        Ok(!self.store.has_last_byte(next).await)
    }

    /// Returns the first and the last file of the plan, and the one whose turn it is.
    fn sample(&self, turn: usize) -> BTreeMap<FileId, StoredFile> {
        let files = self.verified.values().copied();
        let sample = [
            files.clone().min_by_key(|file| file.id.max),
            files.clone().max_by_key(|file| file.id.max),
            files.clone().nth(turn % files.len().max(1)),
        ];
        let sample = sample.into_iter().flatten();
        sample.map(|file| (file.id, file)).collect()
    }
}
