//! Loading and downloading whole databases, in the formats that users have.

use crate::harness::client::{Client, Response};
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, run, sqlrep};
use crate::harness::load::Load;
use crate::harness::mode::test_in_both_modes;
use crate::harness::trap::{Hold, MARK};
use crate::harness::waiting::until;
use rusqlite::Connection;
use serde_json::json;
use sqlrep_launcher::Process;
use std::fs::File;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::path::Path;
use std::process::Command;

/// A database with the features that real applications use.
const SCHEMA: &str = "
    PRAGMA page_size=1024; PRAGMA auto_vacuum=INCREMENTAL; PRAGMA journal_mode=WAL;
    PRAGMA user_version=7;
    CREATE TABLE notes (id INTEGER PRIMARY KEY AUTOINCREMENT, text TEXT, size REAL, raw BLOB);
    CREATE TABLE words (word TEXT PRIMARY KEY, n INTEGER) WITHOUT ROWID;
    CREATE VIRTUAL TABLE search USING fts5(text);
    CREATE VIRTUAL TABLE places USING rtree(id, x0, x1);
    CREATE INDEX by_size ON notes (size);
    CREATE VIEW long AS SELECT id FROM notes WHERE length(text) > 10;
    CREATE TRIGGER found AFTER INSERT ON notes BEGIN INSERT INTO search VALUES (new.text); END;
    INSERT INTO notes (text, size, raw) VALUES ('it''s; a note', 0.1, x'00ff'), ('zweite Zeile' || char(10) || 'ü', 1e300, NULL);
    INSERT INTO words VALUES ('a', 1), ('b', -9223372036854775808);
    INSERT INTO places VALUES (1, 0.0, 2.5);
";

fn dump_sql(sqlite: &Connection) -> String {
    let mut text = Vec::new();
    sqlrep_script::dump(sqlite, &[], &mut text).unwrap();
    String::from_utf8(text).unwrap()
}

/// Creates a database file with plain SQLite, and returns its bytes and its SQL dump.
fn create_database(temp_dir: &Path) -> (Vec<u8>, String) {
    let path = temp_dir.join("app.db");
    let sqlite = Connection::open(&path).unwrap();
    sqlite.execute_batch(SCHEMA).unwrap();
    let text = dump_sql(&sqlite);
    sqlite.close().unwrap();
    (std::fs::read(&path).unwrap(), text)
}

/// Opens a downloaded file with plain SQLite and checks its integrity.
fn open_copy(temp_dir: &Path, file: &[u8]) -> Connection {
    let path = temp_dir.join("copy.db");
    std::fs::write(&path, file).unwrap();
    let sqlite = Connection::open(&path).unwrap();
    let sound: String = sqlite
        .query_row("PRAGMA integrity_check", [], |row| row.get(0))
        .unwrap();
    assert_eq!(sound, "ok");
    sqlite
}

fn load_file(node: &Client, file: &[u8]) {
    let response = node.upload("/db/load", file).unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(
        response.json()["results"][0]["error"],
        json!(null),
        "{response:?}"
    );
}

fn database_file_is_loaded_and_downloaded_through_any_node() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (file, text) = create_database(temp_dir.path());
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE gone (x)");
    let other = (cluster.leader() + 1) % 3;
    load_file(&cluster.nodes[other], &file);
    for node in &cluster.nodes {
        let copy = node.download("/db/backup").unwrap();
        assert_eq!(dump_sql(&open_copy(temp_dir.path(), &copy)), text);
        let copy = node.download("/db/backup?vacuum&noleader").unwrap();
        assert_eq!(dump_sql(&open_copy(temp_dir.path(), &copy)), text);
        let dump = node.download("/db/backup?fmt=sql").unwrap();
        assert_eq!(String::from_utf8(dump).unwrap(), text);
    }
    cluster.assert_same_checksums();
    // The loaded database is writable and survives a restart.
    cluster.nodes[0].execute_ok("INSERT INTO notes (text) VALUES ('a third one')");
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_all();
    let found = cluster.query_all("SELECT text FROM search('third')");
    assert_eq!(found, json!([["a third one"]]));
    cluster.assert_same_checksums();
}

fn dump_is_loaded_in_common_encodings() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (_, text) = create_database(temp_dir.path());
    let mut cluster = Cluster::start(3);
    let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let forms = [
        text.clone().into_bytes(),
        [b"\xef\xbb\xbf", text.replace('\n', "\r\n").as_bytes()].concat(),
        [b"\xff\xfe", &wide[..]].concat(),
    ];
    for (at, form) in forms.iter().enumerate() {
        let empty = Connection::open(temp_dir.path().join(format!("empty-{at}"))).unwrap();
        empty.execute_batch("VACUUM").unwrap();
        let path = empty.path().unwrap().to_owned();
        drop(empty);
        load_file(&cluster.nodes[at], &std::fs::read(path).unwrap());
        load_file(&cluster.nodes[at], form);
        let dump = cluster.nodes[at].download("/db/backup?fmt=sql").unwrap();
        let dump = String::from_utf8(dump).unwrap();
        assert_eq!(dump.replace("\r\n", "\n"), text);
    }
    until("the six replaced databases are deleted", || {
        let mut kept = cluster.nodes.iter().map(|node| node.generations().len());
        kept.all(|count| count == 1).then_some(())
    });
    // An error is reported with its line number, and the database is unchanged.
    let wrong =
        "CREATE TABLE new (x);\nINSERT INTO new VALUES (1);\nINSERT INTO nowhere VALUES (1);\n";
    let response = cluster.nodes[0]
        .upload("/db/load", wrong.as_bytes())
        .unwrap();
    assert_eq!(response.status, 200);
    assert_eq!(response.header("x-sqlrep-outcome"), "failed");
    let error = response.json()["results"][0]["error"].clone();
    assert!(error.as_str().unwrap().starts_with("line 3: "), "{error}");
    let damaged = [&b"SQLite format 3\0"[..], &[7; 5000]].concat();
    let response = cluster.nodes[0].upload("/db/load", &damaged).unwrap();
    assert_eq!(response.status, 400, "{response:?}");
    let tables = cluster.query_all("SELECT count(*) FROM sqlite_schema WHERE name = 'new'");
    assert_eq!(tables, json!([[0]]));
    assert!(cluster.leader() < 3);
}

#[test]
fn backup_rejects_a_path_whose_journal_sqlite_would_apply() {
    let temp_dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1);
    let address = format!("--addr=http://{}", cluster.nodes[0].http);
    for (mode, suffix) in [("WAL", "-wal"), ("PERSIST", "-journal")] {
        let path = temp_dir.path().join(mode).display().to_string();
        let old = Connection::open(&path).unwrap();
        let begin = "PRAGMA synchronous=OFF; CREATE TABLE t (x); BEGIN; DROP TABLE t";
        old.execute_batch(&format!("PRAGMA journal_mode={mode}; {begin}"))
            .unwrap();
        let rejected = sqlrep(&["backup", &path, &address], "");
        assert_eq!(rejected.code, Some(1), "{rejected:?}");
        assert!(rejected.err.contains(&format!("{path}{suffix}")));
        // In PERSIST mode, the journal remains, with a zeroed header.
        old.close().unwrap();
        assert_eq!(sqlrep(&["backup", &path, &address], "").code, Some(0));
    }
}

#[test]
fn backup_keeps_the_first_database_that_it_replaces() {
    let (directory, cluster) = (tempfile::tempdir().unwrap(), Cluster::start(1));
    let (original, _) = create_database(directory.path());
    let path = directory.path().join("own.db").display().to_string();
    let kept = format!("{path}.before-export");
    let back_up = || sqlrep(&["backup", &path, "--addr", &cluster.nodes[0].http], "");
    assert_eq!(back_up().err, "");
    for (contents, notice) in [
        (&original[..], "is kept as"),
        (&original[..1024], "isn't kept"),
    ] {
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, contents).unwrap();
        let run = back_up();
        assert!(
            run.code == Some(0) && run.out.is_empty() && run.err.contains(notice),
            "{run:?}"
        );
        assert!(std::fs::read(&kept).unwrap() == original);
    }
}

#[test]
fn backup_writes_to_the_target_of_a_link() {
    let (directory, cluster) = (tempfile::tempdir().unwrap(), Cluster::start(1));
    let path = |name: &str| directory.path().join(name);
    let back_up = |name| {
        let address = format!("--addr={}", cluster.nodes[0].http);
        sqlrep(&["backup", path(name).to_str().unwrap(), &address], "")
    };
    std::fs::create_dir(path("volume")).unwrap();
    symlink("app.db", path("volume/current.db")).unwrap();
    symlink("volume/current.db", path("link.db")).unwrap();
    let (original, _) = create_database(&path("volume"));
    std::fs::write(path("volume/app.db"), &original).unwrap();

    std::fs::write(path("volume/app.db-wal"), "log").unwrap();
    let rejected = back_up("link.db");
    assert!(rejected.err.contains("app.db-wal"), "{rejected:?}");
    std::fs::remove_file(path("volume/app.db-wal")).unwrap();

    assert_eq!(back_up("link.db").code, Some(0));
    assert!(path("link.db").is_symlink() && path("volume/current.db").is_symlink());
    assert!(std::fs::read(path("volume/app.db")).unwrap() != original);
    assert!(std::fs::read(path("volume/app.db.before-export")).unwrap() == original);

    // The link's name selects the format, and its target needn't exist.
    symlink("volume/new", path("link.sql")).unwrap();
    assert_eq!(back_up("link.sql").code, Some(0));
    let dump = std::fs::read_to_string(path("volume/new")).unwrap();
    assert!(dump.contains("COMMIT;"), "{dump}");

    symlink("loop", path("loop")).unwrap();
    assert_eq!(back_up("loop").code, Some(1));
}

#[test]
fn backup_writes_into_a_named_pipe() {
    let (directory, cluster) = (tempfile::tempdir().unwrap(), Cluster::start(1));
    let pipe = directory.path().join("pipe.sql");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let received = directory.path().join("received");
    let mut cat = Command::new("cat");
    cat.arg(&pipe).stdout(File::create(&received).unwrap());
    let mut reader = Process::spawn(&mut cat).unwrap();
    let address = format!("--addr={}", cluster.nodes[0].http);
    let exported = sqlrep(&["backup", pipe.to_str().unwrap(), &address], "");
    assert_eq!(exported.code, Some(0), "{exported:?}");
    assert!(pipe.metadata().unwrap().file_type().is_fifo());
    assert!(reader.wait().unwrap().success());
    let dump = std::fs::read_to_string(received).unwrap();
    assert!(dump.contains("COMMIT;"), "{dump}");
}

#[test]
fn commands_load_back_up_and_import_common_formats() {
    let temp_dir = tempfile::tempdir().unwrap();
    let at = |name: &str| temp_dir.path().join(name).to_str().unwrap().to_owned();
    let (_, text) = create_database(temp_dir.path());
    // The database is open in an application, and its last row is only in the WAL.
    let open = Connection::open(at("app.db")).unwrap();
    open.execute_batch("PRAGMA journal_mode=WAL; INSERT INTO words VALUES ('c', 3);")
        .unwrap();
    let mut cluster = Cluster::start(3);
    let address = format!("--addr=http://{}", cluster.nodes[1].http);
    let done = |arguments: &[&str]| {
        let run = sqlrep(&[arguments, &[&address]].concat(), "");
        assert_eq!(run.code, Some(0), "{arguments:?}: {run:?}");
        run.out
    };
    done(&["load", &at("app.db")]);
    done(&["backup", &at("out.db")]);
    let copy = open_copy(temp_dir.path(), &std::fs::read(at("out.db")).unwrap());
    let words = copy.query_row("SELECT count(*) FROM words", [], |row| row.get(0));
    assert_eq!(words, Ok(3));
    done(&["shell", "-c", "DELETE FROM words WHERE word = 'c'"]);
    done(&["backup", &at("out.sql.gz")]);
    let piped = program().args(["backup", "-", &address]).output().unwrap();
    assert_eq!(dump_sql(&open_copy(temp_dir.path(), &piped.stdout)), text);
    assert_eq!(done(&["shell", "-c", ".dump"]), text);
    assert_eq!(done(&["shell", "-c", ".dump words"]).lines().count(), 6);
    let csv = "name;price\r\nTee;1,50\r\n\"a; b\";2\r\n;;\r\n";
    std::fs::write(at("prices.csv"), csv.replace(";;", ";")).unwrap();
    done(&[
        "shell",
        "-c",
        &format!(".import {} prices", at("prices.csv")),
    ]);
    let rows = cluster.query_all("SELECT name, price FROM prices");
    assert_eq!(rows, json!([["Tee", "1,50"], ["a; b", "2"]]));
    let wrong = at("wrong.sql");
    std::fs::write(&wrong, "CREATE TABLE t (x);\nINSERT INTO u VALUES (1);\n").unwrap();
    let run = sqlrep(&["load", &wrong, &address], "");
    assert_eq!(run.code, Some(1));
    assert!(run.err.contains("line 2: "), "{run:?}");

    // A new cluster is initialized from the compressed dump, whichever node becomes the leader.
    let out = at("out.sql.gz");
    let mut other = Cluster::with_flags(3, &["--init-from", &out]);
    other.start_all();
    let dump = other.nodes[2].download("/db/backup?fmt=sql").unwrap();
    assert_eq!(String::from_utf8(dump).unwrap(), text);
    other.nodes[0].execute_ok("DELETE FROM words");
    for node in &mut other.nodes {
        assert!(node.stop().success());
    }
    other.start_all();
    assert_eq!(other.query_all("SELECT count(*) FROM words"), json!([[0]]));
    assert!(cluster.leader() < 3);
}

/// Uploads `file` through the node `receiver`, and kills the node `victim` while it writes the part
/// with [`MARK`] to its log. Restarts that node, and returns the response to the upload.
fn kill_during_load(
    cluster: &mut Cluster,
    file: &[u8],
    [receiver, victim, bystander]: [usize; 3],
) -> Result<Response, String> {
    let hold = Hold::start(cluster, victim, bystander);
    let (through, file) = (cluster.nodes[receiver].client.clone(), file.to_owned());
    let upload = hold.kill(cluster, victim, move || through.upload("/db/load", &file));
    cluster.start_all();
    upload.join().unwrap()
}

/// Whichever node is killed during a load, the cluster has either the old or the new database.
/// `SQLREP_TEST_MB` sets the size of the file.
fn large_load_survives_concurrent_writes_and_failover() {
    let megabytes: u64 = std::env::var("SQLREP_TEST_MB").map_or(50, |size| size.parse().unwrap());
    let count = megabytes * 250;
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("large.db");
    let sqlite = Connection::open(&path).unwrap();
    sqlite
        .execute_batch(&format!(
            "CREATE TABLE ledger (id INTEGER); CREATE TABLE t (id INTEGER PRIMARY KEY, note, x);
            WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})
            INSERT INTO t SELECT i, iif(i = {count} / 4, '{MARK}', NULL), randomblob(4000) FROM n;"
        ))
        .unwrap();
    drop(sqlite);
    let file = std::fs::read(&path).unwrap();
    let mut cluster = Hold::cluster();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    let leader = cluster.leader();
    let roles = [(leader + 1) % 3, leader, (leader + 2) % 3];
    let response = kill_during_load(&mut cluster, &file, roles).unwrap();
    assert_eq!(
        (response.status, response.header("x-sqlrep-outcome")),
        (200, "committed"),
        "{response:?}"
    );
    load.finish();
    // If the node that receives the file is killed, the load has no effect and the next load works.
    cluster.nodes[0].execute_ok("INSERT INTO ledger VALUES (-1)");
    let leader = cluster.leader();
    let roles = [(leader + 1) % 3, (leader + 1) % 3, (leader + 2) % 3];
    kill_during_load(&mut cluster, &file, roles).unwrap_err();
    cluster.nodes[0].execute_ok("INSERT INTO ledger VALUES (-2)");
    let kept = cluster.query_all("SELECT id FROM ledger WHERE id < 0");
    assert_eq!(kept, json!([[-1], [-2]]));
    load_file(&cluster.nodes[leader], &file);
    assert_eq!(cluster.query_all("SELECT id FROM ledger"), json!(null));
    let rows = cluster.query_all("SELECT count(*), sum(length(x)) FROM t");
    assert_eq!(rows, json!([[count, count * 4000]]));
    // A new node that joins with an empty directory can serve a backup of the loaded database.
    let mut new_node = cluster.new_node(4);
    new_node.spawn(&cluster.join_flags());
    cluster.nodes.push(new_node);
    cluster.wait_until_ready();
    let copy = open_copy(
        temp_dir.path(),
        &cluster.nodes[3].download("/db/backup").unwrap(),
    );
    let copied = copy.query_row("SELECT count(*) FROM t", [], |row| row.get(0));
    assert_eq!(copied, Ok(count.cast_signed()));
    cluster.assert_same_checksums();
}

fn backup_of_one_mode_loads_into_the_other() {
    let temp_dir = tempfile::tempdir().unwrap();
    let wide = temp_dir.path().join("wide.db");
    let sqlite = Connection::open(&wide).unwrap();
    sqlite
        .execute_batch(
            "PRAGMA encoding='UTF-16le'; CREATE TABLE t (x COLLATE NOCASE); CREATE INDEX i ON t (x);
            INSERT INTO t VALUES ('grüße'), (x'00'), (1.5);",
        )
        .unwrap();
    let text = dump_sql(&sqlite).replace("PRAGMA encoding='UTF-16le';\n", "");
    drop(sqlite);
    let compressed = temp_dir.path().join("packed.db.gz");
    let mut file = std::fs::read(&wide).unwrap();
    for mode in ["--mode=statement", "--mode=page", "--mode=statement"] {
        let mut cluster = Cluster::with_flags(1, &[mode]);
        cluster.start_all();
        load_file(&cluster.nodes[0], &file);
        let dump = cluster.nodes[0].download("/db/backup?fmt=sql").unwrap();
        assert_eq!(String::from_utf8(dump).unwrap(), text, "{mode}");
        let address = format!("--addr=http://{}", cluster.nodes[0].http);
        let run = sqlrep(&["backup", compressed.to_str().unwrap(), &address], "");
        assert_eq!(run.code, Some(0), "{run:?}");
        file = std::fs::read(&compressed).unwrap();
        assert_eq!(&file[..2], b"\x1f\x8b");
    }
}

/// A trigger writes both tables together, so a consistent backup has as many rows in each. A
/// truncated download must be an error.
#[test]
fn backup_is_consistent_and_truncation_is_an_error() {
    let temp_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    cluster.nodes[0].execute_ok("CREATE TABLE twin (id INTEGER)");
    cluster.nodes[0].execute_ok(
        "CREATE TRIGGER both AFTER INSERT ON ledger BEGIN INSERT INTO twin VALUES (new.id); END",
    );
    let load = Load::start(&cluster);
    for round in 0..4 {
        until("more writes are acknowledged", || {
            (load.acknowledged() > 100 * round).then_some(())
        });
        for node in &cluster.nodes {
            let written = load.acknowledged();
            let copy = open_copy(temp_dir.path(), &node.download("/db/backup").unwrap());
            let count = |table: &str| {
                let sql = format!("SELECT count(*) FROM {table}");
                copy.query_row(&sql, [], |row| row.get::<_, i64>(0))
                    .unwrap()
            };
            assert_eq!(count("ledger"), count("twin"));
            assert!(
                count("ledger").cast_unsigned() >= written,
                "the backup lacks acknowledged writes"
            );
        }
    }
    load.finish();
    cluster.nodes[0].execute_ok("CREATE TABLE large AS SELECT randomblob(16000000) AS x");
    cluster.nodes[0].execute_ok("INSERT INTO large SELECT randomblob(16000000)");
    for path in ["/db/backup", "/db/backup?compress", "/db/backup?fmt=sql"] {
        let node = cluster.nodes[1].client.clone();
        let received = node.download_around(path, || cluster.nodes[1].kill());
        assert!(received.unwrap_err() > 0, "{path}");
        cluster.start_all();
    }
    // A follower completes its backup when the leader is killed, and keeps serving when the client
    // disconnects.
    let leader = cluster.leader();
    let follower = cluster.nodes[(leader + 1) % 3].client.clone();
    let whole = follower.download_around("/db/backup", || cluster.nodes[leader].kill());
    let copy = open_copy(temp_dir.path(), &whole.unwrap());
    let rows = copy.query_row("SELECT count(*) FROM large", [], |row| row.get(0));
    assert_eq!(rows, Ok(2));
    follower.abandon_download("/db/backup");
    follower.execute_ok("DELETE FROM large");
}

/// Scripts written for a single rqlite node work unchanged. They use curl to wait for the node,
/// back it up and restore it.
#[test]
fn rqlite_backup_scripts_work() {
    let curl = Command::new("curl").arg("-V").output();
    curl.expect("this test needs curl");
    let temp_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (1)");
    let script = |text: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-euc", text]).current_dir(temp_dir.path());
        shell.env("URL", format!("http://{}", cluster.nodes[0].http));
        shell.env("no_proxy", "*");
        let run = run(shell, "");
        assert_eq!(run.code, Some(0), "{run:?}");
        run.out
    };
    let backup = script(BACKUP);
    assert!(backup.ends_with("backed up\n"), "{backup}");
    cluster.nodes[0].execute_ok("DROP TABLE t");
    script(RESTORE);
    let rows = cluster.nodes[0].rows("SELECT x FROM t", "strong");
    assert_eq!(rows, Ok(json!([[1]])));
}

const BACKUP: &str = r#"
until curl -fsS -u admin:secret "$URL/readyz" > /dev/null; do sleep 1; done
curl -fsS -u admin:secret "$URL/db/backup" -o backup.sqlite3
head -c 15 backup.sqlite3 | grep -q "SQLite format 3"
echo backed up
"#;

const RESTORE: &str = r#"
until curl -fsS -u admin:secret "$URL/readyz" > /dev/null; do sleep 1; done
answer=$(curl -fsS -u admin:secret -XPOST "$URL/db/load" -H "Content-type: application/octet-stream" --data-binary @backup.sqlite3)
case "$answer" in *error*) echo "$answer" >&2; exit 1;; esac
curl -fsS -u admin:secret -XPOST "$URL/boot" -H "Transfer-Encoding: chunked" --upload-file backup.sqlite3
"#;

test_in_both_modes!(
    database_file_is_loaded_and_downloaded_through_any_node,
    dump_is_loaded_in_common_encodings,
    #[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
    large_load_survives_concurrent_writes_and_failover,
    backup_of_one_mode_loads_into_the_other,
);
