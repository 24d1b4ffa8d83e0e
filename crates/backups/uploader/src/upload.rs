//! The leader's upload loop. Any error restarts the loop, which then inspects the destination
//! again.

use super::BACKOFF;
use super::authority::{Authority, check_quorum, cluster_id, confirm_leadership};
use super::chain::BackupChain;
use super::configuration::ConfigurationUploads;
use super::databases::NamedUploads;
use super::history::History;
use super::manager::BackupManager;
use super::rotation::Rotation;
use super::schedule::{Check, UploadSchedule};
use super::status::Progress;
use super::verify::{VerificationSchedule, Verifier};
use sqlrep_backup::{BackupError, Compactor, Grant, Owner, Provenance, Writer, losses};
use sqlrep_core::{ClusterId, ReadLevel};
use sqlrep_env::Backoff;
use sqlrep_service::{Task, TaskOutcome};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Minimum time between two polls for changes.
const POLL_MIN: Duration = Duration::from_millis(5);

/// Maximum time between two iterations of the loop, which also drives compaction and monitoring.
const TICK: Duration = Duration::from_secs(5);

/// A new cluster reports a foreign destination only once the backoff has reached this value. Until
/// then, a node may be about to load the backup and record that restore.
const RESTORE_GRACE: Duration = Duration::from_millis(800);

impl BackupManager {
    /// Keeps the backup up to date, and retries after any error.
    pub(super) async fn lead(&self) -> Infallible {
        let is_new = self.is_empty();
        let mut backoff = BACKOFF;
        loop {
            let was_empty = self.is_empty();
            let Err(error) = Box::pin(self.acquire_and_upload(&mut backoff)).await;
            let is_loading = self.settings.get().is_loading();
            let may_be_restoring = is_new
                && (is_loading || backoff.peek() < RESTORE_GRACE)
                && !self.shared.has_owned();
            if !(may_be_restoring && matches!(error, BackupError::Taken { .. })) {
                self.shared.report_failure(&error);
            }
            self.shared.end_attempt();
            let was_loaded = self.back_off(backoff.advance(), was_empty).await;
            if was_loaded {
                backoff = BACKOFF;
            }
        }
    }

    async fn acquire_and_upload(&self, backoff: &mut Backoff) -> Result<Infallible, BackupError> {
        // The ID of a recovered cluster is in its log, so it is final only once the log is applied.
        let term = confirm_leadership(&self.member, ReadLevel::Linearizable).await?;
        let cluster = cluster_id(&self.member).await;
        let mut lease = self.acquire(cluster, term).await?.keep_alive();
        let named_uploads = NamedUploads::default();
        tokio::select! {
            biased;
            error = lease.lost() => Err(error),
            result = self.upload(cluster, &named_uploads, backoff) => result,
            never = Box::pin(self.upload_databases(cluster, &named_uploads)) => match never {},
        }
    }

    /// Inspects the destination and decides how to continue the backup chain. Also returns the
    /// reason why the first upload is allowed.
    async fn open(
        &self,
        cluster: ClusterId,
        configuration: &mut ConfigurationUploads,
    ) -> Result<(BackupChain, Authority), BackupError> {
        let store = &self.backup.store;
        let reported = self.shared.highest_index();
        let writer = Writer::resume(store.clone()).await?;
        let provenance = Provenance::read(store).await?;
        let authority = self.authorize(cluster, &provenance).await?;
        let predecessor = authority.predecessor();
        // The order matters. Leadership is confirmed after the files were listed, so a listed file
        // that is ahead of this node's state can't have come from a newer leader.
        confirm_leadership(&self.member, ReadLevel::Linearizable).await?;
        if let Some(damage) = writer.damage().filter(|_| predecessor.is_none()) {
            self.shared.report_damage(damage, None);
        }
        let mut chain = BackupChain::resume(writer, cluster, &provenance, &*self.tracker);
        if predecessor.is_none() {
            let reported = self.tracker.state_up_to(reported);
            chain.record_loss(provenance.stamp, reported).await?;
        }
        if self.shared.damage().is_some() {
            chain.require_snapshot();
        }
        configuration.update(self).await?;
        if chain.index().is_none() || !self.settings.get().databases {
            self.shared.change(|status| status.index = chain.index());
        }
        if chain.lacks_snapshot_txid(&*self.tracker) {
            // A barrier entry provides an unused TXID without changing the offset.
            confirm_leadership(&self.member, ReadLevel::Strong).await?;
        }
        Ok((chain, authority))
    }

    async fn upload(
        &self,
        cluster: ClusterId,
        named_uploads: &NamedUploads,
        backoff: &mut Backoff,
    ) -> Result<Infallible, BackupError> {
        let clock = &self.env.clock;
        let mut applied = self.member.applied();
        let mut verifications = VerificationSchedule::open(self).await?;
        let mut configuration = ConfigurationUploads::open(self).await?;
        let (mut chain, authority) = self.open(cluster, &mut configuration).await?;
        let mut compactor = self.compactor(self.backup.store.clone());
        let mut rotation = Rotation::default();
        let mut schedule = UploadSchedule::new(self.backup.interval, clock.now());
        loop {
            applied.borrow_and_update();
            let was_current = chain.index().is_some();
            if let Some(damage) = self.shared.damage().filter(|_| was_current) {
                chain.record_lost_uploads().await?;
                return Err(BackupError::Unknown {
                    what: damage.message,
                });
            }
            if self.is_trusted() {
                self.announce_databases(&authority, &chain).await?;
                if !was_current {
                    configuration.update(self).await?;
                }
                let has_stored = chain.upload_changes(&*self.tracker, self.now_ms()).await?;
                if has_stored {
                    schedule.record_upload(clock.now());
                }
                if has_stored && !was_current {
                    self.finish_new_chain(cluster, authority.predecessor())
                        .await;
                }
                configuration.update(self).await?;
                self.report(&chain, named_uploads, has_stored.then(|| clock.wall().0));
                *backoff = BACKOFF;
            }
            if let Some(check) = schedule.take_check(clock.now(), chain.newest()) {
                check_quorum(&self.member).await?;
                if check == Check::QuorumAndDestination {
                    self.audit(&chain).await?;
                }
            }
            self.monitor(&mut compactor, &chain);
            schedule.record_listing(compactor.listed_newest());
            // Retention must not delete files of a chain that this cluster hasn't continued.
            if chain.index().is_some() {
                self.maintain(&mut compactor, &chain, &mut verifications, &mut rotation)
                    .await;
            }
            let remaining = schedule.time_until_upload(clock.now());
            let wait = async {
                self.idle(&mut compactor, &chain, remaining).await;
                timeout(TICK, applied.changed()).await.ok();
            };
            tokio::select! {
                biased;
                () = self.shared.wait_for_urgent_request() => {}
                () = wait => {}
                never = self.report_named(&chain, named_uploads) => match never {},
            }
        }
    }

    /// Publishes the index up to which both the default database and the named ones are stored.
    fn report(
        &self,
        chain: &BackupChain,
        named_uploads: &NamedUploads,
        stored_unix_ms: Option<u64>,
    ) {
        let mut progress = Progress {
            index: chain.index(),
            stored_unix_ms,
            failing: None,
        };
        if progress.index.is_some() {
            self.shared.set_owned();
            named_uploads.start();
        }
        // The setting is read after the chain's state was pinned, and precedes every database.
        if self.settings.get().databases {
            progress = progress.and(named_uploads.progress());
        }
        if let Some(index) = progress.index {
            self.named_tracker.forget_up_to(index.0);
        }
        self.shared.report_progress(progress);
    }

    async fn report_named(&self, chain: &BackupChain, named_uploads: &NamedUploads) -> Infallible {
        loop {
            named_uploads.changed().await;
            self.report(chain, named_uploads, None);
        }
    }

    /// Waits for the rest of the upload interval, and keeps monitoring the destination meanwhile.
    async fn idle(&self, compactor: &mut Compactor, chain: &BackupChain, mut remaining: Duration) {
        while remaining > TICK {
            sleep(TICK).await;
            remaining -= TICK;
            self.monitor(compactor, chain);
        }
        sleep(remaining.max(POLL_MIN)).await;
    }

    /// Checks for a broken chain and reports it, which wakes the upload loop.
    fn monitor(&self, compactor: &mut Compactor, chain: &BackupChain) {
        if chain.index().is_some()
            && let Some(damage) = compactor.poll_damage(chain.newest(), self.now_ms())
        {
            self.shared.report_damage(&damage, None);
        }
    }

    /// Cleans up after a snapshot that has started a new chain.
    pub(super) async fn finish_new_chain(&self, cluster: ClusterId, predecessor: Option<Owner>) {
        let store = &*self.backup.store;
        if let Some(file) = self.shared.take_damage().and_then(|damage| damage.file)
            && let Err(error) = losses::delete_damaged(store, file).await
        {
            tracing::warn!(%error, %file, "failed to delete a damaged backup file");
        }
        if let Some(predecessor) = predecessor {
            let grant = Grant {
                successor: cluster.0,
                predecessor,
            };
            let previous = predecessor.describe();
            tracing::warn!(
                destination = store.name(),
                %previous,
                "took over the backup destination"
            );
            if let Err(error) = grant.remove(store).await {
                tracing::warn!(%error, "failed to delete the takeover permission after use");
            }
            self.restore_file(cluster).remove().await;
        }
    }

    /// Fails if another writer has stored newer files.
    async fn audit(&self, chain: &BackupChain) -> Result<(), BackupError> {
        let store = &self.backup.store;
        if chain.index().is_none() || chain.matches(&Provenance::read(store).await?, &*self.tracker)
        {
            return Ok(());
        }
        self.shared.change(|status| status.index = None);
        Err(BackupError::Taken {
            place: store.name(),
            what: "the newest file isn't part of this node's history".to_owned(),
        })
    }

    /// Runs one job at a time: a verification, a snapshot, or compaction and retention.
    async fn maintain(
        &self,
        compactor: &mut Compactor,
        chain: &BackupChain,
        verifications: &mut VerificationSchedule,
        rotation: &mut Rotation,
    ) {
        let now_ms = self.now_ms();
        if compactor.is_busy() || !self.is_trusted() || self.shared.damage().is_some() {
            return;
        }
        compactor.set_levels(self.levels());
        if rotation.needs_snapshot(&*self.backup.store).await {
            let (mut chain, manager) = (chain.clone(), self.clone());
            compactor.begin_snapshot(async move {
                // A barrier entry gives an idle database an unused TXID.
                confirm_leadership(&manager.member, ReadLevel::Strong).await?;
                let tracker = &*manager.tracker;
                chain
                    .put_whole(tracker, tracker.newest(), manager.now_ms())
                    .await
            });
        } else if verifications.is_next(self) {
            let verifier = Verifier {
                store: self.backup.store.clone(),
                clock: self.env.clock.clone(),
                tracker: self.tracker.clone(),
                shared: self.shared.clone(),
                chain: chain.clone(),
            };
            compactor.begin(verifier.run());
        } else if compactor.is_time_for_snapshot(chain.newest(), now_ms).await {
            let (mut chain, tracker) = (chain.clone(), self.tracker.clone());
            let state = tracker.newest();
            compactor
                .begin_snapshot(async move { chain.put_whole(&*tracker, state, now_ms).await });
        } else if !compactor.is_snapshot_pending() {
            // A failed snapshot isn't retried if it was stored after all, or another one was.
            self.reporter()(Task::BackupSnapshot, TaskOutcome::Idle);
        }
    }
}
