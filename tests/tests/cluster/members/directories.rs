//! A node rejects a data directory that is foreign or not writable, states the reason, and loses no
//! data.

use crate::clients::invalid_input::{assert_fails, copy_directory};
use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, binary, run};
use crate::harness::process::NodeProcess;
use serde_json::json;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// Returns the cluster ID from `/status`.
fn cluster_id(cluster: &Cluster) -> String {
    let status = cluster.nodes[0].status();
    status["sqlrep"]["cluster"].as_str().unwrap().to_owned()
}

/// If a node of another cluster replaced a member, it would serve clients from the wrong data.
#[test]
fn directory_of_another_cluster_is_rejected_with_both_cluster_ids() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    cluster.nodes[0].execute_ok("INSERT INTO ledger VALUES (1)");
    let mut foreign = Cluster::new(1);
    foreign.start_all();
    foreign.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    foreign.nodes[0].execute_ok("INSERT INTO ledger VALUES (9)");
    let (ours, theirs) = (cluster_id(&cluster), cluster_id(&foreign));
    assert_ne!(ours, theirs);
    assert!(foreign.nodes[0].stop().success());

    assert!(cluster.nodes[0].stop().success());
    let own = cluster.nodes[0].directory.clone();
    let aside = own.with_file_name("aside");
    std::fs::rename(&own, &aside).unwrap();
    copy_directory(&foreign.nodes[0].directory, &own);
    let bootstrap_flags = cluster.bootstrap_flags();
    let bootstrap_flags: Vec<&str> = bootstrap_flags.iter().map(String::as_str).collect();
    let run = cluster.nodes[0].run_to_exit(&bootstrap_flags);
    assert_fails(&run, 3, &format!("node 1 belongs to cluster {theirs}"));
    assert_fails(&run, 3, &format!("to cluster {ours}"));
    assert_fails(&run, 3, "restore this node's own data directory");

    // Both directories are unchanged.
    foreign.nodes[0].directory.clone_from(&own);
    foreign.nodes[0].spawn(&[]);
    foreign.wait_until_ready();
    let rows = foreign.nodes[0].rows("SELECT id FROM ledger", "strong");
    assert_eq!(rows.unwrap(), json!([[9]]));
    assert!(foreign.nodes[0].stop().success());
    std::fs::remove_dir_all(&own).unwrap();
    std::fs::rename(&aside, &own).unwrap();
    cluster.start_all();
    cluster.nodes[0].execute_ok("INSERT INTO ledger VALUES (2)");
    cluster.check_ledger(&[1, 2].into(), &[].into());
}

/// ID of the user and group `nobody`, which own no files on most systems.
const NOBODY: u32 = 65534;

fn set_permissions(path: &Path, mode: u32) {
    std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Runs a node as a user to whom file permissions apply: the current user, or `nobody` if the
/// current user is root. That user must be able to read `program`.
fn run_unprivileged(node: &NodeProcess, program: &Path) -> Run {
    let mut command = Command::new(program);
    let original = node.command(&[]);
    // These variables keep the node away from cloud metadata services; see `.cargo/without-cloud`.
    let disables_cloud = |name: &str| {
        let prefixes = ["AWS_", "AZURE_", "GCE_", "IDENTITY_"];
        prefixes.iter().any(|prefix| name.starts_with(prefix))
    };
    command
        .args(original.get_args())
        .env_clear()
        .envs(std::env::vars().filter(|(name, _)| disables_cloud(name)))
        .current_dir("/");
    if crate::harness::command::is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    run(command, "")
}

#[test]
fn unwritable_directory_is_rejected_with_advice() {
    let temp_dir = tempfile::tempdir().unwrap();
    set_permissions(temp_dir.path(), 0o755);
    let program = temp_dir.path().join("sqlrep");
    std::fs::copy(binary(), &program).unwrap();
    set_permissions(&program, 0o755);
    let cluster = Cluster::new(1);
    let mut node = cluster.new_node(1);
    let rejected = |node: &NodeProcess, expected: &str| {
        let run = run_unprivileged(node, &program);
        let directory = node.directory.display();
        assert_fails(
            &run,
            3,
            &format!("cannot access the data directory {directory}"),
        );
        assert_fails(&run, 3, expected);
        assert_fails(&run, 3, "Permission denied");
        assert_fails(&run, 3, "make it owned by the user that runs sqlrep");
    };
    let locked = temp_dir.path().join("locked");
    std::fs::create_dir(&locked).unwrap();
    set_permissions(&locked, 0o555);
    node.directory.clone_from(&locked);
    rejected(&node, "failed to open lock");
    node.directory = locked.join("below");
    rejected(&node, "failed to create the directory");
    assert_eq!(std::fs::read_dir(&locked).unwrap().count(), 0);

    // Simulate a directory that another user has initialized. Its files are inaccessible, which
    // must not be reported as corruption.
    let used = temp_dir.path().join("used");
    std::fs::create_dir(&used).unwrap();
    set_permissions(&used, 0o777);
    for name in ["log", "db", "tmp"] {
        std::fs::create_dir(used.join(name)).unwrap();
        set_permissions(&used.join(name), 0o555);
    }
    node.directory = used;
    rejected(&node, "failed to open");
    set_permissions(&locked, 0o755);
}
