//! Each database has its own change feed, in a change log that all of them share.

use super::{catalog, fill, insert, open, start};
use crate::changes::{Seen, read_to_end, seen};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::world::{LIMIT, World, simulated};
use sqlrep_changes::{Cursor, GapReason};
use sqlrep_node::Node;
use sqlrep_service::{ChangeFeed, FeedError, FeedStart};
use std::sync::Arc;

pub(super) async fn start_with_feed(world: &mut World, names: &[&str]) -> Vec<Node> {
    let setting = ("change_feed".to_owned(), "true".to_owned());
    world.cluster_settings.extend([setting]);
    start(world, names).await
}

async fn feed(node: &Node, name: &str) -> Arc<dyn ChangeFeed> {
    open(node, name).await.change_feed().await.unwrap()
}

async fn now(node: &Node, name: &str) -> Cursor {
    feed(node, name).await.start(FeedStart::Now).await.unwrap()
}

async fn since(node: &Node, name: &str, after: Cursor) -> Vec<Seen> {
    seen(&read_to_end(&*feed(node, name).await, after).await)
}

pub(super) async fn history(node: &Node, name: &str) -> Vec<Seen> {
    let first = feed(node, name).await.start(FeedStart::Beginning).await;
    since(node, name, first.unwrap()).await
}

fn a_feed_has_only_the_events_of_its_database_on_every_node() {
    simulated(async || {
        let mut world = World::new(1);
        world.log_retention_entries = 1;
        let all = ["default", "a", "b"];
        let mut nodes = start_with_feed(&mut world, &all).await;
        for (x, name) in (10..).zip(all) {
            insert(&nodes[0], name, x).await;
            // Large events are stored, read and fetched differently.
            fill(&nodes[1], name, 15).await;
        }
        catalog(&nodes[2]).fork("a", "copy").await.unwrap();
        insert(&nodes[0], "copy", 5).await;
        for node in &nodes {
            node.admin().checkpoint().await.unwrap();
        }
        nodes.push(world.add_node().await);
        for node in &nodes {
            for (x, name) in (10..).zip(all) {
                let expected = [Seen::Schema, Seen::Row(x), Seen::Row(1)];
                assert_eq!(history(node, name).await, expected);
            }
            assert_eq!(history(node, "copy").await, [Seen::Replaced, Seen::Row(5)]);
        }
    });
}

fn a_feed_ends_with_its_name_and_a_cursor_belongs_to_one_database() {
    simulated(async || {
        let nodes = start_with_feed(&mut World::new(3), &["a", "b"]).await;
        let (old, cursor) = (feed(&nodes[0], "a").await, now(&nodes[0], "a").await);
        let (read, ()) = tokio::join!(biased; old.read(cursor, 1, LIMIT), async {
            catalog(&nodes[1]).rename("a", "moved").await.unwrap();
            insert(&nodes[1], "moved", 7).await;
        });
        assert!(matches!(read, Err(FeedError::Unavailable(_))), "{read:?}");
        assert_eq!(since(&nodes[2], "moved", cursor).await, [Seen::Row(7)]);
        catalog(&nodes[1]).rename("b", "a").await.unwrap();
        let other = [Seen::Gap(GapReason::OtherHistory), Seen::Schema];
        assert_eq!(since(&nodes[2], "a", cursor).await, other);
    });
}

test_in_both_modes!(
    a_feed_has_only_the_events_of_its_database_on_every_node,
    a_feed_ends_with_its_name_and_a_cursor_belongs_to_one_database,
);
