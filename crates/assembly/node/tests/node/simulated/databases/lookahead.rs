//! Rule 49: in statement mode, a long write in one database doesn't delay the others.

use super::feed::{history, start_with_feed};
use super::{assert_equal, catalog, insert, open, start, sum, sum_at, try_write, write};
use crate::changes::Seen;
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::request_of;
use crate::simulated::world::{World, simulated};
use sqlrep_core::{IdempotencyKey, KeyLimits, ReadLevel, WriteError};
use sqlrep_disk::Loss;
use sqlrep_node::Node;
use sqlrep_service::{CommitKind, RunOptions, SessionOptions, WriteOptions};
use sqlrep_sql::Begin;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LONG: Duration = Duration::from_secs(4);
const ALL: [&str; 3] = ["default", "a", "b"];

thread_local! {
    static IS_SLOW: Cell<bool> = const { Cell::new(false) };
}

fn world(seed: u64) -> World {
    let mut world = World::new(seed);
    world.cost = |worker| match worker == "apply" && IS_SLOW.get() {
        true => LONG,
        false => Duration::from_micros(50),
    };
    world
}

/// Inserts 100 into `name`, which occupies the apply worker of every node while `others` runs.
async fn during_long_write(nodes: &[Node], name: &str, others: impl Future<Output = ()>) {
    // No earlier entry must be left for the slow turn.
    sleep(3 * LONG).await;
    let began = Instant::now();
    IS_SLOW.set(true);
    tokio::join!(biased; insert(&nodes[0], name, 100), async {
        sleep(LONG / 8).await;
        IS_SLOW.set(false);
        others.await;
    });
    assert!(began.elapsed() >= LONG);
}

fn other_databases_are_written_and_read_meanwhile() {
    simulated(async || {
        let mut world = world(1);
        let nodes = start(&mut world, &ALL).await;
        for busy in ALL {
            let others = async {
                let began = Instant::now();
                for name in ALL.into_iter().filter(|name| *name != busy) {
                    for node in &nodes {
                        let database = open(node, name).await;
                        let before = sum_at(&database, ReadLevel::Linearizable).await;
                        insert(node, name, 1).await;
                        let session = database.open(SessionOptions::new(Begin::Immediate).into());
                        let session = session.await.unwrap();
                        let insert = request_of(&["INSERT INTO t (x) VALUES (1)"]);
                        database
                            .run(session, insert, RunOptions::default())
                            .await
                            .unwrap();
                        database
                            .commit(session, CommitKind::Once.into())
                            .await
                            .unwrap();
                        for level in [ReadLevel::Weak, ReadLevel::Strong] {
                            assert_eq!(sum_at(&database, level).await, before + 2);
                        }
                    }
                }
                assert!(began.elapsed() < LONG / 2, "{busy} delayed the others");
                assert!(sum(&nodes, busy).await >= 100, "the read must wait");
            };
            during_long_write(&nodes, busy, others).await;
        }
        assert_equal(&nodes).await;
        nodes[0].admin().checkpoint().await.unwrap();
        drop(nodes);
        (0..3).for_each(|at| world.power_loss(at, Loss::Everything));
        let nodes = world.ready().await;
        for name in ALL {
            assert_eq!(sum(&nodes, name).await, 112);
        }
        assert_equal(&nodes).await;
    });
}

fn a_retry_is_not_executed_again_and_delays_only_its_database() {
    simulated(async || {
        let nodes = start(&mut world(2), &ALL).await;
        let retries = async {
            for (attempt, node) in nodes.iter().enumerate() {
                let options = WriteOptions {
                    key: Some(IdempotencyKey::new("key").unwrap()),
                    ..WriteOptions::default()
                };
                let (database, insert) = (open(node, "b").await, "INSERT INTO t (x) VALUES (1)");
                let response = database.execute(request_of(&[insert]), options).await;
                assert_eq!(response.unwrap().replayed, attempt > 0);
            }
        };
        let others = async {
            sleep(LONG / 8).await;
            let began = Instant::now();
            insert(&nodes[1], "default", 1).await;
            assert!(
                began.elapsed() < LONG / 8,
                "the retry delayed another database"
            );
        };
        let both = async {
            tokio::join!(biased; retries, others);
        };
        during_long_write(&nodes, "a", both).await;
        assert_eq!(sum(&nodes, "b").await, 1);
    });
}

fn an_expiry_of_keys_delays_no_database() {
    simulated(async || {
        let mut world = world(5);
        world.configure = |_, options| {
            // The keys reach this age during the long write.
            options.key_age = 3 * LONG + LONG / 8;
            options.key_limits = Some(KeyLimits {
                table_bytes: 500,
                ..KeyLimits::default()
            });
        };
        let nodes = start(&mut world, &ALL).await;
        let database = open(&nodes[0], "b").await;
        let keyed = async |number: i64| {
            let options = WriteOptions {
                key: Some(IdempotencyKey::new(&number.to_string()).unwrap()),
                ..WriteOptions::default()
            };
            let insert = request_of(&["INSERT INTO t (x) VALUES (1)"]);
            database.execute(insert, options).await.map(drop)
        };
        let mut count = 0;
        while keyed(count).await != Err(WriteError::KeyTableFull) {
            count += 1;
            assert!(count < 100);
        }
        let others = async {
            let last = || nodes[0].status().log.last;
            let (began, before) = (Instant::now(), last());
            while last() == before {
                assert!(began.elapsed() < LONG * 3 / 4, "no expiry was proposed");
                sleep(LONG / 100).await;
            }
            let proposed = Instant::now();
            insert(&nodes[1], "default", 1).await;
            assert!(proposed.elapsed() < LONG / 16, "the expiry delayed a write");
        };
        during_long_write(&nodes, "a", others).await;
        sleep(LONG).await;
        keyed(count).await.unwrap();
        assert_eq!(sum(&nodes, "b").await, count + 1);
        assert_equal(&nodes).await;
    });
}

fn a_fork_has_no_later_write_of_its_source() {
    simulated(async || {
        let nodes = start(&mut world(3), &ALL).await;
        let leader = &nodes[crate::simulated::sessions::leader(&nodes)];
        sleep(3 * LONG).await;
        // The fork looks its source up before the long write, and is committed after it.
        let fork = catalog(leader).fork("b", "copy");
        let (a, b) = (open(leader, "a").await, open(leader, "b").await);
        let (forked, ()) = tokio::join!(biased; fork, async {
            IS_SLOW.set(true);
            tokio::join!(biased; try_write(&a, "INSERT INTO t (x) VALUES (1)"), async {
                sleep(LONG / 8).await;
                IS_SLOW.set(false);
                try_write(&b, "INSERT INTO t (x) VALUES (1)").await.unwrap();
            }).0.unwrap();
        });
        forked.unwrap();
        assert_eq!((sum(&nodes, "copy").await, sum(&nodes, "b").await), (0, 1));
        assert_equal(&nodes).await;
    });
}

/// The power fails after the next checkpoint, which must not contain half of the early entries.
fn early_entries_survive_cuts_checkpoints_and_the_change_feed() {
    simulated(async || {
        let mut world = world(4);
        world.configure = |_, options| options.checkpoint.entries_max = 1;
        let nodes = start_with_feed(&mut world, &ALL).await;
        for busy in ALL {
            let others = async {
                for name in ALL.into_iter().filter(|name| *name != busy) {
                    for x in 1..=3 {
                        write(
                            &nodes[1],
                            name,
                            &format!("INSERT INTO t VALUES ({x}, random())"),
                        )
                        .await;
                    }
                }
            };
            during_long_write(&nodes, busy, others).await;
        }
        drop(nodes);
        (0..3).for_each(|at| world.power_loss(at, Loss::Everything));
        let nodes = world.ready().await;
        for (turn, name) in ALL.into_iter().enumerate() {
            let mut rows = vec![1, 2, 3, 1, 2, 3];
            rows.insert(3 * turn, 100);
            let expected = [Seen::Schema]
                .into_iter()
                .chain(rows.into_iter().map(Seen::Row));
            for node in &nodes {
                assert_eq!(history(node, name).await, Vec::from_iter(expected.clone()));
            }
            assert_eq!(sum(&nodes, name).await, 112);
        }
        assert_equal(&nodes).await;
    });
}

test_in_mode!(
    statement, Statement:
    other_databases_are_written_and_read_meanwhile,
    a_retry_is_not_executed_again_and_delays_only_its_database,
    an_expiry_of_keys_delays_no_database,
    a_fork_has_no_later_write_of_its_source,
    early_entries_survive_cuts_checkpoints_and_the_change_feed,
);
