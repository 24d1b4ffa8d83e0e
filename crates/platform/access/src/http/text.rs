//! Formats the header of basic authentication, and the errors of HTTP requests.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::header::HeaderValue;
use percent_encoding::percent_decode_str;
use std::error::Error;
use url::Url;

/// Returns the header for Basic authentication with the credentials in `url`, if it has any.
#[must_use]
pub fn basic_authorization(url: &Url) -> Option<HeaderValue> {
    let login = match (url.username(), url.password()) {
        ("", None) => return None,
        (user, password) => format!("{user}:{}", password.unwrap_or_default()),
    };
    let login = BASE64_STANDARD.encode(percent_decode_str(&login).collect::<Vec<u8>>());
    let value = HeaderValue::try_from(format!("Basic {login}"));
    let mut value = value.expect("base64 is valid in a header");
    value.set_sensitive(true);
    Some(value)
}

/// Returns the messages of `error` and of its causes.
#[must_use]
pub fn with_causes(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", with_causes(cause)),
        None => error.to_string(),
    }
}
