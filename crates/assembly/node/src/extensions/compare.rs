//! Compares this node's extensions with those of the other members.
//!
//! A node with extensions marks its release string, and publishes its list of files as the
//! advertised address of a reserved protocol name. Earlier releases therefore need no new request
//! to report that they have none.
//!
//! A node polls the other members if it has extensions, or has seen the mark in a handshake. Its
//! polls carry its own mark to every member. A cluster without extensions sends nothing.

use crate::NodeOptions;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sqlrep_core::NodeId;
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse, Peers};
use sqlrep_env::Lock;
use sqlrep_service::{ExtensionFile, ExtensionStatus};
use std::collections::BTreeMap;
use std::env::consts::{ARCH, OS};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The subdirectory of the data directory that holds the copies.
pub(super) const DIRECTORY: &str = "extensions";

/// The protocol name under which a node advertises its [`Inventory`], as JSON.
const PROTOCOL: &str = "sqlrep.extensions";

/// Interval between comparisons, which is also the timeout of a request.
const INTERVAL: Duration = Duration::from_secs(2);

/// The extensions of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Inventory {
    /// The operating system and processor. Hashes are comparable only on the same platform.
    platform: String,
    /// The hash of each file, by name.
    files: BTreeMap<String, String>,
}

impl Inventory {
    fn new(files: &[ExtensionFile]) -> Self {
        let entry = |file: &ExtensionFile| (file.name.clone(), file.sha256.clone());
        Self {
            platform: format!("{OS}-{ARCH}"),
            files: files.iter().map(entry).collect(),
        }
    }

    /// Describes how the extensions of `node` differ from these, if they do.
    fn difference(&self, node: NodeId, other: &Self) -> Option<String> {
        let names = |of: &Self, select: &dyn Fn(&String, &String) -> bool| {
            let selected = of.files.iter().filter(|(name, hash)| select(name, hash));
            let names: Vec<&str> = selected.map(|(name, _)| name.as_str()).collect();
            Some(names.join(", ")).filter(|names| !names.is_empty())
        };
        let missing_here = names(other, &|name, _| !self.files.contains_key(name));
        let missing_there = names(self, &|name, _| !other.files.contains_key(name));
        let changed = names(self, &|name, hash| {
            self.platform == other.platform && other.files.get(name).is_some_and(|it| it != hash)
        });
        let parts = [
            missing_here.map(|names| format!("this node lacks {names}, which node {node} has")),
            missing_there.map(|names| format!("node {node} lacks {names}")),
            changed.map(|names| format!("node {node} has a different build of {names}")),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        (!parts.is_empty()).then(|| format!("the extensions differ: {}", parts.join("; ")))
    }
}

/// This node's extensions, and the result of the last comparison.
pub(crate) struct ExtensionState {
    files: Vec<ExtensionFile>,
    differences: Lock<BTreeMap<NodeId, String>>,
}

impl ExtensionState {
    pub(crate) fn new(files: Vec<ExtensionFile>) -> Self {
        let differences = Lock::default();
        Self { files, differences }
    }

    /// Returns the number of members whose extensions differ from this node's.
    pub(crate) fn difference_count(&self) -> usize {
        self.differences.lock().len()
    }

    pub(crate) fn status(&self, data_directory: &str) -> ExtensionStatus {
        let mut status = ExtensionStatus::default();
        status.directory = Path::new(data_directory)
            .join(DIRECTORY)
            .display()
            .to_string();
        status.files.clone_from(&self.files);
        status.built_in = sqlrep_vfs::BUILT_IN_EXTENSIONS.map(str::to_owned).into();
        status.differences = self.differences.lock().values().cloned().collect();
        status
    }

    /// Stores the result for one member, and logs it if it has changed.
    fn record(&self, node: NodeId, difference: Option<String>) {
        let mut known = self.differences.lock();
        match difference {
            Some(text) if known.get(&node) != Some(&text) => {
                tracing::warn!("{text}; start all nodes with the same --extensions-path");
                known.insert(node, text);
            }
            None if known.remove(&node).is_some() => {
                tracing::info!(%node, "the node now has the same extensions as this node");
            }
            _ => {}
        }
    }
}

/// Lets the other members look up `files`.
pub(crate) fn announce(files: &[ExtensionFile], options: &mut NodeOptions) {
    if !files.is_empty() {
        let text = serde_json::to_string(&Inventory::new(files));
        let text = text.expect("strings are always serializable");
        options.advertised.insert(PROTOCOL.to_owned(), text);
    }
}

/// Keeps the comparison up to date. An unreachable member keeps its last result.
pub(crate) async fn follow(peers: Peers, state: Arc<ExtensionState>) {
    let (own, membership) = (Inventory::new(&state.files), peers.member.membership());
    loop {
        let cluster = membership.borrow().clone();
        (state.differences.lock()).retain(|node, _| cluster.members.contains_key(node));
        let others = cluster.members.keys().copied();
        let others = others.filter(|node| *node != peers.node);
        let compare = async |node| {
            if own.files.is_empty() && !is_marked(&peers, node) {
                state.record(node, None);
            } else if let Some(theirs) = request_inventory(&peers, node).await {
                state.record(node, own.difference(node, &theirs));
            }
        };
        join_all(others.map(compare)).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns whether `node` announced extensions in its last handshake with this node.
fn is_marked(peers: &Peers, node: NodeId) -> bool {
    let peer = (peers.tcp.as_ref()).and_then(|tcp| tcp.capabilities_of(node));
    peer.is_some_and(|peer| peer.extensions)
}

/// Returns `None` if the member gives no usable response.
async fn request_inventory(peers: &Peers, node: NodeId) -> Option<Inventory> {
    let request = PeerRequest::Address {
        protocol: PROTOCOL.to_owned(),
    };
    match peer::call(&peers.member, node, &request, INTERVAL).await {
        Ok(PeerResponse::Address(Some(text))) => serde_json::from_str(&text).ok(),
        Ok(PeerResponse::Address(None)) => Some(Inventory::default()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_always_compared_and_hashes_only_on_the_same_platform() {
        let parse = |text| serde_json::from_str::<Inventory>(text).unwrap();
        let own = parse(r#"{"platform":"a","files":{"x.so":"1","y.so":"2"}}"#);
        let compare = |text| own.difference(NodeId::new(2).unwrap(), &parse(text));
        let same = r#"{"platform":"a","files":{"x.so":"1","y.so":"2"}}"#;
        assert_eq!(compare(same), None);
        let other_platform = r#"{"platform":"b","files":{"x.so":"3","y.so":"4"}}"#;
        assert_eq!(compare(other_platform), None);
        assert_eq!(
            compare(r#"{"platform":"a","files":{"y.so":"3","z.so":"4"}}"#).unwrap(),
            "the extensions differ: this node lacks z.so, which node 2 has; node 2 lacks x.so; \
             node 2 has a different build of y.so"
        );
        assert_eq!(
            compare(r#"{"platform":"b","files":{}}"#).unwrap(),
            "the extensions differ: node 2 lacks x.so, y.so"
        );
    }
}
