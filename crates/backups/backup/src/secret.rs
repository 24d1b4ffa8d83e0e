//! A wrapper that keeps keys and passwords out of logs and error messages.

use percent_encoding::percent_decode_str;
use std::error::Error;
use std::fmt;

type Failure = Box<dyn Error + Send + Sync>;

/// Minimum length of a secret that is removed from errors. A shorter secret would match ordinary
/// words.
const SCRUBBED_BYTES_MIN: usize = 6;

/// A credential that is sent to the destination and never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps `text` as a secret.
    #[must_use]
    pub fn new(text: String) -> Self {
        Self(text)
    }

    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns `error` unchanged unless its message contains one of `secrets`. In that case,
    /// returns only the message, with each secret replaced by `***`.
    pub(crate) fn scrub(secrets: &[Self], error: Failure) -> Failure {
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let mut message = decode(&error.to_string());
        let mut is_quoted = false;
        for Self(secret) in secrets {
            // Only the signature of a shared access token is secret. Search for it alone, because
            // an error may quote the token's parameters in a different order.
            let mut parameters = secret.trim_start_matches('?').split('&');
            let signature = parameters.find_map(|parameter| parameter.strip_prefix("sig="));
            let secret = decode(signature.unwrap_or(secret));
            if secret.len() >= SCRUBBED_BYTES_MIN && message.contains(&secret) {
                (message, is_quoted) = (message.replace(&secret, "***"), true);
            }
        }
        if is_quoted { message.into() } else { error }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a secret")
    }
}
