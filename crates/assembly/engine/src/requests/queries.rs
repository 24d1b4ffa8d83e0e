//! Runs queries at their consistency levels, in both modes.
//!
//! ```text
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

use super::gate::InitialDataGate;
use crate::inline::{Inline, inline_statements_max};
use crate::peer::{self, PeerRequest, PeerResponse, Peers};
use crate::timeouts::explain_query_limit;
use crate::{QUERY_RUN_MAX, QUERY_WAIT_MAX};
use sqlrep_core::{
    EntryId, NodeId, PeerError, ReadBound, ReadError, ReadLevel, ReadPermit, access_check,
};
use sqlrep_env::{Clock, Latency, MemoryBudget};
use sqlrep_host::duties::{handle_read_failure, read_on_worker};
use sqlrep_service::{QueryOptions, Response};
use sqlrep_sql::{ReadLimits, Reply, Request};
use sqlrep_state_machine::{ReadOnlyJob, Readers};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Extra time that a forwarded query waits for the leader's response, beyond its own timeouts.
const FORWARD_GRACE: Duration = Duration::from_secs(1);

/// Maximum number of times that leaders may run one forwarded query, which could be what stops
/// them.
const FORWARDS_MAX: u32 = 3;

/// Interval between the attempts of a query while there is no leader.
const ELECTION_POLL: Duration = Duration::from_millis(25);

/// The thread on which a short query may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunOn {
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

/// The read path of the database.
pub struct Queries {
    peers: Peers,
    gate: Arc<InitialDataGate>,
    clock: Arc<dyn Clock>,
    pub readers: Readers,
    /// The memory budget for the rows that queries and sessions read.
    budget: Arc<MemoryBudget>,
    /// Latency of completed queries.
    pub latency: Arc<Latency>,
}

impl Queries {
    pub fn new(
        peers: Peers,
        gate: Arc<InitialDataGate>,
        clock: Arc<dyn Clock>,
        readers: Readers,
        budget: Arc<MemoryBudget>,
        latency: Arc<Latency>,
    ) -> Self {
        Self {
            peers,
            gate,
            clock,
            readers,
            budget,
            latency,
        }
    }

    pub async fn query(
        &self,
        request: &Request,
        mut options: QueryOptions,
    ) -> Result<Response, ReadError> {
        self.gate
            .admit_read(options.level, &mut options.bound)
            .await?;
        let (since, wait_max) = (
            self.clock.now(),
            options.bound.wait_max.unwrap_or(QUERY_WAIT_MAX),
        );
        let mut forwards = 0;
        let (reply, entry, served_by) = loop {
            let (level, bound, run_max) = (options.level, options.bound, options.run_max);
            let here = self.query_locally(request, level, bound, run_max, RunOn::Caller);
            let (error, is_replaced) = match here.await {
                Ok(Ok((reply, entry))) => break (reply, entry, None),
                Ok(Err(leader)) => {
                    match self.forward(leader, request, &options, &mut forwards).await {
                        Ok((reply, entry)) => break (reply, entry, self.peers.address(leader)),
                        Err(error) => (error, self.knows_other_leader(leader)),
                    }
                }
                Err(error) => (error, false),
            };
            // Like a write, a query waits for an election. It has no effects, so the next leader
            // can run it whatever happened to it.
            let left = wait_max.saturating_sub(self.clock.now().since(since) + ELECTION_POLL);
            let may_wait = matches!(error, ReadError::NotLeader { .. })
                && !left.is_zero()
                && !self.peers.member.is_sidelined();
            if forwards == FORWARDS_MAX
                || !(is_replaced || may_wait)
                || !access_check::passes(left).await
            {
                return Err(error);
            }
            if !is_replaced {
                options.bound.wait_max = Some(left);
                Box::pin(tokio::time::sleep(ELECTION_POLL)).await;
            }
        };
        self.latency.observe(self.clock.now().since(since));
        Ok(Response {
            reply,
            entry,
            served_by,
            replayed: false,
            failed: false,
        })
    }

    pub async fn is_read_only(&self, request: &Request) -> bool {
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

    /// Runs a query that another node has forwarded.
    pub async fn serve(
        &self,
        request: &Request,
        level: ReadLevel,
        bound: ReadBound,
        run_max: Option<Duration>,
    ) -> Result<(Reply, Option<EntryId>), ReadError> {
        let here = self.query_locally(request, level, bound, run_max, RunOn::Worker);
        // Do not forward the query again. The requesting node looks up the new leader itself.
        here.await?.map_err(|leader| ReadError::NotLeader {
            leader: Some(leader),
        })
    }

    async fn request_permit(
        &self,
        level: ReadLevel,
        bound: ReadBound,
    ) -> Result<Permitted, ReadError> {
        match self.peers.member.permit_contents(level, bound).await {
            Ok(permit) => Ok(Permitted::Here(permit)),
            Err(ReadError::NotLeader {
                leader: Some(leader),
            }) if leader != self.peers.node => Ok(Permitted::At(leader)),
            Err(error) => Err(error),
        }
    }

    /// Runs a query on this node. If only the leader may run the query, the inner `Err` holds the
    /// leader's ID.
    async fn query_locally(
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
        match self.peers.member.recheck(&permit).await? {
            None => Ok(Ok((reply, barrier))),
            Some(_) => Ok(Ok((self.read(request, run_max, run_on).await?, None))),
        }
    }

    /// Runs a query on a reader (invariant 1).
    async fn read(
        &self,
        request: &Request,
        run_max: Option<Duration>,
        run_on: RunOn,
    ) -> Result<Reply, ReadError> {
        let has_own_limit = run_max.is_some_and(|own| own <= QUERY_RUN_MAX);
        let run_max = run_max.unwrap_or(QUERY_RUN_MAX).min(QUERY_RUN_MAX);
        let limits = ReadLimits {
            run_until: Some(self.clock.now().after(run_max)),
            room: Some(self.budget.clone()),
            ..ReadLimits::default()
        };
        if run_on == RunOn::Caller
            && let Some(_inline) = Inline::enter()
            && let Some(response) =
                self.readers
                    .run_inline_limited(request, &limits, inline_statements_max())
        {
            return response.map_err(|error| handle_read_failure(&self.peers.member, error));
        }
        let reply = read_on_worker(&self.peers.member, &self.readers, request, limits).await?;
        Ok(match has_own_limit {
            true => reply,
            false => explain_query_limit(reply),
        })
    }

    /// Forwards a query to the leader, and counts that in `forwards` if the leader may have run it.
    async fn forward(
        &self,
        leader: NodeId,
        request: &Request,
        options: &QueryOptions,
        forwards: &mut u32,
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
        let response = peer::call_leader(&self.peers.member, leader, &request, wait_max).await;
        *forwards += u32::from(!matches!(
            response,
            Err(PeerError::Unreachable { .. })
                | Ok(PeerResponse::Query(Err(ReadError::NotLeader { .. })))
        ));
        let response = response.map_err(|error| match error {
            // The leader is unreachable, and no new leader is known yet.
            PeerError::Unreachable { .. } | PeerError::Lost { .. } => {
                ReadError::NotLeader { leader: None }
            }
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
        let known = self.peers.member.status().leader;
        known.is_some_and(|known| known != leader)
    }
}
