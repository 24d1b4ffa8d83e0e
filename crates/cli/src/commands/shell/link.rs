//! The shell's requests to a node, which tests replace.

use super::level::Level;
use crate::client::{ClientError, Outcome, RawResponse};
use std::time::Duration;

/// The effects of a `Connection`. Tests implement this trait with a mock.
pub(super) trait Link {
    /// Posts a body, with an `Idempotency-Key` header if there is a key.
    fn post(&self, path: &str, key: Option<&str>, body: &str) -> Result<RawResponse, ClientError>;
    /// Runs statements through rqlite's API.
    fn request(&self, body: &serde_json::Value, level: Level) -> Result<Vec<Outcome>, ClientError>;
    fn sleep(&self, duration: Duration);
    fn warn(&self, text: &str);
}
