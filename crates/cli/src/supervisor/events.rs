//! The events that concern a program from outside: signals, and the failure of its database.

use super::Ending;
use super::deadline::Deadline;
use super::program::Program;
use super::signal::listen_unless_ignored;
use crate::flags::singleton::{SIGNALS, USUAL_STOPS};
use futures_util::future::{FutureExt, LocalBoxFuture, select_all};
use rustix::process::Signal;
use sqlrep_env::Env;
use std::fs::File;
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::signal::unix;
use tokio::time::{Instant, sleep_until};

/// Time that the program has to exit once its database can no longer be served.
const FAILED_GRACE: Duration = Duration::from_secs(10);

/// Time that the rest of the process group has to exit after a program that ended by itself.
const GROUP_GRACE: Duration = Duration::from_millis(500);

/// The same time after a requested stop, which ends a start script before the real program.
const STOP_GRACE: Duration = Duration::from_secs(30);

pub(super) fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Receives the signals of this process from its creation on.
pub(super) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The signals that ask for a stop.
    stops: Vec<Signal>,
}

impl Signals {
    pub(super) fn new(named: Option<Signal>) -> io::Result<Self> {
        let stops = USUAL_STOPS.into_iter().chain(named).collect();
        // Apache stops at SIGWINCH, which a terminal also sends when it is resized.
        let is_resize = named != Some(Signal::WINCH) && has_terminal();
        let mut streams = Vec::new();
        for &(_, signal) in SIGNALS {
            if signal != Signal::WINCH || !is_resize {
                streams.extend(listen_unless_ignored(signal)?.map(|stream| (signal, stream)));
            }
        }
        Ok(Self { streams, stops })
    }

    async fn next(&mut self) -> Signal {
        if self.streams.is_empty() {
            return std::future::pending().await;
        }
        let streams = self.streams.iter_mut();
        let index = select_all(streams.map(|(_, it)| Box::pin(it.recv())))
            .await
            .1;
        self.streams[index].0
    }
}

pub(super) struct Events<'a> {
    signals: &'a mut Signals,
    failure: LocalBoxFuture<'a, ()>,
    failed_at: Option<Instant>,
    /// The last signal that asked for a stop.
    pub(super) stop: Option<Signal>,
}

impl<'a> Events<'a> {
    pub(super) fn new(signals: &'a mut Signals, failure: LocalBoxFuture<'a, ()>) -> Self {
        Self {
            signals,
            failure: Box::pin(failure.fuse()),
            failed_at: None,
            stop: None,
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed_at.is_some()
    }

    /// Returns the next signal for the program. This method is cancel safe.
    async fn next(&mut self) -> Signal {
        let kill_at = self.failed_at.unwrap_or_else(Instant::now) + FAILED_GRACE;
        let signal = tokio::select! {
            signal = self.signals.next() => signal,
            () = &mut self.failure => {
                self.failed_at = Some(Instant::now());
                Signal::TERM
            }
            () = sleep_until(kill_at), if self.failed_at.is_some() => {
                self.failed_at = Some(kill_at);
                Signal::KILL
            }
        };
        if self.signals.stops.contains(&signal) {
            self.stop = Some(signal);
        }
        signal
    }

    /// Waits for `work`, or returns `None` if a stop is requested first.
    pub(super) async fn unless_stopped<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        while self.stop.is_none() {
            tokio::select! {
                biased;
                _ = self.next() => {}
                result = &mut work => return Some(result),
            }
        }
        None
    }

    /// Waits for a program that leads a process group, and then stops the rest of that group.
    pub(super) async fn wait_for_group(&mut self, program: &Program) -> io::Result<Ending> {
        let ending = self.pass_on(program, program.wait()).await;
        let has_ended_at = |stop: Signal| ending.shell_code() == 128 + stop.as_raw();
        let (signal, grace) = match self.stop {
            // The signal has ended a script instead of reaching its program. SIGINT is an
            // exception, because a shell's background jobs ignore it.
            Some(stop) if has_ended_at(stop) && stop != Signal::INT => (stop, STOP_GRACE),
            Some(_) => (Signal::TERM, STOP_GRACE),
            None => (Signal::TERM, GROUP_GRACE),
        };
        let kill_at = Deadline::now(Env::real().clock).after(grace);
        self.pass_on(program, program.stop_group(signal, kill_at))
            .await?;
        Ok(ending)
    }

    /// Passes signals on to the program until `work` is done.
    pub(super) async fn pass_on<T>(&mut self, to: &Program, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                // systemd signals all processes at once, and the exit mustn't look like a crash.
                biased;
                signal = self.next() => to.signal(signal),
                result = &mut work => return result,
            }
        }
    }
}
