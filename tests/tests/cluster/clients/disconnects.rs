//! A client disconnects in the middle of its `COMMIT`. The transaction is committed entirely or not
//! at all, and doesn't block other clients.

use crate::clients::dqlite;
use crate::harness::cluster::Cluster;
use crate::harness::waiting::LIMIT;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

/// Number of rounds that send the complete `COMMIT` before they disconnect.
const COMPLETE_ROUNDS: usize = 6;

/// Disconnects at various offsets of a `COMMIT`. `begin` takes the round number and some
/// statements, runs the statements on a new connection, and returns the socket and the encoded
/// `COMMIT`.
///
/// A `COMMIT` that was sent but not acknowledged may still take effect after later requests. Each
/// round therefore increments its own decimal digit, which distinguishes a late commit from a
/// duplicate.
fn check_interrupted_commits(
    cluster: &Cluster,
    begin: impl Fn(usize, &[String]) -> (TcpStream, Vec<u8>),
) {
    let writer = &cluster.nodes[0];
    let commit_bytes = begin(0, &transaction(0)).1.len();
    let parts = (0..commit_bytes).step_by(13);
    let (mut before, mut complete_rounds) = (0, Vec::new());
    for (round, sent) in parts.chain([commit_bytes; COMPLETE_ROUNDS]).enumerate() {
        let digit = 10_i64.pow(round.try_into().unwrap());
        let (mut socket, commit) = begin(round, &transaction(digit));
        socket.write_all(&commit[..sent]).unwrap();
        drop(socket);
        complete_rounds.extend((sent == commit_bytes).then_some(digit));
        // Whatever the outcome, the next write isn't blocked.
        writer.execute_ok("UPDATE pair SET x = x");
        let shown = writer.rows("SELECT x FROM pair ORDER BY id", "linearizable");
        let shown = shown.unwrap();
        let now = shown[0][0].as_i64().unwrap();
        let context = format!("{sent} of {commit_bytes} bytes: {before}, then {shown}");
        assert_eq!(
            shown,
            json!([[now], [now]]),
            "partially committed; {context}"
        );
        let is_in = |sum: i64, digit: i64| sum / digit % 10 == 1;
        let once: i64 = complete_rounds
            .iter()
            .filter(|digit| is_in(now, **digit))
            .sum();
        assert_eq!(now, once, "committed twice or without a COMMIT; {context}");
        let is_lost = |digit: &i64| is_in(before, *digit) && !is_in(now, *digit);
        assert!(
            !complete_rounds.iter().any(is_lost),
            "a committed transaction was lost; {context}"
        );
        before = now;
    }
    cluster.assert_same_checksums();
}

const TABLE: [&str; 2] = [
    "CREATE TABLE pair (id INTEGER PRIMARY KEY, x)",
    "INSERT INTO pair VALUES (1, 0), (2, 0)",
];

/// Returns the statements of a transaction, without the `COMMIT`.
fn transaction(amount: i64) -> [String; 3] {
    let add = |id| format!("UPDATE pair SET x = x + {amount} WHERE id = {id}");
    ["BEGIN IMMEDIATE".to_owned(), add(1), add(2)]
}

/// Encodes a WebSocket client frame. Client frames must be masked, and a mask of zeros leaves the
/// payload unchanged.
pub(crate) fn frame(message: &Value) -> Vec<u8> {
    let text = message.to_string();
    let length = u16::try_from(text.len()).unwrap().to_be_bytes();
    [&[0x81, 0x80 | 126], &length[..], &[0; 4], text.as_bytes()].concat()
}

fn request(sql: &str) -> Vec<u8> {
    let stmt = json!({"sql": sql});
    let execute = json!({"type": "execute", "stream_id": 0, "stmt": stmt});
    frame(&json!({"type": "request", "request_id": 1, "request": execute}))
}

fn read_message(socket: &mut impl Read) -> Value {
    serde_json::from_str(&read_text(socket)).unwrap()
}

/// Reads the server's next text message.
pub(crate) fn read_text(socket: &mut impl Read) -> String {
    let mut header = [0; 2];
    // Skip ping frames.
    while header != [0x81, header[1]] {
        socket.read_exact(&mut header).unwrap();
    }
    let mut bytes = usize::from(header[1]);
    if bytes == 126 {
        socket.read_exact(&mut header).unwrap();
        bytes = usize::from(u16::from_be_bytes(header));
    }
    let mut text = vec![0; bytes];
    socket.read_exact(&mut text).unwrap();
    String::from_utf8(text).unwrap()
}

/// Opens a WebSocket and a Hrana stream on it.
pub(crate) fn open_stream(http: &str) -> BufReader<TcpStream> {
    let mut socket = TcpStream::connect(http).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    let upgrade = format!(
        "GET / HTTP/1.1\r\nHost: {http}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: hrana3\r\n\r\n"
    );
    socket.write_all(upgrade.as_bytes()).unwrap();
    let mut socket = BufReader::new(socket);
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        socket.read_line(&mut line).unwrap();
    }
    let open = json!({"type": "open_stream", "stream_id": 0});
    let open = json!({"type": "request", "request_id": 0, "request": open});
    for message in [json!({"type": "hello"}), open] {
        socket.get_mut().write_all(&frame(&message)).unwrap();
        let response = read_message(&mut socket);
        assert!(response.get("error").is_none(), "{response}");
    }
    socket
}

#[test]
fn websocket_disconnect_during_commit_is_atomic() {
    let cluster = Cluster::start(3);
    TABLE
        .iter()
        .for_each(|sql| cluster.nodes[0].execute_ok(sql));
    check_interrupted_commits(&cluster, |round, statements| {
        let mut socket = open_stream(&cluster.nodes[round % 3].http);
        for sql in statements {
            socket.get_mut().write_all(&request(sql)).unwrap();
            let response = read_message(&mut socket);
            assert_eq!(response["type"], "response_ok", "{sql}: {response}");
        }
        (socket.into_inner(), request("COMMIT"))
    });
}

#[test]
fn dqlite_disconnect_during_commit_is_atomic() {
    let (cluster, nodes) = dqlite::start_cluster();
    let (_, leader) = dqlite::leader(&nodes);
    TABLE
        .iter()
        .for_each(|sql| cluster.nodes[0].execute_ok(sql));
    check_interrupted_commits(&cluster, |_, statements| {
        let mut client = dqlite::Client::open(&leader);
        statements.iter().for_each(|sql| client.execute_ok(sql));
        (client.0, dqlite::exec("COMMIT"))
    });
}
