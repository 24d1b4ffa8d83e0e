//! A history of writes, checkpoints and replacements, after each step of which a mount must have
//! the rows of a plain file.

use super::checkpoint;
use crate::extension::application::Connection;
use crate::extension::mounted::Mounted;
use crate::harness::aging::Checkpoints;
use crate::harness::waiting::until;
use rusqlite::OpenFlags;
use tempfile::NamedTempFile;

/// The flags with which a paused node soon needs a snapshot.
pub(crate) const SHORT_LOG: [&str; 2] = ["--log-retention-bytes=1MiB", "--log-retention-max=1MiB"];

/// Gives every free ID a row. There are more pages than in one block of hashes.
const FILL: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 4300) \
                    INSERT OR IGNORE INTO t SELECT i, 0, zeroblob(3000) FROM n";

const READS: [&str; 2] = [
    "SELECT count(*), sum(v * id) FROM t",
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500) \
     SELECT sum((SELECT v FROM t WHERE id = i * 2654435761 % 4300) * i) FROM n",
];

#[derive(Clone, Copy, Debug)]
enum Step {
    WriteElsewhere,
    WriteHere,
    Checkpoint,
    Shrink,
    Grow,
    Load,
    InstallSnapshot,
}

/// Each change meets a file that has the former pages, so an outdated hash would match.
const ROUND: [Step; 13] = [
    Step::WriteElsewhere,
    Step::WriteHere,
    Step::Checkpoint,
    Step::WriteHere,
    Step::WriteElsewhere,
    Step::Shrink,
    Step::Checkpoint,
    Step::Grow,
    Step::Load,
    Step::WriteElsewhere,
    Step::InstallSnapshot,
    Step::WriteElsewhere,
    Step::Checkpoint,
];

struct History<'a> {
    cluster: &'a Mounted,
    /// The node of the mount.
    node: usize,
    mounted: &'a Connection<'a>,
    plain: Connection<'a>,
    file: NamedTempFile,
}

impl History<'_> {
    fn other_node(&self) -> usize {
        (self.node + 1) % 3
    }

    fn load(&self) {
        self.cluster.load(self.other_node(), self.file.path());
    }

    fn write_here(&self, sql: &str) {
        self.plain.run(sql);
        self.mounted.run(sql);
    }

    fn install_snapshot(&self) {
        let [node, other] = [self.node, self.other_node()].map(|it| &self.cluster.nodes[it]);
        let applied = node.metric("raft_last_log_index");
        node.pause();
        until("the node needs a snapshot", || {
            self.load();
            let is_purged = |at: usize| {
                let purged = self.cluster.nodes[at % 3].status()["sqlrep"]["purged_index"].as_u64();
                purged > Some(applied + 1)
            };
            (is_purged(self.node + 1) && is_purged(self.node + 2)).then_some(())
        });
        node.resume();
        let last = other.metric("raft_applied_index");
        until("the node has caught up", || {
            (node.metric("raft_applied_index") >= last).then_some(())
        });
    }

    fn take(&self, step: Step, number: usize) {
        // Few changed pages come with the next pin, and many don't.
        let distance = [401, 7, 53][number % 3];
        let update =
            format!("UPDATE t SET v = v + {number} WHERE (id + {number}) % {distance} = 0");
        match step {
            Step::WriteElsewhere => {
                self.plain.run(&update);
                self.cluster.nodes[self.other_node()].execute_ok(&update);
            }
            Step::WriteHere => self.write_here(&update),
            Step::Checkpoint => checkpoint(&self.cluster.nodes[self.node]),
            Step::Shrink => self.write_here("DELETE FROM t WHERE id % 5 = 0; VACUUM"),
            Step::Grow => self.write_here(FILL),
            Step::Load => {
                self.plain.run(&update);
                self.load();
            }
            Step::InstallSnapshot => {
                self.plain.run(&update);
                self.install_snapshot();
            }
        }
    }
}

/// The connections must belong to one process, and to the mount of the follower `node`. The first
/// always reads the newest state, and the second one that is up to three steps old.
pub(crate) fn assert_reads_match_a_plain_file(
    cluster: &Mounted,
    node: usize,
    [mounted, lagging]: &[Connection<'_>; 2],
) {
    let file = NamedTempFile::new().unwrap();
    let plain = rusqlite::Connection::open_with_flags_and_vfs(&file, OpenFlags::default(), "unix");
    let history = History {
        cluster,
        node,
        mounted,
        plain: Connection::Bundled(plain.unwrap()),
        file,
    };
    history
        .plain
        .run("PRAGMA synchronous = OFF; CREATE TABLE t (id INTEGER PRIMARY KEY, v, pad)");
    history.plain.run(FILL);
    history.load();
    let read = |connection: &Connection<'_>| READS.map(|sql| connection.run(sql));
    mounted.run("PRAGMA cache_size = 10");
    lagging.run("PRAGMA cache_size = 10; BEGIN; SELECT count(*) FROM sqlite_schema");
    let mut earlier = read(&history.plain);
    assert_eq!(read(mounted), earlier);
    let mut checkpoints = None;
    for (number, step) in (1..).zip(ROUND.repeat(2)) {
        if number > ROUND.len() {
            // In the second round, the file also changes during the reads.
            checkpoints.get_or_insert_with(|| Checkpoints::start(&cluster.nodes[node]));
        }
        history.take(step, number);
        let expected = read(&history.plain);
        assert_eq!(read(mounted), expected, "step {number}: {step:?}");
        assert_eq!(read(lagging), earlier, "step {number}: {step:?}");
        if number % 3 == 0 {
            lagging.run("COMMIT; BEGIN; SELECT count(*) FROM sqlite_schema");
            earlier = expected;
        }
    }
    lagging.run("COMMIT");
    assert_eq!(mounted.run("PRAGMA integrity_check"), "ok");
}
