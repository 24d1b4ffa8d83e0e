//! Pauses a node at an exact point, so that a test can inject a fault there without a race.
//!
//! The binary has no hooks for this. `trap.c` is preloaded, and watches the node's writes. That
//! requires Linux and a dynamically linked C library.

use crate::command::run;
use crate::process::NodeProcess;
use crate::waiting::until;
use std::process::Command;

/// A point at which a node pauses until it is resumed or killed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trap {
    /// The node has opened its log and database, and hasn't started Raft.
    Opened,
    /// The node has replayed three entries of its log, and is about to replay another.
    Replay,
    /// A node without data has written the first MiB of a larger snapshot.
    Snapshot,
}

impl Trap {
    /// Starts `node` with this trap.
    pub(crate) fn spawn(self, node: &mut NodeProcess, flags: &[String]) {
        let library = node.directory.with_file_name("trap.so");
        if !library.exists() {
            let mut cc = Command::new("cc");
            cc.args(["-shared", "-fPIC", "-xc", "-", "-ldl", "-o"])
                .arg(&library);
            let compiled = run(cc, include_str!("trap.c"));
            assert_eq!(compiled.code, Some(0), "{}", compiled.err);
        }
        let mut command = node.command(flags);
        command.arg("--log-level=warn,sqlrep_core=info,sqlrep_node=info");
        command
            .env("LD_PRELOAD", library)
            .env("TRAP", format!("{self:?}"));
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
