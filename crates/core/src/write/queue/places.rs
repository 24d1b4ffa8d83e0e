//! The places of transactions that have stopped waiting for the writer.
//!
//! A client whose busy timeout is shorter than one round of the queue would otherwise start at the
//! end with each retry, and never reach the front. A place that is being kept delays nobody.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Time within which a client has to retry in order to keep its place. SQLite's busy handler sleeps
/// for up to 100 ms.
#[doc(hidden)]
pub const PLACE_KEPT: Duration = Duration::from_millis(250);

/// Maximum number of places that are kept.
const PLACES_MAX: usize = 256;

struct Place {
    client: String,
    number: u64,
    left: Instant,
}

/// The places in the order in which they were left.
#[derive(Default)]
pub(super) struct Places(VecDeque<Place>);

impl Places {
    pub(super) fn keep(&mut self, client: String, number: u64) {
        if client.is_empty() {
            return;
        }
        if self.0.len() == PLACES_MAX {
            self.0.pop_front();
        }
        let left = Instant::now();
        self.0.push_back(Place {
            client,
            number,
            left,
        });
    }

    /// Returns the sequence number that `client` had, if it has left only recently.
    pub(super) fn take(&mut self, client: &str) -> Option<u64> {
        self.0.retain(|place| place.left.elapsed() <= PLACE_KEPT);
        let at = self.0.iter().position(|place| place.client == client)?;
        self.0.remove(at).map(|place| place.number)
    }
}
