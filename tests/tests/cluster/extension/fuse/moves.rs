//! Moves a database into a cluster with `sqlrep mount`, and out again.

use super::{Mounted, code, mount_command, named, number, open, path_on, run_under_mount};
use crate::harness::command::{is_root, run, sqlrep, without};
use rusqlite::{Connection, OpenFlags, ffi};
use serde_json::json;
use std::fs::{self, File};
use std::path::Path;

fn create(path: &Path) {
    let sql = "CREATE TABLE t AS SELECT 7 AS x";
    open(path).unwrap().execute_batch(sql).unwrap();
}

/// In this journal mode, SQLite doesn't notice that its file has been renamed.
#[test]
#[ignore = "needs FUSE"]
fn a_database_does_not_move_in_while_an_idle_program_can_write_to_it() {
    let cluster = Mounted::start(&[]);
    let application = open(&path_on(&cluster, 0)).unwrap();
    // The file is still empty at first.
    for sql in ["PRAGMA journal_mode = MEMORY", "CREATE TABLE t (x)"] {
        application.execute_batch(sql).unwrap();
        let in_use = run_under_mount(&cluster, 0, "true");
        assert!(in_use.err.contains("stop the programs"), "{in_use:?}");
    }
}

/// Only root can give the file to another user, which hides its writers from the daemon.
#[test]
#[ignore = "needs FUSE"]
fn a_database_does_not_move_in_if_its_writers_are_hidden() {
    let cluster = Mounted::start(&[]);
    let path = path_on(&cluster, 0);
    let application = open(&path).unwrap();
    if is_root() {
        std::os::unix::fs::chown(&path, Some(65534), None).unwrap();
    }
    for sql in ["PRAGMA journal_mode = MEMORY", "CREATE TABLE t (x)"] {
        application.execute_batch(sql).unwrap();
        let mut command = mount_command(&cluster.marker(0), &path);
        command.args(["--", "true"]);
        let hidden = run(without("-lease", command), "");
        assert!(hidden.err.contains("stop the programs"), "{hidden:?}");
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_remaining_connection_fails_and_an_interrupted_move_keeps_its_file() {
    let [cluster, other] = [(); 2].map(|()| Mounted::start(&[]));
    for (node, setup) in [(0, ""), (1, "CREATE TABLE t AS SELECT 7 AS x")] {
        let path = path_on(&cluster, node);
        open(&path).unwrap().execute_batch(setup).unwrap();
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
        let reader = Connection::open_with_flags_and_vfs(&path, flags, "unix").unwrap();
        let read = || number(&reader, "SELECT count(*) FROM sqlite_schema");
        read().unwrap();
        let mut original = File::open(&path).unwrap();
        assert_eq!(run_under_mount(&cluster, node, "true").code, Some(0));
        assert_eq!(code(read()), ffi::SQLITE_NOTADB);

        // This is the state just before the link takes the file's place.
        fs::remove_file(&path).unwrap();
        std::io::copy(&mut original, &mut File::create_new(&path).unwrap()).unwrap();
        let mut wrong = mount_command(&other.marker(0), &path);
        wrong.args(["--", "true"]);
        let wrong = run(wrong, "");
        assert!(wrong.err.contains("belongs to cluster"), "{wrong:?}");
        // The file may be the only one with the latest commit.
        assert!(!wrong.err.contains("delete the link"), "{wrong:?}");
        if !setup.is_empty() {
            let rejected = run_under_mount(&cluster, node, "true");
            assert!(rejected.err.contains("already has data"), "{rejected:?}");
            let copy = fs::read(path.with_added_extension("before-sqlrep")).unwrap();
            assert!(fs::read(&path).unwrap() == copy);
            fs::remove_file(&path).unwrap();
        }
        let again = run_under_mount(&cluster, node, r#"test -L "$1""#);
        assert_eq!(again.code, Some(0), "{again:?}");
    }
    assert_eq!(cluster.query_all("SELECT x FROM t"), json!([[7]]));
}

/// Without `--database`, the advice would replace the default database.
#[test]
#[ignore = "needs FUSE"]
fn the_advice_after_a_rejected_move_names_the_database() {
    let cluster = named::start();
    let [marker, first, second] = ["cache", "a", "b"].map(|it| named::marker(&cluster, 0, it));
    let [moved, rejected] = [first, second].map(|path| {
        create(&path);
        let mut command = mount_command(&marker, &path);
        command.args(["--", "true"]);
        run(command, "")
    });
    assert_eq!(moved.code, Some(0), "{moved:?}");
    let advice = "`sqlrep load --database` to replace the database \"cache\"";
    assert!(rejected.err.contains(advice), "{rejected:?}");
}

/// A program that connects for each request would create a new database.
#[test]
#[ignore = "needs FUSE"]
fn the_path_is_never_missing_during_a_move() {
    let cluster = Mounted::start(&[]);
    let path = path_on(&cluster, 0);
    create(&path);
    std::thread::scope(|scope| {
        let daemon = scope.spawn(|| run_under_mount(&cluster, 0, "true"));
        while !daemon.is_finished() {
            path.symlink_metadata().unwrap();
        }
        assert_eq!(daemon.join().unwrap().code, Some(0));
    });
}

#[test]
#[ignore = "needs FUSE"]
fn a_file_whose_first_transaction_was_interrupted_is_empty() {
    let cluster = Mounted::start(&[]);
    let [path, running] = [0, 1].map(|node| path_on(&cluster, node));
    let application = open(&running).unwrap();
    let spill = "PRAGMA cache_size = 1; BEGIN; CREATE TABLE t AS SELECT zeroblob(1000000)";
    application.execute_batch(spill).unwrap();
    for suffix in ["app", "app-journal"] {
        fs::copy(running.with_extension(suffix), path.with_extension(suffix)).unwrap();
    }
    let moved = run_under_mount(&cluster, 0, "true");
    assert_eq!(moved.code, Some(0), "{moved:?}");
    assert!(!path.with_extension("app-journal").exists());
}

#[test]
#[ignore = "needs FUSE"]
fn a_file_that_is_no_database_keeps_its_neighbor() {
    let cluster = Mounted::start(&[]);
    let path = path_on(&cluster, 0);
    let neighbor = path.with_extension("app-journal");
    fs::write(&neighbor, "an unrelated file").unwrap();
    for byte in [b'a', 0] {
        fs::write(&path, [byte; 4096]).unwrap();
        assert_eq!(run_under_mount(&cluster, 0, "true").code, Some(1));
        assert!(neighbor.exists(), "{byte}");
    }
}

#[test]
#[ignore = "needs FUSE"]
fn the_copy_does_not_get_the_log_of_an_earlier_one() {
    let cluster = Mounted::start(&[]);
    let path = path_on(&cluster, 0);
    create(&path);
    for suffix in ["before-sqlrep-wal", "before-sqlrep-journal"] {
        let log = path.with_added_extension(suffix);
        fs::write(&log, "log").unwrap();
        let moved = run_under_mount(&cluster, 0, "true");
        let expected = format!("{suffix} exists already");
        assert!(moved.err.contains(&expected), "{moved:?}");
        fs::remove_file(log).unwrap();
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_database_with_another_hard_link_does_not_move_in() {
    let cluster = Mounted::start(&[]);
    let (path, link) = (path_on(&cluster, 0), path_on(&cluster, 1));
    create(&path);
    fs::hard_link(&path, &link).unwrap();
    let linked = run_under_mount(&cluster, 0, "true");
    assert!(linked.err.contains("hard link"), "{linked:?}");
    for file in [path, link] {
        assert_eq!(number(&open(&file).unwrap(), "SELECT x FROM t").unwrap(), 7);
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_database_moves_in_and_out() {
    let cluster = Mounted::start(&[]);
    let paths = [0, 1].map(|node| path_on(&cluster, node));
    let schema = "PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 7 AS x";
    let [application, _] = paths.each_ref().map(|path| {
        let connection = open(path).unwrap();
        connection.execute_batch(schema).unwrap();
        connection
    });
    let in_use = run_under_mount(&cluster, 0, "true");
    assert!(in_use.err.contains("stop the programs"), "{in_use:?}");
    let no_checkpoint = rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
    application.set_db_config(no_checkpoint, true).unwrap();
    drop(application);

    let copied = run_under_mount(&cluster, 0, r#"cat "$1" > "$1.copy""#);
    assert_eq!(copied.code, Some(0), "{copied:?}");
    assert_eq!(cluster.query_all("SELECT x FROM t"), json!([[7]]));
    let second = run_under_mount(&cluster, 1, "true");
    assert!(second.err.contains("already has data"), "{second:?}");
    let [copy, kept] = ["app.copy", "app.before-sqlrep"].map(|it| paths[0].with_extension(it));
    for file in [&copy, &kept, &paths[1]] {
        assert_eq!(number(&open(file).unwrap(), "SELECT x FROM t").unwrap(), 7);
    }

    assert_eq!(code(open(&paths[0])) & 0xff, ffi::SQLITE_CANTOPEN);
    let address = format!("--addr=http://{}", cluster.nodes[0].http);
    let backup = sqlrep(&["backup", paths[0].to_str().unwrap(), &address], "");
    assert_eq!(backup.code, Some(0), "{backup:?}");
    let local = open(&paths[0]).unwrap();
    assert_eq!(
        number(&local, "UPDATE t SET x = x + 1 RETURNING x").unwrap(),
        8
    );
}
