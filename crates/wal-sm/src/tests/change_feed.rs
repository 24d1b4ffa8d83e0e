//! Tests of the change feed's events in page mode.

use super::fixture::{Fixture, PART_BYTES, Payload, change, id, parts};
use super::page_commit::Cluster;
use crate::body::Body;
use sqlrep_core::{Applied, CommitStep, Epoch, Interactive, Step};
use sqlrep_disk::{Disk, Loss, OpenMode};
use sqlrep_sql::Request;

impl Cluster {
    /// Returns a cluster with the feed on, whose events include the creation of the table `t`.
    fn capturing() -> Self {
        let (leader, follower) = (Fixture::new(1), Fixture::new(2));
        let (epoch, _) = leader.lead(1, 1);
        let mut cluster = Self {
            leader,
            follower,
            epoch,
        };
        cluster.set_feed(true);
        cluster.run_on_leader("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
        cluster
    }

    fn set_feed(&self, is_on: bool) {
        for node in [&self.leader, &self.follower] {
            node.machine.replica().set_change_feed(is_on);
            node.apply(&(id(1, node.applied() as u64 + 1), Payload::Blank));
        }
    }

    /// Returns the events of the last entry, after checking that both nodes have the same events.
    fn last_events(&self) -> Vec<String> {
        let recorded = self.leader.sink.recorded();
        assert_eq!(recorded, self.follower.sink.recorded());
        recorded.summary(self.leader.applied() as u64)
    }

    fn assert_reproduced(&self) {
        let (recorded, replica) = (self.follower.sink.recorded(), self.leader.machine.replica());
        recorded.check_reproduces(replica).unwrap();
    }
}

/// Rule 47: another leader can find the events, so a damaged page must not cause a gap.
#[test]
fn a_page_that_only_the_capture_reads_fails_the_set_if_it_is_damaged() {
    let mut cluster = Cluster::capturing();
    cluster.run_on_leader("INSERT INTO t VALUES (1, zeroblob(20000))");
    cluster.leader.checkpoint();
    let generation = cluster.leader.machine.replica().store().generation();
    let path = format!("db/{generation}/main.db");
    let file = cluster.leader.disk.open(&path, OpenMode::Existing).unwrap();
    // SQLite frees the last overflow page without reading it.
    file.write_at(file.size().unwrap() - 1, &[1]).unwrap();
    file.sync().unwrap();
    let leader = cluster.leader.crashed(Loss::Everything);
    leader.machine.replica().set_change_feed(true);
    let (mut epoch, _) = leader.lead(2, 1);
    change(&mut epoch, "DELETE FROM t WHERE id = 1");
    assert!(epoch.seal().is_none());
    let ended = format!("{:?}", epoch.ended());
    assert!(ended.contains("DamagedPage"), "{ended}");
}

/// Rule 47: every committed client transaction is one event, and nothing else is.
#[test]
fn requests_in_one_set_are_separate_events() {
    let mut cluster = Cluster::capturing();
    let requests = [
        "INSERT INTO t VALUES (1, 'a')",
        "DELETE FROM t",
        "INSERT INTO t VALUES (2, 'b'), (3, 'c')",
        "UPDATE t SET x = x",
    ];
    let requests = requests.map(Request::execute).into();
    cluster.epoch.run_all(requests, &[false; 4]);
    let failing = Request::execute("INSERT INTO t VALUES (4, 'd'), (2, 'duplicate')");
    cluster.epoch.run(failing);
    cluster.replicate();
    assert_eq!(cluster.last_events(), ["I", "D", "II"]);
    cluster.assert_reproduced();
}

#[test]
fn a_locking_transaction_is_an_event_of_the_set_that_has_its_commit() {
    let mut cluster = Cluster::capturing();
    for commits in [false, true] {
        change(&mut cluster.epoch, "INSERT INTO t (x) VALUES ('before')");
        cluster.epoch.begin(None).unwrap();
        for sql in [
            "INSERT INTO t VALUES (10, 'a')",
            "DELETE FROM t WHERE id = 1",
        ] {
            assert!(cluster.epoch.step(Request::execute(sql)).unwrap().open);
        }
        cluster.replicate();
        assert_eq!(cluster.last_events(), ["I"]);
        if commits {
            let step = cluster.epoch.commit();
            assert!(matches!(step, CommitStep::Over(Step::Executed { .. })));
        } else {
            cluster.epoch.roll_back();
        }
    }
    cluster.replicate();
    assert_eq!(cluster.last_events(), ["DI"]);
    cluster.assert_reproduced();
}

#[test]
fn commits_of_a_mount_are_events_unless_they_are_rejected() {
    let mut cluster = Cluster::capturing();
    let sql = "BEGIN; CREATE TABLE u (a); INSERT INTO t VALUES (1, zeroblob(50000)); COMMIT";
    cluster.execute(sql).unwrap();
    assert_eq!(cluster.last_events(), ["SI"]);
    let sql = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'CREATE nonsense'";
    let unreadable = cluster.image().execute(sql).unwrap();
    cluster.assert_rejected(&unreadable, "can't read its schema");
    assert_eq!(cluster.last_events(), ["I"]);
    // A request that changes nothing leaves a version open, which must not hide the commit's base.
    cluster.epoch.run(Request::execute("SELECT 1"));
    let delete = cluster.image().execute("DELETE FROM t WHERE id = 1");
    let delete = delete.unwrap();
    let (header, pages) = (cluster.header(&delete), cluster.stage(&delete));
    cluster.epoch.commit_pages(&header, &pages);
    cluster.run_on_leader("UPDATE t SET x = 'last'");
    assert_eq!(cluster.last_events(), ["D", "U"]);
    cluster.assert_reproduced();
}

#[test]
fn large_events_get_additional_parts_and_belong_to_the_last_part() {
    let mut cluster = Cluster::capturing();
    cluster.run_on_leader("INSERT INTO t VALUES (1, randomblob(200000))");
    // The old row is in the event, but freeing its overflow pages changes only a few pages.
    change(&mut cluster.epoch, "DELETE FROM t");
    let (first, bodies) = (cluster.leader.applied() as u64, parts(&mut cluster.epoch));
    assert!(bodies.len() > 200_000 / PART_BYTES, "{}", bodies.len());
    for (index, body) in (first + 1..).zip(&bodies) {
        assert!(body.len() < PART_BYTES + 256, "{}", body.len());
        for node in [&cluster.leader, &cluster.follower] {
            node.prepare(id(1, index), body);
            node.apply(&(id(1, index), Payload::Set(body.clone())));
        }
        let is_last = index == first + bodies.len() as u64;
        assert_eq!(cluster.last_events(), ["D"][..usize::from(is_last)]);
    }
    cluster.run_on_leader("VACUUM");
    assert_eq!(cluster.last_events(), [""; 0]);
    cluster.assert_reproduced();
}

#[test]
fn a_rejected_set_and_an_aborted_epoch_leave_no_events() {
    let mut cluster = Cluster::capturing();
    change(&mut cluster.epoch, "INSERT INTO t VALUES (1, 'lost')");
    parts(&mut cluster.epoch);
    change(&mut cluster.epoch, "INSERT INTO t VALUES (2, 'rejected')");
    let entry = (id(1, 3), Payload::Set(parts(&mut cluster.epoch).remove(0)));
    change(&mut cluster.epoch, "INSERT INTO t VALUES (3, 'unsealed')");
    drop(cluster.epoch);
    for node in [&cluster.leader, &cluster.follower] {
        assert!(matches!(node.apply(&entry), Some(Applied::Refused)));
    }
    cluster.epoch = cluster.leader.lead(1, 2).0;
    assert_eq!(cluster.last_events(), [""; 0]);
    cluster.run_on_leader("INSERT INTO t VALUES (4, 'kept')");
    assert_eq!(cluster.last_events(), ["I"]);
    cluster.assert_reproduced();
}

/// Rule 47: a set that changes pages while the feed is on has events or is a gap.
#[test]
fn the_setting_at_a_sets_entry_decides_its_events() {
    let mut cluster = Cluster::capturing();
    change(&mut cluster.epoch, "INSERT INTO t VALUES (1, 'captured')");
    cluster.set_feed(false);
    cluster.replicate();
    let recorded = cluster.follower.sink.recorded();
    assert_eq!((recorded.since, recorded.entries.len()), (None, 1));

    change(&mut cluster.epoch, "INSERT INTO t VALUES (2, 'uncaptured')");
    cluster.set_feed(true);
    change(&mut cluster.epoch, "INSERT INTO t VALUES (3, 'same set')");
    let body = parts(&mut cluster.epoch).remove(0);
    assert_eq!(Body::decode(&body).unwrap().events, None);
    for node in [&cluster.leader, &cluster.follower] {
        node.apply(&(id(1, 6), Payload::Set(body.clone())));
    }
    assert_eq!(cluster.last_events(), ["disabled"]);
    assert_eq!(cluster.follower.sink.recorded().since, Some(5));
    cluster.run_on_leader("INSERT INTO t VALUES (4, 'captured')");
    assert_eq!(cluster.last_events(), ["I"]);
}
