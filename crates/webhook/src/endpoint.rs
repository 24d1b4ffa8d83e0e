//! The destination of the events, and its credentials.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use percent_encoding::percent_decode_str;
use std::fmt;
use url::{Position, Url};

/// The text that replaces a secret, as in rqlite.
const MASK: &str = "xxxxx";

/// Where the bodies are sent.
#[derive(Clone, Debug)]
pub(crate) enum Endpoint {
    Stdout,
    Http(HttpEndpoint),
}

/// An `http` or `https` URL. It is formatted without its secrets.
#[derive(Clone)]
pub(crate) struct HttpEndpoint(Url);

impl Endpoint {
    /// Parses `stdout` or a URL. The error doesn't quote the text, which may contain a password.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected an http:// or https:// URL, or stdout";
        if text.eq_ignore_ascii_case("stdout") {
            return Ok(Self::Stdout);
        }
        let url =
            Url::parse(text).map_err(|error| format!("invalid endpoint ({error}): {EXPECTED}"))?;
        match url.scheme() {
            "http" | "https" => Ok(Self::Http(HttpEndpoint(url))),
            _ => Err(format!("invalid endpoint (unsupported scheme): {EXPECTED}")),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdout => f.write_str("stdout"),
            Self::Http(endpoint) => write!(f, "{endpoint:?}"),
        }
    }
}

impl HttpEndpoint {
    /// Returns the URL, including its credentials.
    pub(crate) fn url(&self) -> &Url {
        &self.0
    }

    /// Returns the `Authorization` header for a request to `target`, which a redirect may have
    /// chosen.
    pub(crate) fn authorization(&self, target: &Url) -> Option<HeaderValue> {
        let (user, password) = (self.0.username(), self.0.password());
        if (user.is_empty() && password.is_none()) || target.origin() != self.0.origin() {
            return None;
        }
        let pair = format!("{user}:{}", password.unwrap_or_default());
        let pair: Vec<u8> = percent_decode_str(&pair).collect();
        let value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(pair)));
        let mut value = value.expect("base64 is valid in a header");
        value.set_sensitive(true);
        Some(value)
    }
}

/// Masks the password. Tokens are commonly passed as a user without a password, or in the query, so
/// those are masked too.
impl fmt::Debug for HttpEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = &self.0;
        write!(f, "{}://", url.scheme())?;
        match (url.username(), url.password()) {
            ("", None) => {}
            (_, None) => write!(f, "{MASK}@")?,
            (user, Some(_)) => write!(f, "{user}:{MASK}@")?,
        }
        f.write_str(&url[Position::BeforeHost..Position::AfterPath])?;
        match url.query() {
            Some(_) => write!(f, "?{MASK}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked() {
        for (text, shown) in [
            ("http://u:hush@h:9000/hook", "http://u:xxxxx@h:9000/hook"),
            ("https://hush@[::1]/", "https://xxxxx@[::1]/"),
            ("HTTP://h/hook?token=hush#hush", "http://h/hook?xxxxx"),
            ("STDOUT", "stdout"),
        ] {
            let endpoint = Endpoint::parse(text).unwrap();
            assert_eq!(endpoint.to_string(), shown);
            assert!(!format!("{endpoint:?}").contains("hush"));
        }
        for text in [
            "ftp://u:hush@h/",
            "http://u:hush/x@h/",
            "hush:x@h",
            "http://",
        ] {
            let error = Endpoint::parse(text).unwrap_err();
            assert!(
                error.contains("expected") && !error.contains("hush"),
                "{error}"
            );
        }
    }
}
