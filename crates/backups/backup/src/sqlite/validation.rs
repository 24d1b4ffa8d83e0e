//! Periodically reads every file that a restore of the newest state needs. Unlike `Monitor`, this
//! finds damage in large files, and in files whose size and time are unchanged.

use super::run::Run;
use crate::error::BackupError;
use crate::monitor::{Damage, verify};
use crate::plan::Plan;
use crate::store::Store;
use crate::store::listing::list_files;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// A background task that validates a backup. Dropping it cancels the task.
pub(super) struct Validator {
    task: Option<JoinHandle<()>>,
    found: mpsc::Receiver<Damage>,
}

impl Drop for Validator {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Validator {
    /// Starts the task if `run` has a validation interval.
    pub(super) fn start(run: &Run) -> Self {
        let (store, status) = (run.store.clone(), run.control.status.clone());
        let interval = run.control.tuning.validation_interval;
        let (report, found) = mpsc::channel(1);
        let repeat = |interval| async move {
            loop {
                tokio::time::sleep(interval).await;
                match validate(&store).await {
                    Ok(None) => status.send_modify(|status| status.validations += 1),
                    // One repair is enough, so the task ends until the caller starts it again.
                    Ok(Some(damage)) => break report.send(damage).await.unwrap_or_default(),
                    Err(error) => tracing::warn!(%error, "failed to validate the backup"),
                }
            }
        };
        let task = interval.map(|interval| tokio::spawn(repeat(interval)));
        Self { task, found }
    }

    /// Returns the damage that the task found. The task has then ended.
    pub(super) fn poll_damage(&mut self) -> Option<Damage> {
        self.found.try_recv().ok()
    }
}

async fn validate(store: &Arc<dyn Store>) -> Result<Option<Damage>, BackupError> {
    let plan = Plan::newest(&**store, &list_files(&**store).await?)?;
    for file in plan.files {
        match verify(store, file).await {
            Err(error @ BackupError::Damaged { .. }) => {
                return Ok(Some(Damage::new(Some(file.id), plan.txid, &error)));
            }
            verified => verified?,
        }
    }
    Ok(None)
}
