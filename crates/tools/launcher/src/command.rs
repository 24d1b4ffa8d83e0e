//! The command line of a node.

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::path::Path;
use std::process::{Command, Stdio};

/// Returns a command for `program` that inherits no `SQLREP_*` environment variable, so that its
/// settings come only from the caller.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("SQLREP_") {
            command.env_remove(name);
        }
    }
    command
}

/// A builder for the command line of `sqlrep node`.
///
/// Every release accepts the flags that the builder generates, except where a method says
/// otherwise.
#[derive(Clone, Debug)]
#[must_use]
pub struct NodeCommand {
    arguments: Vec<OsString>,
    stop_with_stdin: bool,
    report_ready: bool,
}

impl NodeCommand {
    /// Creates the command line of a node with this data directory and these listen addresses.
    pub fn new(data_dir: &Path, http: impl Display, raft: impl Display) -> Self {
        let mut data_dir_flag = OsString::from("--data-dir=");
        data_dir_flag.push(data_dir);
        let command = Self {
            arguments: vec!["node".into(), data_dir_flag],
            stop_with_stdin: false,
            report_ready: false,
        };
        command.option("http-addr", http).option("raft-addr", raft)
    }

    /// Sets the node ID.
    pub fn id(self, id: impl Display) -> Self {
        self.option("node-id", id)
    }

    /// Sets the replication mode: `statement` or `page`.
    pub fn mode(self, mode: impl Display) -> Self {
        self.option("mode", mode)
    }

    /// Makes the node join the cluster at these Raft addresses.
    pub fn join(self, members: &[impl Display]) -> Self {
        let members: Vec<String> = members.iter().map(ToString::to_string).collect();
        self.option("join", members.join(","))
    }

    /// Makes the node one of the initial members of a new cluster. `members` holds the Raft
    /// addresses of all initial members, including this node.
    pub fn bootstrap(self, members: &[impl Display]) -> Self {
        self.join(members).option("bootstrap-expect", members.len())
    }

    /// Appends `--name=value`.
    pub fn option(self, name: &str, value: impl Display) -> Self {
        self.args([format!("--{name}={value}")])
    }

    /// Appends arguments unchanged.
    pub fn args(mut self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        let arguments = arguments.into_iter();
        self.arguments
            .extend(arguments.map(|argument| argument.as_ref().to_owned()));
        self
    }

    /// Makes the node shut down gracefully when its standard input is closed. The node then exits
    /// even if the parent process is killed before it can stop the node.
    pub fn stop_with_stdin(mut self) -> Self {
        self.stop_with_stdin = true;
        self.args(["--stop-with-stdin"])
    }

    /// Makes the node print a line when it is ready, for
    /// [`Process::read_line`](crate::Process::read_line). Unlike polling `/readyz`, this works with
    /// TLS and authentication. Release 4d6e96b does not accept the flag.
    pub fn report_ready(mut self) -> Self {
        self.report_ready = true;
        self.option("ready-fd", 1)
    }

    /// Returns the arguments, starting with `node`.
    pub fn arguments(&self) -> &[OsString] {
        &self.arguments
    }

    /// Returns a [`clean_command`] that runs the node with the binary `program`.
    ///
    /// Standard input and output are pipes if [`stop_with_stdin`](Self::stop_with_stdin) and
    /// [`report_ready`](Self::report_ready) need them, and the null device otherwise. Standard
    /// error is inherited.
    pub fn build(&self, program: impl AsRef<OsStr>) -> Command {
        let pipe_if = |needed| match needed {
            true => Stdio::piped(),
            false => Stdio::null(),
        };
        let mut command = clean_command(program);
        command
            .args(&self.arguments)
            .stdin(pipe_if(self.stop_with_stdin))
            .stdout(pipe_if(self.report_ready));
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_the_command_line_of_an_initial_member() {
        let command = NodeCommand::new(Path::new("data/1"), "a:1", "a:2")
            .id(1)
            .mode("page")
            .bootstrap(&["a:2", "b:2"])
            .stop_with_stdin()
            .args(["--profile", "fast"])
            .build("sqlrep");
        let expected = [
            "node",
            "--data-dir=data/1",
            "--http-addr=a:1",
            "--raft-addr=a:2",
            "--node-id=1",
            "--mode=page",
            "--join=a:2,b:2",
            "--bootstrap-expect=2",
            "--stop-with-stdin",
            "--profile",
            "fast",
        ];
        assert_eq!(command.get_args().collect::<Vec<_>>(), expected);
    }
}
