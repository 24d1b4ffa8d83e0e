//! Sample values for configuring a [`Mock`](super::Mock) and for assertions.

use crate::{Histogram, LogStatus, NodeStatus, Response, Role, SessionId, SqliteStatus, Status};
use sqlrep_core::{ClusterId, DirectoryId, EntryId, LogIndex, NodeId, Term};
use sqlrep_sql::{Outcome, Reply, Rows, SqlError, Value, Written};
use std::collections::BTreeMap;
use std::time::Duration;

/// Returns the status of a reachable voter with the host name `n{id}`.
pub fn node(id: u64, leader: bool) -> NodeStatus {
    NodeStatus {
        id: NodeId::new(id).unwrap(),
        raft_address: format!("n{id}:4002"),
        http_address: Some(format!("n{id}:4001")),
        version: Some("v10.2.7".into()),
        voter: true,
        reachable: true,
        leader,
        matched: leader.then_some(LogIndex(9)),
        took: Some(Duration::from_micros(1500)),
        error: None,
    }
}

/// Returns the id of the log entry at `index` in the current term.
pub fn entry(index: u64) -> Option<EntryId> {
    Some(EntryId {
        term: Term(2),
        index: LogIndex(index),
    })
}

/// Returns a response that contains only `outcomes`.
pub fn response_with(outcomes: Vec<Outcome>) -> Response {
    Response {
        reply: Reply { outcomes },
        entry: None,
        served_by: None,
        replayed: false,
        failed: false,
    }
}

/// Returns the outcome of a successful write.
pub fn written(last_insert_id: i64, rows_affected: u64) -> Outcome {
    Outcome::Written(Written {
        last_insert_id,
        rows_affected,
        took: Duration::from_millis(3),
    })
}

/// Returns the outcome of a statement that violated a primary key constraint.
pub fn failed(message: &str) -> Outcome {
    Outcome::Failed(SqlError {
        code: 1555,
        message: message.into(),
    })
}

/// Returns the outcome of a query. Each column is written as `name:declared type`, with an empty
/// type for an expression.
pub fn rows(columns: &[&str], values: Vec<Vec<Value>>) -> Outcome {
    let split = |column: &&str| {
        let (name, declared) = column.split_once(':').unwrap();
        (
            name.to_owned(),
            Some(declared.to_owned()).filter(|text| !text.is_empty()),
        )
    };
    let (columns, types) = columns.iter().map(split).unzip();
    Outcome::Rows(Rows {
        columns,
        types,
        tables: None,
        values,
        took: Duration::from_millis(2),
    })
}

/// Returns a text value.
pub fn text(text: &str) -> Value {
    Value::Text(text.into())
}

/// Returns the id of every session that the mock opens.
pub fn session() -> SessionId {
    SessionId::new(NodeId::new(2).unwrap(), 0xab)
}

/// Returns the status of node 1, the leader of a two-node cluster.
pub fn status() -> Status {
    Status {
        node: NodeId::new(1).unwrap(),
        directory: DirectoryId(0xd1),
        cluster: ClusterId(0xc1),
        mode: "statement".into(),
        raft_address: "n1:4002".into(),
        http_address: "n1:4001".into(),
        role: Role::Leader,
        voter: true,
        term: Term(2),
        leader: Some(node(1, true)),
        last_contact: Some(Duration::ZERO),
        members: vec![node(1, true), node(2, false)],
        log: LogStatus {
            last: entry(12),
            committed: Some(LogIndex(11)),
            applied: entry(11),
            durable: entry(7),
            purged: None,
            unapplied: 3,
            bytes: 4096,
        },
        sqlite: SqliteStatus {
            version: "3.54.1".into(),
            page_bytes: 4096,
            pages: 3,
            path: "/data/db/1/main.db".into(),
            file_bytes: 8192,
            log_bytes_behind: 700,
            readers: (4, 1),
            reading_pragmas: BTreeMap::from([("journal_mode".into(), "delete".into())]),
            writing_pragmas: BTreeMap::from([("journal_mode".into(), "memory".into())]),
            ..SqliteStatus::default()
        },
        settings: BTreeMap::from([("foreign_keys".into(), "false".into())]),
        histograms: BTreeMap::from([(
            "sync_seconds".into(),
            Histogram {
                bounds_seconds: vec![0.0025, 10.0],
                counts: vec![3, 4, 5],
                sum_seconds: 12.5,
            },
        )]),
        metrics: BTreeMap::from([
            ("proposals_total".into(), 5.0),
            ("queue.length".into(), 0.5),
        ]),
        node_tls: None,
        started_unix_ms: 1_092_941_466_000,
        out_of_service: None,
        in_doubt: None,
        uptime: Duration::from_millis(61_500),
        directory_path: "/data".into(),
        backup: None,
    }
}
