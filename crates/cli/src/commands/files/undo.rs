//! The state of the continuous backup to which a load can be undone.

use crate::client::remote::DatabaseAddress;
use crate::client::{Client, ClientError, parse_json};
use crate::output::terminal;
use hyper::StatusCode;
use serde_json::json;

/// A load may be the remedy in an outage, so it doesn't wait long for a failing backup.
const PATH: &str = "/v1/rewind?timeout=10s";

/// A rewind to any future time selects the current state, and first backs that up.
const FUTURE: &str = "9000-01-01T00:00:00Z";

pub(super) enum Undo {
    /// The transaction that has every write from before the load began.
    Txid(String),
    /// There is no continuous backup, or nothing in it.
    Unavailable,
    Failed(ClientError),
}

impl Undo {
    /// Backs up the writes that still await their upload, because the load would discard them.
    pub(super) fn prepare(client: &Client) -> Self {
        Self::request(client).unwrap_or_else(Self::Failed)
    }

    fn request(client: &Client) -> Result<Self, ClientError> {
        let body = json!({ "timestamp": FUTURE, "dry_run": true });
        let response = client.send("POST", PATH, &body)?;
        if response.status == StatusCode::BAD_REQUEST {
            return Ok(Self::Unavailable);
        }
        match parse_json(response.status, &response.text)?["txid"].as_str() {
            Some(txid) => Ok(Self::Txid(txid.to_owned())),
            None => Err(ClientError::Malformed(response.text)),
        }
    }

    pub(super) fn print(self, node: &DatabaseAddress) {
        match self {
            Self::Txid(txid) => {
                let flags = [node.flags(), vec![format!("--txid {txid}")]].concat();
                terminal::note(&format!(
                    "note: to return to the state from before the load: sqlrep rewind {}\n",
                    flags.join(" ")
                ));
            }
            Self::Unavailable => {}
            Self::Failed(error) => terminal::note(&format!(
                "warning: a continuous backup may lack the last writes before the load: {error}\n"
            )),
        }
    }
}
