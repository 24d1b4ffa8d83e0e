//! `sqlrep rewind`.

use crate::backups::write_durably;
use crate::cluster::Cluster;
use crate::command::sqlrep;
use serde_json::json;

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
