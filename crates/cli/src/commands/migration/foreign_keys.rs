//! Chooses the one `foreign_keys` setting of a migration, since a transaction can't change it.
//!
//! With enforcement, the DROP TABLE of a rebuild deletes the rows that refer to the table. Tools
//! often leave the pragma out of their scripts, or turn it on between two rebuilds.

use super::cascades::{self, NEEDS_KEYS, Rebuilds};
use super::step::Step;
use sqlrep_lexer::{tokens, unquote};
use std::collections::BTreeSet;

/// What happens if a migration leaves new violations.
pub(super) enum Check {
    /// SQLite enforces the keys, or no statement can violate them.
    Needless,
    /// The script or `--foreign-keys` has turned the keys off.
    Warn,
    /// The keys are off for a statement that hasn't asked for that.
    Fail,
}

#[derive(Default)]
pub(super) struct ForeignKeys {
    /// The value of `--foreign-keys`, which replaces the choice.
    chosen: Option<bool>,
    /// What the script's last pragma asked for.
    requested: Option<bool>,
    needs_off: bool,
    needs_on: bool,
    dropped: BTreeSet<String>,
    /// The new names of renamed tables.
    renamed: BTreeSet<String>,
    /// The first line that may rely on an action such as ON DELETE CASCADE.
    relies_on_actions: Option<u64>,
    /// The values of `requested` at the statements that can leave a row without its parent.
    risks: BTreeSet<Option<bool>>,
}

impl ForeignKeys {
    pub(super) fn new(chosen: Option<bool>) -> Self {
        Self {
            chosen,
            ..Self::default()
        }
    }

    pub(super) fn request(&mut self, value: &str, line: u64) -> Result<(), String> {
        self.requested = Some(match &*value.to_ascii_lowercase() {
            "on" | "true" | "yes" | "1" => true,
            "off" | "false" | "no" | "0" => false,
            _ => return Err(format!("line {line}: foreign_keys must be ON or OFF")),
        });
        Ok(())
    }

    /// Returns the checks that precede the statement.
    pub(super) fn observe(&mut self, sql: &str, line: u64, rebuilds: &mut Rebuilds) -> Vec<Step> {
        let head = tokens(sql).map(|word| unquote(word).to_ascii_lowercase());
        let head = Vec::from_iter(head.take_while(|word| !matches!(&**word, ";" | "(" | "as")));
        let is_on = self.requested == Some(true);
        self.needs_on |= is_on;
        self.needs_off |= self.requested == Some(false);
        let overwrites = |word: &str| ["replace", "update"].contains(&&*word.to_ascii_lowercase());
        let head = Vec::from_iter(head.iter().map(String::as_str));
        let is_risky = match head[..] {
            ["drop", kind, ..] => kind == "table",
            [
                "create" | "select" | "analyze" | "reindex" | "savepoint" | "release",
                ..,
            ] => false,
            ["alter", ..] => tokens(sql).any(|word| word.eq_ignore_ascii_case("references")),
            _ => true,
        };
        self.risks.extend(is_risky.then_some(self.requested));
        let mut checks = Vec::new();
        if let ["insert" | "replace" | "with", ..] = head[..] {
            let insert = rebuilds.check_insert(sql, line);
            checks.extend(insert.own.map(Step::guarding_override));
            checks.extend(insert.earlier.filter(|_| self.chosen != Some(false)));
        }
        match head[..] {
            ["drop", "table", .., name] => {
                // Some rebuilds rename the old table first, and the children's keys follow it.
                self.needs_off |= self.renamed.contains(name);
                self.dropped.insert(name.to_owned());
                let is_after_off = self.requested == Some(false);
                rebuilds.record_drop(name, is_after_off);
            }
            ["create", "table", .., name] => {
                self.needs_off |= self.dropped.contains(name);
                rebuilds.record_filling(name, sql);
            }
            ["create", "temp" | "temporary", "table", .., name] => {
                rebuilds.record_filling(name, sql)
            }
            ["create", "view", .., name] | ["create", "temp" | "temporary", "view", .., name] => {
                rebuilds.copies.record_view(name, sql);
            }
            ["drop", "view", .., name] => rebuilds.copies.record_drop(name),
            ["alter", "table", .., old, "rename", "to", name] => {
                self.needs_off |= self.dropped.contains(name);
                self.renamed.insert(name.to_owned());
                rebuilds.record_rename(old, name);
            }
            ["insert", ..] if !tokens(sql).any(overwrites) => {}
            ["update", table, ..] if is_on && table != "or" => {
                checks.extend(cascades::check_update(sql, line).map(Step::guarding_override));
            }
            ["insert" | "replace" | "update" | "delete" | "with", ..] if is_on => {
                self.relies_on_actions.get_or_insert(line);
            }
            _ => {}
        }
        checks
    }

    /// Whether the keys are off for the whole script, although the user hasn't chosen that.
    pub(super) const fn is_overridden(&self) -> bool {
        self.needs_off && self.chosen.is_none()
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        match (self.is_overridden(), self.relies_on_actions) {
            (true, Some(line)) => Err(format!("line {line}: {NEEDS_KEYS}")),
            _ => Ok(()),
        }
    }

    /// Returns `None` if the cluster's setting applies.
    pub(super) fn setting(&self) -> Option<bool> {
        let needed = (self.needs_off || self.needs_on).then_some(!self.needs_off);
        self.chosen.or(needed)
    }

    pub(super) fn may_be_violated(&self) -> bool {
        !self.risks.is_empty() && self.setting() != Some(true)
    }

    /// Chooses the check of a script that [may violate](Self::may_be_violated) a key, given whether
    /// the cluster `enforces` foreign keys.
    pub(super) fn check(&self, enforces: bool) -> Check {
        if self.setting().unwrap_or(enforces) {
            Check::Needless
        } else if self.chosen.is_none() && self.risks.iter().any(|it| *it != Some(false)) {
            Check::Fail
        } else {
            Check::Warn
        }
    }

    /// Returns why a script has failed [`Check::Fail`], and how to correct it.
    pub(super) const fn advice(&self) -> &'static str {
        if self.needs_off {
            "All of it runs with foreign keys off, so nothing cascades; check that each parent \
             table keeps its name and its rows, and rebuild tables and change rows in separate \
             migrations"
        } else {
            "The cluster has foreign keys off, so nothing cascades; begin the script with PRAGMA \
             foreign_keys=ON to enforce them"
        }
    }
}
