//! The node's implementation of [`ChangeFeed`].
//!
//! ```text
//!   apply worker ─► Recorder ─► ChangeLog ─► read ─► consumers
//!                                 ▲   └────► serve ─► other members
//!           other members ─► fetch
//! ```
//!
//! # Invariants
//!
//! 1. An event is returned only after its entry is visible to queries on this node.
//! 2. A node that is suspected or quarantined returns no events, to consumers or to other members.
//! 3. A read never passes a log index for which this node has no record. It waits until the events
//!    have been fetched, or reports a gap once they are known to be gone.
//! 4. While the feed is off, this module has no threads, timers or files, and sends no requests.

mod delivered;
mod fetch;
mod messages;
mod read;
mod recorder;
mod serve;
mod workers;

pub(crate) use delivered::mark_former_cluster;
pub(crate) use messages::{ChangesCall, ChangesResult};
pub(crate) use recorder::Recorder;

use crate::machine::Member;
use async_trait::async_trait;
use sqlrep_changes::encoded::{EncodedBatch, EncodedRead};
use sqlrep_changes::{ChangeLog, Cursor, LogRead};
use sqlrep_core::NodeId;
use sqlrep_env::Env;
use sqlrep_service::{ChangeBatch, ChangeFeed, FeedError, FeedStart, FeedStatus, WebhookStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use workers::Workers;

/// Delay before a failed exchange with other members is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of reads that hold events from the disk. Each has its own copy of small entries.
const DISK_READS_MAX: usize = 4;

/// The change feed of one node.
pub(crate) struct Feed {
    node: NodeId,
    member: Member,
    recorder: Arc<Recorder>,
    env: Env,
    workers: Workers,
    disk_reads: Semaphore,
    /// The reason why the holes of the change log can't be filled, if they can't. Receivers are
    /// also notified whenever a part of a hole has been closed.
    stall: watch::Sender<Option<String>>,
    /// The large entry that another member is fetching in chunks.
    outgoing: watch::Sender<Option<serve::Outgoing>>,
    /// The delivered cursor that this node must send to the other members.
    announced: watch::Sender<Option<Cursor>>,
    /// The announced cursor, once every request with it has succeeded or failed.
    sent: watch::Sender<Option<Cursor>>,
    webhook: watch::Sender<Option<WebhookStatus>>,
    gaps: AtomicU64,
}

impl Feed {
    pub(crate) fn new(
        node: NodeId,
        member: Member,
        recorder: Arc<Recorder>,
        env: &Env,
    ) -> Arc<Self> {
        let feed = Arc::new(Self {
            node,
            member,
            recorder,
            env: env.clone(),
            workers: Workers::new(env.executor.clone()),
            disk_reads: Semaphore::new(DISK_READS_MAX),
            stall: watch::Sender::new(None),
            outgoing: watch::Sender::new(None),
            announced: watch::Sender::new(None),
            sent: watch::Sender::new(None),
            webhook: watch::Sender::new(None),
            gaps: AtomicU64::new(0),
        });
        feed.recorder.attach(&feed);
        feed
    }

    /// Runs the feed's background work. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            biased;
            Box::pin(self.fill_holes()),
            Box::pin(self.announce_delivered()),
        );
    }

    /// Waits for the writes in progress. Afterwards, no consumer or member can make this node
    /// write to its data directory.
    pub(crate) async fn close(&self) {
        self.workers.close().await;
    }

    fn log(&self) -> &ChangeLog {
        &self.recorder.log
    }

    fn applied_index(&self) -> u64 {
        let applied = *self.member.applied().borrow();
        applied.map_or(0, |entry| entry.index.0)
    }

    /// Returns the hash by which cursors name this cluster.
    fn cluster_hash(&self) -> u32 {
        Cursor::cluster_hash(self.member.cluster().0)
    }

    fn other_members(&self) -> Vec<NodeId> {
        let cluster = self.member.membership().borrow().clone();
        let members = cluster.members.keys().copied();
        members.filter(|node| *node != self.node).collect()
    }

    /// Checks invariant 2 for events that were read after [`Recorder::discards`] had returned
    /// `discards`.
    fn check_trust(&self, discards: u64) -> Result<(), String> {
        match self.member.distrust_reason() {
            Some(why) => Err(format!("its state is not trusted: {why}")),
            None if self.recorder.discards() != discards => {
                Err("its state has just been repaired".to_owned())
            }
            None => Ok(()),
        }
    }

    /// Reads from the change log, on a worker unless the events are in memory. The caller must
    /// keep the permit, if there is one, until it has converted the events.
    async fn read_log(
        &self,
        after: u64,
        bytes_max: usize,
    ) -> Result<(EncodedRead, Option<SemaphorePermit<'_>>), String> {
        let mut permit = None;
        let read = match self.log().read_encoded_buffered(after, bytes_max) {
            Some(read) => read,
            None => {
                let acquired = self.disk_reads.acquire().await;
                permit = Some(acquired.expect("the semaphore is never closed"));
                let recorder = self.recorder.clone();
                let read = self
                    .workers
                    .read(move || recorder.log.read_encoded(after, bytes_max));
                read.await?.map_err(|error| error.to_string())?
            }
        };
        // The read may have found damage that nothing else has reported.
        if matches!(read.outcome, LogRead::Hole { .. }) {
            self.recorder.holes.notify_one();
        }
        Ok((read, permit))
    }
}

#[async_trait]
impl ChangeFeed for Feed {
    async fn start(&self, start: FeedStart) -> Result<Cursor, FeedError> {
        self.first_cursor(start).await
    }

    async fn read(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<ChangeBatch, FeedError> {
        let batch = self.read_encoded(after, bytes_max, wait_max).await?;
        self.decode(batch).await.map_err(FeedError::Unavailable)
    }

    async fn read_encoded(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<EncodedBatch, FeedError> {
        read::Reading::new(self, after, bytes_max)
            .run(wait_max)
            .await
    }

    async fn wait_for_leadership(&self) -> Option<Cursor> {
        self.take_over_delivery().await
    }

    async fn wait_for_leadership_loss(&self) {
        if let Ok(leadership) = self.member.leadership() {
            leadership.lost().await;
        }
    }

    async fn record_delivered(&self, cursor: Cursor) {
        self.announce(cursor).await;
    }

    async fn flush_delivered(&self) {
        self.wait_until_sent().await;
    }

    fn report_webhook(&self, status: WebhookStatus) {
        self.webhook.send_replace(Some(status));
    }

    fn status(&self) -> FeedStatus {
        let (log, enabled) = (self.log().status(), self.recorder.since().is_some());
        let mut status = FeedStatus::default();
        status.enabled = enabled;
        status.complete_after = enabled.then_some(log.complete_after);
        status.newest_index = log.newest_index;
        status.bytes = log.bytes;
        status.bytes_max = self.recorder.bytes_max;
        status.failure = log.failure.or_else(|| self.stall.borrow().clone());
        status.gaps = self.gaps.load(Ordering::Relaxed);
        status.webhook = self.webhook.borrow().clone();
        status
    }
}
