//! The content of bodies: format, selection and batching.

use crate::feed::{Feed, insert};
use crate::receiver::Receiver;
use serde_json::json;
use sqlrep_changes::{
    ChangeLog, EntryChanges, Event, GapReason, Item, SchemaChange, SchemaObject, Transaction, Value,
};
use sqlrep_disk::SimulatedDisk;
use std::sync::Arc;

fn create_table() -> Event {
    let object = SchemaObject {
        kind: "table".to_owned(),
        name: "t".to_owned(),
        table: "t".to_owned(),
        sql: "CREATE TABLE t (x)".to_owned(),
    };
    let change = SchemaChange {
        before: None,
        after: Some(object),
        columns: Vec::new(),
    };
    Event::Transaction(Transaction {
        schema: vec![change],
        tables: Vec::new(),
    })
}

#[tokio::test]
async fn an_entry_is_one_element_in_the_format_of_rqlite() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    let row = |number| insert("t", Value::Integer(number));
    feed.commit(4, [create_table()]);
    feed.commit(5, [create_table(), row(1), create_table(), row(2)]);
    let _delivery = feed.deliver(&receiver.url, json!({"service_id": "shop"}));
    assert_eq!(
        receiver.next().await.body,
        r#"{"service_id":"shop","node_id":"n1","payload":[{"index":5,"commit_timestamp":1000,"events":[{"op":"INSERT","table":"t","new_row_id":1,"after":{"x":1}},{"op":"INSERT","table":"t","new_row_id":1,"after":{"x":2}}]}]}"#
    );
}

#[tokio::test]
async fn schema_events_and_row_ids_only_are_options() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    feed.commit(4, [create_table(), insert("t", Value::Null)]);
    let keys = json!({"schema_events": true, "row_ids_only": true});
    let _delivery = feed.deliver(&receiver.url, keys);
    let request = receiver.next().await;
    assert_eq!(request.summary(), "4:CREATE,INSERT");
    assert!(request.body.starts_with(r#"{"node_id":"n1","#));
    assert!(request.body.ends_with(r#""new_row_id":1}]}]}"#));
}

#[tokio::test]
async fn gaps_and_loads_pass_the_filter_and_the_cursor_passes_filtered_entries() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    feed.commit(1, [insert("old_users2", Value::Null)]);
    feed.commit(2, [insert("USERS3", Value::Null)]);
    feed.commit(3, [Event::Gap(GapReason::Expired)]);
    feed.commit(4, [Event::Replaced]);
    let _delivery = feed.deliver(&receiver.url, json!({"table_filter": "users"}));
    assert_eq!(
        receiver.accept().await,
        "1:INSERT 3:GAP(expired) 4:REPLACED(load)"
    );
    feed.commit_row(9);
    assert_eq!(feed.until_recorded(9).await.requests_succeeded, 1);
}

#[tokio::test]
async fn only_a_recent_body_that_is_not_full_waits_for_the_delay() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    (1..=3).for_each(|index| feed.commit_row(index));
    feed.change(|state| state.now += 3_600_000);
    let keys = json!({"max_batch_size": 2, "max_batch_delay": "1h"});
    let _delivery = feed.deliver(&receiver.url, keys);
    assert_eq!(receiver.accept().await, "1:INSERT 2:INSERT");
    assert_eq!(receiver.accept().await, "3:INSERT");
    feed.commit_row(4);
    feed.change(|state| state.now += 1);
    feed.until(|state| state.status.lag.as_millis() == 1).await;
    feed.commit_row(5);
    assert_eq!(receiver.accept().await, "4:INSERT 5:INSERT");
}

#[tokio::test]
async fn a_body_is_bounded_in_bytes_but_an_entry_is_never_split() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    let row = || insert("t", Value::Text(vec![b'a'; 400_000]));
    (1..=3).for_each(|index| feed.commit(index, [row()]));
    feed.commit(4, [row(), row(), row()]);
    feed.commit_row(5);
    let _delivery = feed.deliver(&receiver.url, json!({}));
    for expected in [
        "1:INSERT 2:INSERT",
        "3:INSERT",
        "4:INSERT,INSERT,INSERT",
        "5:INSERT",
    ] {
        assert_eq!(receiver.accept().await, expected);
    }
}

#[tokio::test]
async fn a_large_entry_is_sent_from_the_disk_until_it_expires() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    let Event::Transaction(large) = insert("t", Value::Text(vec![b'a'; 5 << 20])) else {
        unreachable!("an insert is a transaction");
    };
    let entry = EntryChanges {
        index: 1,
        timestamp_millis: 1000,
        items: vec![Item::Transaction(large.encode())],
    };
    let log = ChangeLog::open(Arc::new(SimulatedDisk::new(1)), 256 << 20);
    log.append(0, &entry);
    feed.change(|state| state.stored = log.read_encoded(0, 1).unwrap().entries);
    feed.commit(1, [Event::Gap(GapReason::Expired)]);
    feed.commit_row(2);
    let _delivery = feed.deliver(&receiver.url, json!({}));
    let first = receiver.next().await;
    let body = first.body.clone();
    assert_eq!(first.respond("500 Failed"), "1:INSERT");
    let second = receiver.next().await;
    assert!(second.body == body && body.len() > 5 << 20);
    log.adopt_floor(1);
    log.sync().unwrap();
    second.respond("500 Failed");
    assert_eq!(receiver.accept().await, "1:GAP(expired) 2:INSERT");
}
