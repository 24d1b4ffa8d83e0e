//! The destination of the events, and its credentials.

use hyper::header::HeaderValue;
use sqlrep_access::http::{LinkLocal, basic_authorization};
use sqlrep_access::redact::redact_endpoint;
use std::fmt;
use url::Url;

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
        basic_authorization(&self.0).filter(|_| target.origin() == self.0.origin())
    }

    /// Returns the link-local addresses that `target` may have. The operator may choose such a
    /// receiver, as on a container's host, but a redirect may not.
    pub(crate) fn link_local(&self, target: &Url) -> LinkLocal {
        match target.host() == self.0.host() {
            true => LinkLocal::ExceptMetadata,
            false => LinkLocal::Blocked,
        }
    }
}

impl fmt::Debug for HttpEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact_endpoint(self.0.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_configured_host_may_be_link_local() {
        let endpoint = HttpEndpoint("http://a.test".parse().unwrap());
        let rule = |url: &str| endpoint.link_local(&url.parse().unwrap());
        assert_eq!(rule("https://a.test:8443/new"), LinkLocal::ExceptMetadata);
        assert_eq!(rule("http://b.test"), LinkLocal::Blocked);
    }

    #[test]
    fn secrets_are_masked() {
        for (text, shown) in [
            ("http://u:hush@h:9000/hook", "http://u:xxxxx@h:9000/hook"),
            ("https://hush@[::1]/", "https://xxxxx@[::1]/"),
            ("HTTP://h/hook?token=hush#hush", "http://h/hook?xxxxx"),
            ("http://:hush@hush@h/a@b", "http://:xxxxx@h/a@b"),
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
