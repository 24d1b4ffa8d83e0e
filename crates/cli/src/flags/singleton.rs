//! The flags that `sqlrep run` and `sqlrep mount` have for a singleton.
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "both commands only print an error")
)]

use clap::Args;
use rustix::process::Signal;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

pub(crate) const SOCKET_VARIABLE: &str = "SQLREP_HEALTH_SOCKET";

/// The signals that a supervisor passes on to its program.
pub(crate) const SIGNALS: &[(&str, Signal)] = &[
    ("TERM", Signal::TERM),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("WINCH", Signal::WINCH),
    ("HUP", Signal::HUP),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("ALRM", Signal::ALARM),
    ("CONT", Signal::CONT),
    #[cfg(target_os = "linux")]
    ("PWR", Signal::POWER),
];

/// The signals at which a supervisor stops without `--stop-signal`. nginx and PHP-FPM stop at
/// SIGQUIT, and Apache at SIGWINCH.
pub(crate) const USUAL_STOPS: [Signal; 4] =
    [Signal::TERM, Signal::INT, Signal::QUIT, Signal::WINCH];

#[derive(Debug, Args)]
pub(crate) struct SingletonOptions {
    /// Accept connections on PORT, and forward them to the singleton's program wherever it runs
    ///
    /// The full form is `[HOST:]PORT:[PROGRAM_HOST:]PROGRAM_PORT`. `HOST` is the address to listen
    /// on, by default all. `PROGRAM_HOST` is the address at which other machines reach the program
    /// when it runs here, by default this machine's address on the Raft network.
    #[arg(long, value_name = "PORT:PROGRAM_PORT", requires = "singleton")]
    pub(crate) forward: Option<Forward>,
    /// The Unix socket at which a singleton's supervisor responds to `sqlrep health`
    #[arg(long, env = crate::flags::singleton::SOCKET_VARIABLE, value_name = "PATH")]
    pub(crate) health_socket: Option<PathBuf>,
    /// Another signal that stops the program, besides TERM, INT, QUIT and, without a terminal,
    /// WINCH
    #[arg(long, value_name = "SIGNAL", value_parser = parse_signal)]
    pub(crate) stop_signal: Option<Signal>,
}

pub(crate) fn parse_signal(text: &str) -> Result<Signal, String> {
    let text = text.to_ascii_uppercase();
    let text = text.strip_prefix("SIG").unwrap_or(&text);
    let found =
        (SIGNALS.iter()).find(|(name, it)| *name == text || text.parse() == Ok(it.as_raw()));
    found.map(|(_, signal)| *signal).ok_or_else(|| {
        let names = Vec::from_iter(SIGNALS.iter().map(|(name, _)| *name));
        format!("expected one of {}", names.join(", "))
    })
}

/// The value of `--forward`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Forward {
    pub(crate) host: Option<String>,
    pub(crate) port: u16,
    pub(crate) program_host: Option<String>,
    pub(crate) program_port: u16,
}

/// Takes `[HOST:]PORT` from the parts between colons.
fn take_address<'a>(parts: &mut impl Iterator<Item = &'a str>) -> Option<(Option<String>, u16)> {
    let is_number = |text: &str| text.bytes().all(|it| it.is_ascii_digit());
    let (host, port) = match parts.next()? {
        port if is_number(port) => (None, port),
        host => (Some(host.trim_matches(['[', ']'])), parts.next()?),
    };
    let port = port.parse().ok().filter(|port| *port != 0)?;
    (host != Some("")).then(|| (host.map(str::to_owned), port))
}

impl FromStr for Forward {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut is_bracketed = false;
        let mut parts = text.split(|letter| {
            is_bracketed = letter == '[' || (is_bracketed && letter != ']');
            letter == ':' && !is_bracketed
        });
        let addresses = take_address(&mut parts).zip(take_address(&mut parts));
        let ((host, port), (program_host, program_port)) = addresses
            .filter(|_| parts.next().is_none())
            .ok_or("expected [HOST:]PORT:[PROGRAM_HOST:]PROGRAM_PORT, such as 8080:8090")?;
        if port == program_port {
            return Err("the supervisor needs another port than the program");
        }
        let program_ip = (program_host.as_ref()).and_then(|host| host.parse::<IpAddr>().ok());
        if program_ip.is_some_and(|ip| ip.to_canonical().is_unspecified()) {
            return Err("the program's host must be an address that other machines can reach");
        }
        Ok(Self {
            host,
            port,
            program_host,
            program_port,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_host_of_a_forward_is_optional() {
        for (text, host, program_host) in [
            ("1:2", None, None),
            ("a:1:2", Some("a"), None),
            ("1:[10.0.0.1]:2", None, Some("10.0.0.1")),
            ("[::]:1:[fd00::1]:2", Some("::"), Some("fd00::1")),
        ] {
            let parsed: Forward = text.parse().unwrap();
            assert_eq!((parsed.host.as_deref(), parsed.port), (host, 1));
            assert_eq!(parsed.program_host.as_deref(), program_host);
            assert_eq!(parsed.program_port, 2);
        }
        for text in "1 1:1 a:1 0:1 1:2:3 1::2 1:[]:2 1:65536 1:0.0.0.0:2 1:fd00::1:2".split(' ') {
            text.parse::<Forward>().unwrap_err();
        }
    }

    #[test]
    fn a_signal_is_spelled_as_in_a_dockerfile() {
        for text in ["SIGHUP", "hup", "1"] {
            assert_eq!(parse_signal(text), Ok(Signal::HUP));
        }
        assert!(parse_signal("KILL").unwrap_err().contains("USR1"));
    }
}
