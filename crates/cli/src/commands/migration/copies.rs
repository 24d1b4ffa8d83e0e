//! Follows the rows that scripts copy from one table to another, to tell when they come back.

use super::names::sources;
use std::collections::{BTreeMap, BTreeSet};

/// The origins of the rows in each table. The caller chooses what a moment is.
#[derive(Default)]
pub(super) struct Copies {
    /// For each table, the tables whose rows it has received, and when they were first copied.
    origins: BTreeMap<String, BTreeMap<String, usize>>,
    /// The tables that each view reads. A view holds no rows, so it isn't a copy.
    views: BTreeMap<String, BTreeSet<String>>,
}

impl Copies {
    /// Records that `sql` creates `table`, or inserts into it, at the moment `now`.
    pub(super) fn record_filling(&mut self, table: &str, sql: &str, now: usize) {
        for source in self.tables_read(sql) {
            let mut received = self.origins.get(&source).cloned().unwrap_or_default();
            received.entry(source).or_insert(now);
            received.remove(table);
            let origins = self.origins.entry(table.to_owned()).or_default();
            for (origin, at) in received {
                origins.entry(origin).or_insert(at);
            }
        }
    }

    pub(super) fn record_view(&mut self, view: &str, sql: &str) {
        self.views.insert(view.to_owned(), self.tables_read(sql));
    }

    pub(super) fn record_drop(&mut self, name: &str) {
        self.origins.remove(name);
        self.views.remove(name);
    }

    pub(super) fn record_rename(&mut self, old: &str, new: &str) {
        // The old name stays an origin, because a rebuild may give it to the table's successor.
        for origins in self.origins.values_mut() {
            if let Some(&at) = origins.get(old) {
                origins.entry(new.to_owned()).or_insert(at);
            }
        }
        for tables in self.views.values_mut() {
            if tables.remove(old) {
                tables.insert(new.to_owned());
            }
        }
        if let Some(mut origins) = self.origins.remove(old) {
            origins.remove(new);
            self.origins.insert(new.to_owned(), origins);
        }
    }

    /// Returns when the rows were saved that `sql` restores to `table`, and forgets those copies.
    pub(super) fn take_restored(&mut self, table: &str, sql: &str) -> Option<usize> {
        let copies = self.tables_read(sql);
        let saved_at = copies
            .iter()
            .filter_map(|copy| self.origins.get_mut(copy)?.remove(table));
        saved_at.min()
    }

    fn tables_read(&self, sql: &str) -> BTreeSet<String> {
        let mut tables = BTreeSet::new();
        for source in sources(sql) {
            match self.views.get(&source) {
                Some(underlying) => tables.extend(underlying.iter().cloned()),
                None => tables.extend([source]),
            }
        }
        tables
    }
}
