//! Chooses the one `foreign_keys` setting of a migration, since a transaction can't change it.
//!
//! With enforcement, the DROP TABLE of a rebuild deletes the rows that refer to the table. Tools
//! often leave the pragma out of their scripts, or turn it on between two rebuilds.

use sqlrep_lexer::{tokens, unquote};
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct ForeignKeys {
    /// What the script's last pragma asked for.
    requested: Option<bool>,
    needs_off: bool,
    needs_on: bool,
    dropped: BTreeSet<String>,
    /// The first line that may rely on an action such as ON DELETE CASCADE.
    relies_on_actions: Option<u64>,
    relies_on_checks: bool,
}

impl ForeignKeys {
    pub(super) fn request(&mut self, value: &str, line: u64) -> Result<(), String> {
        self.requested = Some(match &*value.to_ascii_lowercase() {
            "on" | "true" | "yes" | "1" => true,
            "off" | "false" | "no" | "0" => false,
            _ => return Err(format!("line {line}: foreign_keys must be ON or OFF")),
        });
        Ok(())
    }

    pub(super) fn observe(&mut self, sql: &str, line: u64) {
        let head = tokens(sql).map(|word| unquote(word).to_ascii_lowercase());
        let head = Vec::from_iter(head.take_while(|word| !matches!(&**word, ";" | "(" | "as")));
        let is_on = self.requested == Some(true);
        self.needs_on |= is_on;
        self.needs_off |= self.requested == Some(false);
        let overwrites = |word: &str| ["replace", "update"].contains(&&*word.to_ascii_lowercase());
        match Vec::from_iter(head.iter().map(String::as_str))[..] {
            ["drop", "table", .., name] => {
                self.dropped.insert(name.to_owned());
            }
            ["create", "table", .., name] | ["alter", "table", .., "rename", "to", name] => {
                self.needs_off |= self.dropped.contains(name);
            }
            ["insert", ..] if !tokens(sql).any(overwrites) => self.relies_on_checks |= is_on,
            ["insert" | "replace" | "update" | "delete" | "with", ..] if is_on => {
                self.relies_on_actions.get_or_insert(line);
            }
            _ => {}
        }
    }

    /// Returns `None` if the cluster's setting applies.
    pub(super) fn setting(&self) -> Result<Option<&'static str>, String> {
        match (self.needs_off, self.relies_on_actions) {
            (true, Some(line)) => Err(format!(
                "line {line}: this statement needs foreign keys on, but other statements need \
                 them off; move it to a migration of its own"
            )),
            (true, None) => Ok(Some("OFF")),
            (false, _) => Ok(self.needs_on.then_some("ON")),
        }
    }

    /// Returns whether the script inserts rows without the enforcement that it asked for.
    pub(super) const fn needs_final_check(&self) -> bool {
        self.needs_off && self.relies_on_checks
    }
}
