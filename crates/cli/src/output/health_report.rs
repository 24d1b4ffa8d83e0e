//! What a supervisor reports to `sqlrep health`.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The line of JSON that a supervisor writes to each connection.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum Report {
    Waiting,
    Standby,
    Running {
        seconds: u64,
        address: Option<SocketAddr>,
    },
    Stopping,
}
