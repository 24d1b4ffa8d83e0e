//! `/v1/mounts`, which lists the mounts of all members.

use super::activity::{monitor, respond};
use crate::request::Call;
use crate::response::{ApiError, Response};
use crate::router::Router;
use serde_json::json;

pub(crate) async fn handle(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let all = monitor(router)?.mounts().await;
    let items = all.items.iter().map(|(node, mount)| {
        let mut item = json!(mount);
        item["node"] = node.to_string().into();
        item
    });
    Ok(respond(call, "mounts", items, &all.missing))
}
