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

type Answer<T> = Result<T, Box<dyn Error>>;

/// A log of text lines, and the term in which new lines are written.
pub(crate) struct Alone {
    log: Arc<RaftLog>,
    term: Term,
}

/// Calls a callback-based function and blocks until it completes.
fn wait<T: Send + 'static>(call: impl FnOnce(Done<T>)) -> Answer<T> {
    let (sender, receiver) = mpsc::channel::<Result<T, StorageError>>();
    call(Box::new(move |result| {
        // Sending fails only if this function has already returned.
        sender.send(result).ok();
    }));
    Ok(receiver.recv()??)
}

impl Alone {
    /// Opens or creates the log on `disk`, recovering from any crash, and votes for itself in a new
    /// term.
    pub(crate) fn open(disk: Arc<dyn Disk>, env: &Env) -> Answer<Self> {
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
    pub(crate) fn append(&self, text: &str) -> Answer<()> {
        wait(|done| self.log.append(vec![self.entry(text)], done))
    }

    /// Appends a line without waiting for it.
    pub(crate) fn append_and_forget(&self, text: &str) {
        self.log.append(vec![self.entry(text)], Box::new(drop));
    }

    /// Truncates the last `count` entries, as a follower does when they conflict with the leader's.
    pub(crate) fn cut(&self, count: usize) -> Answer<()> {
        let entries = self.entries()?;
        let last = entries.iter().rev().nth(count).map(|entry| entry.id);
        wait(|done| self.log.truncate_after(last, done))
    }

    fn entries(&self) -> Answer<Vec<Entry>> {
        let end = self.log.state().last.map_or(0, |last| last.index.0 + 1);
        let range = LogIndex(0)..LogIndex(end);
        wait(|done| self.log.read(range, usize::MAX, done))
    }

    /// Returns all lines in order.
    pub(crate) fn lines(&self) -> Answer<Vec<String>> {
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
pub(crate) fn write(alone: &Alone, mut durable: impl FnMut(&[String])) -> Answer<()> {
    for number in 1..=5 {
        alone.append(&format!("line {number}"))?;
        durable(&alone.lines()?);
    }
    alone.cut(2)?;
    durable(&alone.lines()?);
    alone.append("line 4, rewritten")?;
    durable(&alone.lines()?);
    Ok(())
}

/// The child process: writes to the log and aborts.
fn die(folder: &Path) -> Answer<()> {
    let alone = Alone::open(Arc::new(RealDisk::open(folder)?), &Env::real())?;
    write(&alone, |lines| println!("child: durable: {lines:?}"))?;
    alone.append_and_forget("unacknowledged line");
    println!("child: aborting in the middle of an append");
    std::process::abort();
}

/// The parent process: runs the child, then recovers the log.
fn recover(folder: &Path) -> Answer<()> {
    let program = std::env::current_exe()?;
    let died = Command::new(program).arg("--die").arg(folder).status()?;
    println!("parent: the child exited with {died}");
    let alone = Alone::open(Arc::new(RealDisk::open(folder)?), &Env::real())?;
    println!("parent: recovered {:?}", alone.lines()?);
    println!("parent: {:?}", alone.log.stats());
    Ok(())
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match arguments[..] {
        ["--die", folder] => die(Path::new(folder)),
        [folder] => recover(Path::new(folder)),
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
