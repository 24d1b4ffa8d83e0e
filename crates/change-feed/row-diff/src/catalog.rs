//! The content of `sqlite_schema`.

use crate::cursor::{Cursor, prune, skip_identical, take_lowest};
use crate::dirty::Dirty;
use crate::error::{Result, corrupt};
use crate::file::File;
use crate::node::has_row;
use crate::record::decode;
use sqlrep_changes::{SchemaObject, Value};
use sqlrep_file_format::btree::Cell;
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// The root page of `sqlite_schema`.
pub(crate) const SCHEMA_ROOT: u32 = 1;

/// A row of `sqlite_schema`.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) rowid: i64,
    pub(crate) object: SchemaObject,
    /// The root page of the object's b-tree, or 0.
    pub(crate) root: u32,
    record: Vec<u8>,
}

impl Entry {
    fn parse(file: &File<'_>, cell: &Cell<'_>) -> Result<Self> {
        let (rowid, record) = (cell.rowid, file.payload(cell)?.into_owned());
        let malformed = || corrupt(format!("row {rowid} of sqlite_schema is malformed"));
        let fields = decode(&record, 5, file.encoding)?;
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

    /// Returns whether the object is an index or a trigger.
    pub(crate) fn belongs_to_table(&self) -> bool {
        self.object.kind == "index" || self.object.kind == "trigger"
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

/// Some or all rows of a schema.
#[derive(Default)]
pub(crate) struct Catalog {
    /// The rows by rowid.
    pub(crate) entries: BTreeMap<i64, Entry>,
    by_root: BTreeMap<u32, i64>,
}

impl Catalog {
    pub(crate) fn read(file: &File<'_>) -> Result<Self> {
        let mut catalog = Self::default();
        let mut cursor = Cursor::open(file, (file.page_count > 0).then_some(SCHEMA_ROOT), true)?;
        while let Some(cell) = cursor.take()? {
            catalog.add(Entry::parse(file, &cell)?)?;
        }
        Ok(catalog)
    }

    /// Returns the rows of each version that the other version doesn't have.
    pub(crate) fn read_changed(
        before: &File<'_>,
        after: &File<'_>,
        dirty: &Dirty,
    ) -> Result<(Self, Self)> {
        let (mut removed, mut added) = (Self::default(), Self::default());
        for top in dirty.tops(SCHEMA_ROOT) {
            let mut old_rows = Cursor::open(before, Some(top), true)?;
            let mut new_rows = Cursor::open(after, Some(top), true)?;
            prune(&mut old_rows, &mut new_rows, dirty)?;
            loop {
                skip_identical(&mut old_rows, &mut new_rows, Some(dirty))?;
                let (old, new) = take_lowest(&mut old_rows, &mut new_rows)?;
                let old = old.map(|cell| Entry::parse(before, &cell)).transpose()?;
                let new = new.map(|cell| Entry::parse(after, &cell)).transpose()?;
                match (old, new) {
                    (None, None) => break,
                    (Some(old), Some(new)) if old.record == new.record => {}
                    (old, new) => {
                        old.map_or(Ok(()), |old| removed.add(old))?;
                        new.map_or(Ok(()), |new| added.add(new))?;
                    }
                }
            }
        }
        Ok((removed, added))
    }

    fn add(&mut self, entry: Entry) -> Result<()> {
        let root = entry.root;
        if root == SCHEMA_ROOT || self.by_root.contains_key(&root) {
            return Err(corrupt(format!("page {root} is the root of two b-trees")));
        }
        self.insert(entry);
        Ok(())
    }

    /// Inserts a row in place of any rows with the same rowid or root.
    fn insert(&mut self, entry: Entry) {
        self.remove(entry.rowid);
        if entry.root != 0
            && let Some(stale) = self.by_root.insert(entry.root, entry.rowid)
        {
            self.entries.remove(&stale);
        }
        self.entries.insert(entry.rowid, entry);
    }

    fn remove(&mut self, rowid: i64) {
        if let Some(entry) = self.entries.remove(&rowid) {
            self.by_root.remove(&entry.root);
        }
    }

    /// Applies a result of [`read_changed`](Self::read_changed) to a cache, which may be stale.
    pub(crate) fn update(&mut self, removed: &Self, added: &Self) {
        for rowid in removed.entries.keys() {
            self.remove(*rowid);
        }
        for entry in added.entries.values() {
            self.insert(entry.clone());
        }
    }

    pub(crate) fn by_root(&self, root: u32) -> Option<&Entry> {
        self.entries.get(self.by_root.get(&root)?)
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

/// All schema rows of the earlier and the later version. Few commits need them.
pub(crate) struct WholeSchemas<'a> {
    pub(crate) files: [&'a File<'a>; 2],
    catalogs: OnceCell<[Catalog; 2]>,
}

impl<'a> WholeSchemas<'a> {
    pub(crate) fn new(before: &'a File<'a>, after: &'a File<'a>) -> Self {
        Self {
            files: [before, after],
            catalogs: OnceCell::new(),
        }
    }

    pub(crate) fn get(&self) -> Result<&[Catalog; 2]> {
        if let Some(catalogs) = self.catalogs.get() {
            return Ok(catalogs);
        }
        let catalogs = [Catalog::read(self.files[0])?, Catalog::read(self.files[1])?];
        Ok(self.catalogs.get_or_init(|| catalogs))
    }
}
