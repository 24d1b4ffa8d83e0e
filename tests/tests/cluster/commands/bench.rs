//! Short runs of `sqlrep bench`. Every measurement must have a row with its unit, durability and
//! target.

use crate::harness::command::{Run, binary, sqlrep};
use crate::harness::waiting::until;
use serde_json::Value;
use std::sync::{Mutex, PoisonError};

/// A benchmark saturates the disk. Several at once cause elections, which end a measurement.
static MACHINE: Mutex<()> = Mutex::new(());

/// Runs a benchmark, and retries while it exits with code 1 because the machine is too busy for a
/// stable round.
fn bench(arguments: &[&str]) -> Run {
    let _alone = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = format!("--dir={}", temp_dir.path().display());
    let short = ["--rounds=3", "--slice-ms=50", &dir];
    let all = [&["bench"], arguments, &short].concat();
    let run = until("a round is stable", || {
        let run = sqlrep(&all, "");
        let unsteady = run.code == Some(1) && run.err.contains("too busy");
        (!unsteady).then_some(run)
    });
    assert_eq!(run.code, Some(0), "{run:?}");
    // Only the level of the tests' own build is known.
    if std::env::var_os("SQLREP_TEST_PROGRAM").is_none() {
        let is_optimized = env!("OPT_LEVEL") != "0";
        assert_eq!(run.err.contains("isn't optimized"), !is_optimized);
    }
    let left = std::fs::read_dir(temp_dir.path()).unwrap();
    assert_eq!(left.count(), 0, "the benchmark left files behind");
    run
}

fn rows(run: &Run) -> Vec<Value> {
    let reports: Value = serde_json::from_str(&run.out).unwrap();
    let reports = reports.as_array().unwrap();
    let rows = reports
        .iter()
        .flat_map(|report| report["rows"].as_array().unwrap());
    rows.cloned().collect()
}

/// Returns the targets in order. Asserts that each row has a durability and a range that contains
/// its median.
fn targets(run: &Run) -> Vec<String> {
    let rows = rows(run);
    for row in &rows {
        assert!(!row["durability"].as_str().unwrap().is_empty(), "{row}");
        let number = |name: &str| row[name].as_f64().unwrap();
        assert!(number("min") <= number("median"), "{row}");
        assert!(number("median") <= number("max"), "{row}");
    }
    let judged = rows.iter().filter(|row| row["target"].is_string());
    judged
        .map(|row| {
            let is_evaluated = row["met"].is_boolean() || row["unjudged"].is_string();
            assert!(is_evaluated, "{row}");
            let text = |name: &str| row[name].as_str().unwrap();
            format!("{} {}", text("name"), text("target"))
        })
        .collect()
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn the_library_is_compared_with_plain_sqlite_and_with_fuse() {
    let wanted = [
        "point read, local / plain SQLite >= 1",
        "cold scan / plain SQLite <= 3",
        "cold lookups / plain SQLite <= 3",
        "1 writer / 1 HTTP client >= 0.7",
        "8 writers / 1 writer >= 0.6",
        "8 writers: slowest writer / mean >= 0.5",
        "10,000 rows / plain SQLite >= 0.5",
        #[cfg(target_os = "linux")]
        "cold scan of 50 MB, FUSE / library <= 4",
        #[cfg(target_os = "linux")]
        "point read, local, FUSE / library <= 6",
        #[cfg(target_os = "linux")]
        "INSERT, FUSE / library <= 1.4",
        #[cfg(target_os = "linux")]
        "10,000 rows, FUSE / library <= 2.2",
    ];
    assert_eq!(targets(&bench(&["library", "--json"])), wanted);
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn the_change_feed_is_compared_with_a_cluster_without_it() {
    let wanted = [
        "feed on / off >= 0.75",
        "write to a consumer on the leader, median <= 10",
        "write to a consumer on a follower, median <= 10",
    ];
    assert_eq!(targets(&bench(&["changes", "--json"])), wanted);
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn components_are_compared_with_their_baselines() {
    let log = bench(&["log", "--json"]);
    let wanted = [
        "log, 1 in flight / raw >= 0.85",
        "log, 64 in flight: CPU per entry <= 5",
    ];
    assert_eq!(targets(&log), wanted);
    let store = bench(&["store"]);
    assert!(store.out.contains("plain SQLite, WAL, FULL"), "{store:?}");
    let embedded = bench(&["embedded", "--only=node", "--json"]);
    let wanted = ["point SELECT, Node::reader() / plain >= 0.7"];
    assert_eq!(targets(&embedded), wanted);
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn http_writes_report_all_figures_for_each_sync_floor() {
    let run = bench(&["http", "--only=writes", "--json"]);
    let always = [
        "64 clients: transactions per sync, leader >= 16",
        "64 clients / plain SQLite >= 5",
        "64 clients: CPU per write, three nodes <= 120",
    ];
    let targets = targets(&run);
    for target in always {
        let found = targets.iter().filter(|one| *one == target).count();
        assert_eq!(found, 3, "{target}: {targets:?}");
    }
    for target in [
        "1 client: p50 / (2 raw p50 + 0.6 ms) <= 1",
        "1 client: p50 / floor <= 1.4",
        "64 clients / 1 client >= 12",
    ] {
        assert!(targets.iter().any(|one| one == target), "{targets:?}");
    }
    let raw: Vec<f64> = rows(&run)
        .iter()
        .filter(|row| row["name"] == "raw write and sync: p50")
        .map(|row| row["median"].as_f64().unwrap())
        .collect();
    assert!(raw[1] >= 1000.0 && raw[2] >= 4000.0, "{raw:?}");
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn reads_kills_and_restart_report_their_figures() {
    let parts = [
        "--only=bulk,reads,kills,restart,sustained",
        "--kills=1",
        "--load-s=1",
        "--database-mb=1",
    ];
    let run = bench(&[&["http"], &parts[..]].concat());
    for expected in [
        "one request / plain SQLite",
        "one request, a lone node / plain SQLite",
        "the empty answer is OPTIONS /db/query",
        "SELECT, none, leader / empty",
        "SELECT, weak, leader / empty",
        "SELECT, linearizable, leader / empty",
        "SELECT, linearizable, follower / empty",
        "longest gap without an acknowledged write: p50",
        "kills with a gap above 1.5 s",
        "a follower killed: ready after",
        "a follower killed: log replayed",
        "last third / first slice",
    ] {
        assert!(run.out.contains(expected), "{expected}: {}", run.out);
    }
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn tls_and_users_report_figures() {
    let run = bench(&["http", "--only=secured"]);
    for expected in [
        "INSERT: over TLS / in the clear",
        "point SELECT, level weak: as a user / without users",
    ] {
        assert!(run.out.contains(expected), "{expected}: {}", run.out);
    }
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn sizes_reports_node_memory_after_a_replica_joins_and_leaves() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = format!("--dir={}", temp_dir.path().display());
    let run = sqlrep(&["bench", "sizes", "--mib=4", "--rounds=1", &dir], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    for expected in [
        "a new read replica has",
        "memory of node 3, at most",
        "the leader killed: ready after",
        "rolling restart: longest gap",
    ] {
        assert!(run.out.contains(expected), "{expected}: {}", run.out);
    }
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn growth_reports_each_size_and_writes_html() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("page.html");
    let html = format!("--html={}", file.display());
    let run = bench(&["growth", "--rows=20000", "--json", &html]);
    let reports: Value = serde_json::from_str(&run.out).unwrap();
    let titles = reports.as_array().unwrap().iter();
    let titles: Vec<&str> = titles.map(|one| one["title"].as_str().unwrap()).collect();
    let wanted = [
        "more rows of 100 bytes, page mode, 3 nodes",
        "larger rows, page mode, 3 nodes",
        "more rows of 100 bytes, page mode, 5 nodes",
        "larger rows, page mode, 5 nodes",
    ];
    assert_eq!(titles, wanted);
    let rows = rows(&run);
    for stop in ["10,000 rows", "20,000 rows", "100 bytes", "1,000,000 bytes"] {
        for figure in ["INSERT, 16 clients", "point SELECT, 16 clients"] {
            let name = format!("{stop}: {figure}");
            let of_both = rows.iter().filter(|row| row["name"] == *name);
            let medians: Vec<f64> = of_both.map(|row| row["median"].as_f64().unwrap()).collect();
            assert!(
                medians.len() == 2 && medians.iter().all(|rate| *rate > 0.0),
                "{name}: {medians:?}"
            );
        }
    }
    let page = std::fs::read_to_string(&file).unwrap();
    assert_eq!(page.matches("<svg").count(), 8, "{page}");
    assert!(page.contains("five nodes") && page.contains("20,000 rows"));
}

/// Returns the name and the number of clients of each subject of a comparison.
fn subjects(comparison: &Value) -> Vec<(String, u64)> {
    let all = comparison["subjects"].as_array().unwrap().iter();
    all.map(|one| {
        let subject = one["subject"].as_str().unwrap().to_owned();
        (subject, one["clients"].as_u64().unwrap())
    })
    .collect()
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn modes_are_compared_in_both_deployments_as_json_and_html() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("page.html");
    let html = format!("--html={}", file.display());
    let short = ["modes", "--work=insert,mixed", "--clients=1,64", "--json"];
    let run = bench(&[&short[..], &[&html]].concat());
    let all: Value = serde_json::from_str(&run.out).unwrap();
    let all = all.as_array().unwrap();
    let parts: Vec<String> = all
        .iter()
        .map(|one| format!("{} {}", one["place"], one["work"]).replace('"', ""))
        .collect();
    let wanted = [
        "http insert",
        "http mixed",
        "embedded insert",
        "embedded mixed",
    ];
    assert_eq!(parts, wanted);
    for one in all.iter().filter(|one| one["rounds"] != 0) {
        check_comparison(one);
    }
    let page = std::fs::read_to_string(&file).unwrap();
    assert!(page.starts_with("<!doctype html>"), "{page}");
    assert!(page.contains("<svg") && page.contains("Three processes, over HTTP"));
    assert!(page.contains("<main><section><h2>Verdict"), "{page}");
    let loads = [
        "http://", "https://", "src=", "@import", "url(", "<script", "<link",
    ];
    for external in loads {
        assert!(!page.contains(external), "{external} in {page}");
    }
}

/// Asserts that a comparison has figures for both modes and both baselines, and the expected
/// targets. A short run of the mixed workload may contain no write.
fn check_comparison(one: &Value) {
    let both = |clients| [("statement mode", clients), ("page mode", clients)];
    let baselines = [("raw write and sync", 1), ("plain SQLite, WAL, FULL", 1)];
    let wanted: Vec<(String, u64)> = [baselines, both(1), both(64)]
        .concat()
        .into_iter()
        .map(|(subject, clients)| (subject.to_owned(), clients))
        .collect();
    assert_eq!(subjects(one), wanted);
    let always = ["requests", "p50", "p99", "longest"];
    let of_writes = [
        "log bytes, leader",
        "bytes between nodes",
        "syncs, all nodes",
    ];
    let writes = one["work"] == "insert";
    let figures = [&always[..], if writes { &of_writes } else { &[] }].concat();
    for subject in &one["subjects"].as_array().unwrap()[2..] {
        for figure in &figures {
            let median = subject["figures"][figure]["median"].as_f64();
            assert!(
                median.is_some_and(|value| value > 0.0),
                "{figure}: {subject}"
            );
        }
        let survives = subject["durability"].as_str().unwrap();
        assert!(survives.contains("2 of 3 nodes"), "{subject}");
    }
    let rows = one["rows"].as_array().unwrap().iter();
    let judged: Vec<String> = rows
        .filter(|row| row["target"].is_string())
        .map(|row| format!("{} {}", row["name"], row["target"]).replace('"', ""))
        .collect();
    let wanted = [
        "page / statement: p50, 1 client <= 1.1",
        "page / statement: log bytes, leader, 64 clients <= 1",
        "page mode: requests per sync, leader, 64 clients >= 16",
    ];
    let found = |target: &&str| judged.iter().any(|one| one == target);
    assert_eq!(wanted.iter().all(found), writes, "{judged:?}");
    assert_eq!(judged.is_empty(), !writes, "{judged:?}");
}

/// With a simulated network delay, the table shows a latency of at least one round trip between
/// nodes. The sync floor keeps the raw disk probes stable.
#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn network_delay_is_included_in_latency() {
    let slow = ["--delay=5ms", "--sync-floor=5ms", "--place=http"];
    let run = bench(&[&["modes", "--work=update", "--clients=1"], &slow[..]].concat());
    for expected in [
        "5ms more between nodes",
        "statement mode",
        "page mode",
        "wire B",
        "page / statement: requests/s, 1 client",
    ] {
        assert!(run.out.contains(expected), "{expected}: {}", run.out);
    }
    let modes = run
        .out
        .lines()
        .filter(|line| line.contains(" mode  ") && !line.contains(':'));
    let p50: Vec<f64> = modes
        .map(|line| line.split_whitespace().nth(7).unwrap().parse().unwrap())
        .collect();
    assert!(
        p50.len() >= 2 && p50.iter().all(|ms| *ms >= 10.0),
        "{p50:?}: {}",
        run.out
    );
}

#[test]
fn embedded_benchmark_runs_in_statement_mode() {
    let run = bench(&["embedded", "--mode=statement", "--only=node"]);
    assert!(run.out.contains("statement mode"), "{run:?}");
}

#[test]
fn invalid_arguments_are_rejected() {
    for arguments in [
        &["bench"][..],
        &["bench", "raft"],
        &["bench", "http", "--only=x"],
        &["bench", "log", "--sync-floor=4"],
        &["bench", "modes", "--work=x"],
        &["bench", "modes", "--clients=0"],
        &["bench", "modes", "--delay=2"],
        &["bench", "embedded", "--mode=x"],
        &["bench", "log", "--dir=/nonexistent/never"],
    ] {
        let run = sqlrep(arguments, "");
        assert_eq!(run.code, Some(2), "{arguments:?}: {run:?}");
    }
}

/// Runs `bench compare` with one script on a small database. Returns the JSON and the HTML report.
fn compare_script(script: &str) -> (Value, String) {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = |name| temp_dir.path().join(name).display().to_string();
    let [database, file, html] = ["app.db", "<a>.sql", "report.html"].map(path);
    let sqlite = rusqlite::Connection::open(&database).unwrap();
    let schema = "PRAGMA journal_mode = WAL; CREATE TABLE t (x UNIQUE);
        CREATE VIEW v AS SELECT x FROM t;
        CREATE TRIGGER i INSTEAD OF INSERT ON v BEGIN INSERT INTO t VALUES (new.x); END";
    sqlite.execute_batch(schema).unwrap();
    sqlite.close().unwrap();
    std::fs::write(&file, script).unwrap();
    let before = std::fs::read(&database).unwrap();
    let files = ["--database", &database, "--script", &file, "--html", &html];
    let run = bench(&[&["compare", "--json"], &files[..]].concat());
    assert_eq!(std::fs::read(&database).unwrap(), before);
    assert_eq!(std::fs::read_dir(&temp_dir).unwrap().count(), 3);
    let html = std::fs::read_to_string(html).unwrap();
    (serde_json::from_str(&run.out).unwrap(), html)
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn script_is_compared_under_each_condition_and_its_errors_are_counted() {
    let (all, html) = compare_script("\\set x random(1, 2)\r\nINSERT INTO t VALUES (:x)");
    for (at, condition) in ["normal", "catch-up", "slow-link"].into_iter().enumerate() {
        assert_eq!(all[at]["condition"], condition);
        assert_eq!(all[at]["verdict"], "no verdict");
    }
    let error = &all[0]["subjects"][0]["errors"][0];
    assert!(error["count"].as_u64() > Some(0), "{all}");
    assert!(html.contains("&lt;a&gt;.sql:2: UNIQUE"), "{html}");
}

#[test]
fn script_that_one_mode_rejects_is_a_verdict() {
    let (all, html) = compare_script("SELECT 1;\nINSERT INTO t VALUES (sqlite_version());");
    assert_eq!(all[0]["verdict"], "only page mode");
    assert_eq!(all[0]["recommendation"]["mode"], "page mode");
    let advice = "Use page mode, because statement mode rejects";
    assert!(html.contains(advice) && !html.contains("<a>.sql"), "{html}");
    assert!(html.contains("&lt;a&gt;.sql:2: "), "{html}");
}

#[test]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn writes_that_change_no_row_are_counted() {
    for (script, is_unchanged) in [
        ("DELETE FROM t RETURNING x", true),
        ("INSERT INTO t VALUES (NULL) RETURNING x", false),
        ("INSERT INTO v VALUES (NULL)", false),
    ] {
        let (all, html) = compare_script(script);
        assert_eq!(html.contains("changed no row"), is_unchanged, "{all}");
    }
}

#[test]
fn report_file_is_checked_before_the_benchmark() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = |name: &str| temp_dir.path().join(name).display().to_string();
    for name in ["db", "other", "sql", "old"] {
        let is_database = matches!(name, "db" | "other");
        std::fs::write(
            path(name),
            if is_database {
                "SQLite format 3\0"
            } else {
                "text"
            },
        )
        .unwrap();
    }
    std::fs::hard_link(path("sql"), path("hard")).unwrap();
    for (target, link) in [("db", "link"), ("db-wal", "dangling")] {
        std::os::unix::fs::symlink(target, path(link)).unwrap();
    }
    // The missing directory ends a run whose report is accepted.
    let check = |arguments: &[&str], html, code, message| {
        let flags = ["--dir", &path("missing"), "--html", &path(html)];
        let run = sqlrep(&[&["bench"], arguments, &flags].concat(), "");
        assert!(
            run.code == Some(code) && run.err.contains(message),
            "{html}: {run:?}"
        );
    };
    let compare = [
        "compare",
        "--database",
        &path("link"),
        "--script",
        &path("sql@0"),
    ];
    for html in ["db", "link", "db-journal", "dangling", "sql", "hard"] {
        check(&compare, html, 2, "would overwrite the input");
    }
    for arguments in [&compare[..], &["modes"], &["growth"]] {
        check(arguments, "other", 2, "would overwrite a SQLite database");
        for html in ["missing/new", "new/", "."] {
            check(arguments, html, 1, "failed to write the report");
        }
        for html in ["old", "new", "/dev/stdout"] {
            check(arguments, html, 2, "benchmark directory");
        }
    }
    assert_eq!(std::fs::read(path("old")).unwrap(), b"text");
    assert!(!std::fs::exists(path("new")).unwrap());
}

/// Starts a comparison through `wrapper`, and runs a shell command with its process ID as `$0` when
/// the second case begins. Returns the exit code and both reports.
#[cfg(target_os = "linux")]
fn disturb_comparison(wrapper: &str, action: &str) -> (Option<i32>, String) {
    use std::fs::{File, read_to_string};
    let _alone = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    let temp_dir = tempfile::tempdir().unwrap();
    let path = |name| temp_dir.path().join(name);
    std::fs::write(path("sql"), "CREATE TABLE IF NOT EXISTS t (x)").unwrap();
    let mut command = sqlrep_launcher::clean_command(wrapper);
    command
        .args([binary(), "bench", "compare"])
        .args(["--script=sql", "--html=html", "--rounds=3", "--slice-ms=50"])
        .current_dir(&temp_dir)
        .stdout(File::create(path("out")).unwrap())
        .stderr(File::create(path("err")).unwrap());
    let mut process = sqlrep_launcher::Process::spawn(&mut command).unwrap();
    let read = |name| read_to_string(path(name)).unwrap();
    until("the second case begins", || {
        read("err").contains("[2/").then_some(())
    });
    let mut shell = std::process::Command::new("bash");
    shell.args(["-c", action, &process.id().to_string()]);
    assert!(shell.status().unwrap().success());
    let status = process.wait_timeout(std::time::Duration::from_secs(180));
    assert_eq!(std::fs::read_dir(&temp_dir).unwrap().count(), 4);
    (status.unwrap().unwrap().code(), read("out") + &read("html"))
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn hangup_ends_a_comparison_cleanly_except_under_nohup() {
    for (wrapper, expected) in [("env", (Some(130), 2)), ("nohup", (Some(0), 0))] {
        let (code, reports) = disturb_comparison(wrapper, "kill -HUP $0");
        assert_eq!((code, reports.matches("is incomplete").count()), expected);
    }
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "benchmark; run by `cargo xtask e2e`"]
fn exited_node_is_named_with_its_mode() {
    let kill = "set -- $(cat /proc/$0/task/*/children); kill -KILL $4";
    let (code, reports) = disturb_comparison("env", kill);
    let notices = reports.matches("page mode: node 1 exited").count();
    assert_eq!((code, notices), (Some(1), 2));
}
