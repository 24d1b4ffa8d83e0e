//! Changes the stored schema, and overrides the connection options that would prevent that.

use rusqlite::config::DbConfig;
use rusqlite::{Connection, Result};

/// Runs `act` with the given connection options, and then restores them.
pub(crate) fn with_options<T>(
    sqlite: &Connection,
    options: &[(DbConfig, bool)],
    act: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let Some((&(option, on), others)) = options.split_first() else {
        return act();
    };
    let before = sqlite.db_config(option)?;
    sqlite.set_db_config(option, on)?;
    let result = with_options(sqlite, others, act);
    sqlite.set_db_config(option, before)?;
    result
}

/// Stores a new `CREATE TABLE` text for `table`, and reloads the schema.
pub(crate) fn store(sqlite: &Connection, schema: &str, table: &str, create: &str) -> Result<()> {
    let update =
        format!("UPDATE {schema}.sqlite_schema SET sql = ?1 WHERE type = 'table' AND name = ?2");
    let options = [
        (DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false),
        (DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA, true),
    ];
    with_options(sqlite, &options, || {
        sqlite.execute(&update, [create, table])
    })?;
    reload_schema(sqlite, schema)
}

/// Increments the schema cookie of `schema`, which is `main` or `temp`. Every connection then
/// reloads the schema and the query planner's statistics, and this connection does so immediately.
///
/// # Errors
///
/// Returns SQLite's error.
pub fn reload_schema(sqlite: &Connection, schema: &str) -> Result<()> {
    // Reloading reconnects virtual tables. A savepoint makes a full-text index write its buffered
    // changes first, which the new connection to that index would not see.
    sqlite.execute_batch("SAVEPOINT sqlrep_reload; RELEASE sqlrep_reload")?;
    let read = format!("PRAGMA {schema}.schema_version");
    let cookie: i32 = sqlite.query_row(&read, [], |row| row.get(0))?;
    // The pragma can't parse a cookie of 2^31 or more. Any different value will do.
    let next = cookie.checked_add(1).unwrap_or(1);
    let options = [(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)];
    with_options(sqlite, &options, || {
        sqlite.execute_batch(&format!("{read} = {next}"))
    })?;
    let any_read = format!("SELECT 1 FROM {schema}.sqlite_schema LIMIT 1");
    sqlite.prepare(&any_read)?.exists([]).map(drop)
}
