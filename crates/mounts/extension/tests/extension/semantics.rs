//! Checks that SQLite's features work on a replicated database, and that none of them can damage
//! it. The end-to-end tests include this file, and run the same checks on a real cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use rusqlite::ffi::{
    SQLITE_BUSY, SQLITE_BUSY_SNAPSHOT, SQLITE_CANTOPEN, SQLITE_ERROR, SQLITE_IOERR,
    SQLITE_IOERR_WRITE, SQLITE_READONLY,
};
use tempfile::TempDir;

use super::application::{Application, Connection};

/// Inserts enough rows to make a small page cache spill.
const BULK_INSERT: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
                           LIMIT 300) INSERT INTO t SELECT printf('%.1000c', 'x') FROM n";

/// Makes the node reject the open transaction at its COMMIT.
const POISON: &str = "PRAGMA writable_schema = ON; \
                      UPDATE sqlite_schema SET sql = 'CREATE TABLE t (v) unparsable' \
                      WHERE name = 't'; PRAGMA writable_schema = OFF";

struct Context<'a> {
    application: &'a Application,
    marker: &'a Path,
    load: &'a dyn Fn(&Path),
    directory: TempDir,
    /// Two connections to the database, in which table `t` has the row `old`.
    a: Connection<'a>,
    b: Connection<'a>,
}

impl<'a> Context<'a> {
    /// Returns the path of an ordinary file, and a connection to it.
    fn ordinary(&self, name: &str) -> (PathBuf, Connection<'a>) {
        let path = self.directory.path().join(name);
        let connection = self.application.open(&path);
        (path, connection)
    }

    fn open_uri(&self, parameter: &str) -> Result<Connection<'a>, i32> {
        let uri = format!("file:{}?{parameter}", self.marker.display());
        self.application.try_open(uri)
    }

    /// Checks the rows of `t` on both connections.
    #[track_caller]
    fn expect(&self, rows: &str) {
        assert_eq!(self.b.run("SELECT v FROM t"), rows);
        assert_eq!(self.a.run("SELECT v FROM t"), rows);
    }
}

/// Runs all checks on the database at `marker`. `load` replaces that database with a file.
pub(crate) fn check_all(application: &Application, marker: &Path, load: &dyn Fn(&Path)) {
    let checks = [
        failed_commit_leaves_no_trace,
        commit_with_an_attached_file_reports_failure,
        replaced_database_invalidates_pages_and_schema,
        wal_and_exclusive_modes_are_accepted,
        inherited_exclusive_mode_overwrites_nothing,
        backup_api_works_in_both_directions,
        page_size_is_fixed,
        readers_and_the_writer_behave_as_in_wal_mode,
        rollbacks_work_in_every_journal_mode,
        vacuum_shrinks_the_database,
        open_options_and_copies_are_handled,
        ordinary_files_keep_their_locks,
    ];
    for check in checks {
        let mut context = Context {
            application,
            marker,
            load,
            directory: tempfile::tempdir().unwrap(),
            a: application.open(marker),
            b: application.open(marker),
        };
        context.a.run(
            "BEGIN; DROP TABLE IF EXISTS t; CREATE TABLE t (v); \
             INSERT INTO t VALUES ('old'); COMMIT",
        );
        context.expect("old");
        check(&mut context);
        let fresh = application.open(marker);
        assert_eq!(fresh.run("PRAGMA integrity_check"), "ok");
    }
}

fn failed_commit_leaves_no_trace(c: &mut Context<'_>) {
    c.a.run(&format!("BEGIN; INSERT INTO t VALUES ('lost'); {POISON}"));
    assert_eq!(c.a.try_run("COMMIT"), Err(SQLITE_IOERR_WRITE));
    assert!(c.a.status().contains("unparsable"), "{}", c.a.status());
    assert_eq!(c.a.try_run("COMMIT"), Err(SQLITE_ERROR));
    // This commit gives the database the change counter that the failed one had.
    c.b.run("INSERT INTO t VALUES ('b')");
    c.a.run("INSERT INTO t VALUES ('a')");
    c.expect("old;b;a");
}

fn commit_with_an_attached_file_reports_failure(c: &mut Context<'_>) {
    let (path, _) = c.ordinary("attached.db");
    c.a.run(&format!("ATTACH '{}' AS l", path.display()));
    c.a.run("CREATE TABLE l.u (v)");
    let both = "BEGIN; INSERT INTO u VALUES (1); INSERT INTO t VALUES ('a')";
    c.a.run(&format!("{both}; {POISON}"));
    assert_eq!(c.a.try_run("COMMIT"), Err(SQLITE_IOERR_WRITE));
    c.expect("old");
    c.a.run(&format!("{both}; COMMIT"));
    c.expect("old;a");
    assert_eq!(c.a.run("SELECT v FROM u"), "1");
}

fn replaced_database_invalidates_pages_and_schema(c: &mut Context<'_>) {
    // Both files have the same size, change counter and schema cookie.
    for (round, tables) in [["users", "logs"], ["logs", "users"]].iter().enumerate() {
        let (path, source) = c.ordinary(&format!("{round}.db"));
        for table in tables {
            source.run(&format!(
                "CREATE TABLE {table} AS SELECT '{table} {round}' v"
            ));
        }
        (c.load)(&path);
        assert_eq!(c.a.run("SELECT v FROM users"), format!("users {round}"));
        c.b.run("SELECT v FROM logs");
    }
    c.a.run("INSERT INTO users VALUES ('new'); CREATE TABLE t AS SELECT 'a' v");
    c.expect("a");
    let fresh = c.application.open(c.marker);
    assert_eq!(fresh.run("SELECT v FROM users"), "users 1;new");
    assert_eq!(fresh.run("SELECT v FROM logs"), "logs 1");
}

fn wal_and_exclusive_modes_are_accepted(c: &mut Context<'_>) {
    assert_eq!(c.a.run("PRAGMA locking_mode = EXCLUSIVE"), "normal");
    assert_eq!(c.a.run("PRAGMA journal_mode = WAL"), "wal");
    assert_eq!(c.b.run("PRAGMA journal_mode"), "wal");
    c.a.run("INSERT INTO t VALUES ('a')");
    c.b.run("INSERT INTO t VALUES ('b')");
    c.expect("old;a;b");
    let described = c.b.describe("PRAGMA journal_mode");
    assert_eq!(described.unwrap(), "journal_mode: wal");
    assert_eq!(c.a.run("PRAGMA mmap_size = 1000000"), "0");
    assert_eq!(c.a.run("PRAGMA wal_checkpoint(TRUNCATE)"), "0|-1|-1");
    assert_eq!(c.a.run("PRAGMA journal_mode = DELETE"), "delete");
}

fn inherited_exclusive_mode_overwrites_nothing(c: &mut Context<'_>) {
    let (_, other) = c.ordinary("main.db");
    other.run("PRAGMA locking_mode = EXCLUSIVE");
    other.run(&format!("ATTACH '{}' AS r", c.marker.display()));
    other.run("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)");
    c.b.run("INSERT INTO t VALUES ('b')");
    other.run("INSERT INTO t VALUES (3)");
    // The library can't notice this pragma before the next write.
    other.run("BEGIN; SELECT * FROM t; PRAGMA locking_mode = EXCLUSIVE; COMMIT");
    c.b.run("INSERT INTO t VALUES ('c')");
    other.run("INSERT INTO t VALUES (4)");
    c.expect("old;1;2;b;3;c;4");
}

fn backup_api_works_in_both_directions(c: &mut Context<'_>) {
    c.a.run(BULK_INSERT);
    let (_, mut copy) = c.ordinary("copy.db");
    c.a.back_up_to(&mut copy).unwrap();
    assert_eq!(copy.run("SELECT count(*) FROM t"), "301");
    copy.run("PRAGMA journal_mode = WAL; DELETE FROM t; INSERT INTO t VALUES ('restored'); VACUUM");
    copy.back_up_to(&mut c.a).unwrap();
    c.a.run("INSERT INTO t VALUES ('a')");
    c.expect("restored;a");
}

fn page_size_is_fixed(c: &mut Context<'_>) {
    c.a.run("PRAGMA page_size = 8192; VACUUM");
    assert_eq!(c.b.run("PRAGMA page_size"), "4096");
    for size in [1024, 8192] {
        let (_, source) = c.ordinary(&format!("{size}.db"));
        source.run(&format!("PRAGMA page_size = {size}; CREATE TABLE u (v)"));
        let code = source.back_up_to(&mut c.a).unwrap_err();
        assert_eq!(code & 0xff, SQLITE_IOERR);
        assert!(c.a.status().contains("page size"), "{}", c.a.status());
        c.expect("old");
    }
}

fn readers_and_the_writer_behave_as_in_wal_mode(c: &mut Context<'_>) {
    c.a.run("BEGIN; SELECT v FROM t");
    c.b.run("INSERT INTO t VALUES ('b')");
    assert_eq!(c.a.run("SELECT v FROM t"), "old");
    let outdated = c.a.try_run("INSERT INTO t VALUES ('a')");
    assert_eq!(outdated, Err(SQLITE_BUSY_SNAPSHOT));
    c.a.run("ROLLBACK; BEGIN EXCLUSIVE; DELETE FROM t");
    assert_eq!(c.b.run("SELECT v FROM t"), "old;b");
    for timeout in [20, 0] {
        c.b.run(&format!("PRAGMA busy_timeout = {timeout}"));
        assert_eq!(c.b.try_run("BEGIN IMMEDIATE"), Err(SQLITE_BUSY));
    }
    c.a.run("ROLLBACK");
    c.b.run("BEGIN IMMEDIATE; COMMIT; PRAGMA busy_timeout = 5000");

    let version = c.a.run("PRAGMA data_version");
    c.a.run("INSERT INTO t VALUES ('a')");
    assert_eq!(c.a.run("PRAGMA data_version"), version);
    c.b.run("DELETE FROM t");
    assert_ne!(c.a.run("PRAGMA data_version"), version);
}

fn rollbacks_work_in_every_journal_mode(c: &mut Context<'_>) {
    c.a.run("PRAGMA cache_size = 10; PRAGMA synchronous = OFF");
    for mode in ["off", "memory", "persist", "truncate", "delete"] {
        assert_eq!(c.a.run(&format!("PRAGMA journal_mode = {mode}")), mode);
        c.a.run(&format!("BEGIN; DELETE FROM t; {BULK_INSERT}; ROLLBACK"));
        c.expect("old");
        if mode != "off" {
            c.a.run("BEGIN; INSERT INTO t VALUES ('a'); SAVEPOINT s");
            c.a.run(&format!("{BULK_INSERT}; ROLLBACK TO s; COMMIT"));
            c.expect("old;a");
            c.b.run("DELETE FROM t WHERE v = 'a'");
        }
    }
}

fn vacuum_shrinks_the_database(c: &mut Context<'_>) {
    let pages = |c: &Context<'_>| c.b.run("PRAGMA page_count").parse::<u32>().unwrap();
    // Pages that are added and freed in one transaction are never written.
    let churn = format!("BEGIN; {BULK_INSERT}; DELETE FROM t WHERE v != 'old'; COMMIT");
    c.a.run("PRAGMA secure_delete = OFF; VACUUM");
    let small = pages(c);
    c.a.run(&churn);
    assert!(pages(c) > small + 50);
    c.a.run("PRAGMA auto_vacuum = FULL; VACUUM");
    assert_eq!(pages(c), small + 1);
    c.a.run(&format!("{BULK_INSERT}; {churn}"));
    assert_eq!(pages(c), small + 1);
    let path = c.directory.path().join("vacuumed.db");
    c.a.run(&format!("VACUUM INTO '{}'", path.display()));
    assert_eq!(c.application.open(path).run("SELECT v FROM t"), "old");
    c.a.run("PRAGMA auto_vacuum = NONE; VACUUM");
    c.expect("old");
}

fn open_options_and_copies_are_handled(c: &mut Context<'_>) {
    let (read_only, immutable) = (c.open_uri("mode=ro"), c.open_uri("immutable=1"));
    let (read_only, immutable) = (read_only.unwrap(), immutable.unwrap());
    c.a.run("INSERT INTO t VALUES ('a')");
    assert_eq!(immutable.run("SELECT v FROM t"), "old");
    assert_eq!(read_only.run("SELECT v FROM t"), "old;a");
    assert_eq!(read_only.try_run("DELETE FROM t"), Err(SQLITE_READONLY));
    assert_eq!(c.open_uri("nolock=1").err(), Some(SQLITE_CANTOPEN));

    let path = |name| c.directory.path().join(name);
    std::fs::copy(c.marker, path("copy")).unwrap();
    let copy = c.application.try_open(path("copy"));
    assert_eq!(copy.err(), Some(SQLITE_CANTOPEN));
    let text = std::fs::read_to_string(c.marker).unwrap();
    let (own_path, _) = text.split_once("\nsocket").unwrap();
    let moved = format!("sqlrep marker 1\npath = {}", path("moved").display());
    std::fs::write(path("moved"), text.replace(own_path, &moved)).unwrap();
    assert_eq!(
        c.application.try_open(path("moved")).err(),
        Some(SQLITE_CANTOPEN)
    );
    std::os::unix::fs::symlink(c.marker, path("link")).unwrap();
    c.application.open(path("link")).run("DELETE FROM t");
    c.expect("");
    let plain = run_without_extension(c.marker, "CREATE TABLE u (v)");
    assert_eq!(plain, "file is not a database");
}

fn ordinary_files_keep_their_locks(c: &mut Context<'_>) {
    for mode in ["delete", "wal"] {
        let (path, holder) = c.ordinary(&format!("{mode}.db"));
        assert_eq!(holder.run(&format!("PRAGMA journal_mode = {mode}")), mode);
        holder.run("CREATE TABLE u (v); BEGIN IMMEDIATE; INSERT INTO u VALUES (1)");
        let suffix = if mode == "wal" { "wal" } else { "journal" };
        assert!(path.with_extension(format!("db-{suffix}")).exists());
        // Closing any descriptor of a file would drop all of the process's locks on it.
        drop(c.application.open(&path));
        let write = "INSERT INTO u VALUES (2)";
        assert_eq!(run_without_extension(&path, write), "database is locked");
        holder.run("COMMIT");
        assert_eq!(run_without_extension(&path, write), "");
        assert_eq!(holder.run("SELECT v FROM u"), "1;2");
    }
}

/// Runs a statement in a process without the extension, and returns its error message.
fn run_without_extension(path: &Path, sql: &str) -> String {
    let program = "import sqlite3, sys\n\
                   connection = sqlite3.connect(sys.argv[1], timeout=0, isolation_level=None)\n\
                   try: connection.execute(sys.argv[2])\n\
                   except sqlite3.Error as error: print(error, end='')";
    let mut python = Command::new("python3");
    let output = python.args(["-c", program]).arg(path).arg(sql).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}
