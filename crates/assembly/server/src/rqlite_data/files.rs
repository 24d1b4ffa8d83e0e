//! Reads what sqlrep needs from rqlited's files: the content of the database, and the voters that
//! the newest snapshot lists.

use super::difference::{Part, Parts};
use crate::local_file::{open_read_only, substitute_unknown_collations};
use rusqlite::Connection;
use rusqlite::types::ValueRef;
use serde::Deserialize;
use sqlrep_lexer::quote;
use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

pub(super) const DATABASE: &str = "db.sqlite";

/// rqlited's Raft log, and the snapshot directories of its different versions.
const RAFT_FILES: [&str; 3] = ["raft.db", "wsnapshots", "rsnapshots"];

fn has_database(directory: &Path) -> bool {
    // A file with this name may instead be a sqlrep node's own `--mirror`.
    directory.join(DATABASE).exists() && !directory.join("db.sqlite-mirror").exists()
}

/// Returns the name of a file in `directory` that belongs to rqlited.
pub(super) fn find_any(directory: &Path) -> Option<&'static str> {
    let raft = RAFT_FILES
        .into_iter()
        .find(|name| directory.join(name).exists());
    raft.or(has_database(directory).then_some(DATABASE))
}

/// Returns whether `directory` has both rqlited's Raft log and its database.
pub(super) fn is_complete(directory: &Path) -> bool {
    has_database(directory) && directory.join(RAFT_FILES[0]).exists()
}

/// Returns whether `file` is the database in `directory`, however the two paths are spelled.
pub(super) fn is_database_of(file: &Path, directory: &Path) -> bool {
    let paths = (file.canonicalize(), directory.join(DATABASE).canonicalize());
    matches!(paths, (Ok(file), Ok(database)) if file == database)
}

/// Returns the sizes and modification times of the database and its WAL.
pub(super) fn stamp(directory: &Path) -> String {
    let of = |name: &str| {
        let metadata = fs::metadata(directory.join(name)).ok()?;
        let modified = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(format!("{}@{}", metadata.len(), modified.as_nanos()))
    };
    [DATABASE, "db.sqlite-wal"]
        .map(|name| of(name).unwrap_or_default())
        .join(",")
}

/// A summary of a database.
#[derive(Debug)]
pub(super) struct Content {
    /// A hash of the schema and the rows. It ignores what rqlite's nodes may each do on their own:
    /// the page layout, the rowids that VACUUM renumbers, and the query planner's statistics.
    pub(super) digest: String,
    /// Number of rows in all tables.
    pub(super) rows: u64,
    pub(super) parts: Parts,
    /// The [`stamp`] from before the database was read.
    pub(super) stamp: String,
}

impl Content {
    /// Reads the whole database in `directory`, with its WAL.
    pub(super) fn read(directory: &Path) -> rusqlite::Result<Self> {
        const OBJECTS: &str = "FROM sqlite_schema WHERE name NOT GLOB 'sqlite_stat[1-4]'";
        let stamp = stamp(directory);
        let sqlite = open_read_only(&directory.join(DATABASE))?;
        substitute_unknown_collations(&sqlite)?;
        sqlite.execute_batch("BEGIN")?;
        let schema = format!("SELECT type, name, tbl_name, sql {OBJECTS}");
        let header = "SELECT * FROM pragma_user_version, pragma_application_id";
        let (mut sum, mut rows) = (0_u128, 0);
        for query in [&*schema, header] {
            add_rows(&sqlite, "", query, &mut sum)?;
        }
        let mut parts = vec![(Part::Schema, xxh3_64_with_seed(&sum.to_le_bytes(), 0))];
        // A virtual table has no root page. Its data is in ordinary tables.
        let tables =
            format!("SELECT name {OBJECTS} AND type = 'table' AND rootpage > 0 ORDER BY 1");
        // Generated columns follow from the others, and may need a function from an extension.
        let stored = "SELECT name, dflt_value FROM pragma_table_xinfo(?1) WHERE hidden = 0";
        let mut stored = sqlite.prepare(stored)?;
        for table in sqlite.prepare(&tables)?.query_map([], |row| row.get(0))? {
            let table: String = table?;
            let columns = stored.query_map([&table], |row| Ok((row.get(0)?, row.get(1)?)))?;
            let columns: Vec<(String, Option<String>)> = columns.collect::<Result<_, _>>()?;
            let names = Vec::from_iter(columns.iter().map(|(name, _)| quote(name))).join(",");
            let query = format!("SELECT {names} FROM {}", quote(&table));
            let (count, hashes) = add_rows(&sqlite, &table, &query, &mut sum)?;
            rows += count;
            let count = xxh3_64_with_seed(&count.to_le_bytes(), 0);
            parts.push((
                Part::RowCount {
                    table: table.clone(),
                },
                count,
            ));
            for ((name, default), hash) in columns.into_iter().zip(hashes) {
                let table = table.clone();
                parts.push((
                    Part::Column {
                        table,
                        name,
                        default,
                    },
                    hash,
                ));
            }
        }
        let digest = format!("{sum:032x}");
        Ok(Self {
            digest,
            rows,
            parts: Parts(parts),
            stamp,
        })
    }
}

/// Adds the hash of each row of `query` to `sum`, so that their order doesn't matter. Returns the
/// number of rows, and a hash of the values in each column.
fn add_rows(
    sqlite: &Connection,
    table: &str,
    query: &str,
    sum: &mut u128,
) -> rusqlite::Result<(u64, Vec<u64>)> {
    let mut statement = sqlite.prepare(query)?;
    let columns = statement.column_count();
    let (mut rows, mut count, mut hash) = (statement.query([])?, 0, Xxh3::new());
    let mut column_sums = vec![0_u64; columns];
    while let Some(row) = rows.next()? {
        hash.reset();
        let mut add = |kind: u8, bytes: &[u8]| {
            hash.update(&[kind]);
            hash.update(&(bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
            xxh3_64_with_seed(bytes, kind.into())
        };
        add(0, table.as_bytes());
        for (column, column_sum) in column_sums.iter_mut().enumerate() {
            let value = match row.get_ref(column)? {
                ValueRef::Null => add(1, &[]),
                ValueRef::Integer(number) => add(2, &number.to_le_bytes()),
                ValueRef::Real(number) => add(3, &number.to_le_bytes()),
                ValueRef::Text(text) => add(4, text),
                ValueRef::Blob(blob) => add(5, blob),
            };
            *column_sum = column_sum.wrapping_add(value);
        }
        *sum = sum.wrapping_add(hash.digest128());
        count += 1;
    }
    Ok((count, column_sums))
}

/// The part of a snapshot's `meta.json` that sqlrep reads.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Snapshot {
    index: u64,
    configuration: Configuration,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    servers: Vec<Server>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Server {
    /// Zero for a voter.
    suffrage: u8,
    address: String,
}

/// Returns the Raft addresses of the voters in rqlite's newest readable snapshot, or an empty list
/// if there is none.
pub(super) fn snapshot_voters(directory: &Path) -> Vec<String> {
    let stores = RAFT_FILES[1..]
        .iter()
        .filter_map(|name| fs::read_dir(directory.join(name)).ok());
    let snapshots = stores.flatten().filter_map(|entry| {
        let text = fs::read(entry.ok()?.path().join("meta.json")).ok()?;
        serde_json::from_slice::<Snapshot>(&text).ok()
    });
    let newest = snapshots.max_by_key(|snapshot| snapshot.index);
    let servers = newest
        .into_iter()
        .flat_map(|snapshot| snapshot.configuration.servers);
    let voters = servers.filter(|server| server.suffrage == 0);
    voters.map(|server| server.address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: &str = r#"
        CREATE TABLE "t ""1" (a, "b""", c AS (a + 1));
        CREATE TABLE k (id TEXT PRIMARY KEY, v) WITHOUT ROWID;
        CREATE INDEX by_v ON k (v);
        CREATE TABLE n (id INTEGER PRIMARY KEY AUTOINCREMENT);
        CREATE VIRTUAL TABLE words USING fts5 (text);
        INSERT INTO "t ""1" VALUES (0, 0), (1, 'x'), (1, 'x'), (2.5, x'00');
        DELETE FROM "t ""1" WHERE a = 0;
        INSERT INTO k VALUES ('a', 2), ('b', 1);
        INSERT INTO n VALUES (NULL);
        CREATE TABLE collated (k COLLATE backwards PRIMARY KEY) WITHOUT ROWID;
        INSERT INTO collated VALUES ('a'), ('b');
    "#;

    fn digest_after(sql: &str) -> String {
        content_after(sql).digest
    }

    fn content_after(sql: &str) -> Content {
        let directory = tempfile::tempdir().unwrap();
        let sqlite = Connection::open(directory.path().join(DATABASE)).unwrap();
        let backwards = |left: &str, right: &str| right.cmp(left);
        sqlite.create_collation("backwards", backwards).unwrap();
        let all = format!("PRAGMA synchronous=OFF; PRAGMA journal_mode=WAL; {BASE} {sql}");
        sqlite.execute_batch(&all).unwrap();
        Content::read(directory.path()).unwrap()
    }

    #[test]
    fn difference_is_located_and_has_a_remedy_that_fits_its_cause() {
        let log =
            "CREATE TABLE log (n, at DEFAULT CURRENT_TIMESTAMP); INSERT INTO log VALUES (1, 2);";
        let wide = Vec::from_iter((0..900).map(|at| format!("c{at}"))).join(",");
        let wide = format!("{log} CREATE TABLE a ({wide});");
        for (base, change, expected) in [
            (
                log,
                "UPDATE log SET at = 3",
                "in:\n  table \"log\": column \"at\" (DEFAULT CURRENT_TIMESTAMP)\nEach of",
            ),
            (
                log,
                "UPDATE log SET at = 3, n = 2",
                "TIMESTAMP)\nIf a node was lagging",
            ),
            (
                log,
                "DELETE FROM log",
                "in:\n  table \"log\": the number of rows\nIf",
            ),
            (log, "DROP TABLE k", "in:\n  the schema or user_version\nIf"),
            (&wide, "UPDATE log SET n = 2", "table \"log\": column \"n\""),
        ] {
            let sketch = content_after(&format!("{base} {change}")).parts.sketch();
            let text = content_after(base).parts.explain([&*sketch].into_iter());
            assert!(
                text.contains(expected) && sketch.len() <= 2400,
                "{change}: {text}"
            );
        }
    }

    #[test]
    fn digest_depends_on_the_content_and_not_on_the_layout() {
        let base = digest_after("");
        for sql in ["VACUUM", "ANALYZE", "PRAGMA wal_checkpoint(TRUNCATE)"] {
            assert_eq!(digest_after(sql), base, "{sql}");
        }
        for sql in [
            r#"DELETE FROM "t ""1" WHERE a = 1"#,
            r#"UPDATE "t ""1" SET a = 1.0 WHERE a = 1"#,
            r#"UPDATE "t ""1" SET "b""" = CAST("b""" AS BLOB)"#,
            "UPDATE k SET v = 3 - v",
            "INSERT INTO n VALUES (NULL); DELETE FROM n WHERE id = 2",
            "INSERT INTO words VALUES ('a')",
            "UPDATE collated SET k = 'c' WHERE k = 'a'",
            "DROP INDEX by_v",
            "CREATE VIEW v AS SELECT 1",
            "PRAGMA user_version = 1",
        ] {
            assert_ne!(digest_after(sql), base, "{sql}");
        }
    }

    #[test]
    fn voters_come_from_the_newest_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        assert!(snapshot_voters(directory.path()).is_empty());
        let meta = |index, voter| {
            let servers = serde_json::json!([
                { "Suffrage": 0, "ID": "1", "Address": voter },
                { "Suffrage": 1, "ID": "2", "Address": "replica:1" },
            ]);
            serde_json::json!({ "Index": index, "Configuration": { "Servers": servers } })
                .to_string()
        };
        for (name, text) in [
            ("rsnapshots/2-9-1", meta(9, "old:1")),
            ("wsnapshots/2-10-1", meta(10, "new:1")),
            ("wsnapshots/2-11-1.tmp", "{".to_owned()),
        ] {
            let snapshot = directory.path().join(name);
            fs::create_dir_all(&snapshot).unwrap();
            fs::write(snapshot.join("meta.json"), text).unwrap();
        }
        assert_eq!(snapshot_voters(directory.path()), ["new:1"]);
    }
}
