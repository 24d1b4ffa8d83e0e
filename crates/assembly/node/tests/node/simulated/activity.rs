//! Listing and canceling transactions and waiting writes. A statement takes no simulated time, so
//! the end-to-end tests cover the cancellation of running statements.

use super::mode::test_in_both_modes;
use super::sessions::{leader, query_integer, request_of, start_with_rows};
use super::world::{LIMIT, World, simulated};
use sqlrep_core::{IdempotencyKey, Retry};
use sqlrep_node::Node;
use sqlrep_service::monitor::{Activity, ActivityKind, CancelOutcome};
use sqlrep_service::{
    BatchedWrite, CommitOptions, RunOptions, SessionId, SessionOptions, WriteOptions,
};
use sqlrep_sql::Begin;
use std::time::Duration;
use tokio::time::sleep;

const COUNT: &str = "SELECT count(*) FROM t";

async fn activity(node: &Node) -> Vec<Activity> {
    sleep(Duration::from_millis(100)).await;
    let all = node.admin().monitor().unwrap().activity().await;
    assert_eq!(all.missing, []);
    all.items
}

async fn cancel(node: &Node, activity: &Activity) -> CancelOutcome {
    node.admin().monitor().unwrap().cancel(activity.id).await.0
}

fn transaction_and_the_writes_behind_it_are_listed_and_canceled_from_any_node() {
    simulated(async || {
        let mut world = World::new(1);
        let nodes = start_with_rows(&mut world).await;
        let at = leader(&nodes);
        let (client, operator) = (&nodes[(at + 1) % 3], &nodes[(at + 2) % 3]);
        let before = query_integer(client, COUNT).await;
        let options = SessionOptions {
            idle_max: LIMIT,
            ..SessionOptions::new(Begin::Immediate)
        };
        let database = client.database();
        let session = database.open(options.clone().into()).await.unwrap();
        database
            .run(
                session,
                request_of(&["DELETE FROM t WHERE id > 0"]),
                RunOptions::default(),
            )
            .await
            .unwrap();

        let key = Some(IdempotencyKey::new("key").unwrap());
        for (node, key) in [(client, None), (client, key), (&nodes[at], None)] {
            let (database, wait_max) = (node.database(), None);
            let insert = request_of(&["INSERT INTO t (x) VALUES ('hush')"]);
            let write = database.execute(
                insert,
                WriteOptions {
                    wait_max,
                    key,
                    ..WriteOptions::default()
                },
            );
            let (written, outcome) = tokio::join!(write, async {
                let all = activity(operator).await;
                let shown = Vec::from_iter(
                    all.iter()
                        .map(|it| (it.kind, it.is_idle, it.holds_writer, &*it.sql)),
                );
                let holder = (
                    ActivityKind::Transaction,
                    true,
                    true,
                    "DELETE FROM t WHERE id > ?",
                );
                let waiting = (
                    ActivityKind::Write,
                    false,
                    false,
                    "INSERT INTO t (x) VALUES (?)",
                );
                assert_eq!(shown, [holder, waiting]);
                assert_eq!((all[0].node, all[1].node), (client.id(), node.id()));
                cancel(operator, &all[1]).await
            });
            assert_eq!(outcome, CancelOutcome::Canceled);
            assert_eq!(written.unwrap_err().retry(), Retry::Useless);
        }
        let (second, outcome) = tokio::join!(database.open(options.into()), async {
            cancel(operator, &activity(operator).await[1]).await
        });
        assert!(second.is_err() && outcome == CancelOutcome::Canceled);

        let holder = activity(operator).await.remove(0);
        assert_eq!(cancel(operator, &holder).await, CancelOutcome::Canceled);
        let error = database
            .commit(session, CommitOptions::default())
            .await
            .unwrap_err();
        assert!(error.to_string().contains("canceled"), "{error}");
        assert_eq!(cancel(operator, &holder).await, CancelOutcome::NotFound);
        sleep(LIMIT).await;
        assert_eq!(activity(operator).await, []);
        assert_eq!(query_integer(client, COUNT).await, before);
    });
}

/// Opens a transaction that holds the writer until it ends.
async fn hold_writer(node: &Node) -> SessionId {
    let options = SessionOptions {
        idle_max: LIMIT,
        ..SessionOptions::new(Begin::Immediate)
    };
    node.database().open(options.into()).await.unwrap()
}

/// Returns three writes, whose texts end in `c0`, `c1` and `c2`.
fn batch(number: usize) -> Vec<BatchedWrite> {
    let write = |at| {
        let insert = format!("INSERT INTO t (x) SELECT 1 AS c{at}");
        let key = IdempotencyKey::new(&format!("{number}-{at}"));
        BatchedWrite::new(request_of(&[&insert]), key.unwrap())
    };
    (0..3).map(write).collect()
}

fn canceled_write_of_a_batch_is_not_retried_after_the_leader_dies() {
    simulated(async || {
        let mut world = World::new(6);
        let mut nodes = start_with_rows(&mut world).await;
        let dying = nodes.remove(leader(&nodes));
        let (node, database) = (&nodes[0], nodes[0].database());
        hold_writer(node).await;
        let (results, ()) = tokio::join!(database.execute_batch(batch(0)), async {
            let all = activity(node).await;
            let write = all.iter().find(|it| it.sql.ends_with("c1")).unwrap();
            assert_eq!(cancel(node, write).await, CancelOutcome::Canceled);
            world.network.isolate(dying.id());
            drop(dying);
        });
        let retries = Vec::from_iter(results.into_iter().map(|it| it.unwrap_err().retry()));
        assert_eq!(
            retries,
            [Retry::Ambiguous, Retry::Useless, Retry::Ambiguous]
        );
    });
}

fn waiting_write_of_a_batch_is_canceled_and_the_others_run() {
    simulated(async || {
        let mut world = World::new(4);
        let nodes = start_with_rows(&mut world).await;
        let before = query_integer(&nodes[0], COUNT).await;
        for (canceled, node) in nodes.iter().enumerate() {
            let session = hold_writer(node).await;
            let database = node.database();
            let (results, ()) = tokio::join!(database.execute_batch(batch(canceled)), async {
                let (all, name) = (activity(&nodes[0]).await, format!("c{canceled}"));
                let write = all.iter().find(|it| it.sql.ends_with(&name)).unwrap();
                assert_eq!(cancel(&nodes[0], write).await, CancelOutcome::Canceled);
                assert_eq!(activity(&nodes[0]).await.len(), all.len() - 1);
                database.rollback(session).await.unwrap();
            });
            let failed = Vec::from_iter(results.iter().map(Result::is_err));
            assert_eq!(failed, [0, 1, 2].map(|at| at == canceled));
        }
        assert_eq!(query_integer(&nodes[0], COUNT).await, before + 6);
    });
}

fn scheduled_vacuum_is_listed_and_canceled() {
    simulated(async || {
        let mut world = World::new(5);
        let nodes = start_with_rows(&mut world).await;
        hold_writer(&nodes[0]).await;
        let (vacuumed, outcome) = tokio::join!(Box::pin(nodes[1].vacuum()), async {
            let all = activity(&nodes[2]).await;
            cancel(&nodes[2], all.iter().find(|it| it.sql == "VACUUM").unwrap()).await
        });
        let error = vacuumed.unwrap_err().to_string();
        assert!(error.contains("canceled"), "{error}");
        assert_eq!(outcome, CancelOutcome::Canceled);
    });
}

fn proposed_write_is_too_late_to_cancel_and_a_silent_member_is_named() {
    simulated(async || {
        let mut world = World::new(2);
        let nodes = start_with_rows(&mut world).await;
        let node = &nodes[leader(&nodes)];
        let (admin, database) = (node.admin(), node.database());
        let monitor = admin.monitor().unwrap();
        assert_eq!(monitor.problems().await.items, []);
        world.network.isolate(node.id());
        let write = database.execute(request_of(&["DELETE FROM t"]), WriteOptions::default());
        let (written, ()) = tokio::join!(biased; write, async {
            let all = monitor.activity().await;
            assert_eq!((all.items.len(), all.missing.len()), (1, 2));
            assert_eq!(monitor.cancel(all.items[0].id).await.0, CancelOutcome::TooLate);
        });
        assert_eq!(written.unwrap_err().retry(), Retry::Ambiguous);
        let kinds = Vec::from_iter(monitor.own_problems().into_iter().map(|it| it.kind));
        assert_eq!(
            kinds,
            ["no_leader", "member_unreachable", "member_unreachable"]
        );
    });
}

fn statistics_of_all_nodes_are_summed_by_statement() {
    simulated(async || {
        let mut world = World::new(3);
        let nodes = start_with_rows(&mut world).await;
        let admin = nodes[0].admin();
        assert!(
            !admin
                .monitor()
                .unwrap()
                .statistics(None, true)
                .await
                .items
                .is_empty()
        );
        for (number, node) in (100..).zip(&nodes) {
            let insert = format!("INSERT INTO t (id) VALUES ({number}), ({number}0)");
            let request = request_of(&[&insert, "-- nothing", &insert, "SELECT 'it's hush'"]);
            node.database()
                .execute(request, WriteOptions::default())
                .await
                .unwrap();
        }
        let all = admin.monitor().unwrap().statistics(None, false).await.items;
        let shown = Vec::from_iter(
            all.iter()
                .map(|(sql, it)| (&**sql, it.calls, it.errors, it.rows)),
        );
        assert_eq!(shown, [("INSERT INTO t (id) VALUES (?), …", 6, 3, 6)]);
    });
}

fn transactions_and_queued_writes_name_their_database() {
    simulated(async || {
        let nodes = super::databases::start(&mut World::new(4), &["default", "acme"]).await;
        let admin = nodes[0].admin();
        let statistics = async || admin.monitor().unwrap().statistics(None, true).await.items;
        for (name, expected) in [("acme", Some("acme")), ("default", None)] {
            statistics().await;
            let database = nodes[0].catalog().open(name).await.unwrap();
            let session = database
                .open(SessionOptions::new(Begin::Immediate).into())
                .await
                .unwrap();
            database
                .run(
                    session,
                    request_of(&["DELETE FROM t"]),
                    RunOptions::default(),
                )
                .await
                .unwrap();
            database
                .commit(session, CommitOptions::default())
                .await
                .unwrap();
            let queued = request_of(&["UPDATE t SET x = 1"]);
            let write = BatchedWrite {
                listing: database.list_queued(&queued, &Default::default()),
                ..BatchedWrite::new(queued, IdempotencyKey::new(name).unwrap())
            };
            assert!(database.execute_batch(vec![write]).await[0].is_ok());
            let all = statistics().await;
            let named = Vec::from_iter(all.iter().map(|(_, it)| it.database.as_deref()));
            assert_eq!(named, [expected; 2]);
        }
    });
}

test_in_both_modes!(
    transaction_and_the_writes_behind_it_are_listed_and_canceled_from_any_node,
    waiting_write_of_a_batch_is_canceled_and_the_others_run,
    canceled_write_of_a_batch_is_not_retried_after_the_leader_dies,
    scheduled_vacuum_is_listed_and_canceled,
    proposed_write_is_too_late_to_cancel_and_a_silent_member_is_named,
    statistics_of_all_nodes_are_summed_by_statement,
    transactions_and_queued_writes_name_their_database,
);
