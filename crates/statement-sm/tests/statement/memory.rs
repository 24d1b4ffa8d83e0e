//! Rule 45: the memory limit is recorded in the log entry and has the same effect on every node.

use crate::fixture::{Fixture, begin, seal, without_timing};
use bytes::Bytes;
use sqlrep_disk::Loss;
use sqlrep_sql::{Outcome, Reply, Request, Rules, Value};

const LIMIT: u64 = 8 << 20;

/// Returns an INSERT that needs slightly more than `bytes` of memory. The exact amount depends on
/// the state of SQLite's caches.
fn insert(bytes: u64) -> Request {
    Request::execute(format!(
        "INSERT INTO t SELECT length(CAST(zeroblob({bytes} + 0 * sum(length(a))) AS TEXT)) FROM big"
    ))
}

fn is_rejected(reply: &Reply) -> bool {
    match &reply.outcomes[..] {
        [Outcome::Written(_)] => false,
        [Outcome::Failed(error)] if error.message.contains("write_memory_bytes_max") => true,
        other => panic!("{other:?}"),
    }
}

fn leader() -> Fixture {
    let fixture = Fixture::new(1);
    fixture.machine.replica().sql_memory().configure(LIMIT);
    fixture
}

/// The leader searches for the exact limit, so that the last entries differ by 8 bytes.
#[test]
fn all_nodes_agree_at_the_exact_limit_whatever_their_history() {
    let leader = leader();
    let mut epoch = begin(&leader.machine);
    let mut log: Vec<(Bytes, Reply)> = Vec::new();
    let mut propose = |request: Request| {
        let body = seal(&mut epoch, &[request]);
        let reply = without_timing(leader.apply(leader.next(), &body).remove(0));
        log.push((body, reply.clone()));
        reply
    };
    let schema = "CREATE TABLE t(a); CREATE TABLE big AS SELECT randomblob(300000) AS a";
    assert!(!is_rejected(&propose(Request::execute(schema))));
    let installed = Fixture::new(2);
    installed.install(&leader);
    let (mut fits, mut too_large) = (0, 2 * LIMIT);
    while too_large - fits > 8 {
        let middle = fits.midpoint(too_large);
        match is_rejected(&propose(insert(middle))) {
            true => too_large = middle,
            false => fits = middle,
        }
    }
    assert!((LIMIT / 4..LIMIT).contains(&fits), "{fits}");
    let replay = |fixture: &Fixture, end: usize| {
        for index in usize::try_from(fixture.next()).unwrap()..=end {
            let (body, expected) = &log[index - 1];
            let reply = without_timing(fixture.apply(index as u64, body).remove(0));
            assert_eq!(reply, *expected, "entry {index}");
            assert_eq!(fixture.value("SELECT count(*) FROM big"), Value::Integer(1));
        }
    };
    // This node is configured with a different limit, and loses power halfway.
    let follower = Fixture::new(3);
    follower.machine.replica().sql_memory().configure(4 * LIMIT);
    replay(&follower, log.len() / 2);
    assert_eq!(follower.checkpoint(), Some(1));
    for fixture in [follower.crashed(Loss::Everything), installed] {
        replay(&fixture, log.len());
        assert_eq!(fixture.pages(), leader.pages());
    }
}

#[test]
fn the_limit_applies_once_all_members_know_version_5() {
    for (known, rejected) in [(Rules::V4, false), (Rules::V5, true)] {
        let fixture = leader();
        fixture.machine.set_rules_provider(move || known);
        fixture.write("CREATE TABLE t(a); CREATE TABLE big AS SELECT 1 AS a");
        let body = seal(&mut begin(&fixture.machine), &[insert(2 * LIMIT)]);
        assert_eq!(is_rejected(&fixture.apply(2, &body)[0]), rejected);
    }
}
