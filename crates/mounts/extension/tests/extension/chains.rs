//! Rule 51: transactions that begin on another connection's undecided commit.
//!
//! The steps run on Python's SQLite and on the system's, and on each further shared library that
//! `SQLREP_TEST_SQLITE` lists.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Stdio};
use std::time::Duration;

use rusqlite::ffi::{SQLITE_BUSY, SQLITE_CONSTRAINT_UNIQUE, SQLITE_INTERRUPT, SQLITE_IOERR_WRITE};
use sqlrep_pages_wire::BeginMode;

use crate::application::{Application, Application::Bundled, Connection, Library};
use crate::stand_in::{Fault, Node};

const CREATE: &str = "CREATE TABLE t (v UNIQUE, note DEFAULT 'old'); INSERT INTO t (v) VALUES (1); \
    CREATE TABLE other (v); INSERT INTO other VALUES (0); \
    CREATE TABLE child (v REFERENCES t (v) DEFERRABLE INITIALLY DEFERRED); \
    CREATE TABLE strict (v UNIQUE ON CONFLICT FAIL); CREATE VIRTUAL TABLE words USING fts5 (v)";

/// The undecided commit of most cases.
const INSERT: &str = "BEGIN; UPDATE t SET v = 2; INSERT INTO strict VALUES (2); \
    INSERT INTO words VALUES ('two'); COMMIT";

/// An undecided commit that changes the header.
const GROW: &str = "UPDATE t SET v = 2, note = zeroblob(20000)";

const DUPLICATE: &str = "[UNIQUE constraint failed: t.v]";
const INTERRUPTED: &str = "[interrupted]";
const IO_ERROR: &str = "[disk I/O error]";

/// The first SQLite that calls the progress handler at the start of every statement.
const GATED_VERSION: u32 = 3_040_000;

/// A connection in a process with the preloaded library.
struct Steps {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Steps {
    fn start(library: &Library, sqlite: &str, marker: &Path) -> Self {
        let mut command = library.preloaded("python3");
        command.args(["-c", include_str!("steps.py"), sqlite]);
        command.arg(marker);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    /// Runs commands that are separated by `; `, and returns what they have printed.
    fn run(&mut self, commands: &str) -> String {
        let mut text = String::new();
        for command in commands.split("; ") {
            writeln!(self.process.stdin.as_mut().unwrap(), "{command}").unwrap();
            assert_ne!(self.output.read_line(&mut text).unwrap(), 0, "{command}");
        }
        Vec::from_iter(text.split_whitespace()).join(" ")
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        // This closes the input, which ends the process.
        self.process.wait().unwrap();
    }
}

fn libraries() -> Vec<String> {
    let further = std::env::var("SQLREP_TEST_SQLITE").unwrap_or_default();
    let further = further.split(':').filter(|it| !it.is_empty());
    let all = ["python", "libsqlite3.so.0"].into_iter().chain(further);
    all.map(str::to_owned).collect()
}

/// A writer whose process has had to wait for others, and one that makes the undecided commits.
struct Pair {
    steps: Steps,
    other: Connection<'static>,
    node: Node,
}

impl Pair {
    fn new(library: &Library, sqlite: &str, begin: BeginMode) -> Self {
        let node = Node::start();
        let wait = Duration::from_millis(200);
        let marker = node.marker("app.db", |it| (it.begin, it.wait) = (begin, wait));
        let other = Bundled.open(&marker);
        other.run(CREATE);
        let mut steps = Steps::start(library, sqlite, &marker);
        assert_eq!(
            steps.run("PRAGMA foreign_keys = ON; SELECT * FROM words"),
            ""
        );
        other.run("BEGIN IMMEDIATE");
        assert_eq!(steps.run("DELETE FROM child"), "[database is locked]");
        other.run("COMMIT");
        assert_eq!(
            steps.run("PRAGMA busy_timeout = 5000; DELETE FROM child"),
            "5000"
        );
        Self { steps, other, node }
    }

    fn predecessor(&self, sql: &str, succeeds: bool) {
        self.other.run(sql);
        self.node.shared().undecided = Some(succeeds);
    }

    fn has_waited(&self) -> bool {
        self.node.shared().undecided.is_none()
    }

    /// Checks that the connection works again, and sees what has become of the predecessor.
    fn check_afterwards(&mut self, succeeds: bool) {
        // It fails if the transaction has ended already.
        self.steps.run("ROLLBACK");
        assert!(self.has_waited() && self.node.shared().claims() == 0);
        let check = "INSERT INTO other VALUES (1); SELECT count(*) FROM t WHERE v = 1; \
                     PRAGMA integrity_check(t)";
        let expected = format!("{} ok", u8::from(!succeeds));
        assert_eq!(self.steps.run(check), expected);
    }
}

struct Case {
    predecessor: &'static str,
    /// The steps that must not wait, and their output.
    free: (&'static str, &'static str),
    /// The step that must wait.
    gated: &'static str,
    /// Its output if the predecessor succeeds, and if it is lost.
    results: [&'static str; 2],
}

const fn case(
    free: (&'static str, &'static str),
    gated: &'static str,
    results: [&'static str; 2],
) -> Case {
    Case {
        predecessor: INSERT,
        free,
        gated,
        results,
    }
}

const NOTHING: (&str, &str) = ("", "");
const BEGUN: (&str, &str) = ("BEGIN IMMEDIATE", "");
/// The transaction's cache has the undecided pages, so SQLite no longer reads them.
const EXPOSED: (&str, &str) = ("BEGIN; INSERT INTO t (v) VALUES (3)", "");

#[rustfmt::skip]
const CASES: &[Case] = &[
    // Without BEGIN.
    case(NOTHING, "INSERT INTO t (v) VALUES (3)", ["", IO_ERROR]),
    case(NOTHING, "INSERT INTO t (v) VALUES (2)", [DUPLICATE, INTERRUPTED]),
    case(NOTHING, "INSERT OR IGNORE INTO t (v) VALUES (2)", ["", IO_ERROR]),
    case(NOTHING, "INSERT OR FAIL INTO t (v) VALUES (3), (2)", [DUPLICATE, INTERRUPTED]),
    case(NOTHING, "UPDATE t SET note = json(v || '{')", ["[malformed JSON]", INTERRUPTED]),
    case(NOTHING, "UPDATE t SET note = 'new' RETURNING v", ["2", INTERRUPTED]),
    case(NOTHING, "INSERT INTO words VALUES ('three')", ["", INTERRUPTED]),
    case(("pause INSERT INTO t (v) VALUES (3) RETURNING rowid", "2"), "resume", ["", IO_ERROR]),
    // The first statement after BEGIN.
    case(("BEGIN", ""), "INSERT INTO t (v) VALUES (2)", [DUPLICATE, INTERRUPTED]),
    case(("BEGIN", ""), "DELETE FROM t WHERE v = 1", ["", INTERRUPTED]),
    case(BEGUN, "INSERT INTO t (v) VALUES (2)", [DUPLICATE, INTERRUPTED]),
    case(BEGUN, "SELECT v FROM t", ["2", IO_ERROR]),
    case(BEGUN, "SELECT v FROM t WHERE v = 1", ["", IO_ERROR]),
    case(BEGUN, "CREATE UNIQUE INDEX i ON t (note)", ["", IO_ERROR]),
    case(BEGUN, "COMMIT", ["", IO_ERROR]),
    case(BEGUN, "ROLLBACK", ["", INTERRUPTED]),
    case(("BEGIN IMMEDIATE; SELECT v FROM other; UPDATE other SET v = 4 RETURNING v", "0 4"),
         "COMMIT", ["", IO_ERROR]),
    case(("BEGIN IMMEDIATE; pause SELECT v FROM other", "0"),
         "INSERT INTO t (v) VALUES (3); resume", ["", "[disk I/O error] [interrupted]"]),
    case(("BEGIN IMMEDIATE; ATTACH ':memory:' AS a; CREATE TABLE a.copy (v)", ""),
         "INSERT INTO copy SELECT v FROM t", ["", INTERRUPTED]),
    // After a write that has read undecided pages.
    case(EXPOSED, "SELECT v FROM t", ["2 3", INTERRUPTED]),
    case(EXPOSED, "SELECT v FROM t WHERE v = 1", ["", INTERRUPTED]),
    case(EXPOSED, "PRAGMA foreign_key_check", ["", INTERRUPTED]),
    case(EXPOSED, "INSERT INTO t (v) VALUES (2)", [DUPLICATE, INTERRUPTED]),
    case(EXPOSED, "INSERT OR ROLLBACK INTO t (v) VALUES (2)", [DUPLICATE, INTERRUPTED]),
    case(EXPOSED, "INSERT INTO t (v) VALUES (2) ON CONFLICT DO NOTHING", ["", INTERRUPTED]),
    case(EXPOSED, "INSERT INTO strict VALUES (3), (2)",
         ["[UNIQUE constraint failed: strict.v]", INTERRUPTED]),
    case(EXPOSED, "DELETE FROM t WHERE v = 2 RETURNING note", ["old", INTERRUPTED]),
    case(EXPOSED, "INSERT INTO t (v) VALUES (2) ON CONFLICT DO UPDATE SET v = v RETURNING note",
         ["old", INTERRUPTED]),
    case(EXPOSED, "INSERT INTO other VALUES (1) RETURNING (SELECT min(v) FROM t)",
         ["2", INTERRUPTED]),
    case(EXPOSED, "CREATE TEMP TABLE copy AS SELECT v FROM t", ["", INTERRUPTED]),
    case(EXPOSED, "handler; SELECT min(v) FROM t", ["2", INTERRUPTED]),
    case(EXPOSED, "COMMIT", ["", IO_ERROR]),
    case(EXPOSED, "ROLLBACK", ["", INTERRUPTED]),
    case(("BEGIN; INSERT INTO t (v) VALUES (3); INSERT INTO child VALUES (1)", ""),
         "COMMIT", ["[FOREIGN KEY constraint failed]", INTERRUPTED]),
    case(("SAVEPOINT a; INSERT INTO t (v) VALUES (3) RETURNING v; SAVEPOINT b; \
           UPDATE t SET note = 'new'; ROLLBACK TO b; RELEASE b", "3"),
         "RELEASE a", ["", IO_ERROR]),
    case(("BEGIN; pause INSERT INTO t (v) VALUES (3) RETURNING v", "3"),
         "SELECT min(v) FROM t; resume", ["2", "[interrupted] [interrupted]"]),
    // A long transaction gains nothing from the gate.
    case(EXPOSED, "WITH RECURSIVE n(v) AS (SELECT 4 UNION ALL SELECT v + 1 FROM n WHERE v < 20000) \
                   INSERT INTO other SELECT v FROM n", ["", INTERRUPTED]),
    Case {
        predecessor: GROW,
        ..case(BEGUN, "SELECT page_count > 14 FROM pragma_page_count", ["1", INTERRUPTED])
    },
];

/// Calls `test` with a way to start a pair, for each SQLite. Its flag says whether that has a gate.
fn for_each_sqlite(test: impl Fn(&dyn Fn(BeginMode) -> Pair, bool, &str)) {
    let library = Library::new();
    for sqlite in libraries() {
        let start = |begin| Pair::new(&library, &sqlite, begin);
        let version = start(BeginMode::Deferred).steps.run("version");
        let is_gated = version.parse::<u32>().unwrap() >= GATED_VERSION;
        test(&start, is_gated, &version);
    }
}

fn check_cases(succeeds: bool) {
    for_each_sqlite(|start, is_gated, version| {
        for case in CASES {
            let name = format!("{version}: {}; {}", case.free.0, case.gated);
            let mut pair = start(BeginMode::Deferred);
            if !is_gated {
                pair.predecessor(case.predecessor, succeeds);
                pair.steps.run("BEGIN IMMEDIATE");
                assert_eq!(pair.node.shared().chained, 0, "{name}");
                return pair.check_afterwards(succeeds);
            }
            pair.predecessor(case.predecessor, succeeds);
            if !case.free.0.is_empty() {
                assert_eq!(pair.steps.run(case.free.0), case.free.1, "{name}");
            }
            assert!(!pair.has_waited(), "{name}");
            let expected = case.results[usize::from(!succeeds)];
            assert_eq!(pair.steps.run(case.gated), expected, "{name}");
            assert!(pair.has_waited(), "{name}");
            assert_eq!(pair.node.shared().chained, 1, "{name}");
            // SQLite leaves an empty transaction open after a RELEASE that failed to commit.
            if !succeeds && case.gated != "RELEASE a" {
                assert!(pair.steps.run("COMMIT").starts_with('['), "{name}");
            }
            pair.check_afterwards(succeeds);
        }
    });
}

#[test]
fn every_kind_of_step_fails_after_a_lost_predecessor() {
    check_cases(false);
}

#[test]
fn every_kind_of_step_has_its_own_result_after_a_durable_predecessor() {
    check_cases(true);
}

#[test]
fn after_a_loss_every_step_fails_until_a_rollback_which_fails_too() {
    for_each_sqlite(|start, is_gated, version| {
        let mut pair = start(BeginMode::Immediate);
        pair.predecessor(INSERT, false);
        assert_eq!(pair.steps.run("BEGIN; SELECT v FROM other"), "0");
        if is_gated {
            let steps = "INSERT INTO t (v) VALUES (2); handler; SELECT v FROM other; ROLLBACK";
            let failures = [INTERRUPTED; 3].join(" ");
            assert_eq!(pair.steps.run(steps), failures, "{version}");
            assert!(pair.steps.run("PRAGMA sqlrep_status").contains("lost"));
            assert_eq!(pair.steps.run("calls"), "True");
        }
        pair.check_afterwards(false);
    });
}

#[test]
fn the_gate_never_hides_that_the_outcome_of_a_commit_is_unknown() {
    for_each_sqlite(|start, _, version| {
        let mut pair = start(BeginMode::Deferred);
        pair.predecessor(INSERT, true);
        let begin = "BEGIN IMMEDIATE; UPDATE other SET v = 4; pause SELECT v FROM other";
        assert_eq!(pair.steps.run(begin), "4");
        pair.node.shared().faults.push_back(Fault::CrashAfter);
        assert_eq!(pair.steps.run("COMMIT"), IO_ERROR, "{version}");
    });
}

#[test]
fn a_transaction_that_the_gate_can_not_cover_begins_on_durable_rows() {
    for_each_sqlite(|start, _, version| {
        for (before, predecessor, sql) in [
            ("handler", INSERT, "INSERT INTO t (v) VALUES (2); calls"),
            ("ATTACH ':memory:' AS a", INSERT, "BEGIN; SELECT v FROM t"),
            ("CREATE TEMP TABLE a (v)", INSERT, "BEGIN; SELECT v FROM t"),
            ("SELECT 1", GROW, "BEGIN; SELECT v FROM t"),
        ] {
            let mut pair = start(BeginMode::Immediate);
            pair.steps.run(before);
            pair.predecessor(predecessor, false);
            let expected = if before == "handler" { "True" } else { "1" };
            assert_eq!(pair.steps.run(sql), expected, "{version}: {before}");
            pair.check_afterwards(false);
        }
    });
}

#[test]
fn an_error_log_gets_neither_the_errors_of_the_trial_nor_undecided_ones() {
    let library = Library::new();
    let mut pair = Pair::new(&library, "libsqlite3.so.0?log", BeginMode::Immediate);
    pair.predecessor(INSERT, false);
    let inserted = pair.steps.run("INSERT INTO t (v) VALUES (2)");
    let logged = pair.steps.run("logged");
    assert!(!logged.contains("constraint"), "{logged}");
    assert_eq!(logged.matches("27: libsqlrep: ").count(), 1, "{logged}");
    assert_eq!((&*inserted, pair.node.shared().chained), ("", 0));
}

#[test]
fn no_transaction_chains_on_a_cache_that_another_connection_could_join() {
    let library = Library::new();
    for (option, chained) in [
        ("cache=private", 1),
        ("cache=shared", 0),
        ("cache=%73hared", 0),
        ("shared", 0),
    ] {
        let sqlite = format!("libsqlite3.so.0?{option}");
        let mut pair = Pair::new(&library, &sqlite, BeginMode::Immediate);
        pair.predecessor(INSERT, true);
        let insert = "BEGIN IMMEDIATE; INSERT INTO t (v) VALUES (3); COMMIT";
        assert_eq!(pair.steps.run(insert), "");
        assert_eq!(pair.node.shared().chained, chained, "{option}");
    }
}

#[test]
fn queries_between_two_writes_leave_the_gate_armed() {
    for_each_sqlite(|start, is_gated, version| {
        let long = "WITH RECURSIVE n(v) AS (SELECT 1 UNION ALL SELECT v + 1 FROM n WHERE v < 999)";
        let mut pair = start(BeginMode::Deferred);
        for query in ["FROM n WHERE v = 0", "FROM n, t WHERE n.v = 0", "FROM t"] {
            pair.steps.run(&format!("{long} SELECT 1 {query}"));
            pair.predecessor("INSERT INTO other VALUES (1)", true);
            assert_eq!(pair.steps.run("INSERT INTO other VALUES (2)"), "");
        }
        let expected = if is_gated { 3 } else { 0 };
        assert_eq!(pair.node.shared().chained, expected, "{version}");
    });
}

/// Returns a connection of this process, which isn't preloaded, that has had to wait for others.
fn contended(marker: &Path, other: &Connection<'_>) -> Connection<'static> {
    let connection = Bundled.open(marker);
    other.run("BEGIN IMMEDIATE");
    connection.run("PRAGMA busy_timeout = 0");
    assert_eq!(connection.try_run("DELETE FROM child"), Err(SQLITE_BUSY));
    other.run("COMMIT");
    connection.run("DELETE FROM child");
    connection
}

#[test]
fn without_the_wrappers_only_single_statements_chain() {
    let python = Application::python();
    for (sql, results, chained) in [
        ("INSERT INTO t (v) VALUES (3)", [0, SQLITE_IOERR_WRITE], 1),
        (
            "INSERT INTO t (v) VALUES (2)",
            [SQLITE_CONSTRAINT_UNIQUE, SQLITE_INTERRUPT],
            1,
        ),
        (
            "INSERT INTO t (v) VALUES (3) RETURNING v",
            [0, SQLITE_INTERRUPT],
            1,
        ),
        ("BEGIN IMMEDIATE", [0, 0], 0),
    ] {
        for (succeeds, result) in [true, false].into_iter().zip(results) {
            let node = Node::start();
            let marker = node.marker("app.db", |_| {});
            let other = python.open(&marker);
            other.run(CREATE);
            let connection = contended(&marker, &other);
            other.run(INSERT);
            node.shared().undecided = Some(succeeds);
            assert_eq!(connection.try_run(sql).err().unwrap_or(0), result, "{sql}");
            assert_eq!(node.shared().chained, chained, "{sql}");
            let rows = connection.run("SELECT min(v) FROM t");
            assert_eq!(rows, if succeeds { "2" } else { "1" });
        }
    }
}

#[test]
fn undecided_pages_stay_out_of_the_cache_which_is_right_after_the_commit() {
    const ROWS: &str = "SELECT (SELECT group_concat(v) FROM t) || (SELECT count(*) FROM other)";
    for succeeds in [true, false] {
        let node = Node::start();
        let marker = node.marker("app.db", |_| {});
        // This process's cache must lack the durable pages, because it never replaces a page.
        let python = Application::python();
        let other = python.open(&marker);
        other.run(CREATE);
        let writer = contended(&marker, &other);
        other.run(INSERT);
        node.shared().undecided = Some(succeeds);
        let written = writer.try_run("INSERT INTO other SELECT v FROM t");
        assert_eq!((written.is_ok(), node.shared().chained), (succeeds, 1));
        let expected = if succeeds { "22" } else { "11" };
        let reader = Bundled.open(&marker);
        assert_eq!([&reader, &writer].map(|it| it.run(ROWS)), [expected; 2]);
    }
}
