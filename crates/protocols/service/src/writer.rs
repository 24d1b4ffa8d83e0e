//! How transactions wait for the cluster's single writer, and the defaults of driver connections.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum length in bytes of [`WriterWait::client`].
const CLIENT_BYTES_MAX: usize = 200;

/// Options for a transaction that waits for the writer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WriterWait {
    /// Maximum time to wait for other transactions to release the writer, like SQLite's
    /// `busy_timeout`. If no other transaction is ahead, even a zero timeout succeeds.
    pub wait_max: Duration,
    /// A description of the client, which the status and the log show while it holds the writer.
    pub client: String,
    /// An unguessable value that is the same for every attempt to open this transaction. A retry
    /// then rolls back the session of an earlier attempt, instead of waiting for it to time out.
    pub attempt_of: Option<u128>,
}

impl WriterWait {
    /// Creates the options. `client` is truncated to 200 bytes, and its control characters are
    /// replaced, because it may contain text from the client and is written to the log.
    #[must_use]
    pub fn new(wait_max: Duration, client: &str) -> Self {
        let client = &client[..client.floor_char_boundary(CLIENT_BYTES_MAX)];
        let client = client.replace(char::is_control, "?");
        Self {
            wait_max,
            client,
            attempt_of: None,
        }
    }
}

/// The cluster settings that determine how a driver's connection behaves by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionDefaults {
    /// Whether a transaction that begins by writing waits for the writer in both modes, instead of
    /// running optimistically.
    pub writers_wait: bool,
    /// Whether a Hrana connection enforces foreign keys unless its client disables them.
    pub foreign_keys: bool,
    /// Whether DROP TABLE on a Hrana connection runs without foreign key enforcement, unless its
    /// client has turned foreign keys on.
    pub drop_keeps_rows: bool,
}

impl ConnectionDefaults {
    /// Creates the defaults from the values of the settings.
    #[must_use]
    pub const fn new(writers_wait: bool, foreign_keys: bool) -> Self {
        Self {
            writers_wait,
            foreign_keys,
            drop_keeps_rows: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_text_is_one_bounded_line() {
        let client = |text: &str| WriterWait::new(Duration::ZERO, text).client;
        assert_eq!(client("ann\n\u{1b}[2J"), "ann??[2J");
        assert_eq!(client(&"€".repeat(100)), "€".repeat(66));
    }
}
