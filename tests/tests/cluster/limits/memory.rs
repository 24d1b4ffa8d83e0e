//! Nodes that are limited to 256 MiB handle a demanding workload within that limit.

use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::load::Load;
use crate::harness::mode::test_in_both_modes;
use crate::harness::waiting::until;
use serde_json::json;
use sqlrep_env::memory::most_resident_of;
use std::fmt::Write as _;

const MIB: u64 = 1 << 20;

fn nodes_stay_within_their_memory_limit() {
    let mut cluster = Cluster::with_flags(3, &["--memory=256MiB"]);
    cluster.start_all();
    let first = &cluster.nodes[0];
    first.execute_ok("CREATE TABLE ledger (id INTEGER)");
    first.execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    let load = Load::start(&cluster);
    let value = format!(
        "[[\"INSERT INTO t (x) VALUES (?)\", \"{}\"]]",
        "y".repeat(4 << 20)
    );
    let mut rows = "[".to_owned();
    for _ in 0..10_000 {
        write!(
            rows,
            "[\"INSERT INTO t (x) VALUES (?)\", \"{}\"],",
            "z".repeat(200)
        )
        .unwrap();
    }
    rows.replace_range(rows.len() - 1.., "]");
    for node in &cluster.nodes {
        for body in [&value, &rows] {
            let response = node.send("/db/execute?transaction", body).unwrap();
            assert_eq!(response.status, 200, "{}", &response.text[..100]);
        }
        let all = "[\"SELECT * FROM t WHERE length(x) < 1000\"]";
        let response = node.send("/db/query?level=strong", all).unwrap();
        assert_eq!(response.status, 200, "{}", &response.text[..100]);
        node.execute_ok("UPDATE t SET x = x || 'more' WHERE length(x) < 1000");
    }
    let rejected = format!("[[\"SELECT ?\", \"{}\"]]", "y".repeat(17 << 20));
    let response = first.send("/db/query", &rejected).unwrap();
    assert_eq!(response.status, 413, "{response:?}");
    load.finish();
    for node in &cluster.nodes {
        let process = node.pid();
        let bytes = most_resident_of(process).unwrap();
        println!("peak memory: {} MiB", bytes / MIB);
        assert!(bytes < 256 * MIB, "{} MiB", bytes / MIB);
    }
    assert_eq!(
        cluster.query_all("SELECT count(*) FROM t"),
        json!([[30_003]])
    );
}

/// Rule 45: the member with the least memory determines the memory limit for writes, unless the
/// cluster setting overrides it.
fn large_statement_fails_at_the_limit_of_the_smallest_member() {
    let mut cluster = Cluster::start(1);
    let mut small = cluster.new_node(2);
    let flags = ["--memory=256MiB".to_owned()];
    small.spawn(&[&cluster.join_flags()[..], &flags].concat());
    cluster.nodes.push(small);
    cluster.wait_until_ready();
    let [large, small] = &cluster.nodes[..] else {
        panic!("expected two nodes");
    };
    large.execute_ok("CREATE TABLE t (n)");
    let select = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT 400) \
                  SELECT length(json_group_array(printf('%.*c', 100000, 'x'))) FROM c";
    let query = json!([select]).to_string();
    let insert = json!([format!("INSERT INTO t {select}")]).to_string();
    let error = |node: usize, path: &str, body: &str| {
        let response = cluster.nodes[node].send(path, body).unwrap();
        let response: serde_json::Value = serde_json::from_str(&response.text).unwrap();
        response["results"][0]["error"].as_str().map(str::to_owned)
    };
    assert_eq!(error(0, "/db/query?level=none", &query), None);
    let message = error(1, "/db/query?level=none", &query).unwrap();
    assert!(message.contains("--memory"), "{message}");
    let message = error(0, "/db/execute", &insert).unwrap();
    assert!(message.contains("write_memory_bytes_max"), "{message}");
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[0]]));
    let process = small.pid();
    assert!(most_resident_of(process).unwrap() < 256 * MIB);

    let raised = "write_memory_bytes_max=268435456";
    let address = format!("http://{}", small.http);
    let run = sqlrep(&["settings", "--addr", &address, raised], "");
    assert!(run.out.contains(raised), "{run:?}");
    assert_eq!(error(0, "/db/execute", &insert), None);
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[1]]));
}

/// Returns an INSERT into `t` of `rows` rows with the given values.
fn insert_rows(rows: usize, values: &str) -> String {
    format!(
        "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT {rows}) \
         INSERT INTO t SELECT {values} FROM c"
    )
}

#[test]
fn consumers_of_a_large_event_need_little_memory() {
    let mut cluster = Cluster::with_flags(1, &["--memory=128MiB", "--cdc-config=stdout"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    // Every row repeats the column's name, so the JSON is a hundred times the stored size.
    node.execute_ok(&format!("CREATE TABLE t ({})", "x".repeat(1000)));
    let idle = most_resident_of(node.pid()).unwrap();
    node.execute_ok(&insert_rows(60_000, "i"));
    let path = "/v1/changes?after=beginning&until=now";
    let mut fast = Vec::new();
    let slow = node.download_around(path, || fast = node.download(path).unwrap());
    assert!(fast.len() > 60_000_000);
    assert_eq!(slow.unwrap().len() / 1000, fast.len() / 1000);
    until("the webhook has sent the event", || {
        let (_, metrics) = node.get("/metrics")?;
        let mut lines = metrics.lines();
        let sent = lines.find_map(|line| line.strip_prefix("sqlrep_webhook_sent_bytes_total "))?;
        (sent.parse::<f64>().unwrap() > 60e6).then_some(())
    });
    let added = most_resident_of(node.pid()).unwrap() - idle;
    assert!(added < 40 * MIB, "{} MiB", added / MIB);
}

#[cfg(target_os = "linux")]
#[test]
fn freed_buffers_of_large_events_do_not_add_up() {
    let mut cluster = Cluster::with_flags(1, &["--memory=128MiB", "--change-feed"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (x)");
    let idle = most_resident_of(node.pid()).unwrap();
    for rows in [95, 95, 250] {
        node.execute_ok(&insert_rows(rows, "randomblob(100000)"));
    }
    // The unoptimized binary is too large for a test of the total.
    let added = most_resident_of(node.pid()).unwrap() - idle;
    assert!(added < 80 * MIB, "{} MiB", added / MIB);
}

#[cfg(target_os = "linux")]
#[test]
fn a_restart_holds_only_one_log_segment_in_memory() {
    let mut cluster = Cluster::with_flags(1, &["--memory=128MiB", "--log-segment-size=64MiB"]);
    cluster.start_all();
    let node = &mut cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (x)");
    let spare = node.directory.join("log/0000000000000002.seg");
    until("the spare segment exists", || spare.exists().then_some(()));
    let idle = most_resident_of(node.pid()).unwrap();
    node.kill();
    cluster.start_all();
    let peak = most_resident_of(cluster.nodes[0].pid()).unwrap();
    assert!(peak < idle + 64 * MIB, "{} MiB", (peak - idle) / MIB);
}

fn events_that_exceed_the_memory_of_a_write_are_a_gap() {
    let flags = ["--change-feed", "--setting=write_memory_bytes_max=8MiB"];
    let mut cluster = Cluster::with_flags(1, &flags);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let columns: Vec<String> = (0..100).map(|at| format!(", c{at}")).collect();
    node.execute_ok(&format!("CREATE TABLE t (x{})", columns.concat()));
    let gaps_after = |rows, value: &str| {
        node.execute_ok(&insert_rows(
            rows,
            &(value.to_owned() + &", NULL".repeat(100)),
        ));
        let stream = node.get("/v1/changes?after=beginning&until=now&table=other");
        stream.unwrap().1.matches("too_large").count()
    };
    // Small values count with their real size.
    assert_eq!(gaps_after(12_000, "i"), 0);
    assert_eq!(gaps_after(90, "zeroblob(100000)"), 1);
    assert_eq!(
        cluster.query_all("SELECT count(*) FROM t"),
        json!([[12_090]])
    );
}

test_in_both_modes!(
    events_that_exceed_the_memory_of_a_write_are_a_gap,
    nodes_stay_within_their_memory_limit,
    large_statement_fails_at_the_limit_of_the_smallest_member,
);
