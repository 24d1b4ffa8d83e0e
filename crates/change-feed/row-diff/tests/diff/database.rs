//! A database file whose commits are compared, and checked against `SELECT`.

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use sqlrep_changes::{Column, Transaction, Value};
use sqlrep_row_diff::replay::Model;
use sqlrep_row_diff::{Image, Pages, RowDiffError, RowDiffer};
use std::fs;
use std::path::Path;
use tempfile::NamedTempFile;

pub(crate) struct Database {
    pub(crate) sqlite: Connection,
    pub(crate) differ: RowDiffer,
    /// The file as of the latest comparison.
    pub(crate) image: Vec<u8>,
    pub(crate) model: Model,
    file: NamedTempFile,
}

/// Opens a connection that has a function and a collation that the differ doesn't know.
fn connect(path: &Path) -> Connection {
    let sqlite = Connection::open(path).unwrap();
    let setup = "PRAGMA journal_mode = MEMORY; PRAGMA synchronous = OFF";
    sqlite.execute_batch(setup).unwrap();
    let backwards = |left: &str, right: &str| right.cmp(left);
    sqlite.create_collation("backwards", backwards).unwrap();
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    sqlite
        .create_scalar_function("twice", 1, flags, |call| Ok(call.get::<i64>(0)? * 2))
        .unwrap();
    sqlite
}

impl Database {
    /// Creates a database, and commits `setup`.
    pub(crate) fn new(setup: &str) -> Self {
        let mut database = Self::from_image(Vec::new());
        database.commit(setup);
        database
    }

    pub(crate) fn from_image(image: Vec<u8>) -> Self {
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, &image).unwrap();
        let sqlite = connect(file.path());
        Self {
            model: Model::read(&sqlite).unwrap(),
            differ: RowDiffer::new(),
            sqlite,
            image,
            file,
        }
    }

    /// Replaces the file without telling the differ.
    pub(crate) fn restore(&mut self, image: Vec<u8>) {
        let differ = std::mem::take(&mut self.differ);
        *self = Self::from_image(image);
        self.differ = differ;
    }

    /// Runs `sql`, and returns the file without comparing it.
    pub(crate) fn run(&self, sql: &str) -> Vec<u8> {
        self.sqlite.execute_batch(sql).unwrap();
        fs::read(&self.file).unwrap()
    }

    /// Runs `sql`, and returns all changes since the previous call. They are checked against
    /// `SELECT`, and against a differ without caches that is given every page.
    pub(crate) fn commit(&mut self, sql: &str) -> Transaction {
        let image = self.run(sql);
        let changes = diff(&mut self.differ, &self.image, &image, usize::MAX).unwrap();
        let (before, after) = (Image::new(&self.image), Image::new(&image));
        let all: Vec<u32> = (0..=after.page_count() + 1).rev().collect();
        let fresh = RowDiffer::new().diff(&before, &after, &all, usize::MAX);
        assert!(fresh.unwrap() == changes, "the caches changed the result");

        self.model.apply(&changes).unwrap();
        let expected = Model::read(&self.sqlite).unwrap();
        assert_eq!(self.model.difference(&expected), None);
        self.image = image;
        changes
    }

    /// Commits `sql`, and checks the description of its changes.
    #[track_caller]
    pub(crate) fn expect(&mut self, sql: &str, expected: &[&str]) {
        assert_eq!(describe(&self.commit(sql)), expected, "{sql}");
    }
}

/// Returns the pages that both files have, with different content.
pub(crate) fn written(before: &[u8], after: &[u8]) -> Vec<u32> {
    let size = Image::new(after).page_size() as usize;
    let pages = (1..).zip(before.chunks(size).zip(after.chunks(size)));
    let changed = pages.filter(|(_, (old, new))| old != new);
    changed.map(|(page, _)| page).collect()
}

pub(crate) fn diff(
    differ: &mut RowDiffer,
    before: &[u8],
    after: &[u8],
    bytes_max: usize,
) -> Result<Transaction, RowDiffError> {
    let written = written(before, after);
    differ.diff(&Image::new(before), &Image::new(after), &written, bytes_max)
}

/// Returns a statement that inserts `values` for each `i` from 1 to `count`.
pub(crate) fn fill(table: &str, count: usize, values: &str) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})
         INSERT INTO {table} SELECT {values} FROM n;"
    )
}

fn literal(value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => format!("{number:?}"),
        Value::Text(text) => format!("'{}'", String::from_utf8_lossy(text)),
        Value::Blob(blob) if blob.len() > 8 => format!("<{} bytes>", blob.len()),
        Value::Blob(blob) => format!("{blob:?}"),
        Value::PartialBlob { length, ranges } => {
            let ranges = ranges
                .iter()
                .map(|(start, bytes)| *start..start + bytes.len());
            format!("<{:?} of {length}>", ranges.collect::<Vec<_>>())
        }
    }
}

/// Returns one line for each schema change and row change.
pub(crate) fn describe(changes: &Transaction) -> Vec<String> {
    let mut lines = Vec::new();
    for change in &changes.schema {
        let column = |column: &Column| match column {
            Column::Kept { name, from } if name == from => name.clone(),
            Column::Kept { name, from } => format!("{from} as {name}"),
            Column::Added { name, value } => format!("{name} = {}", literal(value)),
        };
        let columns: Vec<String> = change.columns.iter().map(column).collect();
        lines.push(match (&change.before, &change.after) {
            (Some(old), Some(new)) => {
                format!("alter {} to {}({})", old.name, new.name, columns.join(", "))
            }
            (Some(old), None) => format!("drop {} {}", old.kind, old.name),
            (None, Some(new)) => format!("create {} {}", new.kind, new.name),
            (None, None) => panic!("a schema change has no definition"),
        });
    }
    for table in &changes.tables {
        for row in &table.rows {
            let image = |image: &Option<Vec<Value>>| match image {
                Some(values) => values.iter().map(literal).collect::<Vec<_>>().join(", "),
                None => String::new(),
            };
            let rowid = row.rowid.map(|id| format!("#{id}")).unwrap_or_default();
            let (before, after) = (image(&row.before), image(&row.after));
            lines.push(format!(
                "{}{rowid} ({before}) -> ({after})",
                table.table.name
            ));
        }
    }
    lines
}
