//! Several instances with the same command line use one backup destination. Each test runs for
//! every backup method.

use crate::backups::continuous::restore;
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, sqlrep};
use crate::harness::waiting::{LIMIT, until};
use rusqlite::Connection;
use serde_json::json;
use sqlrep_launcher::{Process, Signal};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const CREATE: &str = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY)";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Continuous,
    Scheduled,
    Standalone,
}

/// A backup destination, and the flags that restore from it and back up to it.
struct Site {
    method: Method,
    directory: TempDir,
    flags: Vec<String>,
}

enum Instance {
    Cluster(Cluster),
    Standalone(TempDir, Option<Process>),
}

impl Site {
    fn new(method: Method, interval: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let backup = directory.path().join("backup").display().to_string();
        fs::create_dir(&backup).unwrap();
        let flag = |name: &str, mut config: serde_json::Value| {
            config["type"] = json!("file");
            config["sub"] = json!({"dir": backup, "name": "app.db"});
            let path = directory.path().join(name);
            fs::write(&path, config.to_string()).unwrap();
            format!("--{name}={}", path.display())
        };
        let flags = match method {
            Method::Continuous => vec![
                format!("--backup={backup}"),
                format!("--restore-from={backup}"),
                format!("--backup-interval={interval}"),
            ],
            Method::Scheduled => vec![
                flag(
                    "auto-backup",
                    json!({"interval": interval, "no_compress": true}),
                ),
                flag("auto-restore", json!({"continue_on_failure": true})),
            ],
            Method::Standalone => vec![
                "--restore-if-db-not-exists".to_owned(),
                "--exec=sh -c 'touch started; exec sleep 600'".to_owned(),
                format!("--sync-interval={interval}"),
                "app.db".to_owned(),
                backup,
            ],
        };
        Self {
            method,
            directory,
            flags,
        }
    }

    /// Returns a site and its running owner, which has backed up the row 1.
    fn with_owner(method: Method) -> (Self, Instance) {
        let site = Self::new(method, "20ms");
        let owner = site.start(1);
        owner.insert(1);
        site.until_backed_up("1");
        (site, owner)
    }

    fn backup(&self) -> PathBuf {
        self.directory.path().join("backup")
    }

    fn start(&self, nodes: usize) -> Instance {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        let mut instance = match self.method {
            Method::Standalone => Instance::Standalone(tempfile::tempdir().unwrap(), None),
            _ => Instance::Cluster(Cluster::with_flags(nodes, &flags)),
        };
        self.restart(&mut instance, &[]);
        instance
    }

    fn restart(&self, instance: &mut Instance, more: &[String]) {
        match instance {
            Instance::Cluster(cluster) => {
                let flags = [&cluster.bootstrap_flags(), more].concat();
                cluster.nodes[0].spawn(&flags);
                cluster.start_all();
            }
            Instance::Standalone(directory, process) => {
                let mut command = program();
                command.arg("replicate").args(more).args(&self.flags);
                command.stderr(File::create(directory.path().join("log")).unwrap());
                *process = Some(Process::spawn(command.current_dir(&directory)).unwrap());
                until("the application runs", || {
                    fs::remove_file(directory.path().join("started")).ok()
                });
            }
        }
    }

    /// Returns the rows in the newest state of the backup.
    fn rows(&self) -> Option<String> {
        let (backup, to) = (self.backup(), self.directory.path().join("check.db"));
        if self.method == Method::Scheduled {
            fs::copy(backup.join("app.db"), &to).ok()?;
        } else {
            let restored = sqlrep(&["restore", "-force", "-o", text(&to), text(&backup)], "");
            restored.code.filter(|code| *code == 0)?;
        }
        rows(&to)
    }

    /// Runs `replicate -once`, and returns its exit code.
    fn replicate(&self, database: &Path) -> i32 {
        let backup = self.backup();
        let run = sqlrep(&["replicate", "-once", text(database), text(&backup)], "");
        run.code.unwrap()
    }

    fn until_backed_up(&self, expected: &str) {
        until(&format!("the backup has the rows {expected}"), || {
            self.rows().filter(|rows| rows == expected)
        });
    }
}

impl Instance {
    fn insert(&self, id: u32) {
        match self {
            Self::Cluster(cluster) => {
                cluster.nodes[0].execute_ok(CREATE);
                cluster.nodes[0].execute_ok(&format!("INSERT INTO t VALUES ({id})"));
            }
            Self::Standalone(directory, _) => insert(&directory.path().join("app.db"), id),
        }
    }

    fn execute(&self, sql: &str) {
        let Self::Cluster(cluster) = self else {
            unreachable!("only the tests of clusters call this");
        };
        cluster.nodes[0].execute_ok(sql);
    }

    fn log(&self) -> String {
        match self {
            Self::Cluster(cluster) => cluster.nodes.iter().map(|node| node.stderr()).collect(),
            Self::Standalone(directory, _) => {
                fs::read_to_string(directory.path().join("log")).unwrap()
            }
        }
    }

    /// Stops one process after the other, and checks their exit codes.
    #[track_caller]
    fn stop(&mut self, code: i32) {
        let statuses = match self {
            Self::Cluster(cluster) => cluster.nodes.iter_mut().map(|node| node.stop()).collect(),
            Self::Standalone(_, process) => vec![terminate(process.take().unwrap())],
        };
        for status in statuses {
            assert_eq!(status.code(), Some(code), "{}", self.log());
        }
    }
}

impl Drop for Instance {
    /// Killing `replicate` would leave its application running.
    fn drop(&mut self) {
        if let Self::Standalone(_, process) = self {
            process.take().map(terminate);
        }
    }
}

fn terminate(mut process: Process) -> std::process::ExitStatus {
    process.signal(Signal::TERM).unwrap();
    process.wait_timeout(LIMIT).unwrap().unwrap()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn insert(database: &Path, id: u32) {
    let sql = format!("{CREATE}; INSERT INTO t VALUES ({id})");
    Connection::open(database)
        .unwrap()
        .execute_batch(&sql)
        .unwrap();
}

fn rows(database: &Path) -> Option<String> {
    let database = Connection::open(database).unwrap();
    database
        .query_row("SELECT group_concat(id) FROM t", [], |row| row.get(0))
        .ok()
}

/// Returns the flag that a rejection recommends.
fn takeover_flag(log: &str) -> String {
    let flag = &log[log.rfind("--backup-takeover=").expect(log)..];
    flag.split_whitespace().next().unwrap().to_owned()
}

fn a_stale_successor_needs_a_takeover(method: Method) {
    let (site, mut owner) = Site::with_owner(method);
    let mut successor = site.start(1);
    owner.insert(2);
    owner.stop(0);
    successor.insert(3);
    successor.stop(1);
    assert_eq!(site.rows().unwrap(), "1,2");

    let flag = takeover_flag(&successor.log());
    site.restart(&mut successor, &[flag]);
    successor.stop(0);
    assert_eq!(site.rows().unwrap(), "1,3");
}

fn a_drill_that_writes_never_takes_the_destination(method: Method) {
    let (site, mut owner) = Site::with_owner(method);
    let mut drill = site.start(1);
    drill.insert(9);
    drill.stop(1);
    owner.stop(0);
    site.restart(&mut drill, &[]);
    drill.stop(1);
    assert!(drill.log().contains("still running"), "{}", drill.log());
    site.restart(&mut owner, &[]);
    owner.insert(2);
    owner.stop(0);
    assert_eq!(site.rows().unwrap(), "1,2");
}

fn an_owner_returns_until_its_successor_has_written(method: Method) {
    let (site, mut owner) = Site::with_owner(method);
    owner.stop(0);
    site.start(1).stop(0);
    let _drill = site.start(1);
    site.restart(&mut owner, &[]);
    owner.insert(2);
    owner.stop(0);
    assert_eq!(site.rows().unwrap(), "1,2");

    site.restart(&mut owner, &[]);
    let now_ms = sqlrep_env::Env::real().clock.wall().0;
    let before_successor = jiff::Timestamp::from_millisecond(now_ms.cast_signed()).unwrap();
    let mut successor = site.start(1);
    owner.stop(0);
    successor.insert(3);
    successor.stop(0);
    site.restart(&mut owner, &[]);
    owner.stop(1);
    assert_eq!(site.rows().unwrap(), "1,2,3");

    if method != Method::Scheduled {
        let before = format!("-timestamp={before_successor}");
        let (_directory, history) = restore(&site.backup(), &[&before]);
        assert_eq!(rows(&history).unwrap(), "1,2");
    }
    let flag = takeover_flag(&owner.log());
    site.restart(&mut owner, &[flag]);
    owner.stop(0);
    assert_eq!(site.rows().unwrap(), "1,2");
}

fn a_graceful_stop_completes_the_backup_and_releases_the_lease(method: Method) {
    let site = Site::new(method, "1h");
    for (id, expected) in [(1, "1"), (2, "1,2")] {
        let mut instance = site.start(3);
        instance.insert(id);
        instance.stop(0);
        assert_eq!(site.rows().as_deref(), Some(expected));
        for name in ["lock.json", ".app.db.lock.json"] {
            if let Ok(lease) = fs::read_to_string(site.backup().join(name)) {
                assert!(lease.contains("1970-"), "{lease}");
            }
        }
    }
}

macro_rules! test_every_method {
    ($($name:ident),+) => {$(
        mod $name {
            #[test]
            fn continuous() {
                super::$name(super::Method::Continuous);
            }

            #[test]
            fn scheduled() {
                super::$name(super::Method::Scheduled);
            }

            #[test]
            fn standalone() {
                super::$name(super::Method::Standalone);
            }
        }
    )+};
}

test_every_method!(
    a_stale_successor_needs_a_takeover,
    a_drill_that_writes_never_takes_the_destination,
    an_owner_returns_until_its_successor_has_written,
    a_graceful_stop_completes_the_backup_and_releases_the_lease
);

#[test]
fn the_last_node_fails_if_the_destination_is_unavailable() {
    for method in [Method::Continuous, Method::Scheduled] {
        let (site, mut owner) = Site::with_owner(method);
        until("a file has replaced the destination", || {
            fs::remove_dir_all(site.backup()).ok()?;
            fs::write(site.backup(), "").ok()
        });
        owner.insert(2);
        owner.stop(1);
        assert!(owner.log().contains("backup is incomplete"));
    }
}

#[test]
fn only_the_owner_replicates_an_older_restored_state() {
    let site = Site::new(Method::Standalone, "1s");
    let (backup, owner) = (site.backup(), site.directory.path().join("app.db"));
    let replicate = |database: &Path| site.replicate(database);
    for id in [1, 2] {
        insert(&owner, id);
        assert_eq!(replicate(&owner), 0);
    }
    let older = "-txid=0000000000000002";
    let (_directory, elsewhere) = restore(&backup, &[older]);
    assert_eq!(replicate(&elsewhere), 1);
    assert_eq!(site.rows().unwrap(), "1,2");

    let restored = sqlrep(
        &[
            "restore",
            "-force",
            older,
            "-o",
            text(&owner),
            text(&backup),
        ],
        "",
    );
    assert_eq!((restored.code, replicate(&owner)), (Some(0), 0));
    assert_eq!(site.rows().unwrap(), "1");

    let (_directory, migrated) = restore(&backup, &[]);
    insert(&migrated, 3);
    assert_eq!(replicate(&migrated), 0);
    assert_eq!(site.rows().unwrap(), "1,3");
}

#[test]
fn an_unrelated_database_needs_a_takeover_to_replace_a_standalone_backup() {
    check_unrelated_database(Method::Standalone);
}

#[test]
fn an_unrelated_database_needs_a_takeover_to_replace_the_backup_of_a_cluster() {
    check_unrelated_database(Method::Continuous);
}

fn check_unrelated_database(method: Method) {
    let (site, mut owner) = Site::with_owner(method);
    owner.stop(0);
    let (backup, other) = (site.backup(), site.directory.path().join("other.db"));
    insert(&other, 9);
    let rejected = sqlrep(&["replicate", "-once", text(&other), text(&backup)], "");
    assert_eq!(rejected.code, Some(1), "{}", rejected.err);
    assert_eq!(site.rows().unwrap(), "1");

    let flag = takeover_flag(&rejected.err);
    let command = ["replicate", "-once", &flag, text(&other), text(&backup)];
    assert_eq!(sqlrep(&command, "").code, Some(0));
    assert_eq!(site.rows().unwrap(), "9");
}

#[test]
fn a_plain_copy_of_a_restored_file_is_a_successor() {
    let (site, mut owner) = Site::with_owner(Method::Standalone);
    let copy = |name: &str| {
        let (_directory, restored) = restore(&site.backup(), &[]);
        let path = site.directory.path().join(name);
        fs::write(&path, fs::read(restored).unwrap()).unwrap();
        path
    };
    let outdated = copy("outdated.db");
    owner.insert(2);
    owner.stop(0);
    assert_eq!(site.replicate(&outdated), 1);
    insert(&outdated, 9);
    assert_eq!(site.replicate(&outdated), 1);
    assert_eq!(site.rows().unwrap(), "1,2");

    let newest = copy("newest.db");
    assert_eq!(site.replicate(&newest), 0);
    insert(&newest, 3);
    assert_eq!(site.replicate(&newest), 0);
    assert_eq!(site.rows().unwrap(), "1,2,3");
}

#[test]
fn an_unmarked_database_that_has_met_the_owner_needs_a_takeover() {
    let (site, mut owner) = Site::with_owner(Method::Standalone);
    let other = site.directory.path().join("other.db");
    insert(&other, 9);
    assert_eq!(site.replicate(&other), 1);
    owner.stop(0);
    assert_eq!(site.replicate(&other), 1);
    assert_eq!(site.rows().unwrap(), "1");
}

#[test]
fn a_restore_that_found_no_backup_does_not_grant_a_later_one() {
    let site = Site::new(Method::Standalone, "1s");
    let [first, second] = ["a.db", "b.db"].map(|name| site.directory.path().join(name));
    let backup = format!("file://{}", text(&site.backup()));
    for (id, database) in [(1, &first), (2, &second)] {
        let command = ["restore", "-if-db-not-exists", "-if-replica-exists"];
        let paths = ["-o", text(database), &backup];
        assert_eq!(sqlrep(&[command, paths].concat(), "").code, Some(0));
        insert(database, id);
    }
    assert_eq!([site.replicate(&first), site.replicate(&second)], [0, 1]);
    assert_eq!(site.rows().unwrap(), "1");
}

#[test]
fn a_link_to_a_new_volume_is_restored_and_continues_the_backup() {
    let (site, mut owner) = Site::with_owner(Method::Standalone);
    owner.stop(0);
    let path = |name| site.directory.path().join(name);
    let (link, target) = (path("link.db"), path("volume/app.db"));
    std::os::unix::fs::symlink("volume/app.db", &link).unwrap();
    let backup = format!("file://{}", text(&site.backup()));
    let command = ["restore", "-if-db-not-exists", "-o", text(&link), &backup];
    assert_eq!(sqlrep(&command, "").code, Some(0));
    assert!(link.is_symlink() && target.is_file());
    let before = site.rows().unwrap();
    insert(&link, 77);
    assert_eq!(site.replicate(&link), 0);
    assert_eq!(site.rows().unwrap(), format!("{before},77"));
}

#[test]
fn an_empty_file_that_prevents_a_restore_does_not_replace_the_backup() {
    let (site, mut owner) = Site::with_owner(Method::Standalone);
    owner.stop(0);
    let directory = tempfile::tempdir().unwrap();
    File::create(directory.path().join("app.db")).unwrap();
    let mut other = Instance::Standalone(directory, None);
    site.restart(&mut other, &[]);
    other.stop(1);
    assert_eq!(site.rows().unwrap(), "1");
}

/// Two processes overlap in a deployment without downtime.
#[test]
fn a_second_process_for_the_same_restored_file_is_not_a_rival() {
    let (site, mut owner) = Site::with_owner(Method::Standalone);
    let mut successor = site.start(1);
    until("the successor stands by", || {
        successor.log().find("isn't being backed up")
    });
    owner.stop(0);
    let Instance::Standalone(directory, Some(process)) = &successor else {
        unreachable!("the method is that of a standalone database");
    };
    process.signal(Signal::STOP).unwrap();
    successor.insert(2);
    let code = site.replicate(&directory.path().join("app.db"));
    process.signal(Signal::CONT).unwrap();
    assert_eq!(code, 0);
    successor.insert(3);
    successor.stop(0);
    assert_eq!(site.rows().unwrap(), "1,2,3");
}

#[test]
fn a_stale_successor_without_its_record_needs_a_takeover() {
    for method in [Method::Continuous, Method::Scheduled] {
        let (site, mut owner) = Site::with_owner(method);
        let mut successor = site.start(1);
        successor.stop(0);
        owner.execute("UPDATE t SET id = 2");
        owner.stop(0);
        let files = site.backup().read_dir().unwrap();
        let mut files = files.map(|file| file.unwrap().path());
        fs::remove_file(files.find(|file| text(file).contains("restored-")).unwrap()).unwrap();
        site.restart(&mut successor, &[]);
        successor.insert(2);
        successor.stop(1);
        assert_eq!(site.rows().unwrap(), "2");
    }
}

#[test]
fn a_leader_without_a_majority_stores_the_first_snapshot_of_a_successor() {
    let (site, mut owner) = Site::with_owner(Method::Continuous);
    owner.stop(0);
    let Instance::Cluster(cluster) = &mut site.start(3) else {
        unreachable!("the method is that of a cluster");
    };
    // An outage keeps the snapshot from being stored while there is a majority.
    let away = site.directory.path().join("away");
    fs::rename(site.backup(), &away).unwrap();
    fs::write(site.backup(), "").unwrap();
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (2)");
    let leader = cluster.leader();
    for step in [1, 2] {
        assert!(cluster.nodes[(leader + step) % 3].stop().success());
    }
    fs::remove_file(site.backup()).unwrap();
    fs::rename(away, site.backup()).unwrap();
    let leader = &mut cluster.nodes[leader];
    assert!(leader.stop().success(), "{}", leader.stderr());
    assert_eq!(site.rows().unwrap(), "1,2");
}

#[test]
fn an_outdated_load_does_not_undo_a_deletion_in_an_upload() {
    let (mut site, mut owner) = Site::with_owner(Method::Scheduled);
    owner.stop(0);
    site.flags.truncate(1);
    let outdated = site.directory.path().join("outdated.db");
    insert(&outdated, 1);
    insert(&outdated, 2);
    let mut cluster = Cluster::with_flags(1, &[&site.flags[0]]);
    cluster.nodes[0].spawn(&site.flags);
    until("the empty cluster waits", || {
        cluster.nodes[0].stderr().find("serves no clients")
    });
    let loaded = cluster.nodes[0].upload("/db/load", &fs::read(outdated).unwrap());
    assert_eq!(loaded.unwrap().status, 200);
    Instance::Cluster(cluster).stop(1);
    assert_eq!(site.rows().unwrap(), "1");
}

#[test]
fn outdated_initial_data_does_not_undo_a_deletion_in_an_upload() {
    check_outdated_initial_data("DELETE FROM t WHERE id = 2", true);
}

#[test]
fn outdated_initial_data_does_not_undo_a_deletion_in_an_upload_without_an_owner() {
    check_outdated_initial_data("DELETE FROM t WHERE id = 2", false);
}

#[test]
fn outdated_initial_data_does_not_undo_a_schema_change_in_an_upload() {
    check_outdated_initial_data("CREATE VIEW v AS SELECT 1", true);
}

fn check_outdated_initial_data(change: &str, has_owner: bool) {
    let mut site = Site::new(Method::Scheduled, "20ms");
    let seed = site.directory.path().join("seed.db");
    insert(&seed, 1);
    insert(&seed, 2);
    site.flags[1] = format!("--init-from={}", seed.display());
    let mut owner = site.start(1);
    owner.execute(change);
    owner.stop(0);
    if !has_owner {
        fs::remove_file(site.backup().join(".app.db.owner.json")).unwrap();
    }
    let upload = || fs::read(site.backup().join("app.db")).unwrap();
    let before = upload();
    site.start(1).stop(1);
    assert!(upload() == before);

    // The bytes differ from the upload's, but the contents don't.
    let sql = format!("{change}; CREATE TABLE dropped (v); DROP TABLE dropped");
    Connection::open(&seed)
        .unwrap()
        .execute_batch(&sql)
        .unwrap();
    let mut successor = site.start(1);
    successor.insert(3);
    successor.stop(0);
    assert_eq!(site.rows().unwrap(), rows(&seed).unwrap() + ",3");
}

#[test]
fn a_continuous_restore_inherits_an_equal_upload_with_a_later_index() {
    let mut site = Site::new(Method::Scheduled, "1h");
    let config = site.directory.path().join("auto-backup");
    let vacuumed = fs::read_to_string(&config)
        .unwrap()
        .replacen('{', r#"{"vacuum":true,"#, 1);
    fs::write(config, vacuumed).unwrap();
    let continuous = Site::new(Method::Continuous, "20ms");
    site.flags.truncate(1);
    site.flags.extend_from_slice(&continuous.flags);
    let mut owner = site.start(1);
    owner.insert(1);
    owner.execute("CREATE TABLE dropped (v)");
    owner.execute("DROP TABLE dropped");
    owner.stop(0);
    // An election advances the log index, which only the next upload records.
    site.restart(&mut owner, &[]);
    owner.stop(0);
    site.start(1).stop(0);
    site.restart(&mut owner, &[]);
    owner.stop(0);

    let mut successor = site.start(1);
    successor.execute("UPDATE t SET id = 2");
    successor.stop(0);
    assert_eq!(site.rows().unwrap(), "2");
}

#[test]
fn a_leader_that_hands_over_succeeds_although_the_destination_is_unavailable() {
    let site = Site::new(Method::Continuous, "20ms");
    let Instance::Cluster(cluster) = &mut site.start(3) else {
        unreachable!("the method is that of a cluster");
    };
    until("a file has replaced the destination", || {
        fs::remove_dir_all(site.backup()).ok()?;
        fs::write(site.backup(), "").ok()
    });
    cluster.nodes[0].execute_ok(CREATE);
    let leader = cluster.leader();
    let leader = &mut cluster.nodes[leader];
    assert!(leader.stop().success(), "{}", leader.stderr());
}
