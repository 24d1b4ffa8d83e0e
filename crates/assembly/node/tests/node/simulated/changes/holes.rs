//! Nodes that lack events, and fetch them from the other members.

use super::{SECOND, assert_unavailable, insert, set_feed, start, then_rows, wait_until};
use crate::changes::{Seen, feed, history, now, read_all, seen};
use crate::simulated::divergence::{alter_database, wait_until_converged};
use crate::simulated::mode::{test_in_both_modes, test_in_mode};
use crate::simulated::world::{LIMIT, World, simulated, write};
use sqlrep_changes::{Event, GapReason, Value};
use sqlrep_disk::{Disk, Fault, Loss, Operation, SimulatedDisk};
use sqlrep_node::Node;
use sqlrep_service::FeedStart;
use sqlrep_store::{Options, Store};
use std::sync::Arc;
use tokio::time::sleep;

/// Returns a world whose nodes keep almost none of their Raft logs.
fn forgetful(seed: u64) -> World {
    let mut world = World::new(seed);
    world.log_retention_entries = 1;
    world
}

/// Makes `node` purge its Raft log, so that it can only send a snapshot.
async fn purge(node: &Node) {
    let needed = now(node).await.position.index - 2;
    for _ in 0..100 {
        node.admin().checkpoint().await.unwrap();
        sleep(SECOND).await;
        if node
            .status()
            .log
            .purged
            .is_some_and(|at| at.index.0 >= needed)
        {
            return;
        }
    }
    panic!("the log was not purged: {:?}", node.status().log);
}

fn applied(node: &Node) -> u64 {
    node.admin().applied_index().map_or(0, |index| index.0)
}

/// Stops the nodes in a state from which they replay no entries.
async fn checkpoint_and_stop(nodes: Vec<Node>) {
    for node in &nodes {
        node.admin().checkpoint().await.unwrap();
    }
    for node in nodes {
        Box::pin(node.stop()).await;
    }
}

fn delete_change_log(disk: &SimulatedDisk) {
    for name in disk.list("changes").unwrap() {
        disk.remove(&format!("changes/{name}")).unwrap();
    }
}

fn events_skipped_by_a_snapshot_survive_the_leader_that_sent_it() {
    simulated(async || {
        let mut world = forgetful(71);
        let (nodes, [leader, lagging, _]) = start(&mut world).await;
        let (leader, lagging) = (&nodes[leader], &nodes[lagging]);
        world.network.isolate(lagging.id());
        insert(leader, 1..=5, 300_000).await;
        // This entry needs two chunks.
        insert(leader, 6..=6, 4_500_000).await;
        insert(leader, 7..=10, 0).await;
        purge(leader).await;
        let expected = history(leader).await;
        assert_eq!(seen(&expected), then_rows(Seen::Schema, 1..=10));
        let last = expected[10].position.index;
        world.network.set_latency(SECOND / 100);
        world.network.heal();
        wait_until("the snapshot is installed", || applied(lagging) >= last).await;
        world.network.isolate(leader.id());
        assert!(feed(lagging).status().complete_after >= Some(last));
        assert!(history(lagging).await == expected);
        assert_eq!(feed(lagging).status().failure, None);
    });
}

fn events_survive_the_replacement_of_every_node() {
    simulated(async || {
        let mut world = forgetful(72);
        let (mut nodes, _) = start(&mut world).await;
        let complete_after = feed(&nodes[0]).status().complete_after;
        for round in 0..3 {
            insert(&nodes[0], 5 * round + 1..=5 * round + 5, 100).await;
            for node in &nodes {
                purge(node).await;
            }
            let old = nodes.remove(0);
            assert!(old.leave(LIMIT).await);
            Box::pin(old.stop()).await;
            let new = world.add_node().await;
            // Nothing reads from the new node, which must fetch the events by itself.
            let is_complete = || feed(&new).status().complete_after == complete_after;
            wait_until("the new node has all events", is_complete).await;
            nodes.push(new);
        }
        for node in &nodes {
            assert_eq!(seen(&history(node).await), then_rows(Seen::Schema, 1..=15));
        }
    });
}

fn a_node_that_missed_an_overflow_or_a_switch_reports_one_gap() {
    for reason in [GapReason::Expired, GapReason::Disabled] {
        simulated(async || {
            let mut world = forgetful(73);
            world.change_feed_bytes_max = 256 << 10;
            let (nodes, [leader, lagging, _]) = start(&mut world).await;
            let (leader, lagging) = (&nodes[leader], &nodes[lagging]);
            let after = now(lagging).await;
            world.network.isolate(lagging.id());
            if reason == GapReason::Disabled {
                set_feed(leader, false).await;
            }
            insert(leader, 1..=40, 10_000).await;
            set_feed(leader, true).await;
            insert(leader, 41..=45, 0).await;
            purge(leader).await;
            world.network.heal();
            wait_until_converged(&nodes).await;
            let events = seen(&read_all(lagging, after).await);
            let Seen::Row(oldest @ 10..=41) = events[1] else {
                panic!("{events:?}");
            };
            assert_eq!(events, then_rows(Seen::Gap(reason), oldest..=45));
            assert!(lagging.status().log.purged.is_some());
        });
    }
}

/// Only the third node has the events. They are recovered if it returns, and lost if it is removed.
fn a_hole_is_a_gap_only_if_no_member_can_have_the_events() {
    for returns in [true, false] {
        simulated(async || {
            let mut world = World::new(74);
            let (nodes, _) = start(&mut world).await;
            insert(&nodes[0], 1..=5, 100).await;
            let after = feed(&nodes[0]).start(FeedStart::Beginning).await.unwrap();
            let third = nodes[2].id();
            checkpoint_and_stop(nodes).await;
            world.disks[..2].iter().for_each(delete_change_log);
            let mut nodes = Vec::new();
            for at in 0..2 {
                nodes.push(world.start_one(at).await.unwrap());
            }
            insert(&nodes[0], 6..=6, 0).await;
            let reader = feed(&nodes[0]);
            assert_unavailable(reader.read(after, 1, LIMIT).await, "node 3");
            assert!(reader.status().failure.unwrap().contains("node 3"));
            let expected = if returns {
                nodes.push(world.start_one(2).await.unwrap());
                then_rows(Seen::Schema, 1..=6)
            } else {
                nodes[0].admin().remove(third, LIMIT).await.unwrap();
                then_rows(Seen::Gap(GapReason::Lost), 6..=6)
            };
            sleep(5 * SECOND).await;
            for node in &nodes {
                assert_eq!(seen(&history(node).await), expected);
                assert_eq!(feed(node).status().failure, None);
            }
        });
    }
}

fn a_change_log_that_is_corrupt_or_was_unwritable_is_restored() {
    simulated(async || {
        let mut world = World::new(75);
        world.change_feed_bytes_max = 1 << 20;
        let (mut nodes, [leader, follower, _]) = start(&mut world).await;
        let disk = world.disks[follower].clone();
        disk.inject(
            Fault::full(1)
                .only(Operation::Write)
                .under("changes")
                .forever(),
        );
        insert(&nodes[leader], 1..=40, 10_000).await;
        let expected = history(&nodes[leader]).await;
        sleep(SECOND).await;
        assert!(feed(&nodes[follower]).status().failure.is_some());
        disk.heal();
        nodes[follower].admin().checkpoint().await.unwrap();
        sleep(2 * SECOND).await;
        assert!(history(&nodes[follower]).await == expected);
        drop(nodes.remove(follower));
        world.power_loss(follower, Loss::Nothing);
        let disk = &world.disks[follower];
        let size = |path: &String| disk.read_file(path).map_or(0, |bytes| bytes.len());
        let files = disk.list_all().into_iter();
        let largest = files
            .filter(|path| path.starts_with("changes/"))
            .max_by_key(size);
        disk.flip(&largest.unwrap(), 5000, 1);
        let node = world.start_one(follower).await.unwrap();
        assert!(history(&node).await == expected);
    });
}

fn events_of_a_diverged_node_are_replaced_at_its_repair() {
    simulated(async || {
        let mut world = World::new(76);
        let (nodes, _) = start(&mut world).await;
        insert(&nodes[0], 1..=1, 0).await;
        checkpoint_and_stop(nodes).await;
        alter_database(&world.disks[1]);
        let mut nodes = Vec::new();
        for at in [0, 2] {
            nodes.push(world.start_one(at).await.unwrap());
        }
        Box::pin(nodes[0].ready(LIMIT)).await.unwrap();
        let after = now(&nodes[0]).await;
        // The diverged node copies its altered text into an event.
        write(&nodes[0], "INSERT INTO t SELECT 2, text FROM t".to_owned()).await;
        insert(&nodes[0], 3..=3, 0).await;
        nodes.push(world.start_one(1).await.unwrap());
        let diverged = &nodes[2];
        let is_quarantined = || diverged.status().out_of_service.is_some();
        wait_until("the node is quarantined", is_quarantined).await;
        assert!(feed(diverged).status().newest_index > Some(after.position.index));
        assert_unavailable(feed(diverged).read(after, 1, LIMIT).await, "not trusted");
        wait_until_converged(&nodes).await;
        let records = history(diverged).await;
        assert_eq!(records, history(&nodes[0]).await);
        let Event::Transaction(copy) = &records[2].event else {
            panic!("{records:?}");
        };
        let row = [Value::Integer(2), Value::Text(b"the same".to_vec())];
        assert_eq!(copy.tables[0].rows[0].after.as_deref(), Some(&row[..]));
    });
}

/// The only member that still has the events can't be trusted.
fn a_quarantined_node_serves_no_events_to_other_members() {
    simulated(async || {
        let mut world = World::with_size(77, 2);
        let (nodes, _) = start(&mut world).await;
        insert(&nodes[0], 1..=20, 2000).await;
        let after = feed(&nodes[0]).start(FeedStart::Beginning).await.unwrap();
        checkpoint_and_stop(nodes).await;
        delete_change_log(&world.disks[0]);
        let store = Store::open(Options::new(Arc::new(world.disks[1].clone()))).unwrap();
        store.distrust("diverged").unwrap();
        drop(store);
        // The repair can't be written, so the quarantine lasts.
        let fault = Fault::full(1).only(Operation::Write).under("db");
        world.disks[1].inject(fault.forever());
        let nodes = world.start().await;
        insert(&nodes[0], 21..=21, 0).await;
        let read = feed(&nodes[0]).read(after, 1, LIMIT).await;
        assert_unavailable(read, "node 2 is unavailable: its state is not trusted");
    });
}

test_in_both_modes!(
    events_skipped_by_a_snapshot_survive_the_leader_that_sent_it,
    events_survive_the_replacement_of_every_node,
    a_node_that_missed_an_overflow_or_a_switch_reports_one_gap,
);

test_in_mode!(
    statement_only, Statement:
    a_hole_is_a_gap_only_if_no_member_can_have_the_events,
    a_change_log_that_is_corrupt_or_was_unwritable_is_restored,
    events_of_a_diverged_node_are_replaced_at_its_repair,
    a_quarantined_node_serves_no_events_to_other_members,
);
