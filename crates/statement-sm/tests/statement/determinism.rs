//! The same log produces the same bytes, regardless of restarts and snapshot installs.

use super::fixture::*;
use bytes::Bytes;
use sqlrep_core::{Epoch, Step};
use sqlrep_disk::Loss;
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_sql::{Outcome, Parameter, Reply, Request, Rules, Shape, SqlSettings, Statement, Value};

/// A schema and statements that use every feature whose result could depend on the node.
const SCHEMA: [&str; 13] = [
    "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a, b TEXT DEFAULT CURRENT_TIMESTAMP, c BLOB)",
    "CREATE INDEX t_a ON t(a)",
    "CREATE TABLE log(what, at REAL DEFAULT (julianday('now')), luck INTEGER DEFAULT (random()))",
    "CREATE TRIGGER t_insert AFTER INSERT ON t BEGIN
       INSERT INTO log(what) VALUES (new.id || '/' || last_insert_rowid() || '/' || changes()); END",
    "CREATE TRIGGER t_delete AFTER DELETE ON t BEGIN
       INSERT INTO log(what) VALUES (hex(randomblob(8)) || total_changes()); END",
    "CREATE VIEW recent AS SELECT * FROM t WHERE b <= datetime('now')",
    "CREATE VIRTUAL TABLE words USING fts5(body, tokenize = 'porter')",
    "CREATE VIEW hits AS SELECT highlight(words, 0, '[', ']'), bm25(words) FROM words('run')",
    "CREATE VIRTUAL TABLE places USING rtree(id, x0, x1, y0, y1)",
    "CREATE TABLE parent(id INTEGER PRIMARY KEY, name TEXT UNIQUE) STRICT",
    "CREATE TABLE child(id INTEGER PRIMARY KEY, p REFERENCES parent(id) ON DELETE CASCADE)",
    "CREATE TABLE keyed(k TEXT PRIMARY KEY, v) WITHOUT ROWID",
    "CREATE TABLE altered(x, y, z)",
];

const STATEMENTS: [&str; 35] = [
    "INSERT INTO t(a, c) VALUES (random(), randomblob(300))",
    "INSERT INTO t(a, c) VALUES (abs(random() % 100), zeroblob(2000)), (1, randomblob(10))",
    "INSERT INTO t(a) SELECT a + 1 FROM t ORDER BY random() LIMIT 3",
    "UPDATE t SET a = random() % 7, b = strftime('%Y-%m-%d %H:%M:%f', 'now') WHERE id % 5 = abs(random() % 5)",
    "DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY random() LIMIT 2)",
    "INSERT INTO words(body) VALUES ('the quick brown fox ' || hex(randomblob(20)))",
    "INSERT INTO words(body) SELECT 'running runner ran ' || id || ' ' || hex(c) FROM t WHERE c IS NOT NULL LIMIT 4",
    "DELETE FROM words WHERE rowid IN (SELECT rowid FROM words ORDER BY rowid LIMIT 1)",
    "UPDATE words SET body = body || ' changed' WHERE rowid % 3 = 0",
    "INSERT INTO words(words) VALUES ('optimize')",
    "INSERT INTO words(words, rank) VALUES ('merge', 4)",
    "INSERT INTO places SELECT 1 + ifnull(max(id), 0), 1, 2, 3, 4 FROM places",
    "INSERT OR REPLACE INTO places VALUES (abs(random() % 50), 10, 20, abs(random() % 9), 10)",
    "DELETE FROM places WHERE id % 7 = 3",
    "INSERT INTO parent(name) VALUES (hex(randomblob(4)))",
    "INSERT INTO child(p) SELECT id FROM parent ORDER BY random() LIMIT 2",
    "DELETE FROM parent WHERE id = (SELECT min(id) FROM parent)",
    "INSERT INTO parent(id, name) VALUES (1, 'one'), (1, 'one again')",
    "INSERT INTO keyed VALUES (hex(randomblob(2)), datetime('now')) ON CONFLICT DO UPDATE SET v = v || excluded.v",
    "INSERT INTO keyed SELECT what, at FROM log WHERE true ORDER BY luck LIMIT 3 ON CONFLICT DO NOTHING",
    "INSERT INTO log(what) SELECT count(*) || avg(a) || group_concat(b) FROM recent",
    "ALTER TABLE altered ADD COLUMN more DEFAULT 'd'",
    "ALTER TABLE altered RENAME COLUMN more TO less",
    "ALTER TABLE altered DROP COLUMN less",
    "INSERT INTO altered(x, y, z) VALUES (random(), 2.5, 'z')",
    "CREATE TABLE IF NOT EXISTS late AS SELECT id, a FROM t",
    "DROP TABLE IF EXISTS late",
    "INSERT INTO altered(x, y) SELECT * FROM hits LIMIT 2",
    "ALTER TABLE t ALTER COLUMN a TO a TEXT DEFAULT 1",
    "ALTER TABLE t ALTER COLUMN a TO a INTEGER",
    "PRAGMA optimize",
    "ANALYZE",
    "REINDEX",
    "VACUUM",
    "INSERT INTO nowhere VALUES (1)",
];

/// Generates a random request.
fn request(random: &SimulatedEntropy) -> Request {
    let pick =
        |limit: usize| usize::try_from(random.next() % u64::try_from(limit).unwrap()).unwrap();
    let one = || Statement::text(STATEMENTS[pick(STATEMENTS.len())]);
    match pick(6) {
        0 => Request {
            statements: (0..pick(4)).map(|_| one()).chain([one()]).collect(),
            transaction: true,
            ..Request::default()
        },
        1 => Request {
            statements: (0..pick(4)).map(|_| one()).chain([one()]).collect(),
            ..Request::default()
        },
        2 => Request {
            statements: vec![Statement {
                sql: "INSERT INTO t(a, c) VALUES (?, :c) RETURNING id, a, b, random()".to_owned(),
                parameters: vec![
                    Parameter::Positional(Value::Real(0.1)),
                    Parameter::Named("c".to_owned(), Value::Blob(vec![7; pick(5000)])),
                ],
            }],
            shape: Shape::Request,
            ..Request::default()
        },
        _ => Request {
            statements: vec![one()],
            ..Request::default()
        },
    }
}

/// A log that a leader produced, with the replies and checksums that other nodes must reproduce.
struct Log {
    bodies: Vec<Bytes>,
    replies: Vec<Vec<Reply>>,
    checksums: Vec<u64>,
}

fn index(position: usize) -> u64 {
    u64::try_from(position).unwrap() + 1
}

impl Log {
    fn generate(
        fixture: &Fixture,
        schema: &[&str],
        entries: usize,
        random: &SimulatedEntropy,
    ) -> Self {
        let mut log = Self {
            bodies: Vec::new(),
            replies: Vec::new(),
            checksums: Vec::new(),
        };
        let mut epoch = begin(&fixture.machine);
        let mut requests = Vec::from_iter(schema.iter().copied().map(Request::execute));
        for _ in 0..entries {
            let body = seal(&mut epoch, &requests);
            let replies = fixture.apply(index(log.bodies.len()), &body);
            log.bodies.push(body);
            log.replies
                .push(replies.into_iter().map(without_timing).collect());
            log.checksums.push(fixture.checksum());
            requests = (0..=random.next() % 6).map(|_| request(random)).collect();
            if random.next().is_multiple_of(40) {
                epoch = begin(&fixture.machine);
            }
        }
        log.replies[0].iter().for_each(assert_no_errors);
        log
    }

    /// Applies the next entry and compares the results. Returns false at the end of the log.
    fn step(&self, fixture: &Fixture) -> bool {
        let position = usize::try_from(fixture.next()).unwrap() - 1;
        let Some(body) = self.bodies.get(position) else {
            return false;
        };
        let replies: Vec<_> = fixture
            .apply(index(position), body)
            .into_iter()
            .map(without_timing)
            .collect();
        assert_eq!(
            replies,
            self.replies[position],
            "replies of entry {}",
            index(position)
        );
        assert_eq!(
            fixture.checksum(),
            self.checksums[position],
            "pages after entry {}",
            index(position)
        );
        true
    }
}

/// Applies a log on a node that restarts and installs snapshots at random, and checks that its
/// replies and pages match the leader's. Returns the replies.
fn run_with_restarts(seed: u64, schema: &[&str], steps_max: u64) -> Vec<Reply> {
    let random = SimulatedEntropy::new(seed);
    let fixture = |salt| {
        let settings = SqlSettings {
            steps_max,
            ..SqlSettings::default()
        };
        Fixture::with(salt + seed, settings)
    };
    let leader = fixture(100);
    let log = Log::generate(&leader, schema, 150, &random);
    let (mut restarts, mut installs) = (0, 0);
    let mut node = fixture(200);
    while log.step(&node) {
        match random.next() % 30 {
            0 => {
                node = node.crashed(Loss::Random { seed });
                restarts += 1;
            }
            1..=3 => drop(node.checkpoint()),
            4 if node.durable().is_some() => {
                let fresh = fixture(300);
                fresh.install(&node);
                node = fresh;
                installs += 1;
            }
            _ => {}
        }
    }
    assert!(
        restarts > 2 && installs > 2,
        "{restarts} restarts, {installs} installs"
    );
    assert_eq!(node.pages(), leader.pages());
    assert_eq!(node.machine.checksum_mismatches(), 0);
    assert_eq!(
        node.value("PRAGMA integrity_check"),
        Value::Text("ok".to_owned())
    );
    log.replies.concat()
}

/// Rules 33, 34 and 38: nodes that replay from a checkpoint or continue from a snapshot produce the
/// same replies and pages after every entry. This covers FTS5, R-Tree, AUTOINCREMENT, triggers,
/// VACUUM, ALTER and random numbers.
#[test]
fn restarts_and_installs_do_not_affect_the_bytes() {
    (1..=2).for_each(|seed| {
        drop(run_with_restarts(
            seed,
            &SCHEMA,
            SqlSettings::default().steps_max,
        ))
    });
}

/// Rule 44: without virtual tables, requests share transactions, and fall back to separate ones
/// after errors and budget overruns.
#[test]
fn restarts_and_installs_do_not_affect_shared_transactions() {
    let schema = Vec::from_iter(SCHEMA.into_iter().filter(|sql| !sql.contains("VIRTUAL")));
    run_with_restarts(1, &schema, SqlSettings::default().steps_max);
    run_with_restarts(3, &schema, 2_000);
}

/// Rule 37: the same statements exceed the budget on a long-running node and on one that has just
/// replayed the log or installed a snapshot, with full-text search, R-Trees and triggers.
#[test]
fn restarts_and_installs_do_not_affect_the_budget() {
    for seed in 3..=4 {
        let replies = run_with_restarts(seed, &SCHEMA, 2_000);
        let outcomes = replies.iter().flat_map(|reply| &reply.outcomes);
        let spent = |outcome: &&Outcome| matches!(outcome, Outcome::Failed(error) if error.message.contains("steps"));
        let spent = outcomes.clone().filter(spent).count();
        assert!(spent > 20 && spent < outcomes.count() / 2, "{spent}");
    }
}

/// Generates a request whose result does not depend on the time, the seed or the connection's
/// history.
fn plain(random: &SimulatedEntropy) -> Request {
    let n = random.next() % 1000;
    let sql = match n % 8 {
        0 => format!("DELETE FROM t WHERE a % 10 = {}", n % 10),
        1 => format!("UPDATE t SET b = b || {n} WHERE a % 7 = {}", n % 7),
        2 => "VACUUM".to_owned(),
        3 => format!("CREATE TABLE IF NOT EXISTS u{}(x)", n % 5),
        4 => format!("DROP TABLE IF EXISTS u{}", n % 5),
        5 => "INSERT INTO nowhere VALUES (1)".to_owned(),
        _ => format!("INSERT INTO t(a, b) VALUES ({n}, zeroblob({}))", n * 5),
    };
    Request {
        transaction: n.is_multiple_of(3),
        ..Request::execute(sql)
    }
}

/// Applies a fixed sequence of requests under `rules`, in entries of the given sizes. Returns the
/// node and the replies.
fn apply_in_batches(rules: Rules, sizes: &dyn Fn() -> usize) -> (Fixture, Vec<Reply>) {
    let random = SimulatedEntropy::new(5);
    let mut requests = vec![Request::execute(
        "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a, b)",
    )];
    requests.extend((0..300).map(|_| plain(&random)));
    let (fixture, mut replies) = (Fixture::new(6), Vec::new());
    fixture.machine.set_rules_provider(move || rules);
    let mut epoch = begin(&fixture.machine);
    let mut left = &requests[..];
    while !left.is_empty() {
        let (now, later) = left.split_at(sizes().min(left.len()));
        let applied = fixture.apply(fixture.next(), &seal(&mut epoch, now));
        replies.extend(applied.into_iter().map(without_timing));
        left = later;
    }
    (fixture, replies)
}

fn random_sizes() -> impl Fn() -> usize {
    let sizes = SimulatedEntropy::new(7);
    move || 1 + usize::try_from(sizes.next() % 9).unwrap()
}

/// Without shared transactions, the batching of requests into entries does not affect the bytes.
#[test]
fn batching_does_not_affect_the_bytes() {
    let pages = |sizes: &dyn Fn() -> usize| apply_in_batches(Rules::V3, sizes).0.pages();
    let alone = pages(&|| 1);
    assert!(alone.len() > 20);
    assert!(pages(&|| 1000) == alone, "all in one entry");
    assert!(pages(&random_sizes()) == alone, "random batch sizes");
}

/// Rule 44: with shared transactions, the batching affects the bytes, but not the replies or rows.
/// All nodes have the same entries.
#[test]
fn batching_changes_no_reply_and_no_row() {
    let rows = "SELECT group_concat(id || ' ' || a || ' ' || hex(b)) FROM t";
    let (alone, its_replies) = apply_in_batches(Rules::V3, &|| 1);
    for sizes in [&random_sizes() as &dyn Fn() -> usize, &|| 1000] {
        let (fixture, replies) = apply_in_batches(Rules::V4, sizes);
        assert_eq!(replies, its_replies);
        assert_eq!(fixture.value(rows), alone.value(rows));
        assert!(
            fixture.pages() != alone.pages(),
            "some transactions were shared"
        );
    }
}

/// Identical requests in one body get different random numbers but the same time.
#[test]
fn requests_of_an_entry_have_different_seeds_and_the_same_time() {
    let fixture = Fixture::new(8);
    assert_no_errors(&fixture.write("CREATE TABLE t(luck, at)"));
    let mut epoch = begin(&fixture.machine);
    let insert = Request::execute("INSERT INTO t VALUES (random(), strftime('%f', 'now'))");
    for _ in 0..50 {
        assert!(matches!(epoch.run(insert.clone()), Step::Encoded));
    }
    fixture.apply(2, &epoch.seal().unwrap().body);
    assert_eq!(
        fixture.value("SELECT count(DISTINCT luck) FROM t"),
        Value::Integer(50)
    );
    assert_eq!(
        fixture.value("SELECT count(DISTINCT at) FROM t"),
        Value::Integer(1)
    );
}
