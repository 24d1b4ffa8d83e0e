//! A local three-node cluster for client tests. The nodes are killed when [`Nodes`] is dropped.

use super::access::{Access, PASSWORD, USER};
use crate::cluster::Outcome;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

const NODES: usize = 3;

pub(crate) struct Nodes {
    running: Vec<Child>,
    /// The HTTP addresses of the nodes.
    pub(crate) addresses: Vec<String>,
}

/// The HTTP addresses of the leader and of one follower.
pub(crate) struct Places {
    pub(crate) leader: String,
    pub(crate) follower: String,
}

impl Nodes {
    /// Starts nodes with TLS and authentication, with their data in `directory`, and waits until
    /// all are ready.
    pub(crate) fn start(
        program: &Path,
        mode: &str,
        folder: &Path,
        access: &Access,
    ) -> Outcome<Self> {
        Self::start_with(program, mode, folder, &|_| access.flags())
    }

    /// Starts nodes with the flags that `flags` returns for each node's index, and waits until all
    /// are ready.
    pub(crate) fn start_with(
        program: &Path,
        mode: &str,
        folder: &Path,
        flags: &dyn Fn(usize) -> Vec<String>,
    ) -> Outcome<Self> {
        let addresses = free(2 * NODES).map_err(|error| format!("free ports: {error}"))?;
        let (http, raft) = addresses.split_at(NODES);
        let mut nodes = Self {
            running: Vec::new(),
            addresses: http.to_vec(),
        };
        for (at, (http, own)) in http.iter().zip(raft).enumerate() {
            let mut node = Command::new(program);
            node.args(["node", "--ready-fd=1", "--stop-with-stdin"])
                .args(["--log-level=error", "--bootstrap-expect-timeout=60s"])
                // On a busy machine, too, the leader is still the leader when its story runs.
                .arg("--profile=wide")
                .arg(format!("--mode={mode}"))
                .arg(format!(
                    "--data-dir={}",
                    folder.join(format!("{mode}-{at}")).display()
                ))
                .arg(format!("--http-addr={http}"))
                .arg(format!("--raft-addr={own}"))
                .arg(format!("--join={}", raft.join(",")))
                .arg(format!("--bootstrap-expect={NODES}"))
                .args(flags(at))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            let node = node.spawn();
            nodes
                .running
                .push(node.map_err(|error| format!("sqlrep node: {error}"))?);
        }
        for node in &mut nodes.running {
            let printed = node.stdout.take().expect("it is piped");
            let mut line = String::new();
            let read = BufReader::new(printed).read_line(&mut line);
            if read.map_err(|error| format!("sqlrep node: {error}"))? == 0 {
                return Err("sqlrep node ended; it has said why".to_owned());
            }
        }
        Ok(nodes)
    }

    /// Looks up the current leader and a follower.
    pub(crate) fn places(&self, access: &Access) -> Outcome<Places> {
        let mut curl = Command::new("curl");
        let curl = curl
            .args(["--silent", "--show-error", "--fail", "--max-time", "30"])
            .args(["--user", &format!("{USER}:{PASSWORD}"), "--cacert"])
            .arg(&access.authority)
            .arg(format!("https://{}/nodes?ver=2", self.addresses[0]));
        let answer = curl
            .stderr(Stdio::inherit())
            .output()
            .map_err(|error| format!("failed to run curl: {error} (Debian: apt-get install curl)"))?;
        places(&answer.stdout).ok_or_else(|| {
            let answer = String::from_utf8_lossy(&answer.stdout);
            format!("/nodes did not list a leader and a follower: {answer}")
        })
    }

    /// Returns the process IDs of the nodes.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.running.iter().map(Child::id)
    }

    /// Shuts the nodes down gracefully.
    pub(crate) fn stop(mut self) -> Outcome<()> {
        for node in &mut self.running {
            drop(node.stdin.take());
        }
        for node in &mut self.running {
            match node.wait() {
                Ok(status) if status.success() => {}
                Ok(status) => return Err(format!("sqlrep node: {status}")),
                Err(error) => return Err(format!("sqlrep node: {error}")),
            }
        }
        Ok(())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        // They have ended by themselves if all went well.
        for node in &mut self.running {
            node.kill().ok();
            node.wait().ok();
        }
    }
}

/// Addresses at which nobody listens.
pub(crate) fn free(count: usize) -> std::io::Result<Vec<String>> {
    let listeners: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<_, _>>()?;
    let address = |listener: &TcpListener| Ok(listener.local_addr()?.to_string());
    listeners.iter().map(address).collect()
}

fn places(answer: &[u8]) -> Option<Places> {
    let answer: Value = serde_json::from_slice(answer).ok()?;
    let nodes = answer["nodes"].as_array()?;
    let address = |leads: bool| {
        let node = nodes.iter().find(|node| node["leader"] == leads)?;
        let address = node["api_addr"].as_str()?.strip_prefix("https://")?;
        Some(address.to_owned())
    };
    Some(Places {
        leader: address(true)?,
        follower: address(false)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_and_follower_are_parsed_from_the_node_list() {
        let answer = r#"{"nodes":[{"api_addr":"https://a:1","leader":false},{"api_addr":"https://b:2","leader":true}]}"#;
        let found = places(answer.as_bytes()).unwrap();
        assert_eq!((&*found.leader, &*found.follower), ("b:2", "a:1"));
        assert!(places(br#"{"nodes":[{"api_addr":"https://a:1","leader":false}]}"#).is_none());
        assert!(places(b"").is_none());
    }
}
