//! Runs a program while this process has its lease, and stands by otherwise.

use super::events::Events;
use super::forward::{self, Forwarder};
use super::health::{self, Phase};
use super::program::Program;
use super::reaper::Reaper;
use super::signal::listen_unless_ignored;
use super::{Ending, Lease, Outcome, Subject};
use crate::flags::singleton::{Forward, SingletonOptions};
use rustix::process::Signal;
use sqlrep_extension::direct::DescriptorLimits;
use sqlrep_pages_wire::singleton::GENERATION_VARIABLE;
use std::net::SocketAddr;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::Instant;

pub(super) struct Singleton {
    pub(super) lease: Lease,
    forward: Option<Forward>,
    phase: watch::Sender<Phase>,
    /// The inherited limits, because a program that uses `select` fails with higher ones.
    limits: DescriptorLimits,
    /// The thread for clients and health checks.
    network: Runtime,
}

impl Singleton {
    pub(super) fn new(lease: Lease, options: &SingletonOptions) -> Outcome<Self> {
        let mut network = Builder::new_multi_thread();
        let network = network.worker_threads(1).enable_all().build()?;
        let phase = watch::Sender::new(Phase::Idle);
        if let Some(path) = &options.health_socket {
            let _context = network.enter();
            let listener = health::bind(path).map_err(|error| {
                format!(
                    "failed to listen at {}: {error}; each supervisor needs a --health-socket of \
                     its own, in a writable directory",
                    path.display()
                )
            })?;
            network.spawn(health::serve(listener, phase.subscribe(), lease.view()));
        }
        let limits = DescriptorLimits::current()?;
        sqlrep_disk::descriptors::raise_limit();
        Ok(Self {
            lease,
            forward: options.forward.clone(),
            phase,
            limits,
            network,
        })
    }

    pub(super) async fn run(
        &self,
        subject: &dyn Subject,
        reaper: &Reaper,
        events: &mut Events<'_>,
    ) -> Outcome {
        // Ctrl-Z would suspend only this process, and leave the program running without a lease.
        let _ignored = listen_unless_ignored(Signal::TSTP)?;
        let start = |it| Forwarder::start(it, self.lease.view(), self.network.handle());
        let forwarder = self.forward.as_ref().map(start).transpose()?;
        let Some(address) = events.unless_stopped(self.register()).await.transpose()? else {
            return Ok(Ending::SUCCESS);
        };
        let ending = self.take_turns(subject, address, reaper, events).await;
        self.phase.send_replace(Phase::Stopping);
        self.lease.release().await;
        // After a crash, the restart is more urgent. Another signal also ends the wait.
        if let Some(forwarder) = forwarder
            && events.stop.take().is_some()
        {
            tokio::select! {
                _ = events.unless_stopped(forwarder.finish()) => {}
                never = self.lease.follow() => match never {},
            }
        }
        ending
    }

    /// Returns the program's address on this machine.
    async fn register(&self) -> Outcome<Option<SocketAddr>> {
        match &self.forward {
            Some(forward) => Ok(Some(forward::register(forward, &self.lease).await?)),
            None => Ok(None),
        }
    }

    async fn take_turns(
        &self,
        subject: &dyn Subject,
        address: Option<SocketAddr>,
        reaper: &Reaper,
        events: &mut Events<'_>,
    ) -> Outcome {
        while let Some(grant) = events.unless_stopped(self.lease.acquire()).await {
            let grant = grant?;
            self.phase
                .send_replace(Phase::Running(Instant::now(), address));
            let command = subject.command(Some(grant.generation));
            let mut command = command.ok_or("--singleton needs a command")?;
            command.env(GENERATION_VARIABLE, grant.generation.to_string());
            self.limits.apply_to(&mut command);
            let program = Program::start_in_group(command, reaper)?;
            subject.on_started();
            let loss = tokio::select! {
                biased;
                loss = self.lease.keep(grant) => loss,
                ending = events.wait_for_group(&program) => return Ok(ending?),
            };
            self.phase.send_replace(Phase::Idle);
            program.stop_group(Signal::TERM, loss.kill_at).await?;
            tracing::warn!("stopped the program, because {}", loss.why);
            // A killed program remains until its requests to FUSE have failed.
            let ending = program.wait().await;
            subject.on_stopped();
            if events.stop.is_some() {
                return Ok(ending);
            }
        }
        Ok(Ending::SUCCESS)
    }
}
