//! `sqlrep check` on data directories that are intact, corrupt, in use or foreign, and on running
//! clusters.

use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, sqlrep};
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Returns the contents and modification time of everything under `directory`.
fn tree(directory: &Path) -> BTreeMap<PathBuf, (Option<Vec<u8>>, SystemTime)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let metadata = path.metadata().unwrap();
        if metadata.is_dir() {
            all.extend(tree(&path));
        }
        let bytes = metadata.is_file().then(|| fs::read(&path).unwrap());
        all.insert(path, (bytes, metadata.modified().unwrap()));
    }
    all
}

/// Checks a data directory, and asserts that the check didn't modify it.
fn check(directory: &Path) -> Run {
    let before = tree(directory);
    let run = sqlrep(&["check", directory.to_str().unwrap()], "");
    assert!(
        tree(directory) == before,
        "the check modified the directory"
    );
    run
}

fn assert_sound(directory: &Path) -> String {
    let run = check(directory);
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.out.ends_with("sound\n"), "{}", run.out);
    run.out
}

/// Returns the output line for `part`.
fn line<'a>(run: &'a Run, part: &str) -> &'a str {
    let found = run.out.lines().find(|line| line.starts_with(part));
    found.unwrap_or_else(|| panic!("no {part}: {run:?}"))
}

fn assert_damaged(directory: &Path, part: &str, expected: &str) -> Run {
    let run = check(directory);
    assert_eq!(run.code, Some(6), "{run:?}");
    let part_line = line(&run, part);
    assert!(
        part_line.contains("damaged") && part_line.contains(expected),
        "{run:?}"
    );
    run
}

fn flip_bit(path: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(path);
    let (file, mut byte) = (file.unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 0x20], offset).unwrap();
}

fn populate(node: &NodeProcess) {
    node.execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)");
    node.execute_ok("CREATE INDEX t_by_name ON t (name)");
    for id in 0..60 {
        node.execute_ok(&format!(
            "INSERT INTO t VALUES ({id}, 'name ' || {id} || hex(randomblob(150)))"
        ));
    }
    // On shutdown, a node makes its newest reset point durable (safety rule 33: reset points), and
    // every 64 entries contain a reset point. Without these extra entries, the base file could lack
    // most of the rows on a fast machine.
    for _ in 0..64 {
        node.execute_ok("UPDATE t SET id = id WHERE id = 0");
    }
}

/// The data directory of a stopped node, from which each test case takes a copy to corrupt.
struct Copies {
    cluster: Cluster,
    made: u32,
}

impl Copies {
    fn begin() -> Self {
        let mut cluster = Cluster::new(1);
        cluster.start_all();
        populate(&cluster.nodes[0]);
        assert!(cluster.nodes[0].stop().success());
        Self { cluster, made: 0 }
    }

    fn original(&self) -> &Path {
        &self.cluster.nodes[0].directory
    }

    fn next(&mut self) -> PathBuf {
        self.made += 1;
        let path = self
            .original()
            .with_extension(format!("copy-{}", self.made));
        crate::clients::invalid_input::copy_directory(self.original(), &path);
        path
    }
}

/// Returns the leaf pages of a table or index, according to plain SQLite.
fn pages_of(directory: &Path, name: &str) -> Vec<u64> {
    let sqlite = rusqlite::Connection::open(directory.join("db/1/main.db")).unwrap();
    let sql = "SELECT pageno FROM dbstat WHERE name = ?1 AND pagetype = 'leaf'";
    let mut found = sqlite.prepare(sql).unwrap();
    let pages = found.query_map([name], |row| row.get::<_, u32>(0)).unwrap();
    pages.map(|page| page.unwrap().into()).collect()
}

fn stopped_and_killed_nodes_pass_the_check() {
    let mut copies = Copies::begin();
    let out = assert_sound(copies.original());
    for part in ["identity", "vote", "log", "database", "pages", "integrity"] {
        let part_line = out.lines().find(|line| line.starts_with(part)).unwrap();
        assert!(part_line.contains(" ok "), "{out}");
    }
    let node = &mut copies.cluster.nodes[0];
    node.spawn(&[]);
    until("the node is ready", || node.is_ready().then_some(()));
    let path = node.directory.to_str().unwrap().to_owned();
    let running = sqlrep(&["check", &path], "");
    assert_eq!(running.code, Some(3), "{running:?}");
    assert!(running.err.contains("another process uses"), "{running:?}");
    node.execute_ok("UPDATE t SET name = name || 'x'");
    node.kill();
    let out = assert_sound(copies.original());
    assert!(!out.contains(" 0 log entries will be replayed"), "{out}");

    // Simulate a torn tail: part of a write that the crash interrupted.
    let torn = copies.next();
    let segment = torn.join("log/0000000000000001.seg");
    let used = fs::read(&segment).unwrap();
    let end = used.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1;
    let file = fs::File::options().write(true).open(&segment).unwrap();
    file.write_all_at(&[7; 40], end + 3).unwrap();
    drop(file);
    assert!(assert_sound(&torn).contains("a torn tail of"));
}

#[test]
fn corrupt_page_is_reported_with_its_table_or_index() {
    let mut copies = Copies::begin();
    let (table, index) = (
        pages_of(copies.original(), "t"),
        pages_of(copies.original(), "t_by_name"),
    );
    assert!(table.len() > 2 && index.len() > 2, "{table:?} {index:?}");
    let at = copies.next();
    let main = at.join("db/1/main.db");
    let (one, other) = (table[1], index[1]);
    for page in [one, other, 1] {
        flip_bit(&main, (page - 1) * 4096 + 4000);
    }
    let run = assert_damaged(&at, &format!("page {one} "), "table t");
    let part_line = line(&run, &format!("page {other} "));
    assert!(part_line.ends_with("index t_by_name of table t"), "{run:?}");
    assert!(line(&run, "page 1 ").ends_with("the schema"), "{run:?}");

    let report = sqlrep(&["check", "--json", at.to_str().unwrap()], "");
    assert_eq!(report.code, Some(6));
    let report: Value = serde_json::from_str(&report.out).unwrap();
    assert_eq!(report["verdict"], "damaged");
    let parts = report["parts"].as_array().unwrap();
    let page = parts.iter().find(|part| part["page"] == other).unwrap();
    assert_eq!(page["verdict"], "damaged");
    assert_eq!(page["text"], "index t_by_name of table t");
}

#[test]
fn corrupt_or_missing_files_are_reported_without_aborting() {
    let mut copies = Copies::begin();
    let segment = "log/0000000000000001.seg";
    let at = copies.next();
    flip_bit(&at.join(segment), 700);
    let page = pages_of(&at, "t")[0];
    flip_bit(&at.join("db/1/main.db"), page * 4096 - 10);
    let run = assert_damaged(&at, "log ", segment);
    let part_line = line(&run, &format!("page {page} "));
    assert!(
        part_line.ends_with("table t"),
        "the corrupt log must not hide the corrupt page"
    );

    for (lost, part) in [
        ("identity", "identity"),
        ("log/vote", "vote"),
        (segment, "log"),
        ("db/1/main.db", "database"),
        ("db/1/main.sums", "database"),
        ("db/1/main.position", "database"),
        ("db/current", "database"),
    ] {
        let at = copies.next();
        fs::remove_file(at.join(lost)).unwrap();
        let run = check(&at);
        assert_eq!(run.code, Some(6), "{lost}: {run:?}");
        let mut lines = run.out.lines().filter(|line| line.contains("damaged"));
        assert!(lines.any(|line| line.starts_with(part)), "{lost}: {run:?}");
    }
    let at = copies.next();
    fs::write(at.join("db/1/distrusted"), "page 7 differs").unwrap();
    assert_damaged(&at, "distrusted", "page 7 differs");
}

#[test]
fn foreign_directory_is_rejected() {
    let temp_dir = tempfile::tempdir().unwrap();
    fs::write(temp_dir.path().join("notes.txt"), "mine").unwrap();
    let run = check(temp_dir.path());
    assert_eq!((run.code, run.out.as_str()), (Some(3), ""), "{run:?}");
    assert!(
        run.err.contains("is not a sqlrep data directory"),
        "{run:?}"
    );
    let run = sqlrep(&["check", "/nonexistent/never"], "");
    assert_eq!(run.code, Some(3), "{run:?}");
    assert!(run.err.contains("/nonexistent/never"), "{run:?}");
    for flags in [&["check"][..], &["check", "x", "--cluster"]] {
        assert_eq!(sqlrep(flags, "").code, Some(2), "{flags:?}");
    }
}

fn compare(node: &NodeProcess, more: &[&str]) -> Run {
    let address = format!("--addr=http://{}", node.http);
    sqlrep(&[&["check", "--cluster", &address], more].concat(), "")
}

fn cluster_check_passes_under_writes_and_is_inconclusive_with_a_node_down() {
    let mut cluster = Cluster::start(3);
    populate(&cluster.nodes[0]);
    let run = compare(&cluster.nodes[1], &[]);
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.out.contains("all replicas are equal"), "{run:?}");
    assert_eq!(run.out.lines().count(), 4, "{run:?}");

    let client = cluster.nodes[2].client.clone();
    let stop = std::sync::atomic::AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut written = 0;
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                client.execute_ok("UPDATE t SET name = name || 'y' WHERE id = 7");
                written += 1;
            }
            written
        });
        let runs: Vec<Run> = cluster
            .nodes
            .iter()
            .map(|node| compare(node, &["--json"]))
            .collect();
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        for run in &runs {
            assert_eq!(run.code, Some(0), "{run:?}");
            let report: Value = serde_json::from_str(&run.out).unwrap();
            assert_eq!(report["nodes"].as_array().unwrap().len(), 3, "{report}");
        }
        writer.join().unwrap()
    });
    assert!(written > 2, "only {written} writes ran during the checks");

    let leader = cluster.leader();
    cluster.nodes[(leader + 1) % 3].kill();
    let run = compare(&cluster.nodes[leader], &[]);
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.out.contains("it isn't known"), "{run:?}");
    assert!(run.out.contains("did not respond"), "{run:?}");
}

test_in_both_modes!(
    stopped_and_killed_nodes_pass_the_check,
    cluster_check_passes_under_writes_and_is_inconclusive_with_a_node_down,
);
