//! A child process that never outlives its handle.

use crate::is_ready;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus};
use std::time::{Duration, Instant};

/// Interval at which a waiting call checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A running or exited child process. Dropping the handle kills the process and waits for it.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Kept outside `child`, because `Child::wait` would close the pipe and so stop the node.
    stdin: Option<ChildStdin>,
    stdout: Option<BufReader<ChildStdout>>,
    /// Set once the process has been reaped, after which its ID may belong to another process.
    status: Option<ExitStatus>,
}

/// The result of [`Process::stop`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// The process exited by itself, with this status.
    Exited(ExitStatus),
    /// The process did not exit before the timeout and was killed.
    Killed,
}

impl Process {
    /// Spawns `command`, with the standard streams that the caller configured.
    ///
    /// # Errors
    ///
    /// Fails if the program cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let mut child = command.spawn()?;
        Ok(Self {
            stdin: child.stdin.take(),
            stdout: child.stdout.take().map(BufReader::new),
            child,
            status: None,
        })
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the standard input of the process, if it is a pipe that is still open.
    pub fn stdin(&mut self) -> Option<&mut ChildStdin> {
        self.stdin.as_mut()
    }

    /// Blocks until the process prints a line, and returns the line without its line ending.
    /// Returns `None` if the process closes its standard output first, usually by exiting.
    ///
    /// # Errors
    ///
    /// Fails if standard output is not a pipe, or if reading from it fails.
    pub fn read_line(&mut self) -> io::Result<Option<String>> {
        let stdout = self.stdout.as_mut();
        let stdout = stdout.ok_or_else(|| io::Error::other("standard output is not a pipe"))?;
        stdout.lines().next().transpose()
    }

    /// Polls the node with [`is_ready`] until the probe succeeds.
    ///
    /// # Errors
    ///
    /// Fails as soon as the process exits, or with [`ErrorKind::TimedOut`] after `timeout`.
    pub fn wait_until_ready(
        &mut self,
        http: &str,
        path: &str,
        timeout: Duration,
    ) -> io::Result<()> {
        let ready = poll(timeout, || match self.try_wait()? {
            Some(status) => Err(io::Error::other(format!(
                "the node at {http} exited before it was ready ({status})"
            ))),
            None => Ok(is_ready(http, path).then_some(())),
        })?;
        ready.ok_or_else(|| {
            let message = format!("the node at {http} was not ready within {timeout:?}");
            io::Error::new(ErrorKind::TimedOut, message)
        })
    }

    /// Returns the exit status, or `None` if the process is still running. Does not block.
    ///
    /// # Errors
    ///
    /// Fails if the operating system cannot report the state of the process.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.status = self.child.try_wait()?;
        Ok(self.status)
    }

    /// Blocks until the process exits. Standard input stays open.
    ///
    /// # Errors
    ///
    /// Fails if the operating system cannot report the state of the process.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait()?;
        self.status = Some(status);
        Ok(status)
    }

    /// Like [`wait`](Self::wait), but returns `None` if the process still runs after `timeout`.
    ///
    /// # Errors
    ///
    /// Fails if the operating system cannot report the state of the process.
    pub fn wait_timeout(&mut self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        poll(timeout, || self.try_wait())
    }

    /// Sends a signal to the process. Does nothing if the process is known to have exited.
    ///
    /// # Errors
    ///
    /// Fails if the operating system rejects the signal.
    #[cfg(unix)]
    pub fn signal(&self, signal: crate::Signal) -> io::Result<()> {
        use rustix::process::{Pid, kill_process};
        if self.status.is_none() {
            kill_process(Pid::from_child(&self.child), signal)?;
        }
        Ok(())
    }

    /// Kills the process, even a paused one, and waits for it to exit.
    ///
    /// # Errors
    ///
    /// Fails if the process cannot be killed or waited for.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.wait().map(drop)
    }

    /// Starts a graceful shutdown without waiting for it: closes standard input if it is a pipe
    /// (see [`NodeCommand::stop_with_stdin`](crate::NodeCommand::stop_with_stdin)). Call this on
    /// all nodes before [`stop`](Self::stop) to shut them down concurrently.
    pub fn close_stdin(&mut self) {
        self.stdin = None;
    }

    /// Closes standard input and waits for the process to exit. Kills the process if it still runs
    /// after `timeout`. A process that ignores its standard input needs a signal first.
    ///
    /// # Errors
    ///
    /// Fails if the process cannot be killed or waited for.
    pub fn stop(&mut self, timeout: Duration) -> io::Result<Shutdown> {
        self.close_stdin();
        match self.wait_timeout(timeout)? {
            Some(status) => Ok(Shutdown::Exited(status)),
            None => self.kill().map(|()| Shutdown::Killed),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A destructor cannot report the error. Callers that need it call `kill` or `stop`.
        drop(self.kill());
    }
}

/// Calls `check` until it returns a value or an error. Returns `None` after `timeout`.
#[allow(
    clippy::disallowed_methods,
    reason = "child processes run in real time, never in a simulation"
)]
fn poll<T>(
    timeout: Duration,
    mut check: impl FnMut() -> io::Result<Option<T>>,
) -> io::Result<Option<T>> {
    let start = Instant::now();
    loop {
        let value = check()?;
        if value.is_some() || start.elapsed() >= timeout {
            return Ok(value);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use crate::{Signal, free_addresses};
    use rustix::process::{Pid, test_kill_process};
    use std::os::unix::process::ExitStatusExt;
    use std::process::Stdio;

    const LONG: Duration = Duration::from_secs(60);
    const SHORT: Duration = Duration::from_millis(20);

    fn shell(script: &str) -> Process {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap()
    }

    #[test]
    fn stop_closes_stdin_and_returns_the_exit_status() {
        let mut process = shell("echo ready; cat; exit 5");
        assert_eq!(process.read_line().unwrap().as_deref(), Some("ready"));
        assert_eq!(process.wait_timeout(SHORT).unwrap(), None);
        let Shutdown::Exited(status) = process.stop(LONG).unwrap() else {
            panic!("the process was killed");
        };
        assert_eq!(status.code(), Some(5));
        assert_eq!(process.read_line().unwrap(), None);
    }

    #[test]
    fn stop_kills_after_the_timeout() {
        let mut process = shell("exec sleep 600");
        assert_eq!(process.stop(SHORT).unwrap(), Shutdown::Killed);
    }

    #[test]
    fn signal_reaches_a_running_process_and_skips_an_exited_one() {
        let mut process = shell("exec sleep 600");
        process.signal(Signal::TERM).unwrap();
        let status = process.wait().unwrap();
        assert_eq!(status.signal(), Some(Signal::TERM.as_raw()));
        process.signal(Signal::TERM).unwrap();
    }

    #[test]
    fn drop_kills_a_paused_process() {
        let process = shell("exec sleep 600");
        let pid = Pid::from_child(&process.child);
        process.signal(Signal::STOP).unwrap();
        drop(process);
        assert!(test_kill_process(pid).is_err());
    }

    #[test]
    fn waiting_for_readiness_reports_an_exit_or_a_timeout() {
        let http = &free_addresses(1).unwrap()[0];
        let exited = shell("exit 3").wait_until_ready(http, "/readyz", LONG);
        assert!(exited.unwrap_err().to_string().contains("exit status: 3"));
        let silent = shell("cat").wait_until_ready(http, "/readyz", SHORT);
        assert_eq!(silent.unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
