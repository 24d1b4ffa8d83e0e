//! Machines that `sqlrep init` of earlier releases has set up.
//!
//! Each archive has the files of one stopped machine under their original paths: the configuration,
//! the data, a backup in `/srv/backup`, the mount `/srv/notes/notes.db`, and systemd's drop-ins.
#![cfg(target_os = "linux")]

use super::{Machine, succeeds};
use crate::compatibility::released::extract;
use rusqlite::{Connection, OpenFlags};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

/// Each directory of an archive, and its place in a test's machine.
const MOVES: [(&str, &str); 4] = [
    ("/etc/sqlrep/", ""),
    ("/var/lib/sqlrep-mounts", "mounts"),
    ("/var/lib/sqlrep", "data"),
    ("/srv", "srv"),
];

const APPLICATION_FILE: &str = "srv/notes/notes.db";

/// Moves a release's files to a new machine, and adjusts the paths and ports in them.
fn unpack(release: &str) -> Machine {
    let (machine, archive) = (Machine::new(), extract(&format!("{release}-machine")));
    for (from, to) in MOVES {
        let from = archive.path().join(from.trim_matches('/'));
        if from.exists() {
            fs::rename(from, machine.path(to).trim_end_matches('/')).unwrap();
        }
    }
    let adjust = |text: &str| {
        let mut text = text.replace("127.0.0.1:4001", &machine.node.http);
        text = text.replace("127.0.0.1:4002", &machine.node.raft);
        for (from, to) in MOVES {
            for before in ['"', ' '] {
                let to = machine.path(to);
                text = text.replace(&format!("{before}{from}"), &format!("{before}{to}"));
            }
        }
        text
    };
    let file = machine.path(APPLICATION_FILE);
    if Path::new(&file).is_symlink() {
        fs::remove_file(&file).unwrap();
        symlink(machine.path("mounts/markers/notes.db"), &file).unwrap();
    }
    for name in [
        "sqlrep.toml",
        "profile.toml",
        "application.json",
        APPLICATION_FILE,
    ] {
        let path = machine.path(name);
        if Path::new(&path).exists() {
            fs::write(&path, adjust(&fs::read_to_string(&path).unwrap())).unwrap();
        }
    }
    machine
}

/// Starts a release's machine, writes through its mount, and joins it with its secret.
fn start_and_join(release: &str) -> [Machine; 2] {
    let mut first = unpack(release);
    first.start(&[]);
    let script = "import sqlite3, sys
sqlite3.connect(sys.argv[1], timeout=60).executescript('INSERT INTO t VALUES (1)')";
    let file = first.path(APPLICATION_FILE);
    succeeds(first.run(&["run", "--", "python3", "-c", script, &file]));

    let mut second = Machine::new();
    succeeds(second.init(&[
        &format!("--join={}", first.node.raft),
        &format!("--secret={}", first.path("cluster-secret")),
        "--no-service",
    ]));
    // The secret still names the backup's original directory.
    let config = second.path("sqlrep.toml");
    let text = fs::read_to_string(&config).unwrap();
    assert!(text.contains(r#"backup = "/srv/backup""#), "{text}");
    fs::write(config, text.replace("/srv", &first.path("srv"))).unwrap();
    second.start(&[]);
    let rows = second.sql("SELECT group_concat(x) FROM t");
    assert!(rows.contains("kept,1"), "{rows}");
    first.wait_for_status("up to date");
    [first, second]
}

#[test]
fn a_machine_of_cc58f3e_starts_and_its_secret_adds_another() {
    start_and_join("cc58f3e");
}

#[test]
fn a_machine_of_8232460_starts_and_its_secret_adds_another() {
    start_and_join("8232460");
}

#[test]
fn a_machine_of_43452b6_starts_and_its_secret_adds_another() {
    start_and_join("43452b6");
}

#[test]
fn a_machine_of_7eda2c3_starts_and_its_service_moves_out() {
    let [first, _second] = start_and_join("7eda2c3");
    // The record names the recorded machine's user, whom only root could give the file.
    let record = first.path("application.json");
    let mut fields: serde_json::Value =
        serde_json::from_slice(&fs::read(&record).unwrap()).unwrap();
    fields["files"][0]["owner"].take();
    fs::write(&record, fields.to_string()).unwrap();

    succeeds(first.run(&["init", "move-out", "--dir", &first.path("")]));
    // Other tests register the library as the default VFS.
    let file = first.path(APPLICATION_FILE);
    let sqlite = Connection::open_with_flags_and_vfs(file, OpenFlags::default(), "unix").unwrap();
    let rows = sqlite.query_one("SELECT group_concat(x) FROM t", [], |row| row.get(0));
    assert_eq!(rows, Ok("kept,1".to_owned()));
}
