//! Parsing of requests: query parameters, bodies and idempotency keys.

pub(crate) mod body;
pub(crate) mod idempotency;
pub(crate) mod params;
pub(crate) mod parse;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method};
use params::Params;

/// An HTTP request without its body.
pub(crate) struct Call<'a> {
    pub(crate) method: &'a Method,
    pub(crate) path: &'a str,
    pub(crate) raw_query: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) params: Params<'a>,
}

impl Call<'_> {
    pub(crate) fn pretty(&self) -> bool {
        self.params.has("pretty")
    }

    pub(crate) fn content_type(&self) -> &[u8] {
        self.headers
            .get(CONTENT_TYPE)
            .map_or(b"", HeaderValue::as_bytes)
    }
}
