//! The change feed of real nodes, across loads, VACUUM, recovery and a reused data directory. The
//! helpers are shared with the simulated tests.

use crate::builder::TestNode;
use crate::files::Upload;
use crate::maintenance::{SMALL_TRANSACTIONS, add_free_pages, builder, execute, start};
use sqlrep_changes::{Cursor, Event, GapReason, Record, Value};
use sqlrep_node::{Mode, Node, recovery};
use sqlrep_service::{ChangeFeed, FeedStart, LoadOptions};
use sqlrep_vfs::rusqlite::Connection;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const LIMIT: Duration = Duration::from_secs(60);

pub(crate) const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, text)";

pub(crate) fn feed(node: &Node) -> Arc<dyn ChangeFeed> {
    node.admin().change_feed().unwrap()
}

pub(crate) async fn now(node: &Node) -> Cursor {
    feed(node).start(FeedStart::Now).await.unwrap()
}

pub(crate) async fn read_all(node: &Node, after: Cursor) -> Vec<Record> {
    read_to_end(&*feed(node), after).await
}

/// Returns the records from `after` to the last committed entry, and checks their order.
pub(crate) async fn read_to_end(feed: &dyn ChangeFeed, mut after: Cursor) -> Vec<Record> {
    let end = feed.start(FeedStart::Now).await.unwrap();
    let (began, mut records) = (Instant::now(), Vec::new());
    while after != end {
        let wait_max = Duration::from_millis(20);
        let batch = feed.read(after, 16 << 10, wait_max).await.unwrap();
        records.extend(batch.records);
        after = batch.next;
        if after.cluster == end.cluster && after.position > end.position {
            break;
        }
        assert!(began.elapsed() < LIMIT, "stuck at {after} before {end}");
    }
    assert!(records.is_sorted_by(|a, b| a.position < b.position));
    records
}

/// Returns every record that `node` can serve.
pub(crate) async fn history(node: &Node) -> Vec<Record> {
    read_all(node, feed(node).start(FeedStart::Beginning).await.unwrap()).await
}

/// The part of an event that the tests compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    Schema,
    /// A transaction whose first changed row has this ID.
    Row(i64),
    Replaced,
    Gap(GapReason),
}

pub(crate) fn seen(records: &[Record]) -> Vec<Seen> {
    let summarize = |record: &Record| match &record.event {
        Event::Transaction(transaction) if !transaction.schema.is_empty() => Seen::Schema,
        Event::Transaction(transaction) => match transaction.tables[0].rows[0].after.as_deref() {
            Some([Value::Integer(id), ..]) => Seen::Row(*id),
            other => panic!("{other:?}"),
        },
        Event::Replaced => Seen::Replaced,
        Event::Gap(reason) => Seen::Gap(*reason),
    };
    records.iter().map(summarize).collect()
}

fn with_feed(directory: &Path, mode: Mode) -> TestNode {
    let setting = [("change_feed".to_owned(), "true".to_owned())];
    let builder = builder(directory, mode, SMALL_TRANSACTIONS);
    builder.with(|options| options.cluster_settings.extend(setting))
}

async fn insert(node: &Node, id: i64) {
    execute(node, &format!("INSERT INTO t (id) VALUES ({id})")).await;
}

#[tokio::test]
async fn a_load_is_one_event_and_a_large_vacuum_is_none() {
    for mode in [Mode::Statement, Mode::Page] {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        let leader = start(with_feed(&path("1"), mode)).await;
        let replica = with_feed(&path("2"), mode).join([leader.raft_address()]);
        let replica = start(replica.non_voter()).await;
        add_free_pages(&leader).await;
        let before = now(&replica).await;
        execute(&leader, "VACUUM").await;
        assert!(now(&replica).await.position > before.position);
        assert_eq!(read_all(&replica, before).await, []);
        let input = Connection::open(path("input")).unwrap();
        input.execute_batch(TABLE).unwrap();
        let file = Upload(Some(std::fs::read(path("input")).unwrap().into()));
        let admin = leader.admin();
        let loaded = admin.load(Box::new(file), LoadOptions::default()).await;
        loaded.unwrap();
        insert(&replica, 1).await;
        let records = read_all(&replica, before).await;
        assert_eq!(seen(&records), [Seen::Replaced, Seen::Row(1)]);
        assert_eq!(history(&replica).await, history(&leader).await);
        assert!(replica.leave(LIMIT).await);
        Box::pin(replica.stop()).await;
        Box::pin(leader.stop()).await;
        assert!(path("1/changes").exists() && !path("2/changes").exists());
    }
}

#[tokio::test]
async fn a_cursor_of_a_former_cluster_yields_a_gap() {
    let gap = Seen::Gap(GapReason::OtherHistory);
    for mode in [Mode::Statement, Mode::Page] {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let node = start(with_feed(directory, mode)).await;
        execute(&node, TABLE).await;
        insert(&node, 1).await;
        let former = now(&node).await;
        feed(&node).record_delivered(former).await;
        Box::pin(node.stop()).await;

        // A survivor keeps its events, and the webhook receives them again after the gap.
        recovery::force_new_cluster(directory).unwrap();
        let node = start(with_feed(directory, mode)).await;
        insert(&node, 2).await;
        assert_eq!(feed(&node).wait_for_leadership().await, Some(former));
        let records = read_all(&node, former).await;
        assert_eq!(
            seen(&records),
            [gap, Seen::Schema, Seen::Row(1), Seen::Row(2)]
        );
        let earliest = feed(&node).start(FeedStart::Beginning).await.unwrap();
        feed(&node).record_delivered(earliest).await;
        assert_eq!(feed(&node).wait_for_leadership().await, Some(earliest));
        Box::pin(node.stop()).await;

        // A new cluster ignores the events that were left in its directory.
        std::fs::remove_file(directory.join("identity")).unwrap();
        for name in ["log", "db"] {
            std::fs::remove_dir_all(directory.join(name)).unwrap();
        }
        let node = start(with_feed(directory, mode)).await;
        execute(&node, TABLE).await;
        insert(&node, 3).await;
        let records = read_all(&node, former).await;
        assert_eq!(seen(&records), [gap, Seen::Schema, Seen::Row(3)]);
        Box::pin(node.stop()).await;
    }
}

/// The survivor was down while another leader delivered events, or while the feed was turned on.
#[tokio::test]
async fn a_survivor_without_a_cursor_starts_the_webhook_with_a_gap() {
    for had_feed in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let builder = match had_feed {
            true => with_feed(directory, Mode::Page),
            false => TestNode::new(directory).with(crate::small_segments),
        };
        let node = start(builder).await;
        execute(&node, TABLE).await;
        Box::pin(node.stop()).await;

        recovery::force_new_cluster(directory).unwrap();
        let node = start(with_feed(directory, Mode::Page)).await;
        insert(&node, 1).await;
        let cursor = feed(&node).wait_for_leadership().await.unwrap();
        let seen = seen(&read_all(&node, cursor).await);
        assert_eq!(seen.first(), Some(&Seen::Gap(GapReason::OtherHistory)));
        assert_eq!(seen.last(), Some(&Seen::Row(1)));
        Box::pin(node.stop()).await;
    }
}
