//! libSQL's Hrana protocol against real nodes: streams that move between nodes, transaction
//! isolation, and failover. `cargo xtask drivers` tests the real drivers.

mod drops;

use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_protocol;
use crate::harness::process::NodeProcess;
use serde_json::{Value, json};

/// A driver that sends each request to the next node in turn.
struct Driver {
    nodes: Vec<Client>,
    turn: usize,
    baton: Value,
}

fn send(client: &Client, body: &Value) -> (u16, Value) {
    client.post("/v3/pipeline", body).unwrap()
}

fn execute_request(sql: &str) -> Value {
    json!({"type": "execute", "stmt": {"sql": sql}})
}

impl Driver {
    fn new(cluster: &Cluster) -> Self {
        let client = |node: &NodeProcess| Client::clone(node);
        Self {
            nodes: cluster.nodes.iter().map(client).collect(),
            turn: 0,
            baton: Value::Null,
        }
    }

    /// Builds the next request, which any node accepts.
    fn body(&self, sql: &str) -> Value {
        json!({"baton": self.baton, "requests": [execute_request(sql)]})
    }

    fn run(&mut self, sql: &str) -> Result<Value, Value> {
        Ok(self.request(&execute_request(sql))?["rows"].clone())
    }

    fn request(&mut self, request: &Value) -> Result<Value, Value> {
        self.turn += 1;
        let node = &self.nodes[self.turn % self.nodes.len()];
        let (status, response) = send(node, &json!({"baton": self.baton, "requests": [request]}));
        assert_eq!(status, 200, "{request}: {response}");
        self.baton = response["baton"].clone();
        let result = &response["results"][0];
        match &result["error"] {
            Value::Null => Ok(result["response"]["result"].clone()),
            error => Err(error.clone()),
        }
    }

    fn execute_ok(&mut self, sql: &str) -> Value {
        self.run(sql)
            .unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    fn script(&mut self, sql: &str) {
        let result = self.request(&json!({"type": "sequence", "sql": sql}));
        result.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    fn count(&mut self) -> Value {
        self.execute_ok("SELECT count(*) FROM ledger")[0][0]["value"].clone()
    }
}

fn stream_moves_between_nodes() {
    let cluster = Cluster::start(3);
    let mut driver = Driver::new(&cluster);
    driver.execute_ok("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    for id in 1..=6 {
        driver.execute_ok(&format!("INSERT INTO ledger VALUES ({id}, random())"));
        assert_eq!(driver.count(), id.to_string());
    }
    for begin in ["BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT outer"] {
        driver.execute_ok(begin);
        driver.execute_ok("DELETE FROM ledger WHERE id = 1");
        driver.execute_ok("SAVEPOINT inner");
        driver.execute_ok("DELETE FROM ledger");
        assert_eq!(driver.count(), "0");
        driver.execute_ok("ROLLBACK TO inner");
        let error = driver.run("INSERT INTO ledger VALUES (2, 0)").unwrap_err();
        assert_eq!(
            error["extended_code"], "SQLITE_CONSTRAINT_PRIMARYKEY",
            "{error}"
        );
        assert_eq!(driver.count(), "5");
        driver.execute_ok("ROLLBACK");
        assert_eq!(driver.count(), "6");
    }
    driver.execute_ok("BEGIN READONLY");
    assert_eq!(
        driver.run("DELETE FROM ledger").unwrap_err()["code"],
        "SQLITE_READONLY"
    );
    driver.execute_ok("COMMIT");
    driver.execute_ok("PRAGMA foreign_keys=ON");
    assert_eq!(driver.execute_ok("PRAGMA foreign_keys")[0][0]["value"], "1");
    cluster.assert_same_checksums();
}

/// Two transactions increment the value that they have read.
fn concurrent_updates_are_not_lost() {
    let cluster = Cluster::start(3);
    let (mut one, mut other) = (Driver::new(&cluster), Driver::new(&cluster));
    one.execute_ok("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    one.execute_ok("INSERT INTO ledger VALUES (1, 0)");
    one.execute_ok("BEGIN");
    other.execute_ok("BEGIN");
    for driver in [&mut one, &mut other] {
        assert_eq!(
            driver.execute_ok("SELECT x FROM ledger")[0][0]["value"],
            "0"
        );
    }
    one.execute_ok("UPDATE ledger SET x = x + 1 RETURNING x");
    one.execute_ok("COMMIT");
    // The optimistic transaction continues, and the conflict is reported at commit.
    other.execute_ok("UPDATE ledger SET x = x + 1 RETURNING x");
    let error = other.run("COMMIT").unwrap_err();
    assert_eq!(
        (&error["code"], &error["sqlite_code"]),
        (&json!("SQLITE_BUSY"), &json!(517))
    );
    other.execute_ok("ROLLBACK");
    assert_eq!(other.execute_ok("SELECT x FROM ledger")[0][0]["value"], "1");
    // `BEGIN IMMEDIATE` takes the write lock, so the second transaction waits.
    one.execute_ok("BEGIN IMMEDIATE");
    assert_eq!(one.execute_ok("SELECT x FROM ledger")[0][0]["value"], "1");
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| {
            other.execute_ok("BEGIN IMMEDIATE");
            let shown = other.execute_ok("SELECT x FROM ledger")[0][0]["value"].clone();
            other.execute_ok("COMMIT");
            shown
        });
        one.execute_ok("UPDATE ledger SET x = x + 1");
        one.execute_ok("COMMIT");
        assert_eq!(waits.join().unwrap(), "2");
    });
}

/// The client loses a response and retries the request on other nodes.
fn retried_request_writes_once() {
    let cluster = Cluster::start(3);
    let mut driver = Driver::new(&cluster);
    driver.execute_ok("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    // The pragmas that accompany each write must not keep its reply from being stored.
    driver.execute_ok("PRAGMA busy_timeout = 20000");
    let everywhere = |body: &Value, field: &str| -> Vec<Value> {
        let responses = cluster.nodes.iter().map(|node| send(node, body).1);
        let found = responses.map(|response| response.pointer(field).cloned());
        found.map(Option::unwrap_or_default).collect()
    };
    let (code, id) = (
        "/results/0/error/code",
        "/results/0/response/result/last_insert_rowid",
    );
    let insert = driver.body("INSERT INTO ledger (x) VALUES (random())");
    assert_eq!(everywhere(&insert, id), ["1"; 3]);
    let other = driver.body("INSERT INTO ledger (x) VALUES (0)");
    assert_eq!(everywhere(&other, code), ["BATON_REUSED"; 3]);
    driver.execute_ok("SELECT 1");
    // The log doesn't store returned rows.
    let rows = driver.body("INSERT INTO ledger (x) VALUES (0) RETURNING id");
    let kept = [
        json!(null),
        "REPLY_NOT_KEPT".into(),
        "REPLY_NOT_KEPT".into(),
    ];
    assert_eq!(everywhere(&rows, code), kept);
    driver.execute_ok("SELECT 1");
    driver.execute_ok("BEGIN IMMEDIATE");
    let body = driver.body("INSERT INTO ledger (x) VALUES (0)");
    let responses: Vec<_> = cluster.nodes.iter().map(|node| send(node, &body)).collect();
    assert!(
        responses.iter().all(|response| *response == responses[0]),
        "{responses:?}"
    );
    driver.baton = responses[0].1["baton"].clone();
    driver.execute_ok("COMMIT");
    assert_eq!(driver.count(), "3");
}

/// Begins a transaction on the leader and deletes the only row. Returns the driver, the index of
/// the leader, and clients of the other nodes.
fn begin_on_leader(cluster: &mut Cluster) -> (Driver, usize, Vec<Client>) {
    let leader = cluster.leader();
    let mut driver = Driver::new(cluster);
    driver.execute_ok("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    driver.execute_ok("INSERT INTO ledger VALUES (1, 0)");
    let on_it = driver.nodes.remove(leader);
    let others = std::mem::replace(&mut driver.nodes, vec![on_it]);
    driver.execute_ok("BEGIN IMMEDIATE");
    driver.execute_ok("DELETE FROM ledger");
    (driver, leader, others)
}

/// No statement of the aborted transaction may run in autocommit mode instead.
fn transaction_fails_after_failover_until_the_client_ends_it() {
    for end in ["ROLLBACK", "COMMIT"] {
        let mut cluster = Cluster::start(3);
        let (mut driver, leader, others) = begin_on_leader(&mut cluster);
        cluster.nodes[leader].kill();
        driver.nodes = others;
        for sql in [
            "INSERT INTO ledger VALUES (2, 0)",
            "SELECT 1",
            "SAVEPOINT a",
        ] {
            let error = driver.run(sql).unwrap_err();
            assert_eq!(error["code"], "TRANSACTION_CLOSED", "{sql}: {error}");
        }
        match (end, driver.run(end)) {
            ("ROLLBACK", Ok(_)) => {}
            ("COMMIT", Err(error)) if error["code"] == "TRANSACTION_CLOSED" => {}
            (_, result) => panic!("{end}: {result:?}"),
        }
        driver.execute_ok("INSERT INTO ledger VALUES (3, 0)");
        assert_eq!(driver.count(), "2");
    }
}

/// After the leader is killed, only the log records the commit.
fn retried_commit_succeeds_on_every_node_after_failover() {
    let mut cluster = Cluster::start(3);
    let (driver, leader, others) = begin_on_leader(&mut cluster);
    let commit = driver.body("COMMIT");
    let again = |node: &Client| {
        let (status, response) = send(node, &commit);
        assert_eq!(
            (status, &response["results"][0]["type"]),
            (200, &json!("ok")),
            "{response}"
        );
    };
    again(&cluster.nodes[leader]);
    others.iter().for_each(again);
    cluster.nodes[leader].kill();
    others.iter().for_each(again);
    cluster.start_all();
    let mut driver = Driver::new(&cluster);
    assert_eq!(driver.count(), "0");
    cluster.assert_same_checksums();
}

/// Simulates an address that now points to another cluster.
fn baton_of_another_cluster_has_no_effect() {
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    let mut driver = Driver::new(&other);
    driver.execute_ok("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    let mut driver = Driver::new(&cluster);
    for id in 1..9 {
        let table = "CREATE TABLE IF NOT EXISTS ledger (id INTEGER PRIMARY KEY, x)";
        driver.execute_ok(table);
        driver.execute_ok(&format!("INSERT INTO ledger VALUES ({id}, 0)"));
    }
    let nodes = Driver::new(&other).nodes;
    let here = std::mem::replace(&mut driver.nodes, nodes.clone());
    assert_eq!(driver.count(), "0");
    driver.execute_ok("INSERT INTO ledger VALUES (1, 0)");
    driver.nodes = here;
    driver.execute_ok("BEGIN IMMEDIATE");
    driver.nodes = nodes;
    for sql in ["DELETE FROM ledger", "COMMIT"] {
        let error = driver.run(sql).unwrap_err();
        assert_eq!(error["code"], "TRANSACTION_CLOSED", "{sql}: {error}");
    }
    assert_eq!(driver.count(), "1");
}

fn writers_wait_instead_of_failing_at_commit() {
    let cluster = Cluster::start(3);
    let (mut one, mut other) = (Driver::new(&cluster), Driver::new(&cluster));
    let insert = "INSERT INTO ledger (x) VALUES (0)";
    one.script("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    one.script(&format!("BEGIN; {insert}"));
    // Savepoints, options and writes to TEMP tables don't need the writer.
    other.script("PRAGMA busy_timeout = 1; CREATE TEMP TABLE own (a); INSERT INTO own VALUES (1)");
    other.script("SAVEPOINT a; SELECT * FROM ledger; SAVEPOINT a; COMMIT");
    other.script("PRAGMA recursive_triggers = OFF; PRAGMA journal_mode = WAL");
    for sql in ["DROP TABLE own", "BEGIN"] {
        other.execute_ok(sql);
        let error = other.run(insert).unwrap_err();
        assert_eq!(error["code"], "SQLITE_BUSY", "{error}");
        assert_eq!(error["message"], "SQLite error: database is locked");
    }
    // The transaction is still open.
    other.execute_ok("PRAGMA busy_timeout = 60000");
    std::thread::scope(|scope| {
        scope.spawn(|| other.script(&format!("{insert}; COMMIT")));
        one.script(&format!("{insert}; COMMIT"));
    });
    assert_eq!(one.count(), "3");
}

fn foreign_keys_are_enforced_unless_the_connection_disables_them() {
    let cluster = Cluster::start(1);
    let mut driver = Driver::new(&cluster);
    // A dump may contain a child before its parent.
    driver.script(
        "PRAGMA foreign_keys=OFF; BEGIN TRANSACTION;
         CREATE TABLE ledger (p REFERENCES p ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
         INSERT INTO ledger VALUES (1); CREATE TABLE p (id INTEGER PRIMARY KEY);
         INSERT INTO p VALUES (1); COMMIT;",
    );
    // Prisma's migrations rebuild a table this way.
    let mut driver = Driver::new(&cluster);
    driver.script(
        "PRAGMA user_version=1; PRAGMA defer_foreign_keys=ON; PRAGMA foreign_keys=OFF;
         CREATE TABLE new_p (id INTEGER PRIMARY KEY); INSERT INTO new_p SELECT * FROM p;
         DROP TABLE p; ALTER TABLE new_p RENAME TO p;
         PRAGMA foreign_keys=ON; PRAGMA defer_foreign_keys=OFF;",
    );
    let mut driver = Driver::new(&cluster);
    assert_eq!(driver.count(), "1");
    let orphan = "INSERT INTO ledger VALUES (2)";
    assert_eq!(driver.run(orphan).unwrap_err()["sqlite_code"], 787);
    let ok = |step| json!({"type": "ok", "step": step});
    let steps = json!([
        {"stmt": {"sql": "BEGIN"}},
        {"stmt": {"sql": orphan}, "condition": ok(0)},
        {"stmt": {"sql": "COMMIT"}, "condition": ok(1)},
        {"stmt": {"sql": "ROLLBACK"}, "condition": {"type": "not", "cond": ok(2)}},
    ]);
    let batch = driver.request(&json!({"type": "batch", "batch": {"steps": steps}}));
    let batch = batch.unwrap();
    assert_eq!(batch["step_errors"][1]["sqlite_code"], 787, "{batch}");
    assert_eq!(batch["step_results"][2], Value::Null, "{batch}");
    driver.execute_ok("DELETE FROM p");
    assert_eq!(driver.count(), "0");
}

/// The content must be the same within the transaction that wrote it and in later ones.
fn temp_tables_keep_their_exact_content() {
    let cluster = Cluster::start(3);
    let mut driver = Driver::new(&cluster);
    driver.script(
        "CREATE TABLE ledger (real_table); BEGIN;
         CREATE TEMP TABLE child (p REFERENCES parent, twice AS (p * 2) STORED);
         CREATE TEMP TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT);
         CREATE TEMP TABLE keyed (k PRIMARY KEY, rowid) WITHOUT ROWID;
         CREATE TEMP TABLE ledger (v);
         INSERT INTO parent VALUES (3), (9); DELETE FROM parent WHERE id = 9;
         INSERT INTO child VALUES (3); INSERT INTO keyed VALUES ('k', 1);
         INSERT INTO ledger (rowid, v) VALUES (-5, 0.1 + 0.2), (7, 4.9e-324), (8, -0.0), (20, 1.0),
           (21, -9223372036854775808), (22, 'it''s' || char(0)), (23, CAST(x'ff' AS TEXT)),
           (24, x''), (25, x'00ff'), (26, NULL), (27, '1'), (28, '');
         CREATE TEMP TRIGGER fills AFTER INSERT ON parent BEGIN DELETE FROM keyed; END",
    );
    let content = |driver: &mut Driver| {
        [
            "SELECT rowid, iif(rowid = 23, NULL, v), typeof(v), hex(v) FROM ledger",
            "SELECT * FROM child, parent, keyed",
            "SELECT * FROM temp.sqlite_sequence",
        ]
        .map(|sql| driver.execute_ok(sql).to_string())
    };
    let expected = content(&mut driver);
    driver.execute_ok("COMMIT");
    assert_eq!(content(&mut driver), expected);
    let fill = "INSERT INTO ledger SELECT i FROM \
        (WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 10000) SELECT i FROM n)";
    assert_eq!(driver.run(fill).unwrap_err()["code"], "SQLITE_FULL");
    driver.script("BEGIN; INSERT INTO main.ledger VALUES (1)");
    assert_eq!(driver.run(fill).unwrap_err()["code"], "SQLITE_FULL");
    driver.execute_ok("COMMIT");
    assert_eq!(content(&mut driver), expected);
    driver.execute_ok("BEGIN READONLY");
    assert_eq!(content(&mut driver), expected);
    driver.script("COMMIT; DROP TABLE ledger");
    assert_eq!(driver.count(), "1");
    // The retry writes nothing, and can't know what the trigger did to the TEMP tables.
    let lost = driver.body("INSERT INTO ledger VALUES (2)");
    assert_eq!(send(&driver.nodes[0], &lost).1["results"][0]["type"], "ok");
    let retried = driver.run("INSERT INTO ledger VALUES (2)").unwrap_err();
    assert_eq!(retried["code"], "TRANSACTION_COMMITTED");
    assert_eq!(
        driver.run("SELECT 1").unwrap_err()["code"],
        "STREAM_EXPIRED"
    );
    assert_eq!(Driver::new(&cluster).count(), "2");
    cluster.assert_same_checksums();
}

fn stream_writes_again_after_its_idempotency_keys_have_expired() {
    let flags = ["--key-retention-entries=100", "--key-table-bytes=65536"];
    let mut cluster = Cluster::with_flags(1, &flags);
    cluster.start_all();
    let [mut idle, mut reader, mut retrying, mut busy] = [(); 4].map(|()| Driver::new(&cluster));
    let insert = "INSERT INTO ledger VALUES (1)";
    idle.script("CREATE TABLE ledger (x); CREATE TABLE other (x)");
    reader.execute_ok(insert);
    retrying.execute_ok("SELECT 1");
    send(&retrying.nodes[0], &retrying.body(insert));
    for _ in 0..15 {
        busy.script(&"INSERT INTO other VALUES (1);".repeat(100));
    }
    assert_eq!(retrying.run(insert).unwrap_err()["code"], "SQLITE_BUSY");
    assert_eq!(reader.count(), "2");
    reader.execute_ok(insert);
    assert_eq!(idle.run(insert).unwrap_err()["code"], "SQLITE_BUSY");
    idle.execute_ok(insert);
    assert_eq!(idle.count(), "4");
}

test_protocol!(
    writers_wait_instead_of_failing_at_commit,
    foreign_keys_are_enforced_unless_the_connection_disables_them,
    temp_tables_keep_their_exact_content,
    stream_writes_again_after_its_idempotency_keys_have_expired,
    stream_moves_between_nodes,
    concurrent_updates_are_not_lost,
    retried_request_writes_once,
    transaction_fails_after_failover_until_the_client_ends_it,
    retried_commit_succeeds_on_every_node_after_failover,
    baton_of_another_cluster_has_no_effect,
);
