//! Decides whether a standalone database may continue a backup, by the rules in
//! [`succession`](crate::succession).
//!
//! The owner is the writer whose id is in the newest file. It may store anything, including an
//! older copy of its database. A database that has neither a writer id nor a recorded restore must
//! be a copy of the backup's newest state, or descend from it. Otherwise it may be the empty
//! database of a replacement machine, and needs a takeover. Only a backup without a writer id, such
//! as Litestream's, is continued by any database.

use super::capture::{self, Capture};
use super::files::Version;
use super::run::{Run, wait_for_shutdown};
use super::watcher::ChangeWatcher;
use super::{checksum, identity};
use crate::error::BackupError;
use crate::headers::listed_header;
use crate::lease::{Lease, LeaseFile};
use crate::owner::Owner;
use crate::plan::{Goal, Plan};
use crate::stamp::Stamp;
use crate::store::Level;
use crate::store::listing::list_uploads;
use crate::succession::{Rejection, RestoreRecord};
use crate::writer::Writer;
use sqlrep_ltx::Header;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Interval at which an unchanged successor checks the destination.
const DESTINATION_POLL: Duration = Duration::from_secs(15);

/// The outcome of an attempt to get the lease.
pub(super) enum Admission {
    Leased(Lease),
    /// Shutdown was requested, and the backup already has the database's state.
    Complete,
    /// The database's files were replaced.
    Reopen,
    /// The database may not continue the backup, and a retry won't change that.
    Rejected(BackupError),
}

/// Returns the id of the process or cluster that wrote a file.
fn owner_id(header: &Header) -> Option<u64> {
    checksum::writer(header).or_else(|| Some(Stamp::of(header)?.cluster))
}

/// Returns the writer of a file as `--backup-takeover` names it. Both kinds of id have one syntax.
fn owner(header: &Header) -> Owner {
    owner_id(header).map_or(Owner::External, Owner::Cluster)
}

fn check(restore: &RestoreRecord, last: &Header) -> Result<(), Rejection> {
    restore.check(
        &identity::state(last.max, last.unix_ms),
        checksum::decode(last),
    )
}

impl Run {
    /// Reads the local records, and returns the record of the restore.
    fn load_ownership(&self) -> Result<Option<RestoreRecord>, BackupError> {
        let writer = identity::read_writer(&self.path)?;
        let restore = identity::read_restore(&self.path)?;
        let mut known = self.ownership.lock();
        known.writer = known.writer.or(writer);
        known.restore = restore.or(known.restore.take());
        Ok(known.restore.clone())
    }

    fn may_replace(&self, last: &Header) -> bool {
        let writer = self.ownership.lock().writer;
        (writer.is_some() && writer == owner_id(last))
            || self.control.takeover.contains(&owner(last))
    }

    fn rejection(&self, last: &Header, reason: Rejection) -> BackupError {
        let (owner, path) = (owner(last), self.path.display());
        BackupError::Taken {
            place: self.store.name(),
            what: format!(
                "refusing to overwrite the backup with {path}, because {reason}. Restore the \
                 newest state, choose another destination, or replace the backup with \
                 --backup-takeover={owner}"
            ),
        }
    }

    /// Takes the lease. A restored database first waits until it has changes of its own.
    pub(super) async fn acquire(
        &self,
        capture: &mut Capture,
        lease: LeaseFile,
    ) -> Result<Admission, BackupError> {
        if self.load_ownership()?.is_none()
            && self.ownership.lock().writer.is_none()
            && let Some(lease) = self.identify(capture, &lease).await?
        {
            return Ok(Admission::Leased(lease));
        }
        let mut is_fork = false;
        loop {
            // Another process may replicate the same file, and have made it the owner's.
            let Some(mut restore) = self.load_ownership()? else {
                return lease.take().await.map(Admission::Leased);
            };
            restore.is_fork |= is_fork;
            let writer = Writer::resume(self.store.clone()).await?;
            let Some(last) = writer.last().filter(|last| !self.may_replace(last)) else {
                return lease.take().await.map(Admission::Leased);
            };
            if let Err(reason) = check(&restore, last) {
                return Ok(Admission::Rejected(self.rejection(last, reason)));
            }
            let (is_ending, versions) = (self.is_ending(), self.versions(capture));
            if capture.files().are_replaced() {
                return Ok(Admission::Reopen);
            }
            if !has_checksum(capture, restore.checksum).await? {
                let rival = lease.rival().await?;
                if let Some(lease) = lease.clone().outlast(rival).await? {
                    return Ok(Admission::Leased(lease));
                }
                (restore.is_fork, is_fork) = (true, true);
                identity::write_restore(&self.path, &self.path, &restore)?;
                continue;
            }
            // Maintenance and repairs need the lease, and don't change the backup's data.
            if self.settings.once || writer.damage().is_some() {
                return lease.take().await.map(Admission::Leased);
            }
            if is_ending {
                return Ok(Admission::Complete);
            }
            let has_changed = || self.is_ending() || self.versions(capture) != versions;
            let watcher = ChangeWatcher::new(&capture.files().paths());
            self.stand_by(last, &lease, &watcher, has_changed).await?;
        }
    }

    /// Looks for evidence that a database without local records isn't the owner's, and records it.
    /// Returns the lease if the search has acquired it.
    async fn identify(
        &self,
        capture: &mut Capture,
        lease: &LeaseFile,
    ) -> Result<Option<Lease>, BackupError> {
        // The state is fixed first, because the application may be about to write. All empty
        // databases are equal, without being copies.
        let whole = capture.whole(None)?.filter(|(whole, _)| whole.pages > 1);
        let writer = Writer::resume(self.store.clone()).await?;
        let is_foreign =
            |last: &Header| checksum::writer(last).is_some() && !self.may_replace(last);
        if !writer.last().is_some_and(is_foreign) {
            return Ok(None);
        }
        if let Some((whole, _)) = whole
            && let Some(restore) = self
                .find_state(capture::hash(whole).await?.checksum())
                .await?
        {
            identity::write_restore(&self.path, &self.path, &restore)?;
            return Ok(None);
        }
        let Some(rival) = lease.rival().await? else {
            return Ok(None);
        };
        if let Some(lease) = lease.clone().outlast(Some(rival.clone())).await? {
            return Ok(Some(lease));
        }
        identity::record_empty_restore(&self.path, &self.env)?;
        Err(lease.conflict_error(&rival))
    }

    /// Describes a restore of the state with this checksum. Only uploads are searched.
    async fn find_state(&self, wanted: u64) -> Result<Option<RestoreRecord>, BackupError> {
        for level in [Level::CHANGES, Level::SNAPSHOTS] {
            for file in self.store.list(level).await?.iter().rev() {
                match listed_header(&*self.store, file).await {
                    Ok(header) if checksum::decode(&header) == Some(wanted) => {
                        let state = identity::state(header.max, header.unix_ms);
                        return Ok(Some(RestoreRecord::new(state, Some(wanted))));
                    }
                    Ok(_) | Err(BackupError::Damaged { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(None)
    }

    fn versions(&self, capture: &Capture) -> [Option<Version>; 2] {
        [&self.path, capture.files().wal_path()].map(Version::of)
    }

    /// Waits until `has_changed` returns true or `last` is no longer the newest state.
    async fn stand_by(
        &self,
        last: &Header,
        lease: &LeaseFile,
        watcher: &ChangeWatcher,
        has_changed: impl Fn() -> bool,
    ) -> Result<(), BackupError> {
        let (mut seen, mut stop) = (None, self.stop.clone());
        loop {
            let rival = lease.rival().await?;
            if let Some(rival) = &rival {
                let error = lease.conflict_error(rival);
                if self.control.status.borrow().failing.is_none() {
                    tracing::warn!(%error, "the restored database isn't being backed up");
                }
                self.control.report_error(&error);
            }
            let next = Instant::now() + DESTINATION_POLL;
            while Instant::now() < next {
                if has_changed() {
                    return Ok(());
                }
                if rival.is_none() {
                    self.control.report_sync(last.max, self.env.clock.wall().0);
                }
                tokio::select! {
                    _ = watcher.wait() => {}
                    () = wait_for_shutdown(&mut stop) => {}
                    () = sleep_until(next) => {}
                }
            }
            // A plan needs a listing of every level, and object stores charge for each of them.
            let uploads = Some(list_uploads(&*self.store).await?);
            if seen == uploads {
                continue;
            }
            seen = uploads;
            // The caller inspects the destination again, and reports any error.
            let plan = Plan::find(&self.store, Goal::Newest).await;
            if !plan.is_ok_and(|plan| plan.txid == last.max) {
                return Ok(());
            }
        }
    }

    /// Checks, with the lease held, that the database may follow the file `last`, and returns the
    /// id to write with. `is_resumed` says that the database descends from that file's state.
    pub(super) fn admit(
        &self,
        last: Option<&Header>,
        is_resumed: bool,
    ) -> Result<u64, BackupError> {
        let restore = self.load_ownership()?;
        let mut writer = self.ownership.lock().writer;
        if let Some(last) = last.filter(|last| !self.may_replace(last)) {
            match restore {
                Some(restore) => {
                    check(&restore, last).map_err(|reason| self.rejection(last, reason))?
                }
                // Litestream or an earlier release may have replicated this same database.
                None if owner_id(last).is_none() => {}
                None if is_resumed => writer = checksum::writer(last),
                None => return Err(self.rejection(last, Rejection::Unrelated)),
            }
        }
        let writer = writer.unwrap_or_else(|| identity::new_writer(&self.env));
        self.ownership.lock().writer = Some(writer);
        // A full disk must not prevent the backup.
        if identity::read_writer(&self.path)? != Some(writer)
            && let Err(error) = identity::write_writer(&self.path, writer)
        {
            tracing::warn!(%error, "failed to store the id of the backup's writer");
        }
        Ok(writer)
    }

    /// Forgets the restore after an upload, which has made this process the owner.
    pub(super) fn finish_succession(&self) {
        if self.ownership.lock().restore.take().is_some()
            && let Err(error) = identity::remove_restore(&self.path)
        {
            tracing::warn!(%error, "failed to delete the record of the restore after use");
        }
    }
}

async fn has_checksum(capture: &mut Capture, checksum: Option<u64>) -> Result<bool, BackupError> {
    let Some((whole, _)) = capture.whole(None)? else {
        return Ok(false);
    };
    Ok(Some(capture::hash(whole).await?.checksum()) == checksum)
}
