//! The node's implementation of [`Database`] for both modes.
//!
//! ```text
//!   execute ─► Member::write ─────────────► reply     (core forwards it to the leader)
//!   query   ─► Member::permit ─► reader ─► recheck ─► rows
//!                 └ weak read on a follower ─► leader ─► rows
//! ```
//!
//! # Invariants
//!
//! 1. A query runs only under a read permit that was granted after the query arrived.
//! 2. The result of a weak read is returned only if the leader's lease is still valid after the
//!    query has run. Otherwise the query runs again as a linearizable read (safety rule 42:
//!    leases).

use crate::changes::Feed;
use crate::files::Loading;
use crate::machine::Member;
use crate::pages::PagesState;
use crate::peer::{self, PeerRequest, PeerResponse};
use crate::probe::Probes;
use crate::session::{Registry, SessionContext};
use crate::shared_settings::SharedSettings;
use async_trait::async_trait;
use sqlrep_core::{
    EntryId, IdempotencyKey, NodeId, PeerError, ReadBound, ReadError, ReadLevel, ReadPermit,
    WriteError,
};
use sqlrep_env::{Env, Latency};
use sqlrep_replica::{QueryJob, ReadOnlyJob, Readers, ReplicaError};
use sqlrep_service::{
    Database, Executed, QueryOptions, Response, Session, SessionError, SessionOptions, WriteOptions,
};
use sqlrep_sql::{ReadLimits, Reply, Request};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;

/// Default timeout for a write.
pub const WRITE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Default and maximum run time of a query, so that no query occupies a reader indefinitely.
pub const QUERY_RUN_MAX: Duration = Duration::from_secs(60);

/// Extra time that a forwarded query waits for the leader's response, beyond its own timeouts.
const FORWARD_GRACE: Duration = Duration::from_secs(1);

/// Default timeout for a query to obtain its read permit.
pub const QUERY_WAIT_MAX: Duration = Duration::from_secs(10);

thread_local! {
    /// Cached, because every access to the runtime's handle writes to memory that all threads
    /// share.
    static INLINE_MAX: usize = inline_max();
    static IS_CLIENT_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Declares that the calling thread only serves clients, and that its runtime stays responsive
/// while the thread is blocked. Statements of locking transactions that are usually short then run
/// on this thread, which is faster. Never call this on a runtime that also runs Raft.
pub fn mark_client_thread() {
    IS_CLIENT_THREAD.set(true);
}

/// Returns how many statements may be running inline when a write starts on this thread.
pub(crate) fn inline_writes_max() -> usize {
    match IS_CLIENT_THREAD.get() {
        true => INLINE_MAX.with(|max| *max),
        false => 0,
    }
}

/// Returns how many queries may run inline at once on the current runtime. An inline query can
/// block its thread for seconds, so one thread always stays free for health checks and other
/// clients. A single-threaded runtime has no thread to reserve.
fn inline_max() -> usize {
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => {
            runtime.metrics().num_workers() - 1
        }
        _ => usize::MAX,
    }
}

/// Serves the client requests of this node.
pub(crate) struct NodeService {
    pub(crate) member: Member,
    pub(crate) readers: Readers,
    pub(crate) env: Env,
    pub(crate) shared_settings: SharedSettings,
    pub(crate) info: crate::admin::NodeInfo,
    /// The state of a database load through this node.
    pub(crate) loading: Loading,
    pub(crate) initial_data: crate::initial_data::LocalState,
    pub(crate) probes: Probes,
    pub(crate) digests: crate::writes::DigestHistory,
    pub(crate) pages: PagesState,
    pub(crate) feed: Arc<Feed>,
    /// The sessions that run on this node.
    pub(crate) sessions: Arc<Registry>,
    pub(crate) context: Arc<SessionContext>,
    /// Latency of acknowledged writes, including forwarded writes.
    pub(crate) writes: Latency,
    /// Latency of completed queries.
    pub(crate) queries: Latency,
}

/// Maximum number of successive leaders to which one query is forwarded.
const FORWARDS_MAX: u32 = 3;

/// The thread on which a short query may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunOn {
    /// The caller's thread, which must be a thread that serves clients.
    Caller,
    /// Always a worker, because the caller runs on the Raft thread.
    Worker,
}

/// The result of requesting a read permit: run the query here, or forward it to the leader.
enum Permitted {
    Here(ReadPermit),
    At(NodeId),
}

impl NodeService {
    async fn request_permit(
        &self,
        level: ReadLevel,
        bound: ReadBound,
    ) -> Result<Permitted, ReadError> {
        match self.member.permit(level, bound).await {
            Ok(permit) => Ok(Permitted::Here(permit)),
            Err(ReadError::NotLeader {
                leader: Some(leader),
            }) if leader != self.info.node => Ok(Permitted::At(leader)),
            Err(error) => Err(error),
        }
    }

    /// Runs a query on this node. If only the leader may run the query, the inner `Err` holds the
    /// leader's ID.
    pub(crate) async fn query_locally(
        &self,
        request: &Request,
        level: ReadLevel,
        bound: ReadBound,
        run_max: Option<Duration>,
        run_on: RunOn,
    ) -> Result<Result<(Reply, Option<EntryId>), NodeId>, ReadError> {
        let permit = match self.request_permit(level, bound).await? {
            Permitted::Here(permit) => permit,
            Permitted::At(leader) => return Ok(Err(leader)),
        };
        let reply = self.read(request, run_max, run_on).await?;
        let strong = permit.level == ReadLevel::Strong;
        let barrier = strong.then_some(permit.at).flatten();
        match self.member.recheck(&permit).await? {
            None => Ok(Ok((reply, barrier))),
            Some(_) => Ok(Ok((self.read(request, run_max, run_on).await?, None))),
        }
    }

    /// Runs a query on a reader (invariant 1).
    pub(crate) async fn read(
        &self,
        request: &Request,
        run_max: Option<Duration>,
        run_on: RunOn,
    ) -> Result<Reply, ReadError> {
        let run_max = run_max.unwrap_or(QUERY_RUN_MAX).min(QUERY_RUN_MAX);
        let limits = ReadLimits {
            run_until: Some(self.env.clock.now().after(run_max)),
            room: Some(self.context.read_budget.clone()),
            ..ReadLimits::default()
        };
        if run_on == RunOn::Caller
            && let Some(response) =
                self.readers
                    .run_inline_limited(request, &limits, INLINE_MAX.with(|max| *max))
        {
            return response.map_err(|error| handle_read_failure(&self.member, error));
        }
        let (sender, receiver) = oneshot::channel();
        let job = QueryJob {
            request: request.clone(),
            limits,
            done: Box::new(move |outcome| {
                // The send fails only if the client has disconnected.
                sender.send(outcome).ok();
            }),
        };
        // Dropping this future drops the ticket, which frees the queue slot or the reader.
        let queued = self.readers.query(job);
        let _ticket = queued.map_err(|_| ReadError::Overloaded)?;
        match receiver.await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(handle_read_failure(&self.member, error)),
            Err(_) => Err(ReadError::Stopped),
        }
    }

    /// Forwards a query to the leader.
    async fn forward(
        &self,
        leader: NodeId,
        request: &Request,
        options: &QueryOptions,
    ) -> Result<(Reply, Option<EntryId>), ReadError> {
        let request = PeerRequest::Query {
            request: request.clone(),
            level: options.level,
            bound: options.bound,
            run_max: options.run_max,
        };
        let run_max = options.run_max.unwrap_or(QUERY_RUN_MAX);
        let permit_max = options.bound.wait_max.unwrap_or(QUERY_WAIT_MAX);
        let wait_max = run_max + permit_max + FORWARD_GRACE;
        let response = peer::call_leader(&self.member, leader, &request, wait_max).await;
        let response = response.map_err(|error| match error {
            // The leader is unreachable, and no new leader is known yet.
            PeerError::Unreachable { .. } => ReadError::NotLeader { leader: None },
            error => ReadError::Failed {
                what: format!("the leader {leader} did not respond: {error}"),
            },
        })?;
        match response {
            PeerResponse::Query(outcome) => outcome,
            PeerResponse::Rejected(what) => Err(ReadError::Failed { what }),
            _ => Err(ReadError::Failed {
                what: "the leader sent an unexpected response".to_owned(),
            }),
        }
    }

    fn knows_other_leader(&self, leader: NodeId) -> bool {
        let known = self.member.status().leader;
        known.is_some_and(|known| known != leader)
    }

    /// Returns the Raft address of `node`, or `None` if it is this node or not a member.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        if node == self.info.node {
            return None;
        }
        let cluster = self.member.membership().borrow().clone();
        let member = cluster.members.get(&node);
        member.map(|member| member.peer.raft.clone())
    }
}

/// Converts a reader's failure into a read error. Corrupt or unreadable pages take this node out of
/// service, because a later query might read a bad page that looks valid (safety rule 7: page
/// hashes).
pub(crate) fn handle_read_failure(member: &Member, error: ReplicaError) -> ReadError {
    let what = error.to_string();
    if error.is_damage() {
        member.distrust(&error.into());
        return ReadError::Quarantined;
    }
    if error.is_unreadable() {
        member.suspend(&error.into());
        return ReadError::Quarantined;
    }
    ReadError::Failed { what }
}

#[async_trait]
impl Database for NodeService {
    async fn execute(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Response, WriteError> {
        let options = self.admit_write(options).await?;
        let mut response = self.write(request, options).await?;
        response.reply.take_partly_applied();
        Ok(response)
    }

    async fn execute_with_effect(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Executed, WriteError> {
        let transaction = request.is_transaction();
        let options = self.admit_write(options).await?;
        let response = self.write(request, options).await?;
        Ok(Executed::new(response, transaction))
    }

    async fn execute_batch(
        &self,
        writes: Vec<(Request, IdempotencyKey)>,
    ) -> Vec<Result<Executed, WriteError>> {
        match self.admit_batch().await {
            Ok(()) => self.write_batch(writes).await,
            Err(error) => vec![Err(error)],
        }
    }

    fn check_limits(&self, request: &Request) -> Result<(), WriteError> {
        self.check_size(request)?;
        self.check_statement_count(request)
    }

    async fn query(
        &self,
        request: Request,
        mut options: QueryOptions,
    ) -> Result<Response, ReadError> {
        self.admit_read(options.level, &mut options.bound).await?;
        let (level, bound, run_max) = (options.level, options.bound, options.run_max);
        let since = self.env.clock.now();
        let mut forwards = 0;
        let (reply, entry, served_by) = loop {
            let here = self.query_locally(&request, level, bound, run_max, RunOn::Caller);
            let leader = match here.await? {
                Ok((reply, entry)) => break (reply, entry, None),
                Err(leader) => leader,
            };
            forwards += 1;
            match self.forward(leader, &request, &options).await {
                Ok((reply, entry)) => break (reply, entry, self.address(leader)),
                // A query has no effects, so the next leader can run it whatever happened to it.
                Err(_) if forwards < FORWARDS_MAX && self.knows_other_leader(leader) => {}
                Err(error) => return Err(error),
            }
        };
        self.queries.observe(self.env.clock.now().since(since));
        Ok(Response {
            reply,
            entry,
            served_by,
            replayed: false,
        })
    }

    async fn is_read_only(&self, request: &Request) -> bool {
        let (sender, receiver) = oneshot::channel();
        let job = ReadOnlyJob {
            request: request.clone(),
            done: Box::new(move |read_only| {
                // The send fails only if the client has disconnected.
                sender.send(read_only).ok();
            }),
        };
        // If the request cannot be classified, treat it as a write. That path also handles reads.
        match self.readers.is_read_only(job) {
            Ok(_ticket) => matches!(receiver.await, Ok(Ok(true))),
            Err(_) => false,
        }
    }

    async fn begin(&self, options: SessionOptions) -> Result<Box<dyn Session>, SessionError> {
        self.session(options).await
    }
}
