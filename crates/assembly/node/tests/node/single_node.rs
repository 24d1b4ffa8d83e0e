//! Fixture for a single node on a simulated disk, in real time.

use crate::SEGMENT_BYTES;
use sqlrep_core::NodeId;
use sqlrep_core::memory::MemoryNetwork;
use sqlrep_disk::{Disk, SimulatedDisk};
use sqlrep_env::Env;
use sqlrep_node::{Mode, Net, Node, NodeOptions, Platform};
use sqlrep_service::QueryOptions;
use sqlrep_sql::{Outcome, Request, Value};
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

/// Returns the options of a single-node cluster on `disk` with the given cluster settings.
pub(crate) fn options(disk: &SimulatedDisk, settings: &[(&str, &str)]) -> NodeOptions {
    let node = NodeId::new(1).unwrap();
    let mut options = NodeOptions::new("node");
    options.mode = Some(Mode::Statement);
    options.log_segment_bytes = SEGMENT_BYTES;
    options.node_id = Some(node);
    options.raft_address = MemoryNetwork::peer(node).raft;
    for (name, value) in settings {
        let (name, value) = ((*name).to_owned(), (*value).to_owned());
        options.cluster_settings.insert(name, value);
    }
    options.platform = Some(Platform {
        disk: Arc::new(disk.clone()) as Arc<dyn Disk>,
        network: Net::Links(Arc::new(MemoryNetwork::default().plug(node))),
        env: Env::real(),
    });
    options
}

/// Starts a single node with the given cluster settings, and waits until it is ready.
pub(crate) async fn start(disk: &SimulatedDisk, settings: &[(&str, &str)]) -> Node {
    start_with(options(disk, settings)).await
}

/// Starts a node with the given options, and waits until it is ready.
pub(crate) async fn start_with(options: NodeOptions) -> Node {
    let node = Box::pin(Node::start(options)).await.unwrap();
    node.ready(LIMIT).await.unwrap();
    node
}

/// Runs a query and returns the first value of its first row.
pub(crate) async fn value(node: &Node, sql: &str) -> Value {
    let response = node
        .query(Request::query(sql), QueryOptions::linearizable())
        .await;
    match response.unwrap().reply.outcomes.remove(0) {
        Outcome::Rows(mut rows) => rows.values.remove(0).remove(0),
        other => panic!("{other:?}"),
    }
}
