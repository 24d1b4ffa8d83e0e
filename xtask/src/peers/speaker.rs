//! A helper process from `xtask/peers`. It prints `ready`, responds to each command line with one
//! line, and exits when its standard input closes.

use crate::cluster::Outcome;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

pub(super) struct Speaker {
    what: String,
    process: Child,
    told: BufReader<ChildStdout>,
}

/// The result of one slice of load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Slice {
    pub(super) operations: u32,
    pub(super) refused: u32,
    seconds: f64,
}

impl Slice {
    fn read(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let slice = Self {
            operations: words.next()?.parse().ok()?,
            refused: words.next()?.parse().ok()?,
            seconds: words.next()?.parse().ok()?,
        };
        words.next().is_none().then_some(slice)
    }

    pub(super) fn per_second(self) -> f64 {
        f64::from(self.operations) / self.seconds
    }
}

impl Speaker {
    /// Starts the process without waiting for it to become ready.
    pub(super) fn start(what: &str, program: &mut Command) -> Outcome<Self> {
        let mut process = program
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("failed to start {what}: {error}"))?;
        let told = BufReader::new(process.stdout.take().expect("it is piped"));
        Ok(Self {
            what: what.to_owned(),
            process,
            told,
        })
    }

    pub(super) fn ready(mut self) -> Outcome<Self> {
        match self.line()?.trim() {
            "ready" => Ok(self),
            other => Err(format!("expected {} to print `ready`, got: {other}", self.what)),
        }
    }

    fn line(&mut self) -> Outcome<String> {
        let mut line = String::new();
        match self.told.read_line(&mut line) {
            Ok(0) => Err(format!("{} exited unexpectedly; see its output above", self.what)),
            Ok(_) => Ok(line),
            Err(error) => Err(format!("failed to read from {}: {error}", self.what)),
        }
    }

    /// Runs one slice. The command consists of a workload, a number of clients and a duration in
    /// milliseconds.
    pub(super) fn ask(&mut self, words: &str) -> Outcome<Slice> {
        let input = self.process.stdin.as_mut().expect("standard input is a pipe");
        writeln!(input, "{words}").map_err(|error| format!("failed to write to {}: {error}", self.what))?;
        let line = self.line()?;
        Slice::read(&line).ok_or_else(|| format!("invalid response from {}: {line}", self.what))
    }

    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Stops all processes by closing their standard input. Some take ten seconds to exit, so they
    /// are stopped concurrently.
    pub(super) fn stop_all(mut all: Vec<Self>) -> Outcome<()> {
        for speaker in &mut all {
            drop(speaker.process.stdin.take());
        }
        all.into_iter().try_for_each(Self::stop)
    }

    pub(super) fn stop(mut self) -> Outcome<()> {
        drop(self.process.stdin.take());
        match self.process.wait() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{} failed ({status})", self.what)),
            Err(error) => Err(format!("failed to wait for {}: {error}", self.what)),
        }
    }
}

impl Drop for Speaker {
    fn drop(&mut self) {
        // It has ended by itself if all went well.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_consists_of_three_numbers() {
        let slice = Slice::read("300 2 1.5\n").unwrap();
        assert_eq!((slice.per_second(), slice.refused), (200.0, 2));
        for wrong in ["", "ready", "1 2", "1 2 3 4"] {
            assert_eq!(Slice::read(wrong), None, "{wrong}");
        }
    }
}
