//! Sets up a test's node in one expression.

use sqlrep_core::NodeId;
use sqlrep_node::{Mode, Node, NodeError, NodeOptions, Profile};
use sqlrep_sql::Value;
use std::path::PathBuf;

#[derive(Clone)]
pub(crate) struct TestNode(NodeOptions);

impl TestNode {
    pub(crate) fn new(directory: impl Into<PathBuf>) -> Self {
        Self(NodeOptions::new(directory))
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut NodeOptions)) -> Self {
        change(&mut self.0);
        self
    }

    pub(crate) fn mode(self, mode: Mode) -> Self {
        self.with(|options| options.mode = Some(mode))
    }

    pub(crate) fn node_id(self, node: NodeId) -> Self {
        self.with(|options| options.node_id = Some(node))
    }

    pub(crate) fn join(self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.with(|options| options.join = addresses.into_iter().map(Into::into).collect())
    }

    pub(crate) fn raft_address(self, address: impl Into<String>) -> Self {
        self.with(|options| options.raft_address = address.into())
    }

    pub(crate) fn non_voter(self) -> Self {
        self.with(|options| options.voter = false)
    }

    pub(crate) fn profile(self, profile: Profile) -> Self {
        self.with(|options| options.profile = profile)
    }

    pub(crate) fn extensions(self, path: impl Into<PathBuf>) -> Self {
        self.with(|options| options.extensions.push(path.into()))
    }

    pub(crate) fn function(
        self,
        name: &str,
        arguments: Option<u8>,
        call: impl Fn(&[Value]) -> Result<Value, String> + Send + Sync + 'static,
    ) -> Self {
        self.with(|options| options.functions.add(name, arguments, call))
    }

    pub(crate) async fn start(self) -> Result<Node, NodeError> {
        Box::pin(Node::start(self.0)).await
    }
}
