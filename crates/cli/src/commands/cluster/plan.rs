//! The assignment of ports to nodes. With `--data-dir`, the plan is saved in that directory,
//! because members identify each other by address.
//!
//! Invariant: a saved plan is used unchanged or not at all. If one of its ports is in use, startup
//! fails instead of choosing another port.

use super::arguments::ClusterArguments;
use super::error::ClusterError;
use serde::{Deserialize, Serialize};
use sqlrep_launcher::{NodeCommand, PortLock, free_addresses, is_port_free};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;

/// Name of the file that stores the plan.
const FILE: &str = "cluster.toml";

/// Number of ports after the first one that are tried.
const PORTS_TRIED: u16 = 998;

/// The ID and the loopback ports of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodePorts {
    pub(super) id: u32,
    http_port: u16,
    raft_port: u16,
}

impl NodePorts {
    pub(super) fn http(&self) -> String {
        format!("127.0.0.1:{}", self.http_port)
    }

    pub(super) fn raft(&self) -> String {
        format!("127.0.0.1:{}", self.raft_port)
    }
}

/// The ports of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    pub(super) nodes: Vec<NodePorts>,
}

impl Plan {
    /// Loads the plan from `directory`, or creates a new plan and saves it there if `persistent`.
    ///
    /// The returned locks keep clusters that start concurrently from choosing the same ports.
    pub(super) fn open(
        directory: &Path,
        nodes: u32,
        first_port: u16,
        persistent: bool,
    ) -> Result<(Self, Vec<PortLock>), ClusterError> {
        let directory_error = |source| ClusterError::Directory {
            directory: directory.to_owned(),
            source,
        };
        let mut locks = Vec::new();
        if let Some(plan) = Self::load(directory).map_err(directory_error)? {
            plan.validate(directory, nodes)?;
            // The ports are fixed, so there is no alternative if one of them is already locked.
            for node in &plan.nodes {
                locks.extend(PortLock::try_acquire(node.http_port).map_err(ClusterError::Start)?);
            }
            return Ok((plan, locks));
        }
        let claim = |http_port, raft_port| {
            let lock = PortLock::try_acquire(http_port)?;
            let lock = lock.filter(|_| is_port_free(http_port) && is_port_free(raft_port));
            Ok(lock.map(|lock| locks.push(lock)).is_some())
        };
        let plan = match first_port {
            0 => Self::allocate_anywhere(nodes)
                .map_err(|error| ClusterError::Ports(error.to_string()))?,
            first => Self::allocate(nodes, first, claim)?,
        };
        if persistent {
            plan.save(directory).map_err(directory_error)?;
        }
        Ok((plan, locks))
    }

    fn load(directory: &Path) -> io::Result<Option<Self>> {
        let text = match std::fs::read_to_string(directory.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        let plan = toml::from_str(&text);
        plan.map(Some)
            .map_err(|error| io::Error::new(ErrorKind::InvalidData, format!("{FILE}: {error}")))
    }

    fn save(&self, directory: &Path) -> io::Result<()> {
        let text = toml::to_string(self).map_err(io::Error::other)?;
        std::fs::create_dir_all(directory)?;
        std::fs::write(directory.join(FILE), text)
    }

    /// Checks that a saved plan has the requested size and that its ports are free.
    fn validate(&self, directory: &Path, nodes: u32) -> Result<(), ClusterError> {
        let size = self.nodes.len();
        if usize::try_from(nodes) != Ok(size) {
            return Err(ClusterError::Usage(format!(
                "{} contains a cluster of {size} nodes; pass --nodes {size} or a different \
                 --data-dir",
                directory.display()
            )));
        }
        let mut ports = self
            .nodes
            .iter()
            .flat_map(|node| [node.http_port, node.raft_port]);
        match ports.find(|&port| !is_port_free(port)) {
            Some(port) => Err(ClusterError::Ports(format!(
                "port {port} of the cluster in {} is in use; stop the process that listens on it",
                directory.display()
            ))),
            None => Ok(()),
        }
    }

    fn allocate_anywhere(count: u32) -> io::Result<Self> {
        let port = || {
            let address = free_addresses(1)?.concat().parse::<SocketAddr>();
            address.map(|it| it.port()).map_err(io::Error::other)
        };
        let node = |id| {
            Ok(NodePorts {
                id,
                http_port: port()?,
                raft_port: port()?,
            })
        };
        let nodes = (1..=count).map(node).collect::<io::Result<_>>()?;
        Ok(Self { nodes })
    }

    /// Assigns each node the first pair of consecutive ports for which `claim` returns true.
    fn allocate(
        count: u32,
        first: u16,
        mut claim: impl FnMut(u16, u16) -> io::Result<bool>,
    ) -> Result<Self, ClusterError> {
        let last = first.saturating_add(PORTS_TRIED);
        let mut candidates = (first..last).step_by(2);
        let mut nodes = Vec::new();
        for id in 1..=count {
            let http_port = loop {
                let port = candidates.next().ok_or_else(|| {
                    ClusterError::Ports(format!(
                        "failed to find {count} free pairs of ports from {first} to {last}; \
                         choose others with --port"
                    ))
                })?;
                if claim(port, port + 1).map_err(ClusterError::Start)? {
                    break port;
                }
            };
            nodes.push(NodePorts {
                id,
                http_port,
                raft_port: http_port + 1,
            });
        }
        Ok(Self { nodes })
    }

    /// Returns the command line of one node.
    pub(super) fn command(
        &self,
        node: &NodePorts,
        directory: &Path,
        arguments: &ClusterArguments,
    ) -> NodeCommand {
        let data_dir = directory.join(node.id.to_string());
        let mut command = NodeCommand::new(&data_dir, node.http(), node.raft())
            .id(node.id)
            .option("log-level", &arguments.log_level)
            .stop_with_stdin();
        if let Some(mode) = arguments.mode {
            command = command.mode(mode.to_node_mode());
        }
        let members: Vec<String> = self.nodes.iter().map(NodePorts::raft).collect();
        match members.len() {
            1 => command,
            _ => command.bootstrap(&members),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::arguments::{Command, Program};
    use crate::commands::node::Mode;
    use clap::Parser;
    use std::net::TcpListener;

    fn ports(plan: &Plan) -> Vec<(u16, u16)> {
        let pair = |node: &NodePorts| (node.http_port, node.raft_port);
        plan.nodes.iter().map(pair).collect()
    }

    fn allocate(count: u32, is_free: impl Fn(u16) -> bool) -> Result<Plan, ClusterError> {
        Plan::allocate(count, 4001, |http, raft| Ok(is_free(http) && is_free(raft)))
    }

    #[test]
    fn allocation_starts_at_4001_and_skips_ports_in_use() {
        let plan = allocate(3, |_| true).unwrap();
        assert_eq!(ports(&plan), [(4001, 4002), (4003, 4004), (4005, 4006)]);
        let plan = allocate(2, |port| port != 4001 && port != 4006).unwrap();
        assert_eq!(ports(&plan), [(4003, 4004), (4007, 4008)]);
        let error = allocate(1, |port| port % 2 == 0).unwrap_err();
        assert!(error.to_string().contains("from 4001 to 4999"), "{error}");
    }

    #[test]
    fn concurrent_clusters_get_different_ports() {
        let directory = tempfile::tempdir().unwrap();
        let (first, _first_locks) = Plan::open(directory.path(), 2, 4001, false).unwrap();
        let (second, _second_locks) = Plan::open(directory.path(), 2, 4001, false).unwrap();
        let (first, second) = (ports(&first), ports(&second));
        assert!(first.iter().all(|pair| !second.contains(pair)));
    }

    #[test]
    fn saved_plan_is_reused_and_a_different_size_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let saved = directory.path().join("new");
        let plan = Plan::allocate_anywhere(2).unwrap();
        plan.save(&saved).unwrap();
        assert_eq!(Plan::open(&saved, 2, 4001, true).unwrap().0, plan);
        let error = Plan::open(&saved, 3, 4001, true).unwrap_err();
        assert!(error.to_string().contains("pass --nodes 2"), "{error}");
        // This comes last, because a child that another test starts can keep the listener open.
        let _listener = TcpListener::bind(plan.nodes[1].raft()).unwrap();
        let error = Plan::open(&saved, 2, 4001, true).unwrap_err();
        assert!(error.to_string().contains("in use"), "{error}");
    }

    #[test]
    fn error_for_a_corrupt_plan_names_the_file() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(FILE), "nodes = 3").unwrap();
        let error = Plan::open(directory.path(), 3, 4001, true).unwrap_err();
        assert!(error.to_string().contains(FILE), "{error}");
    }

    #[test]
    fn node_command_lines_parse() {
        let plan = allocate(3, |_| true).unwrap();
        let arguments = ClusterArguments {
            nodes: 3,
            mode: Some(Mode::Page),
            data_dir: None,
            port: 0,
            log_level: "error".to_owned(),
        };
        for ports in &plan.nodes {
            let command = plan.command(ports, Path::new("data"), &arguments);
            let line = [&["sqlrep".into()], command.arguments()].concat();
            let Command::Node(node) = Program::try_parse_from(line).unwrap().command else {
                panic!("expected the node subcommand");
            };
            let node = node.merge().unwrap();
            assert_eq!((node.join.len(), node.bootstrap_expect), (3, Some(3)));
            assert_eq!(node.http_addr, Some(ports.http().parse().unwrap()));
            assert_eq!(node.mode, Some(Mode::Page));
        }
    }

    #[test]
    fn allocation_starts_at_any_port_and_ends_at_the_highest() {
        let from = |first| Plan::allocate(2, first, |_, _| Ok(true));
        assert_eq!(
            ports(&from(65532).unwrap()),
            [(65532, 65533), (65534, 65535)]
        );
        assert!(from(65533).unwrap_err().to_string().contains("--port"));
    }
}
