//! `sqlrep changes`: prints the change feed, one JSON object per line.
//!
//! Invariant: the command resumes after the ID of the last complete message, so it prints each
//! event once, however often it changes nodes.

mod messages;

use crate::client::remote::DatabaseAddress;
use crate::client::{Client, ClientError, Target, check_status};
use crate::exit::Exit;
use crate::output::terminal;
use clap::Args;
use messages::{Message, read_message};
use serde_json::Value;
use sqlrep_changes::Cursor;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::time::Duration;

/// Time without data after which a node counts as failed. Nodes send a heartbeat every 5 s.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Delay between two rounds of attempts to reach a node.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Flags of `sqlrep changes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangesArguments {
    /// Print the changes after this position: the position of an event, a log index, `beginning`
    /// or `now`. Default: now
    #[arg(
        long,
        value_name = "POSITION",
        value_parser = parse_position,
        default_value = "now",
        hide_default_value = true
    )]
    after: String,

    /// Exit after this position. With `now`, exit after the changes that are already committed.
    /// Default: follow the feed until interrupted
    #[arg(long, value_name = "POSITION", value_parser = parse_position)]
    until: Option<String>,

    /// Print only the changes of these tables, separated by commas. Default: all tables
    #[arg(long, value_name = "NAMES")]
    tables: Vec<String>,

    /// Like --tables, for one name that may contain commas. May be repeated
    #[arg(long, value_name = "NAME")]
    table: Vec<String>,

    /// Also print the messages start, heartbeat and end, which have a position but no changes
    #[arg(long)]
    positions: bool,

    #[command(flatten)]
    node: DatabaseAddress,

    /// URLs of the nodes to use if --addr fails, separated by commas. Default: the members of the
    /// cluster, if the user has the status permission
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    fallback: Vec<Target>,
}

fn parse_position(text: &str) -> Result<String, String> {
    let is_valid = matches!(text, "now" | "beginning") || text.parse::<Cursor>().is_ok();
    let expected = "expected the position of an event, a log index, now or beginning";
    is_valid.then(|| text.to_owned()).ok_or(expected.to_owned())
}

/// The reason why the command stopped reading from a node.
#[derive(Debug)]
enum Stop {
    /// The stream reached `--until`.
    End,
    /// The node failed. Another node, or the same node later, may serve the stream.
    Interrupted(String),
    /// The node rejected the request. It may be misconfigured or outdated, so the other nodes are
    /// tried once.
    Rejected(String),
    /// Standard output failed.
    Output(io::Error),
}

/// The progress of the command, which outlasts its connections.
struct Follower<'a, W> {
    arguments: &'a ChangesArguments,
    out: W,
    after: String,
    until: Option<String>,
    /// The nodes to try, in order.
    targets: Vec<Target>,
    /// Number of streams that have started.
    starts: u64,
    /// Whether an interruption has been reported, and no stream has started since.
    is_reconnecting: bool,
    has_gap: bool,
}

/// Prints the changes until the end position, a permanent error or a closed pipe.
pub(crate) fn run(arguments: &ChangesArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client,
        Err(exit) => return exit,
    };
    let is_encrypted = client.target().is_encrypted();
    let mut others = arguments.fallback.iter();
    if let Some(other) = others.find(|other| other.is_encrypted() != is_encrypted) {
        terminal::error(format!("--fallback {other} must have the scheme of --addr"));
        return Exit::Usage;
    }
    let mut follower = Follower::new(arguments, terminal::stdout());
    match follower.follow(&client) {
        Stop::End if follower.has_gap => terminal::error("the output is incomplete: it has a gap"),
        Stop::End => return Exit::Ok,
        Stop::Output(error) if error.kind() == ErrorKind::BrokenPipe => return Exit::Ok,
        Stop::Output(error) => terminal::error(format!("failed to write the output: {error}")),
        Stop::Interrupted(cause) | Stop::Rejected(cause) => terminal::error(cause),
    }
    Exit::Failed
}

impl<'a, W: Write> Follower<'a, W> {
    fn new(arguments: &'a ChangesArguments, out: W) -> Self {
        Self {
            arguments,
            out,
            after: arguments.after.clone(),
            until: arguments.until.clone(),
            targets: Vec::new(),
            starts: 0,
            is_reconnecting: false,
            has_gap: false,
        }
    }

    /// Tries the nodes in rounds. Gives up after a round in which no stream started, if a node
    /// rejected the request or if no stream has ever started.
    fn follow(&mut self, client: &Client) -> Stop {
        let targets = client.targets().chain(&self.arguments.fallback);
        self.targets = targets.cloned().collect();
        loop {
            let (starts, mut failure) = (self.starts, None);
            for target in self.targets.clone() {
                let stop = self.read_from(&client.streaming(target, SILENCE_MAX));
                let (Stop::Interrupted(cause) | Stop::Rejected(cause)) = &stop else {
                    return stop;
                };
                if self.starts > 0 && !std::mem::replace(&mut self.is_reconnecting, true) {
                    warn(&format!("{cause}; reconnecting after {}", self.after));
                }
                if !matches!(failure, Some(Stop::Rejected(_))) {
                    failure = Some(stop);
                }
            }
            match failure {
                Some(stop @ Stop::Rejected(_)) if self.starts == starts => return stop,
                Some(stop) if self.starts == 0 => return stop,
                _ => std::thread::park_timeout(RETRY_DELAY),
            }
        }
    }

    fn read_from(&mut self, client: &Client) -> Stop {
        let until = self.until.iter().map(|until| ("until", until));
        let lists = self.arguments.tables.iter().map(|list| ("tables", list));
        let names = self.arguments.table.iter().map(|name| ("table", name));
        let query = std::iter::once(("after", &self.after));
        let query = query.chain(until).chain(lists).chain(names).collect();
        match client.open_stream("/v1/changes", query) {
            Ok(Ok(body)) => self.print(&mut BufReader::new(body), client),
            Ok(Err((status, text))) => {
                let cause = check_status(status, &text).err();
                let cause = cause.unwrap_or(ClientError::Malformed(text)).to_string();
                match status.is_server_error() || status.as_u16() == 429 {
                    true => Stop::Interrupted(cause),
                    false => Stop::Rejected(cause),
                }
            }
            Err(error) => Stop::Interrupted(error.to_string()),
        }
    }

    /// Prints the messages of one stream.
    fn print(&mut self, body: &mut impl BufRead, client: &Client) -> Stop {
        let node = client.target();
        loop {
            let message = match read_message(body) {
                Ok(message) => message,
                Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                    return Stop::Rejected(ClientError::Malformed(error.to_string()).to_string());
                }
                Err(error) => return Stop::Interrupted(format!("lost {node}: {error}")),
            };
            let is_event = !matches!(&*message.kind, "start" | "heartbeat" | "end" | "error");
            if is_event || (self.arguments.positions && message.kind != "error") {
                let written = writeln!(self.out, "{}", message.data);
                if let Err(error) = written.and_then(|()| self.out.flush()) {
                    return Stop::Output(error);
                }
            }
            if let Some(id) = &message.id {
                self.after.clone_from(id);
            }
            match &*message.kind {
                "start" => self.note_start(&message, client),
                "gap" => {
                    self.has_gap = true;
                    let cause = text(&message.json()["message"]);
                    warn(&format!("GAP up to position {}: {cause}", self.after));
                }
                "replaced" => warn(&format!("a load replaced the database at {}", self.after)),
                "error" => {
                    let error = message.json();
                    let cause = format!("{node}: {}", text(&error["message"]));
                    return match error["retryable"] == true {
                        true => Stop::Interrupted(cause),
                        false => Stop::Rejected(cause),
                    };
                }
                // `sqlrep changes | head -1` would otherwise run until the next change.
                #[cfg(unix)]
                "heartbeat" if terminal::is_closed_pipe(io::stdout()) => {
                    return Stop::Output(ErrorKind::BrokenPipe.into());
                }
                "end" => return Stop::End,
                _ => {}
            }
        }
    }

    fn note_start(&mut self, message: &Message, client: &Client) {
        let start = message.json();
        // `now` would be a later position on the next connection.
        if let Some(until) = start["until"].as_str() {
            self.until = Some(until.to_owned());
        }
        let warnings = start["warnings"].as_array().filter(|_| self.starts == 0);
        for warning in warnings.into_iter().flatten() {
            warn(&text(warning));
        }
        if std::mem::take(&mut self.is_reconnecting) {
            terminal::note(&format!("reconnected to {}\n", client.target()));
        }
        self.starts += 1;
        if self.arguments.fallback.is_empty() {
            self.add_members(client);
        }
    }

    /// Adds the cluster's members to the nodes to try. A user who may not list them keeps using the
    /// given node.
    fn add_members(&mut self, client: &Client) {
        let Ok(members) = client.json("/nodes?ver=2&nonvoters&timeout=1s") else {
            return;
        };
        for member in members["nodes"].as_array().into_iter().flatten() {
            if let Ok(target) = text(&member["api_addr"]).parse::<Target>()
                && target.is_encrypted() == client.target().is_encrypted()
                && !self.targets.contains(&target)
            {
                self.targets.push(target);
            }
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn warn(text: &str) {
    terminal::note(&format!("warning: {text}\n"));
}

#[cfg(test)]
mod tests;
