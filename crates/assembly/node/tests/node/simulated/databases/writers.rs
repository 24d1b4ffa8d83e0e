//! Each database has its own writer, which shares the leadership with all others.

use super::{Handle, assert_equal, catalog, fill, insert, open, start, sum, try_write, write};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::sessions::{leader, request_of};
use crate::simulated::world::{LIMIT, World, simulated};
use futures_util::future::join_all;
use sqlrep_service::monitor::{ActivityKind, CancelOutcome};
use sqlrep_service::{
    CommitKind, CommitOptions, End, RunOptions, SessionError, SessionId, SessionOptions,
};
use sqlrep_sql::{Begin, Outcome};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const INSERT: &str = "INSERT INTO t (x) VALUES (1)";

/// Opens a transaction that holds the writer, and has inserted a row with `x` = 100.
async fn hold_writer(database: &Handle) -> SessionId {
    let options = SessionOptions {
        idle_max: LIMIT,
        ..SessionOptions::new(Begin::Immediate)
    };
    let session = database.open(options.into()).await.unwrap();
    let insert = request_of(&["INSERT INTO t (x) VALUES (100)"]);
    database
        .run(session, insert, RunOptions::default())
        .await
        .unwrap();
    session
}

fn an_open_transaction_blocks_only_its_own_database() {
    simulated(async || {
        let mut world = World::new(1);
        let all = ["default", "a", "b"];
        let nodes = start(&mut world, &all).await;
        for (held, node) in all.into_iter().zip(&nodes) {
            let database = open(node, held).await;
            let session = hold_writer(&database).await;
            for name in all {
                let other = open(&nodes[0], name).await;
                let written = timeout(Duration::from_secs(1), try_write(&other, INSERT)).await;
                assert_eq!(written.is_ok(), name != held, "{name} while {held} is held");
            }
            // Neither do the other databases' loads, or changes of the catalog, end it.
            for name in all.into_iter().filter(|name| *name != held) {
                write(node, name, "VACUUM").await;
            }
            catalog(node)
                .fork(held, &format!("{held} 2"))
                .await
                .unwrap();
            database
                .commit(session, CommitKind::Once.into())
                .await
                .unwrap();
        }
        for name in all {
            assert_eq!(sum(&nodes, name).await, 102);
        }
        assert_equal(&nodes).await;
    });
}

fn a_deletion_rolls_back_the_transaction_and_rejects_the_waiting_writes() {
    simulated(async || {
        let mut world = World::new(2);
        let nodes = start(&mut world, &["a"]).await;
        let database = open(&nodes[1], "a").await;
        let session = hold_writer(&database).await;
        let (waiting, id) = tokio::join!(try_write(&database, INSERT), async {
            sleep(Duration::from_millis(100)).await;
            catalog(&nodes[2]).delete("a").await.unwrap()
        });
        assert!(waiting.unwrap_err().is_rejection());
        database
            .commit(session, CommitOptions::default())
            .await
            .unwrap_err();
        catalog(&nodes[0]).undelete(id, "a").await.unwrap();
        assert_eq!(sum(&nodes, "a").await, 0);
    });
}

fn a_commit_is_found_in_its_database_after_the_leader_is_lost() {
    simulated(async || {
        let mut world = World::new(3);
        let mut nodes = start(&mut world, &["a"]).await;
        let lost = nodes.remove(leader(&nodes));
        let database = open(&nodes[0], "a").await;
        let session = hold_writer(&database).await;
        let at = database
            .commit(session, CommitKind::Once.into())
            .await
            .unwrap()
            .at;
        world.network.isolate(lost.id());
        drop(lost);
        let repeated = database.commit(session, CommitKind::Once.into()).await;
        assert_eq!(repeated, Err(SessionError::Ended(End::Committed(Some(at)))));
        assert_eq!(sum(&nodes, "a").await, 100);
    });
}

fn a_waiting_write_is_listed_and_canceled() {
    simulated(async || {
        let mut world = World::new(4);
        let nodes = start(&mut world, &["a"]).await;
        let database = open(&nodes[(leader(&nodes) + 1) % 3], "a").await;
        hold_writer(&database).await;
        let (waiting, outcome) = tokio::join!(try_write(&database, INSERT), async {
            sleep(Duration::from_millis(100)).await;
            let admin = nodes[0].admin();
            let all = admin.monitor().unwrap().activity().await.items;
            let write = all
                .iter()
                .find(|it| it.kind == ActivityKind::Write)
                .unwrap();
            admin.monitor().unwrap().cancel(write.id).await.0
        });
        assert_eq!(outcome, CancelOutcome::Canceled);
        assert!(waiting.unwrap_err().is_rejection());
    });
}

fn a_change_of_the_settings_reaches_open_and_closed_databases() {
    simulated(async || {
        let mut world = World::new(5);
        let nodes = start(&mut world, &["open"]).await;
        let schema = "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p)";
        write(&nodes[0], "open", schema).await;
        catalog(&nodes[0]).fork("open", "closed").await.unwrap();
        write(&nodes[0], "open", "INSERT INTO c VALUES (1)").await;
        let values = [("foreign_keys".to_owned(), "true".to_owned())].into();
        nodes[1]
            .admin()
            .change_settings(values, LIMIT)
            .await
            .unwrap();
        for name in ["open", "closed"] {
            let database = open(&nodes[2], name).await;
            let reply = try_write(&database, "INSERT INTO c VALUES (2)")
                .await
                .unwrap()
                .reply;
            assert!(
                matches!(reply.outcomes[..], [Outcome::Failed(_)]),
                "{reply:?}"
            );
        }
        assert_equal(&nodes).await;
    });
}

/// There are more databases than writers, connections and descriptors stay open.
fn hundreds_of_databases_are_written_across_a_leadership_transfer() {
    simulated(async || {
        let mut world = World::new(6);
        let nodes = start(&mut world, &["template"]).await;
        let names = Vec::from_iter((0..300).map(|number| number.to_string()));
        for name in &names {
            catalog(&nodes[0]).fork("template", name).await.unwrap();
        }
        for (round, node) in nodes.iter().enumerate() {
            let writes = join_all(
                names
                    .iter()
                    .map(|name| insert(node, name, name.parse().unwrap())),
            );
            let admin = nodes[round].admin();
            tokio::join!(writes, admin.step_down(None, LIMIT))
                .1
                .unwrap();
            admin.checkpoint().await.unwrap();
            sleep(Duration::from_secs(4)).await;
        }
        for (x, name) in (0..).zip(&names) {
            assert_eq!(sum(&nodes, name).await, 3 * x);
        }
        assert_equal(&nodes).await;
    });
}

/// Each large write needs several entries in page mode, between which the others continue.
fn large_writes_to_several_databases_survive_a_restart() {
    simulated(async || {
        let mut world = World::new(7);
        let nodes = start(&mut world, &["default", "a", "b"]).await;
        let small = async {
            for _ in 0..20 {
                insert(&nodes[2], "b", 1).await;
                nodes[2].admin().checkpoint().await.unwrap();
            }
        };
        tokio::join!(
            fill(&nodes[0], "default", 90),
            fill(&nodes[1], "a", 90),
            small
        );
        drop(nodes);
        (0..3).for_each(|at| world.power_loss(at, sqlrep_disk::Loss::Everything));
        let nodes = world.ready().await;
        for (name, expected) in [("default", 90), ("a", 90), ("b", 20)] {
            assert_eq!(sum(&nodes, name).await, expected);
        }
        assert_equal(&nodes).await;
    });
}

/// In page mode, the first part makes a cut necessary, and the others take longer than it may wait.
fn a_slow_split_set_is_not_interrupted_by_a_cut() {
    simulated(async || {
        let mut world = World::new(8);
        world.cost = |worker| Duration::from_micros(if worker == "writer" { 700_000 } else { 50 });
        let nodes = start(&mut world, &["a"]).await;
        fill(&nodes[0], "a", 260).await;
        assert_eq!(sum(&nodes, "a").await, 260);
    });
}

test_in_both_modes!(
    a_slow_split_set_is_not_interrupted_by_a_cut,
    an_open_transaction_blocks_only_its_own_database,
    a_deletion_rolls_back_the_transaction_and_rejects_the_waiting_writes,
    a_commit_is_found_in_its_database_after_the_leader_is_lost,
    a_waiting_write_is_listed_and_canceled,
    a_change_of_the_settings_reaches_open_and_closed_databases,
    hundreds_of_databases_are_written_across_a_leadership_transfer,
    large_writes_to_several_databases_survive_a_restart,
);
