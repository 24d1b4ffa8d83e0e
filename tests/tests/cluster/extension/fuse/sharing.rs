//! The daemon's options for shared storage and for programs without privileges.

use super::{Mounted, clean_command, number, open, path_on};
use crate::harness::command::{binary, is_root, program, run, sqlrep};
use crate::harness::waiting::until;
use sqlrep_launcher::Process;
use std::fs::{self, Permissions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;

const INSERT: &str = "import sqlite3, sys
sqlite3.connect(sys.argv[1], timeout=60).executescript('INSERT INTO t VALUES (8)')";

fn mount(cluster: &Mounted, node: usize, path: &Path, flags: &[&str]) -> Command {
    let mut command = program();
    command.arg("mount").args(flags);
    command.arg(cluster.marker(node)).arg(path).arg("--");
    command
}

fn create(path: &Path) {
    let sql = "CREATE TABLE t AS SELECT 7 AS x";
    open(path).unwrap().execute_batch(sql).unwrap();
}

/// Exports the cluster's database to `path`, and returns the sum of its rows.
fn move_out(cluster: &Mounted, path: &Path) -> i64 {
    let address = format!("--addr={}", cluster.nodes[0].client.http);
    let exported = sqlrep(&["backup", &address, path.to_str().unwrap()], "");
    assert!(exported.err.contains("was a mount"), "{exported:?}");
    number(&open(path).unwrap(), "SELECT sum(x) FROM t").unwrap()
}

/// Each daemon has its own mount namespace, in which its local directory is a new file system.
#[test]
#[ignore = "needs FUSE and root"]
fn daemons_of_root_that_start_together_move_a_shared_file_in_once() {
    assert!(is_root(), "only root can create a mount namespace");
    let cluster = Mounted::start(&[]);
    let root = tempfile::tempdir().unwrap();
    let (shared, local) = (root.path().join("shared"), root.path().join("local"));
    fs::create_dir(&shared).unwrap();
    fs::create_dir(&local).unwrap();
    let path = shared.join("app.db");
    create(&path);
    let start = |node| {
        let flag = format!("--local-dir={}", local.display());
        let mut command = clean_command("unshare");
        command.args([
            "--mount",
            "sh",
            "-c",
            r#"mount -t tmpfs tmpfs "$0" && exec "$@""#,
        ]);
        command.arg(&local).arg(binary());
        command.args(mount(&cluster, node, &path, &[&flag]).get_args());
        command.args(["python3", "-c", INSERT]).arg(&path);
        let done = run(command, "");
        assert_eq!(done.code, Some(0), "{done:?}");
    };
    std::thread::scope(|scope| {
        for node in 0..3 {
            scope.spawn(move || start(node));
        }
    });
    let entries = fs::read_dir(&shared).unwrap();
    let mut names = Vec::from_iter(entries.map(|it| it.unwrap().file_name()));
    names.sort();
    assert_eq!(names, ["app.db", "app.db.before-sqlrep"]);
    assert!(fs::read_link(&path).unwrap().starts_with(&local));

    let mut command = mount(
        &cluster,
        0,
        &path,
        &["--local-dir", local.to_str().unwrap()],
    );
    command.args([binary(), "backup"]).arg(&path);
    let in_use = run(command, "");
    assert!(in_use.err.contains("this mount is in use"), "{in_use:?}");
    assert_eq!(move_out(&cluster, &path), 7 + 3 * 8);
}

#[test]
#[ignore = "needs FUSE"]
fn no_command_follows_the_link_of_a_mount_into_the_directory_of_its_daemon() {
    let cluster = Mounted::start(&[]);
    let root = tempfile::tempdir().unwrap();
    let [path, link, source] = ["app.db", "link.db", "source.db"].map(|it| root.path().join(it));
    create(&path);
    let mut command = mount(&cluster, 0, &path, &[]);
    command.args(["python3", "-c", INSERT]).arg(&path);
    assert_eq!(run(command, "").code, Some(0));
    symlink("app.db", &link).unwrap();

    create(&source);
    let backup = format!("file://{}", root.path().join("backup").display());
    let replicated = sqlrep(
        &["replicate", "--once", source.to_str().unwrap(), &backup],
        "",
    );
    assert_eq!(replicated.code, Some(0), "{replicated:?}");
    for output in [&path, &link] {
        let restored = sqlrep(&["restore", "-o", output.to_str().unwrap(), &backup], "");
        assert!(restored.err.contains("app.db is a mount"), "{restored:?}");
        assert!(restored.code == Some(1) && !path.exists());
    }

    assert_eq!(move_out(&cluster, &link), 7 + 8);
    assert!(link.is_symlink() && !path.is_symlink());
}

#[test]
#[ignore = "needs FUSE"]
fn the_log_says_why_a_file_cannot_be_created_in_the_mount() {
    let cluster = Mounted::start(&[]);
    let path = path_on(&cluster, 0);
    for (sql, cause) in [
        (
            "ATTACH 'a' AS a; ATTACH 'b' AS b; BEGIN;
             CREATE TABLE a.t (x); CREATE TABLE b.t (x); COMMIT",
            "can't change two attached files",
        ),
        (
            "CREATE TEMP TABLE own AS SELECT file FROM pragma_database_list;
             VACUUM INTO (SELECT file || '.bak' FROM own)",
            "the mount's internal directory",
        ),
    ] {
        let script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])";
        let mut command = mount(&cluster, 0, &path, &[]);
        command.args(["python3", "-c", script]).arg(&path).arg(sql);
        command.current_dir(path.parent().unwrap());
        let done = run(command, "");
        assert!(done.err.contains("unable to open"), "{done:?}");
        assert!(done.err.contains(cause), "{done:?}");
    }
}

#[test]
#[ignore = "needs FUSE and fusermount3"]
fn a_helper_mounts_for_the_daemon_and_unmounts_after_it() {
    let version = Command::new("fusermount3").arg("-V").output();
    version.expect("the helper needs fusermount3");
    let cluster = Mounted::start(&[]);
    let root = tempfile::tempdir().unwrap();
    let [path, local, socket] = ["app.db", "local", "socket"].map(|it| root.path().join(it));
    create(&path);
    let listener = UnixListener::bind(&socket).unwrap();
    let flags = [("local-dir", &local), ("helper", &socket)];
    let flags = flags.map(|(name, path)| format!("--{name}={}", path.display()));
    let mut command = mount(&cluster, 0, &path, &[&flags[0], &flags[1]]);
    command.args(["python3", "-c", INSERT]).arg(&path);
    let mut daemon = Process::spawn(&mut command).unwrap();
    listener.set_nonblocking(true).unwrap();
    let (connection, _) = until("the daemon connects", || listener.accept().ok());
    let mut helper = program();
    helper.arg("fuse-helper").arg(&local);
    let served = helper.stdin(OwnedFd::from(connection)).status().unwrap();
    assert!(served.success() && daemon.wait().unwrap().success());
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.contains(local.to_str().unwrap()), "{mounts}");
    assert_eq!(move_out(&cluster, &path), 7 + 8);
}

#[test]
#[ignore = "needs FUSE"]
fn the_program_of_another_user_has_the_database_but_no_capabilities() {
    let cluster = Mounted::start(&[]);
    let path = path_on(&cluster, 0);
    let reachable = Permissions::from_mode(0o755);
    fs::set_permissions(path.parent().unwrap(), reachable).unwrap();
    let script =
        r#"test -w "$0" && grep -E '^(Uid|Gid|Groups|CapPrm|CapBnd|NoNew)' /proc/self/status"#;
    let mut command = mount(&cluster, 0, &path, &["--user=4711:4712,4713"]);
    command.args(["/bin/sh", "-c", script]).arg(&path);
    let done = run(command, "");
    if !is_root() {
        assert!(done.err.contains("only root"), "{done:?}");
        return;
    }
    assert_eq!(
        Vec::from_iter(done.out.split_whitespace()).join(" "),
        "Uid: 4711 4711 4711 4711 Gid: 4712 4712 4712 4712 Groups: 4713 \
         CapPrm: 0000000000000000 CapBnd: 0000000000000000 NoNewPrivs: 1",
        "{done:?}"
    );
}
