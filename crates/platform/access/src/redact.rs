//! Removes secrets from URLs and arguments before they are shown. The less is known about a text,
//! the more of it is hidden. Internal to sqlrep.
//!
//! This works on the text and doesn't parse it as a URL: a mistyped URL is the one most likely to
//! end up in an error message, and a password may contain an unescaped `/`, `?`, `#` or `@`.

/// The text that replaces each secret.
const REDACTED: &str = "***";

/// Query parameters whose values are shown, in lower case and without dashes. The value of any
/// other parameter may be a secret under a misspelled name.
const PUBLIC_PARAMETERS: [&str; 19] = [
    "accountname",
    "bucket",
    "concurrency",
    "concurrentwrites",
    "endpoint",
    "forcepathstyle",
    "host",
    "keypath",
    "partsize",
    "path",
    "region",
    "requirecontentmd5",
    "signpayload",
    "skipverify",
    "ssecustomeralgorithm",
    "ssecustomerkeypath",
    "ssekmskeyid",
    "storageclass",
    "user",
];

/// Hides the password of a backup's URL, and all query values that may be secret.
#[must_use]
pub fn redact_url(url: &str) -> String {
    let is_scheme = |text: &str| !text.contains([':', '@', '?', '&']);
    let start = match url.split_once("://") {
        Some((scheme, _)) if is_scheme(scheme) => scheme.len() + "://".len(),
        _ => 0,
    };
    let (scheme, rest) = url.split_at(start);
    let query = rest.find(['?', '&']).unwrap_or(rest.len());
    let colon = rest[..query].find(':');
    match (colon, rest.rfind('@')) {
        (Some(colon), Some(at)) if colon < at => {
            let (user, after) = (&rest[..colon], &rest[at + 1..]);
            // The `@` may be part of a query value, and then the text after it is secret too.
            if query < at && rest[query..at].contains('=') {
                return format!("{scheme}{user}:{REDACTED}");
            }
            format!("{scheme}{user}:{REDACTED}@{}", redact_query(after))
        }
        // A URL that is truncated in the middle of its password has no `@`.
        (Some(colon), None) if start > 0 && is_password(rest, colon) => {
            format!("{scheme}{}:{REDACTED}", &rest[..colon])
        }
        _ => format!("{scheme}{}", redact_query(rest)),
    }
}

/// Hides the password of a webhook's normalized URL, with rqlite's mask. Tokens are commonly passed
/// as a user without a password, or in the query, so those are hidden too.
#[must_use]
pub fn redact_endpoint(url: &str) -> String {
    const MASK: &str = "xxxxx";
    let mut shown = url.split('#').next().unwrap_or_default().to_owned();
    if let Some(query) = shown.find('?') {
        shown.replace_range(query + 1.., MASK);
    }
    let start = shown.find("://").map_or(0, |scheme| scheme + "://".len());
    let authority = shown[start..].split('/').next().unwrap_or_default();
    if let Some((login, _)) = authority.split_once('@') {
        let secret = start + login.find(':').map_or(0, |colon| colon + 1)..start + login.len();
        shown.replace_range(secret, MASK);
    }
    shown
}

/// Hides the whole value of a command-line argument that may hold a secret: a URL with a user name
/// or query parameters, or JSON.
#[must_use]
pub fn redact_argument(argument: &str) -> String {
    const MARKS: [char; 3] = ['@', '?', '{'];
    if !argument.contains(MARKS) {
        return argument.to_owned();
    }
    match argument.split_once('=') {
        Some((flag, _)) if flag.starts_with('-') && !flag.contains(MARKS) => {
            format!("{flag}=[redacted]")
        }
        _ => "[redacted]".to_owned(),
    }
}

/// Returns whether the colon at offset `colon` is in the authority and is followed by something
/// other than a port.
fn is_password(rest: &str, colon: usize) -> bool {
    let port = rest[colon + 1..].split(['/', '?']).next();
    let is_port = port.is_some_and(|port| port.parse::<u16>().is_ok());
    !is_port && !rest[..colon].contains(['/', '['])
}

fn redact_query(text: &str) -> String {
    let Some(start) = text.find(['?', '&']) else {
        return text.to_owned();
    };
    let (before, query) = text.split_at(start + 1);
    let parameters: Vec<String> = query.split('&').map(redact_parameter).collect();
    format!("{before}{}", parameters.join("&"))
}

fn redact_parameter(parameter: &str) -> String {
    let is_name = |name: &str| {
        name.chars()
            .all(|letter| letter.is_ascii_alphabetic() || "-_5".contains(letter))
    };
    match parameter.split_once('=') {
        Some((name, value)) if is_name(name) => {
            let plain = name.replace(['-', '_'], "").to_ascii_lowercase();
            // An endpoint is a URL itself, and may have credentials or a query.
            let is_plain = !value.contains(['@', '?', '=']) && !value.contains("%40");
            if is_plain && PUBLIC_PARAMETERS.contains(&plain.as_str()) {
                return parameter.to_owned();
            }
            format!("{name}={REDACTED}")
        }
        // This may be the rest of a secret that contains an unescaped `&`.
        _ => REDACTED.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn urls_without_secrets_are_unchanged() {
        for url in [
            "",
            "/srv/backup",
            "C:\\backup",
            "file:///srv/a@b/c:d",
            "abs://account@container/app",
            "sftp://ann@host:22/srv?key-path=/home/ann/id",
            "sftp://[::1]:22/srv",
            "s3://bucket.localhost:9000/app",
            "s3://bucket/app?endpoint=http://127.0.0.1:9000&forcePathStyle=true",
        ] {
            assert_eq!(redact_url(url), url);
        }
    }

    #[test]
    fn secrets_are_hidden_in_malformed_urls_too() {
        for url in [
            "sftp://ann:hush@host/app",
            "sftp://ann:hush/hush@host/app",
            "sftp://ann:12/hush?hush#hush@hush@host:99999/app",
            "sftp://ann@example.com:hush@host/app",
            "sftp://ann:hush",
            "sftp:/ann:hush@host/app",
            "sftp//ann:hush@host/app",
            "ann:hush://hush@host/app",
            "s3://bucket/app?secretAccessKey=hush&region=x",
            "s3://bucket/app?region=x?secret-access-key=hush",
            "s3://bucket/app&secret-acess-key=hush&hush",
            "s3://bucket:9000/app?password=hush@hush",
            "s3://bucket/app?endpoint=http://ann:hush@host",
            "s3://bucket/app?endpoint=http%3A%2F%2Fann%3Ahush%40host",
            "abs://account@container/app?sas-token=sv=1&sig=hush",
        ] {
            let shown = redact_url(url);
            assert!(!shown.contains("hush"), "{url}: {shown}");
        }
    }

    #[test]
    fn the_command_line_is_shown_without_secrets() {
        for (argument, shown) in [
            ("--backup=sftp://ann:hush@host/a", "--backup=[redacted]"),
            ("sftp://ann:hush=1@host/a", "[redacted]"),
            ("s3://bucket?secret-access-key=hush", "[redacted]"),
            (
                r#"-disco-config={"token":"hush"}"#,
                "-disco-config=[redacted]",
            ),
            ("--backup=s3://bucket/app", "--backup=s3://bucket/app"),
        ] {
            assert_eq!(redact_argument(argument), shown);
        }
    }

    proptest! {
        #[test]
        fn no_part_of_a_password_is_shown(password in "[XYZ0-9:/?#@&=% é]{0,12}") {
            let shown = redact_url(&format!("sftp://ann:{password}@host:22/app?region=x"));
            prop_assert!(!shown.contains(['X', 'Y', 'Z']), "{}", shown);
        }

        #[test]
        fn any_text_is_either_unchanged_or_marked(text in "[a:/?@&=\\[é]{0,16}") {
            let shown = redact_url(&text);
            prop_assert!(shown == text || shown.contains(REDACTED), "{}", shown);
        }
    }
}
