//! `/v1/split`: splits SQL text into statements without running them.
//!
//! Hrana returns results only for single statements, and a semicolon doesn't always end a
//! statement. The web console therefore has the node's lexer split its input.

use crate::format::json;
use crate::request::Call;
use crate::response::{ApiError, Response};
use crate::router::Router;
use crate::sql::statements::respond;
use bytes::Bytes;

pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    body: &Bytes,
) -> Result<Response, ApiError> {
    let sql = String::from_utf8(body.to_vec())
        .map_err(|_| ApiError::BadRequest("the SQL text is not valid UTF-8".to_owned()))?;
    let render = move || {
        let mut out = b"[".to_vec();
        for (at, statement) in sqlrep_lexer::statements(&sql).enumerate() {
            if at > 0 {
                out.push(b',');
            }
            json::string(&mut out, statement);
        }
        out.push(b']');
        out
    };
    respond(router, call, body.len(), render).await
}
