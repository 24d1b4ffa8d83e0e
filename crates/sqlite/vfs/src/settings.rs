//! The initial configuration of every connection.
//!
//! The settings make the pager write pages as page capture requires, and harden the connection
//! against untrusted SQL. The authorizer in `sqlrep-sql` decides which SQL clients may run.

use crate::BuiltIns;
use crate::context::Context;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, Result};

/// The options that must be chosen before a connection reads the schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dialect {
    /// The built-in extensions.
    pub built_ins: BuiltIns,
    /// Whether SQLite protects shadow tables. It recognizes them only by their names, so it also
    /// rejects writes to some ordinary tables, and a schema with a trigger on such a table.
    pub is_defensive: bool,
}

/// Initial values of the connection options. Foreign keys may be enabled later.
const CONFIG: [(DbConfig, bool); 6] = [
    // Full-text search in views and triggers needs this. It gives a client no new abilities: the
    // authorizer checks views and triggers too, and whatever could reach outside the database is
    // marked as direct-only.
    (DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, true),
    (DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA, false),
    (DbConfig::SQLITE_DBCONFIG_ENABLE_FTS3_TOKENIZER, false),
    // SQLite's default, which `libsqlite3-sys` reverses.
    (DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false),
    // VACUUM overrides these two options for its temporary database.
    (DbConfig::SQLITE_DBCONFIG_ENABLE_ATTACH_CREATE, false),
    (DbConfig::SQLITE_DBCONFIG_ENABLE_ATTACH_WRITE, false),
];

/// The values of the pragmas that operators commonly inspect, as (name, value on a reader, value on
/// a writer). Despite these values, there is no journal on disk, no WAL and no lock to wait for.
pub const PRAGMAS: [(&str, &str, &str); 4] = [
    ("busy_timeout", "5000", "5000"),
    ("journal_mode", "delete", "delete"),
    ("synchronous", "2", "0"),
    ("wal_autocheckpoint", "1000", "1000"),
];

/// Configures a new connection.
pub(crate) fn apply(
    sqlite: &Connection,
    context: &Context,
    writes: bool,
    dialect: Dialect,
) -> Result<()> {
    sqlite.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, dialect.is_defensive)?;
    for (config, on) in CONFIG {
        sqlite.set_db_config(config, on)?;
    }
    sqlite.load_extension_disable()?;
    let page_bytes = context.page_size().bytes();
    // Set the page size before the first read. SQLite would otherwise use its default size for an
    // empty database.
    sqlite.execute_batch(&format!(
        "PRAGMA page_size={page_bytes}; PRAGMA mmap_size=0; PRAGMA cell_size_check=ON;"
    ))?;
    if writes {
        // With `journal_mode=DELETE` the journal is a temporary file of this VFS. `OFF` would break
        // ROLLBACK and the undoing of failed statements. `temp_store=FILE` sends temporary files
        // through this VFS too.
        sqlite.execute_batch(
            "PRAGMA journal_mode=DELETE; PRAGMA synchronous=OFF; PRAGMA temp_store=FILE;",
        )?;
    }
    Ok(())
}
