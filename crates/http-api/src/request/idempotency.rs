//! The `Idempotency-Key` and `Idempotency-Index` headers, a sqlrep extension. A write that is
//! retried with the same key is executed only once.

use crate::response::Refusal;
use crate::router::Call;
use hyper::header::{HeaderName, HeaderValue};
use sqlrep_core::{IdempotencyKey, LogIndex};

const KEY: HeaderName = HeaderName::from_static("idempotency-key");
const INDEX: HeaderName = HeaderName::from_static("idempotency-index");

/// Returns the request's idempotency key, or `None` if it has no key.
///
/// # Errors
///
/// Fails if the headers are invalid. Ignoring an invalid key would make retries unsafe.
pub(crate) fn of(call: &Call<'_>) -> Result<Option<IdempotencyKey>, Refusal> {
    let (key, index) = (one(call, &KEY)?, one(call, &INDEX)?);
    let Some(key) = key else {
        return match index {
            Some(_) => Err(bad(
                "Idempotency-Index requires an Idempotency-Key, which is missing",
            )),
            None => Ok(None),
        };
    };
    let text = key.to_str().unwrap_or_default();
    let no_key = |error| bad(&format!("invalid Idempotency-Key: {error}"));
    let key = IdempotencyKey::new(text).map_err(no_key)?;
    match index {
        Some(index) => Ok(Some(key.known_at(log_index(index)?))),
        None => Ok(Some(key)),
    }
}

fn one<'a>(call: &'a Call<'_>, name: &HeaderName) -> Result<Option<&'a HeaderValue>, Refusal> {
    let mut values = call.headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (_, Some(_)) => Err(bad(&format!(
            "{name} is given twice; send the header only once"
        ))),
        (value, None) => Ok(value),
    }
}

fn log_index(value: &HeaderValue) -> Result<LogIndex, Refusal> {
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    let in_range = number.filter(|number: &u64| *number <= i64::MAX.cast_unsigned());
    in_range.map(LogIndex).ok_or_else(|| {
        bad(
            "Idempotency-Index is not a log index; use the X-Sqlrep-Index value of an earlier \
             response",
        )
    })
}

fn bad(text: &str) -> Refusal {
    Refusal::BadRequest(text.to_owned())
}
