//! The events of the change feed.

use crate::{ChangesError, Position};
use bytes::Bytes;

/// A column's value, with the storage class that `SELECT` would return.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// NULL.
    Null,
    /// INTEGER.
    Integer(i64),
    /// REAL. It may be infinite.
    Real(f64),
    /// TEXT, normally in UTF-8. SQLite also stores text that isn't valid UTF-8.
    Text(Vec<u8>),
    /// BLOB.
    Blob(Vec<u8>),
    /// Parts of a BLOB in which a `vec0` table stores vectors. In an update, both images have the
    /// same length and offsets, and the omitted bytes are unchanged. In an insert or a delete, the
    /// omitted bytes are zero.
    PartialBlob {
        /// The length of the whole BLOB.
        length: usize,
        /// The offset and the bytes of each part, in ascending order and without overlaps.
        ranges: Vec<(usize, Vec<u8>)>,
    },
}

/// The columns of a table at the end of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The table's name.
    pub name: String,
    /// The columns in declaration order, without VIRTUAL generated columns.
    pub columns: Vec<String>,
    /// The declared primary key, as indexes into `columns`. It is empty if there is none.
    pub primary_key: Vec<usize>,
}

/// An insert, update or delete of one row. At least one of the two images is present, and each has
/// one value for each of [`Table::columns`].
///
/// A row is identified by its rowid and its primary key, as far as its table has them. Changing
/// either is therefore a delete and an insert.
#[derive(Clone, Debug, PartialEq)]
pub struct RowChange {
    /// The rowid, or `None` in a WITHOUT ROWID table.
    pub rowid: Option<i64>,
    /// The row before the transaction, or `None` for an insert.
    pub before: Option<Vec<Value>>,
    /// The row after the transaction, or `None` for a delete.
    pub after: Option<Vec<Value>>,
}

/// The rows that a transaction changed in one table.
#[derive(Clone, Debug, PartialEq)]
pub struct TableChanges {
    /// The table.
    pub table: Table,
    /// The deletes, then the updates and the inserts. A row appears at most once. Where possible, a
    /// row gives up a UNIQUE key before another row takes it.
    pub rows: Vec<RowChange>,
}

/// A row of `sqlite_schema`, without its root page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaObject {
    /// `table`, `index`, `view` or `trigger`.
    pub kind: String,
    /// The object's name.
    pub name: String,
    /// The table or view that the object belongs to.
    pub table: String,
    /// The statement that creates the object.
    pub sql: String,
}

/// Where the existing rows of an altered table get the value of one column from.
#[derive(Clone, Debug, PartialEq)]
pub enum Column {
    /// The column had the name `from` before the transaction.
    Kept {
        /// The column's name.
        name: String,
        /// The column's previous name.
        from: String,
    },
    /// The column is new.
    Added {
        /// The column's name.
        name: String,
        /// The column's value in existing rows, unless a row change sets another value.
        value: Value,
    },
}

/// A created, altered or dropped schema object. At least one of the two definitions is present.
///
/// The rows of a dropped table disappear without row changes, and the rows of a created table
/// appear as inserts. The rows of an altered table are converted as `columns` specifies, and the
/// transaction's row changes apply to the converted rows.
#[derive(Clone, Debug, PartialEq)]
pub struct SchemaChange {
    /// The definition before the transaction, or `None` if the object was created.
    pub before: Option<SchemaObject>,
    /// The definition after the transaction, or `None` if the object was dropped.
    pub after: Option<SchemaObject>,
    /// For an altered table, one element for each of [`Table::columns`]. Otherwise empty.
    pub columns: Vec<Column>,
}

/// The net effect of one committed transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Transaction {
    /// The schema changes, which take effect together and before the row changes. A new UNIQUE
    /// constraint may hold only after the row changes.
    pub schema: Vec<SchemaChange>,
    /// The row changes, ordered by table name.
    pub tables: Vec<TableChanges>,
}

impl Transaction {
    /// Returns whether the transaction changed neither rows nor the schema.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.schema.is_empty() && self.tables.is_empty()
    }
}

/// The reason why changes are missing from the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GapReason {
    /// The changes were deleted because the backlog reached its size limit.
    Expired,
    /// The change feed was off when the changes were committed.
    Disabled,
    /// The changes of one transaction exceed the size limit of an event.
    TooLarge,
    /// The changes could not be determined, for example because the database is corrupt.
    CaptureFailed,
    /// No member of the cluster has the changes anymore.
    Lost,
    /// The consumer's position belongs to another cluster, or to a history that was abandoned.
    OtherHistory,
    /// The webhook gave up after its maximum number of attempts.
    Undelivered,
}

impl GapReason {
    /// Returns the name by which consumers recognize the reason.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Disabled => "disabled",
            Self::TooLarge => "too_large",
            Self::CaptureFailed => "capture_failed",
            Self::Lost => "lost",
            Self::OtherHistory => "other_history",
            Self::Undelivered => "undelivered",
        }
    }

    /// Returns an explanation for people.
    #[must_use]
    pub const fn message(self) -> &'static str {
        match self {
            Self::Expired => "changes were deleted because the backlog reached its size limit",
            Self::Disabled => "changes may have been committed while the change feed was off",
            Self::TooLarge => "the changes of a transaction exceed the size limit of an event",
            Self::CaptureFailed => "the changes of a transaction could not be determined",
            Self::Lost => "changes are no longer stored on any member of the cluster",
            Self::OtherHistory => "the position is not part of this cluster's history",
            Self::Undelivered => "changes were dropped after the last attempt to deliver them",
        }
    }
}

/// One event of the feed.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A committed transaction.
    Transaction(Transaction),
    /// A load replaced the whole database. A consumer must read the database again.
    Replaced,
    /// Changes after the previous event, up to and including this event's position, are missing.
    Gap(GapReason),
}

/// An event with its place in the feed.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The event's position, which is the same on every node.
    pub position: Position,
    /// The time of the event's log entry, in milliseconds since the Unix epoch.
    pub timestamp_millis: u64,
    /// The event.
    pub event: Event,
}

/// An [`Event`] in the form in which it is replicated and stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// The result of [`Transaction::encode`].
    Transaction(Bytes),
    /// See [`Event::Replaced`].
    Replaced,
    /// See [`Event::Gap`].
    Gap(GapReason),
}

/// The events of one Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryChanges {
    /// The entry's log index.
    pub index: u64,
    /// The entry's time, in milliseconds since the Unix epoch.
    pub timestamp_millis: u64,
    /// The events in commit order. An item's offset is its [`Position::sequence`].
    pub items: Vec<Item>,
}

impl EntryChanges {
    /// Decodes the entry's events.
    ///
    /// # Errors
    ///
    /// Fails if a transaction is malformed.
    pub fn records(&self) -> Result<Vec<Record>, ChangesError> {
        let decode = |(sequence, item): (u32, &Item)| {
            let event = match item {
                Item::Transaction(bytes) => Event::Transaction(Transaction::decode(bytes)?),
                Item::Replaced => Event::Replaced,
                Item::Gap(reason) => Event::Gap(*reason),
            };
            Ok(Record {
                position: Position {
                    index: self.index,
                    sequence,
                },
                timestamp_millis: self.timestamp_millis,
                event,
            })
        };
        (0..).zip(&self.items).map(decode).collect()
    }
}
