//! Settings from flags, the environment and the configuration file take effect and are reported.

use crate::clients::invalid_input::assert_fails;
use crate::harness::cluster::Cluster;
use crate::harness::command::run;
use crate::harness::mode::{mode, other_mode, test_in_both_modes};
use crate::harness::process::NodeProcess;
use serde_json::{Value, json};
use std::process::Command;
use xxhash_rust::xxh3::xxh3_64;

/// Returns the command that starts the node, without `--mode`.
fn without_mode(node: &NodeProcess) -> Command {
    let with = node.command(&[]);
    let with_mode = format!("--mode={}", mode());
    let mut command = crate::harness::command::program();
    command.args(with.get_args().filter(|one| *one != with_mode.as_str()));
    assert_eq!(command.get_args().count() + 1, with.get_args().count());
    command
}

/// Changes the mode in the `identity` file and updates its checksum. Returns the original contents.
fn change_mode(node: &NodeProcess, to: &str) -> Vec<u8> {
    let path = node.directory.join("identity");
    let before = std::fs::read_to_string(&path).unwrap();
    let (text, _) = before.split_once("checksum ").unwrap();
    let mode = format!("\nmode {}\n", mode());
    assert!(text.contains(&mode), "{text}");
    let text = text.replace(&mode, &format!("\nmode {to}\n"));
    let sum = xxh3_64(text.as_bytes());
    std::fs::write(&path, format!("{text}checksum {sum:016x}\n")).unwrap();
    before.into_bytes()
}

fn stored_mode_is_the_default_and_cannot_be_changed() {
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    assert!(cluster.nodes[0].stop().success());
    let again = without_mode(&cluster.nodes[0]);
    cluster.nodes[0].spawn_as(again);
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (1)");
    assert_eq!(cluster.nodes[0].status()["sqlrep"]["mode"], mode());
    assert!(cluster.nodes[0].stop().success());

    let node = &cluster.nodes[0];
    let kept = change_mode(node, other_mode());
    let rejected = node.run_to_exit(&[]);
    assert_fails(
        &rejected,
        3,
        &format!("uses {} mode, not {}", other_mode(), mode()),
    );
    assert_fails(&rejected, 3, "the mode of a cluster cannot be changed");
    let rejected = run(without_mode(node), "");
    assert_eq!(rejected.code, Some(6), "{rejected:?}");
    assert!(rejected.err.contains("this release reads"), "{rejected:?}");
    std::fs::write(node.directory.join("identity"), kept).unwrap();
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT x FROM t"), json!([[1]]));
}

/// One setting is only in the file, one is also in the environment, and one is also a flag.
#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let mut cluster = Cluster::new(1);
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("sqlrep.toml");
    let text = "foreign-keys = true\nstep-budget = 3000000\nrequest-limit = 1000001\n\
                http-addr = '127.0.0.1:1'\nnode-id = 7\n";
    std::fs::write(&file, text).unwrap();
    let mut command = cluster.nodes[0].command(&["--request-limit=1000003".to_owned()]);
    command
        .arg("--config")
        .arg(&file)
        .env("SQLREP_STEP_BUDGET", "4000000")
        .env("SQLREP_REQUEST_LIMIT", "1000002");
    cluster.nodes[0].spawn_as(command);
    cluster.wait_until_ready();
    let status = cluster.nodes[0].status();
    let settings = &status["sqlrep"]["settings"];
    let shown = |name: &str| match &settings[name] {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    assert_eq!(shown("foreign_keys"), "true", "{settings}");
    assert_eq!(shown("steps_max"), "4000000", "{settings}");
    assert_eq!(shown("request_bytes_max"), "1000003", "{settings}");
    // A setting that isn't specified has its default value.
    assert_eq!(shown("page_bytes"), "4096", "{settings}");
    assert_eq!(status["store"]["node_id"], "1");
    // The setting is also enforced.
    cluster.nodes[0].execute_ok("CREATE TABLE parent (id INTEGER PRIMARY KEY)");
    cluster.nodes[0].execute_ok("CREATE TABLE child (parent REFERENCES parent (id))");
    let rejected = cluster.nodes[0].execute("INSERT INTO child VALUES (1)");
    let rejected = format!("{rejected:?}");
    assert!(rejected.contains("FOREIGN KEY"), "{rejected}");
}

fn by_name(address: &str) -> String {
    address.replace("127.0.0.1", "localhost")
}

fn advertised(node: &NodeProcess) -> [String; 2] {
    [
        format!("--http-adv-addr={}", by_name(&node.http)),
        format!("--raft-adv-addr={}", by_name(&node.raft)),
    ]
}

/// Other nodes and redirected clients see the advertised addresses, which differ from the listen
/// addresses.
#[test]
fn advertised_addresses_are_used_everywhere() {
    let mut cluster = Cluster::new(1);
    let flags = advertised(&cluster.nodes[0]);
    cluster.nodes[0].spawn(&flags);
    cluster.wait_until_ready();
    let mut second = cluster.new_node(2);
    let mut flags = advertised(&second).to_vec();
    flags.push(format!("--join={}", cluster.nodes[0].raft));
    second.spawn(&flags);
    cluster.nodes.push(second);
    cluster.wait_until_ready();
    for queried in &cluster.nodes {
        let (_, text) = queried.get("/nodes?nonvoters&ver=2").unwrap();
        let listing: Value = serde_json::from_str(&text).unwrap();
        for (at, node) in cluster.nodes.iter().enumerate() {
            let shown = &listing["nodes"][at];
            assert_eq!(shown["api_addr"], format!("http://{}", by_name(&node.http)));
            assert_eq!(shown["addr"], by_name(&node.raft), "{text}");
            assert_eq!(shown["reachable"], true, "{text}");
        }
        let status = queried.status();
        assert_eq!(status["cluster"]["api_addr"], by_name(&queried.http));
        assert_eq!(status["store"]["addr"], by_name(&queried.raft));
        let members = status["store"]["nodes"].as_array().unwrap();
        for (member, node) in members.iter().zip(&cluster.nodes) {
            assert_eq!(member["addr"], by_name(&node.raft), "{status}");
        }
    }
    let leader = cluster.leader();
    let path = "/db/execute?redirect";
    let response = cluster.nodes[1 - leader].send(path, "[\"SELECT 1\"]");
    let there = format!("http://{}{path}", by_name(&cluster.nodes[leader].http));
    assert_eq!(response.unwrap().header("location"), there);
}

#[test]
fn healthy_node_logs_only_its_story_and_can_log_json() {
    let mut cluster = Cluster::new(1);
    for flags in [&["--log-level=warn"], &["--log-format=json"]] {
        let before = cluster.nodes[0].directory.exists();
        let flags: Vec<String> = flags.iter().map(|&flag| flag.to_owned()).collect();
        cluster.nodes[0].spawn(&flags);
        cluster.wait_until_ready();
        crate::harness::waiting::until("the log reports readiness", || {
            (!before || cluster.nodes[0].stderr().contains("\"ready\"")).then_some(())
        });
        cluster.nodes[0].execute_ok("CREATE TABLE IF NOT EXISTS t (x)");
        for _ in (0..20).filter(|_| before) {
            cluster.nodes[0].execute_ok("INSERT INTO t VALUES (1)");
        }
        assert!(cluster.nodes[0].stop().success());
        if !before {
            assert_eq!(cluster.nodes[0].stderr(), "");
        }
    }
    let log = cluster.nodes[0].stderr();
    let lines: Vec<Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let message = |line: &Value| line["fields"]["message"].clone();
    let serving = lines.iter().find(|line| message(line) == "serving");
    let serving = serving.unwrap_or_else(|| panic!("{log}"));
    assert_eq!(serving["level"], "INFO");
    assert_eq!(serving["fields"]["http"], cluster.nodes[0].http);
    for event in [
        env!("CARGO_PKG_VERSION"),
        "voter at",
        "a leader was elected",
        "stopped",
    ] {
        assert!(log.contains(event), "{event}: {log}");
    }
    assert!(lines.len() < 20, "{log}");
    for line in &lines {
        assert!(line["timestamp"].is_string() && line["target"].is_string());
    }
}

#[cfg(target_os = "linux")]
#[test]
fn node_runs_although_its_log_cannot_be_written() {
    let cluster = Cluster::new(1);
    let (node, mut command) = (&cluster.nodes[0], crate::harness::command::program());
    command.args(["node", "--stop-with-stdin", "--log-segment-size=1MiB"]);
    command.args(["--http-addr", &node.http, "--raft-addr", &node.raft]);
    command.arg("--data-dir").arg(&node.directory);
    command.stdin(std::process::Stdio::null());
    command.stderr(std::fs::File::create("/dev/full").unwrap());
    assert_eq!(command.status().unwrap().code(), Some(0));
}

test_in_both_modes!(stored_mode_is_the_default_and_cannot_be_changed,);
