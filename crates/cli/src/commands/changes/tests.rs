//! Tests of `sqlrep changes` against a server with scripted responses.

use super::*;
use crate::command_line::arguments::{Command, Program};
use clap::Parser;
use std::net::TcpListener;

fn message(kind: &str, id: &str, more: &str) -> String {
    format!("id: {id}\nevent: {kind}\ndata: {{\"{kind}\":\"{id}\"{more}}}\n\n")
}

fn stream(messages: &[&str]) -> String {
    format!("HTTP/1.1 200 OK\r\n\r\nretry: 1000\n{}", messages.concat())
}

fn rejection(status: u16) -> String {
    format!("HTTP/1.1 {status} No\r\n\r\nbecause of {status}")
}

struct Run {
    stop: Stop,
    has_gap: bool,
    /// The query string of each request.
    queries: Vec<String>,
}

/// Runs the command against a server that sends `responses`, one for each connection.
fn follow(flags: &[&str], responses: &[String], out: impl Write) -> Run {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let words = [
        "sqlrep",
        "changes",
        "--addr",
        &address,
        "--fallback",
        &address,
    ];
    let Command::Changes(arguments) = Program::parse_from(words.iter().chain(flags)).command else {
        panic!("parsed another command");
    };
    let respond = |response: &String| {
        let (mut socket, _) = listener.accept().unwrap();
        let lines = BufReader::new(&socket).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        socket.write_all(response.as_bytes()).unwrap();
        head[0].split([' ', '?']).nth(2).unwrap().to_owned()
    };
    std::thread::scope(|scope| {
        let server = scope.spawn(|| responses.iter().map(respond).collect());
        let mut follower = Follower::new(&arguments, out);
        Run {
            stop: follower.follow(&arguments.node.client().unwrap()),
            has_gap: follower.has_gap,
            queries: server.join().unwrap(),
        }
    })
}

#[test]
fn command_resumes_after_the_last_complete_message() {
    let second = message("transaction", "7.0", "");
    let responses = [
        stream(&[
            &message("start", "4", r#","until":"9""#),
            &message("transaction", "5.0", ""),
            &message("heartbeat", "6", ""),
            &second[..second.len() - 1],
        ]),
        rejection(503),
        stream(&[
            &message("start", "6", ""),
            &second,
            &message("error", "8", r#","retryable":true"#),
        ]),
        stream(&[&message("gap", "9", ""), &message("end", "9", "")]),
    ];
    let mut out = Vec::new();
    let run = follow(&["--until=now", "--table=a&b"], &responses, &mut out);
    assert!(matches!(run.stop, Stop::End) && run.has_gap);
    let queries = [("now", "now"), ("6", "9"), ("6", "9"), ("8", "9")];
    let queries = queries.map(|(after, until)| format!("after={after}&until={until}&table=a%26b"));
    assert_eq!(run.queries, queries);
    assert_eq!(
        String::from_utf8(out).unwrap(),
        "{\"transaction\":\"5.0\"}\n{\"transaction\":\"7.0\"}\n{\"gap\":\"9\"}\n"
    );
}

#[test]
fn command_gives_up_if_no_stream_starts_or_if_it_is_rejected() {
    let run = follow(&[], &[rejection(503), rejection(429)], io::sink());
    assert!(matches!(run.stop, Stop::Interrupted(_)), "{:?}", run.stop);
    let started = stream(&[&message("start", "4", "")]);
    let responses = [started, rejection(409), rejection(409), rejection(503)];
    let run = follow(&[], &responses, io::sink());
    assert!(matches!(run.stop, Stop::Rejected(cause) if cause.ends_with("because of 409")));
}

/// A pipe without a reader. Another test's child process could inherit a real pipe's reader.
struct ClosedPipe;

impl Write for ClosedPipe {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn command_stops_at_a_closed_pipe() {
    let responses = [stream(&[&message("start", "4", "")])];
    let run = follow(&["--positions"], &responses, ClosedPipe);
    assert!(matches!(run.stop, Stop::Output(error) if error.kind() == ErrorKind::BrokenPipe));
}
