//! The `Idempotency-Key` and `Idempotency-Index` headers, a sqlrep extension. A write that is
//! retried with the same key is executed only once.

use crate::request::Call;
use crate::response::ApiError;
use hyper::header::{HeaderName, HeaderValue};
use sqlrep_core::{IdempotencyKey, LogIndex};

const KEY: HeaderName = HeaderName::from_static("idempotency-key");
const INDEX: HeaderName = HeaderName::from_static("idempotency-index");

/// Returns the request's idempotency key, or `None` if it has no key.
///
/// # Errors
///
/// Fails if the headers are invalid. Ignoring an invalid key would make retries unsafe.
pub(crate) fn from_headers(call: &Call<'_>) -> Result<Option<IdempotencyKey>, ApiError> {
    let (key, index) = (single_value(call, &KEY)?, single_value(call, &INDEX)?);
    let Some(key) = key else {
        return match index {
            Some(_) => Err(bad_request(
                "Idempotency-Index requires an Idempotency-Key, which is missing",
            )),
            None => Ok(None),
        };
    };
    let text = key.to_str().unwrap_or_default();
    let invalid_key = |error| bad_request(&format!("invalid Idempotency-Key: {error}"));
    let key = IdempotencyKey::new(text).map_err(invalid_key)?;
    match index {
        Some(index) => Ok(Some(key.known_at(log_index(index)?))),
        None => Ok(Some(key)),
    }
}

fn single_value<'a>(
    call: &'a Call<'_>,
    name: &HeaderName,
) -> Result<Option<&'a HeaderValue>, ApiError> {
    let mut values = call.headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (_, Some(_)) => Err(bad_request(&format!(
            "{name} is given twice; send the header only once"
        ))),
        (value, None) => Ok(value),
    }
}

fn log_index(value: &HeaderValue) -> Result<LogIndex, ApiError> {
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    let in_range = number.filter(|number: &u64| *number <= i64::MAX.cast_unsigned());
    in_range.map(LogIndex).ok_or_else(|| {
        bad_request(
            "Idempotency-Index is not a log index; use the X-Sqlrep-Index value of an earlier \
             response",
        )
    })
}

fn bad_request(text: &str) -> ApiError {
    ApiError::BadRequest(text.to_owned())
}
