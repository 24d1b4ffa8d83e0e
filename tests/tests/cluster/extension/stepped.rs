//! An application in its own process, which runs one statement at a time so that a test can stop or
//! kill it between any two statements or during one.

use super::application::Library;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Stdio};

const SCRIPT: &str = "
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
for sql in sys.stdin:
    try:
        connection.execute(sql).fetchall()
        print(0, flush=True)
    except sqlite3.Error as error:
        print(error.sqlite_errorcode, flush=True)
";

pub(super) struct Stepped {
    pub(super) process: Child,
    output: BufReader<ChildStdout>,
}

impl Stepped {
    pub(super) fn start(library: &Library, marker: &Path) -> Self {
        let mut command = library.preloaded("python3");
        command.args(["-c", SCRIPT]).arg(marker);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    /// Starts a statement.
    pub(super) fn send(&mut self, sql: &str) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{sql}").unwrap();
    }

    /// Returns the statement's extended result code, or `None` if the process has died.
    pub(super) fn result(&mut self) -> Option<i32> {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim().parse().ok()
    }

    #[track_caller]
    pub(super) fn run(&mut self, sql: &str) {
        self.send(sql);
        assert_eq!(self.result(), Some(0), "{sql}");
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }
}

impl Drop for Stepped {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}
