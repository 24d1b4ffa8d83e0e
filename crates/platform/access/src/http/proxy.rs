//! Selects the HTTP proxy for a URL from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, by the same
//! rules as Go programs such as Litestream and rqlite.

use super::{basic_authorization, with_causes};
use hyper::Uri;
use hyper::header::HeaderValue;
use ipnet::IpNet;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use url::{Position, Url};

/// A proxy server.
#[derive(Debug)]
pub(super) struct Proxy {
    /// The address, without credentials.
    pub(super) uri: Uri,
    pub(super) authorization: Option<HeaderValue>,
}

impl Proxy {
    fn parse(text: &str) -> Option<Self> {
        let scheme = if text.contains("://") { "" } else { "http://" };
        let url = Url::parse(&format!("{scheme}{}", text.trim())).ok()?;
        let ("http" | "https") = url.scheme() else {
            return None;
        };
        let authorization = basic_authorization(&url);
        let address = &url[Position::BeforeHost..Position::AfterPort];
        let uri = format!("{}://{address}", url.scheme()).parse().ok()?;
        Some(Self { uri, authorization })
    }

    /// Describes a failure to connect through this proxy.
    pub(super) fn error(&self, cause: &dyn Error) -> io::Error {
        io::Error::other(format!("proxy {}: {}", self.uri, with_causes(cause)))
    }
}

/// The proxy settings. An invalid setting is an error only for the requests that need it.
#[derive(Debug, Default)]
pub struct Proxies {
    /// For each scheme, the proxy or the name of the invalid variable.
    http: Option<Result<Proxy, &'static str>>,
    https: Option<Result<Proxy, &'static str>>,
    /// The entries of `NO_PROXY`, in lower case.
    exceptions: Vec<String>,
}

impl Proxies {
    /// Reads the settings from environment variables.
    pub fn read(variables: &dyn Fn(&str) -> Option<String>) -> Self {
        let read = |name: &str| {
            let spellings = [name.to_owned(), name.to_lowercase()];
            let mut values = spellings.iter().filter_map(|name| variables(name));
            values.find(|value| !value.is_empty())
        };
        let proxy = |name| read(name).map(|text| Proxy::parse(&text).ok_or(name));
        let exceptions = read("NO_PROXY").unwrap_or_default().to_lowercase();
        let exceptions = exceptions
            .split([',', ' '])
            .filter(|entry| !entry.is_empty());
        Self {
            http: proxy("HTTP_PROXY"),
            https: proxy("HTTPS_PROXY"),
            exceptions: exceptions.map(str::to_owned).collect(),
        }
    }

    /// Returns the proxy for requests to `to`, or `None` for a direct connection.
    pub(super) fn select(&self, to: &Uri) -> io::Result<Option<&Proxy>> {
        let (proxy, port) = match to.scheme_str() {
            Some("https") => (&self.https, 443),
            _ => (&self.http, 80),
        };
        let Some(proxy) = proxy else {
            return Ok(None);
        };
        let (host, port) = (host_of(to).to_lowercase(), to.port_u16().unwrap_or(port));
        let is_loopback = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let mut exceptions = self.exceptions.iter();
        if is_loopback || host == "localhost" || exceptions.any(|entry| covers(entry, &host, port))
        {
            return Ok(None);
        }
        proxy.as_ref().map(Some).map_err(|name| {
            io::Error::other(format!(
                "invalid {name}: expected an http:// or https:// URL"
            ))
        })
    }
}

/// Returns the host of `uri`, without the brackets of an IPv6 address.
pub(super) fn host_of(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Returns whether an entry of `NO_PROXY` applies to a host and port.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if let Ok(network) = entry.parse::<IpNet>() {
        return address.is_some_and(|address| network.contains(&address));
    }
    let name = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
    if entry == "*" || address.is_some() {
        return entry == "*" || name.trim_matches(['[', ']']).parse().ok() == address;
    }
    // A leading dot selects only the subdomains.
    match name.trim_start_matches('*') {
        subdomains if subdomains.starts_with('.') => host.ends_with(subdomains),
        domain => host == domain || host.ends_with(&format!(".{domain}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_and_loopback_hosts_are_reached_directly() {
        let variables = std::collections::BTreeMap::from([
            ("HTTPS_PROXY", "proxy.test:3128"),
            ("HTTP_PROXY", "socks5://ann:hush@proxy.test"),
            (
                "no_proxy",
                "A.test, .b.test,*.c.test,d.test:9000,10.0.0.0/8,fd00::1",
            ),
        ]);
        let proxies = Proxies::read(&|name| variables.get(name).map(ToString::to_string));
        let select = |url: &str| proxies.select(&url.parse().unwrap());
        let direct = "a.test x.a.test x.b.test x.c.test d.test:9000 10.1.2.3 [fd00::1] localhost \
                      127.0.0.1:9000 [::1]";
        for host in direct.split(' ') {
            assert!(
                select(&format!("https://{host}")).unwrap().is_none(),
                "{host}"
            );
        }
        for host in ["xa.test", "b.test", "d.test", "11.0.0.1", "[fd00::2]"] {
            let proxy = select(&format!("https://{host}")).unwrap();
            assert_eq!(proxy.unwrap().uri, "http://proxy.test:3128/", "{host}");
        }
        assert!(select("http://a.test").unwrap().is_none());
        assert_eq!(
            select("http://e.test").unwrap_err().to_string(),
            "invalid HTTP_PROXY: expected an http:// or https:// URL"
        );
    }
}
