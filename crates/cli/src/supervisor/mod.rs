//! Runs the program of `sqlrep mount`, or of `sqlrep run` with `--singleton` or `--marker-dir`, as
//! a child process.
//!
//! The main thread handles signals, children and the lease. A second thread serves clients and
//! health checks, so that their load can't delay a renewal or a deadline.
//!
//! At a terminal, a program without a lease stays in the foreground group. Ctrl-C can then reach it
//! twice, and it isn't killed when its supervisor is.
//!
//! The [`companion`] holds the lease and reports for a service that systemd runs.

pub(crate) mod companion;
mod deadline;
mod ending;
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

pub(crate) use ending::Ending;
pub(crate) use lease::Lease;
pub(crate) use program::check_program;
pub(crate) use reporter::{Processes, Reporter};
pub(crate) use signal::stop_requested;

use crate::flags::singleton::SingletonOptions;
use events::{Events, Signals};
use program::Program;
use reaper::Reaper;
use rustix::process::{getpid, set_child_subreaper};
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
        // A process group isn't empty until its orphans are reaped, which not every init does.
        if let Err(error) = set_child_subreaper(Some(getpid())) {
            tracing::warn!(%error, "failed to adopt the program's orphans");
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Self {
            signals: runtime.block_on(async { Signals::new(options.stop_signal) })?,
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
        let reaper = &self.reaper;
        let ending = self.runtime.block_on(reaper.during(async {
            match &self.singleton {
                Some(singleton) => Box::pin(singleton.run(subject, reaper, &mut events)).await,
                None => run_once(subject, reaper, &mut events).await,
            }
        }))??;
        if events.has_failed() {
            return Ok(Ending::FAILURE);
        }
        Ok(ending)
    }
}

/// Runs a subject that has no lease.
async fn run_once(subject: &dyn Subject, reaper: &Reaper, events: &mut Events<'_>) -> Outcome {
    let Some(command) = subject.command(None) else {
        subject.on_started();
        events.unless_stopped(pending::<()>()).await;
        return Ok(Ending::SUCCESS);
    };

    // Only the foreground group can read from a terminal, which signals that whole group itself.
    if events::has_terminal() {
        let program = Program::start(command, reaper)?;
        subject.on_started();
        return Ok(events.pass_on(&program, program.wait()).await);
    }

    let program = Program::start_in_group(command, reaper)?;
    subject.on_started();
    Ok(events.wait_for_group(&program).await?)
}
