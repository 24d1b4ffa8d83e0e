//! Compares the chunked output with that of decoded events, and counts its cost.

use super::*;
use crate::json::{self, Selection};
use crate::{
    ChangeLog, RowChange, SchemaChange, SchemaObject, Table, TableChanges, Transaction, Value,
};
use proptest::collection::vec;
use proptest::prelude::*;
use sqlrep_disk::SimulatedDisk;
use std::sync::Arc;

fn table(name: &str, rows: Vec<RowChange>) -> TableChanges {
    let table = Table {
        name: name.to_owned(),
        columns: vec!["z".to_owned(), "<a>".to_owned()],
        primary_key: vec![0],
    };
    TableChanges { table, rows }
}

fn inserts(count: i64, value: &Value) -> Vec<RowChange> {
    let insert = |id| RowChange {
        rowid: Some(id),
        before: None,
        after: Some(vec![Value::Integer(id), value.clone()]),
    };
    (0..count).map(insert).collect()
}

fn store(tables: Vec<TableChanges>) -> (SimulatedDisk, ChangeLog) {
    let (disk, schema) = (SimulatedDisk::new(1), Vec::new());
    let log = ChangeLog::open(Arc::new(disk.clone()), 256 << 20);
    log.turn_on(0);
    let entry = EntryChanges {
        index: 1,
        timestamp_millis: 7,
        items: vec![Item::Transaction(Transaction { schema, tables }.encode())],
    };
    log.append(0, &entry);
    (disk, log)
}

fn first_entry(log: &ChangeLog) -> EncodedEntry {
    log.read_encoded(0, 1).unwrap().entries.remove(0)
}

/// Renders all tables except `skipped`.
fn render(entry: EncodedEntry, values: bool, exact: bool) -> Chunks {
    Chunks::new(|mut out| async move {
        let mut reader = EventReader::open(&entry)?;
        let mut writer = EventWriter::new(&mut out, Vec::new(), exact);
        while reader.next_event()?.is_some() {
            while let Some(change) = reader.next_schema_change()? {
                writer.schema_change(&change, |_| true).await;
            }
            while let Some(table) = reader.next_table()? {
                if table.name != "skipped" {
                    let format = RowFormat::new(&table, values);
                    writer.rows(&mut reader, &format).await?;
                }
            }
        }
        Ok(out)
    })
}

fn any_value() -> impl Strategy<Value = Value> {
    let parts: [&[u8]; 7] = [
        b"a",
        b"\0",
        "é".as_bytes(),
        "\u{2028}".as_bytes(),
        "\u{1f600}".as_bytes(),
        b"\x80",
        b"\xf0\x9f",
    ];
    let unit = vec(prop::sample::select(parts.to_vec()), 0..4);
    let bytes = (unit, 0..5000_usize).prop_map(|(unit, count)| unit.concat().repeat(count));
    prop_oneof![
        Just(Value::Null),
        any::<i64>().prop_map(Value::Integer),
        any::<f64>().prop_map(Value::Real),
        bytes.clone().prop_map(Value::Text),
        bytes.clone().prop_map(Value::Blob),
        bytes.prop_map(|bytes| Value::PartialBlob {
            length: 1 << 20,
            ranges: vec![(0, vec![1]), (9, [&[2], &bytes[..]].concat())],
        }),
    ]
}

fn any_row() -> impl Strategy<Value = RowChange> {
    let (rowid, image) = (prop::option::of(-1..2_i64), || vec(any_value(), 2));
    (rowid, 0..3, image(), image()).prop_map(|(rowid, kind, before, after)| RowChange {
        rowid,
        before: (kind != 0).then_some(before),
        after: (kind != 1).then_some(after),
    })
}

proptest! {
    #[test]
    fn chunks_have_the_bytes_of_the_decoded_events(
        rows in vec(any_row(), 0..5),
        sql_bytes in 0..80_000_usize,
        values: bool,
        exact: bool,
    ) {
        let object = SchemaObject {
            kind: "table".to_owned(),
            name: "t".to_owned(),
            table: "t".to_owned(),
            sql: "x".repeat(sql_bytes),
        };
        let transaction = Transaction {
            schema: vec![SchemaChange { before: None, after: Some(object), columns: Vec::new() }],
            tables: ["a", "skipped", "t"].map(|name| table(name, rows.clone())).into(),
        };
        let (includes_table, mut expected) = (&|name: &str| name != "skipped", Vec::new());
        let selection = Selection { includes_table, schema: true, values, exact };
        json::events(&mut expected, &transaction, selection);
        let (position, event) = (Position::end_of(1), Event::Transaction(transaction));
        let entry = EncodedEntry::from(&Record { position, timestamp_millis: 0, event });
        let text = render(entry, values, exact).flat_map(|chunk| chunk.unwrap().text);
        prop_assert!(text.eq(expected));
    }
}

#[test]
fn memory_does_not_depend_on_the_size_of_an_event() {
    for rows in [
        inserts(100_000, &Value::Null),
        inserts(1, &Value::Text(vec![0; 2 << 20])),
        inserts(1, &Value::Blob(vec![0; 4 << 20])),
    ] {
        let (_, log) = store(vec![table("t", rows)]);
        let allocated = allocation_counter::measure(|| {
            let chunks = render(first_entry(&log), true, true);
            let bytes: usize = chunks.map(|chunk| chunk.unwrap().text.len()).sum();
            assert!(bytes > 5 << 20, "{bytes}");
        });
        assert!(allocated.bytes_max < 256 << 10, "{allocated:?}");
    }
}

#[test]
fn rows_of_other_tables_are_not_decoded_and_trailing_ones_are_not_read() {
    let large = table("skipped", inserts(50_000, &Value::Text("text".into())));
    let small = table("t", inserts(1, &Value::Null));
    for (tables, calls_max) in [([&large, &small], 100), ([&small, &large], 2)] {
        let (disk, log) = store(tables.map(Clone::clone).into());
        let (entry, calls) = (first_entry(&log), disk.calls());
        let allocated = allocation_counter::measure(|| {
            let chunk = render(entry, false, false).next().unwrap().unwrap();
            assert_eq!(chunk.text, br#"{"op":"INSERT","table":"t"}"#);
        });
        assert!(allocated.count_total < 1000, "{allocated:?}");
        assert!(disk.calls() - calls <= calls_max);
    }
}

#[test]
fn an_event_that_expires_while_it_is_read_ends_with_an_error() {
    let (_, log) = store(vec![table("t", inserts(50_000, &Value::Null))]);
    let mut chunks = render(first_entry(&log), true, true);
    chunks.next().unwrap().unwrap();
    log.adopt_floor(1);
    log.sync().unwrap();
    assert!(matches!(chunks.last(), Some(Err(ChangesError::Disk(_)))));
}

#[test]
fn a_corrupt_large_event_is_a_hole_before_any_of_it_is_returned() {
    let (disk, log) = store(vec![table("t", inserts(50_000, &Value::Null))]);
    assert_eq!(first_entry(&log).records().unwrap()[0].timestamp_millis, 7);
    disk.flip("changes/0000000000000001.seg", 400_000, 1);
    let read = log.read_encoded(0, 1).unwrap();
    assert_eq!(read.outcome, LogRead::Hole { through: 1 });
}
