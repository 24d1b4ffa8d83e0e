//! Parses the query string as rqlite does. Names are case-sensitive, the first of several values
//! wins, and a flag is enabled by its presence regardless of its value. Invalid values are rejected
//! before the request is routed.

use crate::format::duration;
use sqlrep_core::{ClusterId, LogIndex, ReadLevel};
use std::borrow::Cow;
use std::time::Duration;

const DURATIONS: [&str; 4] = ["timeout", "freshness", "db_timeout", "linearizable_timeout"];
const INTEGERS: [&str; 2] = ["retries", "trailing_logs"];

/// The query parameters of a request.
#[derive(Debug, Default)]
pub(crate) struct Params<'a> {
    pairs: Vec<(Cow<'a, str>, Cow<'a, str>)>,
}

impl<'a> Params<'a> {
    /// Parses and validates a query string. The error is the message for the client.
    pub(crate) fn parse(raw: &'a str) -> Result<Self, String> {
        let mut params = Self::default();
        for pair in raw.split('&').filter(|pair| !pair.is_empty()) {
            if pair.contains(';') {
                return Err("invalid semicolon separator in query".to_owned());
            }
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            params.pairs.push((unescape(name)?, unescape(value)?));
        }
        params.check()?;
        Ok(params)
    }

    fn check(&self) -> Result<(), String> {
        if self.pairs.is_empty() {
            return Ok(());
        }
        if self.has("freshness_strict") && !self.has("freshness") {
            return Err("freshness_strict requires freshness".to_owned());
        }
        for name in DURATIONS {
            if self
                .get(name)
                .is_some_and(|text| duration::parse(text).is_none())
            {
                return Err(format!("{name} is not a valid duration"));
            }
        }
        for name in INTEGERS {
            if self
                .get(name)
                .is_some_and(|text| text.parse::<i64>().is_err())
            {
                return Err(format!("{name} is not a valid integer"));
            }
        }
        if self.get("durable").is_some_and(|target| target != "backup") {
            return Err("invalid value for durable: expected backup".to_owned());
        }
        if self.get("q") == Some("") {
            return Err("query parameter not set".to_owned());
        }
        if self.has("min_index") && self.min_index().is_none() {
            return Err("min_index is not a valid log index".to_owned());
        }
        if self.has("cluster") && self.cluster().is_none() {
            return Err("cluster is not a valid cluster id".to_owned());
        }
        Ok(())
    }

    /// Returns the first value of a parameter.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let found = self.pairs.iter().find(|(known, _)| known == name)?;
        Some(&found.1)
    }

    /// Returns the names and values of all parameters, in the order of the query string.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, value)| (&**name, &**value))
    }

    /// Returns whether a parameter is present.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns a duration parameter, or `None` if it is absent or zero. rqlite's clients send zero
    /// to mean "no limit".
    pub(crate) fn duration(&self, name: &str) -> Option<Duration> {
        self.get(name)
            .and_then(duration::parse)
            .filter(|duration| !duration.is_zero())
    }

    /// Returns the read consistency level. As in rqlite, a missing or unknown level means weak.
    pub(crate) fn level(&self) -> ReadLevel {
        let text = self.get("level").unwrap_or_default();
        let is = |name: &str| text.eq_ignore_ascii_case(name);
        match () {
            () if is("none") => ReadLevel::None,
            () if is("linearizable") => ReadLevel::Linearizable,
            () if is("strong") => ReadLevel::Strong,
            () if is("auto") => ReadLevel::Auto,
            () => ReadLevel::Weak,
        }
    }

    /// Returns `min_index`, a sqlrep extension.
    pub(crate) fn min_index(&self) -> Option<LogIndex> {
        let number: u64 = self.get("min_index")?.parse().ok()?;
        (number <= i64::MAX.cast_unsigned()).then_some(LogIndex(number))
    }

    /// Returns `cluster`, a sqlrep extension: the id of the cluster that `min_index` refers to, as
    /// 16 hexadecimal digits.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        let text = self.get("cluster")?;
        let hexadecimal = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = hexadecimal.then(|| u64::from_str_radix(text, 16).ok())?;
        number.map(ClusterId)
    }
}

/// Decodes percent escapes and `+`. Invalid UTF-8 is replaced with U+FFFD.
fn unescape(text: &str) -> Result<Cow<'_, str>, String> {
    if !text.bytes().any(|byte| byte == b'%' || byte == b'+') {
        return Ok(Cow::Borrowed(text));
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        match byte {
            b'+' => bytes.push(b' '),
            b'%' => {
                bytes.push(hex(tail).ok_or_else(|| bad_escape(tail))?);
                rest = &tail[2..];
            }
            _ => bytes.push(byte),
        }
    }
    Ok(Cow::Owned(String::from_utf8_lossy(&bytes).into_owned()))
}

fn hex(digits: &[u8]) -> Option<u8> {
    let digit = |at: usize| char::from(*digits.get(at)?).to_digit(16);
    u8::try_from(digit(0)? * 16 + digit(1)?).ok()
}

fn bad_escape(tail: &[u8]) -> String {
    let shown = String::from_utf8_lossy(&tail[..tail.len().min(2)]);
    format!("invalid URL escape {:?}", format!("%{shown}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded_and_the_first_value_wins() {
        let params = Params::parse("q=SELECT+%31&q=2&pretty&level=NONE&&x=%C3%A4").unwrap();
        assert_eq!(params.get("q"), Some("SELECT 1"));
        assert!(params.has("pretty") && !params.has("Pretty"));
        assert_eq!(params.level(), ReadLevel::None);
        assert_eq!(params.get("x"), Some("\u{e4}"));
    }

    #[test]
    fn invalid_values_are_rejected_with_rqlite_messages() {
        for (raw, text) in [
            ("freshness_strict", "freshness_strict requires freshness"),
            ("timeout=5", "timeout is not a valid duration"),
            ("freshness=", "freshness is not a valid duration"),
            ("db_timeout=x", "db_timeout is not a valid duration"),
            (
                "linearizable_timeout=1",
                "linearizable_timeout is not a valid duration",
            ),
            ("retries=one", "retries is not a valid integer"),
            ("trailing_logs=1.5", "trailing_logs is not a valid integer"),
            ("q=", "query parameter not set"),
            ("durable=disk", "invalid value for durable: expected backup"),
            ("a;b", "invalid semicolon separator in query"),
            ("a=%zz", "invalid URL escape \"%zz\""),
            ("a=%4", "invalid URL escape \"%4\""),
            ("min_index=-1", "min_index is not a valid log index"),
            (
                "min_index=9223372036854775808",
                "min_index is not a valid log index",
            ),
            ("cluster=12", "cluster is not a valid cluster id"),
        ] {
            assert_eq!(Params::parse(raw).unwrap_err(), text);
        }
        assert!(Params::parse("freshness=0&freshness_strict&retries=-1&min_index=0").is_ok());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_query_string_does_not_panic(raw in ".*") {
            if let Ok(params) = Params::parse(&raw) {
                params.level();
            }
        }
    }
}
