//! `/console/`: the web console, which is embedded in the binary. It contacts no other host and
//! never interprets user data as HTML.

use crate::request::Call;
use crate::response::{ApiError, Response, empty, file};
use hyper::StatusCode;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue, LOCATION};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Content Security Policy, which restricts the console to resources from this node.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Pairs the name of each file in the console's directory with its content.
macro_rules! embed {
    ($($name:literal),+ $(,)?) => {
        &[$(($name, include_str!(concat!("../../console/", $name)))),+]
    };
}

const FILES: &[(&str, &str)] = embed![
    "activity.js",
    "backups.js",
    "batch.js",
    "browse.js",
    "charts.js",
    "cluster.js",
    "connection.js",
    "console.css",
    "data.css",
    "databases.js",
    "draft.js",
    "export.js",
    "grid.js",
    "history.js",
    "index.html",
    "inspector.js",
    "main.js",
    "node.js",
    "page.js",
    "plan.js",
    "schema.js",
    "selection.js",
    "sql.js",
    "transaction.js",
    "values.js",
];

pub(crate) fn handle(call: &Call<'_>) -> Result<Response, ApiError> {
    let path = call.path.strip_prefix("/console/").unwrap_or_default();
    let path = if path.is_empty() { "index.html" } else { path };
    let found = FILES.iter().find(|(name, _)| *name == path);
    let (_, text) = found.ok_or(ApiError::NoSuchPath)?;
    let kind = match path.rsplit('.').next() {
        Some("html") => HTML,
        Some("css") => CSS,
        _ => SCRIPT,
    };
    let mut response = file(text, kind);
    let policy = HeaderValue::from_static(POLICY);
    response
        .headers_mut()
        .insert(CONTENT_SECURITY_POLICY, policy);
    Ok(response)
}

/// Returns a redirect to the console, for users who enter only the node's address.
pub(crate) fn redirect(call: &Call<'_>, status: StatusCode) -> Result<Response, ApiError> {
    let prefix = call
        .full_path
        .strip_suffix(call.path)
        .unwrap_or(call.full_path);
    let location = HeaderValue::from_bytes(format!("{prefix}/console/").as_bytes());
    let mut response = empty(status);
    let location = location.map_err(|_| ApiError::NoSuchPath)?;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_of_the_console_is_served() {
        let directory = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/console"));
        for entry in directory.unwrap() {
            let name = entry.unwrap().file_name();
            assert!(FILES.iter().any(|(served, _)| name == *served), "{name:?}");
        }
    }
}
