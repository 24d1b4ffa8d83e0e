//! `sqlrep health`, which asks a singleton's supervisor for its state, and probes the program only
//! if it runs there.

use crate::client::blocking_http::{Connections, TimeLimit};
use crate::exit::Exit;
use crate::flags::singleton::SOCKET_VARIABLE;
use crate::flags::units::Period;
use crate::output::health_report::Report;
use crate::output::terminal;
use clap::Args;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{Request, Uri};
use sqlrep_access::{Connector, Trust};
use sqlrep_launcher::Process;
use std::error::Error;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const REPORT_BYTES_MAX: u64 = 4096;

#[derive(Debug, Args)]
pub(crate) struct HealthArguments {
    /// The path that the supervisor has as --health-socket
    #[arg(long, env = SOCKET_VARIABLE, value_name = "PATH")]
    health_socket: PathBuf,
    /// Fail only if a restart can help: pass without a database, and while the program starts
    #[arg(long)]
    live: bool,
    /// With --live, the time after each start of the program in which it isn't probed
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "60s",
        requires = "live"
    )]
    start_period: Period,
    /// The time limit of the probe
    #[arg(long, value_name = "DURATION", default_value = "5s")]
    timeout: Period,
    /// Probe with a GET request, which needs a status from 200 to 399. Certificates aren't verified
    #[arg(long, value_name = "URL", group = "probe", value_parser = parse_url)]
    http: Option<Uri>,
    /// A header of that request. May be repeated
    #[arg(long, value_name = "NAME: VALUE", requires = "http", value_parser = parse_header)]
    header: Vec<(HeaderName, HeaderValue)>,
    /// Probe by connecting to a port of 127.0.0.1, or to HOST:PORT [default: the program's port in
    /// --forward]
    #[arg(long, value_name = "PORT", group = "probe", value_parser = parse_address)]
    tcp: Option<String>,
    /// Probe with a command, which must exit with code 0
    #[arg(last = true, value_name = "COMMAND", group = "probe")]
    command: Vec<OsString>,
}

fn parse_url(text: &str) -> Result<Uri, &'static str> {
    let url = text.parse::<Uri>().ok();
    url.filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
        .ok_or("expected a URL such as http://127.0.0.1:8090/health")
}

fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    text.split_once(':')
        .and_then(|(name, value)| name.parse().ok().zip(value.trim().parse().ok()))
        .ok_or("expected a header such as 'Host: example.com'")
}

fn parse_address(text: &str) -> Result<String, &'static str> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("127.0.0.1", text));
    let port: u16 = port.parse().map_err(|_| "expected PORT or HOST:PORT")?;
    Ok(format!("{host}:{port}"))
}

pub(crate) fn run(arguments: &HealthArguments) -> Exit {
    let report = arguments.ask().map_err(|error| {
        format!(
            "failed to reach a supervisor at {}: {error}; it must run with --singleton and the \
             same --health-socket",
            arguments.health_socket.display()
        )
    });
    let state = report.and_then(|report| arguments.judge(&report));
    terminal::print_result(state.map(|state| format!("{state}\n")))
}

impl HealthArguments {
    fn ask(&self) -> io::Result<Report> {
        let stream = UnixStream::connect(&self.health_socket)?;
        stream.set_read_timeout(Some(self.timeout.0))?;
        let mut line = String::new();
        BufReader::new(stream.take(REPORT_BYTES_MAX)).read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }

    fn judge(&self, report: &Report) -> Result<&'static str, String> {
        let unready = |state: &'static str| self.live.then_some(state).ok_or(state.to_owned());
        match *report {
            Report::Waiting => unready("the supervisor is waiting for the database"),
            Report::Stopping => unready("the supervisor is stopping"),
            Report::Standby => Ok("standing by"),
            Report::Running { seconds, .. }
                if self.live && Duration::from_secs(seconds) < self.start_period.0 =>
            {
                Ok("the program has recently started here")
            }
            Report::Running { address, .. } => match self.probe(address) {
                Ok(()) => Ok("the program runs here"),
                Err(error) => Err(format!("the program failed its probe: {error}")),
            },
        }
    }

    fn probe(&self, program: Option<SocketAddr>) -> Result<(), String> {
        if let Some(url) = &self.http {
            self.get(url).map_err(|error| format!("{url}: {error}"))
        } else if let Some(name) = self.command.first() {
            (self.execute()).map_err(|error| format!("{}: {error}", name.display()))
        } else if let Some(address) = self.tcp.clone().or(program.map(|it| it.to_string())) {
            (self.connect(&address)).map_err(|error| format!("{address}: {error}"))
        } else {
            Ok(())
        }
    }

    fn get(&self, url: &Uri) -> Result<(), Box<dyn Error>> {
        // A program's certificate names its public host, and not the address of a probe.
        let trust = Trust {
            any: true,
            ..Trust::default()
        };
        let connections = Connections::new(Some(Arc::new(Connector::new(trust, None)?)));
        let mut request = Request::get(url).body(String::new())?;
        request.headers_mut().extend(self.header.iter().cloned());
        let status = (connections.send(request, TimeLimit::Total(self.timeout.0))?).status();
        match status.is_success() || status.is_redirection() {
            true => Ok(()),
            false => Err(format!("status {status}").into()),
        }
    }

    fn execute(&self) -> Result<(), Box<dyn Error>> {
        let mut process = Process::spawn(Command::new(&self.command[0]).args(&self.command[1..]))?;
        match process.wait_timeout(self.timeout.0)? {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(status.to_string().into()),
            None => Err(format!("timed out after {:?}", self.timeout.0).into()),
        }
    }

    fn connect(&self, address: &str) -> io::Result<()> {
        let mut result = Err(io::Error::other("the name has no address"));
        for address in address.to_socket_addrs()? {
            result = result.or_else(|_| TcpStream::connect_timeout(&address, self.timeout.0));
        }
        result.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use crate::command_line::arguments::{Command, Program};
    use clap::Parser;

    fn passes(flags: &str, report: &str) -> bool {
        let line = format!("sqlrep health --health-socket=a {flags}");
        let Command::Health(arguments) = Program::try_parse_from(line.split(' ')).unwrap().command
        else {
            panic!("{line} is another command");
        };
        (arguments.judge(&serde_json::from_str(report).unwrap())).is_ok()
    }

    #[test]
    fn a_failing_probe_counts_only_where_the_program_runs() {
        for (report, is_ready, is_live) in [
            (r#"{"state":"standby"}"#, true, true),
            (r#"{"state":"waiting"}"#, false, true),
            (r#"{"state":"stopping"}"#, false, true),
            (r#"{"state":"running","seconds":59}"#, false, true),
            (r#"{"state":"running","seconds":60}"#, false, false),
        ] {
            assert_eq!(passes("-- false", report), is_ready, "{report}");
            assert_eq!(passes("--live -- false", report), is_live, "{report}");
        }
    }

    #[test]
    fn a_command_must_succeed_in_time() {
        let running = r#"{"state":"running","seconds":0,"address":"127.0.0.1:1"}"#;
        assert!(passes("--timeout=1m -- true", running));
        assert!(!passes("--timeout=10ms -- sleep 60", running));
    }
}
