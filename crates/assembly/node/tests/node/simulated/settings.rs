//! Changes of the switches among the cluster settings, at run time and through a node's options.

use super::divergence::wait_until_converged;
use super::mode::test_in_both_modes;
use super::sessions::{commit, run};
use super::world::{LIMIT, World, rows, simulated, write};
use sqlrep_core::ReadLevel;
use sqlrep_disk::Loss;
use sqlrep_node::Node;
use sqlrep_service::{OpenOptions, Role, SessionKind, SessionOptions};
use sqlrep_sql::{Begin, Outcome, Request, Rules, Statement, Value};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

fn values(pairs: &[(&str, bool)]) -> BTreeMap<String, String> {
    let text = |(name, on): &(&str, bool)| ((*name).to_owned(), on.to_string());
    pairs.iter().map(text).collect()
}

async fn set(node: &Node, name: &str, on: bool) {
    let admin = node.admin();
    let changed = admin.change_settings(values(&[(name, on)]), LIMIT).await;
    assert_eq!(changed.unwrap()[name], on.to_string());
    assert_eq!(node.status().settings[name], on.to_string());
}

async fn assert_everywhere(nodes: &[Node], name: &str, on: bool) {
    for node in nodes {
        Box::pin(node.ready(LIMIT)).await.unwrap();
        assert_eq!(node.status().settings[name], on.to_string(), "{name}");
    }
}

/// Restarts the node at index `at` with the given settings in its options.
async fn restart(world: &mut World, nodes: &mut Vec<Node>, at: usize, flags: &[(&str, bool)]) {
    Box::pin(nodes.remove(at).stop()).await;
    world.cluster_settings = values(flags);
    nodes.insert(at, world.start_one(at).await.unwrap());
    Box::pin(nodes[at].ready(LIMIT)).await.unwrap();
}

async fn create_tables(node: &Node) {
    write(node, "CREATE TABLE p (id INTEGER PRIMARY KEY)".to_owned()).await;
    write(node, "CREATE TABLE c (p REFERENCES p)".to_owned()).await;
}

/// Tries to insert a row without a parent, and returns whether that was rejected.
async fn rejects_orphan(node: &Node, id: i64) -> bool {
    let request = Request::execute(format!("INSERT INTO c VALUES ({id})"));
    let response = Box::pin(node.execute(request)).await.unwrap();
    match &response.reply.outcomes[0] {
        Outcome::Failed(error) => {
            assert_eq!(error.message, "FOREIGN KEY constraint failed");
            true
        }
        _ => false,
    }
}

async fn assert_orphans(nodes: &[Node], expected: &[i64]) {
    let expected = expected.iter().map(|id| vec![Value::Integer(*id)]);
    let expected: Vec<_> = expected.collect();
    for node in nodes {
        let found = rows(node, "SELECT p FROM c", ReadLevel::Linearizable).await;
        assert_eq!(found.unwrap(), expected);
    }
    wait_until_converged(nodes).await;
}

fn leader(nodes: &[Node]) -> usize {
    let leads = |node: &Node| node.status().role == Role::Leader;
    nodes.iter().position(leads).unwrap()
}

fn an_upgraded_cluster_gets_the_safe_defaults_once_unless_a_flag_is_off() {
    simulated(async || {
        let mut world = World::new(1);
        world.rules_max = Rules::V5;
        for node in world.ready().await {
            Box::pin(node.stop()).await;
        }
        world.rules_max = Rules::default();
        world.cluster_settings = values(&[("driver_drop_keeps_rows", false)]);
        let mut nodes = world.ready().await;
        sleep(Duration::from_secs(5)).await;
        for name in ["writers_wait", "key_expiry_by_age"] {
            assert_everywhere(&nodes, name, true).await;
        }
        for name in [
            "driver_drop_keeps_rows",
            "driver_foreign_keys",
            "foreign_keys",
        ] {
            assert_everywhere(&nodes, name, false).await;
        }

        set(&nodes[1], "key_expiry_by_age", false).await;
        for at in 0..3 {
            restart(&mut world, &mut nodes, at, &[]).await;
        }
        sleep(Duration::from_secs(5)).await;
        assert_everywhere(&nodes, "key_expiry_by_age", false).await;

        Box::pin(nodes.remove(0).stop()).await;
        world.rules_max = Rules::V5;
        let error = world.start_one(0).await.err().unwrap().to_string();
        assert!(error.contains("writers_wait needs version 6"), "{error}");
    });
}

fn the_flag_of_a_node_that_joins_during_an_upgrade_keeps_a_safe_default_off() {
    simulated(async || {
        let mut world = World::new(8);
        world.rules_max = Rules::V5;
        let mut nodes = world.ready().await;
        world.rules_max = Rules::default();
        world.cluster_settings = values(&[("writers_wait", false)]);
        nodes.push(world.add_node().await);
        sleep(Duration::from_secs(5)).await;

        for at in 0..3 {
            restart(&mut world, &mut nodes, at, &[]).await;
        }
        sleep(Duration::from_secs(5)).await;
        assert_everywhere(&nodes, "key_expiry_by_age", true).await;
        assert_everywhere(&nodes, "writers_wait", false).await;
    });
}

/// Each write runs under the setting at its position in the log, also when the log is replayed.
fn foreign_keys_change_at_one_log_position() {
    simulated(async || {
        let mut world = World::new(2);
        let nodes = world.ready().await;
        create_tables(&nodes[0]).await;
        for (id, on) in (1..).zip([false, true, false, true]) {
            set(&nodes[usize::try_from(id).unwrap() % 3], "foreign_keys", on).await;
            assert_eq!(rejects_orphan(&nodes[0], id).await, on);
            for node in &nodes {
                let read = rows(node, "PRAGMA foreign_keys", ReadLevel::Linearizable).await;
                assert_eq!(read.unwrap(), [[Value::Integer(on.into())]]);
            }
        }
        for at in 0..3 {
            world.power_loss(at, Loss::Everything);
        }
        for node in nodes {
            Box::pin(node.stop()).await;
        }
        let nodes = world.ready().await;
        assert!(nodes[0].status().metrics["replayed_entries"] > 4.0);
        assert!(rejects_orphan(&nodes[1], 5).await);
        assert_orphans(&nodes, &[1, 3]).await;
    });
}

fn a_snapshot_carries_the_change_to_a_lagging_node() {
    simulated(async || {
        let mut world = World::new(3);
        world.log_retention_entries = 1;
        let nodes = world.ready().await;
        let (from, to) = (&nodes[leader(&nodes)], &nodes[(leader(&nodes) + 1) % 3]);
        create_tables(from).await;
        world.network.isolate(to.id());
        assert!(!rejects_orphan(from, 1).await);
        set(from, "foreign_keys", true).await;
        let changed = from.status().log.applied.map(|at| at.index);
        for round in 0.. {
            if from.status().log.purged.map(|at| at.index) >= changed {
                break;
            }
            assert!(round < 1000, "the log is not purged");
            write(from, "INSERT INTO p VALUES (NULL)".to_owned()).await;
            sleep(Duration::from_secs(1)).await;
            from.admin().checkpoint().await.unwrap();
        }
        world.network.heal();
        assert_everywhere(&nodes, "foreign_keys", true).await;
        assert!(from.status().metrics["snapshot_sent_bytes_total"] > 0.0);
        from.admin().step_down(Some(to.id()), LIMIT).await.unwrap();
        assert!(rejects_orphan(to, -1).await);
        assert_orphans(&nodes, &[1]).await;
    });
}

fn a_transaction_that_spans_the_change_cannot_commit_an_orphan() {
    simulated(async || {
        let mut world = World::new(4);
        let nodes = world.ready().await;
        create_tables(&nodes[0]).await;
        for is_private in [true, false] {
            let (database, options) = (nodes[1].database(), SessionOptions::new(Begin::Immediate));
            let session = match is_private {
                true => {
                    database
                        .open(OpenOptions::new(options, SessionKind::Optimistic))
                        .await
                }
                false => database.open(options.into()).await,
            };
            let session = session.unwrap();
            let insert = ["INSERT INTO c VALUES (1)"];
            run(&nodes[1], session, &insert).await.unwrap();
            set(&nodes[0], "foreign_keys", true).await;
            commit(&nodes[1], session).await.unwrap_err();
            set(&nodes[0], "foreign_keys", false).await;
        }
        assert_orphans(&nodes, &[]).await;
    });
}

fn a_change_that_commits_after_its_timeout_takes_effect_on_the_leader() {
    simulated(async || {
        let mut world = World::new(5);
        let nodes = world.ready().await;
        let node = &nodes[leader(&nodes)];
        create_tables(node).await;
        world.network.set_latency(Duration::from_millis(5));
        let (admin, on) = (node.admin(), values(&[("foreign_keys", true)]));
        let late = admin.change_settings(on, Duration::from_millis(3)).await;
        late.unwrap_err();
        sleep(Duration::from_secs(1)).await;
        assert_everywhere(&nodes, "foreign_keys", true).await;
        assert!(rejects_orphan(node, 1).await);
    });
}

fn a_flag_is_applied_once_at_the_start_that_adds_it() {
    const OFF: &[(&str, bool)] = &[("foreign_keys", false)];
    const ON: &[(&str, bool)] = &[("foreign_keys", true)];
    simulated(async || {
        let mut world = World::new(6);
        world.cluster_settings = values(OFF);
        let mut nodes = world.ready().await;
        create_tables(&nodes[0]).await;
        restart(&mut world, &mut nodes, 0, ON).await;
        assert!(rejects_orphan(&nodes[0], 1).await);
        // Neither an unchanged command line nor a missing flag reverts the change.
        for (at, flags) in [(1, OFF), (2, &[]), (0, ON), (1, OFF)] {
            restart(&mut world, &mut nodes, at, flags).await;
            assert_everywhere(&nodes, "foreign_keys", true).await;
        }
        set(&nodes[2], "foreign_keys", false).await;
        assert_everywhere(&nodes, "foreign_keys", false).await;
        restart(&mut world, &mut nodes, 0, ON).await;
        assert!(!rejects_orphan(&nodes[0], 2).await);
        restart(&mut world, &mut nodes, 1, ON).await;
        assert!(rejects_orphan(&nodes[1], 3).await);
        assert_everywhere(&nodes, "foreign_keys", true).await;
        restart(&mut world, &mut nodes, 0, OFF).await;
        assert!(!rejects_orphan(&nodes[0], 4).await);
        assert_orphans(&nodes, &[2, 4]).await;
    });
}

/// In statement mode the setting decides the bytes, so a replay must not use its newest value.
fn the_change_feed_switches_at_one_log_position() {
    simulated(async || {
        let mut world = World::new(8);
        world.cluster_settings = values(&[("change_feed", true)]);
        let mut nodes = world.ready().await;
        assert_everywhere(&nodes, "change_feed", true).await;
        create_tables(&nodes[0]).await;
        let inserts = Request {
            statements: ["INSERT INTO p DEFAULT VALUES"; 3]
                .map(Statement::text)
                .into(),
            ..Request::default()
        };
        for on in [false, true, false] {
            Box::pin(nodes[0].execute(inserts.clone())).await.unwrap();
            set(&nodes[1], "change_feed", on).await;
        }
        Box::pin(nodes[0].execute(inserts)).await.unwrap();
        wait_until_converged(&nodes).await;
        world.power_loss(2, Loss::Everything);
        restart(&mut world, &mut nodes, 2, &[]).await;
        restart(&mut world, &mut nodes, 2, &[("change_feed", true)]).await;
        assert_everywhere(&nodes, "change_feed", true).await;
        wait_until_converged(&nodes).await;
        for node in &nodes {
            assert!(node.status().metrics["checksum_mismatches_total"] < 1.0);
        }
        Box::pin(nodes.remove(0).stop()).await;
        world.rules_max = Rules::V6;
        let error = world.start_one(0).await.err().unwrap().to_string();
        assert!(error.contains("change_feed needs version 7"), "{error}");
    });
}

fn founding_members_can_be_restarted_with_matching_settings() {
    simulated(async || {
        let mut world = World::with_size(7, 2);
        let first = world.start_one(0).await.unwrap();
        world.cluster_settings = values(&[("writers_wait", false)]);
        let second = world.start_one(1).await.unwrap();
        let error = first.entered().await.unwrap_err().to_string();
        assert!(error.contains("writers_wait of the node"), "{error}");
        for node in [first, second] {
            Box::pin(node.stop()).await;
        }
        let nodes = world.ready().await;
        assert_everywhere(&nodes, "writers_wait", false).await;
    });
}

test_in_both_modes!(
    an_upgraded_cluster_gets_the_safe_defaults_once_unless_a_flag_is_off,
    the_flag_of_a_node_that_joins_during_an_upgrade_keeps_a_safe_default_off,
    foreign_keys_change_at_one_log_position,
    the_change_feed_switches_at_one_log_position,
    a_snapshot_carries_the_change_to_a_lagging_node,
    a_transaction_that_spans_the_change_cannot_commit_an_orphan,
    a_change_that_commits_after_its_timeout_takes_effect_on_the_leader,
    a_flag_is_applied_once_at_the_start_that_adds_it,
    founding_members_can_be_restarted_with_matching_settings,
);
