//! Tests of a single state machine that applies the bodies sealed by an epoch.

use super::bed::*;
use bytes::Bytes;
use sqlrep_core::{Applied, Committed, Epoch, StateMachine, Step, Which, WriteError};
use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_env::{Env, SimulatedClock};
use sqlrep_replica::{CheckpointPolicy, Replica};
use sqlrep_sql::{
    Outcome, Parameter, Reply, Request, Shape, SqlSettings, Statement, Value, Written,
};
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
    let bed = Bed::new(1);
    let mut epoch = begin(&bed.machine);
    let requests = [
        Request::execute("CREATE TABLE t(a INTEGER PRIMARY KEY, b)"),
        Request::execute("INSERT INTO t(b) VALUES ('x'), ('y')"),
        Request::execute("INSERT INTO nowhere VALUES (1)"),
        Request::execute("DELETE FROM t WHERE a = 1"),
    ];
    let body = sealed(&mut epoch, &requests);
    assert!(epoch.seal().is_none());
    let replies = bed.apply(1, &body);
    assert_eq!(replies.len(), 4);
    assert_eq!(written(&replies[1]), (2, 2));
    assert!(error_of(&replies[2]).contains("nowhere"));
    assert_eq!(written(&replies[3]), (2, 1));
    assert_eq!(bed.value("SELECT count(*) FROM t"), Value::Integer(1));
}

#[test]
fn an_empty_request_needs_no_entry() {
    let bed = Bed::new(2);
    let mut epoch = begin(&bed.machine);
    let step = epoch.run(Request::default());
    assert!(matches!(step, Step::Answered(reply) if reply == Reply::default()));
    assert!(epoch.seal().is_none());
}

#[test]
fn oversized_request_is_rejected_before_it_is_proposed() {
    let bed = Bed::new(3);
    let mut epoch = begin(&bed.machine);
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
    let bed = Bed::new(41);
    good(&bed.write("CREATE TABLE t(a)"));
    let long = |letter: &str| {
        let values = vec![Parameter::Positional(Value::Text(letter.repeat(17 << 20)))];
        let mut epoch = begin(&bed.machine);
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
    let part = |bed: &Bed, index, body| {
        let command = Committed {
            id: id(index),
            body,
            skip: &[],
        };
        let came = bed.machine.prepare(command).unwrap();
        bed.finish(index);
        came
    };
    let whole = long("x");
    let before = bed.checkpoint();
    for (index, body) in (2..).zip(&whole[..2]) {
        assert!(matches!(part(&bed, index, body), Applied::Part));
        assert_eq!(bed.checkpoint(), before);
    }
    let bed = bed.crashed(Loss::Everything);
    for (index, body) in (2..).zip(&whole[..2]) {
        assert!(matches!(part(&bed, index, body), Applied::Part));
    }
    good(&bed.apply(4, &whole[2])[0]);
    let length = "SELECT group_concat(length(a)) FROM t";
    assert_eq!(bed.value(length), Value::Text("17825792".to_owned()));

    // A second body is never completed, and has no effect on later entries.
    let cut = long("y");
    assert!(matches!(part(&bed, 5, &cut[0]), Applied::Part));
    assert!(matches!(part(&bed, 6, &cut[2]), Applied::Refused));
    good(
        &bed.apply(
            7,
            &sealed(
                &mut begin(&bed.machine),
                &[Request::execute("DELETE FROM t")],
            ),
        )[0],
    );
    assert_eq!(bed.value("SELECT count(*) FROM t"), Value::Integer(0));
    assert!(bed.checkpoint() >= Some(6));
}

/// Rule 4: an entry's changes are invisible until the entry is finished.
#[test]
fn an_entry_is_invisible_until_it_is_finished() {
    let bed = Bed::new(4);
    good(&bed.write("CREATE TABLE t(a)"));
    let body = sealed(
        &mut begin(&bed.machine),
        &[Request::execute("INSERT INTO t VALUES (1)")],
    );
    good(&bed.prepare(2, &body).unwrap()[0]);
    assert_eq!(bed.value("SELECT count(*) FROM t"), Value::Integer(0));
    assert_eq!(bed.machine.applied().id, Some(id(1)));
    bed.finish(2);
    assert_eq!(bed.value("SELECT count(*) FROM t"), Value::Integer(1));
}

/// Rule 15: checkpoints and snapshots are taken only at reset points, and at the entries without
/// SQL that directly follow them.
#[test]
fn positions_and_snapshots_are_taken_at_reset_points() {
    let bed = Bed::new(5);
    bed.finish(1);
    assert_eq!(
        bed.checkpoint(),
        Some(1),
        "an entry without SQL is an anchor before any SQL has run"
    );
    let mut epoch = begin(&bed.machine);
    let mut next = |sql: &str| sealed(&mut epoch, &[Request::execute(sql)]);
    // A leader's first entry is a reset point.
    bed.apply(2, &next("CREATE TABLE t(a)"));
    assert_eq!(bed.checkpoint(), Some(2));
    bed.finish(3);
    assert_eq!(
        bed.checkpoint(),
        Some(3),
        "no SQL has run since the reset point"
    );
    bed.apply(4, &next("INSERT INTO t VALUES (1)"));
    bed.finish(5);
    assert_eq!(bed.checkpoint(), Some(3), "the connection has a history");
    let sent = bed.machine.snapshot(Which::Newest).unwrap().unwrap();
    assert_eq!(sqlrep_core::SnapshotSource::end(&sent).id, Some(id(3)));
    for index in 6..69 {
        bed.apply(index, &next("INSERT INTO t VALUES (1)"));
    }
    assert_eq!(
        bed.checkpoint(),
        Some(68),
        "there is a reset point every 64 entries"
    );
    let again = bed.crashed(Loss::Everything);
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
    let bed = Bed {
        disk,
        env,
        machine,
        settings,
    };
    good(&bed.write("CREATE TABLE t(a)"));
    let mut epoch = begin(&bed.machine);
    let (mut waited, mut written) = (0, 0);
    while written < 300 {
        match epoch.run(Request::execute("INSERT INTO t VALUES (randomblob(50000))")) {
            Step::Encoded => {
                good(&bed.apply(bed.next(), &epoch.seal().unwrap().body)[0]);
                written += 1;
            }
            Step::Refused(WriteError::Overloaded) => {
                waited += 1;
                // The checkpoint is not forced: exhausted memory makes it due.
                let before = bed.durable();
                bed.machine.checkpoint(id(u64::MAX), false).unwrap();
                assert!(bed.durable() > before);
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(waited > 3, "{waited}");
    assert_eq!(bed.value("SELECT count(*) FROM t"), Value::Integer(300));
}

/// Rule 38: reply counters are replicated state and survive a restart and a snapshot install. A
/// statement that sets no counter repeats the previous values.
#[test]
fn counters_of_replies_survive_restart_and_install() {
    let bed = Bed::new(6);
    good(&bed.write("CREATE TABLE t(a INTEGER PRIMARY KEY, b)"));
    assert_eq!(
        written(&bed.write("INSERT INTO t(a) VALUES (41), (42)")),
        (42, 2)
    );
    assert_eq!(bed.checkpoint(), Some(2));
    let fresh = Bed::new(7);
    fresh.install(&bed);
    let restarted = bed.crashed(Loss::Everything);
    for bed in [fresh, restarted] {
        assert_eq!(written(&bed.write("CREATE INDEX i ON t(b)")), (42, 2));
        assert_eq!(
            bed.value("SELECT last_insert_rowid() || '/' || changes()"),
            Value::Text("0/0".to_owned())
        );
    }
}

/// Rule 32: page 1 does not reveal which SQLite version wrote it.
#[test]
fn page_one_carries_a_constant_version() {
    let bed = Bed::new(8);
    good(&bed.write("CREATE TABLE t(a)"));
    let page_one = &bed.pages()[0];
    let constant: [u8; 4] = sqlrep_vfs::PAGE_ONE_VERSION.to_be_bytes();
    assert_eq!(page_one[96..100], constant);
}

/// Creates a node whose wall clock is `ahead` of the other nodes' clocks.
fn ahead(seed: u64, ahead: Duration) -> Bed {
    let clock = SimulatedClock::counting();
    clock.jump(ahead);
    let env = Env {
        clock: Arc::new(clock),
        ..Env::inline(seed)
    };
    Bed::on(SimulatedDisk::new(seed), env, SqlSettings::default())
}

/// Rule 39: timestamps do not go backward when leadership moves to a node with a slower clock,
/// unless the difference exceeds 10 s. The last timestamp survives a restart.
#[test]
fn sql_time_goes_backward_only_after_an_implausible_timestamp() {
    for (seconds, goes_back) in [(0, false), (9, false), (60, true)] {
        let fast = ahead(9, Duration::from_secs(seconds));
        let slow = Bed::new(10);
        let mut index = 0;
        let mut applied = |body: Bytes| {
            index += 1;
            fast.apply(index, &body);
            slow.apply(index, &body);
        };
        let stamp = "INSERT INTO t SELECT 1 + count(*), unixepoch('now') FROM t";
        applied(sealed(
            &mut begin(&fast.machine),
            &[
                Request::execute("CREATE TABLE t(n, at)"),
                Request::execute(stamp),
            ],
        ));
        slow.checkpoint();
        let slow = slow.crashed(Loss::Everything);
        let body = sealed(&mut begin(&slow.machine), &[Request::execute(stamp)]);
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
    let (leader, equal, other) = (Bed::new(11), Bed::new(12), Bed::new(13));
    let mut epoch = begin(&leader.machine);
    let mut next = |sql: &str| sealed(&mut epoch, &[Request::execute(sql)]);
    let first = next("CREATE TABLE t(a)");
    leader.apply(1, &first);
    equal.apply(1, &first);
    // Simulate corruption or a bug: the same entry produces a different result.
    other.apply(
        1,
        &sealed(
            &mut begin(&other.machine),
            &[Request::execute("CREATE TABLE t(b)")],
        ),
    );
    for index in 2..5 {
        let body = next("INSERT INTO t VALUES (1)");
        for bed in [&leader, &equal, &other] {
            bed.apply(index, &body);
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
    let beds = [1, 2].map(|seed| Bed::with(seed, settings.clone()));
    let mut epoch = begin(&beds[0].machine);
    let insert = Request {
        shape: Shape::Request,
        ..Request::execute("INSERT INTO t VALUES (zeroblob(1500)) RETURNING a")
    };
    let create = Request::execute("CREATE TABLE t(a)");
    let bodies = [
        sealed(&mut epoch, &[create]),
        sealed(&mut epoch, &vec![insert.clone(); 20]),
        sealed(&mut epoch, std::slice::from_ref(&insert)),
    ];
    let replies = beds.each_ref().map(|bed| {
        let replies = (1..)
            .zip(&bodies)
            .flat_map(|(index, body)| bed.apply(index, body));
        replies.map(timeless).collect::<Vec<_>>()
    });
    assert_eq!(replies[0], replies[1]);
    let done = |reply: &&Reply| matches!(reply.outcomes[..], [Outcome::Rows(_)]);
    assert_eq!(replies[0][1..21].iter().filter(done).count(), 5);
    let can_be_retried = |reply: &Reply| reply.is_not_started(&insert);
    assert!(replies[0][6..21].iter().all(can_be_retried));
    good(&replies[0][21]);
    assert_eq!(
        beds[0].value("SELECT count(*) FROM t"),
        Value::Integer(6),
        "the rejected requests were rolled back"
    );
    assert_eq!(beds[0].pages(), beds[1].pages());
}

#[test]
fn a_body_of_another_release_is_not_skipped() {
    let bed = Bed::new(14);
    let body = Bytes::from_static(&[9, 1, 2, 3]);
    let error = bed.prepare(1, &body).unwrap_err();
    assert_eq!(error.retry, sqlrep_core::Retry::Useless);
    assert!(error.to_string().contains("format 9"), "{error}");
}

/// Requests that `core` marks as skipped, because it already has their replies, are not executed.
#[test]
fn skipped_items_are_not_executed() {
    let bed = Bed::new(15);
    good(&bed.write("CREATE TABLE t(a)"));
    let insert = |n| Request::execute(format!("INSERT INTO t VALUES ({n})"));
    let requests = Vec::from_iter((1..=7).map(insert));
    let body = sealed(&mut begin(&bed.machine), &requests);
    let command = Committed {
        id: id(2),
        body: &body,
        skip: &[false, true, false, false, true],
    };
    let Applied::Replies(replies) = bed.machine.prepare(command).unwrap() else {
        panic!("the entry was not executed");
    };
    let outcomes = Vec::from_iter(replies.iter().map(|reply| reply.outcomes.len()));
    assert_eq!(outcomes, [1, 0, 1, 1, 0, 1, 1]);
    bed.finish(2);
    assert_eq!(
        bed.value("SELECT group_concat(a) FROM t"),
        Value::Text("1,3,4,6,7".to_owned())
    );
}

#[test]
fn requests_and_replies_round_trip() {
    let bed = Bed::new(16);
    let request = Request::execute("SELECT 1");
    let bytes = bed.machine.encode_request(&request);
    assert_eq!(bed.machine.decode_request(&bytes).unwrap(), request);
    assert!(bed.machine.request_bytes(&request) >= bytes.len());
    let reply = bed.write("CREATE TABLE t(a)");
    let bytes = bed.machine.encode_reply(&reply);
    assert_eq!(bed.machine.decode_reply(&bytes).unwrap(), reply);
    assert!(bed.machine.decode_request(&bytes[..1]).is_err());
    assert!(bed.machine.decode_reply(b"nonsense").is_err());
}
