//! A pool of reader connections, one per worker.
//!
//! ```text
//!   query ─► one bounded queue ─┬─► worker "reader", its connection ─► done
//!                               ├─► worker "reader", its connection ─► done
//!                               └─► …
//!
//!   query that is known to be short ─► InlineReaders: the caller's thread
//! ```
//!
//! Any idle worker takes the next job, so a long query blocks only its own connection. Readers see
//! the newest applied state and never wait for the writer. Waking a worker costs more than a short
//! query, so workers are woken one at a time: a worker that takes a job wakes the next worker if
//! more jobs are queued. The workers include the reserve of `FairQueue`.
//!
//! # Invariants
//!
//! 1. While a job may start, either no worker is idle or a worker is being woken.
//! 2. Each job's `done` callback is called exactly once, with an error if necessary, unless its
//!    [`ReadTicket`] is dropped while the job is queued.
//! 3. A job whose ticket is dropped leaves the queue immediately, and releases its worker as soon
//!    as the worker notices the cancellation.
//!
//! Read consistency levels, waiting for a log index and choosing limits are left to the caller.

use crate::inline_read::{InlineReaders, ShortQueries};
use crate::named_readers::{IdleReaders, NamedReaders, with_reader};
use crate::reader::Stop;
use crate::{LocalReader, Replica, ReplicaError};
use sqlrep_core::DatabaseId;
use sqlrep_env::{Actor, FairQueue, Lock, PoolLimit};
use sqlrep_sql::{Cancel, ReadLimits, Reply, Request, SqlSettings};
use std::sync::Arc;

/// The size of the reader pool and its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderOptions {
    /// Number of connections, each with its own worker. Defaults to 4. More connections than CPUs
    /// help only if the disk is slow.
    pub readers: usize,
    /// Maximum number of queued jobs. Defaults to 4096. A full queue rejects new jobs immediately.
    pub queue_max: usize,
}

impl Default for ReaderOptions {
    fn default() -> Self {
        Self {
            readers: 4,
            queue_max: 4096,
        }
    }
}

/// A callback that receives a job's result. It runs on the reader's worker, so it should only pass
/// the result on.
pub type ReadDone<T> = Box<dyn FnOnce(Result<T, ReplicaError>) + Send>;

/// A job that runs a read-only request.
pub struct QueryJob {
    /// The request to run.
    pub request: Request,
    /// The time and size limits of the query.
    pub limits: ReadLimits,
    /// Receives the result.
    pub done: ReadDone<Reply>,
}

/// A job that determines whether a request is read-only.
pub struct ReadOnlyJob {
    /// The request to classify.
    pub request: Request,
    /// Receives the result.
    pub done: ReadDone<bool>,
}

/// A handle to a submitted job. Dropping the ticket removes a queued job and interrupts a running
/// query.
#[must_use = "dropping the ticket cancels the job"]
pub struct ReadTicket {
    queue: Arc<Queue>,
    owner: DatabaseId,
    number: u64,
    cancel: Cancel,
}

impl Drop for ReadTicket {
    fn drop(&mut self) {
        self.cancel.cancel();
        let withdrawn = self
            .queue
            .state
            .lock()
            .jobs
            .withdraw(self.owner, self.number);
        // Drop the values captured by `done` outside the lock.
        drop(withdrawn);
    }
}

impl std::fmt::Debug for ReadTicket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ReadTicket").field(&self.number).finish()
    }
}

/// The error returned when the queue is full. It contains the rejected job.
pub struct ReadersFull<J>(pub J);

impl<J> std::fmt::Debug for ReadersFull<J> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReadersFull")
    }
}

impl<J> std::fmt::Display for ReadersFull<J> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("too many reads are waiting")
    }
}

impl<J> std::error::Error for ReadersFull<J> {}

enum Job {
    Query(QueryJob),
    ReadOnly(ReadOnlyJob),
}

impl Job {
    fn run(self, reader: &mut LocalReader, short: &ShortQueries) {
        match self {
            Self::Query(job) => {
                let run = || reader.run(&job.request, &job.limits);
                (job.done)(short.learn(&job.request, run));
            }
            Self::ReadOnly(job) => (job.done)(reader.is_read_only(&job.request)),
        }
    }

    fn reject(self) {
        match self {
            Self::Query(job) => (job.done)(Err(ReplicaError::Closed)),
            Self::ReadOnly(job) => (job.done)(Err(ReplicaError::Closed)),
        }
    }
}

/// A job, and the named database that it reads instead of the default database.
type Queued = (Job, Option<Arc<NamedReaders>>);

struct State {
    jobs: FairQueue<Queued>,
    next: u64,
    /// The token of the query that each worker took last, until it asks for another job.
    running: Vec<Option<Cancel>>,
    /// Workers that have found no job.
    idle: Vec<usize>,
    /// Whether a worker has been woken but has not yet checked the queue.
    woken: bool,
    closed: bool,
}

impl State {
    /// Selects the worker to wake for the queued jobs, if one is needed (invariant 1).
    fn select_worker(&mut self) -> Option<usize> {
        if self.woken || !self.jobs.can_start() {
            return None;
        }
        let worker = self.idle.pop()?;
        self.woken = true;
        Some(worker)
    }
}

struct Queue {
    /// Number of workers without the reserve.
    readers: usize,
    state: Lock<State>,
    short: Arc<ShortQueries>,
}

type Workers = [Actor<LocalReader>];

/// A pool of reader connections. Dropping the pool closes it.
pub struct Readers {
    queue: Arc<Queue>,
    workers: Arc<Workers>,
    stops: Vec<Arc<Stop>>,
    inline: Arc<InlineReaders>,
    idle: IdleReaders,
    /// Present in a handle that reads a named database, and that doesn't own the pool.
    named: Option<Arc<NamedReaders>>,
}

/// Capacity of a worker's mailbox: the wake-up message being handled, plus one that is sent while
/// the worker is finishing the first.
const WAKEUPS_MAX: usize = 2;

impl Queue {
    /// Returns the next job for `worker`, and another worker to wake if more jobs remain. If none
    /// may start, marks `worker` as idle. A worker that has `finished` no job has just been woken.
    fn next(
        &self,
        worker: usize,
        finished: Option<DatabaseId>,
    ) -> Option<((DatabaseId, Queued), Option<usize>)> {
        let mut state = self.state.lock();
        match finished {
            Some(owner) => state.jobs.finish(owner),
            None => state.woken = false,
        }
        let job = state.jobs.start();
        state.running[worker] = match &job {
            Some((_, (Job::Query(query), _))) => Some(query.limits.cancel.clone()),
            _ => None,
        };
        let Some(job) = job else {
            state.idle.push(worker);
            return None;
        };
        Some((job, state.select_worker()))
    }
}

/// Wakes an idle worker, which runs queued jobs and wakes further workers as needed.
fn wake(queue: &Arc<Queue>, workers: &Arc<Workers>, worker: usize) {
    let (queue, others) = (queue.clone(), Arc::downgrade(workers));
    let sent = workers[worker].send(move |reader| {
        let mut finished = None;
        while let Some(((owner, (job, named)), next)) = queue.next(worker, finished) {
            finished = Some(owner);
            // If the pool was dropped, it has already rejected the queued jobs.
            if let (Some(next), Some(workers)) = (next, others.upgrade()) {
                wake(&queue, &workers, next);
            }
            with_reader(reader, named.as_deref(), |reader| {
                job.run(reader, &queue.short)
            });
        }
    });
    assert_eq!(sent, Ok(()), "the mailbox of an idle worker cannot be full");
}

impl Readers {
    /// Starts the workers. Each worker opens its connection when it runs its first job.
    ///
    /// # Errors
    ///
    /// Fails if a test connection cannot be opened because SQLite rejects the settings or the store
    /// fails.
    pub fn start(
        replica: &Replica,
        settings: &SqlSettings,
        options: ReaderOptions,
    ) -> Result<Self, ReplicaError> {
        // Report invalid settings immediately. Ignore corrupt pages: readers reopen their
        // connections once the pages are repaired.
        match replica.reader(settings).is_read_only(&Request::default()) {
            Err(error) if !error.is_damage() => return Err(error),
            _ => {}
        }
        let readers = options.readers.max(1);
        let all = PoolLimit(readers).with_reserve();
        let state = State {
            jobs: FairQueue::new(readers, options.queue_max),
            next: 0,
            running: vec![None; all],
            idle: (0..all).rev().collect(),
            woken: false,
            closed: false,
        };
        let (mut workers, mut stops) = (Vec::new(), Vec::new());
        for _ in 0..all {
            let reader = replica.reader(settings);
            stops.push(reader.stop());
            let executor = &*replica.env().executor;
            workers.push(Actor::start(executor, "reader", WAKEUPS_MAX, reader));
        }
        let inline = Arc::new(InlineReaders::new(replica, settings, readers));
        let queue = Arc::new(Queue {
            readers,
            state: Lock::new(state),
            short: inline.short.clone(),
        });
        Ok(Self {
            queue,
            workers: workers.into(),
            stops,
            inline,
            idle: IdleReaders::new(replica, readers),
            named: None,
        })
    }

    /// Returns a handle that reads `named` on this pool's workers. Its connections are opened on
    /// demand, and closed with the handle or when others need their memory.
    #[must_use]
    pub fn for_named(&self, named: Arc<Replica>, settings: SqlSettings) -> Self {
        Self {
            queue: self.queue.clone(),
            workers: self.workers.clone(),
            stops: Vec::new(),
            inline: self.inline.clone(),
            idle: self.idle.clone(),
            named: Some(NamedReaders::new(named, settings, self.idle.clone())),
        }
    }

    /// Returns a new record of short writes, which shares this pool's limit on inline statements.
    #[must_use]
    pub fn inline_writes(&self, replica: &Replica) -> crate::InlineWrites {
        let short = ShortQueries::new(replica.env().clock.clone());
        crate::InlineWrites::new(short, self.inline.clone())
    }

    /// Runs a read-only request on the calling thread if it is known to finish within about 0.1 ms.
    /// Returns `None` if the request must be [queued](Self::query) instead.
    #[must_use]
    pub fn run_inline(
        &self,
        request: &Request,
        limits: &ReadLimits,
    ) -> Option<Result<Reply, ReplicaError>> {
        self.run_inline_limited(request, limits, usize::MAX)
    }

    /// Like [`run_inline`](Self::run_inline), but at most `concurrency_max` such calls run a query
    /// at the same time; the others return `None`. A query that is usually short can block its
    /// thread for seconds in a single step of SQLite.
    #[must_use]
    pub fn run_inline_limited(
        &self,
        request: &Request,
        limits: &ReadLimits,
        concurrency_max: usize,
    ) -> Option<Result<Reply, ReplicaError>> {
        self.inline
            .run(self.named.as_deref(), request, limits, concurrency_max)
    }

    /// Queues a read-only request.
    ///
    /// # Errors
    ///
    /// Returns the job if the queue is full.
    pub fn query(&self, job: QueryJob) -> Result<ReadTicket, ReadersFull<QueryJob>> {
        let cancel = job.limits.cancel.clone();
        self.push(Job::Query(job), cancel).map_err(|job| match job {
            Job::Query(job) => ReadersFull(job),
            Job::ReadOnly(_) => unreachable!("push returns the job that it was given"),
        })
    }

    /// Queues a job that determines whether a request is read-only.
    ///
    /// # Errors
    ///
    /// Returns the job if the queue is full.
    pub fn is_read_only(&self, job: ReadOnlyJob) -> Result<ReadTicket, ReadersFull<ReadOnlyJob>> {
        let pushed = self.push(Job::ReadOnly(job), Cancel::default());
        pushed.map_err(|job| match job {
            Job::ReadOnly(job) => ReadersFull(job),
            Job::Query(_) => unreachable!("push returns the job that it was given"),
        })
    }

    fn push(&self, job: Job, cancel: Cancel) -> Result<ReadTicket, Job> {
        let owner = self
            .named
            .as_ref()
            .map_or(DatabaseId::DEFAULT, |it| it.id());
        let mut state = self.queue.state.lock();
        if !state.closed && !state.jobs.has_room_for(owner) {
            return Err(job);
        }
        state.next += 1;
        let ticket = ReadTicket {
            queue: self.queue.clone(),
            owner,
            number: state.next,
            cancel,
        };
        if state.closed {
            drop(state);
            job.reject();
            return Ok(ticket);
        }
        state
            .jobs
            .push(owner, ticket.number, (job, self.named.clone()));
        let woken = state.select_worker();
        drop(state);
        if let Some(worker) = woken {
            wake(&self.queue, &self.workers, worker);
        }
        Ok(ticket)
    }

    /// Returns the number of queued jobs.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.queue.state.lock().jobs.waiting()
    }

    /// Returns the number of workers, each of which has one connection, without the reserve.
    #[must_use]
    pub fn count(&self) -> usize {
        self.queue.readers
    }

    /// Returns the number of busy workers, including those of the reserve.
    #[must_use]
    pub fn busy(&self) -> usize {
        self.workers.len() - self.queue.state.lock().idle.len()
    }

    /// Fails queued jobs with [`ReplicaError::Closed`], interrupts running queries, and calls
    /// `closed` once every connection is closed.
    pub fn close(self, closed: impl FnOnce() + Send + 'static) {
        self.end();
        self.inline.close();
        let last = Arc::new(Lock::new((self.workers.len(), Some(closed))));
        for worker in self.workers.iter() {
            let last = last.clone();
            worker.clone().close(move || {
                let mut last = last.lock();
                last.0 -= 1;
                if last.0 == 0
                    && let Some(closed) = last.1.take()
                {
                    closed();
                }
            });
        }
    }

    fn end(&self) {
        let jobs = {
            let mut state = self.queue.state.lock();
            state.closed = true;
            // SQLite forgets an interrupt that arrives before the statement has started.
            state.running.iter().flatten().for_each(Cancel::cancel);
            state.jobs.drain()
        };
        jobs.into_iter().for_each(|(job, _)| job.reject());
        self.stops.iter().for_each(|stop| stop.interrupt());
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        if self.named.is_none() {
            self.end();
        }
    }
}
