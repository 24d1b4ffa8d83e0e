//! The databases that an earlier release stored, and their encrypted backup, open without loss.

use super::backups::restored_sum;
use super::{live, names, succeed, write_with};
use crate::backups::continuous::restore;
use crate::compatibility::released::{start_stored, unpack};
use crate::harness::cluster::Cluster;
use crate::harness::mode::{mode, test_in_both_modes};
use rusqlite::Connection;
use serde_json::{Value, json};

const NAMES: [&str; 7] = [
    "default", "Zoë.db", "empty", "late", "limited", "renamed", "template",
];

/// Compares the catalog, the users and each database on each node with what the release had.
fn check(cluster: &Cluster, recorded: &Value) {
    for node in &cluster.nodes {
        assert_eq!(names(node), NAMES);
        for (user, password) in recorded["users"].as_object().into_iter().flatten() {
            // This route verifies a password even though anyone may use the cluster.
            let status = |password: &str| {
                let login = format!("Bearer {user}:{password}");
                let response =
                    node.request_with("GET", "/v1/databases", &[("authorization", &login)], "");
                response.unwrap().status
            };
            assert_eq!(
                [password.as_str().unwrap(), "wrong"].map(status),
                [200, 401]
            );
        }
        for row in live(node) {
            let name = row["name"].as_str().unwrap();
            let limit = (name == "limited").then_some(1 << 20);
            assert_eq!(row["max_db_size"], json!(limit), "{name}");
            if name == "empty" {
                assert_eq!(row["storage_bytes_used"], 0);
                continue;
            }
            let path = format!(
                "/dbs/{}/db/query?level=linearizable",
                name.replace('ë', "%C3%AB")
            );
            let (_, response) = node.post(&path, &json!(["SELECT * FROM t"])).unwrap();
            let rows = response["results"][0].get("values");
            assert_eq!(rows, Some(&recorded["rows"][name]), "{name}: {response}");
        }
    }
}

fn databases_of_cc58f3e_open_and_their_encrypted_backup_continues() {
    assert_databases_are_kept("cc58f3e", "2026-12-31T18:12:25Z");
}

fn databases_and_users_of_8232460_open_and_their_encrypted_backup_continues() {
    assert_databases_are_kept("8232460", "2027-01-01T23:08:22Z");
}

fn databases_and_users_of_43452b6_open_and_their_encrypted_backup_continues() {
    assert_databases_are_kept("43452b6", "2027-01-04T04:21:59Z");
}

fn databases_and_users_of_7eda2c3_open_and_their_encrypted_backup_continues() {
    let time = match mode() {
        "page" => "2027-01-05T18:36:34Z",
        _ => "2027-01-05T18:36:18Z",
    };
    assert_databases_are_kept("7eda2c3", time);
}

/// The backup has the database `deleted` as of `time`.
fn assert_databases_are_kept(release: &str, time: &str) {
    let (directory, recorded) = unpack(&format!("{release}-{}-databases", mode()));
    let auth = format!("--auth={}", directory.path().join("users.json").display());
    let auth = recorded.get("users").map(|_| &*auth);
    let backup = directory.path().join("backup");
    let key = format!(
        "--backup-key={}",
        directory.path().join("test.key").display()
    );
    let check_backup = || {
        let origin = format!("--restore-from={}", backup.display());
        let mut restored = Cluster::with_flags(1, &[&[&*origin, &key], auth.as_slice()].concat());
        restored.start_all();
        check(&restored, &recorded);
    };
    check_backup();
    // The nodes purge this database once the archive is a day old, so only its backup is checked.
    let (_directory, deleted) = restore(
        &backup,
        &[&key, "--database=deleted", &format!("--timestamp={time}")],
    );
    let count = Connection::open(deleted)
        .unwrap()
        .query_row("SELECT count(*) FROM t", [], |row| row.get(0));
    assert_eq!(count, Ok(120));

    let destination = format!("--backup={}", backup.display());
    let cluster = start_stored(
        directory.path(),
        &[&[&*destination, &key], auth.as_slice()].concat(),
    );
    check(&cluster, &recorded);
    let node = &cluster.nodes[0];
    write_with(node, "renamed", "durable=backup", "CREATE TABLE more (x)");
    check_backup();
    succeed(node, &["db", "rename", "empty", "filled"]);
    write_with(
        node,
        "filled",
        "durable=backup",
        "CREATE TABLE t AS SELECT 7 x",
    );
    assert_eq!(restored_sum(&backup, &[&key, "--database=filled"]), 7);
    let (_directory, renamed) = restore(&backup, &[&key, "--database=renamed"]);
    assert_eq!(
        Connection::open(renamed)
            .unwrap()
            .table_exists(None, "more"),
        Ok(true)
    );
    cluster.assert_same_checksums();
}

test_in_both_modes!(
    databases_of_cc58f3e_open_and_their_encrypted_backup_continues,
    databases_and_users_of_8232460_open_and_their_encrypted_backup_continues,
    databases_and_users_of_43452b6_open_and_their_encrypted_backup_continues,
    databases_and_users_of_7eda2c3_open_and_their_encrypted_backup_continues,
);
