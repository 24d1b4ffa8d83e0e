//! Tests of transactions that arrive as pages.

use super::fixture::{Fixture, Payload, change, id, parts};
use super::speculation::{IDS, assert_equal, pair};
use crate::{PageChunk, PageCommit, PageEpoch, StagedPages};
use sqlrep_core::{Epoch, LogIndex, Step, WriteError};
use sqlrep_env::MemoryBudget;
use sqlrep_page_client::{Change, Image};
use sqlrep_sql::{Request, Rules};
use sqlrep_store::{Checksum, PageCount};

pub(super) struct Cluster {
    pub(super) leader: Fixture,
    pub(super) follower: Fixture,
    pub(super) epoch: PageEpoch,
}

impl Cluster {
    fn new() -> Self {
        let (leader, follower, epoch) = pair();
        Self {
            leader,
            follower,
            epoch,
        }
    }

    pub(super) fn image(&self) -> Image {
        let (page_bytes, bytes) = (4096, self.follower.pages().concat());
        Image { page_bytes, bytes }
    }

    pub(super) fn header(&self, change: &Change) -> PageCommit {
        PageCommit {
            base_index: Some(LogIndex(self.follower.applied() as u64)),
            base_checksum: Checksum(self.follower.checksum()),
            count: PageCount(change.size),
        }
    }

    /// Returns an empty set with memory for three pages.
    fn staging(&self) -> StagedPages {
        let store = self.leader.machine.replica().store().clone();
        StagedPages::new(store, &MemoryBudget::new(3 * 4096), 1000)
    }

    pub(super) fn stage(&self, change: &Change) -> StagedPages {
        let mut staged = self.staging();
        for (number, image) in &change.pages {
            let (numbers, images) = (vec![*number], image.clone().into());
            if let Some(chunk) = staged.push(PageChunk { numbers, images }).unwrap() {
                staged.push_to_file(chunk).unwrap();
            }
        }
        staged
    }

    fn commit_on(&mut self, header: PageCommit, change: &Change) -> Result<(), WriteError> {
        let result = match self.epoch.commit_pages(&header, &self.stage(change)) {
            Step::Refused(error) => Err(error),
            _ => Ok(()),
        };
        self.replicate();
        result
    }

    fn commit(&mut self, change: &Change) -> Result<(), WriteError> {
        self.commit_on(self.header(change), change)
    }

    pub(super) fn execute(&mut self, sql: &str) -> Result<(), WriteError> {
        self.commit(&self.image().execute(sql).unwrap())
    }

    pub(super) fn run_on_leader(&mut self, sql: &str) {
        change(&mut self.epoch, sql);
        self.replicate();
    }

    pub(super) fn replicate(&mut self) {
        for part in parts(&mut self.epoch) {
            let entry = (id(1, self.leader.applied() as u64 + 1), Payload::Set(part));
            self.leader.apply(&entry);
            self.follower.apply(&entry);
        }
        assert!(self.epoch.ended().is_none());
        assert_equal(&self.leader, &self.follower);
    }

    /// Checks that `change` is rejected with `reason`, and that the cluster still accepts writes.
    pub(super) fn assert_rejected(&mut self, change: &Change, reason: &str) {
        let before = self.leader.checksum();
        let error = self.commit(change).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(self.leader.checksum(), before);
        self.run_on_leader("INSERT INTO t (x) VALUES ('after')");
    }
}

#[test]
fn pages_and_sql_alternate_on_one_database() {
    let mut cluster = Cluster::new();
    cluster.run_on_leader("INSERT INTO t VALUES (1, 'sql')");
    cluster
        .execute("INSERT INTO t VALUES (2, zeroblob(100000))")
        .unwrap();
    cluster.run_on_leader("INSERT INTO t (x) VALUES ('sql')");
    cluster
        .execute("DELETE FROM t WHERE id = 2; VACUUM")
        .unwrap();
    cluster
        .execute("CREATE VIRTUAL TABLE f USING fts5 (x)")
        .unwrap();
    let insert = |word| Request::execute(format!("INSERT INTO f VALUES ('{word}')"));
    cluster
        .epoch
        .run_all(vec![insert("a"), insert("b")], &[false; 2]);
    cluster.replicate();
    let image = cluster.image();
    assert_eq!(cluster.follower.numbers(IDS), [1, 3]);
    assert_eq!(image.integers("SELECT rowid FROM f ('b')").unwrap(), [2]);
    let problems = "SELECT count(*) FROM pragma_integrity_check WHERE integrity_check != 'ok'";
    assert_eq!(image.integers(problems).unwrap(), [0]);
}

/// Rule 46: pages are committed only on the state that they were computed from.
#[test]
fn outdated_or_diverged_base_is_rejected() {
    let mut cluster = Cluster::new();
    let insert = cluster
        .image()
        .execute("INSERT INTO t VALUES (1, 'a')")
        .unwrap();
    let header = cluster.header(&insert);
    let diverged = PageCommit {
        base_checksum: Checksum(1),
        ..header
    };
    let error = cluster.commit_on(diverged, &insert).unwrap_err();
    assert!(
        error.to_string().contains("where the leader has"),
        "{error}"
    );

    // The newest state counts, even if it isn't committed yet.
    change(&mut cluster.epoch, "INSERT INTO t VALUES (2, 'b')");
    let in_flight = (id(1, 3), super::fixture::seal(&mut cluster.epoch));
    assert_eq!(
        cluster.commit_on(header, &insert),
        Err(WriteError::Conflict)
    );
    cluster.leader.apply(&in_flight);
    cluster.follower.apply(&in_flight);
    assert_eq!(
        cluster.commit_on(header, &insert),
        Err(WriteError::Conflict)
    );
    assert_eq!(cluster.follower.numbers(IDS), [2]);
}

/// Rule 46: the leader doesn't trust the header.
#[test]
fn invalid_header_is_rejected() {
    let mut cluster = Cluster::new();
    for (offset, byte, reason) in [
        (0, b's', "SQLite header"),
        (16, 32, "page size can't change from 4096 to 8192"),
        (18, 2, "write version in the header is 2, expected 1"),
        (19, 2, "read version"),
        (20, 8, "reserved bytes"),
        (22, 1, "payload fraction"),
        (24, 1, "change counter"),
        (31, 9, "database size"),
        (32, 1, "first freelist page"),
        (47, 5, "schema format"),
        (59, 2, "UTF-8"),
        (92, 1, "version-valid-for"),
        (100, 2, "can't read its schema"),
    ] {
        let mut change = cluster.image().execute("DELETE FROM t").unwrap();
        change.pages.get_mut(&1).unwrap()[offset] = byte;
        cluster.assert_rejected(&change, reason);
    }
    let mut change = cluster.image().execute("DELETE FROM t").unwrap();
    change.pages.insert(9, vec![0; 4096]);
    cluster.assert_rejected(&change, "page 9 is beyond the end");
    let mut change = cluster.image().execute("DELETE FROM t").unwrap();
    change.pages.remove(&1);
    cluster.assert_rejected(&change, "doesn't include page 1");
    let mut change = cluster.image().execute("DELETE FROM t").unwrap();
    change.size = u32::MAX;
    cluster.assert_rejected(&change, "the limit is");
}

/// Rule 46: a schema that the leader can't parse is rejected, on whichever page it is and whether
/// or not the schema cookie changes.
#[test]
fn unreadable_schema_is_rejected() {
    let mut cluster = Cluster::new();
    let damage = "PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET sql = replace(sql, 'SELECT', 'SELEKT') WHERE name = 'v0'";
    for views in [0..1, 1..200] {
        let create = |n| format!("CREATE VIEW v{n} AS SELECT '{}';", "x".repeat(100));
        cluster
            .execute(&String::from_iter(views.map(create)))
            .unwrap();
        cluster.execute("INSERT INTO t (x) VALUES (1)").unwrap();
        for cookie in ["", "; PRAGMA schema_version = 999"] {
            let change = cluster
                .image()
                .execute(&format!("{damage}{cookie}"))
                .unwrap();
            cluster.assert_rejected(&change, "malformed database schema (v0)");
        }
    }
}

#[test]
fn schema_must_be_one_that_every_member_can_open() {
    let wide = format!("CREATE VIEW v AS SELECT max({})", ["1"; 200].join(", "));
    let external = "CREATE TABLE f_content (a);
        CREATE VIRTUAL TABLE f USING fts5(a, content=f_content);
        CREATE TRIGGER x AFTER INSERT ON f_content BEGIN SELECT 1; END";
    for sql in [&wide, external] {
        let mut mixed = Cluster::new();
        mixed.leader.machine.set_rules_provider(|| Rules::V10);
        let change = mixed.image().execute(sql).unwrap();
        mixed.assert_rejected(&change, "while a node runs an earlier release");

        let mut upgraded = Cluster::new();
        upgraded.execute(sql).unwrap();
        upgraded.run_on_leader("INSERT INTO t VALUES (1, 1)");
    }
    let mut cluster = Cluster::new();
    let on_shadow = "CREATE VIRTUAL TABLE f USING fts5(a);
        CREATE TRIGGER x AFTER INSERT ON f_content BEGIN SELECT 1; END";
    let change = cluster.image().execute(on_shadow).unwrap();
    cluster.assert_rejected(&change, "can't have triggers");
}

#[test]
fn schema_may_use_what_only_the_application_has() {
    let mut cluster = Cluster::new();
    let sql = "CREATE TABLE u (a CHECK (abs(a)), b COLLATE nocase, c AS (abs(a)));
        CREATE INDEX i ON u (abs(a), b);
        PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET sql = replace(replace(sql, 'abs', 'own'), 'nocase', 'own');
        INSERT INTO sqlite_schema VALUES
            ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v USING own')";
    cluster.execute(sql).unwrap();
    cluster.run_on_leader("INSERT INTO t VALUES (1, 1)");
}

#[test]
fn malformed_chunks_are_rejected() {
    let mut staged = Cluster::new().staging();
    let mut push = |numbers: Vec<u32>, bytes: usize| {
        let images = vec![0; bytes].into();
        let pushed = staged.push_to_file(PageChunk { numbers, images });
        pushed.map_err(|error| error.to_string())
    };
    assert_eq!(push(vec![1, 5], 8192), Ok(()));
    for (numbers, bytes, reason) in [
        (vec![5], 4096, "page 5 is out of order"),
        (vec![6], 512, "4096 bytes each"),
        (vec![262_145], 4096, "lock page"),
        (Vec::from_iter(6..1005), 999 * 4096, "the limit is 4096000"),
    ] {
        let error = push(numbers, bytes).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
