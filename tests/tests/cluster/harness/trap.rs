//! Pauses a node at an exact point, so that a test can inject a fault there without a race.
//!
//! The binary has no hooks for this. `trap.c` is preloaded, and watches the node's writes and log
//! lines. That requires Linux and a dynamically linked C library.

use crate::harness::cluster::Cluster;
use crate::harness::command::run;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::thread::JoinHandle;

/// The text by which a [`Hold`] recognizes a log entry. A test writes it to the database.
pub(crate) const MARK: &str = "held-by-a-trap";

/// A point at which a node pauses until it is resumed or killed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trap {
    /// The node has opened its log and database, and hasn't started Raft.
    Opened,
    /// The node has replayed three entries of its log, and is about to replay another.
    Replay,
    /// A node without data has written the first MiB of a larger snapshot.
    Snapshot,
    /// The node has written an entry with [`MARK`] to its log, and hasn't synced it. This trap is
    /// active only during a [`Hold`].
    Append,
    /// Every read, write and sync of the node's files blocks while [`trap_file`] exists. The node
    /// itself isn't paused.
    Hang,
}

impl Trap {
    /// Returns the environment variables that set this trap for `node`.
    pub(crate) fn environment(self, node: &NodeProcess) -> Vec<(&'static str, OsString)> {
        let library = node.directory.with_file_name("trap.so");
        if !library.exists() {
            let mut cc = Command::new("cc");
            cc.args(["-shared", "-fPIC", "-xc", "-", "-ldl", "-o"])
                .arg(&library);
            let compiled = run(cc, include_str!("trap.c"));
            assert_eq!(compiled.code, Some(0), "{}", compiled.err);
        }
        let level = "warn,sqlrep=info";
        vec![
            ("LD_PRELOAD", library.into()),
            ("SQLREP_LOG_LEVEL", level.into()),
            ("TRAP", format!("{self:?}").into()),
            ("TRAP_FILE", trap_file(node).into()),
            ("TRAP_DIRECTORY", node.directory.parent().unwrap().into()),
            ("TRAP_MARK", MARK.into()),
        ]
    }

    /// Starts `node` with this trap.
    pub(crate) fn spawn(self, node: &mut NodeProcess, flags: &[String]) {
        let mut command = node.command(flags);
        command.envs(self.environment(node));
        node.spawn_as(command);
    }

    /// Starts `node`, and waits until it has paused at this trap.
    pub(crate) fn catch(self, node: &mut NodeProcess, flags: &[String]) {
        self.spawn(node, flags);
        until(
            &format!("node {} reaches the trap {self:?}", node.id),
            || is_trapped(node).then_some(()),
        );
    }
}

pub(crate) fn is_trapped(node: &NodeProcess) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid()));
    status.unwrap().contains("State:\tT")
}

/// Returns the file whose existence activates [`Trap::Append`] or [`Trap::Hang`].
pub(crate) fn trap_file(node: &NodeProcess) -> PathBuf {
    node.directory.with_extension("trap")
}

/// Keeps the next entry with [`MARK`] in flight in a cluster of three nodes. One node pauses before
/// it acknowledges the entry, and another is paused in advance, so the entry has no quorum.
#[must_use]
pub(crate) struct Hold {
    trapped: usize,
    paused: usize,
}

impl Hold {
    /// Makes holds possible in a cluster that hasn't been started yet.
    pub(crate) fn install(cluster: &mut Cluster) {
        for node in &mut cluster.nodes {
            let trap = Trap::Append.environment(node);
            node.environment.extend(trap);
        }
    }

    /// Starts a cluster in which holds are possible.
    pub(crate) fn cluster() -> Cluster {
        let mut cluster = Cluster::new(3);
        Self::install(&mut cluster);
        cluster.start_all();
        cluster
    }

    /// Sets the trap on the node at index `trapped`, and pauses the follower at index `paused`.
    pub(crate) fn start(cluster: &Cluster, trapped: usize, paused: usize) -> Self {
        assert_eq!(cluster.nodes.len(), 3);
        cluster.nodes[paused].pause();
        std::fs::write(trap_file(&cluster.nodes[trapped]), "").unwrap();
        Self { trapped, paused }
    }

    /// Starts `request` on a new thread, and kills the node at index `victim` while the request's
    /// entry is held.
    pub(crate) fn kill<T: Send + 'static>(
        self,
        cluster: &mut Cluster,
        victim: usize,
        request: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        #[allow(
            clippy::disallowed_methods,
            reason = "the request runs concurrently with the test"
        )]
        let request = std::thread::spawn(request);
        self.wait(cluster, || request.is_finished());
        cluster.nodes[victim].kill();
        self.release(cluster);
        request
    }

    /// Waits until the entry is held. Fails if its request ends first, as reported by `has_ended`.
    pub(crate) fn wait(&self, cluster: &Cluster, has_ended: impl Fn() -> bool) {
        until("the marked entry is held", || {
            let is_held = is_trapped(&cluster.nodes[self.trapped]);
            assert!(!has_ended(), "the request ended before the fault");
            is_held.then_some(())
        });
    }

    /// Resumes the two nodes, unless they were killed.
    pub(crate) fn release(self, cluster: &mut Cluster) {
        for at in [self.trapped, self.paused] {
            if cluster.nodes[at].is_running() {
                cluster.nodes[at].resume();
            }
        }
    }
}
