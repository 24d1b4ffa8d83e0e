//! Shows that the checks detect a feed that is wrong.

use super::*;
use crate::history::CallResult;
use sqlrep_changes::{Cursor, RowChange, SchemaChange, SchemaObject, Table, TableChanges};
use sqlrep_row_diff::replay::Model;

fn cursor(index: u64) -> Cursor {
    index.to_string().parse().unwrap()
}

fn record(index: u64, event: Event) -> Record {
    Record {
        position: Position { index, sequence: 0 },
        timestamp_millis: 0,
        event,
    }
}

fn insert(index: u64, ids: &[i64]) -> Record {
    let row = |id: &i64| RowChange {
        rowid: Some(*id),
        before: None,
        after: Some(vec![Value::Integer(*id)]),
    };
    let table = Table {
        name: "ids".to_owned(),
        columns: vec!["id".to_owned()],
        primary_key: Vec::new(),
    };
    let rows = ids.iter().map(row).collect();
    let transaction = Transaction {
        schema: Vec::new(),
        tables: vec![TableChanges { table, rows }],
    };
    record(index, Event::Transaction(transaction))
}

/// Returns the problems if nodes return `batches`, and the insert of ID 1 ends with `result`.
fn problems(batches: &[&[Record]], result: CallResult) -> Vec<String> {
    let (world, config, now) = (World::new(1), FeedConfig::default(), Duration::ZERO);
    let operation = Operation::Insert { ids: vec![1] };
    let call = world.history.begin("", operation, now);
    world.history.end(call, now, result);
    world.feed().begin_audit(Duration::from_secs(1));
    for (node, records) in (1..).zip(batches) {
        let (records, next) = (records.to_vec(), cursor(9));
        let (after, batch) = (cursor(0).position, ChangeBatch { records, next });
        world.feed().record(&world, config, node, after, &batch);
    }
    check(&world, config);
    world.problems()
}

#[test]
fn wrong_missing_and_merged_events_are_detected() {
    let right = [insert(1, &[1]), insert(2, &[2])];
    assert_eq!(problems(&[&right, &right], CallResult::Done), [""; 0]);
    let gap = record(2, Event::Gap(GapReason::Lost));
    let cases: [(&str, &[&[Record]]); 7] = [
        ("returned 1 of the 2", &[&right, &right[..1]]),
        ("on node 1", &[&right[..1], &[insert(1, &[3])]]),
        ("out of order", &[&[insert(2, &[1]), insert(1, &[2])]]),
        ("without a cause", &[&[insert(1, &[1]), gap]]),
        ("two events", &[&[insert(1, &[1]), insert(2, &[1])]]),
        ("of its own", &[&[insert(1, &[1, 2])]]),
        ("acknowledged write", &[&right[1..]]),
    ];
    for (what, batches) in cases {
        let found = problems(batches, CallResult::Done);
        assert!(found.len() == 1 && found[0].contains(what), "{found:?}");
    }
    let found = problems(&[&right], CallResult::Rejected(String::new()));
    assert!(found[0].contains("rejected write"), "{found:?}");
}

#[test]
fn a_consumer_detects_a_change_that_the_database_lacks() {
    let (world, mut consumer) = (World::new(1), Consumer::default());
    consumer.start_empty(cursor(0));
    consumer.offer(DatabaseCopy {
        index: 1,
        tables: Model::default(),
        is_final: false,
    });
    let view = SchemaObject {
        kind: "view".to_owned(),
        name: "v".to_owned(),
        table: "v".to_owned(),
        sql: "CREATE VIEW v AS SELECT 1".to_owned(),
    };
    let transaction = Transaction {
        schema: vec![SchemaChange {
            before: None,
            after: Some(view),
            columns: Vec::new(),
        }],
        tables: Vec::new(),
    };
    let records = [record(1, Event::Transaction(transaction))];
    consumer.advance(&world, &records, cursor(1));
    assert!(world.problems()[0].contains("differ at index 1"));
}
