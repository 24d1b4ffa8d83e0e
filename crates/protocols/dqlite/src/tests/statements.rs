//! Autocommit statements, protocol errors and leader discovery.

use super::client::{Client, mock_leader, mock_with_addresses, serve, summarize, word};
use crate::Options;
use tokio::io::AsyncReadExt;

fn failure(code: u64, text: &str) -> (u8, u64, String) {
    (0, code, text.to_owned())
}

#[tokio::test]
async fn statements_return_counts_or_rows() {
    let mut client = Client::open(&mock_leader()).await;
    let created = client
        .exec("CREATE TABLE t (a INTEGER PRIMARY KEY, b BOOLEAN)")
        .await;
    assert_eq!(created, (6, 0, String::new()));
    let several = "INSERT INTO t VALUES (7, 1); INSERT INTO t VALUES (8, NULL); -- no more";
    assert_eq!(client.exec(several).await.1, 8);
    let rows = client.query("SELECT b, a FROM t ORDER BY a").await;
    // The response has the column count, the two names, and for each row a word of types and one
    // word per value.
    let words: Vec<u64> = (0..10).map(|at| word(&rows, at)).collect();
    assert_eq!(words[0], 2);
    assert_eq!(words[3..], [0x1b, 1, 7, 0x15, 0, 8, u64::MAX]);
    let returned = client
        .query("INSERT INTO t VALUES (9, 0) RETURNING a")
        .await;
    assert_eq!((word(&returned, 0), word(&returned, 3)), (1, 9));
    assert_eq!(word(&client.query("DELETE FROM t").await, 0), 0);
    assert_eq!(summarize(&client.query("SELECT * FROM t").await).0, 7);
}

#[tokio::test]
async fn errors_use_dqlite_codes_and_messages() {
    let mut client = Client::open(&mock_leader()).await;
    client.exec("CREATE TABLE t (a UNIQUE)").await;
    client.exec("INSERT INTO t VALUES (1)").await;
    for (sql, code, text) in [
        (
            "INSERT INTO t VALUES (1)",
            2067,
            "UNIQUE constraint failed: t.a",
        ),
        (
            "SELECT 1",
            1,
            "rows yielded when none expected for EXEC request",
        ),
        ("PRAGMA locking_mode", 23, "not authorized"),
        ("COMMIT", 1, "cannot commit - no transaction is active"),
    ] {
        assert_eq!(client.exec(sql).await, failure(code, text));
    }
    for (sql, code, text) in [
        (" -- nothing", 0, "empty statement"),
        ("SELECT 1; SELECT 2", 1, "nonempty statement tail"),
    ] {
        assert_eq!(summarize(&client.query(sql).await), failure(code, text));
    }
    let again = client
        .request(3, |body| (0..3).for_each(|_| body.text("")))
        .await;
    assert_eq!(summarize(&again).1, 5);
    let heartbeat = client.request(2, |body| body.word(0)).await;
    assert_eq!(
        summarize(&heartbeat),
        failure(1005, "unrecognized request type")
    );
    let cut = client.request(8, |body| body.word(0)).await;
    assert_eq!(
        summarize(&cut),
        failure(1005, "the message is truncated in its SQL field")
    );
}

#[tokio::test]
async fn a_prepared_statement_runs_with_values_and_is_finalized() {
    let mut client = Client::open(&mock_leader()).await;
    client.exec("CREATE TABLE t (a, b)").await;
    let prepared = client.request(4, |body| {
        body.word(0);
        body.text("INSERT INTO t VALUES (?, ?)");
    });
    let prepared = prepared.await;
    assert_eq!(
        (prepared[0], word(&prepared, 0), word(&prepared, 1)),
        (5, 0, 2)
    );
    for values in [0, 1, 2] {
        let response = client.request(5, |body| {
            body.pair(0, 0);
            body.raw(&[values, 1, 1, 0, 0, 0, 0, 0]);
            (0..values).for_each(|value| body.word(value.into()));
        });
        assert_eq!(response.await[0], 6);
    }
    let filled = client
        .query("SELECT count(*), count(a), count(b) FROM t")
        .await;
    let counts: Vec<u64> = (0..filled.len() / 8).map(|at| word(&filled, at)).collect();
    assert_eq!(counts[counts.len() - 4..counts.len() - 1], [3, 2, 1]);
    let many = client.request(5, |body| {
        body.pair(0, 0);
        body.raw(&[3, 5, 5, 5, 0, 0, 0, 0]);
        (0..3).for_each(|_| body.word(0));
    });
    assert_eq!(summarize(&many.await), failure(1, "bind parameters"));
    assert_eq!(client.request(7, |body| body.pair(0, 0)).await[0], 8);
    let gone = client.request(5, |body| body.pair(0, 0)).await;
    assert_eq!(
        summarize(&gone),
        failure(12, "no statement with the given id")
    );
}

#[tokio::test]
async fn interrupt_stops_a_long_result() {
    let mut client = Client::open(&mock_leader()).await;
    let many = "WITH RECURSIVE n(a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM n LIMIT 100000) SELECT a FROM n";
    let first = client.query(many).await;
    assert_eq!(first.last(), Some(&0xee));
    let mut parts = 1;
    let mut response = client.request(10, |body| body.word(0)).await;
    while response[0] == 7 {
        parts += 1;
        response = client.receive().await;
    }
    assert_eq!(response[0], 8);
    assert!(parts < 5, "received {parts} messages despite the interrupt");
    assert_eq!(client.request(10, |body| body.word(0)).await[0], 8);
    assert_eq!(client.query("SELECT 1").await[0], 7);
}

#[tokio::test]
async fn oversized_message_is_rejected_before_its_body_arrives() {
    let options = Options {
        message_bytes_max: 1 << 10,
        ..Options::default()
    };
    let mut client = Client::new(&serve(&mock_leader(), options)).await;
    client.send(&[0xff, 0xff, 0xff, 0xff, 8, 0, 0, 0]).await;
    let failure = summarize(&client.receive().await);
    assert_eq!(failure.1, 18);
    assert!(failure.2.contains("the limit is 1024"), "{failure:?}");
    assert_eq!(client.0.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn unknown_protocol_is_rejected_with_a_message() {
    let dqlite = serve(&mock_leader(), Options::default());
    let failure = summarize(
        &Client::with_version(&dqlite, *b"GET / HT")
            .await
            .receive()
            .await,
    );
    assert_eq!(failure.1, 1005);
    assert!(
        failure.2.contains("unsupported protocol version"),
        "{failure:?}"
    );
}

#[tokio::test]
async fn a_follower_names_the_leader_and_serves_no_statement() {
    let mock = mock_leader();
    let dqlite = serve(&mock, Options::default());
    let mut client = Client::new(&dqlite).await;
    assert_eq!(
        summarize(&client.request(0, |body| body.word(0)).await),
        (1, 1, "a:1".to_owned())
    );
    assert_eq!(client.request(17, |body| body.word(2)).await[0], 8);
    assert_eq!(
        summarize(&client.request(0, |body| body.word(0)).await),
        (1, 2, "b:2".to_owned())
    );
    let opened = client
        .request(3, |body| (0..3).for_each(|_| body.text("")))
        .await;
    assert_eq!(summarize(&opened), failure(10_250, "not leader"));
    let members = client.request(16, |body| body.word(1)).await;
    let words: Vec<u64> = (0..7).map(|at| word(&members, at)).collect();
    assert_eq!(
        [words[0], words[1], words[3], words[4], words[6]],
        [2, 1, 0, 2, 1]
    );
    mock.set_leader(None);
    assert_eq!(
        summarize(&client.request(0, |body| body.word(0)).await),
        (1, 0, String::new())
    );
}

#[tokio::test]
async fn follower_serves_clients_if_the_leader_has_no_dqlite_port() {
    let mock = mock_with_addresses(&[(1, "a:1")]);
    mock.set_leader(Some(2));
    let mut client = Client::open(&mock).await;
    assert_eq!(
        summarize(&client.request(0, |body| body.word(0)).await),
        (1, 1, "a:1".to_owned())
    );
    assert_eq!(client.exec("CREATE TABLE t (a)").await.0, 6);
}
