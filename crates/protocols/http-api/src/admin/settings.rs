//! `/settings`: reads the replicated cluster settings and changes them.

use crate::request::Call;
use crate::response::{ApiError, Response, json};
use crate::router::Router;
use hyper::Method;
use serde_json::Value;
use std::collections::BTreeMap;

/// Returns all settings by name. A POST first applies the changes in its body.
pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let settings = if call.method == Method::GET {
        router.api.admin.status().settings
    } else {
        router.redirect(call).await?;
        let wait_max = router.members_timeout(call);
        let changed = router.api.admin.change_settings(values(body)?, wait_max);
        changed.await.map_err(|source| ApiError::Admin {
            call: "settings",
            source,
        })?
    };
    let text = serde_json::json!(settings).to_string();
    Ok(json(text.into_bytes(), call.pretty()))
}

/// Parses a JSON object whose values are numbers, strings or booleans.
fn values(body: &[u8]) -> Result<BTreeMap<String, String>, ApiError> {
    let wrong = || {
        let text =
            "invalid body: expected an object of settings, such as {\"sql_bytes_max\": 1000000}";
        ApiError::BadRequest(text.to_owned())
    };
    let fields: BTreeMap<String, Value> = serde_json::from_slice(body).map_err(|_| wrong())?;
    let text = |(name, value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Number(_) | Value::Bool(_) => Ok((name, value.to_string())),
        Value::Null | Value::Array(_) | Value::Object(_) => Err(wrong()),
    };
    fields.into_iter().map(text).collect()
}
