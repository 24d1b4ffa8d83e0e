//! Loads, backups and VACUUM on a real node, compared with plain SQLite.

mod application;
mod schemas;
mod stale_indexes;

use crate::SEGMENT_BYTES;
use crate::builder::TestNode;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_node::{Mode, Node, PageServiceOptions};
use sqlrep_page_client::{Client, ClientError, hello};
use sqlrep_pages_wire::{FailureKind, Level};
use sqlrep_service::{
    BackupFormat, BackupOptions, ByteStream, FileError, LoadOptions, Loaded, QueryOptions,
};
use sqlrep_sql::{Request, Value};
use sqlrep_vfs::rusqlite::{Connection, types};
use std::cell::Cell;
use std::task::Poll;
use std::time::Duration;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The request size limit in these tests. A longer script runs on a copy of the database.
const REQUEST_BYTES_MAX: usize = 64 << 10;

pub(crate) struct Upload(pub(crate) Option<Bytes>);

#[async_trait]
impl ByteStream for Upload {
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        Ok(self.0.take())
    }
}

struct Fixture {
    node: Node,
    directory: TempDir,
}

impl Fixture {
    async fn start(mode: Mode, settings: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut builder = TestNode::new(directory.path().join("node")).mode(mode);
        if mode == Mode::Page {
            builder = builder.function("answer", Some(0), |_| Ok(Value::Integer(42)));
        }
        let limit = REQUEST_BYTES_MAX.to_string();
        let builder = builder.with(|options| {
            options.log_segment_bytes = SEGMENT_BYTES;
            for (name, value) in settings.iter().chain(&[("request_bytes_max", &*limit)]) {
                let (name, value) = ((*name).to_owned(), (*value).to_owned());
                options.cluster_settings.insert(name, value);
            }
        });
        let node = Box::pin(builder.start()).await.unwrap();
        node.ready(TIMEOUT).await.unwrap();
        Self { node, directory }
    }

    async fn load(&self, bytes: impl Into<Bytes>) -> Result<Loaded, FileError> {
        let upload = Box::new(Upload(Some(bytes.into())));
        self.node.admin().load(upload, LoadOptions::default()).await
    }

    async fn backup(&self, format: BackupFormat, vacuum: bool) -> Vec<u8> {
        let options = BackupOptions {
            format,
            tables: Vec::new(),
            vacuum,
            compress: false,
            local: false,
            wait_max: TIMEOUT,
        };
        let mut chunks = self.node.admin().backup(options).await.unwrap().pieces;
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.next().await.unwrap() {
            bytes.extend_from_slice(&chunk);
        }
        bytes
    }

    /// Runs queries on a backup of the database.
    async fn rows(&self, vacuum: bool, queries: &[&str]) -> Vec<String> {
        let path = self.directory.path().join("backup.db");
        std::fs::write(&path, self.backup(BackupFormat::Sqlite, vacuum).await).unwrap();
        rows(&Connection::open(path).unwrap(), queries)
    }

    /// Creates a SQLite file and returns its bytes.
    fn file(&self, sql: &str) -> Vec<u8> {
        let directory = tempfile::tempdir_in(self.directory.path()).unwrap();
        let path = directory.path().join("input.db");
        Connection::open(&path).unwrap().execute_batch(sql).unwrap();
        std::fs::read(path).unwrap()
    }
}

fn rows(sqlite: &Connection, queries: &[&str]) -> Vec<String> {
    let mut all = Vec::new();
    for query in queries {
        let mut statement = sqlite.prepare(query).unwrap();
        let columns = statement.column_count();
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next().unwrap() {
            let values = (0..columns).map(|at| row.get::<_, types::Value>(at).unwrap());
            all.push(format!("{query}: {:?}", values.collect::<Vec<_>>()));
        }
    }
    all
}

/// Tables with gaps in their rowids, and the state that SQLite keeps outside of user tables.
const DATABASE: &str = "
    PRAGMA user_version = 7; PRAGMA application_id = 9;
    CREATE TABLE docs (body); INSERT INTO docs VALUES ('apple'), ('banana'), ('cherry'), (zeroblob(99999));
    DELETE FROM docs WHERE rowid IN (1, 4);
    CREATE VIRTUAL TABLE search USING fts5(body, content = docs); INSERT INTO search (search) VALUES ('rebuild');
    CREATE TABLE odd (a CHECK (a > 0), b AS (a + 1) STORED); INSERT INTO odd (rowid, a) VALUES (-5, 1), (0, 2), (70, 3);
    CREATE TABLE keyed (a UNIQUE); INSERT INTO keyed (rowid, a) VALUES (4, 1), (9, 2);
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO counted VALUES (3), (50);
    DELETE FROM counted WHERE id = 50;
    ANALYZE keyed;";

const CONTENTS: [&str; 9] = [
    "SELECT rowid, * FROM docs",
    "SELECT body FROM search('banana')",
    "SELECT rowid, * FROM odd",
    "SELECT rowid, * FROM keyed",
    "SELECT * FROM sqlite_sequence",
    "SELECT * FROM sqlite_stat1",
    "PRAGMA user_version",
    "PRAGMA application_id",
    "PRAGMA integrity_check",
];

fn expected_contents() -> Vec<String> {
    let sqlite = Connection::open_in_memory().unwrap();
    sqlite.execute_batch(DATABASE).unwrap();
    rows(&sqlite, &CONTENTS)
}

#[tokio::test]
async fn loading_a_file_of_any_format_preserves_rowids_and_metadata() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    for format in [
        "",
        "PRAGMA page_size = 8192;",
        "PRAGMA page_size = 1024; PRAGMA auto_vacuum = FULL;",
        "PRAGMA page_size = 65536; PRAGMA journal_mode = WAL;",
        "PRAGMA encoding = 'UTF-16be';",
    ] {
        let file = fixture.file(&format!("{format}{DATABASE}"));
        fixture.load(file).await.unwrap();
        assert_eq!(
            fixture.rows(false, &CONTENTS).await,
            expected_contents(),
            "{format}"
        );
    }
}

#[tokio::test]
async fn backups_preserve_rowids_and_metadata() {
    let fixture = Fixture::start(Mode::Statement, &[("foreign_keys", "true")]).await;
    assert_eq!(
        fixture.rows(true, &["SELECT * FROM sqlite_schema"]).await,
        [""; 0]
    );
    fixture.load(fixture.file(DATABASE)).await.unwrap();
    assert_eq!(fixture.rows(true, &CONTENTS).await, expected_contents());
    let dump = fixture.backup(BackupFormat::Sql, false).await;
    fixture.load(fixture.file("VACUUM")).await.unwrap();
    fixture.load(dump).await.unwrap();
    assert_eq!(fixture.rows(false, &CONTENTS).await, expected_contents());
}

#[tokio::test]
async fn vacuum_frees_pages_and_preserves_rowids() {
    let free = ["SELECT 1 FROM pragma_freelist_count WHERE freelist_count > 0"];
    let indexes = "CREATE INDEX i ON docs (body); CREATE INDEX j ON odd (a);";
    for mode in [Mode::Statement, Mode::Page] {
        let fixture = Fixture::start(mode, &[]).await;
        fixture.node.vacuum().await.unwrap();
        // With the indexes, VACUUM runs in place.
        for indexes in ["", indexes] {
            let file = fixture.file(&format!("{DATABASE}{indexes}"));
            fixture.load(file).await.unwrap();
            assert_eq!(fixture.rows(false, &free).await.len(), 1);
            fixture.node.vacuum().await.unwrap();
            assert_eq!(fixture.rows(false, &free).await.len(), 0);
            assert_eq!(fixture.rows(false, &CONTENTS).await, expected_contents());
        }
    }
}

#[tokio::test]
async fn statement_mode_rejects_a_database_with_the_largest_rowid() {
    for mode in [Mode::Statement, Mode::Page] {
        let fixture = Fixture::start(mode, &[]).await;
        for (definition, is_random) in [
            ("(id INTEGER PRIMARY KEY, _rowid_)", true),
            ("(id INTEGER PRIMARY KEY AUTOINCREMENT)", false),
            ("(id INTEGER PRIMARY KEY) WITHOUT ROWID", false),
        ] {
            let sql = format!(
                "DROP TABLE IF EXISTS t; CREATE TABLE t {definition}; INSERT INTO t (id) VALUES ({});",
                i64::MAX
            );
            for upload in [fixture.file(&sql), sql.into_bytes()] {
                let error = fixture.load(upload).await.err();
                assert_eq!(
                    error.is_some(),
                    is_random && mode == Mode::Statement,
                    "{definition}: {error:?}"
                );
                assert!(error.is_none_or(|error| error.to_string().contains("page mode")));
            }
        }
    }
}

const FAMILY: &str = "
    CREATE TABLE p (id INTEGER PRIMARY KEY); INSERT INTO p VALUES (1), (2);
    CREATE TABLE k (p REFERENCES p ON DELETE CASCADE); INSERT INTO k VALUES (1), (2);
    CREATE TABLE t (v);
    CREATE TRIGGER more AFTER INSERT ON t WHEN new.v IN (1, 2) BEGIN INSERT INTO t VALUES (new.v + 1); END;";

const FAMILY_CONTENTS: [&str; 5] = [
    "SELECT * FROM p",
    "SELECT rowid, * FROM k",
    "SELECT rowid, * FROM t",
    "SELECT sql FROM sqlite_schema",
    "PRAGMA user_version",
];

const SCRIPTS: [&str; 25] = [
    "BEGIN; PRAGMA defer_foreign_keys=ON; INSERT INTO k VALUES (7); COMMIT; PRAGMA defer_foreign_keys=OFF;",
    "BEGIN; PRAGMA defer_foreign_keys=ON; PRAGMA defer_foreign_keys=OFF; INSERT INTO k VALUES (7); INSERT INTO p VALUES (7); END;",
    "SAVEPOINT s; DELETE FROM k;",
    "SAVEPOINT s; DELETE FROM k; COMMIT;",
    "SAVEPOINT s; BEGIN; DELETE FROM k; COMMIT; RELEASE s;",
    "SAVEPOINT s; PRAGMA foreign_keys=OFF; DELETE FROM p; RELEASE s;",
    "DELETE FROM p WHERE id = 1;",
    "INSERT INTO k VALUES (99);",
    "PRAGMA foreign_keys=OFF; BEGIN; DELETE FROM p; COMMIT; PRAGMA foreign_keys=ON;",
    "PRAGMA foreign_keys=ON; DELETE FROM p;",
    "BEGIN; PRAGMA foreign_keys=OFF; DELETE FROM p; COMMIT;",
    "BEGIN; PRAGMA foreign_keys=ON; DELETE FROM p; COMMIT;",
    "DELETE FROM p WHERE id = 1; PRAGMA foreign_keys=ON; DELETE FROM p;",
    "DELETE FROM p WHERE id = 1; PRAGMA foreign_keys=OFF; DELETE FROM p;",
    "BEGIN; PRAGMA defer_foreign_keys=ON; INSERT INTO k VALUES (7); INSERT INTO p VALUES (7); COMMIT;",
    "INSERT INTO t VALUES (1);",
    "PRAGMA recursive_triggers=ON; INSERT INTO t VALUES (1);",
    "BEGIN TRANSACTION; DELETE FROM k;",
    "DELETE FROM k; COMMIT;",
    "BEGIN; BEGIN; DELETE FROM k; COMMIT;",
    "SAVEPOINT s; DELETE FROM k; ROLLBACK TO s; INSERT INTO t VALUES (5); RELEASE s;",
    "CREATE TEMP TABLE p (id); INSERT INTO p VALUES (8); INSERT INTO t SELECT id FROM p;",
    "PRAGMA journal_mode=WAL; PRAGMA user_version=3; INSERT INTO t VALUES (\"text\") RETURNING v;",
    "INSERT INTO k VALUES (1); INSERT INTO t VALUES (last_insert_rowid() + 10 * changes());",
    "DELETE FROM k; INSERT INTO nowhere VALUES (1);",
];

/// Runs a script in plain SQLite. A script that fails or doesn't commit is expected to do nothing.
fn run_in_sqlite(enabled: bool, script: &str) -> (bool, Vec<String>) {
    let sqlite = Connection::open_in_memory().unwrap();
    let settings = format!("PRAGMA foreign_keys={enabled}; PRAGMA recursive_triggers={enabled};");
    sqlite
        .execute_batch(&format!("{FAMILY}{settings}"))
        .unwrap();
    let before = rows(&sqlite, &FAMILY_CONTENTS);
    if sqlite.execute_batch(script).is_err() || !sqlite.is_autocommit() {
        return (false, before);
    }
    sqlite.execute_batch("DROP TABLE IF EXISTS temp.p").unwrap();
    (true, rows(&sqlite, &FAMILY_CONTENTS))
}

/// Returns the script unchanged, and padded beyond the request limit.
fn short_and_long(script: &str) -> [String; 2] {
    ["", &"x".repeat(REQUEST_BYTES_MAX)].map(|padding| format!("SELECT '{padding}';\n{script}"))
}

#[tokio::test]
async fn short_and_long_scripts_behave_as_in_sqlite() {
    for (mode, enabled) in [
        (Mode::Statement, true),
        (Mode::Page, true),
        (Mode::Page, false),
    ] {
        let value = enabled.to_string();
        let settings = [("foreign_keys", &*value), ("recursive_triggers", &*value)];
        let fixture = Fixture::start(mode, &settings).await;
        let drops = ["k", "p", "t"].map(|name| format!("DROP TABLE IF EXISTS {name};"));
        let reset = format!("{}PRAGMA user_version = 0;{FAMILY}", drops.concat());
        for script in SCRIPTS {
            let mut results = Vec::new();
            for text in short_and_long(script) {
                fixture.load(reset.clone()).await.unwrap();
                let result = fixture.load(text).await.map(|loaded| loaded.statements);
                let found = (result.is_ok(), fixture.rows(false, &FAMILY_CONTENTS).await);
                assert_eq!(
                    found,
                    run_in_sqlite(enabled, script),
                    "{mode} {enabled} {script}: {result:?}"
                );
                results.push(result);
            }
            assert_eq!(results[0], results[1], "{mode} {enabled} {script}");
        }
    }
}

#[tokio::test]
async fn scripts_use_the_local_time_and_functions_of_the_cluster() {
    let fixture = Fixture::start(Mode::Page, &[("local_time", "IST-5:30")]).await;
    let script = "CREATE TABLE t AS SELECT time('2020-01-01', 'localtime'), answer();";
    for text in short_and_long(&format!("DROP TABLE IF EXISTS t; {script}")) {
        fixture.load(text).await.unwrap();
        let found = fixture.rows(false, &["SELECT * FROM t"]).await;
        assert_eq!(
            found,
            [r#"SELECT * FROM t: [Text("05:30:00"), Integer(42)]"#]
        );
    }
}

#[tokio::test]
async fn script_cannot_change_the_encoding_or_enable_unsupported_pragmas() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    // A database with a header but no encoding in it.
    let header = Request::execute("PRAGMA user_version = 1");
    fixture.node.execute(header).await.unwrap();
    fixture
        .load("PRAGMA encoding = 'UTF-16le'; CREATE TABLE t (v);")
        .await
        .unwrap();
    let found = fixture.rows(false, &["PRAGMA encoding"]).await;
    assert_eq!(found, [r#"PRAGMA encoding: [Text("UTF-8")]"#]);
    for pragma in ["case_sensitive_like", "query_only"] {
        for text in short_and_long(&format!("PRAGMA {pragma} = ON; DELETE FROM t;")) {
            let error = fixture.load(text).await.unwrap_err().to_string();
            assert!(error.ends_with("can't be turned on in a script"), "{error}");
        }
    }
}

#[tokio::test]
async fn script_with_many_statements_does_not_conflict_with_concurrent_writes() {
    let fixture = Fixture::start(Mode::Statement, &[("statements_max", "1024")]).await;
    fixture.load("CREATE TABLE t (v);").await.unwrap();
    let write = async {
        loop {
            let insert = Request::execute("INSERT INTO t VALUES (0)");
            fixture.node.execute(insert).await.unwrap();
        }
    };
    tokio::select! {
        loaded = fixture.load("INSERT INTO t VALUES (1);".repeat(2000)) => drop(loaded.unwrap()),
        () = write => {}
    }
    let found = fixture.rows(false, &["SELECT sum(v) FROM t"]).await;
    assert_eq!(found, ["SELECT sum(v) FROM t: [Integer(2000)]"]);
}

/// The script first fails at the limit as a request, and then again on a copy of the database.
#[tokio::test]
async fn script_is_subject_to_the_memory_limit() {
    let settings = [("write_memory_bytes_max", "8388608")];
    let fixture = Fixture::start(Mode::Statement, &settings).await;
    let text = |bytes| format!("CREATE TABLE t AS SELECT length(hex(zeroblob({bytes}))) AS n;");
    let error = fixture.load(text(30_000_000)).await.unwrap_err();
    let is_named = matches!(&error, FileError::Input(why) if why.contains("write_memory"));
    assert!(is_named, "{error}");
    let long = format!("SELECT '{}';", "a".repeat(17 << 20));
    let error = fixture.load(long).await.unwrap_err().to_string();
    assert!(error.contains("longer than 8388608 bytes"), "{error}");
    fixture.load(text(1000)).await.unwrap();
}

/// A compaction replaces the database with an earlier copy, so it must not miss a commit of pages,
/// whether or not that commit's client has the writer.
#[tokio::test]
async fn commits_of_pages_survive_concurrent_compactions() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    // `Node::vacuum` compacts a database that has a table without a key.
    let create = Request::execute("CREATE TABLE t AS SELECT 0 AS n");
    fixture.node.execute(create).await.unwrap();
    let service = fixture.node.page_service(PageServiceOptions::default());
    let (service, is_done) = (service.unwrap(), Cell::new(false));
    let write = async |reserves: bool| {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        tokio::spawn(service.serve(theirs));
        let (mut client, mut commits) = (Client::connect(ours, hello(1)).await.unwrap(), 0);
        for key in (u128::from(reserves)..).step_by(2) {
            match reserves {
                true => client.begin_writing().await.unwrap(),
                false => drop(client.begin(Level::Local).await.unwrap()),
            }
            let change = client.image.execute("UPDATE t SET n = n + 1").unwrap();
            match client.commit(&change, key).await {
                Ok(_) => commits += 1,
                Err(ClientError::Failed(it)) if it.kind == FailureKind::Conflict => {}
                Err(error) => panic!("{error}"),
            }
            if is_done.get() {
                break;
            }
        }
        commits
    };
    let compact = async {
        for _ in 0..5 {
            fixture.node.vacuum().await.unwrap();
        }
        is_done.set(true);
    };
    let (first, second, ()) = tokio::join!(Box::pin(write(true)), Box::pin(write(false)), compact);
    assert!(first + second > 0);
    let expected = format!("SELECT n FROM t: [Integer({})]", first + second);
    assert_eq!(fixture.rows(false, &["SELECT n FROM t"]).await, [expected]);
}

/// A `vec0` table whose first chunk is deleted, and an index that uses REGEXP.
const EXTENDED: &str = "
    CREATE VIRTUAL TABLE v USING vec0(e float[2], label text, chunk_size=8);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 30)
    INSERT INTO v(rowid, e, label) SELECT i, json_array(i, 0), 'a long label ' || i FROM n;
    DELETE FROM v WHERE rowid <= 8;
    CREATE TABLE t (a CHECK (a REGEXP '^[a-z]')); CREATE INDEX i ON t (a) WHERE a REGEXP 'b';
    INSERT INTO t VALUES ('a'), ('b');";

#[tokio::test]
async fn backups_of_a_database_with_built_in_extensions_load_again() {
    let query = "SELECT label || (SELECT group_concat(a) FROM t INDEXED BY i WHERE a REGEXP 'b')
        FROM v WHERE e MATCH '[17.2, 0]' AND k = 1";
    for mode in [Mode::Statement, Mode::Page] {
        let fixture = Fixture::start(mode, &[]).await;
        let empty = fixture.file("CREATE TABLE e (a); DROP TABLE e");
        fixture.load(EXTENDED).await.unwrap();
        fixture
            .node
            .execute(Request::execute("VACUUM"))
            .await
            .unwrap();
        for (format, vacuum) in [
            (BackupFormat::Sqlite, false),
            (BackupFormat::Sqlite, true),
            (BackupFormat::Sql, false),
        ] {
            let backup = fixture.backup(format, vacuum).await;
            fixture.load(empty.clone()).await.unwrap();
            fixture.load(backup).await.unwrap();
            let reply = fixture
                .node
                .query(Request::query(query), QueryOptions::linearizable());
            let reply = reply.await.unwrap().reply;
            let text = format!("{:?}", reply.outcomes);
            assert!(text.contains("[[Text(\"a long label 17b\")]]"), "{text}");
            assert_eq!(fixture.node.admin().missing_parts().await, Ok(Vec::new()));
        }
    }
}

#[tokio::test]
async fn a_database_with_missing_parts_is_described_and_backed_up() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    let rewritten = |definition: &str, from: &str, to: &str| {
        fixture.file(&format!(
            "CREATE TABLE t (a); INSERT INTO t VALUES ('b'), ('a'); {definition};
             PRAGMA writable_schema = ON;
             UPDATE sqlite_schema SET sql = replace(sql, '{from}', '{to}')"
        ))
    };
    let index = "CREATE INDEX i ON t (lower(a)); CREATE VIEW v AS SELECT answer()";
    fixture
        .load(rewritten(index, "lower", "slug"))
        .await
        .unwrap();
    let expected = "index i needs the function slug, which isn't available";
    let missing = fixture.node.admin().missing_parts().await;
    assert_eq!(missing.unwrap(), [expected]);
    let all = ["SELECT * FROM t", "SELECT sql FROM sqlite_schema"];
    assert_eq!(
        fixture.rows(true, &all).await,
        fixture.rows(false, &all).await
    );
    let index = "CREATE INDEX i ON t (a COLLATE nocase)";
    fixture
        .load(rewritten(index, "nocase", "german"))
        .await
        .unwrap();
    let expected = "index i needs the collation german, which isn't available";
    let missing = fixture.node.admin().missing_parts().await;
    assert_eq!(missing.unwrap(), [expected]);
}

#[tokio::test]
async fn a_vector_table_from_a_later_version_is_loaded_with_a_warning() {
    for mode in [Mode::Statement, Mode::Page] {
        let fixture = Fixture::start(mode, &[]).await;
        let file = |more: &str| {
            fixture.file(&format!(
                "PRAGMA page_size = 1024;
                 CREATE TABLE v_chunks (a); INSERT INTO v_chunks VALUES (7);
                 CREATE TABLE t (a); INSERT INTO t VALUES ('a'); PRAGMA writable_schema = ON;
                 INSERT INTO sqlite_schema VALUES ('table', 'v', 'v', 0,
                     'CREATE VIRTUAL TABLE v USING vec0(e float[2], later_option=1)');
                 UPDATE sqlite_schema SET sql = 'CREATE TABLE t (a CHECK (a REGEXP ''a''))'
                 WHERE name = 't'; {more}"
            ))
        };
        fixture.load(file("")).await.unwrap();
        let all = ["SELECT * FROM t, v_chunks"];
        for (format, vacuum) in [
            (BackupFormat::Sqlite, false),
            (BackupFormat::Sqlite, true),
            (BackupFormat::Sql, false),
        ] {
            let backup = fixture.backup(format, vacuum).await;
            fixture.load(fixture.file("VACUUM")).await.unwrap();
            fixture.load(backup).await.unwrap();
            let found = fixture.rows(false, &all).await;
            assert_eq!(found, [format!("{}: [Text(\"a\"), Integer(7)]", all[0])]);
            assert_eq!(
                fixture.node.admin().missing_parts().await.unwrap(),
                [
                    "the module vec0 failed to open table v: vec0 constructor error: Unknown table \
                  option: later_option"
                ]
            );
        }
        let shared_page = "UPDATE sqlite_schema SET rootpage = 2 WHERE name = 't'";
        let error = fixture.load(file(shared_page)).await.unwrap_err();
        assert!(error.to_string().contains("is damaged"), "{error}");
    }
}

/// On a single thread, no part can be replicated between the poll and the look at the metric.
#[tokio::test]
async fn cancelled_load_reports_no_progress() {
    let fixture = Box::pin(Fixture::start(Mode::Page, &[])).await;
    let pages = || fixture.node.status().metrics["load_pages"];
    let mut load = Box::pin(fixture.load(fixture.file("CREATE TABLE t (x)")));
    let has_begun = std::future::poll_fn(|context| {
        assert!(load.as_mut().poll(context).is_pending());
        match pages() > 0.0 {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    });
    tokio::time::timeout(TIMEOUT, has_begun).await.unwrap();
    drop(load);
    assert_eq!(pages(), 0.0);
}
