//! Node-local failures while applying entries.

use super::fixture::*;
use sqlrep_core::{Retry, StateMachine};
use sqlrep_disk::{Fault, Loss, Operation};
use sqlrep_sql::{Request, Value};

/// Creates a node with two tables, checkpointed at a reset point.
fn checkpointed(seed: u64) -> Fixture {
    let fixture = Fixture::new(seed);
    let filled = |name: &str| {
        format!(
            "CREATE TABLE {name}(a INTEGER PRIMARY KEY, b);
             WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50)
             INSERT INTO {name} SELECT i, zeroblob(1000) FROM n"
        )
    };
    let requests = ["one", "two"].map(|name| Request::execute(filled(name)));
    fixture
        .apply(1, &seal(&mut begin(&fixture.machine), &requests))
        .iter()
        .for_each(assert_no_errors);
    assert_eq!(fixture.checkpoint(), Some(1));
    fixture
}

fn count(table: &str) -> String {
    format!("SELECT count(*) FROM {table}")
}

/// Rule 36: a disk read error produces no reply. Directly after a reset point, the entry can be
/// retried and succeeds.
#[test]
fn entry_after_a_reset_point_can_be_retried_after_a_disk_error() {
    let (fixture, other) = (checkpointed(1), checkpointed(1));
    let requests = [
        Request::execute("UPDATE two SET b = 1 WHERE a = 1"),
        Request::execute("DELETE FROM one WHERE a % 2 = 0"),
    ];
    let body = seal(&mut begin(&other.machine), &requests);
    other.apply(2, &body);
    let whole = count("one");
    let mut failures = 0;
    for nth in 1.. {
        fixture.disk.inject(Fault::io(nth).only(Operation::Read));
        let tried = fixture.prepare(2, &body);
        fixture.disk.heal();
        let Err(error) = tried else { break };
        failures += 1;
        assert!(!error.to_string().contains("restart"), "{error}");
        assert_eq!(fixture.value(&whole), Value::Integer(50));
    }
    assert!(failures > 5, "{failures}");
    fixture.finish(2);
    assert_eq!(fixture.checksum(), other.checksum());
    assert_eq!(fixture.value(&whole), Value::Integer(25));
}

/// Rules 33 and 36: a failure between two reset points loses the connection's history. The node
/// stops applying entries rather than diverge. A restart replays from the reset point and restores
/// identical pages.
#[test]
fn a_failure_between_reset_points_stops_the_node_until_it_restarts() {
    let (fixture, other) = (checkpointed(2), checkpointed(2));
    let mut epoch = begin(&other.machine);
    // A leader's first entry is a reset point, and the next entries are not.
    let first = seal(
        &mut epoch,
        &[Request::execute("UPDATE one SET b = 2 WHERE a = 1")],
    );
    let second = seal(
        &mut epoch,
        &[Request::execute("UPDATE one SET b = 3 WHERE a = 1")],
    );
    let third = seal(&mut epoch, &[Request::execute("UPDATE two SET b = 'x'")]);
    for fixture in [&fixture, &other] {
        fixture.apply(2, &first);
        fixture.apply(3, &second);
    }
    other.apply(4, &third);
    fixture.disk.inject(Fault::io(1).only(Operation::Read));
    for _ in 0..2 {
        let error = fixture.prepare(4, &third).unwrap_err();
        assert_eq!(error.retry, Retry::Useless);
        assert!(error.to_string().contains("restart this node"), "{error}");
    }
    assert_eq!(fixture.machine.applied().id, Some(id(3)));
    assert_eq!(
        fixture.value("SELECT b FROM one WHERE a = 1"),
        Value::Integer(3),
        "reads still work"
    );
    let again = fixture.crashed(Loss::Nothing);
    assert_eq!(again.machine.applied().id, Some(id(1)));
    for (index, body) in [(2, &first), (3, &second), (4, &third)] {
        again.apply(index, body);
    }
    assert_eq!(again.pages(), other.pages());
}

/// Rule 16: installing a snapshot also recovers from a lost history.
#[test]
fn snapshot_install_starts_a_new_history() {
    let (fixture, other) = (checkpointed(3), checkpointed(3));
    let mut epoch = begin(&other.machine);
    let bodies = ["one", "one", "two"].map(|table| {
        seal(
            &mut epoch,
            &[Request::execute(format!(
                "UPDATE {table} SET b = 'x' WHERE a < 9"
            ))],
        )
    });
    fixture.apply(2, &bodies[0]);
    fixture.apply(3, &bodies[1]);
    fixture.disk.inject(Fault::io(1).only(Operation::Read));
    fixture.prepare(4, &bodies[2]).unwrap_err();
    (2..5)
        .zip(&bodies)
        .for_each(|(index, body)| drop(other.apply(index, body)));
    let mut again = begin(&other.machine);
    other.apply(5, &seal(&mut again, &[Request::execute("DELETE FROM two")]));
    fixture.install(&other);
    assert_eq!(fixture.machine.applied(), other.machine.applied());
    let last = seal(&mut again, &[Request::execute("DELETE FROM one")]);
    fixture.apply(6, &last);
    other.apply(6, &last);
    assert_eq!(fixture.pages(), other.pages());
}

/// Rule 7: a corrupt page is never reported as an SQL error.
#[test]
fn corrupt_page_produces_no_reply() {
    let fixture = checkpointed(4);
    let disk = fixture.disk.crash(Loss::Nothing);
    let base = disk
        .list_all()
        .into_iter()
        .find(|path| path.ends_with("/main.db"));
    let base = base.unwrap();
    let pages = disk.read_file(&base).unwrap().len() / 4096;
    for page in 1..pages {
        disk.flip(&base, u64::try_from(page * 4096 + 100).unwrap(), 1);
    }
    let corrupt = Fixture::on(disk, fixture.env.clone(), fixture.settings.clone());
    let body = seal(
        &mut begin(&corrupt.machine),
        &[Request::execute("DELETE FROM one WHERE b = 7")],
    );
    for _ in 0..2 {
        let error = corrupt.prepare(2, &body).unwrap_err();
        assert_eq!(error.retry, Retry::Useless, "{error}");
        assert!(error.to_string().contains("hash differs"), "{error}");
    }
}
