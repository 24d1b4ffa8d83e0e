//! `--extensions-path` on real processes.

mod nested;
#[path = "../../../../crates/assembly/node/tests/node/loadable/sample.rs"]
mod sample;

use crate::harness::cluster::Cluster;
use crate::harness::command::{program, run, sqlrep};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use sample::library;
use serde_json::json;
use std::path::Path;

/// Starts `node` with rqlited's command line, which names no mode.
fn spawn_rqlited(node: &mut NodeProcess, flags: &[&str]) {
    let mut command = program();
    command.args(["rqlited", "-node-id", &node.id.to_string()]);
    command.args(["-http-addr", &node.http, "-raft-addr", &node.raft]);
    command.args(flags).arg(&node.directory);
    node.spawn_as(command);
}

fn wait_until_ready(node: &NodeProcess) {
    until("the node is ready", || node.is_ready().then_some(()));
}

/// Returns a list of two paths: a directory with `sample.so`, and the file `override.so`.
fn two_paths(parent: &Path) -> String {
    library(&parent.join("all"), "sample.so");
    let file = library(parent, "override.so");
    format!("{},{}", parent.join("all").display(), file.display())
}

#[test]
fn a_cluster_fails_over_to_a_node_without_the_extension_and_back() {
    let mut cluster = Cluster::new(3);
    let files = tempfile::tempdir().unwrap();
    let paths = two_paths(files.path());
    let [first, second, third] = &mut cluster.nodes[..] else {
        unreachable!("the cluster has three nodes");
    };
    spawn_rqlited(first, &["-extensions-path", &paths]);
    wait_until_ready(first);
    first.execute_ok("CREATE TABLE t (v, n DEFAULT (ticket()))");
    first.execute_ok("CREATE INDEX i ON t (v COLLATE backwards)");
    first.execute_ok("INSERT INTO t (v) VALUES (flip('ab')), ('c')");
    let (status, names) = (first.status(), json!(["override.so", "sample.so"]));
    let directory = first.directory.join("extensions");
    assert_eq!(
        status["extensions"],
        json!({ "dir": directory, "names": names })
    );
    assert_eq!(status["store"]["sqlite3"]["extensions"], names);
    let own = &status["sqlrep"]["extensions"];
    assert_eq!(own["files"][1]["sha256"].as_str().unwrap().len(), 64);
    assert_eq!(own["built_in"], json!(["regexp", "sqlite-vec"]));
    let log = first.stderr();
    assert!(
        log.contains("replace functions of SQLite") && log.contains("soundex"),
        "{log}"
    );
    let shell = sqlrep(&["shell", "--addr", &first.http], ".extensions\n");
    assert_eq!(shell.out, "override.so\nsample.so\n", "{shell:?}");

    for node in [&mut *second, &mut *third] {
        spawn_rqlited(node, &["-join", &first.raft]);
        wait_until_ready(node);
        assert_eq!(node.status()["extensions"]["names"], json!([]));
    }
    let warning = "this node lacks override.so, sample.so, which node 1 has";
    until("the difference is logged", || {
        third.stderr().contains(warning).then_some(())
    });
    assert!(
        third.status()["sqlrep"]["warnings"]
            .to_string()
            .contains(warning)
    );
    assert!(
        sqlrep(&["status", "--addr", &third.http], "")
            .out
            .contains(warning)
    );
    let (_, metrics) = third.get("/metrics").unwrap();
    assert!(
        metrics.contains("\nsqlrep_extension_differences 1\n"),
        "{metrics}"
    );
    until("all nodes vote", || {
        (third.status()["store"]["raft"]["num_peers"] == 2
            && third.status()["store"]["raft"]["voter"] == true)
            .then_some(())
    });

    // The status counts a voter before the membership change is complete. These commits follow it.
    for table in ["a", "b"] {
        first.execute_ok(&format!("CREATE TABLE {table} (v)"));
    }
    first.kill();
    let rejected = until("another node leads", || {
        let response = second.send("/db/execute", r#"["INSERT INTO t VALUES ('x', 0)"]"#);
        // A write that was forwarded to the killed leader has an unknown outcome.
        let response = response.ok()?;
        (response.status == 200 && response.json()["error"].is_null()).then_some(response)
    });
    let expected = "no such collation sequence: backwards";
    assert!(rejected.text.contains(expected), "{}", rejected.text);
    second.execute_ok("CREATE TABLE other (v)");
    spawn_rqlited(first, &["-extensions-path", &paths]);
    wait_until_ready(first);
    assert_eq!(
        cluster.query_all("SELECT * FROM t"),
        json!([["ba", 1], ["c", 2]])
    );
    cluster.assert_same_checksums();

    assert!(cluster.nodes[2].stop().success());
    let directory = cluster.nodes[2].directory.to_str().unwrap();
    let without = sqlrep(&["check", directory], "");
    assert_eq!(without.code, Some(0), "{without:?}");
    assert!(without.out.contains("backwards"), "{without:?}");
    let with = sqlrep(&["check", directory, "--extensions-path", &paths], "");
    assert!(
        with.out.contains("found no problems") && !with.out.contains("backwards"),
        "{with:?}"
    );
    assert!(!cluster.nodes[2].directory.join("extensions").exists());

    spawn_rqlited(&mut cluster.nodes[2], &[]);
    until("the missing collation is logged", || {
        let log = cluster.nodes[2].stderr();
        log.contains("needs the collation backwards").then_some(())
    });
}

#[test]
fn a_start_that_cannot_use_the_extensions_fails_with_the_cause() {
    let mut cluster = Cluster::with_flags(1, &["--mode=statement"]);
    let files = tempfile::tempdir().unwrap();
    let paths = two_paths(files.path());
    let mut node = cluster.new_node(2);
    let mut command = node.command(&["--mode=page".to_owned()]);
    command.env("SQLREP_EXTENSIONS_PATH", format!("{paths},missing.so"));
    let missing = run(command, "");
    assert_eq!(missing.code, Some(1), "{missing:?}");
    assert!(
        missing.err.contains("missing.so: No such file"),
        "{missing:?}"
    );

    let config = files.path().join("sqlrep.toml");
    std::fs::write(&config, "extensions-path = ['x.so']").unwrap();
    let flags = [
        "--mode=statement",
        &format!("--config={}", config.display()),
    ];
    let explicit = node.run_to_exit(&flags);
    let expected = "--extensions-path requires page mode";
    assert!(
        explicit.code == Some(2) && explicit.err.contains(expected),
        "{explicit:?}"
    );

    cluster.start_all();
    let member = &cluster.nodes[0];
    spawn_rqlited(
        &mut node,
        &["-extensions-path", &paths, "-join", &member.raft],
    );
    assert_eq!(node.wait_for_exit().code(), Some(3));
    assert!(node.stderr().contains(expected), "{}", node.stderr());
    assert_eq!(
        member.status()["store"]["nodes"].as_array().unwrap().len(),
        1
    );
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn an_extension_can_register_an_rtree_callback() {
    const SOURCE: &str = r#"
        int sqlite3_rtree_query_callback(void *, const char *, int (*)(void *), void *, void *);
        static int keep(void *info) { return 0; }
        int sqlite3_extension_init(void *db, char **error, const void *api) {
            return sqlite3_rtree_query_callback(db, "everything", keep, 0, 0);
        }"#;
    let (mut cluster, files) = (Cluster::new(1), tempfile::tempdir().unwrap());
    std::fs::write(files.path().join("own.c"), SOURCE).unwrap();
    let mut compiler = std::process::Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o", "own.so", "own.c"]);
    assert!(compiler.current_dir(&files).status().unwrap().success());
    let (node, path) = (&mut cluster.nodes[0], files.path().join("own.so"));
    spawn_rqlited(node, &["-extensions-path", path.to_str().unwrap()]);
    wait_until_ready(node);
    node.execute_ok("CREATE VIRTUAL TABLE r USING rtree(id, low, high)");
    node.execute_ok("INSERT INTO r VALUES (7, 1, 2)");
    let found = node.rows("SELECT id FROM r WHERE id MATCH everything()", "weak");
    assert_eq!(found, Ok(json!([[7]])));
}
