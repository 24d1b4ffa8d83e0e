//! Options that the HTTP server attaches to a request or a WebSocket.

use crate::Hrana;
use sqlrep_connection::{Options, State};
use sqlrep_core::{ReadBound, ReadLevel};
use std::time::Duration;

/// Options for one HTTP request, or for all streams of a WebSocket. They aren't part of the baton.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct RequestOptions {
    /// Consistency level of reads. By default, the level depends on the node's role.
    pub level: Option<ReadLevel>,
    /// Limits on the staleness of reads.
    pub bound: ReadBound,
    /// Maximum execution time of a statement in autocommit mode.
    pub run_max: Option<Duration>,
    /// Timeout of a write in autocommit mode.
    pub wait_max: Option<Duration>,
    /// Idle timeout of a transaction that the request opens.
    pub idle_max: Option<Duration>,
    /// Maximum duration of a transaction that the request opens.
    pub total_max: Option<Duration>,
    /// Whether the stream has the defaults of SQLite instead of those of a driver connection:
    /// foreign keys follow the cluster's `foreign_keys` setting, and writers wait wherever the
    /// replication mode allows it.
    pub sqlite_defaults: bool,
    /// A description of the client, which the status and the log show while it holds the writer.
    pub client: String,
}

impl RequestOptions {
    pub(crate) fn into_connection_options(self) -> Options {
        let mut options = Options::default();
        (options.level, options.bound) = (self.level, self.bound);
        (options.run_max, options.wait_max) = (self.run_max, self.wait_max);
        (options.idle_max, options.total_max) = (self.idle_max, self.total_max);
        options.writers_wait = self.sqlite_defaults;
        options.client = match self.client.is_empty() {
            true => "Hrana".to_owned(),
            false => self.client,
        };
        options
    }
}

impl Hrana {
    /// Returns the state of a new stream. As in libSQL, foreign keys are enabled by default.
    pub(crate) fn new_state(&self, id: (u64, u64), options: &RequestOptions) -> State {
        match self.connector.defaults().foreign_keys && !options.sqlite_defaults {
            true => State::new(id).with_foreign_keys(true),
            false => State::new(id),
        }
    }
}
