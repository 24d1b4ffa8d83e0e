//! Protection against malicious web pages that send requests to a node through a visitor's browser.
//!
//! - Cross-site request forgery: a page from another origin can send a POST or open a WebSocket
//!   without a CORS preflight, and the browser adds the credentials of a console user. Requests
//!   with a foreign `Origin` are therefore rejected.
//! - DNS rebinding: a page can point its own DNS name at the node's address and thereby share the
//!   node's origin. A node without authentication relies on being unreachable, so it accepts only
//!   host names that an attacker can't control. That holds for every client, because a page can
//!   remove the headers that would reveal a browser.

use crate::response::{OUTCOME, Response, plain};
use crate::{AccessOptions, Options};
use hyper::header::{HOST, HeaderName, HeaderValue, ORIGIN, REFERER, USER_AGENT};
use hyper::{HeaderMap, StatusCode};
use std::net::Ipv4Addr;

/// Unlike `Sec-Fetch-Mode`, this header isn't sent by Node's `fetch`.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

const FOREIGN_ORIGIN: &str = "request rejected: its Origin is neither this node's host nor \
    allowed by --http-allow-origin\n";

const FOREIGN_HOST: &str = "request rejected: a node without authentication doesn't serve an \
    unknown host name; add this name to --http-allow-host (allow_http_host for an embedded node), \
    or start the node with --auth\n";

/// Top-level domains in which the public DNS has no names.
const PRIVATE_DOMAINS: [&str; 4] = ["localhost", "local", "internal", "svc"];

/// The origins and host names under which clients may call this node.
pub(crate) struct BrowserPolicy {
    origin: Option<String>,
    /// `None` if `Host` isn't checked.
    hosts: Option<KnownHosts>,
    checks_only_browsers: bool,
}

/// The names that are configured for this node.
struct KnownHosts {
    names: Vec<String>,
    /// The domain whose subdomains select databases.
    domain: Option<String>,
}

impl KnownHosts {
    fn contains(&self, host: &HeaderValue) -> bool {
        let Ok(host) = host.to_str() else {
            return false;
        };
        let name = host_name(host);
        let is_below = |domain: &str| {
            let rest = name.strip_suffix(domain);
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let is_address = host.starts_with('[') || name.parse::<Ipv4Addr>().is_ok();
        is_address
            || !name.contains('.')
            || PRIVATE_DOMAINS.into_iter().any(is_below)
            || self.domain.as_deref().is_some_and(is_below)
            || self.names.contains(&name)
    }
}

impl BrowserPolicy {
    pub(crate) fn new(options: &Options, access: &AccessOptions) -> Self {
        let checks_host = !options.authenticates(access.jwt_keys.as_deref())
            && !access.allowed_hosts.iter().any(|host| host == "*");
        let listed = access.allowed_hosts.iter().map(String::as_str);
        let origin = options.allow_origin.as_deref();
        let of_origin = origin.and_then(|origin| Some(origin.split_once("://")?.1));
        let domain = access.database_domain.as_deref();
        let hosts = KnownHosts {
            names: listed.chain(of_origin).map(host_name).collect(),
            domain: domain.map(|domain| host_name(domain.trim_matches('.'))),
        };
        Self {
            origin: options.allow_origin.clone(),
            hosts: checks_host.then_some(hosts),
            checks_only_browsers: access.checks_only_browsers,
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
        let host = headers.get(HOST);
        if let Some(origin) = headers.get(ORIGIN).map(text) {
            let allowed = self.origin.as_deref();
            if allowed.is_some_and(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(origin))
            {
                // A page can't forge its origin, so the operator has admitted this one.
                return Ok(());
            }
            if !is_same_origin(origin, host.map_or("", text)) {
                return Err(FOREIGN_ORIGIN);
            }
        }
        // A browser always sends a host name.
        let (Some(known), Some(host)) = (&self.hosts, host) else {
            return Ok(());
        };
        if known.contains(host) || (self.checks_only_browsers && !is_browser(headers)) {
            return Ok(());
        }
        Err(FOREIGN_HOST)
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

    const CURL: (&str, &str) = ("user-agent", "curl/8.5.0");

    fn policy(origin: Option<&str>, hosts: &[&str]) -> BrowserPolicy {
        let options = Options {
            allow_origin: origin.map(str::to_owned),
            ..Options::default()
        };
        let access = AccessOptions {
            allowed_hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            database_domain: Some("Tenants.test".to_owned()),
            ..AccessOptions::default()
        };
        BrowserPolicy::new(&options, &access)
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
            let checked = check(&policy(allowed, &[]), host, ("origin", origin));
            let expected = if accepted {
                Ok(())
            } else {
                Err(FOREIGN_ORIGIN)
            };
            assert_eq!(checked, expected, "{origin} at {host}");
        }
    }

    #[test]
    fn every_client_must_use_a_private_or_configured_name() {
        let listed = policy(Some("https://app.test:8443"), &["Db.Test:4001"]);
        let known = "localhost:1 a.localhost. 192.0.2.1:1 [::1]:1 [::ffff:192.0.2.1] node-1:4001 \
            db.local db.Internal:1 db.ns.svc db.ns.svc.cluster.local db.test:80 app.test \
            tenants.test a.tenants.test";
        for host in known.split(' ') {
            assert_eq!(check(&listed, host, CHROME), Ok(()), "{host}");
        }
        let foreign = "example.com localhost.example.com 127.0.0.1.example.com:1 a.db.test \
            example.nonlocal db.svc.example.com othertenants.test";
        for host in foreign.split(' ') {
            for client in [CHROME, CURL] {
                assert_eq!(check(&listed, host, client), Err(FOREIGN_HOST), "{host}");
                assert_eq!(check(&policy(None, &["*"]), host, client), Ok(()));
            }
        }
        assert_eq!(listed.check(&HeaderMap::new()), Ok(()));
        let invalid = HeaderValue::from_bytes(b"\xff.example.com").unwrap();
        let headers = HeaderMap::from_iter([(HOST, invalid)]);
        assert_eq!(listed.check(&headers), Err(FOREIGN_HOST));
    }

    #[test]
    fn the_clients_of_rqlited_may_use_any_name_unless_they_are_browsers() {
        let mut rqlited = policy(None, &[]);
        rqlited.checks_only_browsers = true;
        let powershell = "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4.1";
        for header in [CURL, ("user-agent", powershell), ("sec-fetch-mode", "cors")] {
            assert_eq!(check(&rqlited, "example.com", header), Ok(()));
        }
        for header in [
            CHROME,
            ("origin", "http://example.com"),
            ("referer", "http://example.com/"),
            ("sec-fetch-site", "same-origin"),
        ] {
            assert_eq!(check(&rqlited, "example.com", header), Err(FOREIGN_HOST));
        }
    }
}
