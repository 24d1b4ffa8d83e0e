//! Options that the HTTP server attaches to a request or a WebSocket.

use crate::Hrana;
use sqlrep_connection::{Options, State};

/// Options for one HTTP request, or for all streams of a WebSocket. They aren't part of the baton.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct RequestOptions {
    /// The options of the stream's connection.
    pub connection: Options,
    /// Whether the stream has the defaults of SQLite instead of those of a driver connection:
    /// foreign keys follow the cluster's `foreign_keys` setting, and writers wait wherever the
    /// replication mode allows it.
    pub sqlite_defaults: bool,
}

impl RequestOptions {
    pub(crate) fn into_connection_options(self) -> Options {
        let mut options = self.connection;
        options.writers_wait |= self.sqlite_defaults;
        if options.client.is_empty() {
            options.client = "Hrana".to_owned();
        }
        options
    }
}

impl Hrana {
    /// Returns the state of a new stream. As in libSQL, foreign keys are enabled by default.
    pub(crate) fn new_state(&self, id: (u64, u64), options: &RequestOptions) -> State {
        if options.sqlite_defaults {
            return State::new(id);
        }
        let defaults = self.connector.defaults();
        let state = State::new(id).with_drop_keeps_rows(defaults.drop_keeps_rows);
        match defaults.foreign_keys {
            true => state.with_foreign_keys(true),
            false => state,
        }
    }
}
