//! The cursor up to which the webhook has received the events.

use super::{SECOND, insert, set_feed, start, wait_until};
use crate::changes::{feed, now};
use crate::simulated::mode::test_in_mode;
use crate::simulated::world::{LIMIT, World, simulated};
use sqlrep_changes::{ChangeLog, Cursor};
use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_node::Node;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Returns the cursor that would survive a power loss.
fn stored(disk: SimulatedDisk) -> Option<Cursor> {
    ChangeLog::open(Arc::new(disk.crash(Loss::Everything)), 0).delivered()
}

/// Inserts a row, and records its delivery.
async fn deliver(node: &Node, id: i64) -> Cursor {
    insert(node, id..=id, 0).await;
    let cursor = now(node).await;
    feed(node).record_delivered(cursor).await;
    cursor
}

fn a_new_leader_obtains_the_newest_cursor_from_another_member() {
    simulated(async || {
        let mut world = World::new(81);
        let (nodes, [old, new, _]) = start(&mut world).await;
        let (old, new) = (&nodes[old], &nodes[new]);
        let (old_feed, new_feed) = (feed(old), feed(new));
        assert_eq!(old_feed.wait_for_leadership().await, None);
        assert!(
            timeout(SECOND, new_feed.wait_for_leadership())
                .await
                .is_err()
        );
        assert!(
            timeout(SECOND, old_feed.wait_for_leadership_loss())
                .await
                .is_err()
        );
        deliver(old, 1).await;
        old.admin().step_down(Some(new.id()), LIMIT).await.unwrap();
        old_feed.wait_for_leadership_loss().await;
        // The former leader's last delivery doesn't reach its successor.
        insert(new, 2..=2, 0).await;
        let newest = now(old).await;
        world.network.cut(old.id(), new.id());
        old_feed.record_delivered(newest).await;
        sleep(SECOND / 10).await;
        assert_eq!(new_feed.wait_for_leadership().await, Some(newest));
        world.network.heal();
        set_feed(new, false).await;
        assert_eq!(new_feed.wait_for_leadership().await, Some(newest));
        // A leader that joined while the feed was off learns of the cursor once the feed is on.
        let joined = world.add_node().await;
        let (admin, joined_feed) = (new.admin(), feed(&joined));
        wait_until("the new node is a voter", || joined.status().voter).await;
        admin.step_down(Some(joined.id()), LIMIT).await.unwrap();
        let (cursor, ()) = tokio::join!(joined_feed.wait_for_leadership(), async {
            sleep(SECOND).await;
            set_feed(&joined, true).await;
        });
        assert_eq!(cursor, Some(newest));
    });
}

fn members_that_return_or_join_later_receive_the_cursor() {
    simulated(async || {
        let mut world = World::new(82);
        let (nodes, [leader, absent, _]) = start(&mut world).await;
        world.network.isolate(nodes[absent].id());
        let cursor = deliver(&nodes[leader], 1).await;
        sleep(5 * SECOND).await;
        world.network.heal();
        sleep(5 * SECOND).await;
        let new = world.add_node().await;
        sleep(5 * SECOND).await;
        drop((nodes, new));
        for disk in world.disks {
            assert_eq!(stored(disk), Some(cursor));
        }
    });
}

fn each_member_receives_a_cursor_once() {
    thread_local! {
        static STORES: Cell<u32> = const { Cell::new(0) };
    }
    simulated(async || {
        let mut world = World::new(83);
        // Every request with a cursor is one turn of the member's worker.
        world.cost = |worker| {
            STORES.set(STORES.get() + u32::from(worker == "changes-write"));
            Duration::from_micros(50)
        };
        let (nodes, [leader, ..]) = start(&mut world).await;
        for id in 1..=2 {
            STORES.set(0);
            deliver(&nodes[leader], id).await;
            sleep(5 * SECOND).await;
        }
        assert_eq!(STORES.get(), 3);
    });
}

fn a_silent_member_delays_neither_the_webhook_nor_the_other_members() {
    simulated(async || {
        let mut world = World::new(84);
        let (nodes, [leader, silent, other]) = start(&mut world).await;
        let leader = &nodes[leader];
        let mut cursor = deliver(leader, 1).await;
        sleep(SECOND).await;
        world.network.isolate(nodes[silent].id());
        for id in 2..=3 {
            cursor = timeout(SECOND / 4, deliver(leader, id)).await.unwrap();
        }
        sleep(SECOND / 10).await;
        assert_eq!(stored(world.disks[other].clone()), Some(cursor));
    });
}

fn a_flush_waits_for_the_members_that_respond() {
    simulated(async || {
        let mut world = World::new(85);
        let (nodes, [leader, silent, other]) = start(&mut world).await;
        let (leader, feed) = (&nodes[leader], feed(&nodes[leader]));
        world.network.set_latency(SECOND / 100);
        let cursor = deliver(leader, 1).await;
        timeout(SECOND / 4, feed.flush_delivered()).await.unwrap();
        assert_eq!(stored(world.disks[silent].clone()), Some(cursor));
        world.network.isolate(nodes[silent].id());
        let cursor = deliver(leader, 2).await;
        timeout(2 * SECOND, feed.flush_delivered()).await.unwrap();
        assert_eq!(stored(world.disks[other].clone()), Some(cursor));
    });
}

test_in_mode!(
    page, Page:
    a_flush_waits_for_the_members_that_respond,
    each_member_receives_a_cursor_once,
    a_silent_member_delays_neither_the_webhook_nor_the_other_members,
    a_new_leader_obtains_the_newest_cursor_from_another_member,
    members_that_return_or_join_later_receive_the_cursor,
);
