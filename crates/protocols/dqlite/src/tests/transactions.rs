//! Interactive transactions: commit, rollback, timeouts, conflicts and failover.

use super::client::{Client, mock_leader, word};
use sqlrep_core::WriteError;
use sqlrep_service::End;

async fn count(client: &mut Client) -> u64 {
    let rows = client.query("SELECT count(*) FROM t").await;
    word(&rows, rows.len() / 8 - 2)
}

#[tokio::test]
async fn a_transaction_is_all_or_nothing() {
    let mut client = Client::open(&mock_leader()).await;
    client.exec("CREATE TABLE t (a)").await;
    for (end, rows) in [("ROLLBACK", 0), ("COMMIT", 1)] {
        for sql in ["BEGIN", "INSERT INTO t VALUES (1)", end] {
            assert_eq!(client.exec(sql).await.0, 6, "{sql}");
        }
        assert_eq!(count(&mut client).await, rows);
    }
}

#[tokio::test]
async fn statements_fail_after_a_timeout_until_the_client_rolls_back() {
    let mock = mock_leader();
    let mut client = Client::open(&mock).await;
    client.exec("CREATE TABLE t (a)").await;
    client.exec("BEGIN").await;
    mock.sqlite().abort(End::Idle);
    for _ in 0..2 {
        let failure = client.exec("INSERT INTO t VALUES (1)").await;
        assert_eq!((failure.0, failure.1), (0, 516));
    }
    assert_eq!(client.exec("ROLLBACK").await.0, 6);
    assert_eq!(count(&mut client).await, 0);
    assert_eq!(client.exec("INSERT INTO t VALUES (1)").await.0, 6);
}

#[tokio::test]
async fn commit_distinguishes_a_conflict_from_an_unknown_outcome() {
    let mock = mock_leader();
    let mut client = Client::open(&mock).await;
    let cause = "lost".to_owned();
    for (error, code) in [
        (WriteError::Conflict, 517),
        (WriteError::Unknown { cause }, 10_506),
    ] {
        client.exec("BEGIN").await;
        mock.sqlite().commit_error = Some(error);
        // Clients retry the COMMIT, and no retry may look like a success.
        for _ in 0..3 {
            assert_eq!(client.exec("COMMIT").await.1, code);
        }
        assert_eq!(client.exec("ROLLBACK").await.0, 6);
    }
}

#[tokio::test]
async fn losing_leadership_rolls_back_and_closes_the_database() {
    let mock = mock_leader();
    let mut client = Client::open(&mock).await;
    client.exec("CREATE TABLE t (a)").await;
    client.exec("BEGIN").await;
    mock.set_leader(Some(2));
    assert_eq!(client.exec("INSERT INTO t VALUES (1)").await.1, 10_250);
    assert!(!mock.sqlite().in_transaction());
    mock.set_leader(Some(1));
    let after_failover = client.exec("INSERT INTO t VALUES (1)").await;
    assert_eq!(after_failover, (0, 12, "no database opened".to_owned()));
}

#[tokio::test]
async fn disconnect_rolls_back_the_transaction() {
    let mock = mock_leader();
    let mut client = Client::open(&mock).await;
    client.exec("BEGIN").await;
    assert!(mock.sqlite().in_transaction());
    drop(client);
    while mock.sqlite().in_transaction() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn no_error_invites_the_repetition_of_a_request_that_may_have_written() {
    let mock = mock_leader();
    let mut client = Client::open(&mock).await;
    client.exec("CREATE TABLE t (a)").await;
    let cause = "timed out".to_owned();
    for (before, error, code) in [
        ("", WriteError::Unknown { cause }, 10),
        ("INSERT INTO t VALUES (1);", WriteError::NotDone, 10),
        ("", WriteError::NotDone, 10_250),
    ] {
        mock.sqlite().commit_error = Some(error);
        let sql = format!("{before} BEGIN; INSERT INTO t VALUES (2); COMMIT");
        assert_eq!(client.exec(&sql).await.1, code, "{sql}");
    }
}
