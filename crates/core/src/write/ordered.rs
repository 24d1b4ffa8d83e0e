//! Ordered batches: several independent writes that reach the leader's queue together and go into
//! one log entry, so that a single client gets both order and throughput.
//!
//! Invariant: a write is not proposed if an earlier write of its batch was rejected for a reason
//! that allows a retry. Every write has a key, so the caller can repeat the batch after any error.

use crate::deadline::after;
use crate::peers::{PeerError, PeerRequest, PeerResponse};
use crate::state::{Done, Key, Keyed, QueueResponse};
use crate::write::writes::{call_error_to_write_error, leader_wait_ms};
use crate::write::{Writes, Written};
use crate::{Binding, DatabaseId, IdempotencyKey, NodeId, StateMachine, WriteError};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;

/// The results for a prefix of a batch's writes.
type Results<T> = Vec<Result<T, WriteError>>;

impl<M: StateMachine> Writes<M> {
    /// See [`Member::write_batch`](crate::Member::write_batch).
    pub(crate) async fn write_batch(
        &self,
        binding: Binding,
        writes: Vec<(M::Request, IdempotencyKey)>,
        wait_max: Duration,
    ) -> Results<Written<M::Reply>> {
        if writes.is_empty() {
            return Vec::new();
        }
        let Some(_pending) = self.pending.enter() else {
            return vec![Err(WriteError::Stopped)];
        };
        let since = Instant::now();
        let deadline = after(since, wait_max);
        let encode = |(request, key): &(M::Request, IdempotencyKey)| {
            let encoded = self.state.machine.encode_request(request);
            let key = key.of_request(&encoded, self.state.applied_index());
            (encoded, key)
        };
        let Some(leader) = self.raft.remote_leader() else {
            let keys: Vec<Key> = writes.iter().map(|write| encode(write).1).collect();
            let requests = writes.into_iter().map(|(request, _)| request).zip(keys);
            let results = self.write_batch_here(binding, requests.collect(), since, deadline);
            let own = |result: Result<_, _>| result.map(|done| self.own(done));
            return results.await.into_iter().map(own).collect();
        };
        let writes = writes.iter().map(encode).collect();
        self.forward_batch(leader, binding, writes, deadline).await
    }

    async fn forward_batch(
        &self,
        leader: NodeId,
        binding: Binding,
        mut writes: Vec<(Bytes, Key)>,
        deadline: Instant,
    ) -> Results<Written<M::Reply>> {
        let count = writes.len();
        if count == 1 {
            return vec![
                self.forward(leader, binding, writes.remove(0), deadline)
                    .await,
            ];
        }
        let wait_ms = leader_wait_ms(deadline);
        let request = match binding.id {
            DatabaseId::DEFAULT => PeerRequest::WriteBatch { writes, wait_ms },
            _ => PeerRequest::DatabaseWriteBatch {
                binding,
                writes,
                wait_ms,
            },
        };
        let error = match self.peers.call_leader(leader, request, deadline).await {
            Ok(PeerResponse::BatchWritten(results)) if (1..=count).contains(&results.len()) => {
                let decode = |result| self.decode_result(leader, result);
                return results.into_iter().map(decode).collect();
            }
            Ok(_) => call_error_to_write_error(&PeerError::Mismatch { node: leader }),
            Err(error) => call_error_to_write_error(&error),
        };
        (0..count).map(|_| Err(error.clone())).collect()
    }

    /// Proposes a batch on this node, up to the first write that is too large.
    pub(crate) async fn write_batch_here(
        &self,
        binding: Binding,
        writes: Vec<(M::Request, Key)>,
        since: Instant,
        deadline: Instant,
    ) -> Results<Done<M::Reply>> {
        if !self.state.serves() {
            return vec![Err(self.not_leader())];
        }
        let writer = match self.writers.get(binding.id).await {
            Ok(writer) => writer,
            Err(error) => return vec![Err(error)],
        };
        let mut requests = Vec::with_capacity(writes.len());
        for (request, key) in writes {
            let bytes = self.state.machine.request_bytes(&request);
            let follows = !requests.is_empty();
            match writer.queue.check_size(bytes) {
                Ok(()) => requests.push((Keyed::new(request, key, follows, binding), bytes)),
                Err(_) if follows => break,
                Err(error) => return vec![Err(error)],
            }
            writer.database.in_flight.commit_delay.record_request();
        }
        let tickets = match writer.queue.push_all(requests) {
            Ok(tickets) => tickets,
            Err(error) => return vec![Err(error)],
        };
        let mut results = Vec::with_capacity(tickets.len());
        for ticket in tickets {
            results.push(match ticket.response(since, deadline).await {
                QueueResponse::Outcome(Ok(done)) => {
                    self.withhold_until_confirmed(done, deadline).await
                }
                QueueResponse::Outcome(Err(error)) | QueueResponse::Back(_, error) => Err(error),
            });
        }
        results.reverse();
        results
    }
}
