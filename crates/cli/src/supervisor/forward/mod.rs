//! `--forward`: accepts the application's connections, and passes them to the active instance.
//!
//! A connection goes straight to the program, never through another supervisor. It belongs to one
//! instance, because nothing shows whether the bytes that were already sent may be repeated.

mod peer;
mod relay;
mod route;
#[cfg(test)]
mod tests;

pub(super) use route::on_this_machine;

use super::health::ACCEPT_PAUSE;
use super::lease::{Active, Lease, View};
use crate::flags::singleton::Forward;
use route::Client;
use rustix::process::{Resource, getrlimit};
use sqlrep_env::Lock;
use sqlrep_transport_tcp::binding::listen_dual_stack;
use std::io::{self, ErrorKind};
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// Maximum number of connections, including those that wait for an instance.
const CONNECTIONS_MAX: usize = 8192;

/// Time for which a new connection waits. It covers the loss of a machine and a program's start.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The pause between two attempts to connect doubles from the first to the second value.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(250)];

/// Time for which a stopping supervisor accepts connections, while load balancers notice the stop.
const LINGER: Duration = Duration::from_secs(2);

/// Time that its open connections then have. The sum is below the 10 s of `docker stop`.
const DRAIN_MAX: Duration = Duration::from_secs(5);

const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Forwarder {
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
}

struct Shared {
    view: watch::Receiver<View>,
    /// Has a receiver for each connection.
    open: watch::Sender<()>,
    /// Has a receiver for each connection that hasn't reached an instance.
    waiting: watch::Sender<()>,
    warned_at: Lock<Option<Instant>>,
}

fn listen(host: Option<&str>, port: u16) -> io::Result<TcpListener> {
    let Some(host) = host else {
        return listen_dual_stack((Ipv6Addr::UNSPECIFIED, port).into());
    };
    let address = (host, port).to_socket_addrs()?.min();
    listen_dual_stack(address.ok_or(ErrorKind::AddrNotAvailable)?)
}

/// Sets the program's address for other machines, and returns that for this one.
pub(super) async fn register(forward: &Forward, lease: &Lease) -> Result<SocketAddr, String> {
    let node = lease.node_address().await?;
    let address = route::program_address(forward, &node).await?;
    lease.register(address);
    on_this_machine(address)
}

impl Forwarder {
    pub(super) fn start(
        forward: &Forward,
        view: watch::Receiver<View>,
        runtime: &Handle,
    ) -> Result<Self, String> {
        let (_context, port) = (runtime.enter(), forward.port);
        let listener = listen(forward.host.as_deref(), port)
            .map_err(|error| format!("failed to listen on port {port} for --forward: {error}"))?;
        // A connection has two descriptors, and half of all remain for the lease and for FUSE.
        let limit = getrlimit(Resource::Nofile).current;
        let slots = limit.and_then(|limit| usize::try_from(limit / 4).ok());
        let slots = slots.unwrap_or(usize::MAX).min(CONNECTIONS_MAX);
        Ok(Self::serve(listener, view, slots))
    }

    fn serve(listener: TcpListener, view: watch::Receiver<View>, slots: usize) -> Self {
        let shared = Arc::new(Shared {
            view,
            open: watch::Sender::default(),
            waiting: watch::Sender::default(),
            warned_at: Lock::default(),
        });
        let accepting = tokio::spawn(shared.clone().accept(listener, slots));
        Self { shared, accepting }
    }

    /// Returns when the process may exit.
    pub(super) async fn finish(self) {
        sleep(LINGER).await;
        self.accepting.abort();
        // Without a successor, the waiting connections would only delay this supervisor's restart.
        tokio::select! {
            () = self.shared.wait_for_other_than(None) => {}
            () = self.shared.open.closed() => return,
            () = sleep(DRAIN_MAX) => return,
        }
        self.shared.waiting.closed().await;
        tokio::select! {
            () = self.shared.open.closed() => {}
            () = sleep(DRAIN_MAX) => {}
        }
    }
}

impl Shared {
    /// Logs a problem that can affect thousands of connections at once.
    fn warn(&self, problem: &str) {
        let mut last = self.warned_at.lock();
        if last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *last = Some(Instant::now());
            tracing::warn!("{problem}");
        }
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, slots: usize) {
        let free = Arc::new(Semaphore::new(slots));
        while let Ok(slot) = free.clone().acquire_owned().await {
            let client = match listener.accept().await {
                Ok((client, _)) => client,
                Err(error) => {
                    self.warn(&format!("failed to accept a connection: {error}"));
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            if free.available_permits() == 0 {
                self.warn(&format!("{slots} connections are open, so new ones wait"));
            }
            let (open, waiting) = (self.open.subscribe(), self.waiting.subscribe());
            let shared = self.clone();
            tokio::spawn(async move {
                if let Err(error) = shared.forward(client, waiting).await {
                    tracing::debug!(%error, "a forwarded connection failed");
                }
                drop((slot, open));
            });
        }
    }

    async fn forward(&self, client: TcpStream, waiting: watch::Receiver<()>) -> io::Result<()> {
        relay::prepare(&client)?;
        let (origin, mut cause) = (Client::of(&client)?, String::new());
        let reached = timeout(WAIT_MAX, self.reach(origin, &mut cause)).await;
        let (active, program) = (reached.unwrap_or(Err(cause)))
            .inspect_err(|why| self.warn(&format!("failed to forward a connection: {why}")))
            .map_err(io::Error::other)?;
        drop(waiting);
        let replaced = self.wait_for_other_than(Some(&active));
        tokio::select! {
            result = relay::run(&client, &program, replaced) => result,
            Err(error) = relay::limit_silence(&program, self.view.clone()) => Err(error),
        }
    }

    async fn wait_for_other_than(&self, active: Option<&Active>) {
        let mut view = self.view.clone();
        if view
            .wait_for(|it| it.active.as_ref() != active)
            .await
            .is_err()
        {
            // The process is exiting.
            std::future::pending::<()>().await;
        }
    }

    /// Connects to whichever instance is active, and keeps the reason for the delay in `cause`.
    async fn reach(
        &self,
        client: Client,
        cause: &mut String,
    ) -> Result<(Active, TcpStream), String> {
        loop {
            let active = self.view.borrow().active.clone();
            let Some(active) = active else {
                "no instance is known to run".clone_into(cause);
                self.wait_for_other_than(None).await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.wait_for_other_than(Some(&active)) => {}
                program = connect(client, &active, cause) => return Ok((active.clone(), program?)),
            }
        }
    }
}

/// Retries until the program listens.
async fn connect(client: Client, active: &Active, cause: &mut String) -> Result<TcpStream, String> {
    let Some(registered) = active.address else {
        // That ends with a handover during the rollout that adds the flag.
        "the instance has no address; give --forward to its supervisor, and upgrade all nodes"
            .clone_into(cause);
        return std::future::pending().await;
    };
    let address = client.route(registered, active.is_here)?;
    *cause = format!("{address} doesn't respond");
    let [mut pause, pause_max] = RETRY_PAUSES;
    loop {
        match relay::connect(address).await {
            Ok(program) => return Ok(program),
            Err(error) => *cause = format!("{address}: {error}; the program must listen there"),
        }
        sleep(pause).await;
        pause = pause_max.min(2 * pause);
    }
}
