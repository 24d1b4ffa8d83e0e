//! `--mount-dir`: the SQLite files that programs put into the directory.

use super::application::Application;
use super::directory::{READ, directory, shell, spawn, start, wait_for_files};
use super::named::db;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::waiting::{now, until};
use rusqlite::ffi::SQLITE_CANTOPEN;
use rusqlite::{Connection, OpenFlags};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Creates a database without the library.
pub(super) fn create(path: &Path, setup: &str, value: &str) -> Connection {
    let sqlite = Connection::open_with_flags_and_vfs(path, OpenFlags::default(), "unix").unwrap();
    let sql = format!("{setup}; CREATE TABLE t AS SELECT '{value}' v");
    sqlite.execute_batch(&sql).unwrap();
    sqlite
}

/// Makes an open fail soon if the node asks for another attempt.
fn shorten_wait(cluster: &mut Cluster) {
    let path = directory(cluster, 0).join(".sqlrep-directory");
    cluster.nodes[0].kill();
    let mut marker = sqlrep_pages_wire::Marker::parse(&fs::read(&path).unwrap()).unwrap();
    marker.wait = Duration::from_millis(500);
    fs::write(path, marker.to_text().unwrap()).unwrap();
    spawn(cluster, 0);
    cluster.wait_until_ready();
}

pub(super) fn wait_for_problem(cluster: &Cluster, text: Option<&str>) {
    until("the node has the expected problem", || {
        let problems = cluster.nodes[0].get("/v1/problems")?.1;
        let is_expected = text.map_or(!problems.contains("mount_lost"), |it| problems.contains(it));
        is_expected.then_some(())
    });
}

/// Returns the files that the node keeps of the imports under `name`.
pub(super) fn originals(directory: &Path, name: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(directory).unwrap().map(|it| it.unwrap());
    let is_original = |it: &str| it.starts_with(&format!(".{name}.")) && it.ends_with("-original");
    let files = files.filter(|it| is_original(it.file_name().to_str().unwrap()));
    files.map(|it| it.path()).collect()
}

#[test]
fn the_first_open_imports_a_file_for_every_node() {
    let (mut cluster, application) = (start(3), Application::python());
    let leader = cluster.leader();
    let [own, other] = [1, 2].map(|offset| directory(&cluster, (leader + offset) % 3));
    let files = [
        ("large", "CREATE TABLE u AS SELECT randomblob(3000000)"),
        (
            "other-format",
            "PRAGMA page_size = 512; PRAGMA encoding = 'UTF-16'",
        ),
        ("read-only", ""),
        ("wal", "PRAGMA journal_mode = WAL"),
    ];
    for (name, setup) in files {
        drop(create(&own.join(name), setup, name));
    }
    fs::set_permissions(own.join("read-only"), Permissions::from_mode(0o444)).unwrap();
    let original = fs::read(own.join("large")).unwrap();
    for (name, _) in files {
        let database = application.open(own.join(name));
        assert_eq!(
            database.run("UPDATE t SET v = v || '!' RETURNING v"),
            format!("{name}!")
        );
    }
    assert_eq!(
        application.open(own.join("wal")).run("PRAGMA journal_mode"),
        "wal"
    );
    cluster.nodes[leader].kill();
    for (name, _) in files {
        assert_eq!(
            application.open(other.join(name)).run(READ),
            format!("{name}!")
        );
    }
    let kept = originals(&own, "large").remove(0);
    assert!(fs::read(&kept).unwrap() == original);
    assert!(shell(&other, "rm large"));
    wait_for_files(&own, &["other-format", "read-only", "wal"]);
    db(&cluster, (leader + 1) % 3, &["purge", "large"]);
    until("the original is deleted", || (!kept.exists()).then_some(()));
}

#[test]
fn an_import_has_the_committed_transactions_of_a_crashed_program() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let source = |name: &str| directory.with_extension(name);
    let _wal = create(&source("a"), "PRAGMA journal_mode = WAL", "committed");
    let journal = create(&source("b"), "PRAGMA cache_size = 1", "committed");
    let spill = "BEGIN; UPDATE t SET v = 'open'; CREATE TABLE u AS SELECT randomblob(999999)";
    journal.execute_batch(spill).unwrap();
    for name in ["a", "a-wal", "a-shm", "b", "b-journal"] {
        fs::copy(source(name), directory.join(name)).unwrap();
    }
    for name in ["a", "b"] {
        assert_eq!(
            application.open(directory.join(name)).run(READ),
            "committed"
        );
    }
    wait_for_files(&directory, &["a", "b"]);

    // A log that comes after the import would otherwise be ignored.
    fs::copy(source("a-wal"), directory.join("a-wal")).unwrap();
    let opened = application.try_open(directory.join("a"));
    assert_eq!(opened.err(), Some(SQLITE_CANTOPEN));
    wait_for_problem(&cluster, Some("-wal"));
    fs::remove_file(directory.join("a-wal")).unwrap();
    wait_for_problem(&cluster, None);

    // So would the log of a program that is still running, even after the name has changed.
    let mut log = File::create_new(directory.join("a-wal")).unwrap();
    log.write_all(&fs::read(source("a-wal")).unwrap()).unwrap();
    // The node would wait a minute for the end of the newest file.
    fs::write(directory.join(".newer"), "").unwrap();
    wait_for_problem(&cluster, Some("open without libsqlrep"));
    db(&cluster, 0, &["rename", "a", "c"]);
    wait_for_files(&directory, &["a-wal", "b", "c"]);
    drop(log);
    wait_for_problem(&cluster, Some("has come without its database"));
}

#[test]
fn a_file_that_takes_the_place_of_a_database_reaches_the_other_nodes_unopened() {
    let (cluster, application) = (start(3), Application::python());
    let [own, other] = [0, 1].map(|node| directory(&cluster, node));
    let source = own.with_extension("source");
    fs::create_dir(&source).unwrap();
    let _wal = create(&source.join("a"), "PRAGMA journal_mode = WAL", "in the log");
    drop(create(&source.join("b"), "", "restored"));
    for (script, expected) in [
        ("install $S/b a", "restored"),
        ("tar cf - -C $S a a-wal | tar xf -", "in the log"),
        ("gzip < $S/b > a.gz && gunzip -f a.gz", "restored"),
        ("mv a old && cp $S/b a", "restored"),
    ] {
        let old = "DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT 'old' v";
        application.open(own.join("a")).run(old);
        assert!(shell(&own, &format!("S='{}'; {script}", source.display())));
        // This open may create the database, and must then be overtaken by the import.
        drop(application.try_open(other.join("a")));
        until(script, || {
            let database = application.try_open(other.join("a")).ok()?;
            (database.try_run(READ).ok()? == expected).then_some(())
        });
    }
}

#[test]
fn another_node_waits_before_it_creates_a_name_that_has_just_become_free() {
    let (cluster, application) = (start(3), Application::python());
    let [own, other] = [0, 1].map(|node| directory(&cluster, node));
    application.open(other.join("a")).run("CREATE TABLE t (v)");
    wait_for_files(&own, &["a"]);
    let earliest = now().after(Duration::from_secs(3));
    assert!(shell(&own, "rm a"));
    application.open(other.join("a")).run("CREATE TABLE t (v)");
    assert!(now() >= earliest);
}

#[test]
fn a_file_fills_an_empty_database_and_never_replaces_other_data() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let (path, local) = (directory.join("a"), directory.with_extension("local"));
    drop(create(&local, "", "copied"));
    fs::copy(&local, &path).unwrap();
    db(&cluster, 0, &["create", "a"]);
    assert_eq!(application.open(&path).run(READ), "copied");

    // The same file again, as after an import with an unknown outcome.
    fs::copy(&local, &path).unwrap();
    application.open(&path).run("UPDATE t SET v = 'newer'");
    until("one original is left", || {
        (originals(&directory, "a").len() == 1).then_some(())
    });

    fs::copy(&local, &path).unwrap();
    wait_for_problem(&cluster, Some("another database of this name"));
    assert_eq!(application.try_open(&path).err(), Some(SQLITE_CANTOPEN));
    assert!(fs::read(&path).unwrap() == fs::read(&local).unwrap());
    fs::remove_file(&path).unwrap();
    wait_for_problem(&cluster, None);
    assert_eq!(application.open(&path).run(READ), "newer");
}

#[test]
fn a_file_that_is_too_large_is_imported_once_the_limit_allows_that() {
    let (cluster, application) = (start(1), Application::python());
    let path = directory(&cluster, 0).join("a");
    drop(create(
        &path,
        "CREATE TABLE u AS SELECT zeroblob(99999)",
        "large",
    ));
    db(&cluster, 0, &["create", "a", "--max-size=20000"]);
    assert_eq!(application.try_open(&path).err(), Some(SQLITE_CANTOPEN));
    db(&cluster, 0, &["limit", "a", "0"]);
    assert_eq!(application.open(&path).run(READ), "large");
}

#[test]
fn the_backup_of_a_reservation_is_not_restored_as_an_empty_database() {
    let destination = tempfile::tempdir().unwrap();
    let place = destination.path().to_str().unwrap();
    let backup = format!("--backup={place}");
    let mut cluster = Cluster::with_flags(1, &["--mode=page", "--databases", &backup]);
    spawn(&mut cluster, 0);
    cluster.wait_until_ready();
    let directory = directory(&cluster, 0);
    db(&cluster, 0, &["create", "a"]);
    wait_for_files(&directory, &["a"]);
    assert!(shell(&directory, "rm a && echo text > a"));
    until(
        "the backup has the deleted database and the reservation",
        || {
            let listed = sqlrep(&["backups", "--list-databases", "--json", place], "");
            (listed.out.matches("\"name\"").count() == 2).then_some(())
        },
    );
    let to = directory.with_extension("restored");
    let run = sqlrep(
        &["restore", "--database=a", "-o", to.to_str().unwrap(), place],
        "",
    );
    assert!(run.err.contains("reserved") && !to.exists(), "{run:?}");
}

#[test]
fn a_file_stays_while_it_is_incomplete_or_in_use() {
    let (mut cluster, application) = (start(1), Application::python());
    shorten_wait(&mut cluster);
    let directory = directory(&cluster, 0);
    let is_rejected = |name| application.try_open(directory.join(name)).is_err();
    let local = directory.with_extension("local");
    drop(create(&local, "", "complete"));
    let contents = fs::read(local).unwrap();
    let mut download = File::create_new(directory.join("a")).unwrap();
    for part in [&contents[..4096], &contents[4096..8191], &contents[8191..]] {
        assert!(is_rejected("a"), "{}", part.len());
        download.write_all(part).unwrap();
    }
    drop(download);

    let running = create(&directory.join("b"), "PRAGMA journal_mode = WAL", "early");
    assert!(is_rejected("b"));
    running
        .execute_batch("UPDATE t SET v = 'complete'")
        .unwrap();
    drop(running);
    assert_eq!(
        db(&cluster, 0, &["list", "--json"])
            .matches("\"name\"")
            .count(),
        1
    );
    for name in ["a", "b"] {
        until("the file is imported", || {
            (!is_rejected(name)).then_some(())
        });
        assert_eq!(application.open(directory.join(name)).run(READ), "complete");
    }
}

/// In this journal mode, SQLite doesn't notice that its file has been renamed.
#[test]
fn the_node_finds_a_writer_that_the_library_does_not() {
    let (mut cluster, application) = (start(1), Application::python());
    shorten_wait(&mut cluster);
    let directory = directory(&cluster, 0);
    let outside = |name| directory.with_extension(name);
    let writers = ["linked", "moved"]
        .map(|name| create(&outside(name), "PRAGMA journal_mode = MEMORY", "early"));
    fs::hard_link(outside("linked"), directory.join("linked")).unwrap();
    let is_linked_open = application.try_open(directory.join("linked")).is_ok();

    drop(application.open(directory.join("moved")));
    assert!(shell(&directory, "rm moved"));
    fs::rename(outside("moved"), directory.join("moved")).unwrap();
    let is_moved_imported = until("the node has looked at the file", || {
        let is_imported = !originals(&directory, "moved").is_empty();
        let problems = cluster.nodes[0].get("/v1/problems")?.1;
        (is_imported || problems.contains("open for writing")).then_some(is_imported)
    });
    assert_eq!([is_linked_open, is_moved_imported], [false; 2]);

    for writer in writers {
        writer.execute_batch("UPDATE t SET v = 'late'").unwrap();
    }
    wait_for_problem(&cluster, None);
    assert_eq!(originals(&directory, "moved").len(), 1);
    for name in ["linked", "moved"] {
        let database = until(name, || application.try_open(directory.join(name)).ok());
        assert_eq!(database.run(READ), "late");
    }
}

#[test]
fn a_name_is_reserved_until_its_file_is_imported_or_removed() {
    let (mut cluster, application) = (start(3), Application::python());
    shorten_wait(&mut cluster);
    let [other, own] = [0, 1].map(|node| directory(&cluster, node));
    drop(create(&own.with_extension("new"), "", "restored"));
    let contents = fs::read(own.with_extension("new")).unwrap();
    let starts = [("complete", &contents[..4096]), ("damaged", b"404")];
    let mut downloads = starts.map(|(name, start)| {
        (application.open(own.join(name))).run("CREATE TABLE t AS SELECT 'old' v");
        assert!(shell(&own, &format!("rm {name}")));
        let mut download = File::create_new(own.join(name)).unwrap();
        download.write_all(start).unwrap();
        download
    });
    let is_reserved = |name: &str| {
        let response = cluster.nodes[0].get(&format!("/v1/namespaces/{name}"));
        response.is_some_and(|(status, _)| status == 200)
    };
    for (name, _) in starts {
        until("the name is reserved", || is_reserved(name).then_some(()));
        assert!(application.try_open(other.join(name)).is_err());
        for (method, path, body) in [
            ("POST", "/dbs/NAME/db/execute", r#"["CREATE TABLE t (v)"]"#),
            ("GET", "/dbs/NAME/db/backup", ""),
            ("POST", "/v1/namespaces/NAME/fork/copy", ""),
            ("POST", "/v1/namespaces/NAME/rename/moved", ""),
            (
                "POST",
                "/v1/namespaces/NAME/config",
                r#"{"max_db_size": 0}"#,
            ),
        ] {
            let response = cluster.nodes[0].request(method, &path.replace("NAME", name), body);
            assert!(response.unwrap().text.contains("reserved"), "{path}");
        }
    }
    downloads[0].write_all(&contents[4096..]).unwrap();
    drop(downloads);
    let database = until("the file is imported", || {
        application.try_open(other.join("complete")).ok()
    });
    assert_eq!(
        database.run("CREATE TABLE u (v); SELECT v FROM t"),
        "restored"
    );

    fs::remove_file(own.join("damaged")).unwrap();
    until("the name is free", || {
        (!is_reserved("damaged")).then_some(())
    });
    db(&cluster, 0, &["undelete", "damaged"]);
    assert_eq!(application.open(other.join("damaged")).run(READ), "old");
}

#[test]
fn each_file_that_does_not_lead_to_its_database_is_reported() {
    let cluster = start(1);
    let directory = directory(&cluster, 0);
    // The node writes a placeholder again if it disappears half-written. The third one shows that
    // the others are complete.
    for name in ["first", "second", "third"] {
        db(&cluster, 0, &["create", name]);
        until("the placeholder exists", || {
            directory.join(name).exists().then_some(())
        });
    }
    for name in ["first", "second"] {
        fs::remove_file(directory.join(name)).unwrap();
        wait_for_problem(&cluster, Some(name));
    }
    wait_for_problem(&cluster, Some("first"));
}

#[test]
fn a_client_can_not_choose_the_limit_that_marks_a_reservation() {
    let cluster = start(1);
    db(&cluster, 0, &["create", "a"]);
    let statuses = ["a/config", "b/create", "a/fork/c"].map(|route| {
        let path = format!("/v1/namespaces/{route}");
        let response = cluster.nodes[0].send(&path, r#"{"max_db_size": 7}"#);
        response.unwrap().status
    });
    assert_eq!(statuses, [400; 3]);
}
