//! `sqlrep nodes`: the members of a cluster, and their changes.

use crate::client::{Client, ClientError};
use crate::exit::Exit;
use crate::remote::NodeAddress;
use crate::{status, terminal};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

/// Flags of `sqlrep nodes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodesArguments {
    #[command(flatten)]
    pub(crate) node: NodeAddress,

    #[command(subcommand)]
    pub(crate) change: Option<NodesChange>,
}

/// What `sqlrep nodes` changes. Default: nothing, the members are listed.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodesChange {
    /// Take a node out of the cluster
    Remove {
        /// Its name or number
        node: String,
    },
    /// Give a read replica a vote
    Promote {
        /// Its name or number
        node: String,
    },
    /// Make a read replica of a voter, until it is started again as a voter
    Demote {
        /// Its name or number
        node: String,
    },
    /// Let another node lead
    Transfer {
        /// Its name or number. Default: the most caught up
        node: Option<String>,
    },
}

/// Makes a change, if one is asked for, and lists the members.
pub(crate) fn run(arguments: &NodesArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client,
        Err(exit) => return exit,
    };
    let changed = arguments.change.as_ref().map(|one| change(&client, one));
    let listed = changed
        .unwrap_or(Ok(()))
        .and_then(|()| status::nodes(&client));
    terminal::told(listed)
}

fn change(client: &Client, change: &NodesChange) -> Result<(), ClientError> {
    let (method, path, node) = match change {
        NodesChange::Remove { node } => ("DELETE", "/remove", Some(node)),
        NodesChange::Promote { node } => ("POST", "/promote", Some(node)),
        NodesChange::Demote { node } => ("POST", "/demote", Some(node)),
        NodesChange::Transfer { node } => ("POST", "/leader", node.as_ref()),
    };
    let body = node.map_or(Value::Null, |node| json!({ "id": node }));
    client.order(method, path, &body)
}
