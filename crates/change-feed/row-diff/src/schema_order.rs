//! Orders the schema changes of a commit so that a copy can apply them one at a time.

use crate::catalog::WholeSchemas;
use crate::encoded::Changes;
use crate::error::Result;
use crate::layout::Layouts;
use sqlrep_changes::order::is_unique_index;
use sqlrep_changes::{Column, SchemaChange, SchemaObject};
use std::collections::{BTreeMap, BTreeSet};

/// Puts drops first and renames second, because both release names. An index or trigger that can't
/// exist throughout the changes is reported as dropped and created.
pub(crate) fn arrange(
    changes: &mut Changes,
    schemas: &WholeSchemas<'_>,
    layouts: &mut Layouts,
) -> Result<()> {
    if changes.schema.is_empty() {
        return Ok(());
    }
    // For each earlier table or view that changed, its later name unless it was dropped.
    let mut successors = BTreeMap::new();
    let (mut created, mut narrowed) = (BTreeSet::new(), BTreeSet::new());
    for change in changes.schema.iter().filter(|change| !is_dependent(change)) {
        let later = change.after.as_ref().map(table);
        let Some(old) = &change.before else {
            created.extend(later);
            continue;
        };
        successors.insert(table(old), later);
        if !change.columns.is_empty() {
            let columns = change.columns.iter();
            let kept = columns.filter(|column| matches!(column, Column::Kept { .. }));
            if kept.count() < layouts.get(old, schemas.files[0].encoding)?.fields.len() {
                narrowed.insert(table(old));
            }
        }
    }
    created.retain(|name| successors.contains_key(name));
    if !created.is_empty() {
        add_dependents(&mut changes.schema, &created, schemas)?;
    }

    let tables = changes.tables.iter();
    let with_rows: BTreeSet<&String> = tables.map(|(layout, _)| &layout.table.name).collect();
    let mut drops = Vec::new();
    for change in changes
        .schema
        .iter_mut()
        .filter(|change| is_dependent(change))
    {
        let (Some(old), Some(new)) = (&change.before, &change.after) else {
            continue;
        };
        let owner = successors.get(&table(old)).cloned();
        if owner.unwrap_or_else(|| Some(table(old))) != Some(table(new))
            || narrowed.contains(&table(old))
            || (is_unique_index(new) && with_rows.contains(&new.table))
        {
            drops.push(SchemaChange {
                before: change.before.take(),
                after: None,
                columns: Vec::new(),
            });
        }
    }
    changes.schema.splice(..0, drops);
    (changes.schema).sort_by_key(|change| match (&change.before, &change.after) {
        (_, None) => 0,
        (Some(old), Some(new)) if old.name != new.name => 1,
        _ => 2,
    });
    Ok(())
}

/// Adds the indexes and triggers of `tables` whose definitions are unchanged. A copy loses them
/// with the earlier table of that name.
fn add_dependents(
    schema: &mut Vec<SchemaChange>,
    tables: &BTreeSet<String>,
    schemas: &WholeSchemas<'_>,
) -> Result<()> {
    let objects = schema.iter().filter_map(|change| change.after.as_ref());
    let listed: BTreeSet<_> = objects.map(|object| (&object.kind, &object.name)).collect();
    let unchanged: Vec<SchemaChange> = (schemas.get()?[1].entries.values())
        .filter(|entry| entry.is_reported() && entry.belongs_to_table())
        .map(|entry| &entry.object)
        .filter(|object| tables.contains(&table(object)))
        .filter(|object| !listed.contains(&(&object.kind, &object.name)))
        .map(|object| SchemaChange {
            before: Some(object.clone()),
            after: Some(object.clone()),
            columns: Vec::new(),
        })
        .collect();
    schema.extend(unchanged);
    Ok(())
}

/// A trigger may spell the name of its table in another case.
fn table(object: &SchemaObject) -> String {
    object.table.to_ascii_lowercase()
}

fn is_dependent(change: &SchemaChange) -> bool {
    let mut objects = change.before.iter().chain(&change.after);
    objects.any(|object| object.kind == "index" || object.kind == "trigger")
}
