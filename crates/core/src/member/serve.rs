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
use crate::peers::{Answer, Ask, Call, ChangeError, HOPS_MAX, Held, Return, fitting};
use crate::raft::scoped;
use crate::state::{Done, Key, Keyed};
use crate::{
    FrameReceiver, FrameSender, Lane, Link, NodeId, PeerService, StateMachine, TransportError,
    WriteError,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum number of concurrent incoming links. Each member opens only a few.
const LINKS_MAX: usize = 1024;

/// Upper limit on the timeout that another member can request for a call.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Maximum size of a voucher. A larger voucher is ignored.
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
        links.spawn(scoped(seed, async move {
            match lane {
                Lane::Client => serve(from, link, inner).await,
                raft => inner.raft.serve(from, raft, link).await,
            }
        }));
    }
}

/// Serves one link of the client lane until it ends.
async fn serve<M: StateMachine>(from: NodeId, link: Link, inner: Arc<Inner<M>>) {
    let (answers, outgoing) = mpsc::channel(inner.state.settings.client_calls_max);
    let served = tokio::select! {
        biased;
        written = write(link.sender, outgoing) => written,
        read = read(from, link.receiver, answers, inner) => read,
    };
    if let Err(error) = served {
        tracing::debug!(%from, %error, "a client link failed");
    }
}

async fn write(
    mut sender: Box<dyn FrameSender>,
    mut outgoing: mpsc::Receiver<Return>,
) -> Result<(), ServeError> {
    while let Some(answer) = outgoing.recv().await {
        sender.send(codec::encode(&answer)).await?;
    }
    Ok(())
}

async fn read<M: StateMachine>(
    from: NodeId,
    mut receiver: Box<dyn FrameReceiver>,
    answers: mpsc::Sender<Return>,
    inner: Arc<Inner<M>>,
) -> Result<(), ServeError> {
    let (mut calls, bytes) = (Calls::default(), Arc::new(AtomicUsize::new(0)));
    let (settings, mut voucher) = (&inner.state.settings, Bytes::new());
    while let Some(frame) = receiver.receive().await? {
        let Call { number, ask } = codec::decode(&frame)?;
        calls.reap();
        if let Ask::Withdraw { calls: numbers } = ask {
            calls.withdraw(&numbers);
            continue;
        }
        if let Ask::Voucher(pass) = ask {
            let fits = pass.0.len() <= VOUCHER_BYTES_MAX;
            voucher = if fits { pass.0 } else { Bytes::new() };
            continue;
        }
        let room = calls.tasks.len() < settings.client_calls_max;
        let Some(held) = room
            .then(|| Held::new(&bytes, ask.bytes(), settings.client_bytes_max))
            .flatten()
        else {
            let answer = match ask {
                Ask::Echo => Answer::Echo,
                _ => Answer::Overloaded,
            };
            answers.send(Return { number, answer }).await.ok();
            continue;
        };
        let withdrawn = calls.enter(number, &ask);
        let (answers, inner, voucher) = (answers.clone(), inner.clone(), voucher.clone());
        let seed = inner.state.env.entropy.next();
        calls.tasks.spawn(scoped(seed, async move {
            let question = inner.raft.shared.news.asked();
            let answer = tokio::select! {
                biased;
                answer = Box::pin(answer(from, ask, voucher, &inner)) => fitting(answer),
                () = withdrawn => Answer::Withdrawn,
            };
            question.answered(inner.state.applied_index());
            drop(held);
            // Sending fails only if the link has closed.
            answers.send(Return { number, answer }).await.ok();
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
    fn enter(&mut self, number: u64, ask: &Ask) -> impl Future<Output = ()> + use<> {
        let caller = ask.ends_with_caller().then(oneshot::channel::<()>);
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
    ask: &Ask,
    voucher: &Bytes,
    service: &dyn PeerService,
) -> Option<Answer> {
    let reject: fn(String) -> Answer = match ask {
        Ask::Write { .. } => |what| Answer::Written(Err(WriteError::Unsupported { what })),
        Ask::WriteBatch { .. } => {
            |what| Answer::BatchWritten(vec![Err(WriteError::Unsupported { what })])
        }
        Ask::Change { change, .. } if !change.is_open_to(from) => {
            |what| Answer::Changed(Err(ChangeError::Refused { what }))
        }
        _ => return None,
    };
    let authorized = service.authorize(from, voucher.clone()).await;
    authorized.err().map(reject)
}

async fn answer<M: StateMachine>(
    from: NodeId,
    ask: Ask,
    voucher: Bytes,
    inner: &Arc<Inner<M>>,
) -> Answer {
    let is_restricted = ask.may_change() && !inner.raft.is_voter(from);
    if is_restricted && let Some(rejection) = rejection(from, &ask, &voucher, &*inner.service).await
    {
        return rejection;
    }
    match ask {
        Ask::Echo => Answer::Echo,
        Ask::Withdraw { .. } | Ask::Voucher(_) => Answer::Withdrawn,
        Ask::Write {
            request,
            key,
            wait_ms,
        } => {
            let wait = Duration::from_millis(wait_ms).min(WAIT_MAX);
            Answer::Written(written(from, &request, key, wait, inner).await)
        }
        Ask::WriteBatch { writes, wait_ms } => {
            let wait = Duration::from_millis(wait_ms).min(WAIT_MAX);
            Answer::BatchWritten(write_batch(from, writes, wait, inner).await)
        }
        Ask::ReadIndex => Answer::Index(inner.reads.confirmations().join().await),
        Ask::Barrier => Answer::Index(inner.reads.barriers().join().await),
        Ask::Opaque(bytes) if is_restricted => Answer::Opaque(
            inner
                .service
                .call_from_non_voter(from, voucher, bytes)
                .await,
        ),
        Ask::Opaque(bytes) => Answer::Opaque(inner.service.call(from, bytes).await),
        Ask::Greet => Answer::Greeting(Box::new(inner.membership.greeting())),
        Ask::Change {
            change,
            wait_ms,
            hops,
        } => {
            let wait = Duration::from_millis(wait_ms).min(WAIT_MAX);
            let hops = hops.min(HOPS_MAX);
            Answer::Changed(
                inner
                    .membership
                    .change_once(change, Instant::now() + wait, hops)
                    .await,
            )
        }
        Ask::Compare { index, checksum } => {
            Answer::Compared(inner.integrity.evidence(from, index, checksum).await)
        }
        Ask::Repair => Answer::Repair(inner.integrity.send_repair(from).await),
        Ask::Space => Answer::Space(inner.membership.has_space()),
        Ask::Meet { peer } => Answer::Met(inner.membership.met(from, &peer)),
    }
}

/// Proposes a forwarded write on this node, without forwarding it again.
async fn written<M: StateMachine>(
    from: NodeId,
    request: &Bytes,
    key: Key,
    wait: Duration,
    inner: &Inner<M>,
) -> Result<(Bytes, crate::EntryId, bool), WriteError> {
    let request = Keyed {
        request: decode_write(from, request, &key, inner)?,
        key: Some(key),
        follows: false,
    };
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
    let results = inner.writes.write_batch_here(decoded, since, since + wait);
    let encode = |result: Result<_, _>| result.map(|done| encode_done(&done, inner));
    results.await.into_iter().map(encode).collect()
}

fn decode_write<M: StateMachine>(
    from: NodeId,
    request: &[u8],
    key: &Key,
    inner: &Inner<M>,
) -> Result<M::Request, WriteError> {
    if !key.is_sound() {
        let what = "a forwarded request has an invalid idempotency key".to_owned();
        return Err(WriteError::Unsupported { what });
    }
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
