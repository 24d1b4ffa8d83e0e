//! Tests of a single state machine that applies the bodies sealed by an epoch.

use super::fixture::*;
use bytes::Bytes;
use sqlrep_core::{Applied, Committed, Epoch, SnapshotKind, StateMachine, Step, WriteError};
use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_env::{Env, SimulatedClock};
use sqlrep_sql::{
    Outcome, Parameter, Reply, Request, Shape, SqlSettings, Statement, Value, Written,
};
use sqlrep_state_machine::{CheckpointPolicy, Replica};
use sqlrep_statement_sm::StatementMachine;
use std::sync::Arc;
use std::time::Duration;

fn written(reply: &Reply) -> (i64, u64) {
    match reply.outcomes.last() {
        Some(Outcome::Written(Written {
            last_insert_id,
            rows_affected,
            ..
        })) => (*last_insert_id, *rows_affected),
        other => panic!("{other:?}"),
    }
}

#[test]
fn requests_share_one_body_and_get_one_reply_each() {
    let fixture = Fixture::new(1);
    let mut epoch = begin(&fixture.machine);
    let requests = [
        Request::execute("CREATE TABLE t(a INTEGER PRIMARY KEY, b)"),
        Request::execute("INSERT INTO t(b) VALUES ('x'), ('y')"),
        Request::execute("INSERT INTO nowhere VALUES (1)"),
        Request::execute("DELETE FROM t WHERE a = 1"),
    ];
    let body = seal(&mut epoch, &requests);
    assert!(epoch.seal().is_none());
    let replies = fixture.apply(1, &body);
    assert_eq!(replies.len(), 4);
    assert_eq!(written(&replies[1]), (2, 2));
    assert!(error_of(&replies[2]).contains("nowhere"));
    assert_eq!(written(&replies[3]), (2, 1));
    assert_eq!(fixture.value("SELECT count(*) FROM t"), Value::Integer(1));
}

#[test]
fn an_empty_request_needs_no_entry() {
    let fixture = Fixture::new(2);
    let mut epoch = begin(&fixture.machine);
    let step = epoch.run(Request::default());
    assert!(matches!(step, Step::Answered(reply) if reply == Reply::default()));
    assert!(epoch.seal().is_none());
}

#[test]
fn oversized_request_is_rejected_before_it_is_proposed() {
    let fixture = Fixture::new(3);
    let mut epoch = begin(&fixture.machine);
    let large = |mib: usize| Request {
        statements: vec![Statement {
            sql: "SELECT ?".to_owned(),
            parameters: vec![Parameter::Positional(Value::Blob(vec![0; mib << 20]))],
        }],
        ..Request::default()
    };
    assert!(matches!(
        epoch.run(large(273)),
        Step::Refused(WriteError::TooLarge { .. })
    ));
    assert!(matches!(epoch.run(large(137)), Step::Encoded));
    assert!(matches!(
        epoch.run(large(137)),
        Step::Refused(WriteError::Overloaded)
    ));
}

/// Rule 26, for statements: a long body is split into parts. No checkpoint lies between two parts,
/// because a restart from there would lose the earlier parts.
#[test]
fn a_long_body_is_executed_with_its_last_part() {
    let fixture = Fixture::new(41);
    assert_no_errors(&fixture.write("CREATE TABLE t(a)"));
    let long = |letter: &str| {
        let values = vec![Parameter::Positional(Value::Text(letter.repeat(17 << 20)))];
        let mut epoch = begin(&fixture.machine);
        let request = Request {
            statements: vec![Statement {
                sql: "INSERT INTO t VALUES (?)".to_owned(),
                parameters: values,
            }],
            ..Request::default()
        };
        assert!(matches!(epoch.run(request), Step::Encoded));
        let mut parts = vec![epoch.seal().unwrap()];
        while let Some(part) = epoch.next_part() {
            parts.push(part);
        }
        let left: Vec<u32> = parts.iter().map(|part| part.parts_left).collect();
        assert_eq!(left, [2, 1, 0]);
        parts.into_iter().map(|part| part.body).collect::<Vec<_>>()
    };
    let part = |fixture: &Fixture, index, body| {
        let command = Committed {
            id: id(index),
            body,
            skip: &[],
        };
        let applied = fixture.machine.prepare(command).unwrap();
        fixture.finish(index);
        applied
    };
    let whole = long("x");
    let before = fixture.checkpoint();
    for (index, body) in (2..).zip(&whole[..2]) {
        assert!(matches!(part(&fixture, index, body), Applied::Part));
        assert_eq!(fixture.checkpoint(), before);
    }
    let fixture = fixture.crashed(Loss::Everything);
    for (index, body) in (2..).zip(&whole[..2]) {
        assert!(matches!(part(&fixture, index, body), Applied::Part));
    }
    assert_no_errors(&fixture.apply(4, &whole[2])[0]);
    let length = "SELECT group_concat(length(a)) FROM t";
    assert_eq!(fixture.value(length), Value::Text("17825792".to_owned()));

    // A second body is never completed, and has no effect on later entries.
    let cut = long("y");
    assert!(matches!(part(&fixture, 5, &cut[0]), Applied::Part));
    assert!(matches!(part(&fixture, 6, &cut[2]), Applied::Refused));
    assert_no_errors(
        &fixture.apply(
            7,
            &seal(
                &mut begin(&fixture.machine),
                &[Request::execute("DELETE FROM t")],
            ),
        )[0],
    );
    assert_eq!(fixture.value("SELECT count(*) FROM t"), Value::Integer(0));
    assert!(fixture.checkpoint() >= Some(6));
}

/// Rule 4: an entry's changes are invisible until the entry is finished.
#[test]
fn an_entry_is_invisible_until_it_is_finished() {
    let fixture = Fixture::new(4);
    assert_no_errors(&fixture.write("CREATE TABLE t(a)"));
    let body = seal(
        &mut begin(&fixture.machine),
        &[Request::execute("INSERT INTO t VALUES (1)")],
    );
    assert_no_errors(&fixture.prepare(2, &body).unwrap()[0]);
    assert_eq!(fixture.value("SELECT count(*) FROM t"), Value::Integer(0));
    assert_eq!(fixture.machine.applied().id, Some(id(1)));
    fixture.finish(2);
    assert_eq!(fixture.value("SELECT count(*) FROM t"), Value::Integer(1));
}

/// Rule 15: checkpoints and snapshots are taken only at reset points, and at the entries without
/// SQL that directly follow them.
#[test]
fn positions_and_snapshots_are_taken_at_reset_points() {
    let fixture = Fixture::new(5);
    fixture.finish(1);
    assert_eq!(
        fixture.checkpoint(),
        Some(1),
        "an entry without SQL is an anchor before any SQL has run"
    );
    let mut epoch = begin(&fixture.machine);
    let mut next = |sql: &str| seal(&mut epoch, &[Request::execute(sql)]);
    // A leader's first entry is a reset point.
    fixture.apply(2, &next("CREATE TABLE t(a)"));
    assert_eq!(fixture.checkpoint(), Some(2));
    fixture.finish(3);
    assert_eq!(
        fixture.checkpoint(),
        Some(3),
        "no SQL has run since the reset point"
    );
    fixture.apply(4, &next("INSERT INTO t VALUES (1)"));
    fixture.finish(5);
    assert_eq!(
        fixture.checkpoint(),
        Some(3),
        "the connection has a history"
    );
    let sent = fixture
        .machine
        .snapshot(SnapshotKind::Newest)
        .unwrap()
        .unwrap();
    assert_eq!(sqlrep_core::SnapshotSource::end(&sent).id, Some(id(3)));
    for index in 6..69 {
        fixture.apply(index, &next("INSERT INTO t VALUES (1)"));
    }
    assert_eq!(
        fixture.checkpoint(),
        Some(68),
        "there is a reset point every 64 entries"
    );
    let again = fixture.crashed(Loss::Everything);
    assert_eq!(again.machine.applied().id, Some(id(68)));
    assert_eq!(again.value("SELECT count(*) FROM t"), Value::Integer(64));
}

/// Rule 11: when memory is exhausted and images cannot be spilled, the leader proposes nothing
/// until a checkpoint frees memory. If there is no reset point to checkpoint yet, it continues
/// until the next one.
#[test]
fn a_leader_waits_for_a_checkpoint_when_memory_is_used_up() {
    let disk = SimulatedDisk::new(17);
    let options = sqlrep_store::Options {
        version_bytes_max: 1 << 20,
        spill_bytes_max: 0,
        ..sqlrep_store::Options::new(Arc::new(disk.clone()))
    };
    let env = Env::inline(17);
    let store = sqlrep_store::Store::open(options).unwrap();
    let replica = Replica::new(store, env.clone(), CheckpointPolicy::default());
    let settings = SqlSettings::default();
    let machine = StatementMachine::open(Arc::new(replica), settings.clone()).unwrap();
    let fixture = Fixture {
        disk,
        env,
        machine,
        settings,
        sink: Arc::default(),
    };
    assert_no_errors(&fixture.write("CREATE TABLE t(a)"));
    let mut epoch = begin(&fixture.machine);
    let (mut waited, mut written) = (0, 0);
    while written < 300 {
        match epoch.run(Request::execute("INSERT INTO t VALUES (randomblob(50000))")) {
            Step::Encoded => {
                assert_no_errors(&fixture.apply(fixture.next(), &epoch.seal().unwrap().body)[0]);
                written += 1;
            }
            Step::Refused(WriteError::Overloaded) => {
                waited += 1;
                // The checkpoint is not forced: exhausted memory makes it due.
                let before = fixture.durable();
                fixture.machine.checkpoint(id(u64::MAX), false).unwrap();
                assert!(fixture.durable() > before);
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(waited > 3, "{waited}");
    assert_eq!(fixture.value("SELECT count(*) FROM t"), Value::Integer(300));
}

/// Rule 38: reply counters are replicated state and survive a restart and a snapshot install. A
/// statement that sets no counter repeats the previous values.
#[test]
fn counters_of_replies_survive_restart_and_install() {
    let fixture = Fixture::new(6);
    assert_no_errors(&fixture.write("CREATE TABLE t(a INTEGER PRIMARY KEY, b)"));
    assert_eq!(
        written(&fixture.write("INSERT INTO t(a) VALUES (41), (42)")),
        (42, 2)
    );
    assert_eq!(fixture.checkpoint(), Some(2));
    let fresh = Fixture::new(7);
    fresh.install(&fixture);
    let restarted = fixture.crashed(Loss::Everything);
    for fixture in [fresh, restarted] {
        assert_eq!(written(&fixture.write("CREATE INDEX i ON t(b)")), (42, 2));
        assert_eq!(
            fixture.value("SELECT last_insert_rowid() || '/' || changes()"),
            Value::Text("0/0".to_owned())
        );
    }
}

/// Rule 32: page 1 does not reveal which SQLite version wrote it.
#[test]
fn page_one_carries_a_constant_version() {
    let fixture = Fixture::new(8);
    assert_no_errors(&fixture.write("CREATE TABLE t(a)"));
    let page_one = &fixture.pages()[0];
    let constant: [u8; 4] = sqlrep_vfs::PAGE_ONE_VERSION.to_be_bytes();
    assert_eq!(page_one[96..100], constant);
}

/// Creates a node whose wall clock is `ahead` of the other nodes' clocks.
fn ahead(seed: u64, ahead: Duration) -> Fixture {
    let clock = SimulatedClock::counting();
    clock.jump(ahead);
    let env = Env {
        clock: Arc::new(clock),
        ..Env::inline(seed)
    };
    Fixture::on(SimulatedDisk::new(seed), env, SqlSettings::default())
}

/// Rule 39: timestamps do not go backward when leadership moves to a node with a slower clock,
/// unless the difference exceeds 10 s. The last timestamp survives a restart.
#[test]
fn sql_time_goes_backward_only_after_an_implausible_timestamp() {
    for (seconds, goes_back) in [(0, false), (9, false), (60, true)] {
        let fast = ahead(9, Duration::from_secs(seconds));
        let slow = Fixture::new(10);
        let mut index = 0;
        let mut applied = |body: Bytes| {
            index += 1;
            fast.apply(index, &body);
            slow.apply(index, &body);
        };
        let stamp = "INSERT INTO t SELECT 1 + count(*), unixepoch('now') FROM t";
        applied(seal(
            &mut begin(&fast.machine),
            &[
                Request::execute("CREATE TABLE t(n, at)"),
                Request::execute(stamp),
            ],
        ));
        slow.checkpoint();
        let slow = slow.crashed(Loss::Everything);
        let body = seal(&mut begin(&slow.machine), &[Request::execute(stamp)]);
        slow.apply(2, &body);
        let went =
            slow.value("SELECT max(at) FILTER (WHERE n = 2) < max(at) FILTER (WHERE n = 1) FROM t");
        assert_eq!(
            went,
            Value::Integer(i64::from(goes_back)),
            "{seconds} s ahead"
        );
    }
}

/// Rule 31: a node that has diverged from the leader detects this from the checksum in the next
/// body.
#[test]
fn a_checksum_of_an_earlier_entry_is_compared() {
    let (leader, equal, other) = (Fixture::new(11), Fixture::new(12), Fixture::new(13));
    let mut epoch = begin(&leader.machine);
    let mut next = |sql: &str| seal(&mut epoch, &[Request::execute(sql)]);
    let first = next("CREATE TABLE t(a)");
    leader.apply(1, &first);
    equal.apply(1, &first);
    // Simulate corruption or a bug: the same entry produces a different result.
    other.apply(
        1,
        &seal(
            &mut begin(&other.machine),
            &[Request::execute("CREATE TABLE t(b)")],
        ),
    );
    for index in 2..5 {
        let body = next("INSERT INTO t VALUES (1)");
        for fixture in [&leader, &equal, &other] {
            fixture.apply(index, &body);
        }
    }
    assert_eq!(leader.machine.checksum_mismatches(), 0);
    assert_eq!(equal.machine.checksum_mismatches(), 0);
    assert_eq!(other.machine.checksum_mismatches(), 3);
}

/// Every node holds all replies of an entry at once, so their total size is limited, identically on
/// every node.
#[test]
fn the_replies_of_one_entry_are_bounded_together() {
    let settings = SqlSettings {
        reply_bytes_max: 2_000,
        ..SqlSettings::default()
    };
    let fixtures = [1, 2].map(|seed| Fixture::with(seed, settings.clone()));
    let mut epoch = begin(&fixtures[0].machine);
    let insert = Request {
        shape: Shape::Request,
        ..Request::execute("INSERT INTO t VALUES (zeroblob(1500)) RETURNING a")
    };
    let create = Request::execute("CREATE TABLE t(a)");
    let bodies = [
        seal(&mut epoch, &[create]),
        seal(&mut epoch, &vec![insert.clone(); 20]),
        seal(&mut epoch, std::slice::from_ref(&insert)),
    ];
    let replies = fixtures.each_ref().map(|fixture| {
        let replies = (1..)
            .zip(&bodies)
            .flat_map(|(index, body)| fixture.apply(index, body));
        replies.map(without_timing).collect::<Vec<_>>()
    });
    assert_eq!(replies[0], replies[1]);
    let done = |reply: &&Reply| matches!(reply.outcomes[..], [Outcome::Rows(_)]);
    assert_eq!(replies[0][1..21].iter().filter(done).count(), 5);
    let can_be_retried = |reply: &Reply| reply.is_not_started(&insert);
    assert!(replies[0][6..21].iter().all(can_be_retried));
    assert_no_errors(&replies[0][21]);
    assert_eq!(
        fixtures[0].value("SELECT count(*) FROM t"),
        Value::Integer(6),
        "the rejected requests were rolled back"
    );
    assert_eq!(fixtures[0].pages(), fixtures[1].pages());
}

#[test]
fn a_body_of_another_release_is_not_skipped() {
    let fixture = Fixture::new(14);
    let body = Bytes::from_static(&[99, 1, 2, 3]);
    let error = fixture.prepare(1, &body).unwrap_err();
    assert_eq!(error.retry, sqlrep_core::Retry::Useless);
    assert!(error.to_string().contains("format 99"), "{error}");
}

/// Requests that `core` marks as skipped, because it already has their replies, are not executed.
#[test]
fn skipped_items_are_not_executed() {
    let fixture = Fixture::new(15);
    assert_no_errors(&fixture.write("CREATE TABLE t(a)"));
    let insert = |n| Request::execute(format!("INSERT INTO t VALUES ({n})"));
    let requests = Vec::from_iter((1..=7).map(insert));
    let body = seal(&mut begin(&fixture.machine), &requests);
    let command = Committed {
        id: id(2),
        body: &body,
        skip: &[false, true, false, false, true],
    };
    let Applied::Replies(replies) = fixture.machine.prepare(command).unwrap() else {
        panic!("the entry was not executed");
    };
    let outcomes = Vec::from_iter(replies.iter().map(|reply| reply.outcomes.len()));
    assert_eq!(outcomes, [1, 0, 1, 1, 0, 1, 1]);
    fixture.finish(2);
    assert_eq!(
        fixture.value("SELECT group_concat(a) FROM t"),
        Value::Text("1,3,4,6,7".to_owned())
    );
}

#[test]
fn requests_and_replies_round_trip() {
    let fixture = Fixture::new(16);
    let request = Request::execute("SELECT 1");
    let bytes = fixture.machine.encode_request(&request);
    assert_eq!(fixture.machine.decode_request(&bytes).unwrap(), request);
    assert!(fixture.machine.request_bytes(&request) >= bytes.len());
    let reply = fixture.write("CREATE TABLE t(a)");
    let bytes = fixture.machine.encode_reply(&reply);
    assert_eq!(fixture.machine.decode_reply(&bytes).unwrap(), reply);
    assert!(fixture.machine.decode_request(&bytes[..1]).is_err());
    assert!(fixture.machine.decode_reply(b"nonsense").is_err());
}
