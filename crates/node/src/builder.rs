//! A builder for starting a node in one expression, from [`Node::builder`] to
//! [`NodeBuilder::start`].
//!
//! The builder only wraps [`NodeOptions`]. [`NodeBuilder::with`] sets the options that have no
//! method of their own. Applications can also fill in [`NodeOptions`] directly and call
//! [`Node::start`].

use crate::{Mode, Node, NodeError, NodeOptions, Profile};
use sqlrep_core::NodeId;
use sqlrep_sql::Value;
use std::path::PathBuf;

/// Configures and starts a node. The default is a single node that listens on a free loopback port.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is started"]
pub struct NodeBuilder(NodeOptions);

impl Node {
    /// Returns a builder for a node that stores its data in `directory`. The default is a single
    /// node on loopback.
    pub fn builder(directory: impl Into<PathBuf>) -> NodeBuilder {
        NodeBuilder(NodeOptions::new(directory))
    }
}

impl NodeBuilder {
    /// Sets the replication mode. By default, a new data directory uses page mode, and an existing
    /// one keeps its mode.
    pub fn mode(self, mode: Mode) -> Self {
        self.with(|options| options.mode = Some(mode))
    }

    /// Sets the node ID. By default, a random ID is generated and stored in the data directory.
    pub fn node_id(self, node: NodeId) -> Self {
        self.with(|options| options.node_id = Some(node))
    }

    /// Sets the `host:port` on which to listen for other nodes.
    pub fn raft_address(self, address: impl Into<String>) -> Self {
        self.with(|options| options.raft_address = address.into())
    }

    /// Sets the Raft addresses of the members to join. They may include this node's own address.
    pub fn join(self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.with(|options| options.join = addresses.into_iter().map(Into::into).collect())
    }

    /// Forms a cluster of this many nodes once all nodes in [`join`](Self::join) are reachable and
    /// empty.
    pub fn bootstrap_expect(self, nodes: u32) -> Self {
        self.with(|options| options.bootstrap_expect = Some(nodes))
    }

    /// Lets the node listen on a network address without TLS, which gives anyone full access.
    pub fn allow_unauthenticated(self) -> Self {
        self.with(|options| options.allow_unauthenticated = true)
    }

    /// Makes the node a read replica, which does not vote.
    pub fn non_voter(self) -> Self {
        self.with(|options| options.voter = false)
    }

    /// Registers a scalar SQL function on every connection of this node.
    ///
    /// The function takes `arguments` arguments, or any number if that is `None`. `call` may run on
    /// any thread and cannot be interrupted. If it returns an error or panics, the calling
    /// statement fails.
    ///
    /// Functions are supported only in page mode, where they need not be deterministic. Register
    /// the same functions on every node: a leader that lacks one returns `no such function`.
    ///
    /// ```
    /// use sqlrep_node::{Mode, Node};
    /// use sqlrep_sql::Value;
    ///
    /// let node = Node::builder("data")
    ///     .mode(Mode::Page)
    ///     .function("shout", Some(1), |arguments| match arguments {
    ///         [Value::Text(text)] => Ok(Value::Text(text.to_uppercase())),
    ///         _ => Err("shout takes a text".to_owned()),
    ///     });
    /// ```
    pub fn function(
        self,
        name: impl Into<String>,
        arguments: Option<u8>,
        call: impl Fn(&[Value]) -> Result<Value, String> + Send + Sync + 'static,
    ) -> Self {
        self.with(|options| options.functions.add(name, arguments, call))
    }

    /// Loads the SQLite extensions at `path` into every connection of this node. The path is a
    /// shared library, a directory or an archive. See [`NodeOptions::extensions`].
    pub fn extensions(self, path: impl Into<PathBuf>) -> Self {
        self.with(|options| options.extensions.push(path.into()))
    }

    /// Sets the timing profile, which determines the heartbeat and election timeouts.
    pub fn profile(self, profile: Profile) -> Self {
        self.with(|options| options.profile = profile)
    }

    /// Applies an arbitrary change to the options.
    pub fn with(mut self, change: impl FnOnce(&mut NodeOptions)) -> Self {
        change(&mut self.0);
        self
    }

    /// Returns the options that the node would be started with.
    #[must_use]
    pub fn options(&self) -> &NodeOptions {
        &self.0
    }

    /// Starts the node. See [`Node::start`].
    ///
    /// # Errors
    ///
    /// See [`NodeError`].
    pub async fn start(self) -> Result<Node, NodeError> {
        Box::pin(Node::start(self.0)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builder_sets_the_given_options_and_keeps_other_defaults() {
        let built = Node::builder("x")
            .mode(Mode::Statement)
            .node_id(NodeId::new(7).unwrap())
            .raft_address("127.0.0.1:4002")
            .join(["a:1", "b:1"])
            .bootstrap_expect(2)
            .non_voter()
            .profile(Profile::Fast)
            .with(|options| options.readers = 9);
        let expected = NodeOptions {
            mode: Some(Mode::Statement),
            node_id: NodeId::new(7),
            raft_address: "127.0.0.1:4002".to_owned(),
            join: vec!["a:1".to_owned(), "b:1".to_owned()],
            bootstrap_expect: Some(2),
            voter: false,
            profile: Profile::Fast,
            readers: 9,
            ..NodeOptions::new("x")
        };
        assert_eq!(format!("{:?}", built.options()), format!("{expected:?}"));
    }
}
