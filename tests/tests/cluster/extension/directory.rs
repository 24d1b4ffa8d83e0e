//! `--mount-dir`: the databases that applications create in a directory.

use super::application::{Application, Library};
use super::named::db;
use crate::harness::cluster::Cluster;
use crate::harness::waiting::until;
use rusqlite::ffi::SQLITE_CANTOPEN;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

pub(super) const READ: &str = "SELECT v FROM t";

const DELETE_A: &[u8] = b"\x06\0\0\0\x81\x01\0\0\0a";
const FAILED: u8 = 128;
const UNAVAILABLE: &[u8] = b"\x06\0\0\0\x80\0\0\0\0\0";

fn socket(directory: &Path) -> Option<PathBuf> {
    let mut files = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let socket = files.find(|file| file.file_type().is_ok_and(|kind| kind.is_socket()));
    socket.map(|socket| socket.path())
}

pub(super) fn directory(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes[node].directory.with_extension("mounted")
}

pub(super) fn spawn(cluster: &mut Cluster, node: usize) {
    let (mut flags, directory) = (cluster.bootstrap_flags(), directory(cluster, node));
    fs::create_dir_all(&directory).unwrap();
    flags.push(format!("--mount-dir={}", directory.display()));
    cluster.nodes[node].spawn(&flags);
}

pub(super) fn start(size: usize) -> Cluster {
    let flags = ["--mode=page", "--databases", "--mount-reads=lease"];
    let mut cluster = Cluster::with_flags(size, &flags);
    (0..size).for_each(|node| spawn(&mut cluster, node));
    cluster.wait_until_ready();
    cluster
}

pub(super) fn wait_for_files(directory: &Path, expected: &[&str]) {
    until("the directory has the expected files", || {
        let names = fs::read_dir(directory).unwrap();
        let mut names =
            Vec::from_iter(names.map(|it| it.unwrap().file_name().into_string().unwrap()));
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        (names == expected).then_some(())
    });
}

/// Runs a shell command in `directory` with the library preloaded. Returns whether it succeeded.
pub(super) fn shell(directory: &Path, script: &str) -> bool {
    let library = Library::new();
    let mut command = library.preloaded("sh");
    let output = command.args(["-c", script]).current_dir(directory).output();
    output.unwrap().status.success()
}

#[test]
fn a_created_database_appears_on_every_node_and_survives_a_failover() {
    let (mut cluster, application) = (start(3), Application::python());
    let leader = cluster.leader();
    let [one, two] = [1, 2].map(|offset| directory(&cluster, (leader + offset) % 3));
    let missing = format!("file:{}?mode=rw", two.join("a.db").display());
    assert_eq!(application.try_open(&missing).err(), Some(SQLITE_CANTOPEN));
    let (a, b) = (
        application.open(one.join("a.db")),
        application.open(two.join("b é.db")),
    );
    a.run("PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 'a' v");
    b.run("CREATE TABLE t AS SELECT 'b' v");
    assert_eq!(application.open(&missing).run(READ), "a");
    let mode = |name| application.open(one.join(name)).run("PRAGMA journal_mode");
    assert_eq!([mode("a.db"), mode("b é.db")], ["wal", "delete"]);
    wait_for_files(&directory(&cluster, leader), &["a.db", "b é.db"]);

    cluster.nodes[leader].kill();
    a.run("UPDATE t SET v = v || '!'");
    a.run(&format!("VACUUM INTO '{}'", one.join("copy.db").display()));
    db(&cluster, (leader + 1) % 3, &["delete", "b é.db"]);
    spawn(&mut cluster, leader);
    let restarted = directory(&cluster, leader);
    wait_for_files(&restarted, &["a.db", "copy.db"]);
    assert_eq!(application.open(restarted.join("copy.db")).run(READ), "a!");
    assert!(b.try_run(READ).is_err());
    wait_for_files(&two, &["a.db", "copy.db"]);
    cluster.assert_same_checksums();
}

#[test]
fn nodes_that_create_a_name_at_once_share_one_database() {
    let cluster = start(3);
    std::thread::scope(|scope| {
        for directory in (0..3).map(|node| directory(&cluster, node)) {
            scope.spawn(move || {
                let application = Application::python();
                for name in 0..10 {
                    let sql = "BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS t (v); INSERT INTO t \
                               VALUES (1); COMMIT";
                    application.open(directory.join(name.to_string())).run(sql);
                }
            });
        }
    });
    let application = Application::python();
    for name in 0..10 {
        let database = application.open(directory(&cluster, 0).join(name.to_string()));
        assert_eq!(database.run(READ), "1;1;1");
    }
}

#[test]
fn a_program_deletes_and_renames_databases_as_files() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let open = |name: &str| application.open(directory.join(name));
    for name in ["a", "b", "c"] {
        open(name).run(&format!("CREATE TABLE t AS SELECT '{name}' v"));
    }
    assert!(shell(
        &directory,
        "rm a && mv b c && touch a notes && rm notes"
    ));
    wait_for_files(&directory, &["a", "c"]);
    let emptied = application.open(format!("file:{}?mode=rw", directory.join("a").display()));
    assert_eq!(emptied.run("SELECT count(*) FROM sqlite_schema"), "0");
    assert_eq!(open("c").run(READ), "b");

    // The empty database has nothing to bring back.
    assert!(shell(&directory, "rm a"));
    db(&cluster, 0, &["undelete", "a", "back"]);
    assert_eq!(open("back").run(READ), "a");
    open("c").run("PRAGMA journal_mode = WAL");
    assert!(shell(&directory, "mv c d"));
    assert_eq!(open("d").run("PRAGMA journal_mode"), "wal");
}

#[test]
fn a_program_can_neither_copy_nor_overwrite_a_placeholder() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let open = |name: &str| application.open(directory.join(name));
    open("b").run("CREATE TABLE t (v)");
    let python = |code| format!("python3 -c 'import contextlib, ctypes, os, shutil; {code}'");
    let exchange = r#"exit(ctypes.CDLL(None).renameat2(-100, b"a", -100, b"b", 2))"#;
    // Node's `copyFileSync` deletes its target after a failure.
    let copy_file = python(
        r#"file = os.open("a", os.O_WRONLY | os.O_CREAT)
with contextlib.suppress(OSError): os.ftruncate(file, 0); exit()
os.unlink("a")"#,
    );
    let mut harmful = Vec::new();
    for script in [
        "mv a ..",
        &python(r#"shutil.move("a", "../moved")"#),
        "gzip a",
        "cp a ../copy && rm a",
        "tar cf ../all.tar --remove-files a",
        "echo text > ../local && mv ../local a",
        "cp ../local a",
        &python(r#"shutil.move("../local", "a")"#),
        ": > a",
        &python(exchange),
        "mv \"$PWD\" ../elsewhere",
        "ln a ../link",
        "cp -f ../local a",
        "ln -s \"$PWD/a\" ../symbolic && gzip -c ../symbolic > ../a.gz",
        "cp ../local ../symbolic",
        &copy_file,
        "truncate -s 0 a",
        &python(r#"os.truncate("a", 0)"#),
        "dd if=../local of=a conv=notrunc",
        "dd if=../local of=a conv=nocreat,notrunc",
        "truncate -c -s 0 a",
        "shred -u a",
        "echo text >> a",
        "echo text | tee -a ../symbolic",
        "cat <> a",
        "LD_PRELOAD= ln a ../link && rm a",
    ] {
        db(&cluster, 0, &["create", "a"]);
        open("a").run("CREATE TABLE t AS SELECT 'a' v");
        let has_succeeded = shell(&directory, script);
        let rows = application.try_open(directory.join("a"));
        if has_succeeded || rows.and_then(|it| it.try_run(READ)) != Ok("a".into()) {
            harmful.push(script.to_owned());
        }
        // The script may have deleted the database already.
        let deleted = cluster.nodes[0].request("DELETE", "/v1/namespaces/a", "");
        assert!(matches!(deleted.unwrap().status, 200 | 404));
        assert!(shell(&directory, "LD_PRELOAD= rm -f a ../link"));
    }
    assert!(harmful.is_empty(), "{harmful:#?}");
    open("a").run("CREATE TABLE t (v)");
    let harmless = "touch a && flock a true && : <> a && : >> a && sync a && rm -f ''";
    assert!(shell(&directory, harmless));

    // The node's own files stay, so that later databases are still replicated.
    assert!(!shell(&directory, "rm -r \"$PWD\""));
    wait_for_files(&directory, &[]);
    assert_eq!(open("a").run("SELECT count(*) FROM sqlite_schema"), "0");
    db(&cluster, 0, &["delete", "a"]);
}

#[test]
fn a_rename_that_must_not_replace_loses_no_database() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    for name in 0..6 {
        let database = application.open(directory.join(name.to_string()));
        database.run("CREATE TABLE t (v)");
    }
    let script = "for n in 0 1 2 3 4 5; do mv -n $n winner & done; wait";
    assert!(shell(&directory, script));
    assert!(shell(&directory, "test -f winner -a $(ls | wc -l) = 6"));
}

#[test]
fn a_name_is_never_free_while_its_database_is_replaced() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let open = |name: &str| application.open(directory.join(name));
    open("live").run("PRAGMA journal_mode = WAL");
    for name in 0..20 {
        open(&name.to_string()).run(&format!("CREATE TABLE t AS SELECT {name} v"));
    }
    std::thread::scope(|scope| {
        let script = "for n in $(seq 0 19); do mv $n live || exit; done";
        let mover = scope.spawn(|| shell(&directory, script));
        while !mover.is_finished() {
            // An open would create a missing database. It can also lose the one that it has found.
            drop(application.try_open(directory.join("live")));
        }
        assert!(mover.join().unwrap());
    });
    assert_eq!(open("live").run(READ), "19");
    assert_eq!(open("live").run("PRAGMA journal_mode"), "delete");
    let list = db(&cluster, 0, &["list"]);
    assert_eq!(list.matches("live").count(), 21, "{list}");
}

#[test]
fn a_deletion_or_renaming_with_an_unknown_outcome_is_not_repeated() {
    let (mut cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    drop(application.open(directory.join("a")));
    cluster.nodes[0].kill();
    let socket = socket(&directory).unwrap();
    // A deletion doesn't even wait for a node that is unavailable.
    for (script, response) in [("rm a", &[][..]), ("mv a b", &[]), ("rm a", UNAVAILABLE)] {
        fs::remove_file(&socket).unwrap();
        let listener = UnixListener::bind(&socket).unwrap();
        std::thread::scope(|scope| {
            let program = scope.spawn(|| shell(&directory, script));
            let mut stream = listener.accept().unwrap().0;
            stream.read_exact(&mut [0; DELETE_A.len()]).unwrap();
            stream.write_all(response).unwrap();
            drop(stream);
            assert!(!program.join().unwrap());
        });
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err(), "{script}");
    }
}

#[test]
fn an_open_connection_never_reaches_a_later_database_of_its_name() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let open = || application.open(directory.join("a"));
    let old = open();
    old.run("CREATE TABLE t AS SELECT 'old' v");
    assert!(shell(&directory, "rm a"));
    open().run("CREATE TABLE t AS SELECT 'new' v");
    assert!(old.try_run(READ).is_err() && old.try_run("DELETE FROM t").is_err());
    assert_eq!(open().run(READ), "new");
}

/// A cleanup by age would otherwise delete a database that is in use.
#[test]
fn a_write_or_a_replacement_renews_the_modification_time() {
    let (cluster, application) = (start(1), Application::python());
    let path = directory(&cluster, 0).join("a");
    let database = application.open(&path);
    application
        .open(path.with_file_name("b"))
        .run("CREATE TABLE t (v)");
    for table in [Some("t"), Some("u"), None] {
        let file = fs::File::open(&path).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
        match table {
            Some(table) => drop(database.run(&format!("CREATE TABLE {table} (v)"))),
            None => assert!(shell(path.parent().unwrap(), "mv b a")),
        }
        until("the placeholder is touched", || {
            (file.metadata().unwrap().modified().unwrap() > UNIX_EPOCH).then_some(())
        });
    }
}

#[test]
fn a_cleanup_by_age_spares_a_database_whose_writes_the_node_has_missed() {
    let (mut cluster, application) = (start(3), Application::python());
    let [own, other] = [0, 1].map(|node| directory(&cluster, node));
    let database = application.open(other.join("a"));
    wait_for_files(&own, &["a"]);
    cluster.nodes[0].kill();
    let file = fs::File::open(own.join("a")).unwrap();
    file.set_modified(UNIX_EPOCH).unwrap();
    database.run("CREATE TABLE t AS SELECT 'used' v");
    (1..3).for_each(|node| cluster.nodes[node].kill());
    spawn(&mut cluster, 0);
    let mut stream = until("the node listens", || {
        UnixStream::connect(socket(&own)?).ok()
    });
    stream.write_all(DELETE_A).unwrap();
    (1..3).for_each(|node| spawn(&mut cluster, node));
    let mut response = [0; 5];
    stream.read_exact(&mut response).unwrap();
    assert_eq!(response[4], FAILED);
    cluster.wait_until_ready();
    assert_eq!(application.open(own.join("a")).run(READ), "used");
    until("an old file is deleted once the node is current", || {
        file.set_modified(UNIX_EPOCH).unwrap();
        shell(&own, "rm a").then_some(())
    });
}

#[test]
fn an_open_waits_for_the_node_and_selects_its_database() {
    let (mut cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    cluster.nodes[0].kill();
    let socket = socket(&directory).unwrap();
    fs::remove_file(&socket).unwrap();
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The node starts only after the first attempt has failed.
            drop(listener.accept().unwrap());
            drop(listener);
            spawn(&mut cluster, 0);
        });
        drop(application.open(directory.join("a")));
        assert!(directory.join("a").exists());
    });
}

#[test]
fn a_program_is_warned_of_a_file_that_is_not_what_it_seems() {
    let (cluster, library) = (start(1), Library::new());
    for (code, warning) in [
        (
            "connect('file:a?vfs=unix-excl', uri=True)",
            Some("isn't replicated"),
        ),
        (
            "held = open('b', 'w+'); connect('b')",
            Some("has this file open"),
        ),
        (
            "import fcntl; source = connect('../e'); source.execute('CREATE TABLE t (v)'); \
             source.close(); os.rename('../e', 'e'); lock = open('e'); fcntl.flock(lock, 2); \
             connect('e')",
            Some("no longer excludes"),
        ),
        ("open('c', 'w').close(); connect('c')", None),
        ("os.close(os.open('d', os.O_CREAT)); connect('d')", None),
        (
            r"os.open(b'\xff.lck', os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)",
            None,
        ),
        (
            "os.open('c.lock', os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)",
            None,
        ),
    ] {
        let mut command = library.preloaded("python3");
        command.args([
            "-c",
            &format!("import os; from sqlite3 import connect; {code}"),
        ]);
        command.env("SQLREP_LIBRARY_LOG", "1");
        let output = command
            .current_dir(directory(&cluster, 0))
            .output()
            .unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        let is_expected = warning.map_or(printed.is_empty(), |it| printed.contains(it));
        assert!(output.status.success() && is_expected, "{code}: {printed}");
    }
}

#[test]
fn a_file_that_was_changed_without_the_library_is_never_opened() {
    let (mut cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let path = |name| directory.join(name);
    for name in ["deleted", "emptied", "overwritten", "restored"] {
        application
            .open(path(name))
            .run("CREATE TABLE t AS SELECT 'kept' v");
    }
    let local = directory.with_extension("local");
    application
        .open(&local)
        .run("CREATE TABLE t AS SELECT 'local' v");
    fs::copy(path("deleted"), path("copy")).unwrap();
    let saved = fs::read(path("restored")).unwrap();
    assert!(shell(&directory, "rm restored"));
    fs::write(path("restored"), saved).unwrap();
    fs::remove_file(path("deleted")).unwrap();
    fs::write(path("emptied"), "").unwrap();
    fs::copy(&local, path("overwritten")).unwrap();
    fs::write(path("new"), "text").unwrap();
    for name in [
        "copy",
        "restored",
        "deleted",
        "emptied",
        "overwritten",
        "new",
        "default",
        ".hidden",
    ] {
        assert_eq!(
            application.try_open(path(name)).err(),
            Some(SQLITE_CANTOPEN),
            "{name}"
        );
    }
    cluster.nodes[0].kill();
    spawn(&mut cluster, 0);
    cluster.wait_until_ready();
    for name in ["deleted", "emptied"] {
        assert_eq!(application.open(path(name)).run(READ), "kept");
    }
    assert_eq!(
        fs::read(path("overwritten")).unwrap(),
        fs::read(&local).unwrap()
    );
    assert_eq!(fs::read(path("new")).unwrap(), b"text");
    // The file is moved away only after its database has been created.
    db(&cluster, 0, &["create", "new"]);
    assert_eq!(
        application.try_open(path("new")).err(),
        Some(SQLITE_CANTOPEN)
    );
    fs::remove_file(path("new")).unwrap();
    application.open(path("new")).run("CREATE TABLE t (v)");
}
