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

use super::byte_limit::Held;
use super::wire::{Answer, Ask, Call, Return};
use super::{AskError, Pass};
use crate::codec;
use crate::raft::Tasks;
use crate::{
    FrameReceiver, FrameSender, Lane, Link, NodeId, Peer, PeerService, Settings, Transport,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior};

/// Timeout for opening a link.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// A link with calls in flight is considered dead if it receives nothing for one to two of these
/// periods.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Interval at which echo requests and withdrawals are sent while calls are in flight.
const BEAT: Duration = Duration::from_millis(500);

/// Bytes of a frame that are reserved for a request's fixed fields.
const FRAME_MARGIN: usize = 4 << 10;

/// The call number used for echo requests. Regular calls start at the next number.
const ECHO: u64 = 0;

type Told = Result<Answer, AskError>;

/// A call that is waiting to be sent.
struct Outgoing {
    ask: Ask,
    /// See [`PeerService::voucher`].
    with_pass: bool,
    /// Keeps the call's bytes reserved while it is queued.
    _held: Arc<Held>,
    /// Set by the link when it sends the call, or by the caller when it withdraws the call,
    /// whichever happens first.
    taken: Arc<AtomicBool>,
    answer: oneshot::Sender<Told>,
}

/// Handles responses whose caller has stopped waiting.
#[derive(Clone)]
struct Unclaimed {
    service: Arc<dyn PeerService>,
    tasks: Tasks,
}

impl Unclaimed {
    fn tell(&self, from: NodeId, told: Told) {
        if let Ok(Answer::Opaque(answer)) = told {
            let service = self.service.clone();
            self.tasks
                .spawn(async move { service.unclaimed(from, answer).await });
        }
    }
}

struct Caller<'a> {
    node: NodeId,
    answer: oneshot::Receiver<Told>,
    unclaimed: &'a Unclaimed,
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.answer.close();
        // The response may have arrived just as the caller stopped waiting.
        if let Ok(told) = self.answer.try_recv() {
            self.unclaimed.tell(self.node, told);
        }
    }
}

struct Line {
    peer: Peer,
    queue: mpsc::Sender<Outgoing>,
}

/// The calling side of the client lane.
pub(crate) struct Lines {
    transport: Arc<dyn Transport>,
    tasks: Tasks,
    unclaimed: Unclaimed,
    /// Maximum number of queued calls per peer, and separately of calls in flight.
    calls_max: usize,
    /// Maximum total size in bytes of all outstanding calls.
    bytes_max: usize,
    bytes: Arc<AtomicUsize>,
    lines: Mutex<BTreeMap<NodeId, Line>>,
}

impl Lines {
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
            bytes_max: settings.client_bytes_max,
            bytes: Arc::default(),
            lines: Mutex::default(),
        }
    }

    /// Sends `request` to the member `node` at `peer`, and waits for the response until `deadline`.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        peer: &Peer,
        ask: Ask,
        with_pass: bool,
        deadline: Instant,
    ) -> Told {
        fits(ask.bytes())?;
        let held = Held::new(&self.bytes, ask.bytes(), self.bytes_max);
        let held = Arc::new(held.ok_or(AskError::Overloaded { node })?);
        let since = Instant::now();
        let taken = Arc::new(AtomicBool::new(false));
        let (sender, answer) = oneshot::channel();
        let outgoing = Outgoing {
            ask,
            with_pass,
            _held: held.clone(),
            taken: taken.clone(),
            answer: sender,
        };
        let queued = self.queue(node, peer).try_send(outgoing);
        queued.map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => AskError::Overloaded { node },
            mpsc::error::TrySendError::Closed(_) => AskError::Stopped,
        })?;
        let mut caller = Caller {
            node,
            answer,
            unclaimed: &self.unclaimed,
        };
        let told = match tokio::time::timeout_at(deadline, &mut caller.answer).await {
            Ok(Ok(told)) => checked(node, told),
            ended => {
                let sent = taken.swap(true, Ordering::AcqRel);
                Err(unanswered(node, sent, ended.is_ok(), since.elapsed()))
            }
        };
        drop(held);
        told
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<NodeId, Line>> {
        // Ignore poisoning: this lock only guards simple map operations.
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the queue for calls to `node`. Creates a new connection if the node's address has
    /// changed.
    fn queue(&self, node: NodeId, peer: &Peer) -> mpsc::Sender<Outgoing> {
        let mut lines = self.lines();
        if let Some(line) = lines.get(&node)
            && line.peer == *peer
        {
            return line.queue.clone();
        }
        let (queue, receiver) = mpsc::channel(self.calls_max);
        let far = Far {
            node,
            peer: peer.clone(),
            transport: self.transport.clone(),
            unclaimed: self.unclaimed.clone(),
            calls_max: self.calls_max,
        };
        self.tasks.spawn(far.run(receiver));
        let line = Line {
            peer: peer.clone(),
            queue: queue.clone(),
        };
        lines.insert(node, line);
        queue
    }
}

/// Returns the error for a call without a response, given whether it was `sent` and whether the
/// connection task has `ended`.
fn unanswered(node: NodeId, sent: bool, ended: bool, waited: Duration) -> AskError {
    match (sent, ended) {
        (true, true) => AskError::Lost {
            node,
            cause: "this node is stopping".to_owned(),
        },
        (true, false) => AskError::Timeout { node, waited },
        (false, true) => AskError::Stopped,
        (false, false) => AskError::Unreachable {
            node,
            cause: format!("no connection within {waited:?}"),
        },
    }
}

fn fits(bytes: usize) -> Result<(), AskError> {
    let limit = Lane::Client.frame_bytes_max() - FRAME_MARGIN;
    if bytes <= limit {
        return Ok(());
    }
    Err(AskError::TooLarge {
        bytes: bytes as u64,
        limit_bytes: limit as u64,
    })
}

fn checked(node: NodeId, told: Told) -> Told {
    match told? {
        Answer::Overloaded => Err(AskError::Overloaded { node }),
        Answer::TooLarge { bytes } => Err(AskError::AnswerTooLarge { node, bytes }),
        answer => Ok(answer),
    }
}

/// Replaces a response that does not fit in a frame with `TooLarge`.
pub(crate) fn fitting(answer: Answer) -> Answer {
    match fits(answer.bytes()) {
        Ok(()) => answer,
        Err(_) => Answer::TooLarge {
            bytes: answer.bytes() as u64,
        },
    }
}

/// The task that manages the link to one peer.
struct Far {
    node: NodeId,
    peer: Peer,
    transport: Arc<dyn Transport>,
    unclaimed: Unclaimed,
    calls_max: usize,
}

impl Far {
    /// Sends queued calls until the queue is closed.
    async fn run(self, mut queue: mpsc::Receiver<Outgoing>) {
        while let Some(first) = queue.recv().await {
            if first.answer.is_closed() {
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
            Err(_) => Err(format!("no connection within {CONNECT_MAX:?}")),
        }
    }

    fn unreachable(&self, outgoing: Outgoing, cause: &str) {
        let error = AskError::Unreachable {
            node: self.node,
            cause: cause.to_owned(),
        };
        outgoing.answer.send(Err(error)).ok();
    }

    /// Uses one link until it fails, and then fails all calls in flight as lost.
    async fn session(&self, link: Link, first: Outgoing, queue: &mut mpsc::Receiver<Outgoing>) {
        let session = Session {
            far: self,
            slots: Semaphore::new(self.calls_max),
            pending: Mutex::default(),
            heard: AtomicU64::new(0),
        };
        let cause = tokio::select! {
            biased;
            cause = session.read(link.receiver) => cause,
            cause = session.write(link.sender, first, queue) => cause,
            cause = session.silence() => cause,
        };
        let node = self.node;
        tracing::debug!(%node, %cause, "a client link closed");
        let pending = std::mem::take(&mut *session.pending());
        for Pending { answer, .. } in pending.into_values() {
            let cause = cause.clone();
            answer.send(Err(AskError::Lost { node, cause })).ok();
        }
    }
}

/// A call that was sent and is waiting for its response.
struct Pending {
    answer: oneshot::Sender<Told>,
    withdrawn: bool,
}

/// One open link.
struct Session<'a> {
    far: &'a Far,
    /// One permit for each call that may be in flight.
    slots: Semaphore,
    pending: Mutex<BTreeMap<u64, Pending>>,
    /// Number of frames received.
    heard: AtomicU64,
}

impl Session<'_> {
    fn pending(&self) -> MutexGuard<'_, BTreeMap<u64, Pending>> {
        // Ignore poisoning: this lock only guards simple map operations.
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn waits(&self) -> bool {
        !self.pending().is_empty()
    }

    /// Delivers responses to their callers. Returns the reason why the link ended.
    async fn read(&self, mut receiver: Box<dyn FrameReceiver>) -> String {
        loop {
            let frame = match receiver.receive().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return "closed by the peer".to_owned(),
                Err(error) => return error.to_string(),
            };
            self.heard.fetch_add(1, Ordering::Relaxed);
            let Return { number, answer } = match codec::decode(&frame) {
                Ok(returned) => returned,
                Err(error) => return error.to_string(),
            };
            if number == ECHO {
                continue;
            }
            let Some(caller) = self.pending().remove(&number) else {
                return format!("received a response to unknown call {number}");
            };
            self.slots.add_permits(1);
            if let Err(told) = caller.answer.send(Ok(answer)) {
                self.far.unclaimed.tell(self.far.node, told);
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
        let mut beat = tokio::time::interval_at(Instant::now() + BEAT, BEAT);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The keepalive timer is disabled while no calls are in flight.
        let mut rests = false;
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
                    _ = beat.tick(), if !rests => None,
                    outgoing = self.take(queue) => match outgoing {
                        Some(outgoing) => Some(outgoing),
                        None => return "this node is stopping".to_owned(),
                    },
                },
            };
            let calls = match outgoing {
                Some(outgoing) => {
                    if std::mem::take(&mut rests) {
                        beat.reset();
                    }
                    number += 1;
                    let voucher = self.voucher(&outgoing, &mut presented);
                    voucher
                        .into_iter()
                        .chain(self.noted(number, outgoing))
                        .collect()
                }
                None => {
                    rests = !self.waits();
                    self.beat()
                }
            };
            for call in calls {
                if let Err(error) = sender.send(codec::encode(&call)).await {
                    return error.to_string();
                }
            }
        }
    }

    /// The voucher to send before `outgoing`, unless it is the one last `presented` on this link.
    fn voucher(&self, outgoing: &Outgoing, presented: &mut Bytes) -> Option<Call> {
        if !outgoing.ask.may_change() {
            return None;
        }
        let service = &self.far.unclaimed.service;
        let voucher = service.voucher(self.far.node, outgoing.with_pass);
        if voucher == *presented {
            return None;
        }
        presented.clone_from(&voucher);
        let ask = Ask::Voucher(Pass(voucher));
        Some(Call { number: ECHO, ask })
    }

    /// Returns the keepalive frames to send: an echo request and any withdrawals.
    fn beat(&self) -> Vec<Call> {
        let (number, waits, calls) = (ECHO, self.waits(), self.forsaken());
        let withdraw = (!calls.is_empty()).then_some(Ask::Withdraw { calls });
        let asks = waits.then_some(Ask::Echo).into_iter().chain(withdraw);
        asks.map(|ask| Call { number, ask }).collect()
    }

    /// Returns the calls whose callers have stopped waiting. Each call is returned only once.
    fn forsaken(&self) -> Vec<u64> {
        let mut pending = self.pending();
        let gone = |(number, call): (&u64, &mut Pending)| {
            let told = call.withdrawn || !call.answer.is_closed();
            call.withdrawn |= !told;
            (!told).then_some(*number)
        };
        pending.iter_mut().filter_map(gone).collect()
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
    fn noted(&self, number: u64, outgoing: Outgoing) -> Option<Call> {
        let Outgoing {
            ask, taken, answer, ..
        } = outgoing;
        if answer.is_closed() || taken.swap(true, Ordering::AcqRel) {
            self.slots.add_permits(1);
            return None;
        }
        let pending = Pending {
            answer,
            withdrawn: false,
        };
        self.pending().insert(number, pending);
        Some(Call { number, ask })
    }

    /// Returns when calls were in flight for a whole period in which no frame was received.
    async fn silence(&self) -> String {
        let mut before = None;
        loop {
            let now = self.waits().then(|| self.heard.load(Ordering::Relaxed));
            if now.is_some() && now == before {
                return format!("nothing was received for {SILENCE_MAX:?}");
            }
            before = now;
            tokio::time::sleep(SILENCE_MAX).await;
        }
    }
}
