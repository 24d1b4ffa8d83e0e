//! `sqlrep rewind`.

use crate::backups::continuous::write_durably;
use crate::harness::cluster::Cluster;
use crate::harness::command::{TEST_ENVIRONMENT, program, run, sqlrep};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::json;
use sqlrep_launcher::clean_command;

#[test]
fn a_rewind_needs_a_confirmation_and_can_be_undone() {
    let destination = tempfile::tempdir().unwrap();
    let backup = format!("--backup={}", destination.path().display());
    let mut cluster = Cluster::with_flags(1, &[&backup]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let (address, value) = (format!("--addr={}", node.http), || {
        node.rows("SELECT x FROM t", "strong").unwrap()[0][0].clone()
    });
    write_durably(node, "CREATE TABLE t AS SELECT 1 AS x");
    let newest = json!({"timestamp": "2200-01-01T00:00:00Z", "dry_run": true});
    let (_, first) = node.client.post("/v1/rewind", &newest).unwrap();
    let txid = format!("--txid={}", first["txid"].as_str().unwrap());
    node.client.execute_ok("UPDATE t SET x = 2");

    let run = sqlrep(&["rewind", &address, &txid], "y\n");
    let time = first["timestamp"].as_str().unwrap();
    assert!(
        run.err.contains(time) && run.err.contains("--yes"),
        "{run:?}"
    );
    assert_eq!((run.code, value()), (Some(1), json!(2)));
    let run = sqlrep(&["rewind", &address, "--yes", "--to", "1h ago"], "");
    assert!(run.err.contains("nothing from before"), "{run:?}");
    let run = sqlrep(&["rewind", &address, "--yes", "--to=2999-01-01T00:00Z"], "");
    assert!(run.err.contains("is in the future"), "{run:?}");
    assert_eq!((run.code, value()), (Some(1), json!(2)));
    let run = sqlrep(&["rewind", &address, "--to", "yesterday"], "");
    assert!(
        run.code == Some(2) && run.err.contains("10m ago"),
        "{run:?}"
    );

    let body = json!({ "timestamp": "2999-01-01T00:00:00Z" }).to_string();
    let misplaced = cluster.nodes[0].request_with("POST", "/v1/rewind?dry_run", &[], &body);
    assert_eq!(misplaced.unwrap().status, 400);

    let run = sqlrep(&["rewind", &address, &txid, "--yes"], "");
    assert_eq!((run.code, value()), (Some(0), json!(1)), "{run:?}");
    let (_, undo) = run.out.split_once("To undo this: sqlrep ").unwrap();
    let undo: Vec<&str> = undo.split_whitespace().chain(["--yes"]).collect();
    let run = sqlrep(&undo, "");
    assert_eq!((run.code, value()), (Some(0), json!(2)), "{run:?}");
}

#[test]
fn a_rewind_needs_a_continuous_backup() {
    let cluster = Cluster::start(1);
    let address = format!("--addr={}", cluster.nodes[0].http);
    let run = sqlrep(&["rewind", &address, "--yes", "--to", "1s ago"], "");
    assert!(
        run.code == Some(1) && run.err.contains("--backup"),
        "{run:?}"
    );
}

#[test]
fn the_undo_command_connects_like_the_rewind() {
    let (home, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(1));
    let (node, directory) = (&mut cluster.nodes[0], home.path().join("it's here"));
    let shell = |script: &str| {
        let mut shell = clean_command("sh");
        shell.envs(TEST_ENVIRONMENT);
        shell.args(["-c", &format!("sqlrep() {{ \"$0\" \"$@\"; }}; {script}")]);
        shell.arg(program().get_program()).current_dir(home.path());
        shell
            .env("XDG_CONFIG_HOME", home.path())
            .env("D", &directory);
        run(shell, "")
    };
    let (http, raft) = (&node.http, &node.raft);
    let init = shell(&format!(
        r#"sqlrep init --dir "$D" --address {http} --raft-addr {raft} --backup b --mount no/db
           mkdir sqlrep; cp "$D/ca.pem" "$D/admin-password" sqlrep
           cp "$D/profile.toml" sqlrep/default.toml"#
    ));
    assert!(home.path().join("no").is_dir(), "{init:?}");
    let by_flags =
        format!(r#"--addr https://{http} --user admin --password-file "$D/admin-password" "#);
    let mut server = program();
    server
        .args(["node", "--config"])
        .arg(directory.join("sqlrep.toml"));
    node.spawn_as(server);
    until("the table is created and backed up", || {
        let script = "sqlrep shell -c 'CREATE TABLE IF NOT EXISTS t (x)' && sqlrep status";
        shell(script).out.contains("up to date").then_some(())
    });
    let with_ca = by_flags + r#"--ca-cert "$D/ca.pem""#;
    for flags in ["", r#"--profile "$D""#, &with_ca] {
        let now = jiff::Timestamp::now();
        let run = shell(&format!("sqlrep rewind {flags} --yes --to {now}"));
        let (_, undo) = run.out.split_once("To undo this: ").expect(&run.err);
        let run = shell(&format!("{} --yes", undo.trim_end()));
        assert_eq!(run.code, Some(0), "{undo}{run:?}");
    }
}

/// Loads another database into `node`, and returns the command's notes.
fn load_other_database(node: &NodeProcess) -> String {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a.db");
    let plain = rusqlite::Connection::open(&file).unwrap();
    plain.execute_batch("CREATE TABLE other (x)").unwrap();
    let loaded = sqlrep(&["load", "--addr", &node.http, file.to_str().unwrap()], "");
    assert!(
        loaded.code == Some(0) && loaded.err.contains("note: replaced"),
        "{loaded:?}"
    );
    loaded.err
}

#[test]
fn the_undo_of_a_load_has_the_writes_that_awaited_their_upload() {
    let destination = tempfile::tempdir().unwrap();
    let backup = format!("--backup={}", destination.path().display());
    let mut cluster = Cluster::with_flags(1, &[&backup, "--backup-interval=1h"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    write_durably(node, "CREATE TABLE t AS SELECT 1 AS x");
    node.client.execute_ok("UPDATE t SET x = 2");

    let notes = load_other_database(node);
    let (_, undo) = notes.rsplit_once(": sqlrep ").expect(&notes);
    let undo: Vec<&str> = undo.split_whitespace().chain(["--yes"]).collect();
    let run = sqlrep(&undo, "");
    assert_eq!(run.code, Some(0), "{run:?}");
    assert_eq!(node.rows("SELECT x FROM t", "strong").unwrap()[0][0], 2);
}

#[test]
fn a_load_promises_no_undo_without_a_backup() {
    let cluster = Cluster::start(1);
    cluster.nodes[0].client.execute_ok("CREATE TABLE t (x)");
    let notes = load_other_database(&cluster.nodes[0]);
    assert_eq!(notes.lines().count(), 1, "{notes}");
}
