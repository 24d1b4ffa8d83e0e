//! `/v1/check`, a sqlrep extension: compares the database checksums of all nodes at one log index.
//!
//! ```text
//! {"index":4711,"equal":true,"nodes":[{"id":"1","checksum":"00112233445566ff","in_service":true}]}
//! ```
//!
//! Unknown values are null. `checksum` is null if the node didn't respond or no longer has a
//! checksum for that index, and `in_service` is null if it didn't respond. `equal` is null if the
//! known checksums match but at least one is unknown.

use crate::request::Call;
use crate::response::{ApiError, Response, json};
use crate::router::Router;
use serde_json::{Value, json as object};
use sqlrep_core::{ComparedMember, Comparison};

pub(crate) async fn handle(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let found = router.api.admin.compare(router.members_timeout(call)).await;
    let mut response = json(to_json(&found).to_string().into_bytes(), call.pretty());
    router.served_by(&mut response, None);
    Ok(response)
}

fn to_json(found: &Comparison) -> Value {
    let node = |member: &ComparedMember| {
        object!({
            "id": member.node.to_string(),
            "checksum": member.checksum.map(|checksum| format!("{checksum:016x}")),
            "in_service": member.in_service,
        })
    };
    let nodes: Vec<Value> = found.members.iter().map(node).collect();
    let index = found.index.map(u64::from);
    object!({ "index": index, "equal": found.equal(), "nodes": nodes })
}
