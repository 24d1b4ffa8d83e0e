//! What consumers receive from nodes whose change logs have no holes.

use super::{SECOND, assert_unavailable, insert, set_feed, start, then_rows};
use crate::changes::{Seen, TABLE, feed, history, now, read_all, seen};
use crate::simulated::mode::{test_in_both_modes, test_in_mode};
use crate::simulated::pages::chains;
use crate::simulated::world::{LIMIT, World, rows, simulated, write};
use futures_util::future::join_all;
use sqlrep_changes::{Cursor, GapReason, Position};
use sqlrep_core::ReadLevel;
use sqlrep_disk::{Disk, Loss};
use sqlrep_service::{FeedError, FeedStart};
use sqlrep_sql::{Request, Value};
use std::time::Duration;
use tokio::time::{Instant, sleep};

fn a_waiting_read_returns_a_commit_as_soon_as_it_is_visible() {
    simulated(async || {
        let mut world = World::new(61);
        let (nodes, [leader, ..]) = start(&mut world).await;
        for (id, node) in (1..).zip(&nodes) {
            let after = now(node).await;
            let write = async {
                sleep(3 * SECOND + SECOND / 7).await;
                insert(&nodes[leader], id..=id, 0).await;
                Instant::now()
            };
            let read = async {
                let batch = feed(node).read(after, 1, LIMIT).await.unwrap();
                let received = Instant::now();
                let newest = rows(node, "SELECT max(id) FROM t", ReadLevel::None).await;
                assert_eq!(newest.unwrap(), [[Value::Integer(id)]]);
                assert_eq!(seen(&batch.records), [Seen::Row(id)]);
                received
            };
            let (committed, received) = tokio::join!(write, read);
            assert!(received < committed + Duration::from_millis(10));
        }
    });
}

fn a_cursor_inside_an_entry_continues_with_its_next_event() {
    simulated(async || {
        let (nodes, _) = start(&mut World::new(62)).await;
        let before = now(&nodes[0]).await;
        let mut request = Request::default();
        for id in 1..=3 {
            let one = Request::execute(format!("INSERT INTO t VALUES ({id}, 'x')"));
            request.statements.extend(one.statements);
        }
        Box::pin(nodes[0].execute(request)).await.unwrap();
        let records = read_all(&nodes[1], before).await;
        assert_eq!(seen(&records), [1, 2, 3].map(Seen::Row));
        assert_eq!(records[0].position.index, records[2].position.index);
        for (at, record) in records.iter().enumerate() {
            let (position, cluster) = (record.position, None);
            let rest = read_all(&nodes[2], Cursor { position, cluster }).await;
            assert_eq!(rest, records[at + 1..]);
        }
    });
}

fn events_survive_restarts_and_power_losses() {
    simulated(async || {
        let mut world = World::new(63);
        let (mut nodes, _) = start(&mut world).await;
        let losses = [Some(Loss::Everything), None, Some(Loss::Random { seed: 1 })];
        for (round, loss) in (0..).zip(losses) {
            let first = 20 * round + 1;
            insert(&nodes[0], first..=first + 9, 40_000).await;
            nodes[1].admin().checkpoint().await.unwrap();
            insert(&nodes[0], first + 10..=first + 19, 40_000).await;
            let before = history(&nodes[0]).await;
            assert_eq!(seen(&before), then_rows(Seen::Schema, 1..=first + 19));
            for (at, node) in nodes.into_iter().enumerate() {
                match loss {
                    Some(loss) => {
                        drop(node);
                        world.power_loss(at, loss);
                    }
                    None => Box::pin(node.stop()).await,
                }
            }
            nodes = world.ready().await;
            // More consumers than may read from the disk at once.
            let consumers = nodes.iter().flat_map(|node| [node; 5]);
            for records in join_all(consumers.map(history)).await {
                assert!(records == before);
            }
        }
    });
}

fn an_overflow_is_one_gap_before_the_oldest_stored_event() {
    simulated(async || {
        let mut world = World::new(64);
        world.change_feed_bytes_max = 256 << 10;
        let (nodes, _) = start(&mut world).await;
        insert(&nodes[0], 1..=60, 10_000).await;
        for node in &nodes {
            let events = seen(&history(node).await);
            let Seen::Row(oldest @ 30..45) = events[1] else {
                panic!("{events:?}");
            };
            assert_eq!(
                events,
                then_rows(Seen::Gap(GapReason::Expired), oldest..=60)
            );
            let status = feed(node).status();
            assert!(status.bytes <= status.bytes_max && status.gaps == 1);
        }
    });
}

fn writes_while_the_feed_was_off_are_a_gap() {
    simulated(async || {
        let mut world = World::new(65);
        let nodes = world.ready().await;
        write(&nodes[0], TABLE.to_owned()).await;
        let started = feed(&nodes[1]).start(FeedStart::Now).await;
        assert_eq!(started, Err(FeedError::Disabled));
        nodes[1].admin().checkpoint().await.unwrap();
        assert!(world.disks[1].list("changes").is_err());
        set_feed(&nodes[0], true).await;
        insert(&nodes[0], 1..=1, 0).await;
        assert_eq!(seen(&history(&nodes[1]).await), [Seen::Row(1)]);
        let (after, follower) = (now(&nodes[1]).await, feed(&nodes[1]));
        let (read, ()) = tokio::join!(follower.read(after, 1, LIMIT), set_feed(&nodes[0], false));
        assert_eq!(read, Err(FeedError::Disabled));
        let status = follower.status();
        assert_eq!((status.enabled, status.bytes), (false, 0));
        insert(&nodes[0], 2..=2, 0).await;
        set_feed(&nodes[0], true).await;
        insert(&nodes[0], 3..=3, 0).await;
        for node in &nodes {
            let events = seen(&read_all(node, after).await);
            assert_eq!(events, then_rows(Seen::Gap(GapReason::Disabled), 3..=3));
        }
    });
}

fn a_lagging_node_waits_but_a_position_beyond_the_log_is_a_gap() {
    simulated(async || {
        let mut world = World::new(66);
        let (nodes, [leader, lagging, _]) = start(&mut world).await;
        world.network.isolate(nodes[lagging].id());
        insert(&nodes[leader], 1..=1, 0).await;
        let mut after = now(&nodes[leader]).await;
        insert(&nodes[leader], 2..=2, 0).await;
        let lagging = feed(&nodes[lagging]);
        let (batch, ()) = tokio::join!(lagging.read(after, 1, LIMIT), async {
            sleep(SECOND / 4).await;
            world.network.heal();
        });
        assert_eq!(seen(&batch.unwrap().records), [Seen::Row(2)]);
        after.position = Position::end_of(u64::MAX);
        let gap = lagging.read(after, 1, LIMIT).await.unwrap();
        assert_eq!(seen(&gap.records), [Seen::Gap(GapReason::OtherHistory)]);
        assert_eq!(gap.records[0].position, gap.next.position);
        let rest = read_all(&nodes[leader], gap.next).await;
        assert_eq!(seen(&rest), then_rows(Seen::Schema, 1..=2));
    });
}

fn a_node_that_is_cut_off_is_unavailable_but_an_idle_one_is_not() {
    for role in 0..2 {
        simulated(async || {
            let mut world = World::new(67);
            let (nodes, roles) = start(&mut world).await;
            let (node, other) = (&nodes[roles[role]], &nodes[roles[2]]);
            let (after, cut_off, other) = (now(node).await, feed(node), feed(other));
            let began = Instant::now();
            world.network.isolate(node.id());
            let wait_max = 15 * SECOND;
            let (cut_off, other) = tokio::join!(
                cut_off.read(after, 1, wait_max),
                other.read(after, 1, wait_max)
            );
            assert_unavailable(cut_off, "not receiving entries from a leader");
            assert_eq!(other.unwrap().records, []);
            assert!(began.elapsed() >= wait_max);
        });
    }
}

fn each_commit_through_a_mount_is_an_event() {
    simulated(async || {
        let (nodes, [_, follower, _]) = start(&mut World::new(68)).await;
        let mut line = chains::clients::<3>(&nodes[follower]).await;
        chains::line_up(&mut line).await;
        for (id, client) in (1..).zip(&mut line) {
            assert!(id == 1 || chains::follow(client).await.is_some());
            chains::submit(client, &format!("INSERT INTO t VALUES ({id}, 'x')")).await;
        }
        chains::committed(&mut line[2]).await;
        for node in &nodes {
            assert_eq!(seen(&history(node).await), then_rows(Seen::Schema, 1..=3));
        }
    });
}

test_in_both_modes!(
    a_waiting_read_returns_a_commit_as_soon_as_it_is_visible,
    events_survive_restarts_and_power_losses,
    an_overflow_is_one_gap_before_the_oldest_stored_event,
    writes_while_the_feed_was_off_are_a_gap,
);

test_in_mode!(
    page_only, Page:
    a_cursor_inside_an_entry_continues_with_its_next_event,
    a_lagging_node_waits_but_a_position_beyond_the_log_is_a_gap,
    a_node_that_is_cut_off_is_unavailable_but_an_idle_one_is_not,
    each_commit_through_a_mount_is_an_event,
);
