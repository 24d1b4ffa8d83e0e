//! `durable=backup`: delays the response to a write until the write is in the continuous backup.
//!
//! If the wait times out, the write is still committed. The response then contains the results and
//! a top-level `error` that reports the timeout.

use crate::request::Call;
use crate::response::{ApiError, Response};
use crate::router::Router;
use hyper::header::{HeaderName, HeaderValue};
use sqlrep_core::LogIndex;
use sqlrep_service::NO_BACKUP;

const BACKED_UP: HeaderName = HeaderName::from_static("x-sqlrep-backed-up-index");

/// Returns whether the request must wait for the backup. If the cluster has no continuous backup,
/// such a request is rejected before it is executed.
pub(crate) fn is_requested(router: &Router, call: &Call<'_>) -> Result<bool, ApiError> {
    if !call.params.has("durable") {
        return Ok(false);
    }
    if call.params.has("queue") {
        let text = "queue and durable can't be combined, because a queued write is acknowledged before \
             it is executed";
        return Err(ApiError::BadRequest(text.to_owned()));
    }
    match router.api.admin.status().backup {
        Some(_) => Ok(true),
        None => Err(ApiError::BadRequest(NO_BACKUP.to_owned())),
    }
}

/// Waits up to the request's `timeout` for the backup to include `index`, which defaults to this
/// node's applied index. Returns an error message if the wait fails.
pub(crate) async fn wait_for_backup(
    router: &Router,
    call: &Call<'_>,
    index: Option<LogIndex>,
) -> Option<String> {
    let admin = &router.api.admin;
    let applied = || admin.status().log.applied.map(|applied| applied.index);
    let index = index.or_else(applied)?;
    let stored = admin.backed_up(index, router.members_timeout(call)).await;
    let cause = stored.err()?;
    Some(format!("committed, but not in the backup yet: {cause}"))
}

/// Adds the header that reports the last backed-up log index.
pub(crate) fn set_backup_header(router: &Router, response: &mut Response) {
    if let Some(index) = router.api.admin.backed_up_index() {
        let index = HeaderValue::from(u64::from(index));
        response.headers_mut().insert(BACKED_UP, index);
    }
}
