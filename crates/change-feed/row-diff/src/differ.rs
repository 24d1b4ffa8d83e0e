//! The comparison of two versions, and the caches that make it cheap.

use crate::catalog::{Catalog, Entry, SCHEMA_ROOT, WholeSchemas};
use crate::conversion::Conversion;
use crate::encoded::{Changes, EncodedChanges};
use crate::error::{Result, RowDiffError, corrupt};
use crate::evidence::Evidence;
use crate::file::{File, Pages};
use crate::layout::Layouts;
use crate::locate::locate;
use crate::pairing::{Schema, pair};
use crate::parents::{Parents, Role};
use crate::rows::diff_table;
use crate::size::{Budget, schema_change_bytes};
use crate::sweep::Bookmark;
use crate::unique::UniqueIndexes;
use crate::versions::Versions;
use crate::{row_order, schema_order};
use sqlrep_changes::{SchemaChange, Transaction};
use sqlrep_file_format::header::HEADER_BYTES;
use std::fmt;

/// Finds the changes of commits.
///
/// Keep one differ for each database, because it caches the schema and 4 bytes for each page. The
/// caches are verified on use and never affect a result. They need no invalidation after an aborted
/// commit, a skipped commit or a replaced database.
#[derive(Default)]
pub struct RowDiffer {
    is_legacy: bool,
    indexes: UniqueIndexes,
    parents: Parents,
    bookmark: Bookmark,
    catalog: Catalog,
    layouts: Layouts,
    memory_max: Option<usize>,
}

impl fmt::Debug for RowDiffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowDiffer").finish_non_exhaustive()
    }
}

impl RowDiffer {
    /// Creates a differ with empty caches.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a second size limit for later results, in which values have no minimum size. It bounds
    /// the memory of a comparison more closely than `bytes_max`. One row may take half of it.
    pub fn set_memory_limit(&mut self, bytes_max: Option<usize>) {
        self.memory_max = bytes_max;
    }

    /// Returns the changes that lead from `before` to `after`, or `None` if there are none.
    ///
    /// `written` must list every page that exists in both versions and differs between them. It may
    /// be in any order, and may contain duplicates and other pages. For valid databases, the result
    /// depends only on the two versions and on `bytes_max`.
    ///
    /// Memory use is a small multiple of `bytes_max`, plus an amount proportional to the largest
    /// row and the number of written pages.
    ///
    /// # Errors
    ///
    /// Returns [`RowDiffError::TooLarge`] if the changes exceed `bytes_max`. A row counts as 32
    /// bytes plus its encoded values, and a value as at least 8 bytes. Also fails if a page can't
    /// be read, or if a part of the database that the commit changed is corrupt.
    pub fn diff_encoded(
        &mut self,
        before: &dyn Pages,
        after: &dyn Pages,
        written: &[u32],
        bytes_max: usize,
    ) -> Result<Option<EncodedChanges>, RowDiffError> {
        let (before, after) = (&File::open(before)?, &File::open(after)?);
        let budget = &mut Budget::new(bytes_max);
        budget.limit_memory(self.memory_max);
        self.layouts.trim(&self.catalog);
        let changes = if before.has_format_of(after) {
            self.diff_written(before, after, written, budget)?
        } else {
            self.diff_files(before, after, budget)?
        };
        Ok(changes.encode(budget.used()))
    }

    /// Selects the results of the first release with a change feed, which log entries from before
    /// version 8 of the execution rules must keep. That release sorts all updates by key, and
    /// reports renames without evidence.
    pub fn set_legacy(&mut self, is_legacy: bool) {
        self.is_legacy = is_legacy;
    }

    /// Discards the caches, which a panic may have left inconsistent.
    pub fn clear_caches(&mut self) {
        (self.parents, self.bookmark) = Default::default();
        (self.catalog, self.layouts, self.indexes) = Default::default();
    }

    /// Returns the decoded result of [`diff_encoded`](Self::diff_encoded).
    ///
    /// # Errors
    ///
    /// Fails like [`diff_encoded`](Self::diff_encoded).
    pub fn diff(
        &mut self,
        before: &dyn Pages,
        after: &dyn Pages,
        written: &[u32],
        bytes_max: usize,
    ) -> Result<Transaction, RowDiffError> {
        let Some(changes) = self.diff_encoded(before, after, written, bytes_max)? else {
            return Ok(Transaction::default());
        };
        Transaction::decode(&changes.bytes).map_err(|error| corrupt(error.to_string()))
    }

    /// Compares files that may differ on any page.
    fn diff_files(
        &mut self,
        before: &File<'_>,
        after: &File<'_>,
        budget: &mut Budget,
    ) -> Result<Changes> {
        let versions = Versions {
            before,
            after,
            dirty: None,
        };
        self.catalog = Catalog::read(after)?;
        let earlier = Catalog::read(before)?;
        let schemas = WholeSchemas::new(before, after);
        let evidence = (!self.is_legacy).then(|| Evidence::new(&schemas));
        let layouts = &mut self.layouts;
        let changes = diff_objects(versions, &earlier, &self.catalog, evidence, layouts, budget)?;
        self.arrange(changes, versions, &schemas, false, budget)
    }

    /// Puts the changes in an order in which a copy can apply them.
    fn arrange(
        &mut self,
        mut changes: Changes,
        versions: Versions<'_>,
        schemas: &WholeSchemas<'_>,
        keeps_schema_rows: bool,
        budget: &mut Budget,
    ) -> Result<Changes> {
        if self.is_legacy {
            return Ok(changes);
        }
        let size = |changes: &Changes| {
            changes
                .schema
                .iter()
                .map(schema_change_bytes)
                .sum::<usize>()
        };
        let charged = size(&changes);
        schema_order::arrange(&mut changes, schemas, &mut self.layouts)?;
        budget.charge(size(&changes) - charged)?;
        self.indexes.trim(&self.catalog);
        let cached = keeps_schema_rows.then_some(&self.catalog);
        row_order::arrange(&mut changes, versions, cached, schemas, &mut self.indexes)?;
        Ok(changes)
    }

    fn diff_written(
        &mut self,
        before: &File<'_>,
        after: &File<'_>,
        written: &[u32],
        budget: &mut Budget,
    ) -> Result<Changes> {
        let written = normalize(before, after, written)?;
        let mut dirty = locate(
            before,
            &written,
            &mut self.parents,
            &mut self.bookmark,
            &mut self.catalog,
        )?;
        dirty.find_overwritten(before, after, &written)?;
        let (removed, added) = Catalog::read_changed(before, after, &dirty)?;
        // The subtrees of the b-trees whose schema rows are unchanged.
        let mut subtrees = dirty.subtrees.clone();
        subtrees.retain(|(root, _)| removed.by_root(*root).is_none());

        // The caches come first because a commit stands even if its changes are too large. The scan
        // descends from pages that are known to be in use, because SQLite also writes freed pages,
        // whose pointers are obsolete.
        self.catalog.update(&removed, &added);
        let is_changed = |page: u32| {
            page > before.page_count || written.binary_search(&page).is_ok() || dirty.contains(page)
        };
        let roots = (added.entries.values()).map(|entry| entry.root);
        let tops = subtrees.iter().map(|(_, top)| *top);
        let starts = roots.filter(|root| is_changed(*root)).chain(tops);
        (self.parents).scan(after, starts, |target| {
            let keeps_pointers =
                target.role == Role::Overflow && dirty.overwritten.contains_key(&target.page);
            is_changed(target.page) && !keeps_pointers
        })?;

        let versions = Versions {
            before,
            after,
            dirty: Some(&dirty),
        };
        let schemas = WholeSchemas::new(before, after);
        let evidence = (!self.is_legacy).then(|| Evidence::new(&schemas));
        let layouts = &mut self.layouts;
        let mut changes = diff_objects(versions, &removed, &added, evidence, layouts, budget)?;
        for subtrees in subtrees.chunk_by(|left, right| left.0 == right.0) {
            if let Some(table) = self.catalog.by_root(subtrees[0].0)
                && table.has_rows()
                && table.is_reported()
            {
                let layout = self.layouts.get(&table.object, after.encoding)?;
                let same = Conversion::identity(layout.clone(), layout);
                let rows = diff_table(versions, Some(table.root), table.root, &same, budget)?;
                changes.tables.extend(rows);
            }
        }
        self.arrange(
            changes,
            versions,
            &schemas,
            removed.entries.is_empty(),
            budget,
        )
    }
}

/// Compares the objects in `earlier` with those in `later`, including the rows of tables.
fn diff_objects(
    versions: Versions<'_>,
    earlier: &Catalog,
    later: &Catalog,
    evidence: Option<Evidence<'_>>,
    layouts: &mut Layouts,
    budget: &mut Budget,
) -> Result<Changes> {
    let before = Schema {
        file: versions.before,
        catalog: earlier,
    };
    let after = Schema {
        file: versions.after,
        catalog: later,
    };
    let pairs = pair(before, after, layouts, evidence)?;

    let object = |entry: Option<&Entry>| entry.map(|entry| entry.object.clone());
    let change = |old, new, conversion: Option<&Conversion>| SchemaChange {
        before: object(old),
        after: object(new),
        columns: conversion.map(Conversion::columns).unwrap_or_default(),
    };
    let dropped = pairs
        .dropped
        .iter()
        .map(|old| change(Some(*old), None, None));
    let changed = (pairs.successors.iter())
        .filter(|next| next.old.is_none_or(|old| old.object != next.new.object))
        .map(|next| change(next.old, Some(next.new), next.conversion.as_ref()));
    let schema: Vec<SchemaChange> = dropped.chain(changed).collect();
    budget.charge(schema.iter().map(schema_change_bytes).sum())?;

    let mut tables = Vec::new();
    for next in pairs.successors {
        let (old_root, root) = (next.old.map(|old| old.root), next.new.root);
        let is_untouched = old_root == Some(root)
            && (versions.dirty).is_some_and(|dirty| dirty.tops(root).next().is_none());
        let conversion = match next.conversion {
            Some(conversion) => conversion,
            None if is_untouched || !next.new.has_rows() => continue,
            None => {
                let layout = layouts.get(&next.new.object, after.file.encoding)?;
                Conversion::identity(layout.clone(), layout)
            }
        };
        tables.extend(diff_table(versions, old_root, root, &conversion, budget)?);
    }
    Ok(Changes { schema, tables })
}

/// Returns the written pages that need to be located, in ascending order. An appended or truncated
/// page needn't be, because the page that points to it has changed too.
fn normalize(before: &File<'_>, after: &File<'_>, written: &[u32]) -> Result<Vec<u32>> {
    // Most commits change the header, but not the root of the schema that shares its page.
    let is_schema_root_equal = before.read(1)?[HEADER_BYTES..] == after.read(1)?[HEADER_BYTES..];
    let mut pages = written.to_vec();
    pages
        .retain(|page| *page != SCHEMA_ROOT && *page <= after.page_count && before.has_page(*page));
    pages.extend((!is_schema_root_equal).then_some(SCHEMA_ROOT));
    pages.sort_unstable();
    pages.dedup();
    Ok(pages)
}

/// Returns whether two unrelated files have the same schema objects, and the same rows with the
/// same rowids. Their page sizes and layouts may differ, as they do after `VACUUM`.
///
/// The comparison stops at the first difference, and holds one row of each file at a time. Like
/// [`RowDiffer::diff`], it ignores the header and SQLite's own tables. WITHOUT ROWID tables in
/// different text encodings count as different, because their rows may be in different orders.
///
/// # Errors
///
/// Fails if a page can't be read or a table is corrupt.
pub fn is_logically_equal(before: &dyn Pages, after: &dyn Pages) -> Result<bool, RowDiffError> {
    let (before, after) = (&File::open(before)?, &File::open(after)?);
    // Any change exceeds a limit of 0.
    match RowDiffer::new().diff_files(before, after, &mut Budget::new(0)) {
        Err(RowDiffError::TooLarge { .. }) => Ok(false),
        other => other.map(|_| true),
    }
}
