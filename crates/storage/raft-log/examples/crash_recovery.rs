//! Uses the log without Raft to show crash recovery.
//!
//! ```text
//! cargo run --example crash_recovery -- DIRECTORY
//! ```
//!
//! The example starts itself as a child process. The child appends entries, truncates two of them,
//! appends again, and aborts in the middle of an append. The parent then opens the log:
//! acknowledged entries are present, and truncated entries are not.
#![allow(clippy::print_stdout, reason = "an example prints its progress")]

use sqlrep_core::{
    DirectoryId, Done, Entry, EntryId, LogIndex, LogStore, NodeId, Payload, StorageError, Term,
    Vote,
};
use sqlrep_disk::{Disk, RealDisk};
use sqlrep_env::Env;
use sqlrep_raft_log::{LogIdentity, Options, RaftLog};
use std::error::Error;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::{Arc, mpsc};

type ExampleResult<T> = Result<T, Box<dyn Error>>;

/// A log of text lines, and the term in which new lines are written.
pub(crate) struct LineLog {
    log: Arc<RaftLog>,
    term: Term,
}

/// Calls a callback-based function and blocks until it completes.
fn wait<T: Send + 'static>(call: impl FnOnce(Done<T>)) -> ExampleResult<T> {
    let (sender, receiver) = mpsc::channel::<Result<T, StorageError>>();
    call(Box::new(move |result| {
        // Sending fails only if this function has already returned.
        sender.send(result).ok();
    }));
    Ok(receiver.recv()??)
}

impl LineLog {
    /// Opens or creates the log on `disk`, recovering from any crash, and votes for itself in a new
    /// term.
    pub(crate) fn open(disk: Arc<dyn Disk>, env: &Env) -> ExampleResult<Self> {
        let node = NodeId::new(1).ok_or("invalid node id")?;
        let directory = DirectoryId(1);
        let options = Options {
            segment_bytes: 1 << 20,
            ..Options::default()
        };
        let log = RaftLog::open(disk, env, options, LogIdentity { node, directory })?;
        let term = Term(log.state().vote.map_or(1, |vote| vote.term.0 + 1));
        let vote = Vote {
            term,
            node: Some(node),
            committed: true,
        };
        wait(|done| log.save_vote(vote, done))?;
        Ok(Self { log, term })
    }

    fn entry(&self, text: &str) -> Entry {
        let last = self.log.state().last;
        let index = last.map_or(LogIndex(0), |last| last.index.next());
        let term = self.term;
        Entry {
            id: EntryId { term, index },
            payload: Payload::Command(text.as_bytes().to_vec().into()),
        }
    }

    /// Appends a line and waits until it is durable.
    pub(crate) fn append(&self, text: &str) -> ExampleResult<()> {
        wait(|done| self.log.append(vec![self.entry(text)], done))
    }

    /// Appends a line without waiting for it.
    pub(crate) fn append_and_forget(&self, text: &str) {
        self.log.append(vec![self.entry(text)], Box::new(drop));
    }

    /// Truncates the last `count` entries, as a follower does when they conflict with the leader's.
    pub(crate) fn truncate(&self, count: usize) -> ExampleResult<()> {
        let entries = self.entries()?;
        let last = entries.iter().rev().nth(count).map(|entry| entry.id);
        wait(|done| self.log.truncate_after(last, done))
    }

    fn entries(&self) -> ExampleResult<Vec<Entry>> {
        let end = self.log.state().last.map_or(0, |last| last.index.0 + 1);
        let range = LogIndex(0)..LogIndex(end);
        wait(|done| self.log.read(range, usize::MAX, done))
    }

    /// Returns all lines in order.
    pub(crate) fn lines(&self) -> ExampleResult<Vec<String>> {
        let mut lines = Vec::new();
        for entry in self.entries()? {
            if let Payload::Command(bytes) = entry.payload {
                lines.push(String::from_utf8(bytes.to_vec())?);
            }
        }
        Ok(lines)
    }
}

/// Appends five lines, truncates two, and appends one more. Calls `durable` with the log's contents
/// after each step.
pub(crate) fn write(log: &LineLog, mut durable: impl FnMut(&[String])) -> ExampleResult<()> {
    for number in 1..=5 {
        log.append(&format!("line {number}"))?;
        durable(&log.lines()?);
    }
    log.truncate(2)?;
    durable(&log.lines()?);
    log.append("line 4, rewritten")?;
    durable(&log.lines()?);
    Ok(())
}

/// The child process: writes to the log and aborts.
fn run_child(directory: &Path) -> ExampleResult<()> {
    let log = LineLog::open(Arc::new(RealDisk::open(directory)?), &Env::real())?;
    write(&log, |lines| println!("child: durable: {lines:?}"))?;
    log.append_and_forget("unacknowledged line");
    println!("child: aborting in the middle of an append");
    std::process::abort();
}

/// The parent process: runs the child, then recovers the log.
fn recover(directory: &Path) -> ExampleResult<()> {
    let program = std::env::current_exe()?;
    let status = Command::new(program).arg("--die").arg(directory).status()?;
    println!("parent: the child exited with {status}");
    let log = LineLog::open(Arc::new(RealDisk::open(directory)?), &Env::real())?;
    println!("parent: recovered {:?}", log.lines()?);
    println!("parent: {:?}", log.log.stats());
    Ok(())
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match arguments[..] {
        ["--die", directory] => run_child(Path::new(directory)),
        [directory] => recover(Path::new(directory)),
        _ => Err("usage: crash_recovery DIRECTORY".into()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error}");
            ExitCode::FAILURE
        }
    }
}
