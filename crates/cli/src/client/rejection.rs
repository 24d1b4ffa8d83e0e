//! Rewords a node's rejections for the command line. The node's own texts can't change, because
//! they are those of rqlite and libSQL, or are written for their drivers.

use hyper::StatusCode;
use sqlrep_service::messages::{AUTHENTICATION_FAILED, NAMESPACE, NO_TLS, SETTINGS_LIST};

pub(crate) fn explain(status: StatusCode, text: &str) -> String {
    if status == StatusCode::UNAUTHORIZED
        && (text.is_empty() || text.starts_with(AUTHENTICATION_FAILED))
    {
        format!("{status}; check --user, its password and its permissions")
    } else if let Some(rest) = text.strip_prefix(&format!("{NAMESPACE} ")) {
        format!("the database {rest}; sqlrep db list shows the databases")
    } else if let Some((unknown, _)) = text.split_once(SETTINGS_LIST) {
        // The list is too long to be shown completely.
        format!("{unknown}sqlrep settings lists the names, and sqlrep node -h a node's flags")
    } else if text.starts_with(NO_TLS) {
        format!("{text} Use --addr https://HOST:PORT, or --profile without SQLREP_ADDR")
    } else if text.is_empty() {
        status.to_string()
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_name_the_next_step() {
        for (status, text, expected) in [
            (401, "", "401 Unauthorized; check --user"),
            (
                401,
                "authentication failed: a token is user:password",
                "check --user",
            ),
            (
                404,
                "Namespace `a` doesn't exist",
                "database `a` doesn't exist; sqlrep db list",
            ),
            (
                400,
                "unknown cluster setting a; `sqlrep settings` lists them: b",
                "setting a; sqlrep settings",
            ),
            (
                400,
                "Client sent an HTTP request to an HTTPS server.",
                "--addr https://",
            ),
            (404, "", "404 Not Found"),
        ] {
            let explained = explain(StatusCode::from_u16(status).unwrap(), text);
            assert!(explained.contains(expected), "{explained}");
        }
    }
}
