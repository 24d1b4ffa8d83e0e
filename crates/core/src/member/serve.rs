//! Handling of calls from other members. Each call runs in its own task, up to a concurrency limit.
//!
//! When a link closes, its calls are cancelled: a write that is still queued is withdrawn, a write
//! that was already proposed continues, and the caller does not learn which happened. A call that
//! its caller withdraws is cancelled in the same way and gets a `Withdrawn` response.
//!
//! Invariant: a request from a non-voter can change state only if the application authorizes it.
//! Every receiver checks this, not only the leader, because a receiver may forward the request
//! under its own id.

use crate::codec::{self, CodecError};
use crate::member::Inner;
use crate::peers::{
    ChangeError, HOPS_MAX, PeerRequest, PeerResponse, RequestFrame, ResponseFrame,
    limit_response_size,
};
use crate::raft::scoped;
use crate::state::{Done, Key, Keyed};
use crate::{
    Binding, FrameReceiver, FrameSender, Lane, Link, NodeId, PeerService, StateMachine,
    TransportError, WriteError,
};
use bytes::Bytes;
use sqlrep_env::{MemoryBudget, PoolLimit};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum number of concurrent incoming links. Each member opens only a few.
const LINKS_MAX: usize = 1024;

/// Upper limit on the timeout that another member can request for a call.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Maximum size of a voucher (the credentials that a non-voter presents). A larger voucher is
/// ignored.
const VOUCHER_BYTES_MAX: usize = 4 << 10;

#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// Serves the links that other members open.
pub(super) async fn accept_all<M: StateMachine>(inner: Arc<Inner<M>>) {
    let mut links = JoinSet::new();
    while let Some((from, lane, link)) = inner.raft.shared.transport.accept().await {
        while links.try_join_next().is_some() {}
        if links.len() >= LINKS_MAX {
            tracing::warn!(%from, ?lane, "rejected a peer connection: too many open connections");
            continue;
        }
        let (seed, inner) = (inner.state.env.entropy.next(), inner.clone());
        let alarm = inner.tasks.alarm.clone();
        let served = scoped(seed, async move {
            match lane {
                Lane::Client => serve(from, link, inner).await,
                raft => inner.raft.serve(from, raft, link).await,
            }
        });
        links.spawn(alarm.watch(served));
    }
}

/// Serves one link of the client lane until it ends.
async fn serve<M: StateMachine>(from: NodeId, link: Link, inner: Arc<Inner<M>>) {
    let (responses, outgoing) = mpsc::channel(inner.state.settings.client_calls_max);
    let served = tokio::select! {
        biased;
        written = write(link.sender, outgoing) => written,
        read = read(from, link.receiver, responses, inner) => read,
    };
    if let Err(error) = served {
        tracing::debug!(%from, %error, "an incoming peer connection failed");
    }
}

async fn write(
    mut sender: Box<dyn FrameSender>,
    mut outgoing: mpsc::Receiver<ResponseFrame>,
) -> Result<(), ServeError> {
    while let Some(response) = outgoing.recv().await {
        sender.send(codec::encode(&response)).await?;
    }
    Ok(())
}

async fn read<M: StateMachine>(
    from: NodeId,
    mut receiver: Box<dyn FrameReceiver>,
    responses: mpsc::Sender<ResponseFrame>,
    inner: Arc<Inner<M>>,
) -> Result<(), ServeError> {
    let mut calls = Calls::default();
    let (settings, mut voucher) = (&inner.state.settings, Bytes::new());
    // Only the sender knows the database of every call, so it decides who may use the reserve.
    let bytes = MemoryBudget::new(PoolLimit(settings.client_bytes_max).with_reserve());
    while let Some(frame) = receiver.receive().await? {
        let RequestFrame { number, request } = codec::decode(&frame)?;
        calls.reap();
        if let PeerRequest::Withdraw { calls: numbers } = request {
            calls.withdraw(&numbers);
            continue;
        }
        if let PeerRequest::Voucher(pass) = request {
            let fits = pass.0.len() <= VOUCHER_BYTES_MAX;
            voucher = if fits { pass.0 } else { Bytes::new() };
            continue;
        }
        let has_capacity = calls.tasks.len() < settings.client_calls_max;
        let mut held = bytes.reservation();
        if !(has_capacity && held.grow(request.bytes().min(settings.client_bytes_max))) {
            let response = match request {
                PeerRequest::Echo => PeerResponse::Echo,
                _ => PeerResponse::Overloaded,
            };
            responses
                .send(ResponseFrame { number, response })
                .await
                .ok();
            continue;
        }
        let withdrawn = calls.register(number, &request);
        let (responses, inner, voucher) = (responses.clone(), inner.clone(), voucher.clone());
        let seed = inner.state.env.entropy.next();
        calls.tasks.spawn(scoped(seed, async move {
            let pending = inner.raft.shared.commit_notifier.begin_request();
            let response = tokio::select! {
                biased;
                response = Box::pin(handle_request(from, request, voucher, &inner)) => {
                    limit_response_size(response)
                }
                () = withdrawn => PeerResponse::Withdrawn,
            };
            pending.complete(inner.state.exposed_index());
            drop(held);
            // Sending fails only if the link has closed.
            responses
                .send(ResponseFrame { number, response })
                .await
                .ok();
            number
        }));
    }
    Ok(())
}

/// The calls in progress on one link.
#[derive(Default)]
struct Calls {
    tasks: JoinSet<u64>,
    /// The cancellable calls, by call number. Dropping a sender cancels its call.
    callers: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Calls {
    /// Registers a call. The returned future completes if the call is withdrawn.
    fn register(&mut self, number: u64, request: &PeerRequest) -> impl Future<Output = ()> + use<> {
        let caller = request.is_cancellable().then(oneshot::channel::<()>);
        let withdrawn = caller.map(|(caller, withdrawn)| {
            self.callers.insert(number, caller);
            withdrawn
        });
        async move {
            match withdrawn {
                // No value is ever sent: the call is cancelled by dropping the sender.
                Some(withdrawn) => drop(withdrawn.await),
                None => std::future::pending().await,
            }
        }
    }

    fn withdraw(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.callers.remove(number);
        }
    }

    /// Removes completed calls.
    fn reap(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            match ended {
                Ok(number) => drop(self.callers.remove(&number)),
                Err(_panicked) => self.callers.retain(|_, caller| !caller.is_closed()),
            }
        }
    }
}

/// Returns a rejection if the request needs an authorization that `from` doesn't have.
async fn rejection(
    from: NodeId,
    request: &PeerRequest,
    voucher: &Bytes,
    service: &dyn PeerService,
) -> Option<PeerResponse> {
    let reject: fn(String) -> PeerResponse = match request {
        PeerRequest::Write { .. } | PeerRequest::DatabaseWrite { .. } => {
            |what| PeerResponse::Written(Err(WriteError::Unsupported { what }))
        }
        PeerRequest::ChangeCatalog { .. } => {
            |what| PeerResponse::CatalogChanged(Err(WriteError::Unsupported { what }.into()))
        }
        PeerRequest::WriteBatch { .. } | PeerRequest::DatabaseWriteBatch { .. } => {
            |what| PeerResponse::BatchWritten(vec![Err(WriteError::Unsupported { what })])
        }
        PeerRequest::Change { change, .. } if !change.needs_no_authorization(from) => {
            |what| PeerResponse::Changed(Err(ChangeError::Rejected { what }))
        }
        _ => return None,
    };
    let authorized = service.authorize(from, voucher.clone()).await;
    authorized.err().map(reject)
}

async fn handle_request<M: StateMachine>(
    from: NodeId,
    request: PeerRequest,
    voucher: Bytes,
    inner: &Arc<Inner<M>>,
) -> PeerResponse {
    let is_restricted = request.may_change() && !inner.raft.is_voter(from);
    if is_restricted
        && let Some(rejection) = rejection(from, &request, &voucher, &*inner.service).await
    {
        return rejection;
    }
    let binding = request.binding();
    match request {
        PeerRequest::Echo => PeerResponse::Echo,
        PeerRequest::Withdraw { .. } | PeerRequest::Voucher(_) => PeerResponse::Withdrawn,
        PeerRequest::Write {
            request,
            key,
            wait_ms,
        }
        | PeerRequest::DatabaseWrite {
            request,
            key,
            wait_ms,
            ..
        } => {
            let wait = Duration::from_millis(wait_ms).min(WAIT_MAX);
            PeerResponse::Written(write_forwarded(from, binding, &request, key, wait, inner).await)
        }
        PeerRequest::ChangeCatalog {
            change,
            key,
            wait_ms,
        } => {
            let deadline = Instant::now() + Duration::from_millis(wait_ms).min(WAIT_MAX);
            PeerResponse::CatalogChanged(match check_key(&key) {
                Ok(()) => {
                    inner
                        .writes
                        .change_catalog_here(change, key, deadline)
                        .await
                }
                Err(error) => Err(error.into()),
            })
        }
        PeerRequest::WriteBatch { writes, wait_ms }
        | PeerRequest::DatabaseWriteBatch {
            writes, wait_ms, ..
        } => {
            let wait = Duration::from_millis(wait_ms).min(WAIT_MAX);
            PeerResponse::BatchWritten(write_batch(from, binding, writes, wait, inner).await)
        }
        PeerRequest::ReadIndex => PeerResponse::Index(inner.reads.confirmations().join().await),
        PeerRequest::Barrier => PeerResponse::Index(inner.reads.barriers().join().await),
        PeerRequest::Lease => PeerResponse::Lease(inner.reads.grants.grant(from).await),
        PeerRequest::Opaque(bytes) if is_restricted => PeerResponse::Opaque(
            inner
                .service
                .call_from_non_voter(from, voucher, bytes)
                .await,
        ),
        PeerRequest::Opaque(bytes) => PeerResponse::Opaque(inner.service.call(from, bytes).await),
        PeerRequest::GetNodeInfo => PeerResponse::NodeInfo(Box::new(inner.membership.node_info())),
        PeerRequest::Change {
            change,
            wait_ms,
            hops,
        } => {
            let wait = Duration::from_millis(wait_ms).min(WAIT_MAX);
            let hops = hops.min(HOPS_MAX);
            PeerResponse::Changed(
                inner
                    .membership
                    .change_once(change, Instant::now() + wait, hops)
                    .await,
            )
        }
        PeerRequest::Compare { index, checksum } => {
            PeerResponse::Compared(inner.integrity.handle_compare(from, index, checksum).await)
        }
        PeerRequest::Repair => PeerResponse::Repair(inner.integrity.send_repair(from).await),
        PeerRequest::Applied => {
            let is_usable = inner.state.trust.borrow().may_respond();
            PeerResponse::Applied(inner.state.applied.borrow().filter(|_| is_usable))
        }
        PeerRequest::KeyAges => PeerResponse::KeyAges(inner.writes.key_ages.lock().report()),
        PeerRequest::Settle => PeerResponse::Applied(inner.settle_for(from).await),
        // `Space(false)` would count as a full disk.
        PeerRequest::Space if inner.membership.declines_leadership() => PeerResponse::Overloaded,
        PeerRequest::Space => PeerResponse::Space(inner.membership.has_space()),
        PeerRequest::Announce { peer } => {
            PeerResponse::Announced(inner.membership.handle_announcement(from, &peer))
        }
    }
}

/// Proposes a forwarded write on this node, without forwarding it again.
async fn write_forwarded<M: StateMachine>(
    from: NodeId,
    binding: Binding,
    request: &Bytes,
    key: Key,
    wait: Duration,
    inner: &Inner<M>,
) -> Result<(Bytes, crate::EntryId, bool), WriteError> {
    let request = Keyed::new(
        decode_write(from, request, &key, inner)?,
        key,
        false,
        binding,
    );
    let since = Instant::now();
    let done = inner
        .writes
        .write_here(request, since, since + wait)
        .await?;
    Ok(encode_done(&done, inner))
}

/// Proposes a forwarded batch, up to the first write that can't be decoded.
async fn write_batch<M: StateMachine>(
    from: NodeId,
    binding: Binding,
    writes: Vec<(Bytes, Key)>,
    wait: Duration,
    inner: &Inner<M>,
) -> Vec<Result<(Bytes, crate::EntryId, bool), WriteError>> {
    let mut decoded = Vec::with_capacity(writes.len());
    for (request, key) in writes {
        match decode_write(from, &request, &key, inner) {
            Ok(request) => decoded.push((request, key)),
            Err(error) if decoded.is_empty() => return vec![Err(error)],
            Err(_) => break,
        }
    }
    let since = Instant::now();
    let results = inner
        .writes
        .write_batch_here(binding, decoded, since, since + wait);
    let encode = |result: Result<_, _>| result.map(|done| encode_done(&done, inner));
    results.await.into_iter().map(encode).collect()
}

fn check_key(key: &Key) -> Result<(), WriteError> {
    if !key.is_valid() {
        let what = "a forwarded request has an invalid idempotency key".to_owned();
        return Err(WriteError::Unsupported { what });
    }
    Ok(())
}

fn decode_write<M: StateMachine>(
    from: NodeId,
    request: &[u8],
    key: &Key,
    inner: &Inner<M>,
) -> Result<M::Request, WriteError> {
    check_key(key)?;
    inner
        .state
        .machine
        .decode_request(request)
        .map_err(|error| {
            tracing::warn!(%from, %error, "failed to decode a forwarded request");
            let what = format!(
                "node {} failed to decode the request: {error}",
                inner.state.node
            );
            WriteError::Unsupported { what }
        })
}

fn encode_done<M: StateMachine>(
    done: &Done<M::Reply>,
    inner: &Inner<M>,
) -> (Bytes, crate::EntryId, bool) {
    let reply = inner.state.machine.encode_reply(&done.reply);
    (reply, done.at, done.replayed)
}
