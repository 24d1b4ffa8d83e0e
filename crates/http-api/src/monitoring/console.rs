//! `/console/`: the web console, which is embedded in the binary. It contacts no other host and
//! never interprets user data as HTML.

use crate::response::{ApiError, Response, empty, file};
use crate::router::Call;
use hyper::StatusCode;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue, LOCATION};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Content Security Policy, which restricts the console to resources from this node.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The console's files: path relative to `/console/`, content type and content.
const FILES: [(&str, &str, &str); 9] = [
    ("", HTML, include_str!("../../console/index.html")),
    (
        "console.css",
        CSS,
        include_str!("../../console/console.css"),
    ),
    ("main.js", SCRIPT, include_str!("../../console/main.js")),
    ("page.js", SCRIPT, include_str!("../../console/page.js")),
    ("node.js", SCRIPT, include_str!("../../console/node.js")),
    (
        "connection.js",
        SCRIPT,
        include_str!("../../console/connection.js"),
    ),
    ("sql.js", SCRIPT, include_str!("../../console/sql.js")),
    (
        "cluster.js",
        SCRIPT,
        include_str!("../../console/cluster.js"),
    ),
    ("charts.js", SCRIPT, include_str!("../../console/charts.js")),
];

pub(crate) fn handle(call: &Call<'_>) -> Result<Response, ApiError> {
    let path = call.path.strip_prefix("/console/").unwrap_or_default();
    let path = if path == "index.html" { "" } else { path };
    let found = FILES.iter().find(|(name, ..)| *name == path);
    let (_, kind, text) = found.ok_or(ApiError::NoSuchPath)?;
    let mut response = file(text, kind);
    let policy = HeaderValue::from_static(POLICY);
    response
        .headers_mut()
        .insert(CONTENT_SECURITY_POLICY, policy);
    Ok(response)
}

/// Returns a redirect to the console, for users who enter only the node's address.
pub(crate) fn redirect(status: StatusCode) -> Response {
    let mut response = empty(status);
    let location = HeaderValue::from_static("/console/");
    response.headers_mut().insert(LOCATION, location);
    response
}
