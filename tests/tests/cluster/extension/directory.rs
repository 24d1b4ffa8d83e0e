//! `--mount-dir`: the databases that applications create in a directory.

use super::application::{Application, Library};
use super::named::db;
use crate::cluster::Cluster;
use crate::waiting::until;
use rusqlite::ffi::SQLITE_CANTOPEN;
use std::fs;
use std::path::{Path, PathBuf};

const READ: &str = "SELECT v FROM t";

fn directory(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes[node].directory.with_extension("mounted")
}

fn spawn(cluster: &mut Cluster, node: usize) {
    let (mut flags, directory) = (cluster.bootstrap_flags(), directory(cluster, node));
    fs::create_dir_all(&directory).unwrap();
    flags.push(format!("--mount-dir={}", directory.display()));
    cluster.nodes[node].spawn(&flags);
}

fn start(size: usize) -> Cluster {
    let flags = ["--mode=page", "--databases", "--mount-reads=lease"];
    let mut cluster = Cluster::with_flags(size, &flags);
    (0..size).for_each(|node| spawn(&mut cluster, node));
    cluster.wait_until_ready();
    cluster
}

fn wait_for_files(directory: &Path, expected: &[&str]) {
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
fn shell(directory: &Path, script: &str) -> bool {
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

    // A move out of the directory would copy a file without data, and delete the database.
    for script in [
        "mv c ..",
        "python3 -c 'import shutil; shutil.move(\"c\", \"../moved\")'",
        "echo text > ../local && mv ../local c",
    ] {
        assert!(!shell(&directory, script), "{script}");
    }
    assert!(shell(&directory, "cp c copy && rm copy"));
    assert_eq!(open("c").run(READ), "b");
    db(&cluster, 0, &["undelete", "a", "back"]);
    assert_eq!(open("back").run(READ), "a");
}

#[test]
fn a_file_that_was_changed_without_the_library_is_never_opened() {
    let (mut cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let path = |name| directory.join(name);
    for name in ["deleted", "emptied", "overwritten"] {
        application
            .open(path(name))
            .run("CREATE TABLE t AS SELECT 'kept' v");
    }
    let local = directory.with_extension("local");
    application
        .open(&local)
        .run("CREATE TABLE t AS SELECT 'local' v");
    fs::copy(path("deleted"), path("copy")).unwrap();
    fs::remove_file(path("deleted")).unwrap();
    fs::write(path("emptied"), "").unwrap();
    for name in ["overwritten", "new"] {
        fs::copy(&local, path(name)).unwrap();
    }
    for name in [
        "copy",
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
    for name in ["overwritten", "new"] {
        assert_eq!(fs::read(path(name)).unwrap(), fs::read(&local).unwrap());
    }
}
