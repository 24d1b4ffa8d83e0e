//! The commands `sqlrep shell`, `sqlrep status` and `sqlrep cluster`.

use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, program, sqlrep};
use crate::harness::process::{NodeProcess, free_addresses};
use crate::harness::waiting::until;
use rustix::process::{Pid, test_kill_process};
use serde_json::{Value, json};
use sqlrep_launcher::{Process, Signal};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

fn shell(node: &NodeProcess, arguments: &[&str], input: &str) -> Run {
    let address = format!("--addr=http://{}", node.http);
    sqlrep(&[&["shell", &address], arguments].concat(), input)
}

#[test]
fn shell_runs_a_command_or_piped_input_in_every_format() {
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let script = "CREATE TABLE t (id INTEGER PRIMARY KEY, name);\nINSERT INTO t (name)\n  VALUES ('a,b'), (NULL);\n\
                  .mode csv\nSELECT * FROM t;\n.tables\n";
    let piped = shell(node, &[], script);
    assert_eq!(piped.code, Some(0), "{piped:?}");
    assert_eq!(piped.out, "id,name\n1,\"a,b\"\n2,\nt\n");
    for (format, shown) in [
        ("csv", "id,name\n1,\"a,b\"\n2,\n"),
        (
            "json",
            "[{\"id\":1,\"name\":\"a,b\"},\n{\"id\":2,\"name\":null}]\n",
        ),
        ("line", "  id = 1\nname = a,b\n\n  id = 2\nname = NULL\n"),
    ] {
        let run = shell(node, &["--format", format, "-c", "SELECT * FROM t"], "");
        assert_eq!((run.code, run.out.as_str()), (Some(0), shown), "{format}");
        assert_eq!(run.err, "");
    }
    let table = shell(node, &["-c", "SELECT * FROM t"], "");
    let row = |text: &str| table.out.lines().any(|line| line.contains(text));
    assert!(row("id") && row("a,b") && row("NULL"), "{}", table.out);

    let stops =
        "INSERT INTO t (name) VALUES ('c');\nSELEC 1;\nINSERT INTO t (name) VALUES ('d');\n";
    let failed = shell(node, &[], stops);
    assert_eq!(failed.code, Some(1));
    assert!(failed.err.contains("syntax error"), "{}", failed.err);
    let count = node.rows("SELECT count(*) FROM t", "strong").unwrap();
    assert_eq!(count, json!([[3]]), "a script must stop at its first error");
}

#[test]
fn shell_prints_schema_and_nodes_and_reads_a_file() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let node = &cluster.nodes[(leader + 1) % 3];
    let temp_dir = tempfile::tempdir().unwrap();
    let script = temp_dir.path().join("script.sql");
    let lines = "CREATE TABLE t (id INTEGER PRIMARY KEY, name);\nCREATE TABLE u (x);\n\
                 INSERT INTO t (name)\n  VALUES ('read from a file');\n";
    std::fs::write(&script, lines).unwrap();
    let read = format!(
        ".read {}\n.mode csv\nSELECT name FROM t;\n",
        script.display()
    );
    let run = shell(node, &[], &read);
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.out.ends_with("name\nread from a file\n"), "{run:?}");

    let run = shell(node, &[], ".schema\n");
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(
        run.out
            .contains("CREATE TABLE t (id INTEGER PRIMARY KEY, name)")
    );
    assert!(run.out.contains("CREATE TABLE u (x)"), "{run:?}");
    let run = shell(node, &[], ".schema u\n");
    assert!(run.out.contains("CREATE TABLE u (x)"), "{run:?}");
    assert!(!run.out.contains("CREATE TABLE t"), "{run:?}");

    let run = shell(node, &[], ".nodes\n");
    assert_eq!(run.code, Some(0), "{run:?}");
    for node in &cluster.nodes {
        assert!(run.out.contains(&node.raft), "{run:?}");
        assert!(run.out.contains(&node.http), "{run:?}");
    }
    let run = shell(
        node,
        &[],
        &format!(".read {}/none\n", temp_dir.path().display()),
    );
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.err.contains("none"), "{run:?}");
}

#[test]
fn status_reports_the_leader_and_the_members() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let address = format!("--addr=http://{}", cluster.nodes[(leader + 1) % 3].http);
    let run = sqlrep(&["status", &address], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    for node in &cluster.nodes {
        assert!(run.out.contains(&node.raft), "{}", run.out);
    }
    let leads = format!(
        "{} at {}",
        cluster.nodes[leader].id, cluster.nodes[leader].raft
    );
    assert!(run.out.contains(&leads), "{}", run.out);
    let whole = sqlrep(&["status", "--json", &address], "");
    let whole: Value = serde_json::from_str(&whole.out).unwrap();
    assert_eq!(whole["nodes"]["nodes"].as_array().unwrap().len(), 3);

    let version = env!("CARGO_PKG_VERSION");
    let (commit, release) = match env!("SOURCE_COMMIT") {
        "" => ("unknown", version.to_owned()),
        commit => (commit, format!("{version}+{}", &commit[..7])),
    };
    assert_eq!(whole["status"]["build"]["commit"], commit);
    assert_eq!(whole["status"]["sqlrep"]["version"], version);
    assert_eq!(
        sqlrep(&["--version"], "").out,
        format!("sqlrep {release}\n")
    );
    until("the version of every member", || {
        let listed = sqlrep(&["nodes", &address], "").out;
        (listed.matches(&format!(" v{release}\n")).count() == 3).then_some(())
    });
}

/// Reserves consecutive ports for a cluster of three nodes, and returns the first.
///
/// A cluster that is restarted needs them. With `--port=0`, its reservation would end when it first
/// exits, and another test could receive the ports that it has saved.
fn reserve_ports() -> u16 {
    let port = |address: &String| address.parse::<SocketAddr>().unwrap().port();
    loop {
        let ports = Vec::from_iter(free_addresses(6).iter().map(port));
        if ports.iter().copied().eq(ports[0]..ports[0] + 6) {
            return ports[0];
        }
    }
}

/// A running `sqlrep cluster` process, with its standard output redirected to a file.
struct LocalCluster {
    process: Process,
    temp_dir: PathBuf,
    printed: PathBuf,
}

impl LocalCluster {
    fn start(temp_dir: &Path, port: u16, arguments: &[&str]) -> Self {
        let printed = temp_dir.join("printed");
        let out = std::fs::File::create(&printed).unwrap();
        let mut command = program();
        command
            .args(["cluster", &format!("--port={port}")])
            .current_dir(temp_dir)
            .args(arguments)
            .env("TMPDIR", temp_dir)
            .stdin(Stdio::null())
            .stdout(out);
        Self {
            process: Process::spawn(&mut command).unwrap(),
            temp_dir: temp_dir.to_owned(),
            printed,
        }
    }

    /// Waits until the cluster has started, and returns the output.
    fn printed(&mut self) -> String {
        until("the cluster prints its usage instructions", || {
            assert_eq!(self.process.try_wait().unwrap(), None, "the cluster exited");
            let text = std::fs::read_to_string(&self.printed).unwrap();
            text.contains("Ctrl-C").then_some(text)
        })
    }

    /// Sends SIGINT, like Ctrl-C, and asserts that the command and all its nodes exit.
    fn interrupt(mut self, addresses: &[String]) {
        let pid = |address: &String| Client::new(address).status()["os"]["pid"].as_i64();
        let nodes: Vec<i64> = addresses.iter().map(|one| pid(one).unwrap()).collect();
        self.process.signal(Signal::INT).unwrap();
        let exited = until("the cluster exits", || self.process.try_wait().unwrap());
        assert_eq!(exited.code(), Some(0));
        std::fs::remove_file(&self.printed).unwrap();
        for node in nodes {
            let pid = Pid::from_raw(i32::try_from(node).unwrap()).unwrap();
            assert!(
                test_kill_process(pid).is_err(),
                "process {node} is still running"
            );
        }
    }
}

/// Returns a client for the address in the printed curl command.
fn curl(printed: &str) -> Client {
    let line = printed.lines().find(|line| line.contains("curl")).unwrap();
    let address = line.split("http://").nth(1).unwrap();
    Client::new(address.split('/').next().unwrap())
}

/// Returns the printed HTTP addresses of all nodes.
fn addresses(printed: &str) -> Vec<String> {
    let of = |line: &str| {
        Some(
            line.strip_prefix("node ")?
                .split("http://")
                .nth(1)?
                .to_owned(),
        )
    };
    let all = printed.lines().filter_map(of);
    all.map(|one| one.split_whitespace().next().unwrap().to_owned())
        .collect()
}

#[test]
fn local_cluster_works_as_printed_and_cleans_up() {
    for nodes in [1, 3] {
        let temp_dir = tempfile::tempdir().unwrap();
        let count = format!("--nodes={nodes}");
        let mut local = LocalCluster::start(temp_dir.path(), 0, &[&count]);
        let printed = local.printed();
        let all = addresses(&printed);
        assert_eq!(all.len(), nodes, "{printed}");
        let body = json!([
            "CREATE TABLE IF NOT EXISTS t (x)",
            "INSERT INTO t VALUES (1)",
            "SELECT * FROM t"
        ]);
        let (status, response) = curl(&printed).post("/db/request", &body).unwrap();
        assert_eq!(status, 200);
        assert_eq!(response["results"][2]["values"], json!([[1]]), "{response}");
        let last = Client::new(all.last().unwrap());
        assert_eq!(last.status()["sqlrep"]["mode"], "page");
        assert_eq!(
            last.rows("SELECT x FROM t", "linearizable").unwrap(),
            json!([[1]])
        );
        let there = |temp_dir: &Path| std::fs::read_dir(temp_dir).unwrap().count();
        assert_eq!(
            there(&local.temp_dir),
            2,
            "expected the data and the output file"
        );
        local.interrupt(&all);
        assert_eq!(there(temp_dir.path()), 0, "the cluster left files behind");
    }
}

#[test]
fn local_cluster_keeps_an_explicit_data_directory_and_its_ports() {
    let temp_dir = tempfile::tempdir().unwrap();
    let data = temp_dir.path().join("data");
    let data_dir = format!("--data-dir={}", data.display());
    let mut before = Vec::new();
    for (round, port) in [(1, reserve_ports()), (2, 0)] {
        // The directory keeps the mode and the ports of the first round.
        let flags = &["--mode=statement", "--nodes=3", &data_dir][round - 1..];
        let mut local = LocalCluster::start(temp_dir.path(), port, flags);
        let printed = local.printed();
        let client = curl(&printed);
        assert_eq!(client.status()["sqlrep"]["mode"], "statement");
        client.execute_ok("CREATE TABLE IF NOT EXISTS t (x)");
        client.execute_ok("INSERT INTO t VALUES (1)");
        let rows = client.rows("SELECT count(*) FROM t", "strong").unwrap();
        assert_eq!(rows, json!([[round]]), "{printed}");
        let all = addresses(&printed);
        assert!(before.is_empty() || before == all, "{before:?}, {all:?}");
        local.interrupt(&all);
        assert!(data.join("cluster.toml").is_file() && data.join("1").is_dir());
        before = all;
    }
}

#[cfg(target_os = "linux")]
#[test]
fn local_cluster_keeps_a_write_to_a_mount_when_its_leader_is_killed() {
    // Python stands in for the sqlite3 shell, which the tests don't require. Like that shell, it
    // has no busy timeout here.
    const SQLITE: &str = "#!/usr/bin/env python3
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=0, isolation_level=None)
for sql in sys.argv[2].split(';'):
    for row in db.execute(sql): print(*row)";
    let temp_dir = tempfile::tempdir().unwrap();
    let directory = temp_dir.path();
    let port = reserve_ports();
    for round in 1..=2 {
        let mut local = LocalCluster::start(directory, port, &["--data-dir=demo"]);
        let printed = local.printed();
        let first = Client::new(&addresses(&printed)[0]);
        assert_eq!(first.status()["store"]["raft"]["state"], "Leader");
        let tour = Vec::from_iter(printed.lines().filter(|line| line.contains(" demo/")));
        assert_eq!(tour[1], "  kill -9 $(cat demo/1.pid)");
        let script = format!(
            "cat > sqlite3; chmod +x sqlite3; PATH=.:$PATH\n{}",
            tour.join("\n")
        );
        let mut shell = sqlrep_launcher::clean_command("sh");
        shell
            .args(["-ec", &script])
            .current_dir(directory)
            .env("XDG_CACHE_HOME", directory);
        let run = crate::harness::command::run(shell, SQLITE);
        assert_eq!(run.out, "hello\n".repeat(round), "{run:?}");
        until("the process ID is removed", || {
            (!directory.join("demo/1.pid").exists()).then_some(())
        });
        let survivor = curl(&printed).status();
        assert!(survivor["store"]["raft"]["state"].is_string(), "{survivor}");
        local.interrupt(&addresses(&printed)[1..]);
        assert!(!directory.join("demo/2.pid").exists());
    }
}
