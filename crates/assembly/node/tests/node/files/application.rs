//! Databases that depend on an application's own collations, functions and modules.

use super::*;
use crate::builder::TestNode;
use sqlrep_sql::{Outcome, Rules};
use sqlrep_vfs::rusqlite::functions::FunctionFlags;
use std::path::Path;

/// Opens a connection that adds a collation and a function, and replaces NOCASE and two functions.
fn connect(path: &Path) -> Connection {
    let sqlite = Connection::open(path).unwrap();
    sqlite.pragma_update(None, "synchronous", "OFF").unwrap();
    for name in ["NOCASE", "backwards"] {
        sqlite.create_collation(name, |a, b| b.cmp(a)).unwrap();
    }
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    for name in ["lower", "flip"] {
        let created = sqlite.create_scalar_function(name, 1, flags, |call| {
            Ok(call.get::<String>(0)?.chars().rev().collect::<String>())
        });
        created.unwrap();
    }
    sqlite
        .create_scalar_function("like", 2, flags, |_| Ok(true))
        .unwrap();
    sqlite
}

/// Fills `t` with several pages of keys, in pairs that the built-in NOCASE considers equal.
const FILL: &str = "
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 400)
    INSERT INTO t (k) SELECT column1 || i FROM n, (VALUES ('key'), ('KEY'));
    INSERT INTO t (k) VALUES (hex(zeroblob(9000)));
    CREATE TABLE gone AS SELECT zeroblob(99999); DROP TABLE gone;";

const REPLACED: [&str; 5] = [
    "CREATE TABLE t (k TEXT COLLATE NOCASE UNIQUE, v)",
    "CREATE TABLE t (k COLLATE NOCASE PRIMARY KEY, v) WITHOUT ROWID; CREATE INDEX i ON t (v)",
    "CREATE TABLE t (k, v); CREATE INDEX i ON t (k COLLATE NOCASE DESC); CREATE INDEX j ON t (k DESC)",
    "CREATE TABLE t (k, v); CREATE INDEX i ON t (lower(k))",
    "CREATE TABLE t (k, v); CREATE INDEX i ON t (k) WHERE k LIKE 'key1%'",
];

const MISSING: [&str; 4] = [
    "CREATE TABLE t (k COLLATE backwards UNIQUE); CREATE INDEX i ON t (k) WHERE length(k) = 4",
    "CREATE TABLE t (k COLLATE backwards PRIMARY KEY DESC, v) WITHOUT ROWID; ANALYZE",
    "CREATE TABLE t (k UNIQUE CHECK (flip(k) <> ''))",
    "CREATE TABLE t (k, v TEXT NOT NULL AS (flip(k))); CREATE INDEX i ON t (v)",
];

fn application_file(schema: &str, more: &str) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let sql = format!("{schema}; {FILL} {more}");
    connect(file.path()).execute_batch(&sql).unwrap();
    std::fs::read(file.path()).unwrap()
}

/// Returns what the application sees in a file.
fn contents(bytes: &[u8]) -> Vec<String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), bytes).unwrap();
    let queries = [
        "PRAGMA integrity_check(1)",
        "SELECT count(*), sum(length(k)) FROM t",
        "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY name",
    ];
    rows(&connect(file.path()), &queries)
}

impl Fixture {
    async fn assert_holds(&self, file: &[u8]) {
        let backup = self.backup(BackupFormat::Sqlite, false).await;
        assert_eq!(contents(&backup), contents(file));
    }

    pub(super) async fn run(&self, sql: &str) -> Result<(), String> {
        let response = self.node.execute(Request::execute(sql)).await;
        match response.unwrap().reply.outcomes.pop() {
            Some(Outcome::Failed(error)) => Err(error.message),
            _ => Ok(()),
        }
    }

    /// Replaces the database with its own dump.
    pub(super) async fn reload_dump(&self) -> Result<Loaded, FileError> {
        let dump = self.backup(BackupFormat::Sql, false).await;
        self.load(self.file("VACUUM")).await.unwrap();
        self.load(dump).await
    }
}

#[tokio::test]
async fn files_and_their_vacuumed_backups_load_with_any_page_size() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    for schema in MISSING.iter().chain(&REPLACED) {
        for format in ["", "PRAGMA page_size = 512; PRAGMA auto_vacuum = FULL;"] {
            let file = application_file(&format!("{format}{schema}"), "");
            fixture.load(file.clone()).await.expect(schema);
            let backup = fixture.backup(BackupFormat::Sqlite, true).await;
            fixture.load(backup).await.expect(schema);
            fixture.assert_holds(&file).await;
        }
    }
}

#[tokio::test]
async fn vacuum_keeps_the_order_of_every_index() {
    let free = ["SELECT 1 FROM pragma_freelist_count WHERE freelist_count > 0"];
    for mode in [Mode::Page, Mode::Statement] {
        let fixture = Fixture::start(mode, &[]).await;
        for schema in REPLACED.iter().chain(&MISSING) {
            let file = application_file(schema, "");
            fixture.load(file.clone()).await.unwrap();
            fixture.run("VACUUM").await.expect(schema);
            assert_eq!(fixture.rows(false, &free).await, [""; 0]);
            fixture.node.vacuum().await.expect(schema);
            fixture.assert_holds(&file).await;
        }
    }
}

#[tokio::test]
async fn an_index_that_the_node_would_build_differently_is_not_rebuilt() {
    assert_no_index_is_reordered(Mode::Page).await;
}

#[tokio::test]
async fn statement_mode_verifies_an_index_before_it_is_rebuilt() {
    assert_no_index_is_reordered(Mode::Statement).await;
}

async fn assert_no_index_is_reordered(mode: Mode) {
    let fixture = Fixture::start(mode, &[]).await;
    let assert_rejected = |error: String| assert!(error.contains("can't rebuild index"), "{error}");
    for schema in REPLACED {
        let file = application_file(schema, "CREATE TABLE u (k COLLATE NOCASE UNIQUE)");
        fixture.load(file.clone()).await.unwrap();
        let by_collation = schema.contains("NOCASE").then_some("REINDEX nocase");
        let alter = "ALTER TABLE t ALTER COLUMN v TO v TEXT";
        for sql in ["REINDEX", "SELECT 1; /**/ reindex main.'T';", alter]
            .into_iter()
            .chain(by_collation)
        {
            assert_rejected(fixture.run(sql).await.expect_err(schema));
            assert_rejected(fixture.load(sql).await.unwrap_err().to_string());
        }
        fixture.run("REINDEX u").await.unwrap();
        fixture.assert_holds(&file).await;
        assert_rejected(fixture.reload_dump().await.unwrap_err().to_string());
    }
    let wide = application_file(&format!("PRAGMA encoding = 'UTF-16'; {}", REPLACED[3]), "");
    assert_rejected(fixture.load(wide).await.unwrap_err().to_string());
    // The same schemas are fine with SQLite's own definitions.
    for schema in REPLACED {
        let sql = format!("{schema}; INSERT INTO t (k) VALUES ('a'), ('B'), ('key1')");
        fixture.load(fixture.file(&sql)).await.unwrap();
        fixture.run("REINDEX").await.expect(schema);
        fixture.reload_dump().await.expect(schema);
    }
}

/// Stored entries must keep their meaning.
#[tokio::test]
async fn reindex_adopts_the_order_of_the_nodes_before_version_8() {
    let directory = tempfile::tempdir().unwrap();
    let builder = TestNode::new(directory.path().join("node"))
        .mode(Mode::Statement)
        .with(crate::small_segments)
        .with(|options| options.rules_max = Rules::V7);
    let node = Box::pin(builder.start()).await.unwrap();
    node.ready(TIMEOUT).await.unwrap();
    let fixture = Fixture { node, directory };
    fixture
        .load(application_file(REPLACED[2], ""))
        .await
        .unwrap();
    fixture.run("REINDEX").await.unwrap();
    let found = fixture.rows(false, &["PRAGMA integrity_check"]).await;
    assert_eq!(found, [r#"PRAGMA integrity_check: [Text("ok")]"#]);
}

#[tokio::test]
async fn a_dump_loads_unless_a_missing_part_would_have_to_run() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    for schema in [
        "PRAGMA ignore_check_constraints = ON; CREATE TABLE t (k CHECK (k <> 'key7'))",
        "CREATE TABLE t (k COLLATE backwards CHECK (flip(k) > ''))",
        "PRAGMA encoding = 'UTF-16'; CREATE TABLE t (k COLLATE backwards CHECK (flip(k) > ''))",
    ] {
        let file = application_file(schema, "");
        fixture.load(file.clone()).await.expect(schema);
        fixture.reload_dump().await.expect(schema);
        fixture.assert_holds(&file).await;
    }
    for (schema, part) in [
        (MISSING[0], "collation backwards"),
        (MISSING[3], "function flip"),
    ] {
        fixture.load(application_file(schema, "")).await.unwrap();
        let error = fixture.reload_dump().await.unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[tokio::test]
async fn only_structural_damage_prevents_a_load() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    let edited = |sql: &str, from: &str, to: &str| {
        let edit = format!("UPDATE sqlite_schema SET sql = replace(sql, '{from}', '{to}')");
        application_file(
            MISSING[0],
            &format!("{sql}; PRAGMA writable_schema = ON; {edit}"),
        )
    };
    for file in [
        edited(
            "CREATE TABLE n (x); INSERT INTO n VALUES (NULL)",
            "(x)",
            "(x NOT NULL)",
        ),
        edited(
            "CREATE VIRTUAL TABLE f USING fts4(x, tokenize=porter)",
            "porter",
            "own",
        ),
        edited(
            "CREATE VIRTUAL TABLE f USING fts5(x, tokenize=porter); INSERT INTO f VALUES ('a')",
            "porter",
            "own",
        ),
    ] {
        fixture.load(file).await.unwrap();
    }
    let overwritten = |at: usize| {
        let mut file = application_file(MISSING[0], "");
        file[at..at + 4].fill(0);
        file
    };
    let missing_entries = edited("", "WHERE length(k) = 4", "");
    // The free list, the table and the collated index.
    for file in [
        overwritten(32),
        overwritten(4096),
        overwritten(8192),
        missing_entries,
    ] {
        let error = fixture.load(file).await.unwrap_err();
        assert!(matches!(error, FileError::Input(_)), "{error}");
        assert!(error.to_string().contains("is damaged"), "{error}");
    }
}

#[tokio::test]
async fn the_backup_of_a_new_database_empties_a_database() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    let plain = fixture.backup(BackupFormat::Sqlite, false).await;
    let vacuumed = fixture.backup(BackupFormat::Sqlite, true).await;
    let tables = ["SELECT name FROM sqlite_schema"];
    for backup in [plain, vacuumed] {
        fixture.run("CREATE TABLE t (k)").await.unwrap();
        fixture.load(backup).await.unwrap();
        assert_eq!(fixture.rows(false, &tables).await, [""; 0]);
    }
}

#[tokio::test]
async fn an_empty_upload_is_accepted_only_as_initial_data() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    let gzipped = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x03\0\0\0\0\0\0\0\0\0";
    for empty in [&b""[..], gzipped] {
        let error = fixture.load(empty).await.unwrap_err().to_string();
        assert!(error.contains("is empty"), "{error}");
    }
    let initial = LoadOptions {
        only_if_empty: true,
        ..LoadOptions::default()
    };
    let admin = fixture.node.admin();
    admin.load(Box::new(Upload(None)), initial).await.unwrap();
}
