//! `/snapshot` and `/reap`, which rqlite operators use to compact the log. sqlrep checkpoints
//! automatically, and these endpoints trigger a checkpoint immediately.

use crate::response::{Refusal, Response, empty, json};
use crate::router::{Call, Front};
use hyper::StatusCode;
use serde_json::json;

/// Checkpoints this node's database so that the log can be truncated. Returns 204 if there was
/// nothing to checkpoint.
pub(crate) async fn snapshot(front: &Front) -> Result<Response, Refusal> {
    Ok(empty(match checkpoint(front, "snapshot").await? {
        true => StatusCode::OK,
        false => StatusCode::NO_CONTENT,
    }))
}

/// Like [`snapshot`], but returns rqlite's counters. `snapshots_reaped` is always 0, because the
/// database file is the only snapshot.
pub(crate) async fn reap(front: &Front, call: &Call<'_>) -> Result<Response, Refusal> {
    let done = checkpoint(front, "reap").await?;
    let mut answer = json!({ "snapshots_reaped": 0, "wals_checkpointed": u8::from(done) })
        .to_string()
        .into_bytes();
    answer.push(b'\n');
    Ok(json(answer, call.pretty()))
}

async fn checkpoint(front: &Front, call: &'static str) -> Result<bool, Refusal> {
    let done = front.api.admin.checkpoint().await;
    done.map_err(|source| Refusal::Admin { call, source })
}
