//! Network addresses: `host:port`, or the name of a DNS service. Only the syntax is validated;
//! names are not resolved here.

use crate::flags::text::from_text;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A host name or IP address with a port. An IPv6 address is enclosed in brackets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Address {
    host: String,
    port: u16,
}

impl Address {
    pub(crate) fn loopback(port: u16) -> Self {
        Self {
            host: "127.0.0.1".to_owned(),
            port,
        }
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) const fn port(&self) -> u16 {
        self.port
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }

    /// Returns whether the address can only be reached from the local host.
    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// Returns whether this is a wildcard address, which can be bound but not connected to.
    pub(crate) fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_unspecified())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

from_text!(Address);

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |why: &str| {
            Err(format!(
                "invalid address {text:?}, expected HOST:PORT: {why}"
            ))
        };
        if text.contains("://") {
            return invalid("this is a URL; remove its scheme");
        }
        let Some((host, port)) = text.rsplit_once(':') else {
            return invalid("add a port, as in 127.0.0.1:4001");
        };
        let Ok(port) = port.parse::<u16>() else {
            return invalid("the port must be a number from 1 to 65535");
        };
        if port == 0 {
            return invalid("port 0 would change on every start; choose a fixed port");
        }
        if host.is_empty() {
            return invalid("add a host, as in 127.0.0.1:4001");
        }
        if let Err(why) = check_host(host) {
            return invalid(why);
        }
        Ok(Self {
            host: host.to_owned(),
            port,
        })
    }
}

/// An entry of `--join`, which resolves to one or more nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) enum JoinTarget {
    /// An address. A host name stands for all IP addresses that it resolves to.
    Address(Address),
    /// A name with DNS SRV records. It starts with an underscore (RFC 2782).
    Service(String),
}

impl fmt::Display for JoinTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Service(name) => f.write_str(name),
        }
    }
}

from_text!(JoinTarget);

impl FromStr for JoinTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains("://") || !(text.starts_with('_') || text.contains(':')) {
            return Err(format!(
                "invalid address {text:?}, expected a node's --raft-addr: write the host without \
                 a scheme and add a port, as in db1:4002"
            ));
        }
        if !text.starts_with('_') || text.contains(':') {
            return text.parse().map(Self::Address);
        }
        match check_host(text) {
            Ok(()) => Ok(Self::Service(text.to_owned())),
            Err(why) => Err(format!("invalid service name {text:?}: {why}")),
        }
    }
}

fn check_host(host: &str) -> Result<(), &'static str> {
    let inner = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    match inner {
        Some(inner) if inner.parse::<std::net::Ipv6Addr>().is_ok() => Ok(()),
        Some(_) => Err("the text in brackets is not an IPv6 address"),
        None if host.contains(':') => Err("an IPv6 address must be in brackets, as in [::1]:4001"),
        None if host
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) =>
        {
            Ok(())
        }
        None => Err("a host name may only contain letters, digits, dots, hyphens and underscores"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn errors_explain_how_to_fix_an_invalid_address() {
        for (text, fragment) in [
            ("localhost", "add a port"),
            ("localhost:http", "1 to 65535"),
            ("localhost:70000", "1 to 65535"),
            ("localhost:0", "choose a fixed port"),
            (":4001", "add a host"),
            ("::1:4001", "brackets"),
            ("[::1:4001", "brackets"),
            ("[x]:4001", "not an IPv6"),
            ("http://a:4001", "is a URL"),
            ("a b:4001", "letters"),
        ] {
            let error = text.parse::<Address>().unwrap_err();
            assert!(error.contains(fragment), "{text}: {error}");
            assert!(error.contains(&format!("{text:?}")), "{error}");
        }
    }

    #[test]
    fn a_leading_underscore_marks_a_service_name() {
        let target = |text: &str| text.parse::<JoinTarget>();
        let service = "_sqlrep._tcp.db.example";
        assert_eq!(target(service), Ok(JoinTarget::Service(service.to_owned())));
        assert_eq!(target(service).unwrap().to_string(), service);
        assert!(matches!(target("_a:1"), Ok(JoinTarget::Address(_))));
        assert!(target("_a b").unwrap_err().contains("letters"));
        for text in ["db", "http://db:4001"] {
            let error = target(text).unwrap_err();
            assert!(
                error.contains("--raft-addr") && error.contains(":4002"),
                "{error}"
            );
        }
    }

    #[test]
    fn loopback_and_wildcard_hosts_are_recognized() {
        let address = |text: &str| text.parse::<Address>().unwrap();
        assert!(address("localhost:1").is_loopback());
        assert!(address("127.0.0.9:1").is_loopback());
        assert!(address("[::1]:1").is_loopback());
        assert!(!address("db-1.example:1").is_loopback());
        assert!(address("0.0.0.0:1").is_unspecified());
        assert!(address("[::]:1").is_unspecified());
        assert!(!address("10.0.0.1:1").is_unspecified());
    }

    proptest! {
        #[test]
        fn parsing_and_formatting_round_trip(text in "\\PC{0,24}|[a-z0-9.:\\[\\]]{1,16}:[0-9]{1,5}") {
            if let Ok(address) = text.parse::<Address>() {
                prop_assert_eq!(address.to_string().parse::<Address>(), Ok(address));
            }
        }
    }
}
