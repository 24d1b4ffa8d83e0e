//! `sqlrep init` with an application, without systemd. `cargo xtask machines` covers units.
#![cfg(target_os = "linux")]

use super::{Machine, fails, succeeds};
use crate::harness::command::{Run, binary, is_root, run};
use crate::harness::waiting::until;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE as NO_CHECKPOINT;
use rusqlite::{Connection, OpenFlags};
use serde_json::Value;
use sqlrep_launcher::{Process, clean_command};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

/// Opens a database without the library, which other tests register as the default VFS.
fn open(path: &str) -> Connection {
    Connection::open_with_flags_and_vfs(path, OpenFlags::default(), "unix").unwrap()
}

/// Creates a database of another user, whose only row is still in its WAL.
fn create(machine: &Machine, name: &str) -> String {
    let path = machine.path(&format!("app/{name}"));
    fs::create_dir_all(machine.path("app")).unwrap();
    let sqlite = open(&path);
    sqlite.set_db_config(NO_CHECKPOINT, true).unwrap();
    let sql = format!("PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT '{name}' AS x");
    sqlite.execute_batch(&sql).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    if is_root() {
        chown(&path, Some(4711), Some(4712)).unwrap();
    }
    path
}

fn rows(path: &str) -> String {
    let query = "SELECT group_concat(x, ' ') || ' ' || journal_mode FROM t, pragma_journal_mode";
    open(path).query_one(query, [], |row| row.get(0)).unwrap()
}

fn attributes(path: &str) -> (u32, u32, u32) {
    let found = fs::symlink_metadata(path).unwrap();
    (found.uid(), found.gid(), found.mode())
}

/// Returns the command that `sqlrep init` has printed, for a Python program.
fn application(advice: &str, program: &str) -> Command {
    let line = advice.lines().find(|line| line.ends_with("COMMAND"));
    let line = line.unwrap().replace(" sqlrep ", r#" "$0" "#);
    let script = format!("exec env {}", line.replace("COMMAND", r#"python3 -c "$1""#));
    let mut command = clean_command("sh");
    command.args(["-c", &script, binary(), program]);
    command
}

fn insert(path: &str) -> String {
    format!("import sqlite3; sqlite3.connect('{path}').executescript('INSERT INTO t VALUES (1)')")
}

fn move_out(machine: &Machine) -> Run {
    machine.run(&["init", "move-out", "--dir", &machine.path("")])
}

fn mounts(machine: &Machine) -> Value {
    let status: Value = serde_json::from_str(&machine.run(&["status", "--json"]).out).unwrap();
    status["mounts"].clone()
}

#[test]
fn a_service_moves_its_files_in_and_out_again() {
    let mut machine = Machine::new();
    let [first, second] = ["a.db", "b.db"].map(|name| create(&machine, name));
    let missing = machine.path("new/c.db");
    fs::create_dir(machine.path("new")).unwrap();
    let paths = [&first, &second, &machine.path("app")];
    let before = paths.map(|path| attributes(path));
    let flags = ["--mount", &first, "--mount", &second, "--mount", &missing];
    let advice = succeeds(machine.init(&[&["--service", "notes"], &flags[..]].concat()));
    assert!(advice.contains("--singleton=notes"), "{advice}");
    assert!(advice.contains("c.db doesn't exist"), "{advice}");
    assert!(Path::new(&first).is_symlink());
    assert_eq!(attributes(paths[2]), before[2]);

    machine.start(&[]);
    for path in [&first, &second] {
        succeeds(run(application(&advice, &insert(path)), ""));
    }
    assert!(
        machine
            .sql("SELECT group_concat(x) FROM t")
            .contains("a.db,1")
    );
    assert!(succeeds(machine.run(&["db", "list"])).contains("c.db"));
    // Neither a program without sqlrep nor one that deletes its file gets a local database.
    assert!(
        open(&first)
            .execute_batch("CREATE TABLE local (x)")
            .is_err()
    );
    let remove = format!("import os; os.remove('{first}')");
    fails(&run(application(&advice, &remove), ""), "can't be deleted");

    succeeds(move_out(&machine));
    assert_eq!(paths.map(|path| attributes(path)), before);
    assert_eq!([rows(&first), rows(&second)], ["a.db 1 wal", "b.db 1 wal"]);
    let config = fs::read_to_string(machine.path("sqlrep.toml")).unwrap();
    assert!(!config.contains("services"), "{config}");
    fails(&move_out(&machine), "no application");
}

#[test]
fn a_file_that_the_node_has_not_loaded_yet_moves_out_too() {
    let mut machine = Machine::new();
    let path = create(&machine, "a.db");
    let interrupted = machine.path("mounts/markers/.sqlrep-copy");
    fs::create_dir_all(&interrupted).unwrap();
    fs::write(format!("{interrupted}/original"), "part of a copy").unwrap();
    succeeds(machine.init(&["--service", "notes", "--mount", &path]));
    assert!(!Path::new(&interrupted).exists());
    succeeds(move_out(&machine));
    assert_eq!(rows(&path), "a.db wal");
    machine.start(&[]);
}

#[test]
fn a_mistake_changes_nothing() {
    let machine = Machine::new();
    let path = create(&machine, "a.db");
    let init = |path: &str| machine.init(&["--service", "notes", "--mount", path]);
    let running = open(&path);
    running.execute_batch("SELECT * FROM t").unwrap();
    fails(&init(&path), "stop that program");
    fails(&machine.init(&["--mount", &path]), "stop that program");
    drop(running);
    fails(&init(&machine.path("app/typo.db")), "a.db does");
    fails(&init(&machine.path("typo/a.db")), "the directory of");
    fails(&init(&machine.path("app")), "isn't a regular file");
    fs::write(machine.path("app/text"), "text").unwrap();
    fails(&init(&machine.path("app/text")), "isn't a SQLite database");
    let entries = fs::read_dir(machine.path("")).unwrap();
    let names = Vec::from_iter(entries.map(|it| it.unwrap().file_name()));
    assert_eq!(names, ["app"]);
    assert_eq!(rows(&path), "a.db wal");
}

/// The machines take turns with one path, because they have no file systems of their own.
#[test]
fn the_secret_carries_the_service_and_a_joining_machine_keeps_its_file() {
    let mut first = Machine::new();
    let path = create(&first, "a.db");
    let flags = ["--service=notes", "--singleton=false", "--mount", &path];
    succeeds(first.init(&flags));
    first.start(&[]);
    let secret = first.path("cluster-secret");
    assert!(fs::read_to_string(&secret).unwrap().starts_with("sqlrep3-"));

    let mut second = Machine::new();
    let join = ["--join", &first.node.raft, "--secret", &secret];
    fs::remove_file(&path).unwrap();
    create(&first, "a.db");
    fails(&second.init(&join), "Move the file away");
    assert_eq!(rows(&path), "a.db wal");
    fs::remove_file(&path).unwrap();
    let other = [&join[..], &["--service=notes", "--singleton"]].concat();
    fails(&second.init(&other), "in another way");
    let advice = succeeds(second.init(&join));
    assert!(!advice.contains("--singleton"), "{advice}");
    second.start(&[]);

    let program = format!(
        "import sqlite3, time; db = sqlite3.connect('{path}'); \
         db.executescript('INSERT INTO t VALUES (1)'); time.sleep(600)"
    );
    let mut running = Process::spawn(&mut application(&advice, &program)).unwrap();
    until("the write arrives", || {
        let stored = first.sql("SELECT group_concat(x) FROM t");
        stored.contains("a.db,1").then_some(())
    });
    first.wait_for_status("a.db, 1 connection, notes is running");
    first.wait_for_status("a.db, 0 connections, notes is stopped");
    create(&first, "typo.db");
    first.wait_for_status("aren't replicated: \"typo.db\"");
    fs::remove_file(&path).unwrap();
    assert_eq!(
        until("it stops", || running.try_wait().unwrap()).code(),
        Some(1)
    );
    create(&first, "a.db");
    fails(&run(application(&advice, ""), ""), "isn't a link");

    let third = Machine::new();
    succeeds(third.init(&[&join[..], &["--no-service"]].concat()));
    let config = fs::read_to_string(third.path("sqlrep.toml")).unwrap();
    assert!(!config.contains("services"), "{config}");
    fs::remove_file(&path).unwrap();
    succeeds(third.init(&["--secret", &secret]));
    assert!(Path::new(&path).is_symlink());
    let new = Machine::new().init(&["--secret", &secret]);
    assert!(new.code == Some(2) && new.err.contains("--join"), "{new:?}");
}

#[test]
fn a_restore_into_the_data_of_a_node_sets_up_no_service() {
    let mut old = Machine::first(&[]);
    old.node.kill();
    let new = Machine::new();
    fs::create_dir_all(new.path("app")).unwrap();
    let (path, secret) = (new.path("app/a.db"), old.path("cluster-secret"));
    let service = ["--service=notes", "--mount", &path];
    let restore = [
        "--restore",
        "--secret",
        &secret,
        "--data-dir",
        &old.path("data"),
    ];
    let rejected = new.init(&[&service[..], &restore[..]].concat());
    fails(&rejected, "has the data of a node");
    assert!(!Path::new(&path).is_symlink());
}

#[test]
fn a_service_is_added_to_a_running_cluster_unless_that_has_data() {
    let mut machine = Machine::new();
    succeeds(machine.init(&[]));
    machine.start(&[]);
    let [first, second] = ["a.db", "b.db"].map(|name| create(&machine, name));
    let dir = machine.path("");
    let add = ["init", "--dir", &dir, "--service=notes"];
    let add = [&add[..], &["--mount", &first, "--mount", &second]].concat();
    machine.sql("CREATE TABLE other (x)");
    fails(&machine.run(&add), "already has data");
    machine.sql("DROP TABLE other");
    let advice = succeeds(machine.run(&add));
    assert!(advice.contains("Restart the node"), "{advice}");
    assert!(advice.contains("Replace your saved copy"), "{advice}");
    assert!(machine.sql("SELECT x FROM t").contains("a.db"));

    machine.node.kill();
    machine.start(&[]);
    succeeds(run(application(&advice, &insert(&second)), ""));
    assert_eq!(mounts(&machine)[1]["database"], "b.db");
    let again = succeeds(machine.run(&add));
    assert!(!again.contains("Restart"), "{again}");
    succeeds(machine.run(&[&add[..], &["--singleton=false"]].concat()));
    machine.wait_for_status("notes has a newer set-up");
    let port = ["--singleton=true", "--port=8000"];
    succeeds(machine.run(&[&add[..], &port].concat()));
    assert!(succeeds(machine.run(&add)).contains("--forward=4080:8000"));
    succeeds(move_out(&machine));
    assert_eq!(rows(&second), "b.db 1 wal");
}

#[test]
fn services_and_mounts_are_added_later_and_reach_a_machine_with_an_old_secret() {
    let mut first = Machine::new();
    let [notes, wiki, users] = ["a.db", "b.db", "c.db"].map(|name| create(&first, name));
    succeeds(first.init(&["--service=notes", "--port=8000", "--mount", &notes]));
    let old_secret = first.path("old-secret");
    fs::copy(first.path("cluster-secret"), &old_secret).unwrap();
    first.start(&[]);
    let dir = first.path("");
    let add = ["init", "--dir", &dir, "--service=wiki", "--mount"];
    succeeds(first.run(&[&add[..], &[&wiki, "--port=8001"]].concat()));
    let advice = succeeds(first.run(&[&add[..], &[&users]].concat()));
    assert!(advice.contains("--forward=4081:8001"), "{advice}");
    let query = ["shell", "--database=wiki:c.db", "-c", "SELECT x FROM t"];
    assert!(succeeds(first.run(&query)).contains("c.db"));
    first.node.kill();
    first.start(&[]);
    assert_eq!(mounts(&first)[2]["application"]["name"], "wiki");

    fails(&move_out(&first), "notes, wiki");
    succeeds(first.run(&["init", "move-out", "--dir", &dir, "--service=notes"]));
    assert_eq!(rows(&notes), "a.db wal");
    assert!(Path::new(&wiki).is_symlink());

    // The machines take turns with the paths.
    for link in [&wiki, &users] {
        fs::remove_file(link).unwrap();
    }
    let second = Machine::new();
    let advice = succeeds(second.init(&["--join", &first.node.raft, "--secret", &old_secret]));
    assert!(advice.contains(&format!("{wiki}:{users}")), "{advice}");
    assert!(!advice.contains("notes"), "{advice}");
}

#[test]
fn a_restore_with_an_old_secret_sets_up_the_services_of_the_backup() {
    let mut old = Machine::first(&[]);
    let secret = old.path("old-secret");
    fs::copy(old.path("cluster-secret"), &secret).unwrap();
    old.sql("DROP TABLE t");
    let (dir, paths) = (old.path(""), ["a.db", "b.db"].map(|it| create(&old, it)));
    for (service, path) in ["--service=notes", "--service=wiki"]
        .into_iter()
        .zip(&paths)
    {
        succeeds(old.run(&["init", "--dir", &dir, service, "--mount", path]));
    }
    assert!(old.node.stop().success());
    fs::remove_file(&paths[0]).unwrap();
    fs::remove_file(&paths[1]).unwrap();
    create(&old, "b.db");

    let (new, restore) = (Machine::new(), ["--restore", "--secret", &secret]);
    fails(&new.init(&restore), "sqlrep load --database=wiki:b.db");
    fs::remove_file(&paths[1]).unwrap();
    succeeds(new.init(&restore));
    assert!(paths.iter().all(|path| Path::new(path).is_symlink()));
}

#[test]
fn a_new_service_never_gets_the_data_of_a_mount_without_a_service() {
    for is_moved_out in [true, false] {
        let mut first = Machine::new();
        let path = create(&first, "a.db");
        succeeds(first.init(&["--mount", &path]));
        first.start(&[]);
        let mut second = Machine::new();
        let machine = if is_moved_out {
            succeeds(move_out(&first));
            &first
        } else {
            let secret = first.path("cluster-secret");
            succeeds(second.init(&["--join", &first.node.raft, "--secret", &secret]));
            second.start(&[]);
            &second
        };
        fs::create_dir(machine.path("wiki")).unwrap();
        let (dir, missing) = (machine.path(""), machine.path("wiki/b.db"));
        let add = ["init", "--dir", &dir, "--service=wiki", "--mount", &missing];
        let advice = succeeds(machine.run(&add));
        assert!(advice.contains("with an empty database"), "{advice}");
        assert!(succeeds(machine.run(&["db", "list"])).contains("wiki:b.db"));
    }
}

#[test]
fn a_missing_file_is_noted_for_a_new_service_and_rejected_as_an_addition() {
    let mut machine = Machine::new();
    succeeds(machine.init(&[]));
    machine.start(&[]);
    machine.sql("CREATE TABLE t (x)");
    fs::create_dir(machine.path("app")).unwrap();
    let [dir, first, second] = ["", "app/a.db", "app/b.db"].map(|name| machine.path(name));
    let add = |path| machine.run(&["init", "--dir", &dir, "--service=notes", "--mount", path]);
    let advice = succeeds(add(&first));
    assert!(advice.contains("the cluster's existing data"), "{advice}");
    fails(&add(&second), "create an empty file");
    fs::write(&second, "").unwrap();
    succeeds(add(&second));
    assert!(Path::new(&second).is_symlink());
}

#[test]
fn a_service_is_rewound_and_restored_with_all_its_databases() {
    let mut machine = Machine::new();
    let [notes, wiki, users] = ["a.db", "b.db", "c.db"].map(|name| create(&machine, name));
    let (dir, backup) = (machine.path(""), machine.path("backup"));
    succeeds(machine.init(&["--backup", &backup, "--service=notes", "--mount", &notes]));
    let add = ["--service=wiki", "--mount", &wiki, "--mount", &users];
    succeeds(machine.run(&[&["init", "--dir", &dir], &add[..]].concat()));
    machine.start(&[]);
    let restored = machine.path("restored");
    let restore = [
        "restore",
        "--dir",
        &dir,
        "--service=wiki",
        "--force",
        "-o",
        &restored,
    ];
    until("the backup has both files", || {
        let has_rows = |name| open(&format!("{restored}/{name}")).execute_batch("SELECT x FROM t");
        let is_restored = machine.run(&restore).code == Some(0);
        (is_restored && has_rows("b.db").is_ok() && has_rows("c.db").is_ok()).then_some(())
    });

    let moment = jiff::Timestamp::now().to_string();
    let databases = ["default", "wiki:b.db", "wiki:c.db"];
    let sql = |name, sql| succeeds(machine.run(&["shell", "--database", name, "-c", sql]));
    for name in databases {
        sql(name, "INSERT INTO t VALUES ('later')");
    }
    let rewind = |name| machine.run(&["rewind", "--service", name, "--to", &moment, "--yes"]);
    fails(&rewind("typo"), "no node has a service typo");
    succeeds(rewind("wiki"));
    let has_later = databases.map(|name| sql(name, "SELECT x FROM t").contains("later"));
    assert_eq!(has_later, [true, false, false]);
}

#[test]
fn a_database_that_is_written_elsewhere_is_reported_although_it_is_closed_at_once() {
    let mut machine = Machine::new();
    let path = create(&machine, "a.db");
    let advice = succeeds(machine.init(&["--service=notes", "--mount", &path]));
    machine.start(&[]);
    fs::create_dir(machine.path("elsewhere")).unwrap();
    let other = machine.path("elsewhere/users.db");
    let program = format!(
        "import sqlite3, time; db = sqlite3.connect('{other}'); \
         db.executescript('CREATE TABLE t (x)'); db.close(); time.sleep(600)"
    );
    let _running = Process::spawn(&mut application(&advice, &program)).unwrap();
    machine.wait_for_status("elsewhere/users.db");
}

#[test]
fn a_plain_mount_moves_a_file_in_and_is_repeated_for_other_machines() {
    for is_running in [false, true] {
        let mut machine = Machine::new();
        let path = create(&machine, "a.db");
        let directory = machine.path("app");
        // `--mount-user` never takes a directory of root's that has files.
        let user = match is_root() {
            true => 65534,
            false => rustix::process::getuid().as_raw(),
        };
        chown(&directory, Some(user), None).unwrap();
        let before = [&path, &directory].map(|path| attributes(path));
        if is_running {
            succeeds(machine.init(&[]));
            machine.start(&[]);
        }
        let flags = format!("--mount {path} --mount-user {user} --mount-begin immediate");
        let advice = succeeds(machine.init(&Vec::from_iter(flags.split(' '))));
        if is_running {
            machine.node.kill();
        } else {
            assert!(
                advice.contains(&format!("cluster-secret {flags}\n")),
                "{advice}"
            );
        }
        machine.start(&[]);
        succeeds(machine.run(&["run", "python3", "-c", &insert(&path)]));
        assert_eq!(
            rows(&format!("{path}.before-sqlrep")).split(' ').next(),
            Some("a.db")
        );
        assert_ne!(attributes(&directory), before[1]);

        succeeds(move_out(&machine));
        assert_eq!([&path, &directory].map(|path| attributes(path)), before);
        assert_eq!(rows(&path), "a.db 1 wal");
    }
}

#[test]
fn backups_and_restore_default_to_the_machines_backup_and_key() {
    let machine = Machine::first(&[]);
    let (dir, file) = (machine.path(""), machine.path("restored.db"));
    assert!(!succeeds(machine.run(&["backups", "--dir", &dir])).is_empty());
    until("the backup has the table", || {
        succeeds(machine.run(&["restore", "--dir", &dir, "--force", "-o", &file]));
        open(&file).execute_batch("SELECT x FROM t").ok()
    });
    let unknown = machine.run(&["backups", "--dir", &machine.path("data")]);
    fails(&unknown, "specify the backup's URL");
}
