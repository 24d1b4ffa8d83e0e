//! `sqlrep nodes`: lists or changes the members of a cluster.

use crate::client::remote::NodeAddress;
use crate::client::{Client, ClientError};
use crate::commands::status;
use crate::exit::Exit;
use crate::output::terminal;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use sqlrep_core::NodeId;

/// Flags of `sqlrep nodes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodesArguments {
    #[command(flatten)]
    pub(crate) node: NodeAddress,

    /// Print JSON. Default: a table
    #[arg(long, global = true)]
    json: bool,

    #[command(subcommand)]
    pub(crate) change: Option<NodesChange>,
}

/// A change to the membership or leadership. Without one, the members are only listed.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodesChange {
    /// List the members. This is the default
    List,
    /// Remove a node from the cluster
    Remove {
        /// Name or number of the node
        node: String,
    },
    /// Promote a read replica to a voter
    Promote {
        /// Name or number of the node
        node: String,
    },
    /// Demote a voter to a read replica, until it is restarted as a voter
    Demote {
        /// Name or number of the node
        node: String,
    },
    /// Transfer leadership to another node
    Transfer {
        /// Name or number of the new leader. Default: the most up-to-date node
        node: Option<String>,
    },
}

/// Applies the change, if any, and lists the members.
pub(crate) fn run(arguments: &NodesArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client,
        Err(exit) => return exit,
    };
    let changed = arguments.change.as_ref().map(|one| change(&client, one));
    let listed = changed
        .unwrap_or(Ok(()))
        .and_then(|()| match arguments.json {
            true => status::members(&client).map(|members| format!("{members:#}\n")),
            false => status::nodes(&client),
        });
    terminal::print_result(listed)
}

fn change(client: &Client, change: &NodesChange) -> Result<(), ClientError> {
    let (method, path, node) = match change {
        NodesChange::List => return Ok(()),
        NodesChange::Remove { node } => ("DELETE", "/remove", Some(node)),
        NodesChange::Promote { node } => ("POST", "/promote", Some(node)),
        NodesChange::Demote { node } => ("POST", "/demote", Some(node)),
        NodesChange::Transfer { node } => ("POST", "/leader", node.as_ref()),
    };
    if let NodesChange::Remove { node } = change {
        check_is_member(client, node)?;
    }
    let body = node.map_or(Value::Null, |node| json!({ "id": node }));
    client
        .send_command(method, path, &body)
        .map_err(|error| match (error, node) {
            (ClientError::Rejected(why), Some(node))
                if why.contains("timeout") && is_unreachable(client, node) =>
            {
                ClientError::Rejected(format!(
                    "{why}; node {node} is unreachable, so start it first"
                ))
            }
            (error, _) => error,
        })
}

/// Returns false if the members can't be listed, because the original error then has to do.
fn is_unreachable(client: &Client, name: &str) -> bool {
    status::members(client).is_ok_and(|all| {
        let mut all = all["nodes"].as_array().into_iter().flatten();
        all.any(|member| member["id"] == name && member["reachable"] == false)
    })
}

/// The API reports success for the removal of an unknown node, as rqlite's does, which would hide a
/// typing mistake.
fn check_is_member(client: &Client, name: &str) -> Result<(), ClientError> {
    // A user may have the permission to remove members without the permission to list them.
    let Ok(status) = client.json("/status") else {
        return Ok(());
    };
    let members = status["store"]["nodes"].as_array().into_iter().flatten();
    let names: Vec<&str> = members.filter_map(|member| member["id"].as_str()).collect();
    let is_it =
        |known: &&str| *known == name || NodeId::from_name(known) == NodeId::from_name(name);
    match names.is_empty() || names.iter().any(is_it) {
        true => Ok(()),
        false => Err(ClientError::Rejected(format!(
            "node {name} is not a member; the members are {}",
            names.join(", ")
        ))),
    }
}
