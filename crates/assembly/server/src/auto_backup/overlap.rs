//! Measures how much of an existing upload's data is present in the cluster's database.
//!
//! The comparison is by rows, because `VACUUM`, a load and rqlite all change the bytes of a file.

use crate::local_file::substitute_unknown_collations;
use flate2::read::MultiGzDecoder;
use rusqlite::{Connection, OpenFlags};
use sqlrep_lexer::quote;
use std::error::Error;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use tempfile::NamedTempFile;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The result of comparing one table of the upload with the cluster's database.
#[derive(Clone, Copy, Debug)]
struct Table {
    /// Whether the cluster has the table with all of its columns.
    exists: bool,
    upload_rows: i64,
    /// Number of the upload's rows that are present unchanged in the cluster.
    shared_rows: i64,
}

/// The comparison of an upload with the cluster's database.
#[derive(Debug)]
pub(super) struct Overlap(Vec<Table>);

impl Overlap {
    /// Compares an upload, which may be compressed, with a copy of the cluster's database. This
    /// call blocks.
    pub(super) fn measure(
        upload: &Path,
        cluster: &Path,
    ) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let decompressed = decompress(upload)?;
        let upload = decompressed.as_ref().map_or(upload, NamedTempFile::path);
        let sqlite = open(cluster)?;
        substitute_unknown_collations(&sqlite)?;
        sqlite.execute("ATTACH ? AS upload", [immutable_uri(upload)])?;
        // Virtual tables have no root page; their rows are in ordinary shadow tables.
        let mut names = sqlite.prepare(
            "SELECT name FROM upload.sqlite_schema \
             WHERE type = 'table' AND rootpage > 0 AND name NOT GLOB 'sqlite_*'",
        )?;
        let names = names.query_map([], |row| row.get::<_, String>(0))?;
        let tables = names.map(|name| compare_table(&sqlite, &name?));
        Ok(Self(tables.collect::<Result<_, _>>()?))
    }

    /// Returns whether the cluster has every table and row, so that overwriting loses nothing.
    pub(super) fn is_complete(&self) -> bool {
        let is_kept = |table: &Table| table.exists && table.shared_rows == table.upload_rows;
        self.0.iter().all(is_kept)
    }

    /// Returns whether the cluster has any of the upload's tables.
    pub(super) fn shares_a_table(&self) -> bool {
        self.0.iter().any(|table| table.exists)
    }
}

/// Returns whether two databases, which may be compressed, have the same [`metadata`] and rows.
/// This call blocks.
pub(super) fn have_same_contents(
    left: &Path,
    right: &Path,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let plain = (decompress(left)?, decompress(right)?);
    let left = plain.0.as_ref().map_or(left, NamedTempFile::path);
    let right = plain.1.as_ref().map_or(right, NamedTempFile::path);
    Ok(metadata(left)? == metadata(right)?
        && Overlap::measure(left, right)?.is_complete()
        && Overlap::measure(right, left)?.is_complete())
}

/// Describes what an application stores outside its rows: the schema, the numbers in the header and
/// the AUTOINCREMENT counters. A migration may change only these.
fn metadata(database: &Path) -> rusqlite::Result<Vec<Vec<u8>>> {
    let sqlite = open(database)?;
    let mut sql = "SELECT CAST(sql AS BLOB) FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'
        UNION ALL SELECT CAST(user_version || ' ' || application_id AS BLOB)
        FROM pragma_user_version, pragma_application_id"
        .to_owned();
    if sqlite.table_exists(None, "sqlite_sequence")? {
        sql += " UNION ALL SELECT CAST(quote(name) || quote(seq) AS BLOB) FROM sqlite_sequence";
    }
    let mut select = sqlite.prepare(&format!("{sql} ORDER BY 1"))?;
    select.query_map([], |row| row.get(0))?.collect()
}

fn open(database: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    Connection::open_with_flags(immutable_uri(database), flags)
}

/// Decompresses a file into a temporary file. Returns `None` if the file isn't compressed.
fn decompress(path: &Path) -> io::Result<Option<NamedTempFile>> {
    let mut file = BufReader::new(std::fs::File::open(path)?);
    if !file.fill_buf()?.starts_with(&GZIP_MAGIC) {
        return Ok(None);
    }
    let mut plain = sqlrep_backup::create_temp_file(&std::env::temp_dir(), "upload")?;
    io::copy(&mut MultiGzDecoder::new(file), &mut plain)?;
    Ok(Some(plain))
}

/// Returns a URI with the `immutable` option, which keeps SQLite from creating files next to a
/// database that is in WAL mode.
fn immutable_uri(path: &Path) -> String {
    let path = path.display().to_string().replace('%', "%25");
    let path = path.replace('?', "%3f").replace('#', "%23");
    format!("file:{path}?immutable=1")
}

fn compare_table(sqlite: &Connection, name: &str) -> rusqlite::Result<Table> {
    let columns = |schema: &str| -> rusqlite::Result<Vec<String>> {
        let mut names = sqlite.prepare_cached("SELECT name FROM pragma_table_info(?, ?)")?;
        names.query_map([name, schema], |row| row.get(0))?.collect()
    };
    let count = |sql: String| sqlite.query_row(&sql, [], |row| row.get::<_, i64>(0));
    let (uploaded, current, table) = (columns("upload")?, columns("main")?, quote(name));
    let upload_rows = count(format!("SELECT count(*) FROM upload.{table}"))?;
    if !uploaded.iter().all(|column| current.contains(column)) {
        return Ok(Table {
            exists: false,
            upload_rows,
            shared_rows: 0,
        });
    }
    let numbered = uploaded.iter().enumerate();
    let (values, keys): (Vec<String>, Vec<String>) = numbered
        .map(|(at, column)| {
            let value = format!("{} COLLATE BINARY AS c{at}", quote(column));
            (value, format!("c{at}"))
        })
        .unzip();
    let (values, keys) = (values.join(", "), keys.join(", "));
    // INTERSECT would count identical rows only once.
    let shared_rows = count(format!(
        "SELECT coalesce(sum(shared), 0) FROM (
           SELECT min(sum(uploaded), sum(1 - uploaded)) AS shared FROM (
             SELECT 1 AS uploaded, {values} FROM upload.{table}
             UNION ALL SELECT 0, {values} FROM main.{table})
           GROUP BY {keys})"
    ))?;
    Ok(Table {
        exists: true,
        upload_rows,
        shared_rows,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: &str = r#"CREATE TABLE "a ""b"(id INTEGER PRIMARY KEY, v); CREATE TABLE same(v);
        CREATE TABLE seed(v); INSERT INTO seed VALUES (1), (2), (3), (4), (5), (6), (7), (8);"#;
    const ROWS: &str = r#"INSERT INTO "a ""b"(v) VALUES ('w'), ('x'), (NULL), (x'00');
        INSERT INTO same VALUES (1), (1), (1);"#;

    fn database(sql: &str) -> NamedTempFile {
        let file = NamedTempFile::new().unwrap();
        let sqlite = Connection::open(file.path()).unwrap();
        let backwards = |left: &str, right: &str| right.cmp(left);
        sqlite.create_collation("backwards", backwards).unwrap();
        sqlite.execute_batch(sql).unwrap();
        file
    }

    #[test]
    fn tables_that_use_the_collation_of_an_extension_are_compared() {
        let sql = "CREATE TABLE i (k COLLATE backwards UNIQUE, v);
            CREATE TABLE w (k COLLATE backwards PRIMARY KEY, v) WITHOUT ROWID;
            INSERT INTO i VALUES ('a', 1), ('b', 2); INSERT INTO w SELECT * FROM i;";
        for (change, is_complete) in [("", true), ("DELETE FROM w WHERE v = 1", false)] {
            let (upload, cluster) = (database(sql), database(&format!("{sql}{change}")));
            let overlap = Overlap::measure(upload.path(), cluster.path()).unwrap();
            assert_eq!(overlap.is_complete(), is_complete);
        }
    }

    #[test]
    fn a_change_outside_the_rows_makes_the_contents_differ() {
        let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, v);
            INSERT INTO t (v) VALUES (1); CREATE TABLE u (v);";
        let original = database(schema);
        let changes = [
            ("ANALYZE; VACUUM", true),
            ("PRAGMA user_version = 2", false),
            ("PRAGMA application_id = 2", false),
            (
                "INSERT INTO t (v) VALUES (2); DELETE FROM t WHERE v = 2",
                false,
            ),
            ("DROP TABLE u; CREATE TABLE u (v UNIQUE)", false),
        ];
        let found = changes.map(|(change, _)| {
            let changed = database(&format!("{schema}{change}"));
            let is_same = have_same_contents(original.path(), changed.path());
            (change, is_same.unwrap())
        });
        assert_eq!(found, changes);
    }

    #[test]
    fn descendants_are_distinguished_from_unrelated_databases() {
        let upload = database(&format!("PRAGMA journal_mode = WAL; {SCHEMA}{ROWS}"));
        let grown = r#"ALTER TABLE same ADD w; INSERT INTO "a ""b"(v) VALUES (5)"#;
        let updated = r#"UPDATE "a ""b" SET v = 0 WHERE id = 1"#;
        for (cluster, expected) in [
            (format!("{SCHEMA}{ROWS}"), [true, true, true]),
            (format!("{SCHEMA}{ROWS}{grown}"), [true, false, true]),
            (format!("{SCHEMA}{ROWS}{updated}"), [false, false, true]),
            (
                format!("{SCHEMA}{ROWS}DELETE FROM same WHERE rowid > 1"),
                [false, false, true],
            ),
            (SCHEMA.to_owned(), [false, false, true]),
            ("CREATE TABLE other(v)".to_owned(), [false, false, false]),
        ] {
            let file = database(&cluster);
            let overlap = Overlap::measure(upload.path(), file.path()).unwrap();
            let found = [
                overlap.is_complete(),
                have_same_contents(upload.path(), file.path()).unwrap(),
                overlap.shares_a_table(),
            ];
            assert_eq!(found, expected, "{cluster}");
        }
    }
}
