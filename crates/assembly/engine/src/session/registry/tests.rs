//! Tests of how sessions end and what is remembered afterwards. They run on a paused clock.

use super::super::transaction::RunResult;
use super::*;
use async_trait::async_trait;
use sqlrep_core::LogIndex;
use sqlrep_sql::Begin;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A transaction whose statements sleep for the number of milliseconds in their text, and whose
/// COMMIT sleeps for `commit`.
struct Slow {
    commit: Duration,
    running: Arc<AtomicUsize>,
}

struct Running(Arc<AtomicUsize>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[async_trait]
impl Transaction for Slow {
    async fn run(&mut self, request: Request) -> Result<RunResult, SessionError> {
        self.running.fetch_add(1, Ordering::Relaxed);
        let _running = Running(self.running.clone());
        let took = request.statements[0].sql.parse().unwrap();
        tokio::time::sleep(Duration::from_millis(took)).await;
        Ok(RunResult {
            reply: Reply::default(),
            over: None,
        })
    }

    async fn commit(&mut self, _key: Option<IdempotencyKey>) -> Result<Committed, SessionError> {
        tokio::time::sleep(self.commit).await;
        Ok(Committed {
            at: LogIndex(7),
            wrote: true,
        })
    }
}

struct Fixture {
    registry: Arc<Registry>,
    running: Arc<AtomicUsize>,
}

impl Fixture {
    fn new() -> Self {
        Self {
            registry: Registry::new(NodeId::MAX, Env::inline(1)),
            running: Arc::default(),
        }
    }

    fn open(&self) -> SessionId {
        let transaction = Slow {
            commit: Duration::from_secs(60),
            running: self.running.clone(),
        };
        let options = SessionOptions::new(Begin::Deferred);
        let slot = self.registry.reserve(DatabaseId::DEFAULT).unwrap();
        self.registry.spawn(slot, Box::new(transaction), &options)
    }

    async fn run(&self, id: SessionId, millis: u64) -> Result<Reply, SessionError> {
        let request = Request::execute(millis.to_string());
        self.registry.run(id, request, None).await
    }
}

fn ended<T>(end: End) -> Result<T, SessionError> {
    Err(SessionError::Ended(end))
}

/// Rule 41: the total timeout interrupts the running statement, and queued calls get the same
/// error.
#[tokio::test(start_paused = true)]
async fn the_total_deadline_stops_a_statement() {
    let fixture = Fixture::new();
    let id = fixture.open();
    let began = Instant::now();
    let (ran, waited) = tokio::join!(fixture.run(id, 60_000), fixture.run(id, 1));
    assert_eq!((ran, waited), (ended(End::Total), ended(End::Total)));
    assert_eq!(began.elapsed().as_secs(), 30);
    assert_eq!(fixture.running.load(Ordering::Relaxed), 0);
    assert_eq!(fixture.run(id, 1).await, ended(End::Total));
}

/// Rule 41: a client that keeps sending calls keeps its session until the total timeout.
#[tokio::test(start_paused = true)]
async fn each_call_resets_the_idle_timeout() {
    let fixture = Fixture::new();
    let (kept, left) = (fixture.open(), fixture.open());
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(4_900)).await;
        assert_eq!(fixture.run(kept, 0).await, Ok(Reply::default()));
    }
    assert_eq!(fixture.run(left, 0).await, ended(End::Idle));
    let counts = fixture.registry.counts();
    assert_eq!((counts.open, counts.opened), (1, 2));
    assert_eq!(counts.ended["idle"], 1);
}

/// Rule 41: neither a timeout nor a shutdown cancels a COMMIT in progress. Its actual outcome is
/// returned.
#[tokio::test(start_paused = true)]
async fn commit_in_progress_is_not_canceled() {
    let fixture = Fixture::new();
    let id = fixture.open();
    let registry = fixture.registry.clone();
    let commit = tokio::spawn(async move { registry.commit(id, None).await });
    tokio::time::sleep(Duration::from_secs(40)).await;
    fixture.registry.stop();
    fixture.registry.wait_until_empty().await;
    let at = LogIndex(7);
    assert_eq!(commit.await.unwrap(), Ok(Committed { at, wrote: true }));
    let committed = End::Committed(Some(at));
    assert_eq!(fixture.run(id, 0).await, ended(committed.clone()));
    assert_eq!(fixture.registry.rollback(id).await, ended(committed));
}

#[tokio::test(start_paused = true)]
async fn full_call_queue_rejects_calls_but_keeps_the_session() {
    let fixture = Fixture::new();
    let id = fixture.open();
    let calls = (0..CALLS_MAX + 3).map(|_| fixture.run(id, 10));
    let results = futures_util::future::join_all(calls).await;
    let rejected = |result: &Result<Reply, SessionError>| {
        *result == Err(SessionError::Write(WriteError::Overloaded))
    };
    let rejected = results.iter().filter(|result| rejected(result)).count();
    assert!(rejected > 0 && rejected < 4, "{results:?}");
    assert_eq!(fixture.run(id, 1).await, Ok(Reply::default()));
}

#[tokio::test(start_paused = true)]
async fn session_limit_includes_sessions_being_opened() {
    let fixture = Fixture::new();
    let mut slots: Vec<_> = (0..SESSIONS_MAX)
        .map(|_| fixture.registry.reserve(DatabaseId::DEFAULT).unwrap())
        .collect();
    let limit = SESSIONS_MAX;
    let rejected = fixture.registry.reserve(DatabaseId::DEFAULT).err();
    assert_eq!(rejected, Some(SessionError::Full { limit }));
    slots.pop();
    fixture.open();
    assert!(fixture.registry.reserve(DatabaseId::DEFAULT).is_err());
    slots.clear();
    assert!(fixture.registry.reserve(DatabaseId::DEFAULT).is_ok());
}

#[tokio::test(start_paused = true)]
async fn only_the_newest_ends_are_remembered() {
    let fixture = Fixture::new();
    let first = fixture.open();
    fixture.registry.rollback(first).await.unwrap();
    let mut last = first;
    for _ in 0..ENDED_KEPT_MAX {
        assert_eq!(fixture.run(first, 0).await, ended(End::RolledBack));
        last = fixture.open();
        fixture.registry.rollback(last).await.unwrap();
    }
    assert_eq!(fixture.run(first, 0).await, Err(SessionError::NotFound));
    assert_eq!(fixture.run(last, 0).await, ended(End::RolledBack));
    let state = fixture.registry.state.lock();
    assert_eq!(
        (state.ended.len(), state.order.len()),
        (ENDED_KEPT_MAX, ENDED_KEPT_MAX)
    );
}

/// If the clients' runtime shuts down before the node, its sessions end, so the node does not wait
/// for them forever.
#[test]
fn dropping_the_runtime_ends_its_sessions() {
    let fixture = Fixture::new();
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap()
    };
    let clients = runtime();
    let id = clients.block_on(async { fixture.open() });
    drop(clients);
    runtime().block_on(async {
        fixture.registry.wait_until_empty().await;
        assert_eq!(fixture.run(id, 0).await, ended(End::NodeStopped));
    });
}
