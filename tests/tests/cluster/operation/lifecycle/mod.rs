//! Machines that `sqlrep init` has set up. `transcripts/rehearsal.md` covers a whole life.

mod applications;
mod machines;
mod released;
mod restores;
mod secrets;
mod users;

use crate::harness::command::{Run, TEST_ENVIRONMENT, binary, run};
use crate::harness::process::{NodeProcess, free_addresses};
use crate::harness::waiting::until;
use sqlrep_launcher::clean_command;
use std::ffi::OsString;
use std::fs;
use std::process::Command;
use tempfile::TempDir;

pub(crate) struct Machine {
    pub(crate) node: NodeProcess,
    pub(crate) program: OsString,
    root: TempDir,
}

pub(crate) fn succeeds(run: Run) -> String {
    assert_eq!(run.code, Some(0), "{run:?}");
    run.out
}

pub(crate) fn fails(run: &Run, says: &str) {
    assert!(
        run.code != Some(0) && run.err.contains(says),
        "{says}: {run:?}"
    );
}

impl Machine {
    pub(crate) fn new() -> Self {
        let (root, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
        let node = NodeProcess::new(1, root.path(), &addresses[0], &addresses[1]);
        Self {
            node,
            program: binary().into(),
            root,
        }
    }

    /// Starts a cluster that has a backup and the table `t`.
    pub(crate) fn first(flags: &[&str]) -> Self {
        let mut machine = Self::new();
        succeeds(machine.init(&["--backup", &machine.bucket()]));
        machine.start(flags);
        machine.sql("CREATE TABLE t AS SELECT 'kept' AS x");
        machine.wait_for_status("up to date");
        machine
    }

    pub(crate) fn join(&mut self, other: &Self) {
        succeeds(self.init(&[
            "--join",
            &other.node.raft,
            "--secret",
            &other.path("cluster-secret"),
        ]));
        self.start(&[]);
    }

    pub(crate) fn bucket(&self) -> String {
        self.root.path().join("bucket").display().to_string()
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.node.directory.join(name).display().to_string()
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = clean_command(&self.program);
        command
            .args(words)
            .envs(TEST_ENVIRONMENT)
            .env("SQLREP_CLIENT_PROFILE", self.path(""));
        command
    }

    pub(crate) fn run(&self, words: &[&str]) -> Run {
        run(self.command(words), "")
    }

    pub(crate) fn init(&self, flags: &[&str]) -> Run {
        let (node, dir) = (&self.node, self.path(""));
        self.run(
            &[
                &[
                    "init",
                    "--dir",
                    &dir,
                    "--address",
                    &node.http,
                    "--raft-addr",
                    &node.raft,
                ],
                flags,
            ]
            .concat(),
        )
    }

    pub(crate) fn node_command(&self, flags: &[&str]) -> Command {
        self.command(&[&["node", "--config", &self.path("sqlrep.toml")], flags].concat())
    }

    /// Starts the node, and waits until it is a voter and ready.
    pub(crate) fn start(&mut self, flags: &[&str]) {
        self.node.spawn_as(self.node_command(flags));
        let own = format!("--addr=https://{}", self.node.http);
        until("the node is a voter", || {
            self.node.assert_running();
            let is_voter = |line: &str| line.contains(&self.node.raft) && line.contains(" voter ");
            let reads = self.run(&["shell", &own, "-c", "SELECT 1"]).code == Some(0);
            (reads && self.run(&["nodes", &own]).out.lines().any(is_voter)).then_some(())
        });
    }

    pub(crate) fn sql(&self, sql: &str) -> String {
        succeeds(self.run(&["shell", "-c", sql]))
    }

    fn accepts(&self, user: &str, password: &str) -> bool {
        let mut shell = self.command(&["shell", "--user", user, "-c", "SELECT * FROM t"]);
        shell.env("SQLREP_PASSWORD", password.trim());
        let result = run(shell, "");
        assert!(
            result.code == Some(0) || result.err.contains("401"),
            "{result:?}"
        );
        result.code == Some(0)
    }

    fn wait_for_status(&self, text: &str) {
        until(text, || {
            self.run(&["status"]).out.contains(text).then_some(())
        });
    }

    fn lose_data(&mut self) {
        self.node.kill();
        fs::remove_dir_all(self.path("data")).unwrap();
    }
}
