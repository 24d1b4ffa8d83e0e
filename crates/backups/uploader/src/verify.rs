//! Verifies that the backup can be restored, by reading its newest state from the destination and
//! comparing it with the cluster's checksum.
//!
//! A damaged or missing file is reported to the upload loop, which stores a new snapshot.

use super::chain::BackupChain;
use super::manager::BackupManager;
use super::status::BackupState;
use super::tracker::Tracker;
use serde::{Deserialize, Serialize};
use sqlrep_backup::{
    BackupError, Goal, Plan, Stamp, Store, Txid, VerifyError, read_back, stamp_at,
};
use sqlrep_core::LogIndex;
use sqlrep_env::{Clock, Moment};
use sqlrep_store::{PageNumber, page_hash};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The file at the destination that records the last verification, so that the next leader knows
/// about it.
const RECORD_FILE: &str = "sqlrep-proof.json";

/// Delay before a failed verification is retried, unless the verification interval is shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Verification {
    index: u64,
    unix_ms: u64,
}

/// Returns the last recorded verification, or `None` if the record is missing or unrecognized.
async fn last(store: &dyn Store) -> Result<Option<Verification>, BackupError> {
    let note = store.note(RECORD_FILE).await?;
    Ok(note.and_then(|text| serde_json::from_slice(&text).ok()))
}

/// A job that verifies the backup once.
pub(super) struct Verifier {
    pub(super) store: Arc<dyn Store>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) tracker: Arc<Tracker>,
    pub(super) shared: Arc<BackupState>,
    pub(super) chain: BackupChain,
}

impl Verifier {
    /// Verifies the backup, and reports damage to the upload loop, which repairs it.
    pub(super) async fn run(self) {
        let mut result = self.verify().await;
        if result.as_ref().is_err_and(VerifyError::is_damage) {
            // Read the backup again, in case the corruption happened in transit.
            result = self.verify().await;
        }
        match result {
            Ok(index) => self.note(index).await,
            Err(why) if why.is_damage() => {
                // A file for another key isn't deleted, because that key may still exist.
                let is_useless = !matches!(why.error, BackupError::Key { .. });
                (self.shared).report_damage(&why, why.file.filter(|_| is_useless));
            }
            Err(error) => tracing::warn!(%error, "failed to read the backup for verification"),
        }
    }

    async fn verify(&self) -> Result<u64, VerifyError> {
        let belongs = |txid, stamp| self.chain.contains(txid, stamp, &*self.tracker);
        verify(&self.store, &self.clock, self.chain.newest(), belongs).await
    }

    async fn note(&self, index: u64) {
        let unix_ms = self.clock.wall().0;
        let proven = Verification { index, unix_ms };
        publish(&self.shared, proven);
        let note = serde_json::to_vec(&proven).expect("two integers serialize to JSON");
        if let Err(error) = self.store.set_note(RECORD_FILE, Some(note.into())).await {
            tracing::warn!(%error, "failed to record the backup verification at the destination");
        }
    }
}

/// Reads the files that a plain restore would pick, and returns the log index of their state. They
/// must reach the transaction `newest`, and end with a stamp that `belongs` accepts.
pub(super) async fn verify(
    store: &Arc<dyn Store>,
    clock: &Arc<dyn Clock>,
    newest: Txid,
    belongs: impl Fn(Txid, Stamp) -> bool,
) -> Result<u64, VerifyError> {
    let mismatch = |problem: String| {
        let what = format!("{}: {problem}", store.name());
        VerifyError::from(BackupError::Unknown { what })
    };
    // The upload loop keeps adding files, so look up the stamp by the plan's TXID.
    let plan = Plan::find(store, Goal::Newest).await?;
    let txid = plan.txid;
    if txid < newest {
        return Err(mismatch(format!("transaction {newest} is missing")));
    }
    let stamp = stamp_at(&**store, txid).await?;
    let Some(stamp) = stamp.filter(|stamp| belongs(txid, *stamp)) else {
        return Err(mismatch(format!(
            "the newest transaction, {txid}, isn't part of this cluster's history"
        )));
    };
    let checksum = Arc::new(AtomicU64::new(0));
    let sum = checksum.clone();
    let visit = move |page: u32, image: &[u8]| {
        if let Some(page) = PageNumber::new(page) {
            sum.fetch_xor(page_hash(page, image), Ordering::Relaxed);
        }
    };
    read_back(store.clone(), plan, clock.clone(), visit).await?;
    let index = stamp.index;
    if checksum.load(Ordering::Relaxed) != stamp.checksum {
        return Err(mismatch(format!(
            "the restored database differs from the cluster's at log entry {index}"
        )));
    }
    Ok(index)
}

/// Publishes a successful verification in the backup status.
fn publish(shared: &BackupState, proven: Verification) {
    shared.change(|status| {
        status.proven_index = Some(LogIndex(proven.index));
        status.proven_unix_ms = Some(proven.unix_ms);
    });
}

/// Schedules verifications.
pub(super) struct VerificationSchedule {
    tried: Option<Moment>,
    /// Whether the last job was a verification, in which case compaction or a snapshot goes next.
    ran_last: bool,
}

impl VerificationSchedule {
    pub(super) async fn open(manager: &BackupManager) -> Result<Self, BackupError> {
        if let Some(last) = last(&*manager.backup.store).await? {
            publish(&manager.shared, last);
        }
        Ok(Self {
            tried: None,
            ran_last: false,
        })
    }

    pub(super) fn is_next(&mut self, manager: &BackupManager) -> bool {
        self.ran_last = !self.ran_last && self.is_due(manager);
        self.ran_last
    }

    fn is_due(&mut self, manager: &BackupManager) -> bool {
        let Some(every) = manager.backup.prove else {
            return false;
        };
        let (now, wall_ms) = (manager.env.clock.now(), manager.env.clock.wall().0);
        let is_old = |proven: u64| u128::from(wall_ms.saturating_sub(proven)) >= every.as_millis();
        let proven = manager.shared.proven_unix_ms();
        let was_tried = |tried: Moment| now.since(tried) < every.min(RETRY_INTERVAL);
        let is_due = proven.is_none_or(is_old) && !self.tried.is_some_and(was_tried);
        if is_due {
            self.tried = Some(now);
        }
        is_due
    }
}
