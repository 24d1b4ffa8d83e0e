//! The writer worker, and the lifecycle of the epoch that runs on it. The worker has its own thread
//! if the mode executes requests before they are committed.
//!
//! ```text
//!   proposer         begin(term) ───► lead ──── run, seal ───┐ dropping the epoch aborts it
//!   apply path       end_if(…) ──────── interrupt ───────────┤
//!   failed proposal  end(epoch) ─────── interrupt ───────────┘
//! ```
//!
//! Invariant 1: at most one epoch of a database is live, and it is dropped on its writer worker.
//!
//! Invariant 2: an epoch begins only if the [`Admission`] of all databases allows it.
//!
//! Invariant 3 (safety rule 26: split page sets): no request runs until all parts of the last
//! sealed set have been taken.

use crate::worker::SharedWorker;
use crate::{
    Cancellation, DatabaseId, Epoch, EpochEnd, EpochId, Interrupt, Sealed, StateMachine, Term,
};
use sqlrep_env::{Executor, Lock};
use std::sync::Arc;
use tokio::sync::{oneshot, watch};

/// The state owned by the writer worker.
type Writer<M> = Option<ActiveEpoch<<M as StateMachine>::Epoch>>;

struct ActiveEpoch<E> {
    id: EpochId,
    epoch: E,
    /// Number of parts of the last sealed set that have not been taken.
    parts_left: u32,
}

#[derive(Default)]
struct EpochSlot {
    live: Option<Live>,
    /// Whether the machine is outdated, so that no epoch may begin again.
    is_closed: bool,
}

/// Decides which epochs may begin, for all databases.
#[derive(Default)]
pub(super) struct Admission {
    /// The term of the entries being applied. Only an epoch of this term can begin, and `None`
    /// blocks all epochs.
    pub applying: Option<Term>,
    /// The database whose state is being replaced.
    pub blocked: Option<DatabaseId>,
    /// Whether the state is untrusted, which blocks all epochs.
    pub shut: bool,
    /// The newest term in which the state was untrusted. Proposals of that term may still be
    /// undecided, so no epoch begins in it again.
    pub shut_in: Option<Term>,
    /// The term of the newest epoch that has begun.
    pub begun_in: Option<Term>,
    /// Whether no epoch of another term than `applying` is live.
    pub is_swept: bool,
}

impl Admission {
    fn admit(&mut self, database: DatabaseId, term: Term) -> bool {
        let is_free = self.applying == Some(term) && self.blocked != Some(database);
        let is_admitted = is_free && !self.shut && self.shut_in < Some(term);
        if is_admitted {
            self.begun_in = Some(term);
        }
        is_admitted
    }
}

struct Live {
    id: EpochId,
    /// `None` until `lead` has returned.
    interrupt: Option<Box<dyn Interrupt>>,
    /// Whether the job that drops the epoch has been queued.
    ending: bool,
}

/// Manages the lifecycle of epochs.
pub(crate) struct Epochs<M: StateMachine> {
    database: DatabaseId,
    machine: Arc<M>,
    admission: Arc<Lock<Admission>>,
    writer: SharedWorker<Writer<M>>,
    gate: Arc<Lock<EpochSlot>>,
    /// The live epoch, for tasks that wait for it to end.
    alive: watch::Sender<Option<EpochId>>,
}

/// A batch that is queued or running on the writer.
pub(crate) struct Running<T, R, C>(oneshot::Receiver<RunResult<T, R, C>>);

/// The result of a batch, and the context that was collected with it.
type RunResult<T, R, C> = Option<(BatchResult<T, R>, Option<C>)>;

impl<T, R, C> Running<T, R, C> {
    /// Waits for the result. This method is cancel safe.
    pub(crate) async fn result(&mut self) -> RunResult<T, R, C> {
        (&mut self.0).await.ok().flatten()
    }
}

/// Results of a batch.
pub(crate) struct BatchResult<T, R> {
    /// One step per request, in order.
    pub steps: Vec<(T, crate::Step<R>)>,
    /// The sealed command or its first part, or the reason why the epoch ended.
    pub sealed: Result<Option<Sealed>, EpochEnd>,
}

impl<M: StateMachine> Epochs<M> {
    pub(super) fn start(
        executor: &dyn Executor,
        (database, machine): (DatabaseId, Arc<M>),
        admission: Arc<Lock<Admission>>,
    ) -> Self {
        Self {
            writer: SharedWorker::start(executor, "writer"),
            database,
            machine,
            admission,
            gate: Arc::default(),
            alive: watch::channel(None).0,
        }
    }

    /// Returns the live epoch, unless it is ending.
    pub(crate) fn current(&self) -> Option<EpochId> {
        let gate = self.gate.lock();
        gate.live
            .as_ref()
            .filter(|live| !live.ending)
            .map(|live| live.id)
    }

    /// Begins an epoch on the applied state. Returns `false` if entries of another term are being
    /// applied or another epoch is live. The caller must then check leadership again.
    pub(crate) async fn begin(&self, id: EpochId) -> bool {
        let (machine, gate, alive) = (self.machine.clone(), self.gate.clone(), self.alive.clone());
        let (admission, database) = (self.admission.clone(), self.database);
        let lead = move |writer: &mut Writer<M>| {
            let begun = open(&gate, id, || {
                let is_admitted = admission.lock().admit(database, id.term);
                // Whoever finds the epoch in the gate must also be able to wait for its end.
                if is_admitted {
                    alive.send_replace(Some(id));
                }
                is_admitted
            });
            if begun {
                assert!(writer.is_none(), "only one epoch may be live at a time");
                let (epoch, interrupt) = machine.lead(id);
                let parts_left = 0;
                *writer = Some(ActiveEpoch {
                    id,
                    epoch,
                    parts_left,
                });
                store_interrupt(&gate, interrupt);
            }
            begun
        };
        self.writer.call(lead).await.unwrap_or(false)
    }

    /// Queues a batch to run and be sealed in the epoch. `collect` is called to fetch the requests
    /// when the job starts, and `keyed` says whether a request's reply is stored. At most one other
    /// batch may be queued ahead of this one.
    ///
    /// The result is `None` if no requests were fetched, because the epoch is gone, parts of a set
    /// are outstanding, or `collect` returned `None`. An epoch that has ended on its own also
    /// fetches no requests, but reports why it ended.
    pub(crate) fn run<T: Send + 'static, C: Send + 'static>(
        &self,
        id: EpochId,
        collect: impl FnOnce() -> Option<(Vec<(T, (M::Request, Cancellation))>, C)> + Send + 'static,
        keyed: fn(&T) -> bool,
    ) -> Running<T, M::Reply, C> {
        let run = move |writer: &mut Writer<M>| {
            let active = active(writer, id).filter(|active| active.parts_left == 0)?;
            active.run(collect, keyed)
        };
        Running(self.writer.submit(run))
    }

    /// Returns the next part of the last sealed set, or the reason why the epoch ended.
    pub(crate) async fn next_part(&self, id: EpochId) -> Result<Sealed, EpochEnd> {
        let next = move |writer: &mut Writer<M>| active(writer, id).map(ActiveEpoch::next_part);
        let given = self.writer.call(next).await.ok().flatten();
        given.unwrap_or(Err(EpochEnd::Interrupted))
    }

    /// Runs `job` in the epoch. Returns `None` if the epoch has ended.
    pub(crate) async fn within<T: Send + 'static>(
        &self,
        id: EpochId,
        job: impl FnOnce(&mut M::Epoch) -> T + Send + 'static,
    ) -> Option<T> {
        let within = move |writer: &mut Writer<M>| Some(job(&mut active(writer, id)?.epoch));
        self.writer.call(within).await.ok().flatten()
    }

    /// Runs `job` in the epoch on the calling thread. Returns `None` without running it if the
    /// writer is busy or the epoch has ended.
    pub(crate) fn try_within<T>(
        &self,
        id: EpochId,
        job: impl FnOnce(&mut M::Epoch) -> T,
    ) -> Option<T> {
        let within = |writer: &mut Writer<M>| Some(job(&mut active(writer, id)?.epoch));
        self.writer.try_inline(within).flatten()
    }

    /// Waits until the epoch `id` has been dropped.
    pub(crate) async fn wait_until_dropped(&self, id: EpochId) {
        let mut alive = self.alive.subscribe();
        // This cannot fail, because `self` owns the sender.
        alive.wait_for(|now| *now != Some(id)).await.ok();
    }

    /// Ends the epoch `id` if it is live, and returns once it has been dropped.
    pub(crate) async fn end(&self, id: EpochId) {
        self.end_if(|live| live == id).await;
    }

    /// Keeps any further epoch from beginning.
    pub(super) fn forbid(&self) {
        self.gate.lock().is_closed = true;
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.gate.lock().is_closed
    }

    /// Ends the live epoch if it satisfies `wanted`, and returns once it has been dropped.
    pub(crate) async fn end_if(&self, wanted: impl Fn(EpochId) -> bool) {
        let mut alive = self.alive.subscribe();
        if !self.mark_and_queue(&wanted) {
            return;
        }
        let ended = |now: &Option<EpochId>| now.is_none_or(|id| !wanted(id));
        // This cannot fail, because `self` owns the sender.
        alive.wait_for(ended).await.ok();
    }

    /// If the live epoch satisfies `wanted`, interrupts it and queues a job to drop it. Returns
    /// whether the epoch matched.
    pub(super) fn mark_and_queue(&self, wanted: &impl Fn(EpochId) -> bool) -> bool {
        match mark(&self.gate, wanted) {
            Marked::Nothing => return false,
            Marked::Already => {}
            Marked::Now(interrupt) => {
                if let Some(interrupt) = interrupt {
                    interrupt.interrupt();
                }
                self.queue_end();
            }
        }
        true
    }

    fn queue_end(&self) {
        let (gate, alive) = (self.gate.clone(), self.alive.clone());
        self.writer.send(move |writer| {
            *writer = None;
            gate.lock().live = None;
            alive.send_replace(None);
        });
    }

    /// Stops the worker after the queued jobs, and calls `closed` once the writer has been dropped.
    pub(crate) fn close(&self, closed: impl FnOnce() + Send + 'static) {
        self.writer.close(closed);
    }
}

/// Registers the epoch as live. Returns `false` if it is not allowed to begin.
fn open(gate: &Lock<EpochSlot>, id: EpochId, admit: impl FnOnce() -> bool) -> bool {
    let mut gate = gate.lock();
    let free = gate.live.is_none() && !gate.is_closed && admit();
    if free {
        gate.live = Some(Live {
            id,
            interrupt: None,
            ending: false,
        });
    }
    free
}

/// Stores the epoch's interrupt handle, or uses it immediately if the epoch was ended while `lead`
/// was running.
fn store_interrupt(gate: &Lock<EpochSlot>, interrupt: Box<dyn Interrupt>) {
    let late = {
        let mut gate = gate.lock();
        let live = gate
            .live
            .as_mut()
            .expect("the epoch is dropped only by a later job");
        if live.ending {
            Some(interrupt)
        } else {
            live.interrupt = Some(interrupt);
            None
        }
    };
    if let Some(interrupt) = late {
        interrupt.interrupt();
    }
}

enum Marked {
    /// No matching epoch is live.
    Nothing,
    /// Another task has already queued the drop.
    Already,
    /// The caller must use this interrupt and then queue the drop. It must not hold the lock,
    /// because the worker may run the job inline.
    Now(Option<Box<dyn Interrupt>>),
}

fn mark(gate: &Lock<EpochSlot>, wanted: &impl Fn(EpochId) -> bool) -> Marked {
    let mut gate = gate.lock();
    match gate.live.as_mut().filter(|live| wanted(live.id)) {
        None => Marked::Nothing,
        Some(live) if live.ending => Marked::Already,
        Some(live) => {
            live.ending = true;
            Marked::Now(live.interrupt.take())
        }
    }
}

/// Returns the epoch `id` if it is live.
fn active<E>(writer: &mut Option<ActiveEpoch<E>>, id: EpochId) -> Option<&mut ActiveEpoch<E>> {
    writer.as_mut().filter(|active| active.id == id)
}

impl<E: Epoch> ActiveEpoch<E> {
    fn run<T, C>(
        &mut self,
        collect: impl FnOnce() -> Option<(Vec<(T, (E::Request, Cancellation))>, C)>,
        keyed: fn(&T) -> bool,
    ) -> RunResult<T, E::Reply, C> {
        let epoch = &mut self.epoch;
        if let Some(end) = epoch.ended() {
            let (steps, sealed) = (Vec::new(), Err(end));
            return Some((BatchResult { steps, sealed }, None));
        }
        let (batch, with) = collect()?;
        let (clients, (requests, cancellations)): (Vec<T>, _) = batch.into_iter().unzip();
        let keyed = Vec::from_iter(clients.iter().map(keyed));
        let steps = epoch.run_cancelable(requests, &keyed, cancellations);
        assert_eq!(
            steps.len(),
            clients.len(),
            "run_all must return one step per request"
        );
        let batch_result = seal_batch(epoch, clients.into_iter().zip(steps).collect());
        if let Ok(Some(sealed)) = &batch_result.sealed {
            self.parts_left = sealed.parts_left;
        }
        Some((batch_result, Some(with)))
    }

    fn next_part(&mut self) -> Result<Sealed, EpochEnd> {
        let part = self.epoch.next_part();
        if let Some(end) = self.epoch.ended() {
            return Err(end);
        }
        let part = part.expect("a live epoch must return all parts that it announced");
        self.parts_left = part.parts_left;
        Ok(part)
    }
}

/// Seals the requests that produced `steps`.
pub(crate) fn seal_batch<E: Epoch, T>(
    epoch: &mut E,
    steps: Vec<(T, crate::Step<E::Reply>)>,
) -> BatchResult<T, E::Reply> {
    let sealed = match epoch.ended() {
        Some(end) => Err(end),
        None => {
            let sealed = epoch.seal();
            epoch.ended().map_or(Ok(sealed), Err)
        }
    };
    BatchResult { steps, sealed }
}
