//! Removes secrets from destination URLs before they are shown.

/// Returns `url` with its password and all query values that may be secret replaced by `***`.
///
/// Accepts any text. If a malformed URL is ambiguous, more than the secret is hidden. Text without
/// credentials and without a query, such as the path of a directory, is returned unchanged.
///
/// ```
/// let shown = sqlrep_backup::redact_url("sftp://ann:hush@host/app?key-path=id&password=hush");
/// assert_eq!(shown, "sftp://ann:***@host/app?key-path=id&password=***");
/// ```
#[must_use]
pub fn redact_url(url: &str) -> String {
    sqlrep_access::redact::redact_url(url)
}
