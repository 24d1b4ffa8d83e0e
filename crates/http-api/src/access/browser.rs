//! Protection against malicious web pages that send requests to a node through a visitor's browser.
//!
//! - Cross-site request forgery: a page from another origin can send a POST or open a WebSocket
//!   without a CORS preflight, and the browser adds the credentials of a console user. Requests
//!   with a foreign `Origin` are therefore rejected.
//! - DNS rebinding: a page can point its own DNS name at 127.0.0.1 and thereby share the node's
//!   origin. A loopback node without authentication relies on being unreachable, so it accepts
//!   browsers only under host names that an attacker can't control. Other nodes don't check `Host`,
//!   because they can't know all the names under which they are reached.
//!
//! Clients other than browsers send no `Origin` and are accepted under any host name.

use crate::Options;
use crate::response::{OUTCOME, Response, plain};
use hyper::header::{HOST, HeaderName, HeaderValue, ORIGIN, REFERER, USER_AGENT};
use hyper::{HeaderMap, StatusCode};
use std::net::{IpAddr, SocketAddr};

/// Unlike `Sec-Fetch-Mode`, this header isn't sent by Node's `fetch`.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

const FOREIGN_ORIGIN: &str = "request rejected: its Origin is neither this node's host nor \
    allowed by --http-allow-origin\n";

const FOREIGN_HOST: &str = "request rejected: a node on a loopback address without --auth serves \
    browsers only as localhost or by IP address; add this host name to --http-allow-host\n";

/// The origins and host names under which browsers may call this node.
pub(crate) struct BrowserPolicy {
    origin: Option<String>,
    /// Allowed host names in addition to `localhost` and IP addresses. `None` if `Host` isn't
    /// checked.
    hosts: Option<Vec<String>>,
}

impl BrowserPolicy {
    /// `hosts` are host names, with or without a port; `*` allows all names.
    pub(crate) fn new(options: &Options, local_addr: SocketAddr, hosts: &[String]) -> Self {
        let checks_host = local_addr.ip().to_canonical().is_loopback()
            && options.users.is_none()
            && !hosts.iter().any(|host| host == "*");
        Self {
            origin: options.allow_origin.clone(),
            hosts: checks_host.then(|| hosts.iter().map(|host| host_name(host)).collect()),
        }
    }

    /// Returns the 403 response for a request that must be rejected.
    pub(crate) fn reject(&self, headers: &HeaderMap) -> Option<Response> {
        let reason = self.check(headers).err()?;
        let mut response = plain(StatusCode::FORBIDDEN, reason.to_owned());
        let outcome = HeaderValue::from_static("refused");
        response.headers_mut().insert(OUTCOME, outcome);
        Some(response)
    }

    fn check(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        let host = || headers.get(HOST).map_or("", text);
        if let Some(origin) = headers.get(ORIGIN).map(text) {
            let allowed = self.origin.as_deref();
            if allowed.is_some_and(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(origin))
            {
                return Ok(());
            }
            if !is_same_origin(origin, host()) {
                return Err(FOREIGN_ORIGIN);
            }
        }
        match &self.hosts {
            Some(hosts) if is_browser(headers) && !is_known_host(host(), hosts) => {
                Err(FOREIGN_HOST)
            }
            _ => Ok(()),
        }
    }
}

/// Returns the header value as a string. A non-ASCII value becomes empty, so that it matches
/// nothing.
fn text(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or_default()
}

/// Whether `origin` names the host and port of the `Host` header. The scheme only supplies the
/// default port, because a proxy in front of the node may terminate TLS.
fn is_same_origin(origin: &str, host: &str) -> bool {
    let (default_port, authority) = match origin.split_once("://") {
        Some(("http" | "ws", authority)) => (":80", authority),
        Some(("https" | "wss", authority)) => (":443", authority),
        _ => return false,
    };
    let [authority, host] =
        [authority, host].map(|text| text.strip_suffix(default_port).unwrap_or(text));
    !host.is_empty() && authority.eq_ignore_ascii_case(host)
}

/// Returns whether the request comes from a browser. The user agent is checked too, because a
/// same-origin GET has no `Origin`, and over plain HTTP no `Sec-Fetch-Site` either.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).map_or("", text);
    // PowerShell is the only common non-browser client whose user agent starts with Mozilla.
    (agent.starts_with("Mozilla/") && !agent.contains("PowerShell/"))
        || [ORIGIN, REFERER, SEC_FETCH_SITE]
            .iter()
            .any(|name| headers.contains_key(name))
}

fn is_known_host(host: &str, hosts: &[String]) -> bool {
    let name = host_name(host);
    // RFC 6761 reserves `localhost` and its subdomains for the loopback address.
    name == "localhost"
        || name.ends_with(".localhost")
        || name.parse::<IpAddr>().is_ok()
        || hosts.contains(&name)
}

/// Removes the port, IPv6 brackets and a trailing dot, and converts to lower case.
fn host_name(host: &str) -> String {
    let name = match host.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None => host.split(':').next(),
    };
    let name = name.unwrap_or_default();
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHROME: (&str, &str) = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) Chrome/140");

    fn policy(address: &str, origin: Option<&str>, hosts: &[&str]) -> BrowserPolicy {
        let options = Options {
            allow_origin: origin.map(str::to_owned),
            ..Options::default()
        };
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        BrowserPolicy::new(&options, address.parse().unwrap(), &hosts)
    }

    fn check(
        policy: &BrowserPolicy,
        host: &'static str,
        (name, value): (&'static str, &'static str),
    ) -> Result<(), &'static str> {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, HeaderValue::from_static(host));
        headers.insert(name, HeaderValue::from_static(value));
        policy.check(&headers)
    }

    #[test]
    fn an_origin_must_be_the_host_or_allowed() {
        for (host, origin, allowed, accepted) in [
            ("db:4001", "http://db:4001", None, true),
            ("DB:443", "https://db", None, true),
            ("[::1]:4001", "http://[::1]:4001", None, true),
            ("db:4001", "http://db:3000", None, false),
            ("db:4001", "http://db", None, false),
            ("db:443", "http://db", None, false),
            ("db", "http://db.example.com", None, false),
            ("db:4001", "null", None, false),
            ("db:4001", "", None, false),
            ("", "http://", None, false),
            ("db:4001", "http://app", Some("http://app"), true),
            ("db:4001", "http://app", Some("*"), true),
            ("db:4001", "https://app", Some("http://app"), false),
        ] {
            let checked = check(&policy("0.0.0.0:1", allowed, &[]), host, ("origin", origin));
            let expected = if accepted {
                Ok(())
            } else {
                Err(FOREIGN_ORIGIN)
            };
            assert_eq!(checked, expected, "{origin} at {host}");
        }
    }

    #[test]
    fn a_loopback_node_serves_browsers_under_known_names_only() {
        let local = policy("127.0.0.1:1", None, &["Db.Test:4001"]);
        for host in [
            "localhost:1",
            "a.localhost.",
            "127.0.0.1:1",
            "[::1]:1",
            "db.test:80",
        ] {
            assert_eq!(check(&local, host, CHROME), Ok(()), "{host}");
        }
        for host in [
            "example.com",
            "localhost.example.com",
            "127.0.0.1.example.com:1",
        ] {
            assert_eq!(check(&local, host, CHROME), Err(FOREIGN_HOST), "{host}");
        }
        for header in [
            ("origin", "http://example.com"),
            ("referer", "http://example.com/"),
            ("sec-fetch-site", "same-origin"),
        ] {
            assert_eq!(check(&local, "example.com", header), Err(FOREIGN_HOST));
        }
    }

    #[test]
    fn host_is_not_checked_for_non_browsers_or_non_loopback_nodes() {
        let local = policy("[::1]:1", None, &[]);
        for header in [
            ("user-agent", "curl/8.5.0"),
            (
                "user-agent",
                "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4.1",
            ),
            ("sec-fetch-mode", "cors"),
        ] {
            assert_eq!(check(&local, "example.com", header), Ok(()));
        }
        for policy in [
            policy("0.0.0.0:1", None, &[]),
            policy("[::1]:1", None, &["*"]),
        ] {
            assert_eq!(check(&policy, "example.com", CHROME), Ok(()));
        }
    }
}
