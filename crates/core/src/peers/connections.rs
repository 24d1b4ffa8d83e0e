//! Outgoing calls to other members, over one persistent link per peer.
//!
//! A link is opened on the first call. If that fails, all queued calls fail, and the next call
//! tries again. On an open link, a call is sent when an in-flight slot is free. A link that has
//! calls in flight and receives nothing for [`SILENCE_MAX`] is closed, because a partition drops
//! responses silently. Echo requests distinguish a slow response from a dead link.
//!
//! A call is withdrawn when its caller stops waiting. An unsent call is simply dropped. For a call
//! that was sent, a withdrawal goes out with the next keepalive, so that the peer stops working on
//! it and responds immediately, which frees the slot. A response that was already in flight is
//! passed to [`PeerService::unclaimed`], because it may refer to a resource that has to be
//! released.
//!
//! A call to a leader doesn't wait for the link to be declared dead once another leader is known.
//! It waits only while the old leader responds to echo requests, because a node that is alive
//! reports a definite outcome and the complete reply, which a retry might not get.

use super::wire::{PeerRequest, PeerResponse, RequestFrame, ResponseFrame};
use super::{Credentials, PeerError};
use crate::raft::Tasks;
use crate::{DatabaseId, codec};
use crate::{
    FrameReceiver, FrameSender, Lane, Link, NodeId, Peer, PeerService, Settings, Transport,
};
use bytes::Bytes;
use sqlrep_env::{Lock, PoolShare, Shares};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior};

/// Timeout for opening a link.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// A link with calls in flight is considered dead if it receives nothing for this long. Detection
/// takes up to twice this time.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Interval at which echo requests and withdrawals are sent while calls are in flight.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// Time that a deposed leader has to respond to an echo request. It exceeds the longest round trip
/// that any profile supports.
const DEPOSED_ECHO_MAX: Duration = Duration::from_millis(200);

/// Maximum time to wait for a deposed leader that responds to echo requests. Its disk may hang.
const DEPOSED_WAIT_MAX: Duration = Duration::from_secs(2);

/// Number of bytes in a frame that are reserved for a request's fixed fields.
const FRAME_MARGIN: usize = 4 << 10;

/// The call number used for echo requests. Regular calls start at the next number.
const ECHO: u64 = 0;

type CallResult = Result<PeerResponse, PeerError>;

/// A call that is waiting to be sent.
struct Outgoing {
    request: PeerRequest,
    /// See [`PeerService::voucher`].
    with_pass: bool,
    /// Keeps the call's bytes reserved while it is queued.
    _held: Arc<PoolShare>,
    /// Set by the link when it sends the call, or by the caller when it withdraws the call,
    /// whichever happens first.
    taken: Arc<AtomicBool>,
    response: oneshot::Sender<CallResult>,
}

/// Handles responses whose caller has stopped waiting.
#[derive(Clone)]
struct Unclaimed {
    service: Arc<dyn PeerService>,
    tasks: Tasks,
}

impl Unclaimed {
    fn report(&self, from: NodeId, result: CallResult) {
        if let Ok(PeerResponse::Opaque(response)) = result {
            let service = self.service.clone();
            self.tasks
                .spawn_request(async move { service.unclaimed(from, response).await });
        }
    }
}

struct Caller<'a> {
    node: NodeId,
    response: oneshot::Receiver<CallResult>,
    unclaimed: &'a Unclaimed,
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.response.close();
        // The response may have arrived just as the caller stopped waiting.
        if let Ok(result) = self.response.try_recv() {
            self.unclaimed.report(self.node, result);
        }
    }
}

struct Connection {
    peer: Peer,
    queue: mpsc::Sender<Outgoing>,
    liveness: Arc<Liveness>,
}

/// Shows whether a peer is responding.
#[derive(Default)]
struct Liveness {
    /// Number of frames received, on all links to the peer.
    frames_received: AtomicU64,
    /// Requests an echo ahead of the next keepalive.
    probe: Notify,
}

impl Liveness {
    fn frames_received(&self) -> u64 {
        self.frames_received.load(Ordering::Relaxed)
    }

    /// Waits until it is time to give up on a deposed leader.
    async fn wait_for_deposed_leader(&self) {
        let until = Instant::now() + DEPOSED_WAIT_MAX;
        loop {
            let before = self.frames_received();
            self.probe.notify_one();
            tokio::time::sleep(DEPOSED_ECHO_MAX).await;
            if self.frames_received() == before || Instant::now() >= until {
                return;
            }
        }
    }
}

impl Connection {
    fn has_callers(&self) -> bool {
        // This struct and the task have one reference each, and so does every caller.
        Arc::strong_count(&self.liveness) > 2
    }
}

/// The calling side of the client lane.
pub(crate) struct Connections {
    transport: Arc<dyn Transport>,
    tasks: Tasks,
    unclaimed: Unclaimed,
    /// Maximum number of queued calls per peer, and separately of calls in flight.
    calls_max: usize,
    /// The size of the outstanding calls.
    bytes: Arc<Shares>,
    connections: Lock<BTreeMap<NodeId, Connection>>,
}

impl Connections {
    pub(crate) fn new(
        transport: Arc<dyn Transport>,
        service: Arc<dyn PeerService>,
        tasks: Tasks,
        settings: &Settings,
    ) -> Self {
        let unclaimed = Unclaimed {
            service,
            tasks: tasks.clone(),
        };
        Self {
            transport,
            unclaimed,
            tasks,
            calls_max: settings.client_calls_max,
            bytes: Shares::new(settings.client_bytes_max),
            connections: Lock::default(),
        }
    }

    /// Sends `request` to the member `node` at `peer`, and waits for the response until `deadline`.
    /// `deposed` completes when `node` has been replaced as the leader, if that matters to the
    /// call.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        peer: &Peer,
        (database, request): (DatabaseId, PeerRequest),
        with_pass: bool,
        deadline: Instant,
        deposed: impl Future<Output = ()>,
    ) -> CallResult {
        check_size(request.bytes())?;
        // A call that exceeds the limit can still be sent alone.
        let held = self
            .bytes
            .take(database, request.bytes().min(self.bytes.limit()));
        let held = Arc::new(held.ok_or(PeerError::Overloaded { node })?);
        let since = Instant::now();
        let taken = Arc::new(AtomicBool::new(false));
        let (sender, response) = oneshot::channel();
        let outgoing = Outgoing {
            request,
            with_pass,
            _held: held.clone(),
            taken: taken.clone(),
            response: sender,
        };
        let (queue, liveness) = self.queue(node, peer);
        let queued = queue.try_send(outgoing);
        // The connection ends when its last sender is dropped, such as after an address change.
        drop(queue);
        queued.map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => PeerError::Overloaded { node },
            mpsc::error::TrySendError::Closed(_) => PeerError::Stopped,
        })?;
        let mut caller = Caller {
            node,
            response,
            unclaimed: &self.unclaimed,
        };
        let abandon = async {
            deposed.await;
            liveness.wait_for_deposed_leader().await;
        };
        let withdraw = || taken.swap(true, Ordering::AcqRel);
        let result = tokio::select! {
            biased;
            response = tokio::time::timeout_at(deadline, &mut caller.response) => match response {
                Ok(Ok(result)) => check_response(node, result),
                ended => Err(no_response_error(node, withdraw(), ended.is_ok(), since.elapsed())),
            },
            () = abandon => Err(deposed_error(node, withdraw())),
        };
        drop(held);
        result
    }

    /// Before the first call to `node`, ends the idle connections to nodes that are no longer
    /// members. They would otherwise accumulate in a cluster that keeps replacing its members.
    pub(crate) fn make_room_for(&self, node: NodeId, is_member: impl Fn(NodeId) -> bool) {
        let mut connections = self.connections.lock();
        if !connections.contains_key(&node) {
            connections.retain(|other, connection| is_member(*other) || connection.has_callers());
        }
    }

    /// Returns the queue for calls to `node`. Creates a new connection if the node's address has
    /// changed.
    fn queue(&self, node: NodeId, peer: &Peer) -> (mpsc::Sender<Outgoing>, Arc<Liveness>) {
        let mut connections = self.connections.lock();
        if let Some(connection) = connections.get(&node)
            && connection.peer == *peer
        {
            return (connection.queue.clone(), connection.liveness.clone());
        }
        let (queue, receiver) = mpsc::channel(self.calls_max);
        let liveness = Arc::<Liveness>::default();
        let task = ConnectionTask {
            node,
            liveness: liveness.clone(),
            peer: peer.clone(),
            transport: self.transport.clone(),
            unclaimed: self.unclaimed.clone(),
            calls_max: self.calls_max,
        };
        self.tasks.spawn(task.run(receiver));
        let connection = Connection {
            peer: peer.clone(),
            queue: queue.clone(),
            liveness: liveness.clone(),
        };
        connections.insert(node, connection);
        (queue, liveness)
    }
}

/// Returns the error for a call without a response, given whether it was `sent` and whether the
/// connection task has `ended`.
fn no_response_error(node: NodeId, sent: bool, ended: bool, waited: Duration) -> PeerError {
    match (sent, ended) {
        (true, true) => PeerError::Lost {
            node,
            cause: "this node is stopping".to_owned(),
        },
        (true, false) => PeerError::Timeout { node, waited },
        (false, true) => PeerError::Stopped,
        (false, false) => PeerError::Unreachable {
            node,
            cause: format!("failed to connect within {waited:?}"),
        },
    }
}

/// Returns the error for a call to a deposed leader, given whether it was `sent`.
fn deposed_error(node: NodeId, sent: bool) -> PeerError {
    let cause = "another node became the leader".to_owned();
    match sent {
        true => PeerError::Lost { node, cause },
        false => PeerError::Unreachable { node, cause },
    }
}

fn check_size(bytes: usize) -> Result<(), PeerError> {
    let limit = Lane::Client.frame_bytes_max() - FRAME_MARGIN;
    if bytes <= limit {
        return Ok(());
    }
    Err(PeerError::TooLarge {
        bytes: bytes as u64,
        limit_bytes: limit as u64,
    })
}

fn check_response(node: NodeId, result: CallResult) -> CallResult {
    match result? {
        PeerResponse::Overloaded => Err(PeerError::Overloaded { node }),
        PeerResponse::TooLarge { bytes } => Err(PeerError::ResponseTooLarge { node, bytes }),
        response => Ok(response),
    }
}

/// Replaces a response that does not fit in a frame with `TooLarge`.
pub(crate) fn limit_response_size(response: PeerResponse) -> PeerResponse {
    match check_size(response.bytes()) {
        Ok(()) => response,
        Err(_) => PeerResponse::TooLarge {
            bytes: response.bytes() as u64,
        },
    }
}

/// The task that manages the link to one peer.
struct ConnectionTask {
    node: NodeId,
    liveness: Arc<Liveness>,
    peer: Peer,
    transport: Arc<dyn Transport>,
    unclaimed: Unclaimed,
    calls_max: usize,
}

impl ConnectionTask {
    /// Sends queued calls until the queue is closed.
    async fn run(self, mut queue: mpsc::Receiver<Outgoing>) {
        while let Some(first) = queue.recv().await {
            if first.response.is_closed() {
                continue;
            }
            match self.connect().await {
                Ok(link) => self.session(link, first, &mut queue).await,
                Err(cause) => {
                    self.unreachable(first, &cause);
                    while let Ok(waiting) = queue.try_recv() {
                        self.unreachable(waiting, &cause);
                    }
                }
            }
        }
    }

    async fn connect(&self) -> Result<Link, String> {
        let connect = self
            .transport
            .connect(Some(self.node), &self.peer, Lane::Client);
        match tokio::time::timeout(CONNECT_MAX, connect).await {
            Ok(link) => link.map_err(|error| error.to_string()),
            Err(_) => Err(format!("failed to connect within {CONNECT_MAX:?}")),
        }
    }

    fn unreachable(&self, outgoing: Outgoing, cause: &str) {
        let error = PeerError::Unreachable {
            node: self.node,
            cause: cause.to_owned(),
        };
        outgoing.response.send(Err(error)).ok();
    }

    /// Uses one link until it fails, and then fails all calls in flight as lost.
    async fn session(&self, link: Link, first: Outgoing, queue: &mut mpsc::Receiver<Outgoing>) {
        let session = Session {
            task: self,
            slots: Semaphore::new(self.calls_max),
            pending: Lock::default(),
        };
        let cause = tokio::select! {
            biased;
            cause = session.read(link.receiver) => cause,
            cause = session.write(link.sender, first, queue) => cause,
            cause = session.detect_silence() => cause,
        };
        let node = self.node;
        tracing::debug!(%node, %cause, "an outgoing peer connection closed");
        let pending = std::mem::take(&mut *session.pending.lock());
        for Pending { response, .. } in pending.into_values() {
            let cause = cause.clone();
            response.send(Err(PeerError::Lost { node, cause })).ok();
        }
    }
}

/// A call that was sent and is waiting for its response.
struct Pending {
    response: oneshot::Sender<CallResult>,
    withdrawn: bool,
}

/// One open link.
struct Session<'a> {
    task: &'a ConnectionTask,
    /// One permit for each call that may be in flight.
    slots: Semaphore,
    pending: Lock<BTreeMap<u64, Pending>>,
}

impl Session<'_> {
    fn has_pending(&self) -> bool {
        !self.pending.lock().is_empty()
    }

    /// Delivers responses to their callers. Returns the reason why the link ended.
    async fn read(&self, mut receiver: Box<dyn FrameReceiver>) -> String {
        loop {
            let frame = match receiver.receive().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return "closed by the peer".to_owned(),
                Err(error) => return error.to_string(),
            };
            let received = &self.task.liveness.frames_received;
            received.fetch_add(1, Ordering::Relaxed);
            let ResponseFrame { number, response } = match codec::decode(&frame) {
                Ok(returned) => returned,
                Err(error) => return error.to_string(),
            };
            if number == ECHO {
                continue;
            }
            let Some(caller) = self.pending.lock().remove(&number) else {
                return format!("received a response to unknown call {number}");
            };
            self.slots.add_permits(1);
            if let Err(result) = caller.response.send(Ok(response)) {
                self.task.unclaimed.report(self.task.node, result);
            }
        }
    }

    /// Sends calls and keepalives. Returns the reason why the link ended.
    async fn write(
        &self,
        mut sender: Box<dyn FrameSender>,
        first: Outgoing,
        queue: &mut mpsc::Receiver<Outgoing>,
    ) -> String {
        let mut next = Some(first);
        let mut number = ECHO;
        let mut keepalive =
            tokio::time::interval_at(Instant::now() + KEEPALIVE_INTERVAL, KEEPALIVE_INTERVAL);
        keepalive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The keepalive timer is disabled while no calls are in flight.
        let mut is_idle = false;
        let mut presented = Bytes::new();
        loop {
            let outgoing = match next.take() {
                Some(first) => {
                    self.slots
                        .acquire()
                        .await
                        .expect("the semaphore is never closed")
                        .forget();
                    Some(first)
                }
                None => tokio::select! {
                    biased;
                    // Poll the timer first, so that a steady stream of calls cannot starve it.
                    _ = keepalive.tick(), if !is_idle => None,
                    () = self.task.liveness.probe.notified(), if !is_idle => None,
                    outgoing = self.take(queue) => match outgoing {
                        Some(outgoing) => Some(outgoing),
                        None => return "this node is stopping".to_owned(),
                    },
                },
            };
            let calls = match outgoing {
                Some(outgoing) => {
                    if std::mem::take(&mut is_idle) {
                        keepalive.reset();
                    }
                    number += 1;
                    let voucher = self.voucher(&outgoing, &mut presented);
                    voucher
                        .into_iter()
                        .chain(self.register_pending(number, outgoing))
                        .collect()
                }
                None => {
                    is_idle = !self.has_pending();
                    self.keepalive()
                }
            };
            for call in calls {
                if let Err(error) = sender.send(codec::encode(&call)).await {
                    return error.to_string();
                }
            }
        }
    }

    /// Returns the credentials frame (voucher) to send before `outgoing`. Returns `None` if the
    /// request needs none, or if the same voucher was already `presented` on this link.
    fn voucher(&self, outgoing: &Outgoing, presented: &mut Bytes) -> Option<RequestFrame> {
        if !outgoing.request.may_change() {
            return None;
        }
        let service = &self.task.unclaimed.service;
        let voucher = service.voucher(self.task.node, outgoing.with_pass);
        if voucher == *presented {
            return None;
        }
        presented.clone_from(&voucher);
        let request = PeerRequest::Voucher(Credentials(voucher));
        Some(RequestFrame {
            number: ECHO,
            request,
        })
    }

    /// Returns the keepalive frames to send: an echo request and any withdrawals.
    fn keepalive(&self) -> Vec<RequestFrame> {
        let (number, waits, calls) = (ECHO, self.has_pending(), self.abandoned_calls());
        let withdraw = (!calls.is_empty()).then_some(PeerRequest::Withdraw { calls });
        let requests = waits
            .then_some(PeerRequest::Echo)
            .into_iter()
            .chain(withdraw);
        requests
            .map(|request| RequestFrame { number, request })
            .collect()
    }

    /// Returns the calls whose callers have stopped waiting. Each call is returned only once.
    fn abandoned_calls(&self) -> Vec<u64> {
        let mut pending = self.pending.lock();
        let abandoned = |(number, call): (&u64, &mut Pending)| {
            let skip = call.withdrawn || !call.response.is_closed();
            call.withdrawn |= !skip;
            (!skip).then_some(*number)
        };
        pending.iter_mut().filter_map(abandoned).collect()
    }

    /// Waits for a free in-flight slot and the next queued call.
    async fn take(&self, queue: &mut mpsc::Receiver<Outgoing>) -> Option<Outgoing> {
        let slot = self
            .slots
            .acquire()
            .await
            .expect("the semaphore is never closed");
        let outgoing = queue.recv().await?;
        slot.forget();
        Some(outgoing)
    }

    /// Registers a call as pending and returns its frame, or `None` if the caller has withdrawn it.
    fn register_pending(&self, number: u64, outgoing: Outgoing) -> Option<RequestFrame> {
        let Outgoing {
            request,
            taken,
            response,
            ..
        } = outgoing;
        if response.is_closed() || taken.swap(true, Ordering::AcqRel) {
            self.slots.add_permits(1);
            return None;
        }
        let pending = Pending {
            response,
            withdrawn: false,
        };
        self.pending.lock().insert(number, pending);
        Some(RequestFrame { number, request })
    }

    /// Waits until no frame has been received for a whole `SILENCE_MAX` period while calls were in
    /// flight.
    async fn detect_silence(&self) -> String {
        let mut before = None;
        loop {
            let now = self
                .has_pending()
                .then(|| self.task.liveness.frames_received());
            if now.is_some() && now == before {
                return format!("the peer sent nothing for {SILENCE_MAX:?}");
            }
            before = now;
            tokio::time::sleep(SILENCE_MAX).await;
        }
    }
}
