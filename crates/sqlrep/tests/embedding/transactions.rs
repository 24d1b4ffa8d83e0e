//! A transaction is committed once and as a whole, or not at all.

use crate::{INCREMENT, MODES, assert_fails, read_and_increment, single, sum};
use sqlrep::{Database, Error, Mode, named_params};
use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;

#[tokio::test]
async fn ignored_rollback_fails_the_rest_of_the_transaction() {
    for mode in MODES {
        let one = single(|node| node.mode(mode)).await;
        let result = one.db.transaction(async |tx| {
            tx.execute(INCREMENT, ()).await?;
            assert_fails!(
                tx.execute("INSERT OR ROLLBACK INTO t VALUES (1)", ()).await,
                Error::Sql { .. }
            );
            assert_fails!(tx.execute(INCREMENT, ()).await, Error::RolledBack(_));
            Ok(())
        });
        assert_fails!(result.await, Error::RolledBack(_));
        assert_eq!(sum(&one.db).await, 0);
    }
}

#[tokio::test]
async fn closure_cannot_escape_its_transaction() {
    let one = single(|node| node).await;
    let db = &one.db;
    let result = db.transaction(async |tx| {
        tx.execute(INCREMENT, ()).await?;
        for sql in ["COMMIT", "SELECT 1; end", "ROLLBACK", "BEGIN"] {
            assert_fails!(tx.execute_batch(sql).await, Error::Misuse(_));
        }
        assert_fails!(db.execute(INCREMENT, ()).await, Error::Misuse(_));
        assert_fails!(read_and_increment(db).await, Error::Misuse(_));
        tx.execute("CREATE TEMP TABLE left_over (x)", ())
            .await
            .unwrap();
        Ok(())
    });
    assert_fails!(result.await, Error::Misuse(_));
    assert_eq!(sum(db).await, 0);
}

#[tokio::test]
async fn failed_panicking_and_dropped_transactions_release_the_writer() {
    for mode in MODES {
        let one = single(|node| node.mode(mode)).await;
        // This is shorter than the idle timeout, which would release the writer too.
        let db = one.db.with_timeout(Duration::from_secs(8));
        let deferred = "CREATE TABLE c (n REFERENCES t (n) DEFERRABLE INITIALLY DEFERRED);
                        UPDATE t SET n = 5; INSERT INTO c VALUES (9)";
        let result = db.transaction(async |tx| tx.execute_batch(deferred).await);
        assert!(result.await.unwrap_err().is_constraint_violation());

        let own = db.clone();
        let panicking = tokio::spawn(async move {
            own.transaction(async |tx| -> Result<(), Error> {
                tx.execute(INCREMENT, ()).await?;
                panic!("on purpose")
            })
            .await
        });
        assert!(panicking.await.unwrap_err().is_panic());

        let written = Notify::new();
        let stuck = db.transaction(async |tx| -> Result<(), Error> {
            tx.execute(INCREMENT, ()).await?;
            written.notify_one();
            pending().await
        });
        let blocked = async {
            written.notified().await;
            let impatient = db.with_timeout(Duration::from_millis(50));
            assert_fails!(
                impatient.execute(INCREMENT, ()).await,
                Error::Unavailable(_)
            );
            assert!(
                read_and_increment(&impatient)
                    .await
                    .unwrap_err()
                    .is_retryable()
            );
        };
        tokio::select! {
            result = stuck => panic!("{result:?}"),
            () = blocked => {}
        }
        read_and_increment(&db).await.unwrap();
        assert_eq!(sum(&db).await, 1);
    }
}

#[tokio::test]
async fn dropped_statement_prevents_the_commit() {
    let one = single(|node| node).await;
    let result = one.db.transaction(async |tx| {
        loop {
            tokio::task::yield_now().await;
            let mut statement = tx.execute(INCREMENT, ());
            if poll_fn(|cx| Poll::Ready(statement.as_mut().poll(cx).is_pending())).await {
                return Ok(());
            }
        }
    });
    assert_fails!(result.await, Error::RolledBack(_));
    assert_eq!(sum(&one.db).await, 0);
}

#[tokio::test]
async fn conflict_runs_the_closure_again() {
    let one = single(|node| {
        node.mode(Mode::Statement)
            .cluster_setting("writers_wait", false)
    })
    .await;
    let attempts = AtomicU32::new(0);
    let result = one.db.transaction(async |tx| {
        let n: i64 = tx.query_row("SELECT n FROM t", ()).await?.get(0)?;
        if attempts.fetch_add(1, Ordering::Relaxed) == 0 {
            tokio::spawn(one.db.execute(INCREMENT, ())).await.unwrap()?;
        }
        tx.execute("UPDATE t SET n = ?", [n + 10]).await
    });
    assert_eq!(result.await, Ok(1));
    assert_eq!((attempts.into_inner(), sum(&one.db).await), (2, 11));
}

#[tokio::test(flavor = "multi_thread")]
async fn contended_transactions_all_succeed() {
    for (mode, wait) in [
        (Mode::Page, true),
        (Mode::Statement, true),
        (Mode::Statement, false),
    ] {
        let one = single(|node| node.mode(mode).cluster_setting("writers_wait", wait)).await;
        let mut tasks = JoinSet::new();
        for _ in 0..50 {
            let db = one.db.with_timeout(Duration::MAX);
            tasks.spawn(async move { read_and_increment(&db).await.unwrap() });
        }
        tasks.join_all().await;
        assert_eq!(sum(&one.db).await, 50);
    }
}

#[tokio::test]
async fn read_transaction_keeps_its_snapshot_and_blocks_no_writer() {
    for mode in MODES {
        let one = single(|node| node.mode(mode)).await;
        let result = one.db.read_transaction(async |tx| {
            tx.query("SELECT n FROM t", ()).await?;
            tokio::spawn(one.db.execute(INCREMENT, ())).await.unwrap()?;
            assert_fails!(tx.execute(INCREMENT, ()).await, Error::Misuse(_));
            tx.query_row("SELECT n FROM t", ()).await?.get::<i64>(0)
        });
        assert_eq!((result.await, sum(&one.db).await), (Ok(0), 1));
    }
}

#[tokio::test]
async fn closures_that_borrow_or_move_can_be_spawned() {
    type AnyError = Box<dyn std::error::Error + Send + Sync>;
    async fn handler(db: &Database, sql: &str, numbers: &[String]) -> Result<usize, AnyError> {
        db.transaction(async |tx| {
            for text in numbers {
                let n: i64 = text.parse()?;
                tx.execute(sql, named_params! { ":n": n }).await?;
            }
            Ok::<_, AnyError>(())
        })
        .await?;
        let owned = sql.to_owned();
        Ok(db
            .transaction(async move |tx| tx.execute(&owned, (&numbers[0],)).await)
            .await?)
    }
    let one = single(|node| node).await;
    for (last, succeeds) in [("2", true), ("x", false)] {
        let (db, numbers) = (one.db.clone(), ["1".to_owned(), last.to_owned()]);
        let task = async move { handler(&db, "UPDATE t SET n = n + :n", &numbers).await };
        assert_eq!(tokio::spawn(task).await.unwrap().is_ok(), succeeds);
        assert_eq!(sum(&one.db).await, 4);
    }
}
