//! The dqlite protocol against real nodes: leader discovery and transaction isolation.
//! `cargo xtask dqlite` runs third-party dqlite clients.

use crate::harness::cluster::Cluster;
use crate::harness::mode::test_protocol;
use crate::harness::process::free_addresses;
use crate::harness::waiting::{LIMIT, until};
use std::io::{Read, Write};
use std::net::TcpStream;

const LEADER: u8 = 0;
const OPEN: u8 = 3;
pub(crate) const EXEC_SQL: u8 = 8;
pub(crate) const QUERY_SQL: u8 = 9;
const TRANSFER: u8 = 17;

/// Encodes a string: NUL-terminated, and padded with zeros to a whole word.
pub(crate) fn text(text: &str) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    bytes.resize((text.len() + 1).next_multiple_of(8), 0);
    bytes
}

/// The start of a response: its type, a number, and a string if it has one.
pub(crate) type Reply = (u8, u64, String);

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
        Self::open_named(address, "app").unwrap()
    }

    pub(crate) fn open_named(address: &str, name: &str) -> Result<Self, String> {
        let mut client = Self::new(address);
        match client.call(OPEN, &[text(name), text(""), text("")].concat()) {
            (4, ..) => Ok(client),
            (.., message) => Err(message),
        }
    }

    /// Sends a request, and returns the type byte of the response followed by its body.
    pub(crate) fn round_trip(&mut self, kind: u8, body: &[u8]) -> Vec<u8> {
        self.0.write_all(&message(kind, body)).unwrap();
        let mut header = [0; 8];
        self.0.read_exact(&mut header).unwrap();
        let words = u32::from_le_bytes(header[..4].try_into().unwrap());
        let mut response = vec![header[4]; words as usize * 8 + 1];
        self.0.read_exact(&mut response[1..]).unwrap();
        response
    }

    fn call(&mut self, kind: u8, body: &[u8]) -> Reply {
        let response = self.round_trip(kind, body);
        let number = u64::from_le_bytes(response[1..9].try_into().unwrap());
        let text = response[9..].split(|byte| *byte == 0).next().unwrap();
        (
            response[0],
            number,
            String::from_utf8_lossy(text).into_owned(),
        )
    }

    pub(crate) fn exec(&mut self, sql: &str) -> Reply {
        self.call(EXEC_SQL, &[vec![0; 8], text(sql)].concat())
    }

    pub(crate) fn execute_ok(&mut self, sql: &str) {
        let reply = self.exec(sql);
        assert_eq!(reply.0, 6, "{sql}: {reply:?}");
    }

    /// Runs a query that returns a single integer.
    pub(crate) fn number(&mut self, sql: &str) -> i64 {
        let rows = self.round_trip(QUERY_SQL, &[vec![0; 8], text(sql)].concat());
        assert_eq!(rows[0], 7, "{sql}");
        let (_, ends) = rows.split_at(rows.len() - 16);
        i64::from_le_bytes(ends[..8].try_into().unwrap())
    }
}

/// Starts three nodes, and returns the cluster and the dqlite address of each node.
pub(crate) fn start_cluster() -> (Cluster, Vec<String>) {
    start_cluster_with(&[])
}

/// Like [`start_cluster`], but passes `flags` to every node.
pub(crate) fn start_cluster_with(flags: &[&str]) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::with_flags(3, flags);
    let addresses = free_addresses(3);
    let bootstrap_flags = cluster.bootstrap_flags();
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        let own = [format!("--dqlite-addr={address}")];
        node.spawn(&[&bootstrap_flags[..], &own].concat());
    }
    cluster.wait_until_ready();
    (cluster, addresses)
}

/// Asks the first node for the leader, and waits until that node confirms that it is the leader.
pub(crate) fn leader(nodes: &[String]) -> (u64, String) {
    until("a node confirms that it is the leader", || {
        let (_, id, address) = Client::new(&nodes[0]).call(LEADER, &[0; 8]);
        if address.is_empty() {
            return None;
        }
        let own = Client::new(&address).call(LEADER, &[0; 8]);
        (own == (1, id, address.clone())).then_some((id, address))
    })
}

fn client_finds_the_leader_before_and_after_a_transfer() {
    let (cluster, nodes) = start_cluster();
    let (id, first) = leader(&nodes);
    let mut client = Client::open(&first);
    client.execute_ok("CREATE TABLE t (a INTEGER PRIMARY KEY, b)");
    client.execute_ok("BEGIN; INSERT INTO t VALUES (1, random()); COMMIT");
    client.execute_ok("BEGIN");
    client.execute_ok("INSERT INTO t VALUES (2, 0)");
    let next = id % 3 + 1;
    let moved = Client::new(&first).round_trip(TRANSFER, &next.to_le_bytes());
    assert_eq!(moved[0], 8, "{moved:?}");
    let lost = client.exec("COMMIT");
    assert_eq!((lost.0, lost.1), (0, 10_250), "{lost:?}");
    let (now, second) = until("the target of the transfer is the leader", || {
        Some(leader(&nodes)).filter(|(now, _)| *now == next)
    });
    assert_eq!((now, second != first), (next, true));
    let mut client = Client::open(&second);
    assert_eq!(client.number("SELECT count(*) FROM t"), 1);
    client.execute_ok("INSERT INTO t VALUES (2, 1)");
    cluster.assert_same_checksums();
}

/// Two clients increment the value that they have read.
fn concurrent_updates_are_not_lost() {
    let (_cluster, nodes) = start_cluster();
    let (_, address) = leader(&nodes);
    let [mut one, mut other] = [(); 2].map(|()| Client::open(&address));
    one.execute_ok("CREATE TABLE t (a); INSERT INTO t VALUES (0)");
    one.execute_ok("BEGIN IMMEDIATE");
    one.execute_ok("UPDATE t SET a = a + 1 RETURNING a");
    std::thread::scope(|scope| {
        let waits = scope.spawn(move || {
            other.execute_ok("BEGIN IMMEDIATE");
            let read = other.number("SELECT a FROM t");
            other.execute_ok("UPDATE t SET a = a + 1 RETURNING a");
            (read, other.exec("COMMIT").0)
        });
        one.execute_ok("COMMIT");
        assert_eq!(waits.join().unwrap(), (1, 6));
    });
}

/// Clients retry after this code and message.
fn busy_timeout_limits_the_wait_for_the_writer() {
    let (_cluster, nodes) = start_cluster();
    let (_, address) = leader(&nodes);
    let [mut one, mut other] = [(); 2].map(|()| Client::open(&address));
    one.execute_ok("CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1)");
    other.execute_ok("PRAGMA busy_timeout = 1");
    assert_eq!(other.number("PRAGMA busy_timeout"), 1);
    let locked = (0, 5, "database is locked".to_owned());
    assert_eq!(other.exec("BEGIN IMMEDIATE"), locked);
    one.execute_ok("COMMIT");
    other.execute_ok("BEGIN IMMEDIATE; COMMIT");
}

/// TEMP objects behave as on a single SQLite connection, although each transaction runs on a
/// connection of its own.
fn temporary_tables_last_as_long_as_the_connection() {
    let (cluster, nodes) = start_cluster();
    let (_, address) = leader(&nodes);
    let [mut client, mut other] = [(); 2].map(|()| Client::open(&address));
    client.execute_ok("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2)");
    client.execute_ok("CREATE TEMP TABLE own (id INTEGER PRIMARY KEY, a, b AS (a || '!'))");
    client.execute_ok("CREATE UNIQUE INDEX temp.by_a ON own (a)");
    client.execute_ok("BEGIN");
    client.execute_ok("INSERT INTO own (id, a) SELECT rowid + 6, a FROM t");
    client.execute_ok("INSERT INTO own (id, a) VALUES (9, 'it''s' || char(0) || 'é'), (10, x'00ff'), (11, 0.1), (12, NULL)");
    client.execute_ok("COMMIT");
    client.execute_ok("CREATE TEMP VIEW sums AS SELECT sum(id) AS a FROM own");
    client.execute_ok("CREATE TEMP TRIGGER notes AFTER DELETE ON t BEGIN INSERT INTO own (a) VALUES (old.a + 100); END");
    client.execute_ok("BEGIN");
    client.execute_ok("DROP TABLE own");
    client.execute_ok("ROLLBACK");
    assert_eq!(client.number("SELECT a FROM sums"), 57);
    let kept = "SELECT count(*) FROM own WHERE (id, typeof(a), hex(a)) IN \
                (VALUES (7, 'integer', '31'), (9, 'text', '69742773' || '00C3A9'), (10, 'blob', '00FF'), (11, 'real', hex(0.1)), (12, 'null', ''))";
    assert_eq!(client.number(kept), 5);
    assert_eq!(client.exec("INSERT INTO own (a) VALUES (2)").1, 2067);
    // Even outside a transaction, one statement can change both the main database and TEMP.
    client.execute_ok("DELETE FROM t WHERE a = 1");
    assert_eq!(client.number("SELECT id FROM own WHERE a = 101"), 13);
    assert_eq!(other.number("SELECT count(*) FROM t"), 1);
    assert_eq!(
        other.exec("DELETE FROM own").0,
        0,
        "another client must not see the table"
    );

    // A statement that exceeds the limits fails, and the earlier content remains.
    let large = client.exec("INSERT INTO own (a) VALUES (zeroblob(1100000))");
    assert_eq!((large.0, large.1), (0, 13), "{large:?}");
    assert_eq!(client.number("SELECT count(*) FROM own"), 7);

    // Single INSERTs extend the dump, from which a transaction recreates the table.
    for insert in ["INSERT", "REPLACE"] {
        for a in 1000..1005 {
            client.execute_ok(&format!("{insert} INTO own (a) VALUES ({a})"));
        }
        client.execute_ok("BEGIN");
        assert_eq!(client.number("SELECT count(*) FROM own"), 12);
        client.execute_ok("COMMIT");
    }
    cluster.assert_same_checksums();
}

/// As in SQLite, `BEGIN` alone doesn't take a snapshot.
fn transaction_takes_its_snapshot_at_the_first_statement() {
    let (_cluster, nodes) = start_cluster();
    let (_, address) = leader(&nodes);
    let [mut one, mut other] = [(); 2].map(|()| Client::open(&address));
    one.execute_ok("BEGIN");
    other.execute_ok("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    assert_eq!(one.number("SELECT a FROM t"), 1);
    other.execute_ok("UPDATE t SET a = 2");
    assert_eq!(one.number("SELECT a FROM t"), 1);
    one.execute_ok("COMMIT");
    assert_eq!(one.number("SELECT a FROM t"), 2);
}

fn dqlite_port_cannot_be_combined_with_passwords() {
    let cluster = Cluster::new(1);
    let rejected =
        cluster.nodes[0].run_to_exit(&["--dqlite-addr=127.0.0.1:9", "--auth=users.json"]);
    assert_eq!(rejected.code, Some(2));
    assert!(
        rejected.err.contains("--http-verify-client"),
        "{}",
        rejected.err
    );
}

test_protocol!(
    client_finds_the_leader_before_and_after_a_transfer,
    concurrent_updates_are_not_lost,
    busy_timeout_limits_the_wait_for_the_writer,
    temporary_tables_last_as_long_as_the_connection,
    transaction_takes_its_snapshot_at_the_first_statement,
    dqlite_port_cannot_be_combined_with_passwords,
);
