//! `service::Database` over a member and its readers, whatever the mode.
//!
//! ```text
//!   execute ─► Member::write ─────────────► reply            (forwarded by core where another node leads)
//!   query   ─► Member::permit ─► reader ─► recheck ─► rows
//!                 └ not the leader, weak ─► leader's node ─► rows
//! ```
//!
//! Invariant 1: a reader is used only under a permit that was given after the query came.
//! Invariant 2: rows of level weak leave only if the lease still stood after they were computed; else they are computed
//! again as linearizable (safety rule 42: leases).

use crate::agreed::Agreed;
use crate::files::Loading;
use crate::machine::Member;
use crate::peer::{self, Ask};
use crate::probe::Probes;
use crate::session::{Ground, Registry};
use async_trait::async_trait;
use sqlrep_core::{
    AskError, EntryId, IdempotencyKey, NodeId, ReadBound, ReadError, ReadLevel, ReadPermit,
    WriteError,
};
use sqlrep_env::{Env, Latency};
use sqlrep_replica::{QueryJob, ReadOnlyJob, Readers, ReplicaError};
use sqlrep_service::{
    Answer, Database, Executed, QueryOptions, Session, SessionError, SessionOptions, WriteOptions,
};
use sqlrep_sql::{ReadLimits, Reply, Request};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;

/// How long a write waits that doesn't say.
pub const WRITE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How long a query's SQL runs at most if it doesn't say: a reader connection isn't lent for ever.
pub const QUERY_RUN_MAX: Duration = Duration::from_secs(60);

/// How long a forwarded query waits for the leader's answer beyond its own limits.
const FORWARD_GRACE: Duration = Duration::from_secs(1);

/// How long a query waits for its permit if it doesn't say.
pub const QUERY_WAIT_MAX: Duration = Duration::from_secs(10);

thread_local! {
    /// Cached, because every access to the runtime's handle writes to memory that all threads share.
    static INLINE_MAX: usize = inline_max();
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

/// What clients of this node are served by.
pub(crate) struct Front {
    pub(crate) member: Member,
    pub(crate) readers: Readers,
    pub(crate) env: Env,
    pub(crate) agreed: Agreed,
    pub(crate) facts: crate::admin::Facts,
    /// Held while a database is loaded through this node.
    pub(crate) loading: Loading,
    pub(crate) probes: Probes,
    /// Those that live here.
    pub(crate) sessions: Arc<Registry>,
    pub(crate) ground: Arc<Ground>,
    /// Acknowledged writes, forwarded ones too.
    pub(crate) writes: Latency,
    /// Answered queries.
    pub(crate) queries: Latency,
}

/// Who may run a short query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    /// Whoever asks, on a thread that serves clients.
    Caller,
    /// A worker: the caller's thread is Raft's.
    Worker,
}

/// Where a query goes that this node may not answer.
enum Permitted {
    Here(ReadPermit),
    At(NodeId),
}

impl Front {
    async fn permitted(&self, level: ReadLevel, bound: ReadBound) -> Result<Permitted, ReadError> {
        match self.member.permit(level, bound).await {
            Ok(permit) => Ok(Permitted::Here(permit)),
            Err(ReadError::NotLeader {
                leader: Some(leader),
            }) if leader != self.facts.node => Ok(Permitted::At(leader)),
            Err(error) => Err(error),
        }
    }

    /// Runs a query on this node; `At` if only another one may.
    pub(crate) async fn query_here(
        &self,
        request: &Request,
        level: ReadLevel,
        bound: ReadBound,
        run_max: Option<Duration>,
        by: By,
    ) -> Result<Result<(Reply, Option<EntryId>), NodeId>, ReadError> {
        let permit = match self.permitted(level, bound).await? {
            Permitted::Here(permit) => permit,
            Permitted::At(leader) => return Ok(Err(leader)),
        };
        let reply = self.read(request, run_max, by).await?;
        let strong = permit.level == ReadLevel::Strong;
        let barrier = strong.then_some(permit.at).flatten();
        match self.member.recheck(&permit).await? {
            None => Ok(Ok((reply, barrier))),
            Some(_) => Ok(Ok((self.read(request, run_max, by).await?, None))),
        }
    }

    /// Runs a query on a reader (invariant 1).
    pub(crate) async fn read(
        &self,
        request: &Request,
        run_max: Option<Duration>,
        by: By,
    ) -> Result<Reply, ReadError> {
        let run_max = run_max.unwrap_or(QUERY_RUN_MAX).min(QUERY_RUN_MAX);
        let limits = ReadLimits {
            run_until: Some(self.env.clock.now().after(run_max)),
            room: Some(self.ground.read_room.clone()),
            ..ReadLimits::default()
        };
        if by == By::Caller
            && let Some(answer) =
                self.readers
                    .at_once_limited(request, &limits, INLINE_MAX.with(|max| *max))
        {
            return answer.map_err(|error| unread(&self.member, error));
        }
        let (sender, receiver) = oneshot::channel();
        let job = QueryJob {
            request: request.clone(),
            limits,
            done: Box::new(move |outcome| {
                // A client that is gone doesn't want its rows.
                sender.send(outcome).ok();
            }),
        };
        // Dropped with this future: a client that is gone holds neither place nor reader.
        let queued = self.readers.query(job);
        let _ticket = queued.map_err(|_| ReadError::Overloaded)?;
        match receiver.await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(unread(&self.member, error)),
            Err(_) => Err(ReadError::Stopped),
        }
    }

    /// Has the leader's node run a query.
    async fn forward(
        &self,
        leader: NodeId,
        request: &Request,
        options: &QueryOptions,
    ) -> Result<(Reply, Option<EntryId>), ReadError> {
        let ask = Ask::Query {
            request: request.clone(),
            level: options.level,
            bound: options.bound,
            run_max: options.run_max,
        };
        let run_max = options.run_max.unwrap_or(QUERY_RUN_MAX);
        let permit_max = options.bound.wait_max.unwrap_or(QUERY_WAIT_MAX);
        let wait_max = run_max + permit_max + FORWARD_GRACE;
        let answer = peer::ask(&self.member, leader, &ask, wait_max).await;
        let answer = answer.map_err(|error| match error {
            // It is gone, and there is no other one yet.
            AskError::Unreachable { .. } => ReadError::NotLeader { leader: None },
            error => ReadError::Failed {
                what: format!("the leader {leader} didn't answer: {error}"),
            },
        })?;
        match answer {
            peer::Answer::Query(outcome) => outcome,
            peer::Answer::Refused(what) => Err(ReadError::Failed { what }),
            _ => Err(ReadError::Failed {
                what: "the leader answered another question".to_owned(),
            }),
        }
    }

    /// The raft address of another node that served.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        if node == self.facts.node {
            return None;
        }
        let cluster = self.member.membership().borrow().clone();
        let member = cluster.members.get(&node);
        member.map(|member| member.peer.raft.clone())
    }
}

/// A reader's failure. Pages that read back wrong, or not at all, take this node out of service: the next query might
/// meet one that looks right (safety rule 7: page hashes).
pub(crate) fn unread(member: &Member, error: ReplicaError) -> ReadError {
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
impl Database for Front {
    async fn execute(&self, request: Request, options: WriteOptions) -> Result<Answer, WriteError> {
        let mut answer = self.write(request, options).await?;
        answer.reply.take_partly_applied();
        Ok(answer)
    }

    async fn execute_with_effect(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Executed, WriteError> {
        let transaction = request.is_transaction();
        let answer = self.write(request, options).await?;
        Ok(Executed::new(answer, transaction))
    }

    async fn execute_batch(
        &self,
        writes: Vec<(Request, IdempotencyKey)>,
    ) -> Vec<Result<Executed, WriteError>> {
        self.write_batch(writes).await
    }

    fn check_limits(&self, request: &Request) -> Result<(), WriteError> {
        self.check_size(request)?;
        self.check_statement_count(request)
    }

    async fn query(&self, request: Request, options: QueryOptions) -> Result<Answer, ReadError> {
        let (level, bound, run_max) = (options.level, options.bound, options.run_max);
        let since = self.env.clock.now();
        let here = self.query_here(&request, level, bound, run_max, By::Caller);
        let here = here.await?;
        let (reply, entry, served_by) = match here {
            Ok((reply, entry)) => (reply, entry, None),
            Err(leader) => {
                let (reply, entry) = self.forward(leader, &request, &options).await?;
                (reply, entry, self.address(leader))
            }
        };
        self.queries.observe(self.env.clock.now().since(since));
        Ok(Answer {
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
                // A client that is gone doesn't want to know.
                sender.send(read_only).ok();
            }),
        };
        // What can't be asked goes the way of a write, which is right for both.
        match self.readers.is_read_only(job) {
            Ok(_ticket) => matches!(receiver.await, Ok(Ok(true))),
            Err(_) => false,
        }
    }

    async fn begin(&self, options: SessionOptions) -> Result<Box<dyn Session>, SessionError> {
        self.session(options).await
    }
}
