//! Parsing of requests: query parameters, bodies, idempotency keys and the selected database.

pub(crate) mod body;
pub(crate) mod idempotency;
pub(crate) mod params;
pub(crate) mod parse;
pub(crate) mod selector;

use crate::response::ApiError;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method};
use params::Params;
use sqlrep_service::catalog::Handle;
use std::borrow::Cow;
use std::sync::OnceLock;

const CANCEL_KEY: HeaderName = HeaderName::from_static("x-sqlrep-cancel-key");

/// An HTTP request without its body.
pub(crate) struct Call<'a> {
    pub(crate) method: &'a Method,
    /// The path without the part that selects a database.
    pub(crate) path: &'a str,
    pub(crate) full_path: &'a str,
    /// The name of the database that the request concerns.
    pub(crate) database: Cow<'static, str>,
    /// That database, once the request has been authorized and has had to look it up.
    pub(crate) handle: OnceLock<Handle>,
    pub(crate) raw_query: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) params: Params<'a>,
    /// The client, once the request has been authorized.
    pub(crate) caller: sqlrep_service::monitor::Caller,
}

impl Call<'_> {
    pub(crate) fn pretty(&self) -> bool {
        self.params.has("pretty")
    }

    /// Returns the secret with which the client can cancel this request.
    pub(crate) fn cancel_key(&self) -> Result<Option<&str>, ApiError> {
        let Some(header) = self.headers.get(CANCEL_KEY) else {
            return Ok(None);
        };
        match header.to_str() {
            Ok(key) if (16..=64).contains(&key.len()) => Ok(Some(key)),
            _ => Err(ApiError::BadRequest(
                "invalid X-Sqlrep-Cancel-Key: expected 16 to 64 random ASCII characters".to_owned(),
            )),
        }
    }

    pub(crate) fn content_type(&self) -> &[u8] {
        self.headers
            .get(CONTENT_TYPE)
            .map_or(b"", HeaderValue::as_bytes)
    }
}
