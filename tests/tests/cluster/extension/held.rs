//! `--mount-dir`: the descriptors that programs have for a file while it becomes a database.

use super::application::Application;
use super::directory::{READ, directory, shell, start, wait_for_files};
use super::named::db;
use crate::harness::waiting::until;
use rusqlite::OpenFlags;
use rusqlite::ffi::SQLITE_CANTOPEN;
use std::fs::{self, File};
use std::io::Write;

#[test]
fn a_descriptor_of_a_file_that_becomes_a_database_can_only_be_closed() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let local = application.open(directory.with_extension("local"));
    local.run("CREATE TABLE t (v)");
    for (name, contents) in [("a", "/dev/null"), ("b", "$PWD/../*.local")] {
        let script = format!(
            r#"python3 -c 'if True:
                import errno, os, sqlite3, sys
                file = os.open("held", os.O_RDWR | os.O_CREAT | os.O_EXCL)
                os.write(file, open(sys.argv[1], "rb").read())
                sqlite3.connect("held").execute("CREATE TABLE u AS SELECT 7 v")
                for use in lambda: os.pread(file, 16, 0), lambda: os.write(file, b"text"):
                    try: use(); exit(1)
                    except OSError as error: assert error.errno == errno.EBADF
                os.close(file)
                os.replace("held", "{name}")' {contents}"#
        );
        assert!(shell(&directory, &script), "{name}");
        let database = application.open(directory.join(name));
        assert_eq!(database.run("SELECT v FROM u"), "7");
    }
}

#[test]
fn an_empty_file_does_not_become_a_database_while_another_program_has_it_open() {
    let (cluster, application) = (start(1), Application::python());
    let path = directory(&cluster, 0).join("a");
    fs::write(&path, "").unwrap();
    for writes in [false, true] {
        let file = File::options().read(!writes).write(writes).open(&path);
        assert_eq!(application.try_open(&path).err(), Some(SQLITE_CANTOPEN));
        assert_eq!(file.unwrap().metadata().unwrap().len(), 0);
    }
    application.open(&path).run("CREATE TABLE t (v)");
}

/// In this journal mode, SQLite doesn't notice that its file has been renamed.
#[test]
fn a_file_is_not_imported_while_another_program_can_write_to_it() {
    let (cluster, application) = (start(1), Application::python());
    let path = directory(&cluster, 0).join("a");
    let idle = rusqlite::Connection::open_with_flags_and_vfs(&path, OpenFlags::default(), "unix");
    let idle = idle.unwrap();
    (idle.execute_batch("PRAGMA journal_mode = MEMORY; CREATE TABLE t (v)")).unwrap();
    assert_eq!(application.try_open(&path).err(), Some(SQLITE_CANTOPEN));
    idle.execute_batch("INSERT INTO t VALUES (7)").unwrap();
    drop(idle);
    assert_eq!(application.open(&path).run(READ), "7");
}

#[test]
fn a_download_is_imported_although_its_name_is_created_before_the_first_byte() {
    let (cluster, application) = (start(1), Application::python());
    let path = directory(&cluster, 0).join("a");
    let local = directory(&cluster, 0).with_extension("local");
    application
        .open(&local)
        .run("CREATE TABLE t AS SELECT 'downloaded' v");
    fs::write(&path, "").unwrap();
    let mut download = File::create(&path).unwrap();
    db(&cluster, 0, &["create", "a"]);
    until("the file is a placeholder", || {
        (download.metadata().unwrap().len() > 0).then_some(())
    });
    download.write_all(&fs::read(local).unwrap()).unwrap();
    drop(download);
    assert_eq!(application.open(&path).run(READ), "downloaded");
}

#[test]
fn a_lock_on_a_database_file_excludes_others() {
    let cluster = start(1);
    let directory = directory(&cluster, 0);
    let create = r#"python3 -c 'import sqlite3; sqlite3.connect("a")'"#;
    fs::write(
        directory.with_extension("sh"),
        format!("{create} && ! flock -n a true"),
    )
    .unwrap();
    let scripts = ["flock a sh ../*.sh", "(flock 9 && sh ../*.sh) 9>> a"];
    assert_eq!(scripts.map(|it| shell(&directory, it)), [true; 2]);
    wait_for_files(&directory, &["a"]);
}

#[test]
fn threads_can_touch_and_open_a_new_file_at_once() {
    let cluster = start(1);
    let script = r#"python3 -c 'if True:
        import sqlite3, threading
        from concurrent.futures import ThreadPoolExecutor
        together = threading.Barrier(6)
        def create(name):
            together.wait()
            for _ in range(5): open(name, "a").close()
            sqlite3.connect(name).close()
        list(ThreadPoolExecutor(6).map(create, [str(n // 6) for n in range(6 * 40)]))'"#;
    assert!(shell(&directory(&cluster, 0), script));
}

#[test]
fn only_a_reader_can_lock_a_file_while_it_becomes_a_database() {
    let cluster = start(1);
    let directory = directory(&cluster, 0);
    let open = |name| format!(r#"python3 -c 'import sqlite3; sqlite3.connect("{name}")'"#);
    let queue = format!("flock a {0} & flock a {0} && wait $!", open("a"));
    let writer = format!("(flock 9 && {}) 9>> b", open("b"));
    let own = r#"python3 -c 'import fcntl, sqlite3
file = open("c", "w+"); fcntl.flock(file, fcntl.LOCK_EX); sqlite3.connect("c")'"#;
    let succeeded = [&*queue, &*writer, own].map(|script| shell(&directory, script));
    assert_eq!(succeeded, [true, false, false]);
    let sizes = ["a", "b", "c"].map(|name| fs::metadata(directory.join(name)).unwrap().len());
    assert_eq!(sizes.map(|bytes| bytes > 0), succeeded);
}
