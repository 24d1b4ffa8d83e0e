//! Decides which object of the later schema continues which object of the earlier schema.

use crate::catalog::{Catalog, Entry};
use crate::conversion::{Conversion, Sample, match_names};
use crate::cursor::Cursor;
use crate::error::{Result, corrupt};
use crate::evidence::Evidence;
use crate::file::File;
use crate::layout::Layouts;
use crate::node::Node;
use sqlrep_lexer::tokens;
use std::collections::{BTreeMap, BTreeSet};

/// An object of the later schema.
pub(crate) struct Successor<'a> {
    /// The object's earlier version, unless the object was created.
    pub(crate) old: Option<&'a Entry>,
    pub(crate) new: &'a Entry,
    /// Present for a table whose definition or text encoding changed.
    pub(crate) conversion: Option<Conversion>,
}

pub(crate) struct Pairs<'a> {
    /// The dropped objects, latest first, so that an index comes before its table.
    pub(crate) dropped: Vec<&'a Entry>,
    /// The objects of the later schema, in its order.
    pub(crate) successors: Vec<Successor<'a>>,
}

/// A version and its schema. Names are unique, so the rows that are the same in both versions can
/// be omitted without changing how the other rows are paired.
#[derive(Clone, Copy)]
pub(crate) struct Schema<'a> {
    pub(crate) file: &'a File<'a>,
    pub(crate) catalog: &'a Catalog,
}

impl<'a> Schema<'a> {
    fn entries(self) -> impl DoubleEndedIterator<Item = &'a Entry> {
        let entries = self.catalog.entries.values();
        entries.filter(|entry| entry.is_reported())
    }

    fn by_name(self) -> Result<BTreeMap<(&'a str, &'a str), &'a Entry>> {
        let mut names = BTreeMap::new();
        for entry in self.entries() {
            if names.insert(name(entry), entry).is_some() {
                let (kind, name) = name(entry);
                return Err(corrupt(format!("{kind} {name:?} is defined twice")));
            }
        }
        Ok(names)
    }

    fn first_row(self, table: &Entry) -> Result<Option<(i64, Vec<u8>)>> {
        let has_rowids = Node::read(self.file, table.root)?.has_rowids;
        let mut cursor = Cursor::open(self.file, Some(table.root), has_rowids)?;
        let Some(cell) = cursor.take()? else {
            return Ok(None);
        };
        Ok(Some((cell.rowid, self.file.payload(&cell)?.into())))
    }
}

fn name(entry: &Entry) -> (&str, &str) {
    (&entry.object.kind, &entry.object.name)
}

/// Without `evidence`, everything that looks like a rename is taken for one.
pub(crate) fn pair<'a>(
    before: Schema<'a>,
    after: Schema<'a>,
    layouts: &mut Layouts,
    evidence: Option<Evidence<'_>>,
) -> Result<Pairs<'a>> {
    let (mut old_names, new_names) = (before.by_name()?, after.by_name()?);
    let mut matcher = Matcher {
        before,
        after,
        layouts,
        evidence,
    };

    // A renamed table keeps its row in `sqlite_schema`, even if auto-vacuum moves its root.
    let mut renamed = BTreeMap::new();
    for new in after.entries() {
        if !old_names.contains_key(&name(new))
            && let Some(old) = before.catalog.entries.get(&new.rowid)
            && matcher.is_rename(old, new, new_names.contains_key(&name(old)))?
            && matcher.confirms_rename(old, new)?
        {
            renamed.insert(new.rowid, old);
        }
    }
    for old in renamed.values() {
        old_names.remove(&name(old));
    }

    let mut successors = Vec::new();
    for new in after.entries() {
        let old = renamed.get(&new.rowid).or(old_names.get(&name(new)));
        successors.push(matcher.successor(old.copied(), new)?);
    }
    let continued = successors.iter().filter_map(|successor| successor.old);
    let continued: BTreeSet<i64> = continued.map(|old| old.rowid).collect();
    let is_dropped = |old: &&Entry| !continued.contains(&old.rowid);
    Ok(Pairs {
        dropped: before.entries().rev().filter(is_dropped).collect(),
        successors,
    })
}

struct Matcher<'a, 'l, 'e> {
    before: Schema<'a>,
    after: Schema<'a>,
    layouts: &'l mut Layouts,
    evidence: Option<Evidence<'e>>,
}

impl<'a> Matcher<'a, '_, '_> {
    fn sample(&self, old: &Entry, new: &Entry) -> Result<Option<Sample>> {
        let rows = self.before.first_row(old)?.zip(self.after.first_row(new)?);
        Ok(rows.map(|(before, after)| Sample { before, after }))
    }

    /// Distinguishes a renamed table from a new table that reuses the schema row of a dropped one.
    fn is_rename(&mut self, old: &Entry, new: &Entry, is_name_reused: bool) -> Result<bool> {
        let is_table = |entry: &Entry| entry.object.kind == "table" && entry.is_reported();
        if !is_table(old) || !is_table(new) || old.has_rows() != new.has_rows() {
            return Ok(false);
        }
        // The name follows CREATE TABLE or CREATE VIRTUAL TABLE, and ALTER TABLE always quotes it.
        let keywords = if new.has_rows() { 2 } else { 3 };
        let mut rest = tokens(&new.object.sql).skip(keywords);
        if !rest.next().is_some_and(|name| name.starts_with('"')) {
            return Ok(false);
        }
        if !new.has_rows() {
            return Ok(!is_name_reused && rest.eq(tokens(&old.object.sql).skip(keywords + 1)));
        }
        match (self.before.first_row(old)?, self.after.first_row(new)?) {
            (Some(before), Some(after)) if before == after => return Ok(true),
            // A drop describes the loss of all rows more briefly than deletes do.
            (Some(_), None) => return Ok(false),
            _ if is_name_reused => return Ok(false),
            _ => {}
        }
        let old = self.layouts.get(&old.object, self.before.file.encoding)?;
        let new = self.layouts.get(&new.object, self.after.file.encoding)?;
        let common = match_names(&old, &new).iter().flatten().count();
        Ok(common == old.fields.len().min(new.fields.len()))
    }

    fn confirms_rename(&mut self, old: &Entry, new: &Entry) -> Result<bool> {
        let Some(evidence) = &mut self.evidence else {
            return Ok(true);
        };
        // Renames have no order among themselves, so none may need a name that another releases.
        let holds_name = |other: &Entry| {
            other.rowid != old.rowid
                && other.object.kind == "table"
                && other.object.name.eq_ignore_ascii_case(&new.object.name)
        };
        if self.before.entries().any(holds_name) {
            return Ok(false);
        }
        // If the table had no rows, both explanations have the same row changes.
        Ok(!old.has_rows()
            || self.before.first_row(old)?.is_none()
            || evidence.is_same_table(old, new, self.layouts)?)
    }

    fn successor(&mut self, old: Option<&'a Entry>, new: &'a Entry) -> Result<Successor<'a>> {
        let mut successor = Successor {
            old: old.filter(|old| old.has_rows() == new.has_rows()),
            new,
            conversion: None,
        };
        let encodings = (self.before.file.encoding, self.after.file.encoding);
        if let Some(old) = successor.old
            && new.has_rows()
            && (old.object != new.object || encodings.0 != encodings.1)
        {
            let earlier = self.layouts.get(&old.object, encodings.0)?;
            let later = self.layouts.get(&new.object, encodings.1)?;
            let mut conversion = if old.object == new.object {
                Conversion::identity(earlier, later)
            } else {
                Conversion::infer(earlier, later, self.sample(old, new)?.as_ref())?
            };
            if let Some(evidence) = &mut self.evidence {
                let doubtful = evidence.doubtful_columns((old, new), &conversion, self.layouts)?;
                conversion.reject_renames(&doubtful);
            }
            if conversion.preserves_keys() {
                successor.conversion = Some(conversion);
            } else {
                successor.old = None;
            }
        }
        Ok(successor)
    }
}
