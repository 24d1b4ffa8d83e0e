//! A local three-node cluster for client tests. The nodes are killed when [`Nodes`] is dropped.

use super::access::{Access, PASSWORD, USER};
use crate::relay::distant;
use crate::task::{TaskResult, output_of, read_line, wait_for_success};
use serde_json::Value;
use sqlrep_launcher::{NodeCommand, Process};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

const NODES: usize = 3;

pub(crate) struct Nodes {
    commands: Vec<Command>,
    running: Vec<Process>,
    /// The HTTP addresses of the nodes.
    pub(crate) addresses: Vec<String>,
}

/// The HTTP addresses of the leader and of one follower.
pub(crate) struct Endpoints {
    pub(crate) leader: String,
    pub(crate) follower: String,
}

impl Nodes {
    /// Starts nodes with TLS and authentication, with their data in `directory`, and waits until
    /// all are ready.
    pub(crate) fn start(
        program: &Path,
        mode: &str,
        directory: &Path,
        access: &Access,
    ) -> TaskResult<Self> {
        Self::start_with(program, mode, directory, &|_| access.flags())
    }

    /// Starts nodes with the flags that `flags` returns for each node's index, and waits until all
    /// are ready.
    pub(crate) fn start_with(
        program: &Path,
        mode: &str,
        directory: &Path,
        flags: &dyn Fn(usize) -> Vec<String>,
    ) -> TaskResult<Self> {
        Self::start_apart(program, mode, directory, flags, Duration::ZERO)
    }

    /// Like [`start_with`](Self::start_with), with a round-trip time between the nodes.
    pub(crate) fn start_apart(
        program: &Path,
        mode: &str,
        directory: &Path,
        flags: &dyn Fn(usize) -> Vec<String>,
        round_trip: Duration,
    ) -> TaskResult<Self> {
        let (addresses, raft) = (free_addresses(NODES)?, free_addresses(NODES)?);
        let advertised = raft.iter().map(|address| distant(address, round_trip));
        let advertised = advertised.collect::<TaskResult<Vec<_>>>()?;
        let (mut commands, mut running) = (Vec::new(), Vec::new());
        for index in 0..NODES {
            let data_dir = directory.join(format!("{mode}-{index}"));
            let mut command = NodeCommand::new(&data_dir, &addresses[index], &raft[index])
                .mode(mode)
                .bootstrap(&advertised)
                .option("raft-adv-addr", &advertised[index])
                .option("bootstrap-expect-timeout", "60s")
                .option("log-level", "error")
                // Long election timeouts keep the leader stable during a test on a busy machine.
                .option("profile", "wide")
                .report_ready()
                .stop_with_stdin()
                .args(flags(index))
                .build(program);
            running.push(spawn(&mut command)?);
            commands.push(command);
        }
        for node in &mut running {
            read_line("sqlrep node", node)?;
        }
        Ok(Self {
            commands,
            running,
            addresses,
        })
    }

    /// Returns the index of the leader. The nodes must use neither TLS nor authentication.
    pub(crate) fn leader(&self) -> TaskResult<usize> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--max-time", "30"])
            .arg(format!("http://{}/leader", self.addresses[0]));
        let response = output_of("curl", &mut curl)?;
        let is_leader = |address: &String| response.contains(&format!("{address}\""));
        let leader = self.addresses.iter().position(is_leader);
        leader.ok_or_else(|| format!("/leader did not name a node: {response}"))
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, index: usize) -> TaskResult<()> {
        let killed = self.running[index].kill();
        killed.map_err(|error| format!("failed to kill sqlrep node: {error}"))
    }

    /// Starts a killed node again, and waits until it is ready.
    pub(crate) fn restart(&mut self, index: usize) -> TaskResult<()> {
        self.running[index] = spawn(&mut self.commands[index])?;
        read_line("sqlrep node", &mut self.running[index]).map(drop)
    }

    /// Looks up the current leader and a follower.
    pub(crate) fn endpoints(&self, access: &Access) -> TaskResult<Endpoints> {
        let mut curl = Command::new("curl");
        let curl = curl
            .args(["--silent", "--show-error", "--fail", "--max-time", "30"])
            .args(["--user", &format!("{USER}:{PASSWORD}"), "--cacert"])
            .arg(&access.authority)
            .arg(format!("https://{}/nodes?ver=2", self.addresses[0]));
        let response = curl.stderr(Stdio::inherit()).output().map_err(|error| {
            format!("failed to run curl: {error} (Debian: apt-get install curl)")
        })?;
        endpoints(&response.stdout).ok_or_else(|| {
            let response = String::from_utf8_lossy(&response.stdout);
            format!("/nodes did not list a leader and a follower: {response}")
        })
    }

    /// Returns the process IDs of the nodes.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.running.iter().map(Process::id)
    }

    /// Shuts the nodes down gracefully.
    pub(crate) fn stop(mut self) -> TaskResult<()> {
        self.running.iter_mut().for_each(Process::close_stdin);
        let mut nodes = self.running.iter_mut();
        nodes.try_for_each(|node| wait_for_success("sqlrep node", node))
    }
}

fn spawn(command: &mut Command) -> TaskResult<Process> {
    Process::spawn(command).map_err(|error| format!("failed to start sqlrep node: {error}"))
}

/// Allocates `count` loopback addresses on which nothing listens.
pub(crate) fn free_addresses(count: usize) -> TaskResult<Vec<String>> {
    sqlrep_launcher::free_addresses(count)
        .map_err(|error| format!("failed to allocate ports: {error}"))
}

fn endpoints(response: &[u8]) -> Option<Endpoints> {
    let response: Value = serde_json::from_slice(response).ok()?;
    let nodes = response["nodes"].as_array()?;
    let address = |leads: bool| {
        let node = nodes.iter().find(|node| node["leader"] == leads)?;
        let address = node["api_addr"].as_str()?.strip_prefix("https://")?;
        Some(address.to_owned())
    };
    Some(Endpoints {
        leader: address(true)?,
        follower: address(false)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_and_follower_are_parsed_from_the_node_list() {
        let response = r#"{"nodes":[{"api_addr":"https://a:1","leader":false},{"api_addr":"https://b:2","leader":true}]}"#;
        let found = endpoints(response.as_bytes()).unwrap();
        assert_eq!((&*found.leader, &*found.follower), ("b:2", "a:1"));
        assert!(endpoints(br#"{"nodes":[{"api_addr":"https://a:1","leader":false}]}"#).is_none());
        assert!(endpoints(b"").is_none());
    }
}
