//! Runs the program of `sqlrep mount`, or of `sqlrep run` with `--singleton` or `--marker-dir`, as
//! a child process.
//!
//! The main thread handles signals, children and the lease. A second thread serves clients and
//! health checks, so that their load can't delay a renewal or a deadline.

mod deadline;
mod events;
mod forward;
mod health;
mod lease;
mod program;
mod reaper;
mod reporter;
mod signal;
mod singleton;
mod subject;

pub(crate) use lease::Lease;
pub(crate) use program::check_program;
pub(crate) use reporter::Reporter;

use crate::flags::singleton::SingletonOptions;
use events::{Events, Signals};
use program::Program;
use reaper::Reaper;
use rustix::process::Signal;
use singleton::Singleton;
use std::future::pending;
pub(crate) use subject::{Outcome, Subject};
use tokio::runtime::{Builder, Runtime};

/// Receives the signals of this process from its creation on.
pub(crate) struct Supervisor {
    signals: Signals,
    singleton: Option<Singleton>,
    reaper: Reaper,
    runtime: Runtime,
}

impl Supervisor {
    /// With a lease, the program runs only while this process has that lease.
    pub(crate) fn new(lease: Option<Lease>, options: &SingletonOptions) -> Outcome<Self> {
        let mut stops = vec![Signal::INT, Signal::TERM];
        if lease.is_some() {
            // The stop signals of nginx, PHP-FPM and Apache. A standby has no program to obey them.
            stops.extend([Signal::QUIT, Signal::WINCH]);
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Self {
            signals: runtime.block_on(async { Signals::new(stops, options.stop_signal) })?,
            singleton: lease.map(|it| Singleton::new(it, options)).transpose()?,
            reaper: Reaper::default(),
            runtime,
        })
    }

    /// Waits until the node serves a singleton's mounts, except for a database that `is_moving_in`.
    /// Returns `false` if a signal asks this process to stop first.
    pub(crate) fn wait_for_node(&mut self, is_moving_in: impl Fn(usize) -> bool) -> Outcome<bool> {
        let Some(singleton) = &self.singleton else {
            return Ok(true);
        };
        let mut events = Events::new(&mut self.signals, Box::pin(pending()));
        let served = events.unless_stopped(singleton.lease.wait_for_node(is_moving_in));
        let served = self.runtime.block_on(self.reaper.during(served))?;
        Ok(served.transpose()?.is_some())
    }

    /// Runs until the program exits or a signal arrives.
    pub(crate) fn run(mut self, subject: &dyn Subject) -> Outcome {
        let mut events = Events::new(&mut self.signals, subject.failure());
        let code = self.runtime.block_on(self.reaper.during(async {
            if let Some(singleton) = &self.singleton {
                return Box::pin(singleton.run(subject, &self.reaper, &mut events)).await;
            }
            let start = |command| Program::start(command, &self.reaper);
            let program = subject.command(None).map(start).transpose()?;
            subject.on_started();
            Ok(match program {
                Some(program) => events.pass_on(&program, program.exit_code()).await,
                None => events.unless_stopped(pending()).await.unwrap_or(0),
            })
        }))??;
        Ok(if events.has_failed() { 1 } else { code })
    }
}
