//! Runs the program of `sqlrep mount`, or of `sqlrep run --singleton`, as a child process.

mod deadline;
mod lease;
mod program;

pub(crate) use lease::Lease;
pub(crate) use program::check_program;

use futures_util::future::{FutureExt, LocalBoxFuture, select_all};
use program::Program;
use rustix::process::Signal;
use sqlrep_pages_wire::singleton::GENERATION_VARIABLE;
use std::error::Error;
use std::future::pending;
use std::io;
use std::process::Command;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep_until};

/// The signals that the program receives. Without a program, the first two stop the supervisor.
const FORWARDED: [Signal; 6] = [
    Signal::INT,
    Signal::TERM,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
];

/// Time that the program has to exit once its database can no longer be served.
const FAILED_GRACE: Duration = Duration::from_secs(10);

/// Time that the rest of the process group has to exit after the program.
const GROUP_GRACE: Duration = Duration::from_millis(500);

/// The exit code of the process, or the error to print.
pub(crate) type Outcome = Result<i32, Box<dyn Error>>;

/// What a supervisor runs.
pub(crate) trait Subject {
    /// Returns the program, if there is one. A singleton has a `generation`.
    fn command(&self, generation: Option<u64>) -> Option<Command>;

    /// Is called after each start.
    fn on_started(&self) {}

    /// Waits until the database can no longer be served, and logs why.
    fn failure(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(pending())
    }
}

/// Receives the signals of this process from its creation on.
pub(crate) struct Supervisor {
    signals: Vec<unix::Signal>,
    runtime: Runtime,
}

fn listen(signal: Signal) -> io::Result<unix::Signal> {
    unix::signal(SignalKind::from_raw(signal.as_raw()))
}

impl Supervisor {
    pub(crate) fn new() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let signals = runtime
            .block_on(async { FORWARDED.into_iter().map(listen).collect::<Result<_, _>>() })?;
        Ok(Self { signals, runtime })
    }

    /// Waits until the node serves the mounts, except for a database that `is_moving_in`. Returns
    /// `false` if a signal asks this process to stop first.
    pub(crate) fn wait_for_node(
        &mut self,
        lease: &Lease,
        is_moving_in: impl Fn(usize) -> bool,
    ) -> Result<bool, String> {
        let mut events = Events::new(&mut self.signals, Box::pin(pending()));
        self.runtime.block_on(async {
            tokio::select! {
                _ = events.wait_for_stop() => Ok(false),
                served = lease.wait_for_node(is_moving_in) => served.map(|()| true),
            }
        })
    }

    /// Runs until the program exits or a signal arrives. With a lease, the program runs only while
    /// this process has that lease.
    pub(crate) fn run(mut self, subject: &dyn Subject, lease: Option<&Lease>) -> Outcome {
        let mut events = Events::new(&mut self.signals, subject.failure());
        let code = self.runtime.block_on(async {
            if let Some(lease) = lease {
                let code = run_singleton(subject, lease, &mut events).await;
                lease.release().await;
                return code;
            }
            let program = subject.command(None).map(Program::start).transpose()?;
            subject.on_started();
            match program {
                Some(mut program) => events.forward_until_exit(&mut program).await,
                None => Ok(events.wait_for_stop().await),
            }
        })?;
        Ok(events.failed_at.map_or(code, |_| 1))
    }
}

async fn run_singleton(subject: &dyn Subject, lease: &Lease, events: &mut Events<'_>) -> Outcome {
    // Ctrl-Z would suspend only this process, and leave the program running without a lease.
    let _ignored = listen(Signal::TSTP)?;
    loop {
        let grant = tokio::select! {
            biased;
            code = events.wait_for_stop() => return Ok(code),
            grant = lease.acquire() => grant?,
        };
        let command = subject.command(Some(grant.generation));
        let mut command = command.ok_or("--singleton needs a command")?;
        command.env(GENERATION_VARIABLE, grant.generation.to_string());
        let mut program = Program::start_in_group(command)?;
        subject.on_started();
        let loss = tokio::select! {
            biased;
            loss = lease.keep(grant) => loss,
            code = events.forward_until_exit(&mut program) => {
                program.stop_group(lease.now().after(GROUP_GRACE)).await?;
                return code;
            }
        };
        // A blocked log must not delay the stop.
        program.stop_group(loss.kill_at).await?;
        tracing::warn!("stopped the program, because {}", loss.why);
        // A killed program remains until its requests to FUSE have failed.
        let code = program.exit_code().await?;
        if events.is_stopping {
            return Ok(code);
        }
    }
}

/// The events that concern a program from outside.
struct Events<'a> {
    signals: &'a mut [unix::Signal],
    failure: LocalBoxFuture<'a, ()>,
    failed_at: Option<Instant>,
    is_stopping: bool,
}

impl<'a> Events<'a> {
    fn new(signals: &'a mut [unix::Signal], failure: LocalBoxFuture<'a, ()>) -> Self {
        Self {
            signals,
            failure: Box::pin(failure.fuse()),
            failed_at: None,
            is_stopping: false,
        }
    }

    /// Returns the next signal for the program. This method is cancel safe.
    async fn next(&mut self) -> Signal {
        let received = select_all(self.signals.iter_mut().map(|it| Box::pin(it.recv())));
        let kill_at = self.failed_at.unwrap_or_else(Instant::now) + FAILED_GRACE;
        let signal = tokio::select! {
            (_, index, _) = received => FORWARDED[index],
            () = &mut self.failure => {
                self.failed_at = Some(Instant::now());
                Signal::TERM
            }
            () = sleep_until(kill_at), if self.failed_at.is_some() => {
                self.failed_at = Some(kill_at);
                Signal::KILL
            }
        };
        self.is_stopping |= FORWARDED[..2].contains(&signal);
        signal
    }

    async fn wait_for_stop(&mut self) -> i32 {
        while !self.is_stopping {
            self.next().await;
        }
        0
    }

    async fn forward_until_exit(&mut self, program: &mut Program) -> Outcome {
        loop {
            tokio::select! {
                code = program.exit_code() => return Ok(code?),
                signal = self.next() => program.signal(signal),
            }
        }
    }
}
