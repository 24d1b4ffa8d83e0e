//! Finds the statements whose result depends on an action such as ON DELETE CASCADE.
//!
//! Whether they do depends on the schema and the rows that they meet. So each gets a check that
//! runs just before it, and fails the migration if the two settings would give different rows.

use super::copies::Copies;
use super::names::{lower_tokens, table_after};
use super::step::{Step, literal};
use sqlrep_lexer::{quote, unquote};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const NEEDS_KEYS: &str = "this statement needs foreign keys on, but other statements \
    need them off; move it to a migration of its own, or choose with --foreign-keys";

const INSERTED_TWICE: &str = "the script has dropped a parent of this table. With foreign keys on, \
    that deletes the table's rows, and this statement may restore them; with them off, it adds to \
    them. Pass --foreign-keys=on for a script that restores them, as for Cloudflare D1, or else \
    --foreign-keys=off";

const STILL_THERE: &str = "this statement restores rows that were saved before an earlier migration \
    dropped their parent, but no cascade has deleted them, as it does with foreign keys on. To \
    restore them once, delete the table's rows first; to add them, pass --foreign-keys=off";

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(names.into_iter().map(|name| literal(name))).join(", ")
}

struct Dropped {
    name: String,
    /// Whether the script had turned the keys off itself.
    is_after_off: bool,
}

/// The checks of one INSERT.
#[derive(Default)]
pub(super) struct InsertChecks {
    /// For the drops of the same script.
    pub(super) own: Option<Step>,
    /// For the drops of earlier scripts.
    pub(super) earlier: Option<Step>,
}

/// Follows the tables that a series of scripts drop, copy and fill. A moment in that series is the
/// number of drops before it.
#[derive(Default)]
pub(super) struct Rebuilds {
    drops: Vec<Dropped>,
    script_began_at: usize,
    /// When each table was last created or inserted into.
    filled_at: BTreeMap<String, usize>,
    pub(super) copies: Copies,
}

impl Rebuilds {
    pub(super) fn begin_script(&mut self) {
        self.script_began_at = self.drops.len();
    }

    pub(super) fn record_drop(&mut self, name: &str, is_after_off: bool) {
        self.copies.record_drop(name);
        let name = name.to_owned();
        self.drops.push(Dropped { name, is_after_off });
    }

    /// Records that `sql` creates `table`, or inserts into it.
    pub(super) fn record_filling(&mut self, table: &str, sql: &str) {
        let now = self.drops.len();
        self.filled_at.insert(table.to_owned(), now);
        self.copies.record_filling(table, sql, now);
    }

    pub(super) fn record_rename(&mut self, old: &str, new: &str) {
        self.copies.record_rename(old, new);
        let filled_at = self.filled_at.remove(old).unwrap_or(0);
        self.filled_at.insert(new.to_owned(), filled_at);
        // The children's keys follow a parent to its new name.
        for drop in self.drops.iter_mut().filter(|drop| drop.name == old) {
            new.clone_into(&mut drop.name);
        }
    }

    /// Returns checks that fail if `sql` inserts into a table that still has rows, although a drop
    /// would have cascaded to it.
    pub(super) fn check_insert(&mut self, sql: &str, line: u64) -> InsertChecks {
        let Some(table) = table_after(sql, "into") else {
            return InsertChecks::default();
        };
        let saved_at = self.copies.take_restored(&table, sql);
        let filled_at = self.filled_at.get(&table).copied().unwrap_or(0);
        self.record_filling(&table, sql);

        let (mut own, mut earlier) = (BTreeSet::new(), BTreeSet::new());
        // Only an INSERT that restores saved rows can rely on an earlier script or ignore an OFF,
        // as D1 does.
        let first = filled_at.max(self.script_began_at.min(saved_at.unwrap_or(usize::MAX)));
        for (at, drop) in self.drops.iter().enumerate().skip(first) {
            if at < self.script_began_at {
                earlier.insert(&drop.name);
            } else if !drop.is_after_off || saved_at.is_some_and(|saved_at| saved_at <= at) {
                own.insert(&drop.name);
            }
        }
        let check = |rows: String, meaning| Step::check(&rows, Some(line), meaning);
        InsertChecks {
            own: surviving_rows(&table, own).map(|rows| check(rows, INSERTED_TWICE)),
            earlier: surviving_rows(&table, earlier).map(|rows| check(rows, STILL_THERE)),
        }
    }
}

/// Returns a subquery that has rows if `table` does, and a deletion in `parents` cascades to it.
fn surviving_rows(table: &str, parents: BTreeSet<&String>) -> Option<String> {
    if parents.is_empty() {
        return None;
    }
    Some(format!(
        "(WITH RECURSIVE _sqlrep_ancestors(name) AS (
            SELECT lower([table]) FROM pragma_foreign_key_list({}) WHERE on_delete = 'CASCADE'
            UNION SELECT lower(k.[table])
            FROM _sqlrep_ancestors a, pragma_foreign_key_list(a.name) k
            WHERE k.on_delete = 'CASCADE')
        SELECT 1 FROM _sqlrep_ancestors WHERE name IN ({}) AND EXISTS (SELECT 1 FROM {}))",
        literal(table),
        list(parents),
        quote(table),
    ))
}

/// Returns a check that fails if the UPDATE `sql` assigns a key that has an ON UPDATE action.
pub(super) fn check_update(sql: &str, line: u64) -> Option<Step> {
    let table = table_after(sql, "update")?;
    let columns = assigned_columns(sql);
    let is_rowid = |name: &String| ["rowid", "oid", "_rowid_"].contains(&name.as_str());
    let rows = format!(
        "sqlite_schema s, pragma_foreign_key_list(s.name) k, pragma_table_xinfo({table}) c
        WHERE s.type = 'table' AND lower(k.[table]) = {table} AND k.on_update != 'NO ACTION'
            AND coalesce(lower(c.name) = lower(k.[to]), c.pk > 0)
            AND (lower(c.name) IN ({}) OR c.hidden > 0 OR c.pk > 0 AND {})",
        list(&columns),
        u8::from(columns.iter().any(is_rowid)),
        table = literal(&table),
    );
    Some(Step::check(&rows, Some(line), NEEDS_KEYS))
}

fn assigned_columns(update: &str) -> BTreeSet<String> {
    let mut columns = BTreeSet::new();
    let (mut depth, mut is_target, mut previous) = (0, true, String::new());
    for word in lower_tokens(update).skip_while(|it| it != "set").skip(1) {
        match word.as_str() {
            "(" => depth += 1,
            ")" => depth -= 1,
            "," => is_target |= depth == 0,
            "=" => is_target = false,
            "from" if depth == 0 && previous != "distinct" => break,
            "where" | "returning" if depth == 0 => break,
            name if is_target => {
                columns.insert(unquote(name));
            }
            _ => {}
        }
        previous = word;
    }
    columns
}
