//! Replaces the database with an earlier state from the continuous backup.
//!
//! Invariant: unless it is forced, a rewind replaces only a state whose backup files it has read
//! back. The load is conditional on the checksum of the newest of them, so any later write makes it
//! fail. A load also makes the backup continue with a snapshot, and compaction never merges across
//! the gap that this leaves, so the replaced state stays restorable until it expires.

use super::database::DatabaseService;
use sqlrep_backup::databases::{Manifest, database_store, read_manifest};
use sqlrep_backup::{BackupError, FileId, Goal, Plan, Provenance, Store, Txid, restore};
use sqlrep_core::{DatabaseId, LogIndex, ReserveOptions, Retry};
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse, RewindResult};
use sqlrep_service::catalog::Allowance;
use sqlrep_service::{FileError, NO_BACKUP, RewindOptions, RewindTarget, Rewound};
use sqlrep_uploader::Backups;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A follower's wait ends earlier if the connection fails or another leader is elected.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// How a load treats the writes that arrive after the current state was backed up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writes {
    Pause,
    Discard,
}

/// The state of a named database before its first write, which has no files.
const EMPTY: Plan = Plan {
    files: Vec::new(),
    txid: Txid(0),
};

fn failed(error: impl ToString) -> FileError {
    FileError::Failed(error.to_string())
}

pub(super) fn backup_error(error: BackupError) -> FileError {
    match error {
        BackupError::Unknown { .. } | BackupError::Empty { .. } => {
            FileError::Input(error.to_string())
        }
        error => failed(error),
    }
}

/// The rewind of one database.
pub(super) struct Rewind<'a> {
    pub(super) database: &'a DatabaseService,
    pub(super) backups: &'a Backups,
}

impl Rewind<'_> {
    /// Returns the destination, and this database's backup there.
    fn stores(&self) -> Result<(&dyn Store, Arc<dyn Store>), FileError> {
        let Some(root) = &self.backups.destination else {
            return Err(FileError::Input(NO_BACKUP.to_owned()));
        };
        let store = match self.database.member.binding().id {
            DatabaseId::DEFAULT => root.clone(),
            id => database_store(&**root, id).map_err(backup_error)?,
        };
        Ok((&**root, store))
    }

    pub(super) async fn run(&self, options: RewindOptions) -> Result<Rewound, FileError> {
        let ((root, store), wait_max) = (self.stores()?, options.wait_max);
        if self.selects_current_state(options.target) {
            self.database.loads.catch_up().await?;
            if self.database.storage.store().committed().pages.0 > 0 {
                Box::pin(self.back_up_current_state(&store, wait_max)).await?;
            }
        }
        let selected = self.select_state(root, &store, options.target).await;
        let (plan, mut rewound) = selected.map_err(backup_error)?;
        if !options.dry_run {
            let (index, replaced) = match options.force {
                true => Box::pin(self.load_state(&store, plan, Writes::Discard, wait_max)).await?,
                false => Box::pin(self.load_on_leader(&store, plan, wait_max)).await?,
            };
            let member = &self.database.member;
            let row = member.catalog().borrow().get(member.binding().id).cloned();
            let database = row
                .as_ref()
                .map_or(DatabaseId::DEFAULT_NAME, |row| &row.name);
            let restored = Txid(rewound.txid);
            tracing::warn!(database, %restored, %replaced, "rewound the database");
            rewound.replaced = Some((index, replaced.0));
        }
        Ok(rewound)
    }

    /// A time in the future includes the writes that still await their upload.
    fn selects_current_state(&self, target: RewindTarget) -> bool {
        let now_ms = self.database.storage.env().clock.wall().0.cast_signed();
        matches!(target, RewindTarget::Before(unix_ms) if unix_ms > now_ms)
    }

    async fn select_state(
        &self,
        root: &dyn Store,
        store: &Arc<dyn Store>,
        target: RewindTarget,
    ) -> Result<(Plan, Rewound), BackupError> {
        let goal = match target {
            RewindTarget::Before(unix_ms) => Goal::Before(unix_ms),
            RewindTarget::Txid(txid) => Goal::Txid(Txid(txid)),
        };
        let plan = match (self.database.member.binding().id, target) {
            (DatabaseId::DEFAULT, _) => Plan::find(store, goal).await?,
            (_, RewindTarget::Before(unix_ms)) => self.plan_named(root, store, unix_ms).await?,
            (_, RewindTarget::Txid(0)) => EMPTY,
            (_, RewindTarget::Txid(_)) => Plan::find(store, goal).await?,
        };
        let now_ms = self.database.storage.env().clock.wall().0;
        let warning = match target {
            RewindTarget::Before(_) => plan.clock_warning(&**store, now_ms).await?,
            RewindTarget::Txid(_) => None,
        };
        let rewound = Rewound {
            txid: plan.txid.0,
            unix_ms: match plan == EMPTY {
                true => 0,
                false => plan.unix_ms(&**store).await?,
            },
            warning,
            replaced: None,
        };
        Ok((plan, rewound))
    }

    /// Only the manifest can show that a named database was empty at a time, or that its newest
    /// files are lost.
    async fn plan_named(
        &self,
        root: &dyn Store,
        store: &Arc<dyn Store>,
        before_ms: i64,
    ) -> Result<Plan, BackupError> {
        let goal = Goal::Before(before_ms);
        let (id, clock) = (
            self.database.member.binding().id,
            &self.database.storage.env().clock,
        );
        let listed = |manifest: &Manifest| {
            manifest
                .databases
                .get(&id)
                .filter(|row| manifest.is_filled_in(row))
                .cloned()
        };
        let newest = self
            .backups
            .manifest
            .get(root, id, before_ms, clock.clone())
            .await?;
        let newest = listed(&newest).unwrap_or_default();
        let planned = match newest.plan(root, goal).await {
            Ok(Some((_, plan))) => Ok(plan),
            Ok(None) => Plan::find(store, goal).await,
            Err(error) => Err(error),
        };
        // The files come first, because a manifest that was rebuilt doesn't reach as far back.
        if let Err(BackupError::Unknown { .. } | BackupError::Empty { .. }) = planned
            && Plan::has_nothing_before(&**store, before_ms).await?
            && let Some(then) =
                Box::pin(read_manifest(root, Some(before_ms), clock.clone())).await?
            && let Some(then) = listed(&then)
            && then.upload.is_none()
            && Allowance::decode(then.bytes_max) != Allowance::Reservation
        {
            return Ok(EMPTY);
        }
        planned
    }

    /// Has the leader load `plan`, because only the leader can pause writes.
    async fn load_on_leader(
        &self,
        store: &Arc<dyn Store>,
        plan: Plan,
        wait_max: Duration,
    ) -> Result<(LogIndex, Txid), FileError> {
        let member = &self.database.member;
        let leader = member
            .leader(wait_max)
            .await
            .map_err(|_| FileError::NoLeader)?;
        if leader == self.database.peers.node {
            return self.load_state(store, plan, Writes::Pause, wait_max).await;
        }
        // The transaction means the same to the leader only if both use one destination.
        self.database.loads.catch_up().await?;
        self.back_up_current_state(store, wait_max).await?;
        let request = PeerRequest::Rewind {
            txid: plan.txid.0,
            wait_max,
        };
        match peer::call_leader(member, leader, &request, LEADER_WAIT_MAX).await {
            Ok(PeerResponse::Rewound(result)) => result
                .map(|(index, txid)| (index, Txid(txid)))
                .map_err(FileError::from),
            Ok(_) => Err(FileError::Unknown(
                "the leader sent an unexpected response".to_owned(),
            )),
            Err(error) if error.retry() == Retry::Safe => Err(failed(error)),
            Err(error) => Err(FileError::Unknown(error.to_string())),
        }
    }

    /// Serves [`PeerRequest::Rewind`].
    pub(super) async fn serve(&self, txid: u64, wait_max: Duration) -> RewindResult {
        let (root, store) = self.stores()?;
        let selected = self
            .select_state(root, &store, RewindTarget::Txid(txid))
            .await;
        let plan = selected.map_err(backup_error)?.0;
        let (index, replaced) = self
            .load_state(&store, plan, Writes::Pause, wait_max)
            .await?;
        Ok((index, replaced.0))
    }

    /// Restores and loads `plan`. Returns the load's entry, and the transaction that it replaced.
    async fn load_state(
        &self,
        store: &Arc<dyn Store>,
        plan: Plan,
        writes: Writes,
        wait_max: Duration,
    ) -> Result<(LogIndex, Txid), FileError> {
        let loads = &self.database.loads;
        let replacer = loads.start_replacement().await?;
        let prepared = if plan == EMPTY {
            replacer.prepare_empty().await?
        } else {
            let file = restore(store.clone(), plan, loads.scratch_path()?).await;
            let file = file.map_err(backup_error)?;
            replacer.prepare(file.open().map_err(failed)?).await?
        };
        if writes == Writes::Discard {
            let current = self.back_up_current_state(store, wait_max).await?.0;
            let index = replacer.replace(prepared, None).await?;
            let last = self.find_state_before(store, index, wait_max).await;
            // The load is done, so a failure only makes the result less exact.
            let last = last.inspect_err(|error| {
                tracing::warn!(%error, "failed to find the last state before the rewind");
            });
            return Ok((index, last.unwrap_or(current.txid)));
        }
        // Writes wait only while the files after these are read, and not for a failing backup.
        let mut verified = BTreeSet::new();
        self.secure_current_state(store, &mut verified, wait_max)
            .await?;
        let replace = Box::pin(async {
            let (txid, base) = self
                .secure_current_state(store, &mut verified, wait_max)
                .await?;
            match replacer.replace(prepared, Some(base)).await {
                Err(FileError::Conflict) => Err(failed(
                    "the database wasn't rewound, because a write arrived while the leader \
                     changed; try again, or use --force to lose that write",
                )),
                result => Ok((result?, txid)),
            }
        });
        let mut options = ReserveOptions::new(wait_max);
        options.client = "rewind".to_owned();
        let paused = self.database.member.pause_writes(options, replace).await;
        paused.map_err(|error| failed(format!("failed to pause writes for the rewind: {error}")))?
    }

    /// Backs up the current state, and reads back its files that aren't `verified` yet. Returns its
    /// transaction and checksum.
    async fn secure_current_state(
        &self,
        store: &Arc<dyn Store>,
        verified: &mut BTreeSet<FileId>,
        wait_max: Duration,
    ) -> Result<(Txid, u64), FileError> {
        let (current, checksum) = self.back_up_current_state(store, wait_max).await?;
        let txid = current.txid;
        current
            .verify_files(store, verified)
            .await
            .map_err(|error| {
                failed(format!(
                    "the database wasn't rewound, because the backup of its current state can't be \
                 read: {error}; save that state with sqlrep backup, and use --force"
                ))
            })?;
        Ok((txid, checksum))
    }

    /// Waits until the backup has every committed write. Returns the plan of its newest state, and
    /// the checksum of that state.
    async fn back_up_current_state(
        &self,
        store: &Arc<dyn Store>,
        wait_max: Duration,
    ) -> Result<(Plan, u64), FileError> {
        let not_stored = |cause: &dyn std::fmt::Display| {
            failed(format!(
                "failed to rewind, because the current state isn't in the backup: {cause}"
            ))
        };
        let applied = self.database.storage.store().committed();
        if applied.pages.0 == 0 && self.database.member.binding().id != DatabaseId::DEFAULT {
            return Ok((EMPTY, applied.checksum.0));
        }
        let index = LogIndex(applied.position.map_or(0, |position| position.index));
        let stored = self.backups.wait_until_stored(index, wait_max);
        stored.await.map_err(|error| not_stored(&error))?;
        let newest = Provenance::read(store).await;
        let newest = newest.map_err(|error| not_stored(&error))?.stamp;
        let (txid, stamp) =
            newest.ok_or_else(|| not_stored(&"no cluster wrote the newest file"))?;
        // The leader has reported on its own destination, which may not be this node's.
        let cluster = self.database.member.membership().borrow().id;
        let is_newer = stamp.cluster == cluster.0 && stamp.index >= index.0;
        if !is_newer && stamp.checksum != applied.checksum.0 {
            return Err(not_stored(&format_args!(
                "{} lacks the leader's last upload; all nodes need the same --backup destination",
                store.name()
            )));
        }
        let plan = Plan::find(store, Goal::Txid(txid)).await;
        Ok((plan.map_err(|error| not_stored(&error))?, stamp.checksum))
    }

    /// Returns the last transaction that the backup has from before the log entry `load`.
    async fn find_state_before(
        &self,
        store: &Arc<dyn Store>,
        load: LogIndex,
        wait_max: Duration,
    ) -> Result<Txid, FileError> {
        let stored = self.backups.wait_until_stored(load, wait_max);
        stored.await.map_err(failed)?;
        let goal = Goal::at_log_index(&**store, load.0.saturating_sub(1)).await;
        let plan = Plan::find(store, goal.map_err(failed)?).await;
        Ok(plan.map_err(failed)?.txid)
    }
}
