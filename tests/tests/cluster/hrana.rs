//! libSQL's Hrana protocol against real nodes: streams that move between nodes, transaction
//! isolation, and failover. `cargo xtask drivers` tests the real drivers.

use crate::client::Client;
use crate::cluster::Cluster;
use crate::mode::{mode, test_in_both_modes};
use crate::process::NodeProcess;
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

fn of_sql(sql: &str) -> Value {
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
        json!({"baton": self.baton, "requests": [of_sql(sql)]})
    }

    fn run(&mut self, sql: &str) -> Result<Value, Value> {
        self.turn += 1;
        let node = &self.nodes[self.turn % self.nodes.len()];
        let (status, answer) = send(node, &self.body(sql));
        assert_eq!(status, 200, "{sql}: {answer}");
        self.baton = answer["baton"].clone();
        let result = &answer["results"][0];
        match &result["error"] {
            Value::Null => Ok(result["response"]["result"]["rows"].clone()),
            error => Err(error.clone()),
        }
    }

    fn must(&mut self, sql: &str) -> Value {
        self.run(sql)
            .unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    fn count(&mut self) -> Value {
        self.must("SELECT count(*) FROM ledger")[0][0]["value"].clone()
    }
}

fn a_stream_goes_from_node_to_node() {
    let cluster = Cluster::start(3);
    let mut driver = Driver::new(&cluster);
    driver.must("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    for id in 1..=6 {
        driver.must(&format!("INSERT INTO ledger VALUES ({id}, random())"));
        assert_eq!(driver.count(), id.to_string());
    }
    for begin in ["BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT outer"] {
        driver.must(begin);
        driver.must("DELETE FROM ledger WHERE id = 1");
        driver.must("SAVEPOINT inner");
        driver.must("DELETE FROM ledger");
        assert_eq!(driver.count(), "0");
        driver.must("ROLLBACK TO inner");
        let error = driver.run("INSERT INTO ledger VALUES (2, 0)").unwrap_err();
        assert_eq!(
            error["extended_code"], "SQLITE_CONSTRAINT_PRIMARYKEY",
            "{error}"
        );
        assert_eq!(driver.count(), "5");
        driver.must("ROLLBACK");
        assert_eq!(driver.count(), "6");
    }
    driver.must("BEGIN READONLY");
    assert_eq!(
        driver.run("DELETE FROM ledger").unwrap_err()["code"],
        "SQLITE_READONLY"
    );
    driver.must("COMMIT");
    driver.must("PRAGMA foreign_keys=ON");
    assert_eq!(driver.must("PRAGMA foreign_keys")[0][0]["value"], "1");
    cluster.agree_on_bytes();
}

/// Two transactions increment the value that they have read.
fn no_update_is_lost_between_two_transactions() {
    let cluster = Cluster::start(3);
    let (mut one, mut other) = (Driver::new(&cluster), Driver::new(&cluster));
    one.must("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    one.must("INSERT INTO ledger VALUES (1, 0)");
    one.must("BEGIN");
    other.must("BEGIN");
    for driver in [&mut one, &mut other] {
        assert_eq!(driver.must("SELECT x FROM ledger")[0][0]["value"], "0");
    }
    one.must("UPDATE ledger SET x = x + 1 RETURNING x");
    one.must("COMMIT");
    // The optimistic transaction continues, and the conflict is reported at commit.
    other.must("UPDATE ledger SET x = x + 1 RETURNING x");
    let error = other.run("COMMIT").unwrap_err();
    assert_eq!(
        (&error["code"], &error["sqlite_code"]),
        (&json!("SQLITE_BUSY"), &json!(517))
    );
    other.must("ROLLBACK");
    assert_eq!(other.must("SELECT x FROM ledger")[0][0]["value"], "1");
    if mode() != "page" {
        return;
    }
    // `BEGIN IMMEDIATE` takes the write lock, so the second transaction waits.
    one.must("BEGIN IMMEDIATE");
    assert_eq!(one.must("SELECT x FROM ledger")[0][0]["value"], "1");
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| {
            other.must("BEGIN IMMEDIATE");
            let shown = other.must("SELECT x FROM ledger")[0][0]["value"].clone();
            other.must("COMMIT");
            shown
        });
        one.must("UPDATE ledger SET x = x + 1");
        one.must("COMMIT");
        assert_eq!(waits.join().unwrap(), "2");
    });
}

/// The client loses a response and retries the request on other nodes.
fn a_request_that_is_sent_again_writes_once() {
    let cluster = Cluster::start(3);
    let mut driver = Driver::new(&cluster);
    driver.must("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    let everywhere = |body: &Value, field: &str| -> Vec<Value> {
        let answers = cluster.nodes.iter().map(|node| send(node, body).1);
        let found = answers.map(|answer| answer.pointer(field).cloned());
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
    driver.must("SELECT 1");
    // The log doesn't store returned rows.
    let rows = driver.body("INSERT INTO ledger (x) VALUES (0) RETURNING id");
    let kept = [
        json!(null),
        "REPLY_NOT_KEPT".into(),
        "REPLY_NOT_KEPT".into(),
    ];
    assert_eq!(everywhere(&rows, code), kept);
    driver.must("SELECT 1");
    driver.must("BEGIN IMMEDIATE");
    let body = driver.body("INSERT INTO ledger (x) VALUES (0)");
    let answers: Vec<_> = cluster.nodes.iter().map(|node| send(node, &body)).collect();
    assert!(
        answers.iter().all(|answer| *answer == answers[0]),
        "{answers:?}"
    );
    driver.baton = answers[0].1["baton"].clone();
    driver.must("COMMIT");
    assert_eq!(driver.count(), "3");
}

/// Begins a transaction on the leader and deletes the only row. Returns the driver, the index of
/// the leader, and clients of the other nodes.
fn begun_on_the_leader(cluster: &mut Cluster) -> (Driver, usize, Vec<Client>) {
    let leader = cluster.leader();
    let mut driver = Driver::new(cluster);
    driver.must("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    driver.must("INSERT INTO ledger VALUES (1, 0)");
    let on_it = driver.nodes.remove(leader);
    let others = std::mem::replace(&mut driver.nodes, vec![on_it]);
    driver.must("BEGIN IMMEDIATE");
    driver.must("DELETE FROM ledger");
    (driver, leader, others)
}

/// No statement of the aborted transaction may run in autocommit mode instead.
fn a_transaction_that_lost_its_leader_fails_until_its_client_ends_it() {
    for end in ["ROLLBACK", "COMMIT"] {
        let mut cluster = Cluster::start(3);
        let (mut driver, leader, others) = begun_on_the_leader(&mut cluster);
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
            (_, ended) => panic!("{end}: {ended:?}"),
        }
        driver.must("INSERT INTO ledger VALUES (3, 0)");
        assert_eq!(driver.count(), "2");
    }
}

/// After the leader is killed, only the log records the commit.
fn a_commit_whose_answer_was_lost_with_its_leader_is_known_everywhere() {
    let mut cluster = Cluster::start(3);
    let (driver, leader, others) = begun_on_the_leader(&mut cluster);
    let commit = driver.body("COMMIT");
    let again = |node: &Client| {
        let (status, answer) = send(node, &commit);
        assert_eq!(
            (status, &answer["results"][0]["type"]),
            (200, &json!("ok")),
            "{answer}"
        );
    };
    again(&cluster.nodes[leader]);
    others.iter().for_each(again);
    cluster.nodes[leader].kill();
    others.iter().for_each(again);
    cluster.start_all();
    let mut driver = Driver::new(&cluster);
    assert_eq!(driver.count(), "0");
    cluster.agree_on_bytes();
}

/// Simulates an address that now points to another cluster.
fn a_baton_of_another_cluster_does_nothing_here() {
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    let mut driver = Driver::new(&other);
    driver.must("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    let mut driver = Driver::new(&cluster);
    for id in 1..9 {
        let table = "CREATE TABLE IF NOT EXISTS ledger (id INTEGER PRIMARY KEY, x)";
        driver.must(table);
        driver.must(&format!("INSERT INTO ledger VALUES ({id}, 0)"));
    }
    let nodes = Driver::new(&other).nodes;
    let here = std::mem::replace(&mut driver.nodes, nodes.clone());
    assert_eq!(driver.count(), "0");
    driver.must("INSERT INTO ledger VALUES (1, 0)");
    driver.nodes = here;
    driver.must("BEGIN IMMEDIATE");
    driver.nodes = nodes;
    for sql in ["DELETE FROM ledger", "COMMIT"] {
        let error = driver.run(sql).unwrap_err();
        assert_eq!(error["code"], "TRANSACTION_CLOSED", "{sql}: {error}");
    }
    assert_eq!(driver.count(), "1");
}

test_in_both_modes!(
    a_stream_goes_from_node_to_node,
    no_update_is_lost_between_two_transactions,
    a_request_that_is_sent_again_writes_once,
    a_transaction_that_lost_its_leader_fails_until_its_client_ends_it,
    a_commit_whose_answer_was_lost_with_its_leader_is_known_everywhere,
    a_baton_of_another_cluster_does_nothing_here,
);
