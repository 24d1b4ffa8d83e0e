//! Warns in the log when a DROP TABLE deletes the rows that refer to its table, or leaves them
//! without a parent. A client that doesn't enforce foreign keys causes no check and no warning.
//!
//! The referring tables are found before the DROP, and are checked again before the COMMIT, by
//! which time a rebuild has replaced the parent. Only a successful COMMIT logs the warnings.
//!
//! The checks start with [`Rules::V9`], because they change the connection's caches, which must be
//! the same on nodes of all releases (safety rule 45: statement memory).

use super::WriterState;
use crate::classify_error::Halt;
use crate::{Rules, SqlFailure};
use sqlrep_vfs::Connection;

/// Maximum number of references that one transaction checks.
const REFERENCES_MAX: usize = 1024;

/// Lists the foreign keys of other tables that refer to the table `?1`, or with `?2` only those
/// with an ON DELETE action. Each row has the table, and a query that finds a referring row. The
/// pragma is slow, so it runs only on definitions that may contain the name.
///
/// `ACTION_QUERIES` is similar, but earlier rules run that query, so it must not change.
const REFERENCES: &str = "SELECT s.name, format('SELECT 1 FROM main.\"%w\" WHERE %s AND EXISTS \
    (SELECT 1 FROM main.\"%w\")', s.name, \
    group_concat(format('\"%w\" IS NOT NULL', k.\"from\"), ' AND '), ?1) \
    FROM main.sqlite_schema AS s CROSS JOIN pragma_foreign_key_list(s.name, 'main') AS k \
    WHERE s.type = 'table' AND s.name <> ?1 COLLATE NOCASE \
    AND (instr(lower(s.sql), lower(?1)) OR ?1 GLOB '*[\"''`]*') \
    AND k.\"table\" = ?1 COLLATE NOCASE \
    AND (NOT ?2 OR k.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT')) GROUP BY s.name, k.id";

/// Returns a row if the table `?1` still exists, and has a row whose parent in `?2` is missing.
const ORPHANS: &str = "SELECT 1 \
    FROM main.sqlite_schema AS s CROSS JOIN pragma_foreign_key_check(s.name, 'main') AS c \
    WHERE s.type = 'table' AND s.name = ?1 AND c.parent = ?2 COLLATE NOCASE";

/// A table whose rows referred to a table that was dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reference {
    parent: String,
    child: String,
    /// Whether the DROP ran the foreign key's action.
    is_enforced: bool,
}

impl Reference {
    pub(super) fn warn(&self) {
        let (table, child) = (self.parent.as_str(), self.child.as_str());
        if self.is_enforced {
            tracing::warn!(
                table,
                child,
                "DROP TABLE deleted or changed the rows that referred to the table; to keep them \
                 in a rebuild, turn foreign keys off first"
            );
        } else {
            tracing::warn!(
                table,
                child,
                "DROP TABLE left rows without a parent; after the migration, PRAGMA \
                 foreign_key_check lists any that remain"
            );
        }
    }
}

/// The references that the drops of the open transaction have affected.
#[derive(Debug, Default)]
pub(super) struct DropWarnings {
    references: Vec<Reference>,
    /// Set for a private writer, whose transaction warns when it is replayed.
    pub(super) is_disabled: bool,
}

impl DropWarnings {
    pub(super) fn add(&mut self, references: Vec<Reference>) {
        self.references.extend(references);
        self.references.truncate(REFERENCES_MAX);
    }

    pub(super) fn clear(&mut self) {
        self.references.clear();
    }
}

impl WriterState {
    /// Returns the references that dropping `parent` would affect.
    pub(super) fn affected_references(
        &self,
        connection: &Connection,
        parent: &str,
        is_enforced: bool,
    ) -> Result<Vec<Reference>, SqlFailure> {
        if self.rules < Rules::V9 || self.drops.is_disabled || !self.keys.is_enforced() {
            return Ok(Vec::new());
        }
        let found = find_references(connection.sqlite(), parent, is_enforced);
        self.tolerate_sql_error(connection, parent, found)
    }

    /// Returns the references to warn about if the open transaction commits now.
    pub(super) fn broken_references(
        &self,
        connection: &Connection,
    ) -> Result<Vec<Reference>, SqlFailure> {
        let mut broken = Vec::new();
        for reference in &self.drops.references {
            let Reference { parent, child, .. } = reference;
            self.guard.enter_internal();
            let has_orphans = || -> rusqlite::Result<bool> {
                connection
                    .sqlite()
                    .prepare(ORPHANS)?
                    .exists([child, parent])
            };
            if reference.is_enforced
                || self.tolerate_sql_error(connection, parent, has_orphans())?
            {
                broken.push(reference.clone());
            }
        }
        Ok(broken)
    }

    /// Keeps a failed check, such as of a key without a matching index, from failing the client.
    fn tolerate_sql_error<T: Default>(
        &self,
        connection: &Connection,
        table: &str,
        result: rusqlite::Result<T>,
    ) -> Result<T, SqlFailure> {
        result.or_else(|error| match self.classify(connection, error) {
            Halt::Failed(failure) => Err(failure),
            Halt::Rejected(error) => {
                let error = error.message.as_str();
                tracing::warn!(
                    table,
                    error,
                    "failed to check the references to a dropped table"
                );
                Ok(T::default())
            }
        })
    }
}

fn find_references(
    sqlite: &rusqlite::Connection,
    parent: &str,
    is_enforced: bool,
) -> rusqlite::Result<Vec<Reference>> {
    let mut list = sqlite.prepare(REFERENCES)?;
    let (mut rows, mut found) = (list.query((parent, is_enforced))?, Vec::new());
    while let Some(row) = rows.next()? {
        let text = |column: usize| -> rusqlite::Result<String> {
            Ok(String::from_utf8_lossy(row.get_ref(column)?.as_bytes()?).into_owned())
        };
        if sqlite.prepare(&text(1)?)?.exists([])? {
            found.push(Reference {
                parent: parent.to_owned(),
                child: text(0)?,
                is_enforced,
            });
        }
    }
    found.dedup();
    Ok(found)
}
