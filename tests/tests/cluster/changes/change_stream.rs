//! `GET /v1/changes` and `sqlrep changes` on real clusters.

use crate::harness::client::{Client, Outcome};
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, sqlrep};
use crate::harness::mode::mode;
use crate::harness::waiting::until;
use rusqlite::Connection;
use serde_json::Value;
use sqlrep_launcher::Process;
use std::fs;
use tempfile::NamedTempFile;

fn start(size: usize, mode: &str) -> Cluster {
    let mut cluster = Cluster::with_flags(size, &[&format!("--mode={mode}")]);
    cluster.start_all();
    let changed = cluster.nodes[0].send("/settings", r#"{"change_feed": true}"#);
    assert_eq!(changed.unwrap().status, 200);
    cluster.nodes[0].execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, n)");
    cluster
}

/// Inserts a row exactly once, even during a failover.
fn insert(node: &Client, id: u64) {
    let sql = format!("INSERT OR IGNORE INTO t VALUES ({id}, 0)");
    until("the row is inserted", || {
        matches!(node.execute(&sql), Outcome::Committed).then_some(())
    });
}

/// Parses the complete lines of the command's output.
fn messages(output: &str) -> Vec<Value> {
    let lines = output
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn command_prints_each_change_once_while_the_leader_and_its_own_node_are_killed() {
    let mut cluster = start(3, "page");
    let leader = cluster.leader();
    let (followed, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
    let output = NamedTempFile::new().unwrap();
    let mut command = program();
    command.args(["changes", "--after=beginning", "--tables=T", "--addr"]);
    command.arg(&cluster.nodes[followed].http);
    let _process = Process::spawn(command.stdout(output.reopen().unwrap())).unwrap();
    let mut count = 0;
    let mut write_and_read = |cluster: &Cluster| {
        for _ in 0..10 {
            count += 1;
            insert(&cluster.nodes[survivor], count);
        }
        let printed = until("the command prints the last row", || {
            let printed = messages(&fs::read_to_string(&output).unwrap());
            (printed.last()?["events"][0]["new_row_id"] == count).then_some(printed)
        });
        assert_eq!(printed[0]["events"][0]["op"], "CREATE");
        let rowid = |message: &Value| message["events"][0]["new_row_id"].as_u64();
        let rowids = printed[1..].iter().map(rowid);
        assert!(rowids.eq((1..=count).map(Some)), "{printed:?}");
        printed
    };
    write_and_read(&cluster);
    cluster.nodes[leader].kill();
    write_and_read(&cluster);
    cluster.start_all();
    cluster.nodes[followed].kill();
    let printed = write_and_read(&cluster);

    // The restarted node has the same events at the same positions.
    let node = &cluster.nodes[leader].http;
    let run = sqlrep(
        &[
            "changes",
            "--after=beginning",
            "--until=now",
            "--addr",
            node,
        ],
        "",
    );
    assert_eq!(
        (run.code, messages(&run.out)),
        (Some(0), printed),
        "{}",
        run.err
    );
}

/// Applies a row event to the copy, and fails if the copy doesn't have the row's previous state.
fn apply(copy: &Connection, event: &Value) {
    let row = |image: &str| ["id", "n"].map(|column| event[image][column].as_i64());
    for (image, sql) in [
        ("before", "DELETE FROM t WHERE id = ? AND n = ?"),
        ("after", "INSERT INTO t VALUES (?, ?)"),
    ] {
        if event.get(image).is_some() {
            assert_eq!(copy.execute(sql, row(image)), Ok(1), "{event}");
        }
    }
}

/// Follows "Starting from a copy" in `docs/applications/change-feed.md`.
#[test]
fn backup_and_feed_join_without_a_gap_or_an_overlap() {
    for mode in ["page", "statement"] {
        let cluster = start(1, mode);
        let node: &Client = &cluster.nodes[0];
        let write = || {
            node.execute_ok(
                "BEGIN; UPDATE t SET n = n + 1; INSERT INTO t (n) VALUES (0);
                 DELETE FROM t WHERE n > 2; COMMIT",
            );
        };
        let backups: Vec<_> = std::thread::scope(|scope| {
            scope.spawn(|| (0..40).for_each(|_| write()));
            let backup = |_| node.request("GET", "/db/backup?fmt=sql", "").unwrap();
            (0..20).map(backup).collect()
        });
        write();
        let expected = node.request("GET", "/db/backup?fmt=sql", "").unwrap().text;
        let rows = |copy: &Connection| {
            let sql = "SELECT group_concat(id || ':' || n) FROM t";
            copy.query_row(sql, [], |row| row.get::<_, String>(0))
                .unwrap()
        };
        let restore = |dump: &str| {
            let copy = Connection::open_in_memory().unwrap();
            copy.execute_batch(dump).unwrap();
            copy
        };
        for backup in &backups {
            let position = backup.header("x-sqlrep-position");
            let path = format!("/v1/changes?after={position}&until=now");
            let stream = node.request("GET", &path, "").unwrap().text;
            let copy = restore(&backup.text);
            for data in stream
                .lines()
                .filter_map(|line| line.strip_prefix("data: "))
            {
                let message: Value = serde_json::from_str(data).unwrap();
                let events = message["events"].as_array().into_iter().flatten();
                events.for_each(|event| apply(&copy, event));
            }
            assert_eq!(
                rows(&copy),
                rows(&restore(&expected)),
                "{mode} after {position}"
            );
        }
    }
}

/// The recovered cluster reuses log indexes, which must not select its events silently.
#[test]
fn position_of_a_backup_yields_a_gap_after_a_forced_recovery() {
    let mut cluster = start(3, mode());
    let backup = cluster.nodes[0]
        .request("GET", "/db/backup?fmt=sql", "")
        .unwrap();
    let position = backup.header("x-sqlrep-position");
    cluster.kill_all_for_recovery_of(0);
    cluster.nodes.truncate(1);
    let raft = cluster.nodes[0].directory.join("raft");
    fs::create_dir(&raft).unwrap();
    fs::write(raft.join("peers.json"), r#"[{"id":"1","address":"a:1"}]"#).unwrap();
    cluster.start_all();
    let node: &Client = &cluster.nodes[0];
    insert(node, 1);
    let stream = |query: String| node.get(&format!("/v1/changes?{query}")).unwrap();
    let (_, text) = stream(format!("after={position}&until=now"));
    let gap = text.split_once(r#""reason":"other_history""#);
    assert!(
        gap.is_some_and(|(_, rest)| rest.contains("INSERT")),
        "{text}"
    );
    let (status, text) = stream(format!("after=beginning&until={position}"));
    assert!(status == 400 && text.contains("another cluster"), "{text}");
}
