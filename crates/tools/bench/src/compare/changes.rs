//! Finds out from a response whether a write changed a row.
//!
//! `rows_affected` is valid only for INSERT, UPDATE and DELETE: other statements repeat an earlier
//! value. It omits the changes of triggers, and with RETURNING the result has rows instead.

use crate::BenchError;
use crate::http::client::{Response, post};
use serde_json::{Value, json};

const REDIRECTED: &str = "SELECT json_group_array(tbl_name) FROM sqlite_schema \
    WHERE type = 'trigger' AND (sql LIKE '%INSTEAD%OF%' OR sql LIKE '%RAISE%IGNORE%')";

/// Returns a request for the views and tables whose triggers may write in place of a statement.
pub(super) fn request_redirected() -> Vec<u8> {
    let mut request = Vec::new();
    // Every node has caught up, and a local read also succeeds during an election.
    post(
        &mut request,
        "/db/query?level=none",
        &json!([REDIRECTED]).to_string(),
    );
    request
}

pub(super) fn parse_redirected(response: Response<'_>) -> Result<Vec<String>, BenchError> {
    let names = serde_json::from_slice(response.body).and_then(|body: Value| {
        serde_json::from_str(
            body["results"][0]["values"][0][0]
                .as_str()
                .unwrap_or_default(),
        )
    });
    names.map_err(|_| response.to_error())
}

/// Returns whether one of the statements with the sorted indexes `writes` changed a row.
///
/// The client shares its processors with the nodes, so it doesn't parse the rows. A result contains
/// no nested object, and omits both keys if there is no row.
pub(super) fn has_changes(body: &[u8], writes: &[usize]) -> bool {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let results = body.split(|byte| {
        is_quoted ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        *byte == b'}' && !is_quoted
    });
    results.enumerate().any(|(index, result)| {
        let has = |key: &[u8]| result.windows(key.len()).any(|part| part == key);
        writes.binary_search(&index).is_ok() && (has(b"\"values\":") || has(b"\"rows_affected\":"))
    })
}
