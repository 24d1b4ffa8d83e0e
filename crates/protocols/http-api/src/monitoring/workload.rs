//! `/v1/workload`, which has the metrics of all members that the console's charts show. A browser
//! can't ask the members itself, because it may reach only one of them.

use super::activity::{monitor, respond};
use crate::request::Call;
use crate::response::{ApiError, Response};
use crate::router::Router;
use serde_json::json;

pub(crate) async fn handle(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let all = monitor(router)?.workload().await;
    let items = (all.items.iter())
        .map(|(node, metrics)| json!({ "node": node.to_string(), "metrics": metrics }));
    Ok(respond(call, "workload", items, &all.missing))
}
