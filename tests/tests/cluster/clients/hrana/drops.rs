//! A driver's DROP TABLE keeps the rows that refer to the table, and the log reports what is lost.

use super::Driver;
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_protocol;
use crate::harness::waiting::until;
use serde_json::json;

const REBUILD: [&str; 4] = [
    "CREATE TABLE new_p (id INTEGER PRIMARY KEY)",
    "INSERT INTO new_p SELECT * FROM p",
    "/* the old one */ drop table if exists \"p\";",
    "ALTER TABLE new_p RENAME TO p",
];

/// Creates a parent with two children, and returns a new stream.
fn populated(cluster: &Cluster) -> Driver {
    Driver::new(cluster).script(
        "DROP TABLE IF EXISTS ledger; DROP TABLE IF EXISTS p;
         CREATE TABLE p (id INTEGER PRIMARY KEY); INSERT INTO p VALUES (1), (2);
         CREATE TABLE ledger (p REFERENCES P ON DELETE CASCADE);
         INSERT INTO ledger VALUES (1), (2)",
    );
    Driver::new(cluster)
}

fn a_rebuild_keeps_the_children_unless_the_stream_turns_foreign_keys_on() {
    let cluster = Cluster::start(3);
    let rebuild = REBUILD.join(";");
    for (before, after, kept) in [
        ("SELECT 1", "", "2"),
        ("BEGIN", "DELETE FROM p WHERE id = 1; COMMIT", "1"),
        (
            "BEGIN; SELECT * FROM p; PRAGMA foreign_keys=OFF",
            "END",
            "2",
        ),
        ("BEGIN; PRAGMA foreign_keys=ON", "COMMIT", "2"),
        ("PRAGMA foreign_keys=ON", "", "0"),
        ("PRAGMA foreign_keys=0; PRAGMA foreign_keys=1", "", "0"),
        ("PRAGMA foreign_keys; PRAGMA foreign_keys=1", "", "0"),
        (
            "PRAGMA foreign_keys; PRAGMA foreign_keys=0; PRAGMA foreign_keys=1",
            "",
            "2",
        ),
    ] {
        let mut driver = populated(&cluster);
        driver.script(before);
        driver.script(&format!("{rebuild}; {after}"));
        assert_eq!(driver.count(), kept, "{before}");
    }
    let ok = |step: usize| json!({"type": "ok", "step": step});
    let mut steps = vec![json!({"stmt": {"sql": "BEGIN"}})];
    for (at, sql) in REBUILD.into_iter().chain(["COMMIT"]).enumerate() {
        steps.push(json!({"stmt": {"sql": sql}, "condition": ok(at)}));
    }
    steps.push(json!({"stmt": {"sql": "ROLLBACK"}, "condition": {"type": "not", "cond": ok(5)}}));
    let mut driver = populated(&cluster);
    let batch = driver.request(&json!({"type": "batch", "batch": {"steps": steps}}));
    assert!(batch.unwrap()["step_results"][5].is_object());
    assert_eq!(driver.count(), "2");
    // rqlite's API follows SQLite.
    cluster.nodes[0].execute_ok("PRAGMA foreign_keys=ON; DROP TABLE p");
    assert_eq!(driver.count(), "0");
    cluster.assert_same_checksums();
}

/// Waits for a warning with `text`, and returns the number of all warnings about drops.
fn warnings_until(cluster: &Cluster, text: &str) -> usize {
    until(text, || {
        let log = cluster.nodes[0].stderr();
        let line = log.lines().find(|line| line.contains(text))?;
        assert!(line.contains("WARN") && line.contains("ledger"), "{line}");
        assert!(!log.contains("failed to check the references"), "{log}");
        Some(log.matches("child=").count())
    })
}

fn the_log_warns_only_about_committed_orphans_and_losses() {
    let cluster = Cluster::start(1);
    let rebuild = REBUILD.join(";");
    for harmless in [
        format!("BEGIN; {rebuild}; COMMIT").as_str(),
        "BEGIN; DROP TABLE p; DROP TABLE ledger; COMMIT",
        "DELETE FROM ledger; DROP TABLE p",
        "PRAGMA foreign_keys=ON; BEGIN; DROP TABLE p; ROLLBACK",
    ] {
        populated(&cluster).script(harmless);
    }
    populated(&cluster).script(
        "BEGIN; DROP TABLE p; CREATE TABLE p (id INTEGER PRIMARY KEY);
         INSERT INTO p VALUES (1); END",
    );
    populated(&cluster).script("DROP TABLE p");
    warnings_until(&cluster, "left rows without a parent");
    populated(&cluster).script("PRAGMA foreign_keys=ON; DROP TABLE p");
    assert_eq!(warnings_until(&cluster, "deleted or changed the rows"), 3);
}

fn a_cluster_without_the_setting_deletes_the_children_and_warns() {
    let mut cluster = Cluster::with_flags(1, &["--setting=driver_drop_keeps_rows=false"]);
    cluster.start_all();
    let mut driver = populated(&cluster);
    driver.script(&REBUILD.join(";"));
    assert_eq!(driver.count(), "0");
    assert_eq!(warnings_until(&cluster, "deleted or changed the rows"), 1);
}

test_protocol!(
    a_rebuild_keeps_the_children_unless_the_stream_turns_foreign_keys_on,
    the_log_warns_only_about_committed_orphans_and_losses,
    a_cluster_without_the_setting_deletes_the_children_and_warns,
);
