//! Secrets of different ages, and the rotation of the backup's key.

use super::{Machine, fails, succeeds};
use crate::harness::command::{Run, run};
use crate::harness::waiting::until;
use serde_json::Value;
use sqlrep_backup::{BackupKey, generate_age_key};
use std::fs;
use std::process::Command;

impl Machine {
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn renew(&self, words: &[&str]) -> Run {
        self.run(&[&["init"], words, &["--dir", &self.path("")]].concat())
    }

    fn keys(&self) -> Vec<String> {
        let text = self.read("backup-key");
        Vec::from_iter(BackupKey::identities_in(&text).into_iter().map(|it| it.0))
    }

    /// Returns whether the newest state needs each key.
    fn keys_in_use(&self) -> Vec<bool> {
        let key = format!("--backup-key={}", self.path("backup-key"));
        let listed = self.run(&["backups", "--list-keys", "--json", &key, &self.bucket()]);
        let rows: Vec<Value> = serde_json::from_str(&succeeds(listed)).unwrap();
        rows.iter().map(|row| row["newest_files"] != 0).collect()
    }

    fn back_up(&self, database: &str, sql: &str) {
        let url = format!(
            "https://{}/dbs/{database}/db/execute?durable=backup",
            self.node.http
        );
        let user = format!("admin:{}", self.read("admin-password").trim());
        until("the write is backed up", || {
            let mut curl = Command::new("curl");
            curl.args(["-sf", "--noproxy", "*", "--cacert", &self.path("ca.pem")]);
            curl.args(["-u", &user, &url, "-d", &format!("[{sql:?}]")]);
            let done = run(curl, "");
            (done.code == Some(0) && !done.out.contains("error")).then_some(())
        });
    }
}

#[test]
fn a_secret_that_has_lost_a_line_is_rejected_before_anything_is_written() {
    let [first, second] = [(); 2].map(|()| Machine::new());
    succeeds(first.init(&[]));
    let mut text = first.read("cluster-secret");
    text.replace_range(400..480, "\n");
    let damaged = first.path("damaged");
    fs::write(&damaged, text).unwrap();
    let run = second.init(&["--join", &first.node.raft, "--secret", &damaged]);
    fails(&run, "incomplete or damaged");
    assert!(!fs::exists(second.path("ca.pem")).unwrap());
}

#[test]
fn a_repeated_init_names_what_another_secret_would_change() {
    let [first, second] = [(); 2].map(|()| Machine::new());
    succeeds(first.init(&["--backup", &first.bucket()]));
    let secret = first.path("cluster-secret");
    let join = ["--join", &first.node.raft, "--secret", &secret];
    succeeds(second.init(&join));
    succeeds(second.init(&join));
    succeeds(first.renew(&["secret"]));
    succeeds(second.init(&join));
    let before = second.keys();
    for (name, text) in [
        ("node-secret", "another secret of the nodes".to_owned()),
        ("backup-key", generate_age_key()),
        (
            "users.json",
            first.read("users.json").replace("ready", "ui"),
        ),
        ("admin-password", "another".to_owned()),
        (
            "sqlrep.toml",
            first.read("sqlrep.toml") + "backup-snapshot-interval = '9h'",
        ),
    ] {
        assert!(!second.init(&join).err.contains(name), "{name}");
        fs::write(first.path(name), text).unwrap();
        succeeds(first.renew(&["secret"]));
        fails(&second.init(&join), name);
        fails(&second.init(&["--restore", "--secret", &secret]), name);
    }
    assert_eq!(second.keys(), before);
    succeeds(second.init(&join[..2]));
}

#[test]
fn an_outdated_machine_or_secret_discards_no_backup_key() {
    let [first, stale, fresh] = [(); 3].map(|()| Machine::new());
    succeeds(first.init(&["--backup", &first.bucket()]));
    let secret = first.path("cluster-secret");
    let join = ["--join", &first.node.raft, "--secret", &secret];
    succeeds(stale.init(&join));
    succeeds(first.renew(&["backup-key", "--new"]));
    let keys = first.keys();
    assert_eq!(keys[1..], stale.keys());
    fails(
        &first.renew(&["backup-key", "--from", &stale.path("cluster-secret")]),
        "outdated",
    );
    fails(&first.renew(&["backup-key", "--prune"]), "no backup");
    assert_eq!(first.keys(), keys);
    succeeds(stale.renew(&["secret", "--secret", &secret]));
    succeeds(fresh.init(&join));
    assert_eq!(fresh.keys(), keys);

    let keyless = stale.read("sqlrep.toml").replace("backup-key =", "#");
    fs::write(stale.path("sqlrep.toml"), keyless).unwrap();
    succeeds(stale.renew(&["secret", "--secret", &secret]));
    assert!(keys.iter().all(|key| stale.keys().contains(key)));
}

#[test]
fn each_certificate_has_its_own_serial_number() {
    let machine = Machine::new();
    succeeds(machine.init(&[]));
    let serial = || {
        let script = "import _ssl, sys; print(_ssl._test_decode_cert(sys.argv[1])['serialNumber'])";
        let mut python = Command::new("python3");
        python.args(["-c", script, &machine.path("cert.pem")]);
        succeeds(run(python, ""))
    };
    let first = serial();
    succeeds(machine.renew(&["certificate"]));
    assert_ne!(serial(), first);
}

#[test]
fn a_rotation_survives_failovers_and_stores_idle_data_again() {
    let mut first = Machine::first(&["--databases"]);
    let [mut second, mut third, mut rebuilt] = [(); 3].map(|()| Machine::new());
    second.join(&first);
    third.join(&first);
    let password = succeeds(first.run(&["users", "add", "app"]));
    let table = "CREATE TABLE IF NOT EXISTS t AS SELECT 'kept' AS x";
    for name in ["idle", "deleted", "empty", "a", "b"] {
        succeeds(first.run(&["db", "create", name]));
    }
    first.back_up("idle", table);
    first.back_up("deleted", table);
    succeeds(first.run(&["db", "delete", "deleted"]));

    let outdated = first.path("outdated-secret");
    fs::copy(first.path("cluster-secret"), &outdated).unwrap();

    // The leader doesn't use a key that its successor lacks.
    succeeds(first.renew(&["backup-key", "--new"]));
    first.wait_for_status("different backup keys");
    first.back_up("a", table);
    first.node.kill();
    second.back_up("b", table);
    assert_eq!(first.keys_in_use(), [false, true]);

    let secret = first.path("cluster-secret");
    for machine in [&second, &third] {
        succeeds(machine.renew(&["backup-key", "--from", &secret]));
    }
    until("the new key is in use", || {
        first.keys_in_use()[0].then_some(())
    });
    second.node.kill();
    third.node.kill();
    second.node.spawn_as(second.node_command(&[]));
    first.start(&[]);
    until("the old key is out of use", || {
        (first.keys_in_use() == [true, false]).then_some(())
    });
    fails(&first.renew(&["backup-key", "--prune"]), "earlier states");
    let keys = first.read("backup-key");
    fs::write(first.path("backup-key"), "").unwrap();
    first.wait_for_status("no identity");
    for machine in [&first, &second, &third] {
        assert!(!machine.node.stderr().contains("can't be restored"));
    }
    first.node.kill();
    second.node.kill();

    let join = ["--join", &first.node.raft, "--secret", &outdated];
    fails(&Machine::new().init(&join), "use the current");

    let new = first.path("new-key");
    fs::write(&new, BackupKey::identities_in(&keys)[0].1).unwrap();
    succeeds(rebuilt.init(&[
        "--restore",
        "--backup",
        &first.bucket(),
        "--backup-key",
        &new,
    ]));
    rebuilt.start(&[]);
    assert!(rebuilt.accepts("app", &password));
    for name in ["default", "idle", "a", "b"] {
        let rows = rebuilt.run(&["shell", "--database", name, "-c", "SELECT x FROM t"]);
        assert!(succeeds(rows).contains("kept"), "{name}");
    }
    let with_both = Machine::new();
    succeeds(with_both.init(&["--restore", "--secret", &secret, "--backup-key", &new]));
    assert_eq!(with_both.keys(), second.keys());
}
