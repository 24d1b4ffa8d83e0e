//! Adding and replacing machines, and renewing their files.

use super::{Machine, fails, succeeds};
use crate::harness::command::run;
use crate::harness::waiting::{LIMIT, until};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

#[test]
fn a_node_that_loses_its_data_rejoins_without_a_working_join_address() {
    let (mut first, [mut second, mut third, mut fourth]) =
        (Machine::first(&[]), [(); 3].map(|()| Machine::new()));
    second.join(&first);
    third.join(&first);
    first.lose_data();
    first.start(&[]);
    assert!(first.sql("SELECT x FROM t").contains("kept"));
    fourth.join(&third);
    first.node.stop();
    succeeds(fourth.run(&["nodes", "remove", &first.node.http]));
    second.lose_data();
    second.start(&[]);
    assert!(second.sql("SELECT x FROM t").contains("kept"));
}

#[test]
fn a_new_cluster_does_not_start_on_an_existing_backup() {
    let (old, new) = (Machine::first(&[]), Machine::new());
    fails(&new.init(&["--backup", &old.bucket()]), "holds a backup");
    assert!(!new.node.directory.exists());
    succeeds(new.init(&[]));
    fails(
        &run(new.node_command(&["--backup", &old.bucket()]), ""),
        "holds a backup",
    );
    fails(&old.init(&[]), "replaces no file");
    fails(&old.init(&["--restore"]), "has the data of a node");
    fails(
        &new.init(&["--restore", "--secret", &old.path("cluster-secret")]),
        "another cluster",
    );
}

#[test]
fn a_stale_secret_is_a_problem_and_a_refreshed_one_has_the_rotated_files() {
    let (mut first, mut stale, fresh) = (Machine::first(&[]), Machine::new(), Machine::new());
    let read = |machine: &Machine, name| fs::read_to_string(machine.path(name)).unwrap();
    let append = |name, text: &str| fs::write(first.path(name), read(&first, name) + text).unwrap();
    append("backup-key", &sqlrep_backup::generate_age_key());
    append("node-secret", "another secret of the nodes\n");
    append("sqlrep.toml", "backup-snapshot-interval = \"720h\"\n");
    fs::write(
        first.path("users.json"),
        read(&first, "users.json").replace("ready", "ui"),
    )
    .unwrap();
    first.node.stop();
    first.start(&[]);
    stale.join(&first);
    stale.wait_for_status("different users files");
    stale.wait_for_status("different backup keys");

    succeeds(first.run(&["init", "secret", "--dir", &first.path("")]));
    succeeds(fresh.init(&[
        "--join",
        &first.node.raft,
        "--secret",
        &first.path("cluster-secret"),
    ]));
    for name in ["backup-key", "node-secret", "users.json"] {
        assert_eq!(read(&fresh, name), read(&first, name));
    }
    assert!(read(&fresh, "sqlrep.toml").contains("720h"));
    fs::write(first.path("backup-key"), "").unwrap();
    fails(
        &first.run(&["init", "secret", "--dir", &first.path("")]),
        "no identity",
    );
}

#[test]
fn the_retention_of_init_applies_to_later_machines() {
    let (mut first, mut second) = (Machine::new(), Machine::new());
    let flags = ["--backup-retention", "30d", "--backup", &first.bucket()];
    fails(&first.init(&flags[..2]), "needs --backup");
    succeeds(first.init(&flags));
    first.start(&[]);
    second.join(&first);
    let settings = succeeds(second.run(&["settings"]));
    assert!(settings.contains("720h"), "{settings}");
}

#[test]
fn a_new_name_reaches_the_running_node_and_later_machines() {
    let (first, mut second) = (Machine::first(&[]), Machine::new());
    let verifies = |machine: &Machine| {
        let mut curl = Command::new("curl");
        curl.args([
            "-sf",
            "--noproxy",
            "*",
            "--cacert",
            &first.path("ca.pem"),
            "--connect-to",
        ]);
        curl.args([
            &format!("::{}", machine.node.http),
            "https://db.test/health",
        ]);
        (run(curl, "").code == Some(0)).then_some(())
    };
    assert_eq!(verifies(&first), None);
    // The command asks to save the secret, which must then have a key that was rotated earlier.
    let keys = |machine: &Machine| fs::read_to_string(machine.path("backup-key")).unwrap();
    let rotated = keys(&first) + &sqlrep_backup::generate_age_key();
    fs::write(first.path("backup-key"), &rotated).unwrap();
    succeeds(first.run(&[
        "init",
        "certificate",
        "--dir",
        &first.path(""),
        "--name=db.test",
    ]));
    until("the node has reloaded its certificate", || verifies(&first));
    second.join(&first);
    assert_eq!(verifies(&second), Some(()));
    assert!(keys(&second) == rotated, "the secret lacks the new key");
    let mode = |name| fs::metadata(first.path(name)).unwrap().mode() & 0o777;
    assert_eq!(["ca.pem", "cluster-secret"].map(mode), [0o644, 0o600]);
}

#[test]
fn a_mount_gets_a_directory_for_its_application() {
    let machine = Machine::new();
    let (file, user) = (
        machine.path("app/db"),
        rustix::process::getuid().as_raw().to_string(),
    );
    fails(
        &machine.init(&["--mount", &file, "--mount-user=no-such-user"]),
        "no user",
    );
    let advice = succeeds(machine.init(&["--mount", &file, "--mount-user", &user]));
    assert!(advice.contains("mount-begin = \"immediate\""), "{advice}");
    assert_eq!(
        fs::metadata(machine.path("app")).unwrap().mode() & 0o7777,
        0o2770
    );
}

#[test]
fn systemd_learns_that_a_node_is_ready_or_waits_for_its_peers() {
    let mut machine = Machine::new();
    succeeds(machine.init(&[]));
    let socket = UnixDatagram::bind(machine.path("notify")).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    // The second start has neither data nor the instruction to form a cluster.
    for last in [
        "READY=1\nSTATUS=",
        "READY=1\nSTATUS=waiting for other nodes",
    ] {
        let mut command = machine.node_command(&[]);
        command.env("NOTIFY_SOCKET", machine.path("notify"));
        machine.node.spawn_as(command);
        let (mut message, mut length) = ([0; 100], 0);
        while message[..length] != *last.as_bytes() {
            length = socket.recv(&mut message).unwrap();
        }
        machine.lose_data();
    }
}

#[test]
fn later_machines_get_the_mode_and_statement_mode_has_no_mount() {
    let [first, second] = [(); 2].map(|()| Machine::new());
    succeeds(first.init(&["--mode=statement"]));
    let secret = first.path("cluster-secret");
    let join = ["--join", &first.node.raft, "--secret", &secret];
    let mount = ["--mount", &second.path("app.db")];
    fails(&second.init(&[&join[..], &mount].concat()), "page mode");
    succeeds(second.init(&join));
    let config = fs::read_to_string(second.path("sqlrep.toml")).unwrap();
    assert!(config.contains("mode = \"statement\""), "{config}");
    let other_mode = [&join[..], &["--mode=page"]].concat();
    fails(&second.init(&other_mode), "replaces no file");
}
