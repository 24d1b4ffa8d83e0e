//! The state that the parts of the feed share.

use super::messages::{Outgoing, unexpected};
use super::recorder::Recorder;
use super::workers::Workers;
use sqlrep_changes::encoded::EncodedRead;
use sqlrep_changes::{ChangeLog, Cursor, LogRead};
use sqlrep_core::NodeId;
use sqlrep_engine::machine::Member;
use sqlrep_engine::peer::{self, ChangesCall, ChangesResult, PeerRequest, PeerResponse};
use sqlrep_env::Env;
use sqlrep_service::WebhookStatus;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, watch};

/// Maximum number of reads that hold events from the disk. Each has its own copy of small entries.
const DISK_READS_MAX: usize = 4;

/// The change feed of one node.
pub struct Feed {
    pub(super) node: NodeId,
    pub(super) member: Member,
    pub(super) recorder: Arc<Recorder>,
    pub(super) env: Env,
    pub(super) workers: Workers,
    pub(super) disk_reads: Semaphore,
    /// The reason why the holes of the change log can't be filled, if they can't. Receivers are
    /// also notified whenever a part of a hole has been closed.
    pub(super) stall: watch::Sender<Option<String>>,
    /// The large entry that another member is fetching in chunks.
    pub(super) outgoing: watch::Sender<Option<Outgoing>>,
    /// The delivered cursor that this node must send to the other members.
    pub(super) announced: watch::Sender<Option<Cursor>>,
    /// The announced cursor, once every request with it has succeeded or failed.
    pub(super) sent: watch::Sender<Option<Cursor>>,
    pub(super) webhook: watch::Sender<Option<WebhookStatus>>,
    pub(super) gaps: AtomicU64,
}

impl Feed {
    pub fn new(node: NodeId, member: Member, recorder: Arc<Recorder>, env: &Env) -> Arc<Self> {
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
        // Weak, because the feed's member owns the recorder.
        let weak = Arc::downgrade(&feed);
        feed.recorder.follow_trust(move || {
            weak.upgrade()
                .is_some_and(|feed| feed.member.distrust_reason().is_some())
        });
        feed
    }

    /// Waits for the writes in progress. Afterwards, no consumer or member can make this node
    /// write to its data directory.
    pub async fn close(&self) {
        self.workers.close().await;
    }

    /// Calls the feed of `node`. An error names that node.
    pub(super) async fn call(
        &self,
        node: NodeId,
        call: ChangesCall,
        wait_max: Duration,
    ) -> ChangesResult {
        let request = PeerRequest::Changes(call);
        let response = Box::pin(peer::call(&self.member, node, &request, wait_max)).await;
        match response.map_err(|error| error.to_string())? {
            PeerResponse::Changes(Ok(response)) => Ok(response),
            PeerResponse::Changes(Err(why)) | PeerResponse::Rejected(why) => {
                Err(format!("node {node} is unavailable: {why}"))
            }
            _ => Err(unexpected(node)),
        }
    }

    pub(super) fn log(&self) -> &ChangeLog {
        &self.recorder.log
    }

    pub(super) fn applied_index(&self) -> u64 {
        let applied = *self.member.applied().borrow();
        applied.map_or(0, |entry| entry.index.0)
    }

    /// Returns the hash by which cursors name this cluster.
    pub(super) fn cluster_hash(&self) -> u32 {
        Cursor::cluster_hash(self.member.cluster().0)
    }

    pub(super) fn other_members(&self) -> Vec<NodeId> {
        let cluster = self.member.membership().borrow().clone();
        let members = cluster.members.keys().copied();
        members.filter(|node| *node != self.node).collect()
    }

    /// Checks invariant 2 for events that were read after [`Recorder::discards`] had returned
    /// `discards`.
    pub(super) fn check_trust(&self, discards: u64) -> Result<(), String> {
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
    pub(super) async fn read_log(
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
