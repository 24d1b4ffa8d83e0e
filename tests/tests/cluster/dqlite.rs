//! The dqlite protocol against real nodes: leader discovery and transaction isolation.
//! `cargo xtask dqlite` runs third-party dqlite clients.

use crate::cluster::Cluster;
use crate::mode::{mode, test_in_both_modes};
use crate::process::free_addresses;
use crate::waiting::{LIMIT, until};
use std::io::{Read, Write};
use std::net::TcpStream;

const LEADER: u8 = 0;
const OPEN: u8 = 3;
const EXEC_SQL: u8 = 8;
const QUERY_SQL: u8 = 9;
const TRANSFER: u8 = 17;

/// Encodes a string: NUL-terminated, and padded with zeros to a whole word.
fn text(text: &str) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    bytes.resize((text.len() + 1).next_multiple_of(8), 0);
    bytes
}

/// The start of a response: its type, a number, and a string if it has one.
type Told = (u8, u64, String);

/// Encodes a request.
fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let words = u32::try_from(body.len() / 8).unwrap().to_le_bytes();
    [&words[..], &[kind, 0, 0, 0], body].concat()
}

/// Encodes a request that executes `sql`.
pub(crate) fn exec(sql: &str) -> Vec<u8> {
    message(EXEC_SQL, &[vec![0; 8], text(sql)].concat())
}

pub(crate) struct Client(pub(crate) TcpStream);

impl Client {
    fn new(address: &str) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream.write_all(&1_u64.to_le_bytes()).unwrap();
        Self(stream)
    }

    pub(crate) fn open(address: &str) -> Self {
        let mut client = Self::new(address);
        let opened = client.ask(OPEN, &[text("app"), text(""), text("")].concat());
        assert_eq!(opened[0], 4, "{opened:?}");
        client
    }

    /// Sends a request, and returns the type byte of the response followed by its body.
    fn ask(&mut self, kind: u8, body: &[u8]) -> Vec<u8> {
        self.0.write_all(&message(kind, body)).unwrap();
        let mut head = [0; 8];
        self.0.read_exact(&mut head).unwrap();
        let words = u32::from_le_bytes(head[..4].try_into().unwrap());
        let mut answer = vec![head[4]; words as usize * 8 + 1];
        self.0.read_exact(&mut answer[1..]).unwrap();
        answer
    }

    fn told(&mut self, kind: u8, body: &[u8]) -> Told {
        let answer = self.ask(kind, body);
        let number = u64::from_le_bytes(answer[1..9].try_into().unwrap());
        let text = answer[9..].split(|byte| *byte == 0).next().unwrap();
        (
            answer[0],
            number,
            String::from_utf8_lossy(text).into_owned(),
        )
    }

    fn exec(&mut self, sql: &str) -> Told {
        self.told(EXEC_SQL, &[vec![0; 8], text(sql)].concat())
    }

    pub(crate) fn must(&mut self, sql: &str) {
        let told = self.exec(sql);
        assert_eq!(told.0, 6, "{sql}: {told:?}");
    }

    /// Runs a query that returns a single integer.
    fn number(&mut self, sql: &str) -> i64 {
        let rows = self.ask(QUERY_SQL, &[vec![0; 8], text(sql)].concat());
        assert_eq!(rows[0], 7, "{sql}");
        let (_, ends) = rows.split_at(rows.len() - 16);
        i64::from_le_bytes(ends[..8].try_into().unwrap())
    }
}

/// Starts three nodes, and returns the cluster and the dqlite address of each node.
pub(crate) fn started() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::of(3);
    let addresses = free_addresses(3);
    let founding = cluster.founding();
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        let own = [format!("--dqlite-addr={address}")];
        node.spawn(&[&founding[..], &own].concat());
    }
    cluster.ready();
    (cluster, addresses)
}

/// Asks the first node for the leader, and waits until that node confirms that it is the leader.
pub(crate) fn leader(nodes: &[String]) -> (u64, String) {
    until("a node confirms that it is the leader", || {
        let (_, id, address) = Client::new(&nodes[0]).told(LEADER, &[0; 8]);
        if address.is_empty() {
            return None;
        }
        let own = Client::new(&address).told(LEADER, &[0; 8]);
        (own == (1, id, address.clone())).then_some((id, address))
    })
}

fn a_client_finds_the_leader_and_looks_for_the_next_one() {
    let (cluster, nodes) = started();
    let (id, first) = leader(&nodes);
    let mut client = Client::open(&first);
    client.must("CREATE TABLE t (a INTEGER PRIMARY KEY, b)");
    client.must("BEGIN; INSERT INTO t VALUES (1, random()); COMMIT");
    client.must("BEGIN");
    client.must("INSERT INTO t VALUES (2, 0)");
    let next = id % 3 + 1;
    let moved = Client::new(&first).ask(TRANSFER, &next.to_le_bytes());
    assert_eq!(moved[0], 8, "{moved:?}");
    let lost = client.exec("COMMIT");
    assert_eq!((lost.0, lost.1), (0, 10_250), "{lost:?}");
    let (now, second) = until("the target of the transfer is the leader", || {
        Some(leader(&nodes)).filter(|(now, _)| *now == next)
    });
    assert_eq!((now, second != first), (next, true));
    let mut client = Client::open(&second);
    assert_eq!(client.number("SELECT count(*) FROM t"), 1);
    client.must("INSERT INTO t VALUES (2, 1)");
    cluster.agree_on_bytes();
}

/// Two clients increment the value that they have read.
fn no_update_of_two_clients_is_lost() {
    let (_cluster, nodes) = started();
    let (_, address) = leader(&nodes);
    let [mut one, mut other] = [(); 2].map(|()| Client::open(&address));
    one.must("CREATE TABLE t (a); INSERT INTO t VALUES (0)");
    one.must("BEGIN IMMEDIATE");
    one.must("UPDATE t SET a = a + 1 RETURNING a");
    std::thread::scope(|scope| {
        let waits = scope.spawn(move || {
            other.must("BEGIN IMMEDIATE");
            let read = other.number("SELECT a FROM t");
            other.must("UPDATE t SET a = a + 1 RETURNING a");
            (read, other.exec("COMMIT").0)
        });
        if mode() == "statement" {
            // Transactions don't block: the second commits first, so the first gets a conflict.
            assert_eq!(waits.join().unwrap(), (0, 6));
            let late = one.exec("COMMIT");
            assert_eq!((late.0, late.1), (0, 517), "{late:?}");
        } else {
            one.must("COMMIT");
            assert_eq!(waits.join().unwrap(), (1, 6));
        }
    });
}

/// TEMP objects behave as on a single SQLite connection, although each transaction runs on a
/// connection of its own.
fn temporary_tables_live_as_long_as_their_client() {
    let (cluster, nodes) = started();
    let (_, address) = leader(&nodes);
    let [mut client, mut other] = [(); 2].map(|()| Client::open(&address));
    client.must("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2)");
    client.must("CREATE TEMP TABLE own (id INTEGER PRIMARY KEY, a, b AS (a || '!'))");
    client.must("CREATE UNIQUE INDEX temp.by_a ON own (a)");
    client.must("BEGIN");
    client.must("INSERT INTO own (id, a) SELECT rowid + 6, a FROM t");
    client.must("INSERT INTO own (id, a) VALUES (9, 'it''s' || char(0) || 'é'), (10, x'00ff'), (11, 0.1), (12, NULL)");
    client.must("COMMIT");
    client.must("CREATE TEMP VIEW sums AS SELECT sum(id) AS a FROM own");
    client.must("CREATE TEMP TRIGGER notes AFTER DELETE ON t BEGIN INSERT INTO own (a) VALUES (old.a + 100); END");
    client.must("BEGIN");
    client.must("DROP TABLE own");
    client.must("ROLLBACK");
    assert_eq!(client.number("SELECT a FROM sums"), 57);
    let kept = "SELECT count(*) FROM own WHERE (id, typeof(a), hex(a)) IN \
                (VALUES (7, 'integer', '31'), (9, 'text', '69742773' || '00C3A9'), (10, 'blob', '00FF'), (11, 'real', hex(0.1)), (12, 'null', ''))";
    assert_eq!(client.number(kept), 5);
    assert_eq!(client.exec("INSERT INTO own (a) VALUES (2)").1, 2067);
    // Even outside a transaction, one statement can change both the main database and TEMP.
    client.must("DELETE FROM t WHERE a = 1");
    assert_eq!(client.number("SELECT id FROM own WHERE a = 101"), 13);
    assert_eq!(other.number("SELECT count(*) FROM t"), 1);
    assert_eq!(
        other.exec("DELETE FROM own").0,
        0,
        "another client must not see the table"
    );

    // TEMP data that is too large is dropped when its transaction ends.
    client.must("INSERT INTO own (a) VALUES (zeroblob(1000000))");
    let gone = client.exec("DELETE FROM own");
    assert!(gone.2.contains("no such table"), "{gone:?}");
    client.must("CREATE TEMP TABLE own (a)");
    cluster.agree_on_bytes();
}

/// As in SQLite, `BEGIN` alone doesn't take a snapshot.
fn a_transaction_sees_what_was_committed_before_its_first_statement() {
    let (_cluster, nodes) = started();
    let (_, address) = leader(&nodes);
    let [mut one, mut other] = [(); 2].map(|()| Client::open(&address));
    one.must("BEGIN");
    other.must("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    assert_eq!(one.number("SELECT a FROM t"), 1);
    other.must("UPDATE t SET a = 2");
    assert_eq!(one.number("SELECT a FROM t"), 1);
    one.must("COMMIT");
    assert_eq!(one.number("SELECT a FROM t"), 2);
}

fn the_port_isn_t_opened_beside_passwords() {
    let cluster = Cluster::of(1);
    let refused = cluster.nodes[0].refused(&["--dqlite-addr=127.0.0.1:9", "--auth=users.json"]);
    assert_eq!(refused.code, Some(2));
    assert!(
        refused.err.contains("--http-verify-client"),
        "{}",
        refused.err
    );
}

test_in_both_modes!(
    a_client_finds_the_leader_and_looks_for_the_next_one,
    no_update_of_two_clients_is_lost,
    temporary_tables_live_as_long_as_their_client,
    a_transaction_sees_what_was_committed_before_its_first_statement,
    the_port_isn_t_opened_beside_passwords,
);
