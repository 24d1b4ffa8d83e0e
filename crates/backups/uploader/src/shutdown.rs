//! Completes the backup during a graceful shutdown.
//!
//! ```text
//!   a leader uploads what it has applied ─► leadership transfer, Raft stops
//!     ├─► another node is the leader, and has responded: it continues the backup
//!     └─► otherwise: append the last changes ─► check the stored files ─► release the lease
//! ```
//!
//! The last node to stop usually has no majority. It may still append to its cluster's chain,
//! because committed changes are the same on every node. For the same reason, a leader may store
//! its cluster's first snapshot. It never replaces a chain of its cluster, which may be newer.

use super::BACKOFF_MIN;
use super::authority::Authority;
use super::backups::{Backups, LastNode};
use super::chain::BackupChain;
use super::databases::Damaged;
use super::history::History;
use super::manager::BackupManager;
use sqlrep_backup::databases::{find_damage, manifest_stamp};
use sqlrep_backup::{BackupError, Provenance, Stamp, Txid, Writer};
use sqlrep_core::{LogIndex, Role, Term};
use sqlrep_engine::peer::{self, PeerRequest};
use sqlrep_env::Retry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Timeout for one request that checks whether the leader is running.
const RESPONSE_MAX: Duration = Duration::from_millis(500);

/// Maximum time that a leader spends on uploads before it transfers its leadership.
const HANDOVER_MAX: Duration = Duration::from_secs(5);

/// The same limit for the only voter, which may have to outlast the lease of a crashed predecessor.
const SOLE_VOTER_MAX: Duration = Duration::from_secs(35);

/// Timeouts for the steps after Raft has stopped.
const APPEND_MAX: Duration = Duration::from_secs(8);
const RELEASE_MAX: Duration = Duration::from_secs(2);

/// The part of [`APPEND_MAX`] that one check of the stored files may take.
const CHECK_MAX: Duration = Duration::from_secs(3);

/// Number of retries of the last upload, which can collide with a cancelled upload.
const APPEND_RETRIES: u32 = 2;

impl Backups {
    /// Stops Raft. A leader first uploads what it has applied, because changed pages are tracked
    /// only in memory. `left` is whether the node has left its cluster.
    pub async fn stop_member(&self, left: &AtomicBool) {
        let member = &self.member;
        // A leader doesn't wait for its read replicas, which would then race its scheduled upload.
        let is_voter = member.role() != Role::Learner;
        let has_backup =
            self.continuous.is_some() || (is_voter && self.scheduled.borrow().is_some());
        if has_backup && self.last_node.get().is_none() && !left.load(Ordering::Acquire) {
            Box::pin(self.wait_until_leader_responds()).await;
        }
        let before = member.status();
        let leads = before.role == Role::Leader;
        let voters = before.members.values().filter(|member| member.voter);
        let is_sole_voter = leads && voters.count() == 1;
        if let (Some(shared), Some(applied)) = (&self.continuous, before.applied)
            && leads
            && (is_sole_voter || !shared.is_failing())
            && member.distrust_reason().is_none()
            && self.store.stats().pages > 0
        {
            let wait_max = if is_sole_voter {
                SOLE_VOTER_MAX
            } else {
                HANDOVER_MAX
            };
            shared.attempt_last_upload(applied.index, wait_max).await;
        }
        member.stop().await;
        self.last_node.get_or_init(|| {
            let after = member.status();
            let has_left = after.removed || left.load(Ordering::Acquire);
            let is_continued = has_left || after.leader.is_some_and(|leader| leader != after.node);
            let was_leader = after.leader.is_some() || (leads && after.term == before.term);
            (!is_continued).then_some(LastNode {
                was_leader,
                is_sole_voter,
                ended_term: Term(after.term.0.saturating_sub(u64::from(!was_leader))),
            })
        });
    }

    /// Returns once the leader has shown that it is running, or this node no longer follows one.
    /// The status names a crashed leader for up to two election timeouts.
    async fn wait_until_leader_responds(&self) {
        let began = Instant::now();
        // Unlike a read, this needs neither a majority nor a follower that is up to date.
        let request = PeerRequest::BackedUp {
            index: LogIndex(0),
            urgent: false,
            wait_max: Duration::ZERO,
        };
        loop {
            let (waited, status) = (began.elapsed(), self.member.status());
            let Some(leader) = status.leader.filter(|leader| *leader != status.node) else {
                return;
            };
            // A heartbeat from just after the beginning may have been sent before it.
            if status
                .contact
                .is_some_and(|age| age + RESPONSE_MAX < waited)
                || peer::call(&self.member, leader, &request, RESPONSE_MAX)
                    .await
                    .is_ok()
            {
                return;
            }
            sleep(BACKOFF_MIN).await;
        }
    }
}

impl BackupManager {
    /// Stores the last changes and releases the lease.
    pub(super) async fn finish(&self, last: LastNode) -> Result<(), BackupError> {
        let mut deadline = Instant::now() + APPEND_MAX;
        if self.settings.get().databases && !last.is_sole_voter {
            // Each database needs its own requests, so they get the time that wasn't used so far.
            deadline += SOLE_VOTER_MAX.saturating_sub(HANDOVER_MAX);
        }
        let finished = match self.append(last, None, deadline).await {
            Ok(()) => Box::pin(self.check_and_repair(last, deadline)).await,
            // An outage doesn't matter if everything was stored before it.
            Err(error) if error.retry() == Retry::Safe && self.was_complete() => Ok(()),
            Err(error) => Err(error),
        };
        let lease = self.lease_file(self.member.cluster(), last.ended_term);
        let deadline = Instant::now() + RELEASE_MAX;
        if let Err(error) = self.before(deadline, lease.release()).await {
            tracing::warn!(%error, "failed to release the backup lease; it will expire");
        }
        finished
    }

    async fn check_and_repair(&self, last: LastNode, deadline: Instant) -> Result<(), BackupError> {
        // A damaged manifest hides the databases, so their turn comes after its repair.
        for _ in 0..2 {
            let check_deadline = deadline.min(Instant::now() + CHECK_MAX);
            let Some(damaged) = self.check_databases(check_deadline).await else {
                break;
            };
            tracing::error!(error = %damaged.what, "the backup can't be restored");
            let repaired = self.append(last, Some(&damaged), deadline).await;
            repaired.map_err(|error| BackupError::Unknown {
                what: format!("{}; the repair failed: {error}", damaged.what),
            })?;
            if !damaged.ids.is_empty() {
                break;
            }
        }
        self.check_default(deadline.min(Instant::now() + CHECK_MAX))
            .await
    }

    /// Reads the default database's older files, which only a running leader can replace.
    async fn check_default(&self, deadline: Instant) -> Result<(), BackupError> {
        if self.is_empty() {
            return Ok(());
        }
        let found = find_damage(&self.backup.store, Txid(0), usize::MAX);
        match self.before(deadline, found).await {
            Ok(None) => Ok(()),
            Ok(Some(damage)) => Err(BackupError::Unknown {
                what: format!("{damage}; start a majority of the nodes to repair the backup"),
            }),
            Err(error) => {
                // This is usual for a large database, and the newest file has been checked.
                tracing::info!(%error, "not all older backup files were checked");
                Ok(())
            }
        }
    }

    async fn append(
        &self,
        last: LastNode,
        damaged: Option<&Damaged>,
        deadline: Instant,
    ) -> Result<(), BackupError> {
        let append = async {
            for _ in 0..APPEND_RETRIES {
                match self.append_last_changes(last, damaged).await {
                    Ok(()) => return Ok(()),
                    Err(_) => sleep(BACKOFF_MIN).await,
                }
            }
            self.append_last_changes(last, damaged).await
        };
        self.before(deadline, Box::pin(append)).await
    }

    async fn append_last_changes(
        &self,
        last: LastNode,
        damaged: Option<&Damaged>,
    ) -> Result<(), BackupError> {
        if self.is_empty() {
            return Ok(());
        }
        let (store, cluster) = (&self.backup.store, self.member.cluster());
        let failure = |cause: &dyn std::fmt::Display| BackupError::Unknown {
            what: format!("{}: {cause}", store.name()),
        };
        let writer = Writer::resume(store.clone()).await?;
        if let Some(damage) = writer.damage() {
            return Err(failure(damage));
        }
        let provenance = Provenance::read(store).await?;
        if let Some((_, stamp)) = provenance.stamp {
            let manifest = manifest_stamp(&**store).await?.map(|(_, stamp)| stamp);
            let is_after = |stamp: Stamp, index| stamp.cluster == cluster.0 && stamp.index > index;
            let is_behind = is_after(stamp, self.tracker.newest().index)
                || manifest.is_some_and(|stamp| is_after(stamp, self.applied_index()));
            let stored = manifest.map_or(0, |stamp| stamp.checksum) ^ stamp.checksum;
            if stored == self.checksum() && damaged.is_none() {
                if stamp.cluster == cluster.0 {
                    return Box::pin(self.finish_configuration()).await;
                }
                if !self.settings.get().is_reconfigured() {
                    return Ok(());
                }
            }
            if is_behind {
                return self.leave_to_newer_node(last, damaged);
            }
        }
        let authority = self.authorize(cluster, &provenance).await?;
        let is_first = match authority {
            Authority::Owner => provenance.owner.is_none(),
            Authority::Takeover(_) | Authority::Survivor(_) => true,
            // The changes may be those of a restore drill that hasn't been recorded as a fork yet.
            Authority::Restore(..) => !self.shared.is_contested(),
        };
        let may_start_chain = is_first && last.was_leader && !self.shared.has_owned();
        let lease = self.lease_file(cluster, last.ended_term);
        if let Some(rival) = lease.rival().await? {
            return Err(lease.conflict_error(&rival));
        }
        let mut chain = BackupChain::resume(writer, cluster, &provenance, &*self.tracker);
        if !self.is_trusted() {
            return Err(failure(&"this node's data is suspected of divergence"));
        }
        if authority.predecessor().is_none() {
            let reported = self.tracker.state_up_to(self.shared.highest_index());
            chain.record_loss(provenance.stamp, reported).await?;
        }
        if !may_start_chain && !chain.can_append(&*self.tracker) {
            return Err(failure(
                &"the cluster stopped before it had stored a snapshot",
            ));
        }
        self.announce_databases(&authority, &chain).await?;
        // A repair follows an append, which has stored the configuration of this cluster's backup.
        let is_own = (provenance.stamp).is_some_and(|(_, stamp)| stamp.cluster == cluster.0);
        if damaged.is_none() || !is_own {
            Box::pin(self.finish_configuration()).await?;
        }
        chain.upload_changes(&*self.tracker, self.now_ms()).await?;
        if may_start_chain {
            self.finish_new_chain(cluster, authority.predecessor())
                .await;
        }
        self.finish_databases(cluster, last, damaged).await
    }

    /// Returns the result for a node that is behind its backup, and therefore stores nothing.
    pub(super) fn leave_to_newer_node(
        &self,
        last: LastNode,
        damaged: Option<&Damaged>,
    ) -> Result<(), BackupError> {
        // A leader may have been set back to an older directory, and then have writes of its own.
        if last.was_leader || damaged.is_some() {
            let what = format!(
                "{} has newer data than this node; keep the data directories, and start a majority \
                 of the nodes",
                self.backup.store.name()
            );
            return Err(BackupError::Unknown { what });
        }
        Ok(())
    }

    fn was_complete(&self) -> bool {
        let stored = self.shared.index().map(|index| index.0);
        let (state, changed) = self.tracker.since(stored);
        let is_unchanged = changed.is_some_and(|pages| pages.is_empty());
        let settings = self.settings.get();
        stored >= Some(state.index) || (is_unchanged && !settings.databases && !settings.has_users)
    }

    async fn before<T>(
        &self,
        deadline: Instant,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        let limit = deadline.saturating_duration_since(Instant::now());
        let result = timeout_at(deadline, work).await;
        result.map_err(|_| BackupError::Store {
            place: self.backup.store.name(),
            source: format!("timed out after {limit:.1?}").into(),
        })?
    }
}
