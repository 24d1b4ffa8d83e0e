//! The ways in which a request selects a database: a path prefix, a header or the host name.

use crate::response::ApiError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hyper::HeaderMap;
use hyper::header::{HOST, HeaderName};
use percent_encoding::percent_decode_str;

/// The prefix of the paths that name a database. `/db/` is taken by rqlite's routes.
const PREFIX: &str = "/dbs/";

/// The prefix with which libSQL's server accepts a name in the path of a pipeline.
const LIBSQL_PREFIX: &str = "/dev/";

const NAMESPACE: HeaderName = HeaderName::from_static("x-namespace");
const NAMESPACE_BASE64: HeaderName = HeaderName::from_static("x-namespace-bin");

/// The database that a request names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Selector {
    #[default]
    None,
    /// Only a header names it. Like libSQL's server, a cluster with one database ignores that.
    Header(String),
    Name(String),
}

/// Decodes one segment of a path.
pub(crate) fn decode_name(segment: &str) -> Result<String, ApiError> {
    let name = percent_decode_str(segment).decode_utf8();
    Ok(name.map_err(|_| invalid("the path"))?.into_owned())
}

fn invalid(place: &str) -> ApiError {
    ApiError::BadRequest(format!(
        "invalid database name in {place}: expected UTF-8 text"
    ))
}

/// Splits the name off a path. Returns the path that the route table has to match.
fn split_path(path: &str) -> Result<(Option<String>, &str), ApiError> {
    let libsql = || {
        path.strip_prefix(LIBSQL_PREFIX)
            .filter(|rest| rest.ends_with("/pipeline"))
    };
    let Some(rest) = path.strip_prefix(PREFIX).or_else(libsql) else {
        return Ok((None, path));
    };
    let (name, rest) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
    if matches!(name, "v1" | "v2" | "v3") {
        return Err(ApiError::BadRequest(
            "the client has dropped the database's name from its URL; end the URL with a slash, as \
             in http://HOST:PORT/dbs/NAME/"
                .to_owned(),
        ));
    }
    Ok((Some(decode_name(name)?), rest))
}

/// Returns the name in a host of the form `NAME.DOMAIN`. Host names aren't case-sensitive.
fn from_host(headers: &HeaderMap, domain: &str) -> Option<String> {
    let host = headers.get(HOST)?.to_str().ok()?.to_ascii_lowercase();
    let host = host.split(':').next()?.trim_end_matches('.');
    Some(host.strip_suffix(domain)?.strip_suffix('.')?.to_owned())
}

fn from_headers(headers: &HeaderMap) -> Result<Vec<String>, ApiError> {
    let plain = headers
        .get_all(NAMESPACE)
        .iter()
        .map(|it| Some(it.as_bytes().to_vec()));
    let encoded = headers.get_all(NAMESPACE_BASE64).iter().map(|value| {
        STANDARD_NO_PAD
            .decode(value.to_str().ok()?.trim_end_matches('='))
            .ok()
    });
    let name = |bytes: Option<Vec<u8>>| String::from_utf8(bytes?).ok();
    let names: Option<_> = plain.chain(encoded).map(name).collect();
    names.ok_or_else(|| invalid("the x-namespace header"))
}

impl Selector {
    /// Returns a request's selector and its path without the name. `domain` is in lower case.
    pub(crate) fn parse<'p>(
        path: &'p str,
        headers: &HeaderMap,
        domain: Option<&str>,
    ) -> Result<(Self, &'p str), ApiError> {
        let (in_path, path) = split_path(path)?;
        let in_host = domain.and_then(|domain| from_host(headers, domain));
        let is_header = in_path.is_none() && in_host.is_none();
        let mut names = in_path
            .into_iter()
            .chain(in_host)
            .chain(from_headers(headers)?);
        let Some(name) = names.next() else {
            return Ok((Self::None, path));
        };
        match names.find(|other| *other != name) {
            Some(other) => Err(ApiError::BadRequest(format!(
                "the request selects two databases, {name:?} and {other:?}"
            ))),
            None if is_header => Ok((Self::Header(name), path)),
            None => Ok((Self::Name(name), path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(path: &str, pairs: &[(&'static str, &str)]) -> Result<(Selector, String), String> {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
        let parsed = Selector::parse(path, &pairs.collect(), Some("db.test"));
        let (selector, path) = parsed.map_err(|error| error.to_string())?;
        Ok((selector, path.to_owned()))
    }

    #[test]
    fn every_form_selects_its_name() {
        let name = |name: &str| Selector::Name(name.to_owned());
        let header = |name: &str| Selector::Header(name.to_owned());
        for (path, headers, selector, rest) in [
            (
                "/db/query",
                &[("host", "127.0.0.1:4001")][..],
                Selector::None,
                "/db/query",
            ),
            ("/v2", &[("host", "db.test")], Selector::None, "/v2"),
            ("/v2", &[("host", "adb.test")], Selector::None, "/v2"),
            ("/v2", &[("host", "A.b.DB.test.:80")], name("a.b"), "/v2"),
            ("/dbs/a%2F..%20+/db/query", &[], name("a/.. +"), "/db/query"),
            ("/dbs/a", &[], name("a"), "/"),
            ("/dbs//v2", &[], name(""), "/v2"),
            (
                "/dev/a/v3/pipeline",
                &[("x-namespace", "a")],
                name("a"),
                "/v3/pipeline",
            ),
            ("/dev/a/db/query", &[], Selector::None, "/dev/a/db/query"),
            (
                "/",
                &[("x-namespace-bin", "YQ=="), ("x-namespace", "a")],
                header("a"),
                "/",
            ),
        ] {
            assert_eq!(
                parse(path, headers),
                Ok((selector, rest.to_owned())),
                "{path}"
            );
        }
    }

    #[test]
    fn a_conflict_or_a_lost_name_is_an_error() {
        for (path, headers, says) in [
            ("/dbs/a/v2", &[("x-namespace", "b")][..], "two databases"),
            ("/dbs/a/v2", &[("host", "b.db.test")], "two databases"),
            (
                "/v2",
                &[("x-namespace", "a"), ("x-namespace", "b")],
                "two databases",
            ),
            ("/dbs/v2/pipeline", &[], "with a slash"),
            ("/dbs/%ff/v2", &[], "UTF-8"),
            ("/v2", &[("x-namespace-bin", "?")], "UTF-8"),
        ] {
            assert!(parse(path, headers).unwrap_err().contains(says), "{path}");
        }
    }
}
