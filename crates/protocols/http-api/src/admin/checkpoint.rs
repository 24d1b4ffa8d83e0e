//! `/snapshot` and `/reap`, which rqlite operators use to compact the log. sqlrep checkpoints
//! automatically, and these endpoints trigger a checkpoint immediately.

use crate::request::Call;
use crate::response::{ApiError, Response, empty, json};
use crate::router::Router;
use hyper::StatusCode;
use serde_json::json;

/// Checkpoints this node's database so that the log can be truncated. Returns 204 if there was
/// nothing to checkpoint.
pub(crate) async fn snapshot(router: &Router) -> Result<Response, ApiError> {
    Ok(empty(match checkpoint(router, "snapshot").await? {
        true => StatusCode::OK,
        false => StatusCode::NO_CONTENT,
    }))
}

/// Like [`snapshot`], but returns rqlite's counters. `snapshots_reaped` is always 0, because the
/// database file is the only snapshot.
pub(crate) async fn reap(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let done = checkpoint(router, "reap").await?;
    let mut body = json!({ "snapshots_reaped": 0, "wals_checkpointed": u8::from(done) })
        .to_string()
        .into_bytes();
    body.push(b'\n');
    Ok(json(body, call.pretty()))
}

async fn checkpoint(router: &Router, call: &'static str) -> Result<bool, ApiError> {
    let done = router.api.admin.checkpoint().await;
    done.map_err(|source| ApiError::Admin { call, source })
}
