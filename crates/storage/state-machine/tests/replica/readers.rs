//! Tests of single readers and the reader pool, with concurrent writes, failures and snapshot
//! installs.

use super::fixture::*;
use sqlrep_disk::{Fault, Operation};
use sqlrep_env::{Clock, DatabaseId, Entropy, Env, Executor, Moment, UnixMillis, Wake, Worker};
use sqlrep_sql::{Outcome, Parameter, ReadLimits, Reply, Request, SqlSettings, Value};
use sqlrep_state_machine::{
    CheckpointPolicy, QueryJob, ReadOnlyJob, ReaderOptions, Readers, Replica, ReplicaError,
};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Barrier, Mutex};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(30);

fn first(reply: Reply) -> Value {
    match &reply.outcomes[..] {
        [Outcome::Rows(rows)] => rows.values[0][0].clone(),
        other => panic!("{other:?}"),
    }
}

fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

type Results<T> = Receiver<Result<T, ReplicaError>>;

/// Returns a query job and the channel that receives its result.
fn job(sql: &str) -> (QueryJob, Results<Reply>) {
    let (sender, receiver) = channel();
    let job = QueryJob {
        request: Request::query(sql),
        limits: ReadLimits::default(),
        done: Box::new(move |result| sender.send(result).unwrap()),
    };
    (job, receiver)
}

fn query(readers: &Readers, sql: &str) -> Result<Value, ReplicaError> {
    let (job, results) = job(sql);
    let _ticket = readers.query(job).unwrap();
    results.recv_timeout(LONG).unwrap().map(first)
}

fn pool(replica: &Replica, readers: usize) -> Readers {
    let options = ReaderOptions {
        readers,
        ..ReaderOptions::default()
    };
    Readers::start(replica, &SqlSettings::default(), options).unwrap()
}

/// An inline query returns the same results as a query on a worker.
#[test]
fn query_that_was_short_on_a_worker_runs_inline() {
    let mut node = Node::filled(1);
    let readers = pool(&node.replica, 1);
    let count = |sql: &str| readers.run_inline(&Request::query(sql), &ReadLimits::default());
    let short = "SELECT count(*) FROM t";
    assert!(
        count(short).is_none(),
        "the query is not yet known to be short"
    );
    until_known(&readers, short);
    for index in 2..20 {
        let before = first(count(short).unwrap().unwrap());
        node.run("INSERT INTO t(b) VALUES ('first')");
        assert_eq!(first(count(short).unwrap().unwrap()), before);
        node.finish(index, false);
        assert_ne!(first(count(short).unwrap().unwrap()), before);
    }
    let long = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < ?) SELECT max(x) FROM n";
    let to = |last: i64| {
        let mut request = Request::query(long);
        let last = Parameter::Positional(Value::Integer(last));
        request.statements[0].parameters = vec![last];
        request
    };
    // A short run with a small parameter marks the SQL text as short.
    let (mut query_job, results) = job(long);
    query_job.request = to(1);
    let _ticket = readers.query(query_job).unwrap();
    assert_eq!(
        first(results.recv_timeout(LONG).unwrap().unwrap()),
        Value::Integer(1)
    );
    let none = readers.run_inline(&to(10_000_000), &ReadLimits::default());
    assert!(none.is_none(), "the long inline run must be interrupted");
    assert!(readers.run_inline(&to(1), &ReadLimits::default()).is_none());
}

/// Blocks the first query that calls `randomblob()` after `block` is set, in the middle of a step.
struct BlockingEntropy {
    block: AtomicBool,
    barrier: Barrier,
}

impl Entropy for BlockingEntropy {
    fn next(&self) -> u64 {
        if self.block.swap(false, Ordering::SeqCst) {
            self.barrier.wait();
            self.barrier.wait();
        }
        4
    }
}

#[test]
fn inline_queries_occupy_no_more_threads_than_allowed() {
    let entropy = Arc::new(BlockingEntropy {
        block: AtomicBool::new(false),
        barrier: Barrier::new(2),
    });
    let env = Env {
        entropy: entropy.clone(),
        ..Env::inline(1)
    };
    let node = Node::on_env(1, env);
    let readers = pool(&node.replica, 4);
    let sql = "SELECT length(randomblob(1000))";
    until_known(&readers, sql);
    let runs_inline = |concurrency_max| {
        let (request, limits) = (Request::query(sql), ReadLimits::default());
        let result = readers.run_inline_limited(&request, &limits, concurrency_max);
        result.is_some()
    };
    entropy.block.store(true, Ordering::SeqCst);
    std::thread::scope(|scope| {
        scope.spawn(|| runs_inline(1));
        entropy.barrier.wait();
        let results = [runs_inline(1), runs_inline(2)];
        entropy.barrier.wait();
        assert_eq!(results, [false, true]);
    });
}

/// Repeats `sql` until it runs inline. The first run is slow because it opens the connection.
fn until_known(readers: &Readers, sql: &str) {
    let known = |_: &u32| {
        query(readers, sql).unwrap();
        let again = readers.run_inline(&Request::query(sql), &ReadLimits::default());
        again.is_some()
    };
    assert!((0..1000).any(|time| known(&time)));
}

/// Rule 4: readers see only applied states, and always the newest.
#[test]
fn readers_see_the_newest_entry_end() {
    let mut node = Node::filled(1);
    let readers = pool(&node.replica, 2);
    let mut reader = node.replica.reader(&SqlSettings::default());
    for index in 2..20 {
        let count = Value::Integer(98 + i64::try_from(index).unwrap());
        let sql = "SELECT count(*) FROM t";
        assert_eq!(query(&readers, sql).unwrap(), count);
        let alone = reader
            .run(&Request::query(sql), &ReadLimits::default())
            .unwrap();
        assert_eq!(first(alone), count);
        node.run("INSERT INTO t(b) VALUES ('first')");
        assert_eq!(
            query(&readers, sql).unwrap(),
            count,
            "an unfinished entry must be invisible"
        );
        node.finish(index, index % 3 == 0);
        node.checkpoint();
    }
}

#[test]
fn pool_detects_read_only_requests() {
    let node = Node::filled(2);
    let readers = pool(&node.replica, 1);
    for (sql, expected) in [
        ("SELECT * FROM t", true),
        ("DELETE FROM t", false),
        ("INSERT INTO t(b) VALUES (1) RETURNING a", false),
    ] {
        let (sender, receiver) = channel();
        let job = ReadOnlyJob {
            request: Request::execute(sql),
            done: Box::new(move |result| sender.send(result).unwrap()),
        };
        let _ticket = readers.is_read_only(job).unwrap();
        assert_eq!(
            receiver.recv_timeout(LONG).unwrap().unwrap(),
            expected,
            "{sql}"
        );
    }
}

/// The two databases have different pages but the same change counter, which is all that SQLite
/// uses to validate its cache.
#[test]
fn a_reader_does_not_keep_pages_of_the_old_generation() {
    let fill = |seed, word: &str| {
        let mut node = Node::new(seed);
        node.entry(1, "CREATE TABLE t(a INTEGER PRIMARY KEY, b)", true);
        node.entry(2, &format!("INSERT INTO t VALUES (1, '{word}')"), true);
        node.close_writer();
        node
    };
    let (right, wrong) = (fill(3, "right"), fill(4, "wrong"));
    let readers = pool(&wrong.replica, 2);
    let mut reader = wrong.replica.reader(&SqlSettings::default());
    let sql = "SELECT b FROM t";
    let mut alone = || {
        first(
            reader
                .run(&Request::query(sql), &ReadLimits::default())
                .unwrap(),
        )
    };
    for _ in 0..4 {
        assert_eq!(
            (query(&readers, sql).unwrap(), alone()),
            (text("wrong"), text("wrong"))
        );
    }
    transfer(&right, &wrong).unwrap();
    for _ in 0..4 {
        assert_eq!(
            (query(&readers, sql).unwrap(), alone()),
            (text("right"), text("right"))
        );
    }
}

/// Rule 3: readers that run during an install see the complete old or new state, and never the old
/// state afterwards.
#[test]
fn readers_see_a_consistent_state_during_installs() {
    let fill = |seed, word: &str| {
        let mut node = Node::on_env(seed, Env::real());
        let rows = format!(
            "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
             INSERT INTO t SELECT i, '{word}' || hex(zeroblob(100)) FROM n"
        );
        node.entry(
            1,
            &format!("CREATE TABLE t(a INTEGER PRIMARY KEY, b); {rows}"),
            true,
        );
        node.close_writer();
        node
    };
    let (from, to) = (fill(5, "new"), fill(6, "old"));
    let readers = pool(&to.replica, 2);
    let (installed, reads) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut after = 0;
                while after < 20 {
                    let before = installed.load(Ordering::Acquire);
                    let sql = "SELECT group_concat(DISTINCT substr(b, 1, 3)) || count(*) FROM t";
                    let seen = query(&readers, sql).unwrap();
                    reads.fetch_add(1, Ordering::Relaxed);
                    match before {
                        true => assert_eq!(seen, text("new200")),
                        false => {
                            assert!(seen == text("new200") || seen == text("old200"), "{seen:?}")
                        }
                    }
                    after += u64::from(before);
                }
            });
        }
        while reads.load(Ordering::Relaxed) < 20 {
            std::thread::yield_now();
        }
        transfer(&from, &to).unwrap();
        installed.store(true, Ordering::Release);
    });
}

/// Rule 36: a local failure fails the read instead of becoming a SQL error, and the next read uses
/// a new connection.
#[test]
fn disk_error_fails_one_read_and_the_next_read_succeeds() {
    let node = Node::filled(7);
    node.checkpoint();
    let readers = pool(&node.replica, 1);
    for nth in 1..10 {
        node.disk.inject(Fault::io(nth).only(Operation::Read));
        let failed = query(&readers, "SELECT sum(length(b)) FROM t");
        node.disk.heal();
        if let Err(error) = &failed {
            assert!(matches!(error, ReplicaError::Sql(_)), "{error}");
        }
        assert!(
            failed.is_err() || nth > 1,
            "the first disk read of a new connection must fail"
        );
        assert_eq!(
            query(&readers, "SELECT count(*) FROM t").unwrap(),
            Value::Integer(100)
        );
    }
}

/// An executor whose workers never run, so that queues fill up.
struct StalledExecutor;

impl Wake for StalledExecutor {
    fn wake(&self) {}
}

impl Executor for StalledExecutor {
    fn start(&self, _name: &'static str, _worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        Arc::new(Self)
    }
}

fn stalled_pool(queue_max: usize) -> Readers {
    let disk = sqlrep_disk::SimulatedDisk::new(8);
    let env = Env {
        executor: Arc::new(StalledExecutor),
        ..Env::inline(8)
    };
    let store = open_store(&disk, PAGE_BYTES).unwrap();
    let replica = Replica::new(store, env, CheckpointPolicy::default());
    let options = ReaderOptions {
        readers: 2,
        queue_max,
    };
    Readers::start(&replica, &SqlSettings::default(), options).unwrap()
}

#[test]
fn burst_of_jobs_wakes_one_worker() {
    let readers = stalled_pool(3);
    let waiting: Vec<_> = (0..3)
        .map(|_| readers.query(job("SELECT 1").0).unwrap())
        .collect();
    assert_eq!((readers.queued(), readers.busy()), (3, 1));
    drop(waiting);
}

#[test]
fn worker_wakes_another_if_jobs_remain() {
    const JOBS: usize = 4;
    let node = Node::on_env(9, Env::real());
    let readers = pool(&node.replica, JOBS);
    for _ in 0..20 {
        let (meet, (sender, met)) = (Arc::new(Barrier::new(JOBS)), channel());
        let tickets: Vec<_> = (0..JOBS)
            .map(|_| {
                let (meet, sender) = (meet.clone(), sender.clone());
                let done = Box::new(move |_| {
                    meet.wait();
                    sender.send(()).unwrap();
                });
                let (request, limits) = (Request::query("SELECT 1"), ReadLimits::default());
                let job = QueryJob {
                    request,
                    limits,
                    done,
                };
                readers.query(job).unwrap()
            })
            .collect();
        for _ in 0..JOBS {
            met.recv_timeout(LONG).expect("each job has a worker");
        }
        drop(tickets);
    }
}

#[test]
fn full_queue_returns_the_job_immediately() {
    let readers = stalled_pool(3);
    let waiting: Vec<_> = (0..3)
        .map(|n| {
            let (job, results) = job(&format!("SELECT {n}"));
            (readers.query(job).unwrap(), results)
        })
        .collect();
    let (job, results) = job("SELECT 'back'");
    let back = readers.query(job).unwrap_err();
    assert_eq!(back.to_string(), "too many reads are waiting");
    assert_eq!(back.0.request, Request::query("SELECT 'back'"));
    drop(back);
    assert!(
        results.recv().is_err(),
        "a rejected job must not be completed"
    );
    assert_eq!(readers.queued(), 3);
    // Dropping the pool fails every queued job.
    drop(readers);
    for (_ticket, results) in waiting {
        assert!(matches!(results.recv().unwrap(), Err(ReplicaError::Closed)));
    }
}

#[test]
fn canceled_job_leaves_the_queue() {
    let readers = stalled_pool(2);
    let (first, gone) = job("SELECT 1");
    let (second, waits) = job("SELECT 2");
    let first = readers.query(first).unwrap();
    let _second = readers.query(second).unwrap();
    assert!(readers.query(job("SELECT 3").0).is_err());
    drop(first);
    assert!(gone.recv().is_err(), "a canceled job must not be completed");
    assert_eq!(readers.queued(), 1);
    let _third = readers.query(job("SELECT 3").0).unwrap();
    assert!(waits.try_recv().is_err(), "the other job must stay queued");
}

/// An endless query occupies the only reader. Once it is canceled, the next query runs.
#[test]
fn canceled_query_releases_its_reader() {
    let node = Node::on_env(11, Env::real());
    let readers = pool(&node.replica, 1);
    let endless =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
    let (long, ended) = job(endless);
    let ticket = readers.query(long).unwrap();
    let (next, results) = job("SELECT 1");
    let _next = readers.query(next).unwrap();
    assert_eq!(readers.busy(), 1);
    assert!(
        results.try_recv().is_err(),
        "the second query must wait for the reader"
    );
    drop(ticket);
    assert_eq!(
        first(results.recv_timeout(LONG).unwrap().unwrap()),
        Value::Integer(1)
    );
    drop(ended);
}

#[test]
fn close_reports_when_all_connections_are_closed() {
    let node = Node::filled(9);
    let before = Arc::strong_count(node.store());
    let readers = pool(&node.replica, 3);
    assert_eq!(query(&readers, "SELECT 1").unwrap(), Value::Integer(1));
    let (sender, closed) = channel();
    readers.close(move || sender.send(()).unwrap());
    closed.recv_timeout(LONG).unwrap();
    assert_eq!(
        Arc::strong_count(node.store()),
        before,
        "all reader connections must be closed"
    );
}

/// While one reader is busy, the others serve queries. Closing the pool interrupts the busy reader.
#[test]
fn long_query_blocks_no_others_and_is_interrupted_on_close() {
    let node = Node::on_env(10, Env::real());
    let readers = pool(&node.replica, 2);
    let endless =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
    let (long, ended) = job(endless);
    let _ticket = readers.query(long).unwrap();
    for n in 0..10 {
        assert_eq!(
            query(&readers, &format!("SELECT {n}")).unwrap(),
            Value::Integer(n)
        );
    }
    assert!(
        ended.try_recv().is_err(),
        "the long query must still be running"
    );
    let (sender, closed) = channel();
    let sender = Mutex::new(sender);
    readers.close(move || sender.lock().unwrap().send(()).unwrap());
    drop(ended.recv_timeout(LONG).unwrap());
    closed.recv_timeout(LONG).unwrap();
}

/// Holds the next caller between two waits of a barrier.
struct PausingClock {
    inner: Arc<dyn Clock>,
    pause: Mutex<Option<Arc<Barrier>>>,
}

impl Clock for PausingClock {
    fn now(&self) -> Moment {
        let pause = self.pause.lock().unwrap().take();
        if let Some(barrier) = pause {
            barrier.wait();
            barrier.wait();
        }
        self.inner.now()
    }

    fn wall(&self) -> UnixMillis {
        self.inner.wall()
    }
}

/// SQLite forgets an interrupt that arrives while no statement is running.
#[test]
fn closing_interrupts_a_query_that_has_left_the_queue_but_not_started() {
    let (mut env, barrier) = (Env::real(), Arc::new(Barrier::new(2)));
    let (inner, pause) = (env.clock.clone(), Mutex::default());
    let clock = Arc::new(PausingClock { inner, pause });
    env.clock = clock.clone();
    let node = Node::on_env(10, env);
    let readers = pool(&node.replica, 1);
    let endless =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
    let (long, ended) = job(endless);
    *clock.pause.lock().unwrap() = Some(barrier.clone());
    let _ticket = readers.query(long).unwrap();
    barrier.wait();
    readers.close(|| {});
    barrier.wait();
    drop(ended.recv_timeout(LONG).unwrap());
}

fn named(node: &Node, readers: &Readers, id: u64) -> Readers {
    let replica = node
        .replica
        .for_named(node.store().database(DatabaseId(id)).unwrap());
    readers.for_named(Arc::new(replica), SqlSettings::default())
}

#[test]
fn endless_queries_of_one_database_leave_a_reader_for_another() {
    let node = Node::on_env(12, Env::real());
    let default = pool(&node.replica, 2);
    let [one, two] = [1, 2].map(|id| named(&node, &default, id));
    let endless = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n";
    for (noisy, quiet) in [(&one, &two), (&one, &default), (&default, &one)] {
        let submit = || {
            let done = Box::new(drop);
            noisy
                .query(QueryJob {
                    done,
                    ..job(endless).0
                })
                .ok()
        };
        let tickets = Vec::from_iter(std::iter::from_fn(submit));
        assert!(tickets.len() >= ReaderOptions::default().queue_max);
        assert_eq!(query(quiet, "SELECT 1").unwrap(), Value::Integer(1));
    }
}

#[test]
fn idle_connections_of_all_databases_share_a_limit_and_close_with_their_handle() {
    let mut node = Node::new(13);
    let replica = Replica::new(
        node.store().clone(),
        node.env.clone(),
        CheckpointPolicy::default(),
    );
    node.replica = Arc::new(replica.with_sql_memory(8 << 20));
    let readers = pool(&node.replica, 1);
    let store = node.store().database(DatabaseId(1)).unwrap();
    let named_databases = Vec::from_iter((1..20).map(|id| named(&node, &readers, id)));
    // The connection caches the statement, and refers to its store.
    let large = format!("SELECT length('{}')", "x".repeat(200_000));
    let read = |named: &Readers| query(named, &large).map(drop).unwrap();
    let closed = Arc::strong_count(&store);
    named_databases[..2].iter().for_each(read);
    assert!(Arc::strong_count(&store) > closed);
    named_databases[2..].iter().for_each(read);
    assert_eq!(Arc::strong_count(&store), closed);
    read(&named_databases[0]);
    drop(named_databases);
    assert_eq!(Arc::strong_count(&store), 1);
}
