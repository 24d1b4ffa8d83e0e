//! Where nodes are: `host:port`, or the name of a service. Checked for what can be told without asking the network.

use crate::text::from_text;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A host name or IP address with a port. IPv6 addresses stand in brackets.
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

    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }

    /// Whether only this machine can reach it.
    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// Whether it means every interface: to listen on, not to reach.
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
        let invalid = |why: &str| Err(format!("{text:?} is no HOST:PORT: {why}"));
        let Some((host, port)) = text.rsplit_once(':') else {
            return invalid("add a port, as in 127.0.0.1:4001");
        };
        let Ok(port) = port.parse::<u16>() else {
            return invalid("the port is a number from 1 to 65535");
        };
        if port == 0 {
            return invalid("port 0 would be another one at every start; name a port");
        }
        if host.is_empty() {
            return invalid("name the host too, as in 127.0.0.1:4001");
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

/// Where nodes to join are found.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) enum JoinTarget {
    /// At this address, or at each that its name leads to.
    Address(Address),
    /// Where the SRV records of this name say, which begins with an underscore (RFC 2782).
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
        if !text.starts_with('_') || text.contains(':') {
            return text.parse().map(Self::Address);
        }
        match check_host(text) {
            Ok(()) => Ok(Self::Service(text.to_owned())),
            Err(why) => Err(format!("{text:?} is no name of a service: {why}")),
        }
    }
}

fn check_host(host: &str) -> Result<(), &'static str> {
    let inner = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    match inner {
        Some(inner) if inner.parse::<std::net::Ipv6Addr>().is_ok() => Ok(()),
        Some(_) => Err("what stands in brackets is no IPv6 address"),
        None if host.contains(':') => Err("an IPv6 address stands in brackets, as in [::1]:4001"),
        None if host
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) =>
        {
            Ok(())
        }
        None => Err("a host has letters, digits, dots and hyphens"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn each_bad_address_is_told_what_to_do() {
        for (text, says) in [
            ("localhost", "add a port"),
            ("localhost:http", "1 to 65535"),
            ("localhost:70000", "1 to 65535"),
            ("localhost:0", "name a port"),
            (":4001", "name the host"),
            ("::1:4001", "brackets"),
            ("[::1:4001", "brackets"),
            ("[x]:4001", "no IPv6"),
            ("http://a:4001", "brackets"),
            ("a b:4001", "letters"),
        ] {
            let error = text.parse::<Address>().unwrap_err();
            assert!(error.contains(says), "{text}: {error}");
            assert!(error.contains(&format!("{text:?}")), "{error}");
        }
    }

    #[test]
    fn services_are_told_by_their_underscore() {
        let target = |text: &str| text.parse::<JoinTarget>();
        let service = "_sqlrep._tcp.db.example";
        assert_eq!(target(service), Ok(JoinTarget::Service(service.to_owned())));
        assert_eq!(target(service).unwrap().to_string(), service);
        assert!(matches!(target("_a:1"), Ok(JoinTarget::Address(_))));
        assert!(target("_a b").unwrap_err().contains("letters"));
        assert!(target("db").unwrap_err().contains("add a port"));
    }

    #[test]
    fn reach_is_told_from_the_host() {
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
        fn what_is_read_is_written_the_same(text in "\\PC{0,24}|[a-z0-9.:\\[\\]]{1,16}:[0-9]{1,5}") {
            if let Ok(address) = text.parse::<Address>() {
                prop_assert_eq!(address.to_string().parse::<Address>(), Ok(address));
            }
        }
    }
}
