//! An application gets the database that its marker stands for, or an error.

use super::application::Application::{self, Bundled};
use super::application::Library;
use super::mounted::Mounted;
use crate::backups::continuous::write_durably;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use rusqlite::ffi::SQLITE_CANTOPEN;
use serde_json::json;
use sqlrep_pages_wire::Marker;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CREATE: &str = "CREATE TABLE t AS SELECT 'kept' v";
const READ: &str = "SELECT v FROM t";
const REMEDY: &str = "delete the marker";

fn path(node: &NodeProcess) -> PathBuf {
    node.directory.with_extension("db")
}

fn flag(name: &str, value: &Path) -> String {
    format!("--{name}={}", value.display())
}

fn marker(node: &NodeProcess) -> Marker {
    Marker::parse(&fs::read(path(node)).unwrap()).unwrap()
}

fn set_wait(node: &NodeProcess, wait: Duration) {
    let mut marker = marker(node);
    marker.wait = wait;
    fs::write(path(node), marker.to_text().unwrap()).unwrap();
}

fn spawn(node: &mut NodeProcess, more: &[String]) {
    let flags = ["--mode=page".to_owned(), flag("mount", &path(node))];
    node.spawn(&[&flags, more].concat());
}

fn wait_until_mounted(node: &mut NodeProcess) {
    until("the marker names the node's cluster", || {
        node.assert_running();
        (node.is_ready() && node.status()["sqlrep"]["cluster"] == marker(node).cluster)
            .then_some(())
    });
}

fn start(node: &mut NodeProcess, more: &[String]) {
    spawn(node, more);
    wait_until_mounted(node);
}

/// Returns the last line that a node logs before it fails.
fn failed_start(node: &mut NodeProcess, more: &[String]) -> String {
    spawn(node, more);
    assert!(!node.wait_for_exit().success());
    node.stderr().lines().last().unwrap().to_owned()
}

fn lose_data(node: &mut NodeProcess) {
    node.kill();
    fs::remove_dir_all(&node.directory).unwrap();
}

/// Waits until the status, the metrics and the log report a problem.
fn wait_for_report(node: &NodeProcess, problem: &str) {
    until(problem, || {
        let status = node.status();
        let failing = status["sqlrep"]["tasks"]["mount_check"]["failing"].as_str()?;
        (failing.contains(problem) && node.stderr().contains(problem)).then_some(())
    });
    let (_, metrics) = node.get("/metrics").unwrap();
    assert!(metrics.contains("\nsqlrep_mount_check_failing 1\n"));
}

#[test]
fn lost_marker_is_never_replaced_by_a_local_database() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let (path, local) = (path(node), node.directory.with_extension("local"));
    Bundled.open(&local).run(CREATE);
    start(node, &[]);
    let assert_guarded = || {
        fs::remove_file(&path).unwrap();
        assert_eq!(Bundled.try_open(&path).err(), Some(SQLITE_CANTOPEN));
        assert!(!path.exists());
        fs::copy(&local, &path).unwrap();
        assert_eq!(Bundled.try_open(&path).err(), Some(SQLITE_CANTOPEN));
    };
    // A running node would create the marker again.
    node.pause();
    assert_guarded();
    node.resume();
    assert!(node.stop().success());
    assert_guarded();
}

#[test]
fn moved_out_database_is_an_ordinary_file() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    start(node, &[]);
    let application = Application::python();
    application.open(path(node)).run(CREATE);
    let address = format!("--addr=http://{}", node.http);
    let move_out = || sqlrep(&["backup", path(node).to_str().unwrap(), &address], "");
    // The library keeps its link to the node between connections.
    let run = move_out();
    assert!(run.code == Some(1) && run.err.contains("in use"), "{run:?}");
    drop(application);
    let run = move_out();
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(node.stop().success());
    assert_eq!(Bundled.open(path(node)).run(READ), "kept");
}

#[test]
fn mount_in_use_is_not_moved_out() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    start(node, &[]);
    let connection = Bundled.open(path(node));
    connection.run(CREATE);
    let run = sqlrep(
        &["backup", path(node).to_str().unwrap(), "--addr", &node.http],
        "",
    );
    assert!(run.code == Some(1) && run.err.contains("in use"), "{run:?}");
    Bundled.open(path(node)).run("UPDATE t SET v = 'shared'");
    assert_eq!(connection.run(READ), "shared");
}

#[test]
fn restore_replaces_neither_a_mount_in_use_nor_a_pipe() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup").display().to_string();
    start(node, &[format!("--backup={backup}")]);
    let connection = Bundled.open(path(node));
    connection.run(CREATE);
    write_durably(node, "UPDATE t SET v = 'shared'");
    let restore = |file: &Path, flags: &[&str]| {
        let command = ["restore", "-o", file.to_str().unwrap(), &backup];
        sqlrep(&[&command, flags].concat(), "")
    };

    let pipe = directory.path().join("pipe");
    let created = std::process::Command::new("mkfifo").arg(&pipe).status();
    assert!(created.unwrap().success());
    for (file, cause) in [(path(node), "is a mount"), (pipe, "not a regular file")] {
        for flags in [&["--force"][..], &[]] {
            let run = restore(&file, flags);
            assert!(run.code == Some(1) && run.err.contains(cause), "{run:?}");
        }
    }
    assert_eq!(Bundled.open(path(node)).run(READ), "shared");

    drop(connection);
    assert!(node.stop().success());
    assert_eq!(restore(&path(node), &["--force"]).code, Some(0));
}

/// PHP-FPM clears the environment of its workers.
#[test]
fn listed_path_stays_guarded_after_the_environment_is_cleared() {
    let (library, directory) = (Library::new(), tempfile::tempdir().unwrap());
    let path = directory.path().join("absent.db");
    let program = "import os, sqlite3, sys; os.environ.clear(); sqlite3.connect(sys.argv[1])";
    let mut python = library.preloaded("python3");
    python.args(["-c", program]).arg(&path);
    let output = python.env("SQLREP_MARKERS", &path).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("unable to open database file"));
    assert!(!path.exists());
}

#[test]
fn node_recreates_lost_files_and_starts_next_to_a_replaced_marker() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    Bundled.open(path(node)).run(CREATE);
    let flags = [flag("init-from", &path(node))];
    start(node, &flags);
    let (marker, renamed) = (marker(node), node.directory.with_extension("corrupt"));
    let assert_repaired = |node: &NodeProcess| {
        until("the marker is back, and the report has ended", || {
            let is_back = Marker::parse(&fs::read(&marker.path).ok()?).ok()? == marker;
            (is_back && node.status()["sqlrep"]["metrics"]["mount_check_failing"] == 0.0)
                .then_some(())
        });
        assert_eq!(Bundled.open(&marker.path).run(READ), "kept");
    };
    fs::rename(&marker.path, &renamed).unwrap();
    fs::remove_file(&marker.socket).unwrap();
    assert_repaired(node);
    fs::write(&marker.path, "").unwrap();
    assert_repaired(node);

    fs::write(&marker.path, "SQLite format 3\0").unwrap();
    wait_for_report(node, "has been replaced");
    node.kill();
    spawn(node, &flags);
    until("the node is ready", || {
        node.assert_running();
        node.is_ready().then_some(())
    });
    wait_for_report(node, "has been replaced");
    fs::rename(&marker.path, &renamed).unwrap();
    assert_eq!(fs::read(renamed).unwrap(), b"SQLite format 3\0");
    assert_repaired(node);
}

#[test]
#[cfg(target_os = "linux")]
fn a_program_under_the_library_can_neither_copy_nor_destroy_its_marker() {
    let (mut cluster, directory) = (Cluster::new(1), tempfile::tempdir().unwrap());
    let (node, path) = (&mut cluster.nodes[0], directory.path().join("db"));
    node.spawn(&["--mode=page".to_owned(), flag("mount", &path)]);
    until("the node is ready", || node.is_ready().then_some(()));
    assert!(node.stop().success());
    let before = fs::read(&path).unwrap();
    for (script, succeeds) in [
        ("touch db && flock db true && ln -s db link", true),
        ("cp db copy", false),
        ("python3 -c \"open('db', 'r+').read()\"", false),
        ("rm db", false),
        ("rm .db-sqlrep", false),
        ("mv db db.corrupt", false),
        ("echo x > other && mv other db", false),
        ("cp -f other db", false),
        ("echo x > link", false),
        ("echo x >> db", false),
        ("truncate -s 0 db", false),
        ("python3 -c \"open('db', 'r+b', 0).write(b'x')\"", false),
        ("rm link copy other", true),
    ] {
        assert_eq!(
            super::directory::shell(directory.path(), script),
            succeeds,
            "{script}"
        );
        assert_eq!(fs::read(&path).unwrap(), before, "{script}");
    }
}

#[test]
fn new_cluster_takes_a_marker_only_after_it_is_deleted() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    Bundled.open(path(node)).run(CREATE);
    let moving_in = [flag("init-from", &path(node))];
    start(node, &moving_in);
    let before = marker(node);
    lose_data(node);
    for flags in [&[][..], &moving_in, &[]] {
        let error = failed_start(node, flags);
        assert!(error.contains(&before.cluster), "{error}");
        assert!(error.contains(REMEDY), "{error}");
        assert_eq!(marker(node), before);
    }
    fs::remove_file(path(node)).unwrap();
    start(node, &[]);
    let tables = "SELECT count(*) FROM sqlite_schema";
    assert_eq!(Bundled.open(path(node)).run(tables), "0");
}

#[test]
fn node_that_will_reject_its_marker_acknowledges_no_write() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    start(node, &[]);
    node.kill();
    for _ in 0..3 {
        fs::remove_dir_all(&node.directory).unwrap();
        spawn(node, &[]);
        node.expect_exit();
        while node.is_running() {
            let response = node.post("/db/execute", &json!([CREATE]));
            assert!(!matches!(response, Ok((200, _))), "{response:?}");
        }
        assert!(!node.wait_for_exit().success());
        assert!(node.stderr().lines().last().unwrap().contains(REMEDY));
    }
}

#[test]
fn new_cluster_of_several_nodes_serves_no_application() {
    let mut cluster = Mounted::start(&[]);
    cluster.nodes.iter_mut().for_each(wait_until_mounted);
    cluster.nodes.iter_mut().for_each(lose_data);
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok(CREATE);
    for node in &cluster.nodes {
        set_wait(node, Duration::ZERO);
        let connection = Bundled.open(path(node));
        assert!(connection.try_run(READ).is_err());
        wait_for_report(node, REMEDY);
        until("the application is given the remedy", || {
            assert!(connection.try_run(READ).is_err());
            connection.status().contains(REMEDY).then_some(())
        });
    }
}

#[test]
fn restore_through_one_node_takes_the_markers_of_all_nodes() {
    let backup = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(3);
    let with = |name| [cluster.bootstrap_flags(), vec![flag(name, backup.path())]].concat();
    let (backing_up, restoring) = (with("backup"), with("restore-from"));
    let (plain, nodes) = (cluster.bootstrap_flags(), &mut cluster.nodes);
    nodes.iter_mut().for_each(|node| spawn(node, &backing_up));
    nodes.iter_mut().for_each(wait_until_mounted);
    write_durably(&nodes[0], CREATE);
    nodes.iter_mut().for_each(lose_data);

    let early = Bundled.open(path(&nodes[1]));
    for (node, flags) in nodes.iter_mut().zip([&restoring, &plain, &plain]) {
        spawn(node, flags);
    }
    for node in nodes.iter_mut() {
        wait_until_mounted(node);
        assert_eq!(Bundled.open(path(node)).run(READ), "kept");
    }
    assert_eq!(early.run(READ), "kept");

    // The restored cluster made no backups, so the backup is outdated for its markers.
    nodes.iter_mut().for_each(lose_data);
    let error = failed_start(&mut nodes[0], &[flag("restore-from", backup.path())]);
    assert!(error.contains(REMEDY), "{error}");
}

#[test]
fn restored_upload_takes_the_marker() {
    let (directory, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(1));
    let (directory, node) = (directory.path(), &mut cluster.nodes[0]);
    let file = directory.join("config.json");
    let restore = json!({ "type": "file", "sub": { "dir": directory, "name": "app.gz" } });
    let mut backup = restore.clone();
    backup["interval"] = json!("100ms");
    fs::write(&file, backup.to_string()).unwrap();
    Bundled.open(path(node)).run(CREATE);
    let flags = [flag("auto-backup", &file), flag("init-from", &path(node))];
    start(node, &flags);
    until("the database is uploaded", || {
        node.status()["sqlrep"]["tasks"]["auto_backup"]["succeeded_unix_ms"].as_u64()
    });
    lose_data(node);
    fs::write(&file, restore.to_string()).unwrap();
    start(node, &[flag("auto-restore", &file)]);
    assert_eq!(Bundled.open(path(node)).run(READ), "kept");
}

/// A successor uploads nothing until it changes, so its backup still has the previous owner.
#[test]
fn unchanged_successor_is_restored_again() {
    for is_continuous in [true, false] {
        let (directory, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(1));
        let (directory, node) = (directory.path(), &mut cluster.nodes[0]);
        let flags = if is_continuous {
            [flag("backup", directory), flag("restore-from", directory)]
        } else {
            let (backup, restore) = (directory.join("b.json"), directory.join("r.json"));
            let mut config = json!({ "type": "file", "sub": { "dir": directory, "name": "a.gz" } });
            fs::write(&restore, config.to_string()).unwrap();
            config["interval"] = json!("100ms");
            fs::write(&backup, config.to_string()).unwrap();
            [flag("auto-backup", &backup), flag("auto-restore", &restore)]
        };
        start(node, &flags[..1]);
        node.execute_ok(CREATE);
        for _ in 0..3 {
            assert!(node.stop().success());
            fs::remove_dir_all(&node.directory).unwrap();
            start(node, &flags);
            assert_eq!(Bundled.open(path(node)).run(READ), "kept");
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn restored_or_exported_file_takes_the_marker_once() {
    let (backup, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(1));
    let node = &mut cluster.nodes[0];
    start(node, &[flag("backup", backup.path())]);
    write_durably(node, CREATE);
    let file = node.directory.with_extension("copy");
    let (name, loading) = (file.to_str().unwrap(), [flag("init-from", &file)]);
    let address = format!("--addr=http://{}", node.http);
    let restore = ["restore", "-o", name, backup.path().to_str().unwrap()];
    for command in [&restore[..], &["backup", name, &address]] {
        let run = sqlrep(command, "");
        assert_eq!(run.code, Some(0), "{run:?}");
        let program = "import os, sys; print(os.getxattr(sys.argv[1], 'user.sqlrep.cluster'))";
        let mut python = std::process::Command::new("python3");
        let output = python.args(["-c", program, name]).output().unwrap();
        if String::from_utf8_lossy(&output.stderr).contains("not supported") {
            // Without extended attributes, only the rejection can be tested.
            break;
        }
        let expected = format!("b'{}'\n", marker(node).cluster);
        lose_data(node);
        start(node, &loading);
        assert_eq!(Bundled.open(path(node)).run(READ), "kept");
        assert_eq!(output.stdout, expected.as_bytes());
    }
    lose_data(node);
    let error = failed_start(node, &loading);
    assert!(error.contains(REMEDY), "{error}");
}

#[test]
fn moved_in_database_keeps_its_journal_mode() {
    for mode in ["wal", "delete"] {
        let mut cluster = Cluster::new(1);
        let node = &mut cluster.nodes[0];
        let (path, create) = (path(node), format!("PRAGMA journal_mode={mode}; {CREATE}"));
        Bundled.open(&path).run(&create);
        start(node, &[flag("init-from", &path)]);
        assert_eq!(Bundled.open(&path).run("PRAGMA journal_mode"), mode);
    }
}

#[test]
fn write_to_the_original_of_a_moved_in_database_is_reported() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let path = path(node);
    Bundled.open(&path).run(CREATE);
    start(node, &[flag("init-from", &path)]);
    let original = path.with_added_extension("before-sqlrep");
    let metrics = until("the mount has been checked", || {
        let (_, metrics) = node.get("/metrics")?;
        metrics
            .contains("\nsqlrep_mount_check_failing ")
            .then_some(metrics)
    });
    assert!(metrics.contains("\nsqlrep_mount_check_failing 0\n"));
    node.kill();
    Bundled.open(&original).run("CREATE TABLE late (v)");
    start(node, &[]);
    wait_for_report(node, "has been written to");
}

#[test]
fn recovered_cluster_takes_the_markers() {
    let mut cluster = Mounted::start(&[]);
    cluster.nodes.iter_mut().for_each(wait_until_mounted);
    cluster.nodes[0].execute_ok(CREATE);
    cluster.assert_same_checksums();
    assert!(cluster.nodes[0].stop().success());
    cluster.nodes[1..].iter_mut().for_each(lose_data);
    let directory = cluster.nodes[0].directory.clone();
    let run = sqlrep(
        &["recover", "--new-cluster", directory.to_str().unwrap()],
        "",
    );
    assert_eq!(run.code, Some(0), "{run:?}");
    let restart = |cluster: &mut Mounted, node| {
        let before = marker(&cluster.nodes[node]);
        cluster.spawn(node);
        wait_until_mounted(&mut cluster.nodes[node]);
        assert_ne!(marker(&cluster.nodes[node]), before);
        assert_eq!(Bundled.open(&before.path).run(READ), "kept");
    };
    restart(&mut cluster, 0);
    restart(&mut cluster, 1);

    // `peers.json` has no effect while the first node is the only voter.
    cluster.nodes[1].wait_until_joined();
    cluster.nodes[..2].iter_mut().for_each(NodeProcess::kill);
    let peers = json!([{ "id": "1", "address": cluster.nodes[0].raft }]);
    fs::create_dir(directory.join("raft")).unwrap();
    fs::write(directory.join("raft/peers.json"), peers.to_string()).unwrap();
    restart(&mut cluster, 0);
    restart(&mut cluster, 2);
}

/// Follows the way back in `docs/operating/recovery.md`.
#[test]
fn node_that_was_recovered_by_mistake_returns_to_its_cluster() {
    let mut cluster = Mounted::start(&[]);
    cluster.nodes.iter_mut().for_each(wait_until_mounted);
    cluster.nodes[0].execute_ok(CREATE);
    cluster.assert_same_checksums();
    assert!(cluster.nodes[0].stop().success());
    // The node would exit if it reached its former cluster while it starts.
    cluster.nodes[1..].iter().for_each(NodeProcess::pause);
    let directory = cluster.nodes[0].directory.to_str().unwrap();
    let run = sqlrep(&["recover", "--new-cluster", directory], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    start(&mut cluster.nodes[0], &[]);
    cluster.nodes[0].execute_ok("UPDATE t SET v = 'discarded'");

    lose_data(&mut cluster.nodes[0]);
    cluster.nodes[1..].iter().for_each(NodeProcess::resume);
    fs::remove_file(cluster.marker(0)).unwrap();
    cluster.spawn(0);
    wait_until_mounted(&mut cluster.nodes[0]);
    assert_eq!(Bundled.open(cluster.marker(0)).run(READ), "kept");
    assert_eq!(cluster.query_all(READ), json!([["kept"]]));
}

/// A recovered node has its former cluster's ID until it has replayed its log.
#[test]
fn application_that_waits_for_a_recovered_node_connects_to_the_new_cluster() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    start(node, &[]);
    node.execute_ok(CREATE);
    assert!(node.stop().success());
    let directory = node.directory.to_str().unwrap();
    let run = sqlrep(&["recover", "--new-cluster", directory], "");
    assert_eq!(run.code, Some(0), "{run:?}");

    let connection = Bundled.open(path(node));
    // Slow syncs delay the replay until the application has connected.
    spawn(node, &["--sync-floor=300ms".to_owned()]);
    assert_eq!(connection.run(READ), "kept");
    assert!(node.stop().success());
    start(node, &[]);
    assert_eq!(connection.run(READ), "kept");
}

#[test]
fn removed_node_serves_no_reads_and_the_health_check_needs_a_quorum() {
    let mut cluster = Mounted::start(&["--mount-reads=local"]);
    let (leader, removed) = cluster.leader_and_follower();
    let connection = Bundled.open(cluster.marker(removed));
    connection.run(CREATE);
    let body = json!({ "id": cluster.nodes[removed].id.to_string() });
    let response = cluster.nodes[leader].delete("/remove", &body);
    assert_eq!(response.unwrap().status, 200);
    until("reads fail", || connection.try_run(READ).err());
    assert!(connection.status().contains("was removed"));
    let error = cluster.nodes[removed].rows(READ, "none").unwrap_err();
    assert!(error.contains("was removed"), "{error}");

    let check = "/readyz?sync&timeout=2s";
    assert!(include_str!("../../../../docs/applications/mounts.md").contains(check));
    until("the check passes", || {
        (cluster.nodes[leader].get(check)?.0 == 200).then_some(())
    });
    cluster.nodes[3 - leader - removed].kill();
    assert_eq!(cluster.nodes[leader].get(check).unwrap().0, 503);
}

#[test]
fn failed_move_leaves_the_database_in_place_and_can_be_repeated() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let (path, moving_in) = (path(node), [flag("init-from", &path(node))]);
    Bundled.open(&path).run(CREATE);
    let intact = fs::read(&path).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() / 2..].fill(0xff);
    fs::write(&path, &damaged).unwrap();
    failed_start(node, &moving_in);
    assert!(fs::read(&path).unwrap() == damaged, "the file has changed");

    fs::write(&path, intact).unwrap();
    assert_eq!(Bundled.open(&path).run(READ), "kept");
    start(node, &moving_in);
    assert_eq!(node.rows(READ, "strong"), Ok(json!([["kept"]])));
}

#[test]
fn interrupted_move_into_a_cluster_with_other_data_is_undone() {
    let mut cluster = Cluster::new(2);
    let join = format!("--join={}", cluster.nodes[0].raft);
    let [first, node] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    let (path, moving_in) = (path(node), [flag("init-from", &path(node)), join]);
    Bundled
        .open(&path)
        .run(&format!("PRAGMA journal_mode=WAL; {CREATE}"));
    spawn(node, &moving_in);
    until("the marker is written", || {
        Marker::parse(&fs::read(&path).ok()?).ok()
    });
    node.kill();
    assert_eq!(
        fs::read(node.directory.join("moving-in")).unwrap(),
        b"wal\n"
    );
    let other = first.directory.with_extension("other");
    Bundled
        .open(&other)
        .run("CREATE TABLE t AS SELECT 'other' v");
    start(first, &[flag("init-from", &other)]);
    let error = failed_start(node, &moving_in);
    assert!(error.contains("sqlrep load"), "{error}");
    let connection = Bundled.open(&path);
    assert_eq!(connection.run(READ), "kept");
    assert_eq!(connection.run("PRAGMA journal_mode"), "wal");
    first.execute_ok("DELETE FROM t");
}

#[test]
#[cfg(target_os = "linux")]
fn a_failed_open_names_its_cause_and_the_next_step() {
    use crate::harness::command::{program, without};
    use std::os::unix::fs::PermissionsExt;

    let mut cluster = Mounted::start(&[]);
    let marker = cluster.marker(0).to_owned();
    cluster.nodes[0].kill();
    for (mode, expected) in [(0o600, "start the node that mounts"), (0, "--mount-mode")] {
        fs::set_permissions(&marker, fs::Permissions::from_mode(mode)).unwrap();
        let script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute('SELECT * FROM t')";
        let mut run = program();
        run.args(["run", "--", "python3", "-c", script])
            .arg(&marker);
        let output = without("-dac_override,-dac_read_search", run)
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            said.contains(expected) && !said.contains("delete"),
            "{said}"
        );
    }
}
