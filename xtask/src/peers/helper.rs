//! A helper process from `xtask/peers`. It prints `ready`, responds to each command line with one
//! line, and exits when its standard input closes.

use crate::task::{TaskResult, read_line, wait_for_success};
use sqlrep_launcher::Process;
use std::io::Write;
use std::process::{Command, Stdio};

pub(super) struct HelperProcess {
    what: String,
    process: Process,
}

/// The result of one slice of load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Slice {
    pub(super) operations: u32,
    pub(super) rejected: u32,
    pub(super) seconds: f64,
}

impl Slice {
    fn read(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let slice = Self {
            operations: words.next()?.parse().ok()?,
            rejected: words.next()?.parse().ok()?,
            seconds: words.next()?.parse().ok()?,
        };
        words.next().is_none().then_some(slice)
    }

    /// Returns the total of slices that have run at the same time.
    pub(super) fn together(slices: &[Self]) -> Self {
        Self {
            operations: slices.iter().map(|slice| slice.operations).sum(),
            rejected: slices.iter().map(|slice| slice.rejected).sum(),
            seconds: slices.iter().map(|slice| slice.seconds).fold(0.0, f64::max),
        }
    }

    pub(super) fn per_second(self) -> f64 {
        f64::from(self.operations) / self.seconds
    }
}

impl HelperProcess {
    /// Starts the process without waiting for it to become ready.
    pub(super) fn start(what: &str, program: &mut Command) -> TaskResult<Self> {
        let process = Process::spawn(program.stdin(Stdio::piped()).stdout(Stdio::piped()));
        Ok(Self {
            what: what.to_owned(),
            process: process.map_err(|error| format!("failed to start {what}: {error}"))?,
        })
    }

    pub(super) fn ready(mut self) -> TaskResult<Self> {
        match self.line()?.trim() {
            "ready" => Ok(self),
            other => Err(format!(
                "expected {} to print `ready`, got: {other}",
                self.what
            )),
        }
    }

    fn line(&mut self) -> TaskResult<String> {
        read_line(&self.what, &mut self.process)
    }

    /// Runs one slice. The command consists of a workload, a number of clients and a duration in
    /// milliseconds.
    pub(super) fn request(&mut self, words: &str) -> TaskResult<Slice> {
        self.send(words)?;
        self.receive()
    }

    pub(super) fn send(&mut self, words: &str) -> TaskResult<()> {
        let input = self.process.stdin().expect("standard input is a pipe");
        writeln!(input, "{words}")
            .map_err(|error| format!("failed to write to {}: {error}", self.what))
    }

    pub(super) fn receive(&mut self) -> TaskResult<Slice> {
        let line = self.line()?;
        Slice::read(&line).ok_or_else(|| format!("invalid response from {}: {line}", self.what))
    }

    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Stops all processes by closing their standard input. Some take ten seconds to exit, so they
    /// are stopped concurrently.
    pub(super) fn stop_all(mut all: Vec<Self>) -> TaskResult<()> {
        for helper in &mut all {
            helper.process.close_stdin();
        }
        all.into_iter().try_for_each(Self::stop)
    }

    pub(super) fn stop(mut self) -> TaskResult<()> {
        self.process.close_stdin();
        wait_for_success(&self.what, &mut self.process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_consists_of_three_numbers() {
        let slice = Slice::read("300 2 1.5\n").unwrap();
        assert_eq!((slice.per_second(), slice.rejected), (200.0, 2));
        for wrong in ["", "ready", "1 2", "1 2 3 4"] {
            assert_eq!(Slice::read(wrong), None, "{wrong}");
        }
    }
}
