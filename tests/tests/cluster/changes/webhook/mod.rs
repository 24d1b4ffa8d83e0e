//! `--cdc-config`: a receiver that drops duplicates by index ends with exactly the cluster's rows.

mod receiver;

use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, sqlrep};
use crate::harness::load::writers;
use crate::harness::mode::{mode, test_in_both_modes};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::{pause, until};
use receiver::{Behavior, Receiver};
use serde_json::{Value, json};
use sqlrep_launcher::Process;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tempfile::NamedTempFile;

const CREATE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n)";

/// Writes a configuration file with short pauses. Returns the file and the flag that names it.
fn configure(receiver: &Receiver, high_watermark_interval: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    let keys = json!({
        "endpoint": receiver.url(),
        "max_batch_size": 100,
        "max_batch_delay": "10ms",
        "high_watermark_interval": high_watermark_interval,
        "transmit_timeout": "1h",
        "transmit_min_backoff": 20_000_000,
    });
    std::fs::write(&file, keys.to_string()).unwrap();
    let flag = format!("--cdc-config={}", file.path().display());
    (file, flag)
}

fn wait_for_copy(cluster: &Cluster, receiver: &Receiver) {
    let rows = cluster.query_all("SELECT id, n FROM t ORDER BY id");
    until("the receiver has the cluster's rows", || {
        let state = receiver.state();
        assert!(state.gaps.is_empty(), "{:?}", state.gaps);
        assert!(state.conflicts.is_empty(), "{:?}", state.conflicts);
        (state.rows() == rows).then_some(())
    });
}

/// Returns whether both the log and the status of `node` contain `failure`.
fn is_reported(node: &NodeProcess, failure: &str) -> bool {
    let reports = [node.stderr(), node.status().to_string()];
    reports.iter().all(|text| text.contains(failure))
}

fn wait_for_report(node: &NodeProcess, failure: &str) {
    until(&format!("the node reports {failure:?}"), || {
        is_reported(node, failure).then_some(())
    });
}

/// Returns the path and the statements of a write. Writes collide on a few rows, so a lost,
/// repeated or reordered event conflicts with the receiver's copy.
fn write(number: u64) -> (&'static str, Value) {
    let id = number * 7 % 23 + 1;
    let upsert = format!("INSERT INTO t VALUES ({id}, 0) ON CONFLICT DO UPDATE SET n = n + 1");
    let insert = format!("INSERT INTO t VALUES ({number} + 100, random())");
    let duplicate = format!("INSERT INTO t VALUES ({id}, 0)");
    match number % 5 {
        0 => (
            "/db/execute",
            json!([format!("DELETE FROM t WHERE id = {id}")]),
        ),
        1 => ("/db/execute", json!([upsert, duplicate, upsert, insert])),
        2 => ("/db/execute?transaction", json!([upsert, insert])),
        // This transaction is rolled back.
        3 => ("/db/execute?transaction", json!([upsert, duplicate])),
        _ => (
            "/db/execute",
            json!([format!("REPLACE INTO t VALUES ({id}, {number})")]),
        ),
    }
}

fn copy_survives_failures_of_the_receiver_and_the_leader() {
    let mut receiver = Receiver::new();
    let (_file, flag) = configure(&receiver, "100ms");
    let mut cluster = Cluster::with_flags(3, &[&flag]);
    cluster.start_all();
    cluster.nodes[0].execute_ok(CREATE);
    let (stop, committed) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let clients = [0, 1, 2].map(|at| cluster.nodes[at].client.clone());
    let counter = committed.clone();
    let threads = writers(6, &stop, move |thread, number| {
        let (path, statements) = write(number);
        if let Outcome::Committed = clients[thread % 3].write(path, &statements) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        pause();
    });
    let wait_for_writes = || {
        let from = committed.load(Ordering::Relaxed);
        until("more writes are acknowledged", || {
            (committed.load(Ordering::Relaxed) >= from + 30).then_some(())
        });
    };

    wait_for_writes();
    receiver.start();
    receiver.behave(Behavior::Accept, 5);
    receiver.behave(Behavior::Fail, 3);
    receiver.behave(Behavior::Accept, 3);
    // The next leader repeats the events of the stalled request.
    receiver.state().behavior = Behavior::Stall;
    until("a request stalls", || {
        receiver.state().is_stalling().then_some(())
    });
    wait_for_writes();
    receiver.state().behavior = Behavior::Accept;
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    receiver.behave(Behavior::Accept, 3);
    receiver.stop();
    cluster.start_all();
    wait_for_writes();
    receiver.start();
    stop.store(true, Ordering::Release);
    threads.into_iter().for_each(|one| one.join().unwrap());

    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (-1, 'last')");
    wait_for_copy(&cluster, &receiver);
    assert!(receiver.state().duplicates > 0);
    for node in &cluster.nodes {
        assert!(!format!("{} {}", node.stderr(), node.status()).contains("hush"));
    }
}

test_in_both_modes!(copy_survives_failures_of_the_receiver_and_the_leader);

#[test]
fn rolling_restarts_add_the_webhook_and_repeat_nothing() {
    let mut receiver = Receiver::new();
    receiver.start();
    // Only a graceful shutdown records the position.
    let (_file, flag) = configure(&receiver, "1h");
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok(CREATE);
    let flags = [cluster.bootstrap_flags(), vec![flag]].concat();
    let restart = |cluster: &mut Cluster, at: usize| {
        assert!(cluster.nodes[at].stop().success());
        cluster.nodes[at].spawn(&flags);
        cluster.wait_until_ready();
        until("the feed is on", || {
            let status = cluster.nodes[at].status();
            (status["sqlrep"]["change_feed"]["enabled"] == true).then_some(())
        });
        cluster.nodes[at].execute_ok("INSERT INTO t (n) VALUES (random())");
    };
    let leader = cluster.leader();
    let [first, second] = [1, 2].map(|offset| (leader + offset) % 3);
    restart(&mut cluster, first);
    until("the node reports a leader without a webhook", || {
        if cluster.leader() == first {
            restart(&mut cluster, first);
        }
        is_reported(&cluster.nodes[first], "has no webhook").then_some(())
    });
    restart(&mut cluster, second);
    restart(&mut cluster, leader);
    wait_for_copy(&cluster, &receiver);

    // An unplanned election may repeat events, and so may a response that is still in flight.
    let term = |cluster: &Cluster| {
        let term = |node: &NodeProcess| node.status()["store"]["raft"]["term"].as_u64();
        cluster.nodes.iter().filter_map(term).max().unwrap()
    };
    let repeated = until("a leader stops without another election", || {
        let (before, leader) = (term(&cluster), cluster.leader());
        let delivered = cluster.nodes[leader].status()["cdc"]["highwater_mark"].as_u64()?;
        if delivered < receiver.state().last_index {
            return None;
        }
        let duplicates = receiver.state().duplicates;
        restart(&mut cluster, leader);
        wait_for_copy(&cluster, &receiver);
        (term(&cluster) == before + 1).then(|| receiver.state().duplicates - duplicates)
    });
    assert_eq!(repeated, 0);
}

#[test]
fn overflow_of_the_backlog_is_a_gap() {
    let mut receiver = Receiver::new();
    let (_file, flag) = configure(&receiver, "100ms");
    let mut cluster = Cluster::with_flags(1, &[&flag, "--change-feed-size=64KiB"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.execute_ok(CREATE);
    node.execute_ok("INSERT INTO t VALUES (1, 'first')");
    wait_for_report(node, "failed to connect");
    for id in 2..20 {
        node.execute_ok(&format!("INSERT INTO t VALUES ({id}, randomblob(16384))"));
    }
    node.execute_ok("INSERT INTO t VALUES (20, 'last')");
    receiver.start();
    let rows = until("the last row arrives", || {
        let rows = receiver.state().rows().as_array()?.clone();
        (*rows.last()? == json!([20, "last"])).then_some(rows)
    });
    assert_eq!(receiver.state().gaps, ["expired"]);
    assert_eq!(rows[0], json!([1, "first"]));
    assert!(rows.len() < 20);
    assert_eq!(node.stderr().matches("failed to connect").count(), 1);
}

#[test]
fn a_feed_that_is_turned_off_is_reported_and_leaves_a_gap() {
    let mut receiver = Receiver::new();
    receiver.start();
    let (_file, flag) = configure(&receiver, "1h");
    let mut cluster = Cluster::with_flags(1, &["--change-feed"]);
    cluster.start_all();
    let turn = |cluster: &Cluster, is_on: bool| {
        let setting = format!("change_feed={is_on}");
        let exited = sqlrep(
            &["settings", "--addr", &cluster.nodes[0].http, &setting],
            "",
        );
        assert_eq!(exited.code, Some(0), "{exited:?}");
    };
    // A flag is applied only once, so the feed stays off after the restart.
    turn(&cluster, false);
    assert!(cluster.nodes[0].stop().success());
    cluster.nodes[0].spawn(&[flag]);
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    wait_for_report(node, "the change feed is off");
    turn(&cluster, true);
    node.execute_ok(CREATE);
    node.execute_ok("INSERT INTO t VALUES (1, 'on')");
    wait_for_copy(&cluster, &receiver);

    turn(&cluster, false);
    node.execute_ok("INSERT INTO t VALUES (2, 'off')");
    turn(&cluster, true);
    node.execute_ok("INSERT INTO t VALUES (3, 'on')");
    until("the last row arrives", || {
        (receiver.state().rows() == json!([[1, "on"], [3, "on"]])).then_some(())
    });
    assert_eq!(receiver.state().gaps, ["disabled"]);
}

#[test]
fn rqlited_writes_only_bodies_to_standard_output() {
    let mut cluster = Cluster::start(1);
    let node = &mut cluster.nodes[0];
    node.execute_ok(CREATE);
    node.execute_ok("INSERT INTO t VALUES (1, 'before the flag')");
    assert!(node.stop().success());

    let output = NamedTempFile::new().unwrap();
    let mut command = program();
    command.args(["rqlited", "-node-id", "1", "-mode", mode()]);
    command.args(["-http-addr", &node.http, "-raft-addr", &node.raft]);
    command.args(["-cdc-config", "stdout", "-raft-log-level", "INFO"]);
    command.arg(&node.directory).stderr(Stdio::null());
    let _process = Process::spawn(command.stdout(output.reopen().unwrap())).unwrap();
    cluster.wait_until_ready();
    let insert = json!(["INSERT INTO t VALUES (2, '<a>')"]);
    let written = cluster.nodes[0].post("/db/execute?raft_index", &insert);
    let index = &written.unwrap().1["raft_index"];
    let line = until("a line is written", || {
        let text = std::fs::read_to_string(&output).unwrap();
        text.ends_with('\n').then_some(text)
    });
    let body: Value = serde_json::from_str(&line).unwrap();
    let time = &body["payload"][0]["commit_timestamp"];
    let event =
        r#"{"op":"INSERT","table":"t","new_row_id":2,"after":{"id":2,"n":"\u003ca\u003e"}}"#;
    let element = format!(r#"{{"index":{index},"commit_timestamp":{time},"events":[{event}]}}"#);
    assert_eq!(
        line,
        format!("{{\"node_id\":\"1\",\"payload\":[{element}]}}\n")
    );
}

#[test]
fn a_webhook_without_the_change_feed_is_rejected() {
    let cluster = Cluster::new(1);
    let exited = cluster.nodes[0].run_to_exit(&["--cdc-config=stdout", "--change-feed=false"]);
    assert_eq!(exited.code, Some(2), "{exited:?}");
    assert!(exited.err.contains("needs the change feed"), "{exited:?}");
}
