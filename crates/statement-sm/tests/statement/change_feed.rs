//! The events of the change feed in statement mode, and those of loads in both modes.

use super::fixture::*;
use bytes::Bytes;
use sqlrep_core::{AppliedState, SnapshotSink, StateMachine};
use sqlrep_disk::{Fault, Loss, Operation};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{Request, Rules, Statement, Value};
use sqlrep_state_machine::{DatabaseChunks, Sink};

const SCHEMA: &str = "
    CREATE TABLE t (id INTEGER PRIMARY KEY, x);
    CREATE TABLE audit (id PRIMARY KEY, x) WITHOUT ROWID;
    CREATE TRIGGER log AFTER UPDATE ON t BEGIN REPLACE INTO audit VALUES (new.id, random()); END";

impl Fixture {
    /// Applies an entry that changes the setting, as a node does.
    fn set_feed(&self, is_on: bool) {
        self.machine.set_settings(&self.settings);
        self.machine.replica().set_change_feed(is_on);
        self.finish(self.next());
    }

    fn last_events(&self) -> Vec<String> {
        self.sink.recorded().summary(self.next() - 1)
    }

    /// Returns the complete sink of a load of `file` at the next index.
    fn receive_load(&self, file: &[u8], time: Option<u64>) -> Sink {
        let store = self.machine.replica().store();
        let scratch = store.scratch_file().unwrap();
        scratch.write(0, file).unwrap();
        let mut chunks = DatabaseChunks::of(scratch, file.len() as u64, store.page_size()).unwrap();
        if let Some(time) = time {
            chunks.set_time(UnixMillis(time));
        }
        let end = AppliedState {
            id: Some(id(self.next())),
            ..AppliedState::default()
        };
        let mut sink = self.machine.receive(end.clone()).unwrap();
        while let Some(chunk) = chunks.next_chunk().unwrap() {
            sink.write(&chunk).unwrap();
        }
        // The leader validates the load first, and so assigns the position twice.
        sink.becomes(end.clone()).unwrap();
        sink.becomes(end).unwrap();
        sink.complete().unwrap();
        sink
    }
}

/// Returns a node that has turned the feed on in entry 1, and created the schema in entry 2.
fn capturing(seed: u64) -> Fixture {
    let fixture = Fixture::new(seed);
    fixture.set_feed(true);
    assert_no_errors(&fixture.write(SCHEMA));
    fixture
}

fn body(fixture: &Fixture, requests: &[Request]) -> Bytes {
    seal(&mut begin(&fixture.machine), requests)
}

fn request(transaction: bool, statements: &[&str]) -> Request {
    Request {
        statements: statements.iter().map(|sql| Statement::text(*sql)).collect(),
        transaction,
        ..Request::default()
    }
}

/// Rule 47: every committed client transaction is one event, which is the same on all nodes.
#[test]
fn nodes_report_each_committed_transaction_once() {
    let (leader, follower) = (capturing(1), capturing(1));
    let requests = [
        Request::execute("INSERT INTO t VALUES (1, 'a')"),
        Request::execute("DELETE FROM t"),
        request(
            false,
            &["INSERT INTO t VALUES (2, random())", "UPDATE t SET x = 1"],
        ),
        request(
            true,
            &[
                "INSERT INTO t VALUES (3, 'c')",
                "INSERT INTO t VALUES (4, 'd')",
            ],
        ),
        request(true, &["DELETE FROM t", "INSERT INTO missing VALUES (1)"]),
        Request::execute("VACUUM"),
    ];
    let body = body(&leader, &requests);
    leader.apply(3, &body);
    follower.prepare(3, &body).unwrap();
    assert!(!follower.sink.recorded().entries.contains_key(&3));
    follower.apply(3, &body);
    assert_eq!(leader.last_events(), ["I", "D", "I", "IU", "II"]);
    let recorded = follower.sink.recorded();
    assert_eq!(recorded, leader.sink.recorded());
    let time = sqlrep_statement_sm::last_stamp(&leader.machine.replica().mode_metadata());
    assert_eq!(recorded.entries[&3].timestamp_millis, time.unwrap().0);
    recorded.check_reproduces(leader.machine.replica()).unwrap();
    assert!(leader.pages() == follower.pages());
}

/// Rules 44 and 47: sharing follows the setting at the entry, also when the log is replayed.
#[test]
fn a_replay_restores_the_events_and_the_bytes() {
    let fixture = capturing(2);
    assert_eq!(fixture.checkpoint(), Some(2));
    let inserts = ["INSERT INTO t (x) VALUES (1)"; 2].map(Request::execute);
    let body = body(&fixture, &inserts);
    let commits = |node: &Fixture| u32::from_be_bytes(node.pages()[0][24..28].try_into().unwrap());
    let run = |node: &Fixture| {
        for (is_on, count) in [(true, 2), (false, 1), (true, 2)] {
            node.set_feed(is_on);
            let before = commits(node);
            node.apply(node.next(), &body);
            assert_eq!(commits(node) - before, count);
        }
    };
    run(&fixture);
    let recorded = fixture.sink.recorded();
    assert_eq!(recorded.since, Some(7));
    assert!(recorded.entries.keys().eq(&[2, 3, 4, 8]));

    let restarted = fixture.crashed(Loss::Everything);
    let durable = restarted.sink.recorded();
    assert_eq!((durable.since, durable.entries.len()), (Some(1), 1));
    run(&restarted);
    assert_eq!(restarted.sink.recorded(), recorded);
    assert_eq!(restarted.checksum(), fixture.checksum());
}

#[test]
fn a_snapshot_carries_the_setting_and_leaves_a_hole() {
    let (leader, follower) = (capturing(3), Fixture::new(4));
    follower.install(&leader);
    let recorded = follower.sink.recorded();
    assert_eq!((recorded.since, recorded.entries.len()), (Some(1), 0));
    follower.write("INSERT INTO t VALUES (1, 'a')");
    assert_eq!(follower.last_events(), ["I"]);
    leader.finish(3);
    leader.set_feed(false);
    follower.install(&leader);
    assert!(!follower.machine.replica().is_change_feed_on());
    assert!(follower.sink.crashed().recorded().entries.contains_key(&3));
}

#[test]
fn an_entry_that_the_operator_skips_is_a_gap() {
    let fixture = capturing(5);
    fixture.machine.set_entry_filter(|entry| entry != id(3));
    let body = body(&fixture, &[Request::execute("DELETE FROM t")]);
    let command = sqlrep_core::Committed {
        id: id(3),
        body: &body,
        skip: &[],
    };
    fixture.machine.prepare(command).unwrap();
    fixture.finish(3);
    fixture.finish(4);
    let recorded = fixture.sink.recorded();
    assert!(recorded.entries.keys().eq(&[2, 3, 4]));
    assert_eq!(recorded.summary(3), ["lost"]);
}

/// Rules 36 and 47: a read error, in SQLite or in the comparison, fails the entry on this node.
#[test]
fn a_read_error_never_changes_the_events() {
    let mut fixture = capturing(6);
    fixture.write("INSERT INTO t VALUES (1, zeroblob(20000)), (2, 'b')");
    assert_eq!(fixture.checkpoint(), Some(3));
    let requests = ["INSERT INTO audit VALUES (1, 1)", "DELETE FROM t"].map(Request::execute);
    let body = body(&fixture, &requests);
    for nth in 1.. {
        fixture.disk.inject(Fault::io(nth).only(Operation::Read));
        let tried = fixture.prepare(4, &body);
        fixture.disk.heal();
        if tried.is_err() {
            fixture.prepare(4, &body).unwrap();
        }
        fixture.finish(4);
        assert_eq!(fixture.last_events(), ["I", "DD"], "read {nth}");
        if tried.is_ok() {
            assert!(nth > 10, "{nth}");
            break;
        }
        fixture = fixture.crashed(Loss::Everything);
    }
}

/// Rule 47: a load is an event that survives a crash, unless it changes no rows.
#[test]
fn a_load_replaces_the_database_unless_it_is_a_compaction() {
    let (mut fixture, source) = (capturing(8), capturing(8));
    for node in [&fixture, &source] {
        node.write(
            "INSERT INTO t VALUES (1, zeroblob(50000)), (2, 'b'); DELETE FROM t WHERE id < 2",
        );
    }
    source.write("VACUUM");
    assert!(source.pages().len() < fixture.pages().len());
    let compacted = fixture.receive_load(&source.pages().concat(), None);
    fixture.machine.install(compacted).unwrap();
    assert_eq!(fixture.last_events(), [""; 0]);

    let last_write = fixture.sink.recorded().entries[&3].timestamp_millis;
    for time in [None, Some(1), Some(last_write + 5)] {
        source.write("INSERT INTO t (x) VALUES ('new')");
        let sink = fixture.receive_load(&source.pages().concat(), time);
        fixture.machine.install(sink).unwrap();
        fixture = fixture.crashed(Loss::Everything);
        assert_eq!(fixture.last_events(), ["replaced"]);
        let recorded = fixture.sink.recorded();
        let entry = recorded.entries.values().last().unwrap();
        assert_eq!(entry.timestamp_millis, last_write.max(time.unwrap_or(0)));
        assert_eq!(recorded.since, Some(1));
    }
    fixture.write("DELETE FROM t");
    assert_eq!(fixture.last_events(), ["DDDD"]);
    assert_eq!(fixture.value("SELECT count(*) FROM t"), Value::Integer(0));
}

/// Rule 47: an earlier release may capture the same entry.
#[test]
fn the_version_of_a_batch_selects_its_events() {
    for (known, expected) in [(Rules::V7, "SU"), (Rules::default(), "SSI")] {
        let fixture = Fixture::new(1);
        fixture.machine.set_rules_provider(move || known);
        fixture.set_feed(true);
        assert_no_errors(&fixture.write("CREATE TABLE t(a); INSERT INTO t VALUES (1)"));
        let replace = [
            "DROP TABLE t",
            r#"CREATE TABLE "u"(a)"#,
            "INSERT INTO u VALUES (2)",
        ];
        fixture.apply(fixture.next(), &body(&fixture, &[request(true, &replace)]));
        assert_eq!(fixture.last_events(), [expected]);
    }
}
