//! Real failures appear in the command line and in `/status`, and satisfy their alert rules.

use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// Returns the alerts whose expressions hold for the node's metrics. Each expression compares one
/// series with 1.
fn alerts(node: &NodeProcess) -> Vec<&'static str> {
    let (_, metrics) = node.get("/metrics").unwrap();
    let rules = include_str!("../../../../deploy/alerts.yaml").split("- alert: Sqlrep");
    let firing = rules.skip(1).filter_map(|rule| {
        let mut lines = rule.lines();
        let name = lines.next()?;
        let series = lines
            .next()?
            .trim()
            .strip_prefix("expr: ")?
            .strip_suffix(" == 1")?;
        assert!(metrics.contains(series), "{series}");
        metrics.contains(&format!("\n{series} 1\n")).then_some(name)
    });
    firing.collect()
}

/// Waits for an alert on `node`, and checks that `sqlrep status` shows its cause through `other`.
fn expect(node: &NodeProcess, other: &NodeProcess, alert: &str, cause: &str) {
    until(alert, || {
        let own: Value = node.status()["sqlrep"]["problems"].take();
        (alerts(node).contains(&alert) && own.to_string().contains(cause)).then_some(())
    });
    until(cause, || {
        let shown = sqlrep(&["status", "--addr", &other.http], "");
        assert_eq!(shown.code, Some(0));
        let mut lines = shown.out.lines();
        lines
            .any(|line| line.starts_with("problem") && line.contains(cause))
            .then_some(())
    });
}

/// Writes a certificate that was issued long ago and expires after this many days.
fn write_certificate(path: &Path, key: &KeyPair, days: u64) {
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let now = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap();
    params.not_after = now + Duration::from_secs(days * 24 * 3600 + 3600);
    fs::write(path, params.self_signed(key).unwrap().pem()).unwrap();
}

#[test]
fn failures_appear_everywhere() {
    let directory = tempfile::tempdir().unwrap();
    let [certificate, key_file, backup] =
        ["cert.pem", "key.pem", "backup"].map(|name| directory.path().join(name));
    let key = KeyPair::generate().unwrap();
    fs::write(&key_file, key.serialize_pem()).unwrap();
    write_certificate(&certificate, &key, 100);
    let flags = [
        format!("--node-cert={}", certificate.display()),
        format!("--node-key={}", key_file.display()),
        format!("--backup={}", backup.join("app").display()),
    ];
    let mut cluster = Cluster::with_flags(3, &flags.each_ref().map(String::as_str));
    cluster.start_all();
    let at = cluster.leader();
    let (leader, follower) = (&cluster.nodes[at], &cluster.nodes[(at + 1) % 3]);
    until("the cluster is healthy", || {
        // The machine that runs this test may be short of space.
        matches!(alerts(leader)[..], [] | ["DiskLow"]).then_some(())
    });

    follower
        .post(
            "/db/execute?queue",
            &json!(["INSERT INTO missing VALUES (1)"]),
        )
        .unwrap();
    expect(
        follower,
        leader,
        "QueuedWritesFail",
        "a queued write failed",
    );
    fs::write(&certificate, "half a file").unwrap();
    expect(leader, follower, "ReloadFails", "no certificate found");
    write_certificate(&certificate, &key, 3);
    expect(leader, follower, "CertificateExpires", "expires in 3 days");
    assert!(!alerts(leader).contains(&"ReloadFails"));

    leader
        .post("/db/execute?durable=backup", &json!(["CREATE TABLE t (x)"]))
        .unwrap();
    until("the destination is unusable", || {
        // The node may create the directory again between the two steps.
        fs::remove_dir_all(&backup)
            .and_then(|()| fs::write(&backup, ""))
            .ok()
    });
    leader.execute_ok("INSERT INTO t VALUES (1)");
    let at = cluster.leader();
    let (next, last) = ((at + 1) % 3, (at + 2) % 3);
    expect(
        &cluster.nodes[at],
        &cluster.nodes[next],
        "BackupFails",
        "the backup is failing",
    );

    cluster.nodes[last].kill();
    expect(
        &cluster.nodes[at],
        &cluster.nodes[next],
        "MemberUnreachable",
        "doesn't respond",
    );
    let shown = sqlrep(&["status", "--addr", &cluster.nodes[next].http], "");
    assert!(
        shown.err.contains("not included in the problems"),
        "{shown:?}"
    );
    cluster.nodes[next].kill();
    let alone = &cluster.nodes[at];
    expect(alone, alone, "NoLeader", "has no leader");
    let (_, metrics) = alone.get("/metrics").unwrap();
    assert!(
        metrics.contains("sqlrep_raft_state{state=\"leader\"} 0\n"),
        "{metrics}"
    );
}

/// A cluster with several members may just have inherited an address, so it keeps serving.
#[test]
fn a_claim_on_a_member_of_a_larger_cluster_is_only_reported() {
    let mut cluster = Cluster::start(3);
    // A member that restarted instead could exit when it first reaches the other cluster.
    cluster.nodes[1..].iter().for_each(NodeProcess::pause);
    cluster.nodes[0].kill();
    fs::remove_dir_all(&cluster.nodes[0].directory).unwrap();
    cluster.nodes[0].spawn(&[]);
    until("the node has formed a cluster", || {
        cluster.nodes[0].is_ready().then_some(())
    });
    let mut second = cluster.new_node(4);
    second.spawn(&[format!("--join={}", cluster.nodes[0].raft)]);
    second.wait_until_joined();
    cluster.nodes[1..].iter().for_each(NodeProcess::resume);
    let node = &cluster.nodes[0];
    expect(node, node, "TwoClusters", "another cluster");
    node.execute_ok("CREATE TABLE t (v)");
}

#[test]
fn status_check_fails_for_a_problem_or_a_missing_member() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let address = cluster.nodes[leader].http.clone();
    let check = || sqlrep(&["status", "--check", "--json", "--addr", &address], "");
    // The disk of the machine that runs this test may have a problem.
    until("the exit code agrees with the list", || {
        let run = check();
        let shown: Value = serde_json::from_str(&run.out).unwrap();
        let metrics = &shown["status"]["sqlrep"]["metrics"];
        assert!(metrics["disk_free_bytes"].as_f64() > Some(0.0));
        (run.code == Some((shown["problems"] != json!([])).into())).then_some(())
    });
    cluster.nodes[(leader + 1) % 3].kill();
    until("the member is reported", || {
        let run = check();
        assert_eq!(run.code, Some(1), "{run:?}");
        run.err.contains("member_unreachable").then_some(())
    });
}

#[test]
fn only_a_follower_with_another_backup_directory_warns() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::with_flags(3, &["--backup-interval=20ms"]);
    let (common, names) = (cluster.bootstrap_flags(), ["shared", "shared", "separate"]);
    for (node, name) in cluster.nodes.iter_mut().zip(names) {
        let backup = format!("--backup={}", directory.path().join(name).display());
        node.spawn(&[&common[..], &[backup]].concat());
    }
    cluster.wait_until_ready();
    let leader = cluster.leader();
    cluster.nodes[leader].execute_ok("CREATE TABLE t (x)");
    let warns = |at: usize| cluster.nodes[at].stderr().contains("isn't the leader's");
    until("the warning", || {
        cluster.nodes[leader].execute_ok("INSERT INTO t VALUES (1)");
        (0..3)
            .all(|at| warns(at) == (names[at] != names[leader]))
            .then_some(())
    });
    for (at, node) in cluster.nodes.iter().enumerate() {
        assert_eq!(alerts(node).contains(&"BackupNotShared"), warns(at));
    }
}

#[test]
fn a_follower_shows_the_tasks_and_positions_of_the_leader() {
    let mut cluster = Cluster::with_flags(3, &["--auto-optimize-int=1s"]);
    cluster.start_all();
    let at = (cluster.leader() + 1) % 3;
    let follower = &cluster.nodes[at];
    follower.execute_ok("CREATE TABLE t (x)");
    let leader = until("the leader has run the task", || {
        let shown = sqlrep(&["status", "--json", "--addr", &follower.http], "");
        let mut shown: Value = serde_json::from_str(&shown.out).unwrap();
        let leader = shown["status"]["sqlrep"]["leader"].take();
        (leader["tasks"]["auto_optimize"]["successes"].as_u64()? > 0).then_some(leader)
    });
    assert_eq!(leader["positions"].as_object().unwrap().len(), 3);
}
