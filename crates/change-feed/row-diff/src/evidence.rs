//! Decides whether what looks like a rename is one.
//!
//! A table or column that was dropped and created under another name can leave the same schema as a
//! rename. If it were reported as renamed, its new rows would be hidden or mixed with the old ones.
//! The opposite mistake only makes the event longer, so a rename needs evidence.
//!
//! Each statement that changes the schema increments the schema cookie. A rename is therefore
//! certain if the commit had too few statements for anything else.

use crate::catalog::{Catalog, Entry, WholeSchemas};
use crate::conversion::{Conversion, match_names};
use crate::cursor::Cursor;
use crate::error::Result;
use crate::file::File;
use crate::layout::Layouts;
use crate::parents::Parents;
use crate::tuple::compare;
use std::collections::{BTreeMap, BTreeSet};

/// The number of unmoved pages that prove that a table wasn't written again. SQLite reuses the
/// trunks of the freelist in reverse order, and a trunk of the default size lists fewer pages.
const UNMOVED_PAGES_MIN: usize = 1024;

pub(crate) struct Evidence<'a> {
    schemas: &'a WholeSchemas<'a>,
    /// An upper bound for the number of statements that changed the schema.
    statements: usize,
    counts: Option<Counts>,
}

/// The rowids in `sqlite_schema`, in ascending order, of objects that take one statement each.
struct Counts {
    /// The earlier tables and views. Other objects are dropped with them.
    droppable: Vec<i64>,
    /// The later objects.
    creatable: Vec<i64>,
    /// The later objects that have a new name or a column with a new name.
    changed: Vec<i64>,
}

impl<'a> Evidence<'a> {
    pub(crate) fn new(schemas: &'a WholeSchemas<'a>) -> Self {
        let [before, after] = schemas.files.map(File::schema_cookie);
        Self {
            schemas,
            statements: after.wrapping_sub(before) as usize,
            counts: None,
        }
    }

    /// Returns whether `new` is certainly the table `old`, and not a table that took its place.
    pub(crate) fn is_same_table(
        &mut self,
        old: &Entry,
        new: &Entry,
        layouts: &mut Layouts,
    ) -> Result<bool> {
        Ok(self.keeps_schema_row(old, new, layouts)? || self.keeps_pages(old, new)?)
    }

    /// Returns the columns that `conversion` takes for renamed, although they may be new and don't
    /// have the earlier values.
    pub(crate) fn doubtful_columns(
        &mut self,
        (old, new): (&Entry, &Entry),
        conversion: &Conversion,
        layouts: &mut Layouts,
    ) -> Result<Vec<usize>> {
        let mut renamed = conversion.renamed_columns();
        if renamed.is_empty() || self.statements <= 1 {
            return Ok(Vec::new());
        }
        if self.keeps_schema_row(old, new, layouts)? {
            // Each new name takes a statement, which may leave none for a DROP COLUMN.
            let sources = match_names(&conversion.old, &conversion.new);
            let names = sources.iter().filter(|source| source.is_none()).count();
            let changed = self.counts(layouts)?.changed.iter();
            let others = changed.filter(|rowid| **rowid != new.rowid).count();
            if self.statements <= names + others + usize::from(old.object.name != new.object.name) {
                return Ok(Vec::new());
            }
        }
        if conversion.preserves_records && self.keeps_pages(old, new)? {
            return Ok(Vec::new());
        }
        // The rows are compared in sequence, because a rebuild may renumber them.
        let [before, after] = self.schemas.files;
        let mut old_rows = Cursor::open(before, Some(old.root), conversion.old.has_rowids())?;
        let mut new_rows = Cursor::open(after, Some(new.root), conversion.new.has_rowids())?;
        let mut doubtful = Vec::new();
        while !renamed.is_empty()
            && let Some(cell) = old_rows.take()?
        {
            let earlier = conversion.decode_old(cell.rowid, &before.payload(&cell)?)?;
            let Some(cell) = new_rows.take()? else {
                doubtful.append(&mut renamed);
                break;
            };
            let later = conversion.new.decode(cell.rowid, &after.payload(&cell)?)?;
            let differs = |column: &mut usize| compare(&earlier[*column], &later[*column]).is_ne();
            doubtful.extend(renamed.extract_if(.., differs));
        }
        Ok(doubtful)
    }

    /// A new object follows all others in `sqlite_schema`. It gets the rowid of a dropped table
    /// only if all later objects were dropped too, and those that follow it were created again.
    fn keeps_schema_row(
        &mut self,
        old: &Entry,
        new: &Entry,
        layouts: &mut Layouts,
    ) -> Result<bool> {
        if old.rowid != new.rowid || self.statements <= 1 {
            return Ok(old.rowid == new.rowid);
        }
        let counts = self.counts(layouts)?;
        let preceding = |rowids: &[i64]| rowids.partition_point(|rowid| *rowid < new.rowid);
        let kept = (counts.droppable).partition_point(|rowid| *rowid <= old.rowid);
        let drops = 1 + counts.droppable.len() - kept;
        let creates = counts.creatable.len() - preceding(&counts.creatable);
        let needed = drops + creates + preceding(&counts.changed);
        Ok(self.statements < needed)
    }

    /// Returns whether a large table has many pages with the same number and content as before.
    fn keeps_pages(&self, old: &Entry, new: &Entry) -> Result<bool> {
        let [before, after] = self.schemas.files;
        if old.rowid != new.rowid {
            return Ok(false);
        }
        let (earlier, later) = (some_pages(before, old.root)?, some_pages(after, new.root)?);
        let mut unmoved = 0;
        for page in earlier.intersection(&later) {
            let bytes = before.read(*page)?;
            // The pages of a blank blob are alike wherever in the blob they are.
            let is_blank = bytes[4..before.usable].iter().all(|byte| *byte == bytes[4]);
            unmoved += usize::from(!is_blank && *bytes == *after.read(*page)?);
            if unmoved == UNMOVED_PAGES_MIN {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn counts(&mut self, layouts: &mut Layouts) -> Result<&Counts> {
        let counts = match self.counts.take() {
            Some(counts) => counts,
            None => Counts::new(self.schemas, layouts)?,
        };
        Ok(self.counts.insert(counts))
    }
}

impl Counts {
    fn new(schemas: &WholeSchemas<'_>, layouts: &mut Layouts) -> Result<Self> {
        let ([earlier, later], [before, after]) = (schemas.get()?, schemas.files);
        let names: BTreeMap<_, _> = (earlier.entries.values())
            .map(|entry| ((&entry.object.kind, &entry.object.name), entry))
            .collect();
        let mut changed = Vec::new();
        for new in own_objects(later) {
            let is_changed = match names.get(&(&new.object.kind, &new.object.name)) {
                Some(old) if old.object != new.object && old.has_rows() && new.has_rows() => {
                    let old = layouts.get(&old.object, before.encoding)?;
                    let new = layouts.get(&new.object, after.encoding)?;
                    match_names(&old, &new).contains(&None)
                }
                old => old.is_none(),
            };
            changed.extend(is_changed.then_some(new.rowid));
        }
        let droppable = own_objects(earlier).filter(|entry| !entry.belongs_to_table());
        Ok(Self {
            droppable: droppable.map(|entry| entry.rowid).collect(),
            creatable: own_objects(later).map(|entry| entry.rowid).collect(),
            changed,
        })
    }
}

/// Returns the objects that a statement names, which excludes any that may be shadow tables.
fn own_objects(catalog: &Catalog) -> impl Iterator<Item = &Entry> {
    let virtual_tables: BTreeSet<&str> = (catalog.entries.values())
        .filter(|entry| entry.object.kind == "table" && !entry.has_rows())
        .map(|entry| entry.object.name.as_str())
        .collect();
    catalog.entries.values().filter(move |entry| {
        let name = &entry.object.table;
        let mut prefixes = name.match_indices('_').map(|(end, _)| &name[..end]);
        entry.is_reported() && !prefixes.any(|prefix| virtual_tables.contains(prefix))
    })
}

/// Returns a bounded sample of the pages below `root`.
fn some_pages(file: &File<'_>, root: u32) -> Result<BTreeSet<u32>> {
    let mut pages = BTreeSet::new();
    let corruption = Parents::default().scan(file, [root], |target| {
        pages.len() < 16 * UNMOVED_PAGES_MIN && pages.insert(target.page)
    })?;
    corruption.map_or(Ok(pages), Err)
}
