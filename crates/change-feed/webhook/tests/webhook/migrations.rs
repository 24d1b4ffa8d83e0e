//! The events of transactions that rebuild a table or add a constraint.

use crate::feed::Feed;
use crate::receiver::Receiver;
use serde_json::{Value as Json, json};
use sqlrep_changes::{
    Event, RowChange, SchemaChange, SchemaObject, Table, TableChanges, Transaction, Value,
};

/// Returns a transaction that deletes and inserts rows with these rowids and primary keys.
fn transaction(deleted: &[(i64, &str)], inserted: &[(i64, &str)]) -> Transaction {
    let row = |&(rowid, key): &(i64, &str), is_delete: bool| {
        let image = || vec![Value::Text(key.into())];
        RowChange {
            rowid: Some(rowid),
            before: is_delete.then(image),
            after: (!is_delete).then(image),
        }
    };
    let mut rows: Vec<RowChange> = deleted.iter().map(|old| row(old, true)).collect();
    rows.extend(inserted.iter().map(|new| row(new, false)));
    let table = Table {
        name: "t".into(),
        columns: vec!["k".into()],
        primary_key: vec![0],
    };
    Transaction {
        schema: Vec::new(),
        tables: vec![TableChanges { table, rows }],
    }
}

/// Returns each event's operation, and the rowid and key before and after it.
async fn deliver(transaction: Transaction, keys: Json) -> Vec<String> {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    feed.commit(1, [Event::Transaction(transaction)]);
    let _delivery = feed.deliver(&receiver.url, keys);
    let body: Json = serde_json::from_str(&receiver.next().await.body).unwrap();
    let describe = |event: &Json| {
        let paths = ["/op", "/old_row_id", "/before/k", "/new_row_id", "/after/k"];
        let parts = paths.iter().filter_map(|path| event.pointer(path));
        let parts: Vec<String> = parts.map(Json::to_string).collect();
        parts.join(" ").replace('"', "")
    };
    let events = body["payload"][0]["events"].as_array().unwrap();
    events.iter().map(describe).collect()
}

#[tokio::test]
async fn a_renumbered_row_is_an_update_to_a_free_rowid() {
    let rebuild = transaction(
        &[(1, "a"), (2, "b"), (3, "c")],
        &[(1, "d"), (2, "a"), (3, "b")],
    );
    assert_eq!(
        deliver(rebuild, json!({})).await,
        [
            "DELETE 3 c",
            "UPDATE 2 b 3 b",
            "UPDATE 1 a 2 a",
            "INSERT 1 d"
        ]
    );
}

#[tokio::test]
async fn rows_that_swap_rowids_pass_through_a_temporary_rowid() {
    let rebuild = transaction(&[(1, "a"), (2, "b")], &[(1, "b"), (2, "a")]);
    assert_eq!(
        deliver(rebuild, json!({})).await,
        [
            "UPDATE 2 b -9007199254740991 b",
            "UPDATE 1 a 2 a",
            "UPDATE -9007199254740991 b 1 b"
        ]
    );
}

#[tokio::test]
async fn a_replace_and_rows_without_values_are_deleted_and_inserted() {
    let replace = transaction(&[(1, "a")], &[(2, "a")]);
    assert_eq!(
        deliver(replace, json!({})).await,
        ["DELETE 1 a", "INSERT 2 a"]
    );
    let rebuild = transaction(&[(2, "a")], &[(1, "a")]);
    assert_eq!(
        deliver(rebuild, json!({"row_ids_only": true})).await,
        ["DELETE 2", "INSERT 1"]
    );
}

#[tokio::test]
async fn a_unique_index_follows_the_rows_of_its_table() {
    for (kind, table, expected) in [
        ("UNIQUE INDEX", "t", ["DELETE 1 a", "CREATE"]),
        ("UNIQUE INDEX", "u", ["CREATE", "DELETE 1 a"]),
        ("INDEX", "t", ["CREATE", "DELETE 1 a"]),
    ] {
        let mut migration = transaction(&[(1, "a")], &[]);
        let index = SchemaObject {
            kind: "index".into(),
            name: "i".into(),
            table: table.into(),
            sql: format!("CREATE {kind} i ON {table}(lower(k))"),
        };
        migration.schema.push(SchemaChange {
            before: None,
            after: Some(index),
            columns: Vec::new(),
        });
        assert_eq!(
            deliver(migration, json!({"schema_events": true})).await,
            expected
        );
    }
}
