//! Orders the rows of a commit so that a copy with the same UNIQUE constraints accepts each change.
//!
//! Deletes only release keys and inserts only take keys, so only updates depend on each other.

use crate::catalog::{Catalog, Entry, WholeSchemas};
use crate::encoded::{Changes, Kind, Rows};
use crate::error::{Result, unless_corrupt};
use crate::handover::{Handover, Updates};
use crate::layout::Layout;
use crate::unique::UniqueIndexes;
use crate::versions::Versions;
use sqlrep_changes::SchemaChange;
use sqlrep_changes::order::{Survey, is_unique_index};
use std::collections::BTreeMap;

/// Tables and their UNIQUE indexes, by the name of the table.
#[derive(Default)]
struct Definitions<'a> {
    tables: BTreeMap<&'a str, &'a Entry>,
    indexes: BTreeMap<&'a str, Vec<&'a Entry>>,
}

impl<'a> Definitions<'a> {
    fn new(entries: impl Iterator<Item = &'a Entry>) -> Self {
        let mut all = Self::default();
        for entry in entries {
            let object = &entry.object;
            if entry.has_rows() {
                all.tables.insert(&object.name, entry);
            } else if object.sql.is_empty() || is_unique_index(object) {
                all.indexes.entry(&object.table).or_default().push(entry);
            }
        }
        all
    }

    fn get(&self, table: &str) -> Option<(&'a Entry, &[&'a Entry])> {
        let indexes = self.indexes.get(table).map_or(&[][..], Vec::as_slice);
        Some((self.tables.get(table)?, indexes))
    }
}

/// Reorders the sorted rows of each table.
///
/// If the commit changed no existing schema row, `cached` has the entries of the dirty b-trees.
/// They suffice, because no key passes from one rowid to another in an index that is unchanged.
pub(crate) fn arrange(
    changes: &mut Changes,
    versions: Versions<'_>,
    cached: Option<&Catalog>,
    schemas: &WholeSchemas<'_>,
    parsed: &mut UniqueIndexes,
) -> Result<()> {
    let (mut written, mut whole) = (None, None);
    for (layout, rows) in &mut changes.tables {
        let kinds = (0..rows.len()).filter(|row| rows.kind(*row) == Kind::Update);
        let mut pairs: Vec<(usize, usize)> = kinds.map(|row| (row, row)).collect();
        let in_place = pairs.len();
        pairs.extend(renumbered(rows, layout, &changes.schema));
        if pairs.len() < 2 {
            continue;
        }
        let updates = Updates {
            layout,
            rows,
            pairs: &pairs,
        };
        let name = &layout.table.name;
        let (old, new) = match (cached, versions.dirty) {
            (Some(catalog), Some(dirty)) if pairs.len() == in_place => {
                let trees = dirty.subtrees.chunk_by(|left, right| left.0 == right.0);
                let entries = trees.filter_map(|tree| catalog.by_root(tree[0].0));
                let both = written.get_or_insert_with(|| Definitions::new(entries));
                (both.get(name), both.get(name))
            }
            _ => {
                let catalogs = schemas.get()?.each_ref();
                let read = || catalogs.map(|catalog| Definitions::new(catalog.entries.values()));
                let [old, new] = whole.get_or_insert_with(read);
                (old.get(earlier_name(name, &changes.schema)), new.get(name))
            }
        };
        let (Some(old), Some(new)) = (old, new) else {
            continue;
        };
        // After a rebuild, an unchanged entry of an index may belong to another row.
        let dirty = versions
            .dirty
            .filter(|_| pairs.len() == in_place || cached.is_some());
        let versions = Versions { dirty, ..versions };
        let mut handovers = find_handovers(updates, versions, old, new, parsed)?;
        handovers.sort_unstable();
        let (mut order, has_cycle) = sort(pairs.len(), &handovers);
        if has_cycle && pairs.len() > in_place {
            // A stream deletes the renumbered rows first, so the rest may still have an order.
            handovers.retain(|(taker, giver)| *taker.max(giver) < in_place);
            order = sort(in_place, &handovers).0;
        }
        if !order.is_sorted() {
            rows.put_after_deletes(order.iter().map(|update| pairs[*update].1));
        }
    }
    Ok(())
}

/// Returns the deletes and inserts that a webhook receives as updates of values.
fn renumbered(rows: &Rows, layout: &Layout, schema: &[SchemaChange]) -> Vec<(usize, usize)> {
    if !layout.has_rowids() || rows.kind(0) != Kind::Delete {
        return Vec::new();
    }
    let mut survey = Survey::default();
    for row in 0..rows.len() {
        let kind = rows.kind(row);
        survey.observe(
            Some(rows.rowid(row)),
            kind != Kind::Insert,
            kind != Kind::Delete,
        );
    }
    let Some(mut renumbering) = survey.finish(&layout.table, schema) else {
        return Vec::new();
    };
    (0..rows.len()).for_each(|row| renumbering.observe(row, &rows.decode(row, layout)));
    renumbering.changed().collect()
}

fn earlier_name<'a>(table: &'a str, schema: &'a [SchemaChange]) -> &'a str {
    let mut altered =
        (schema.iter()).filter_map(|change| change.before.as_ref().zip(change.after.as_ref()));
    let found = altered.find(|(_, new)| new.kind == "table" && new.name == table);
    found.map_or(table, |(old, _)| &old.name)
}

fn find_handovers(
    updates: Updates<'_>,
    versions: Versions<'_>,
    (old_table, old_indexes): (&Entry, &[&Entry]),
    (table, indexes): (&Entry, &[&Entry]),
    parsed: &mut UniqueIndexes,
) -> Result<Vec<Handover>> {
    let mut handovers = Vec::new();
    for new in indexes {
        let sql = &new.object.sql;
        let candidates = old_indexes.iter().filter(|old| old.object.sql == *sql);
        // A consumer creates a new or changed index after the rows.
        if !sql.is_empty() && candidates.clone().next().is_none() {
            continue;
        }
        let Some(index) = parsed.get(&table.object, &new.object)? else {
            continue;
        };
        if let Some(columns) = &index.columns {
            handovers.extend(updates.by_values(&index, columns));
            continue;
        }
        for old in candidates {
            if let Some(earlier) = parsed.get(&old_table.object, &old.object)?
                && earlier.parts == index.parts
            {
                let found = updates.by_entries(versions, [&earlier, &index], [old.root, new.root]);
                // A damaged index doesn't make the rows unknown.
                handovers.extend(unless_corrupt(found)?.into_iter().flatten());
                break;
            }
        }
    }
    Ok(handovers)
}

/// Returns the numbers below `count` in ascending order, except that a giver moves in front of its
/// taker. Also returns whether a cycle prevented that for some of the sorted `handovers`.
fn sort(count: usize, handovers: &[Handover]) -> (Vec<usize>, bool) {
    let (mut is_seen, mut is_placed) = (vec![false; count], vec![false; count]);
    let (mut order, mut has_cycle) = (Vec::with_capacity(count), false);
    let first = |taker: usize| (taker, handovers.partition_point(|other| other.0 < taker));
    // A chain can be as long as the table, which rules out recursion.
    let mut path = Vec::new();
    for start in 0..count {
        if !std::mem::replace(&mut is_seen[start], true) {
            path.push(first(start));
        }
        while let Some((taker, next)) = path.pop() {
            let Some(&(_, giver)) = handovers.get(next).filter(|other| other.0 == taker) else {
                is_placed[taker] = true;
                order.push(taker);
                continue;
            };
            path.push((taker, next + 1));
            if std::mem::replace(&mut is_seen[giver], true) {
                has_cycle |= !is_placed[giver];
            } else {
                path.push(first(giver));
            }
        }
    }
    (order, has_cycle)
}
