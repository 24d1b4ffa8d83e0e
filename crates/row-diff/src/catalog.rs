//! The content of `sqlite_schema`.

use crate::cursor::Cursor;
use crate::error::{Result, corrupt};
use crate::file::File;
use crate::node::has_row;
use crate::record::{Encoding, decode};
use sqlrep_changes::{SchemaObject, Value};
use std::collections::BTreeMap;

/// The root page of `sqlite_schema`.
pub(crate) const SCHEMA_ROOT: u32 = 1;

/// A row of `sqlite_schema`.
pub(crate) struct Entry {
    pub(crate) rowid: i64,
    pub(crate) object: SchemaObject,
    /// The root page of the object's b-tree, or 0.
    pub(crate) root: u32,
    record: Vec<u8>,
}

impl Entry {
    fn parse(rowid: i64, record: Vec<u8>, encoding: Encoding) -> Result<Self> {
        let malformed = || corrupt(format!("row {rowid} of sqlite_schema is malformed"));
        let fields = decode(&record, 5, encoding)?;
        let text = |index: usize| match fields.get(index) {
            Some(Value::Text(text) | Value::Blob(text)) => {
                Ok(String::from_utf8_lossy(text).into_owned())
            }
            Some(Value::Null) => Ok(String::new()),
            _ => Err(malformed()),
        };
        let object = SchemaObject {
            // SQLite accepts any case in a row that was written through `writable_schema`.
            kind: text(0)?.to_ascii_lowercase(),
            name: text(1)?,
            table: text(2)?,
            sql: text(4)?,
        };
        let root = match fields.get(3) {
            _ if object.kind == "view" || object.kind == "trigger" => 0,
            Some(Value::Integer(root)) => u32::try_from(*root).map_err(|_| malformed())?,
            _ => return Err(malformed()),
        };
        Ok(Self {
            rowid,
            object,
            root,
            record,
        })
    }

    /// Returns whether changes to the object are reported.
    pub(crate) fn is_reported(&self) -> bool {
        !is_internal(&self.object.name)
    }

    /// Returns whether the object is a table with a b-tree, as opposed to a virtual table.
    pub(crate) fn has_rows(&self) -> bool {
        self.root != 0 && self.object.kind == "table"
    }
}

/// Returns whether `name` is reserved for SQLite's own tables and automatic indexes.
pub(crate) fn is_internal(name: &str) -> bool {
    let prefix = name.as_bytes().get(..7);
    prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"sqlite_"))
}

/// The schema of some version.
#[derive(Default)]
pub(crate) struct Catalog {
    /// The rows in rowid order.
    pub(crate) entries: Vec<Entry>,
    by_root: BTreeMap<u32, usize>,
}

impl Catalog {
    pub(crate) fn read(file: &File<'_>) -> Result<Self> {
        let mut catalog = Self::default();
        let mut cursor = Cursor::open(file, (file.page_count > 0).then_some(SCHEMA_ROOT), true)?;
        while let Some(cell) = cursor.take()? {
            let entry = Entry::parse(cell.rowid, cell.payload(file)?.into(), file.encoding)?;
            let (root, index) = (entry.root, catalog.entries.len());
            if root == SCHEMA_ROOT || (root != 0 && catalog.by_root.insert(root, index).is_some()) {
                return Err(corrupt(format!("page {root} is the root of two b-trees")));
            }
            catalog.entries.push(entry);
        }
        Ok(catalog)
    }

    pub(crate) fn by_root(&self, root: u32) -> Option<&Entry> {
        self.by_root.get(&root).map(|index| &self.entries[*index])
    }

    /// Returns the roots of all b-trees.
    pub(crate) fn roots(&self) -> impl Iterator<Item = u32> {
        std::iter::once(SCHEMA_ROOT).chain(self.by_root.keys().copied())
    }

    /// Returns whether the catalog lists `page` as a root, and `file` has the same schema row.
    ///
    /// The schema cookie can't validate a cached catalog: an aborted commit or a replaced database
    /// reuses its values, and `writable_schema` changes the schema without it.
    pub(crate) fn is_root(&self, file: &File<'_>, page: u32) -> Result<bool> {
        match self.by_root(page) {
            Some(entry) => has_row(file, SCHEMA_ROOT, entry.rowid, &entry.record),
            None => Ok(page == SCHEMA_ROOT),
        }
    }
}
