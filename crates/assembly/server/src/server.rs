//! The life cycle of a server.
//!
//! ```text
//!   bind ─► start the node ─► load the seed ─► serve ─► flush the write queue ─► leave (optional)
//!                                                │        ─► transfer leadership ─► drain clients
//!                                                │        ─► stop the node
//!                                                └─► node failure ─► return immediately
//! ```
//!
//! Health checks and the status are already served while the seed is being loaded.
//!
//! Invariant: nothing is flushed or checkpointed after a node failure. Data written since the
//! failure can't be trusted, so the next start replays the log as it does after a crash.

use crate::error::ServerError;
use crate::join_auth::UserJoinAuthorizer;
use crate::options::{HTTP, LEAVE_TIMEOUT, ServerOptions};
use crate::protocol::ProtocolContext;
use crate::runtimes::Runtimes;
use crate::signals::Signals;
use crate::{
    backup_guard, exposure, maintenance, rqlite_data, seed, seed_configuration, succession,
    systemd, webhook,
};
use futures_util::future::{OptionFuture, join_all};
use sqlrep_http_api::Api;
use sqlrep_mount_files::{Mounts, move_in, move_in_named};
use sqlrep_node::{Mode, Node, NodeError};
use sqlrep_service::Listener;
use sqlrep_transport_tcp::binding;
use sqlrep_webhook::Delivery;
use std::collections::BTreeMap;
use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Maximum time that a shutdown waits for queued writes, and then for requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a server, and blocks until it has stopped.
///
/// `application` is called once the server accepts clients. The node may not have joined a cluster
/// yet; [`Node::ready`] waits for that. The server shuts down gracefully when `application`
/// returns. With [`ServerOptions::stop_on_signal`], a signal cancels `application` and also starts
/// a graceful shutdown.
///
/// `application` runs on the calling thread together with the scheduled tasks, so it should not
/// block. Tasks that it starts with `tokio::spawn` share one thread with Raft; use
/// [`Server::client_runtime`] for anything but light work.
///
/// # Errors
///
/// If `application` fails, the server shuts down gracefully and returns that error. The node then
/// stays a member even with [`ServerOptions::leave_on_stop`].
///
/// Returns a [`ServerError`] if the server can't start or the node fails. A node that was already
/// started is not shut down in that case, so the process should exit.
///
/// # Panics
///
/// Panics if it is called from asynchronous code, because it starts runtimes of its own.
pub fn run<E: From<ServerError>>(
    mut options: ServerOptions,
    application: impl AsyncFnOnce(&Server) -> Result<(), E>,
) -> Result<(), E> {
    options.check_protocols()?;
    exposure::prepare(&mut options)?;
    webhook::prepare(&mut options)?;
    rqlite_data::check(&options)?;
    let runtimes = Runtimes::start().map_err(ServerError::Runtime)?;
    runtimes.run(async |clients| serve(options, clients, application).await)
}

/// A running server. [`run`] passes it to the application.
pub struct Server {
    node: Node,
    http: Option<sqlrep_http_api::Server>,
    protocols: Vec<Listener>,
    addresses: BTreeMap<&'static str, SocketAddr>,
    clients: Handle,
    webhook: Option<Delivery>,
    mount_obstacles: Vec<watch::Receiver<Option<String>>>,
}

impl Server {
    /// Returns the node, for queries and writes that don't go through the network.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns, for each mount, the reason why it doesn't serve applications.
    #[must_use]
    pub fn mount_obstacles(&self) -> &[watch::Receiver<Option<String>>] {
        &self.mount_obstacles
    }

    /// Returns the address on which the HTTP API listens.
    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        let none = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        self.http.as_ref().map_or(none, |http| http.local_addr())
    }

    /// Returns the address on which the protocol with this name listens, if it is registered.
    #[must_use]
    pub fn protocol_address(&self, name: &str) -> Option<SocketAddr> {
        self.addresses.get(name).copied()
    }

    /// Returns the runtime that serves clients.
    #[must_use]
    pub fn client_runtime(&self) -> &Handle {
        &self.clients
    }

    /// Starts the HTTP API, the registered protocols and the webhook on the client runtime.
    fn start(node: Node, sockets: Sockets, options: &mut ServerOptions, clients: &Handle) -> Self {
        let _context = clients.enter();
        let context = ProtocolContext {
            database: node.database(),
            admin: node.admin(),
            tls: options.http.tls.clone(),
            users: options.http.users.clone(),
            connections_max: options.http.connections_max,
            traffic_bytes_max: options.reserve_protocol_memory(),
        };
        let registered = options.protocols.iter().zip(sockets.protocols);
        let protocols = registered
            .map(|(registration, socket)| {
                let gate = exposure::gate(options, registration, &*context.admin);
                gate.enter(|| registration.protocol.start(socket, context.clone()))
            })
            .collect();
        let api = Api {
            database: context.database,
            admin: context.admin,
            options: options.http.clone(),
        };
        let access = exposure::http_access(options);
        let start_http = |socket| sqlrep_http_api::Server::start_with_access(socket, api, &access);
        Self {
            webhook: webhook::start(&node, options),
            mount_obstacles: Vec::new(),
            node,
            http: sockets.http.map(start_http),
            protocols,
            addresses: sockets.addresses,
            clients: clients.clone(),
        }
    }

    /// Runs the scheduled tasks that are configured. Never returns.
    async fn run_scheduled_tasks(&self, options: &ServerOptions) {
        let maintain = maintenance::run(&self.node, options);
        let backup = async {
            if let Some(backup) = &options.auto_backup {
                backup.run(&self.node).await;
            }
        };
        let export = async {
            if let (Some(exporter), Some(http)) = (&options.metrics_exporter, &self.http) {
                exporter.run(&self.node, http).await;
            }
        };
        let watch_leader = async {
            if let Some(delivery) = &self.webhook {
                webhook::watch_leader(&self.node, delivery).await;
            }
        };
        let schema = self.warn_of_missing_parts();
        tokio::join!(
            schema,
            maintain,
            backup,
            export,
            watch_leader,
            pending::<()>()
        );
    }

    /// Logs what the stored schema needs and the node lacks, as after a restart without an
    /// extension. The other members can't reveal that if they lack it too.
    async fn warn_of_missing_parts(&self) {
        match self.node.admin().missing_parts().await {
            Ok(parts) => parts.iter().for_each(|missing| {
                tracing::warn!(missing, "the database can't be used in full on this node");
            }),
            Err(error) => tracing::warn!(%error, "failed to check the schema"),
        }
    }

    async fn shut_down(self, leave: bool, options: &ServerOptions) -> Result<(), ServerError> {
        if let Some(http) = &self.http {
            http.end_queue(DRAIN_TIMEOUT).await;
        }
        // The next leader must know what has been delivered before it takes over.
        if let Some(delivery) = self.webhook {
            delivery.stop().await;
        }
        if leave {
            self.node.leave(LEAVE_TIMEOUT).await;
        }
        // Leadership is transferred while requests can still be served or forwarded (safety rule
        // 20: leadership transfer).
        Box::pin(self.node.retire()).await;
        let protocols = self.protocols.into_iter();
        let protocols = join_all(protocols.map(|protocol| protocol.stop(DRAIN_TIMEOUT)));
        let http = OptionFuture::from(self.http.map(|http| http.stop(DRAIN_TIMEOUT)));
        tokio::join!(http, protocols);
        // The node stops last, so that no request reads its files after it has released the data
        // directory.
        Box::pin(succession::stop(self.node, options)).await
    }
}

async fn serve<E: From<ServerError>>(
    mut options: ServerOptions,
    clients: &Handle,
    application: impl AsyncFnOnce(&Server) -> Result<(), E>,
) -> Result<(), E> {
    let signals = options.stop_on_signal.then(Signals::listen);
    let mut signals = signals.transpose().map_err(ServerError::Runtime)?;
    let sockets = Sockets::bind(&mut options, clients).await?;

    // A file that moves into a mount is renamed, and then loaded under its new name.
    let mut for_mounts = options.for_mounts();
    let mut moving = move_in(&mut for_mounts).map_err(ServerError::from)?;
    if let Some(file) = &for_mounts.seed_file {
        options.seed = Some(crate::options::Seed::File(file.clone()));
    }
    let mut named_moves = move_in_named(&for_mounts).map_err(ServerError::from)?;
    let bound = Mounts::bind(&for_mounts, || options.reserve_shared_cache());
    let mut mounts = bound.map_err(ServerError::from)?;

    let takeover = &options.node.backup_takeover;
    let auto_backup = options.auto_backup.take();
    options.auto_backup = auto_backup.map(|backup| backup.with_takeover(takeover.clone()));
    seed::protect_source(&mut options);
    let mut canceled = options.cancels_start.take();
    let start = async {
        seed_configuration::adopt_fixed_settings(&mut options).await;
        let import = rqlite_data::prepare(&mut options).await?;
        Ok::<_, ServerError>((start_node(&options, import.as_ref()).await?, import))
    };
    // A node may wait for other nodes before it starts.
    let (node, import) = tokio::select! {
        biased;
        started = Box::pin(start) => started?,
        () = wait_for_signal(&mut signals) => return Ok(()),
        () = wait_for_drop(&mut canceled) => return Ok(()),
    };
    maintenance::register_tasks(&node, &options);
    // Health checks are served from here on, while requests for the database wait.
    let is_loading = options.seed.is_some() || import.is_some();
    node.initial_data()
        .hold_clients(is_loading || !options.mounts.is_empty());
    let mut guard = Box::pin(backup_guard::start(node.initial_data(), &options));
    let alarm = node.panic_alarm().clone();
    let mut server = alarm.enter(|| Server::start(node, sockets, &mut options, clients));
    let node = &server.node;
    let mut notify = Box::pin(systemd::report(node.admin(), options.notify_socket.clone()));
    let load = async {
        seed::load(node, &options, &mut moving).await?;
        moving.finish(node).await.map_err(ServerError::from)?;
        if let Some(import) = import {
            import.finish(node, &options.node.directory).await?;
        }
        for moving in &mut named_moves {
            moving
                .import(node, &for_mounts)
                .await
                .map_err(ServerError::from)?;
        }
        Ok::<_, ServerError>(())
    };
    let loaded = tokio::select! {
        loaded = Box::pin(load) => Some(loaded),
        never = &mut notify => match never {},
        never = &mut guard => match never {},
        () = wait_for_signal(&mut signals) => None,
        () = wait_for_drop(&mut canceled) => None,
        failure = node.failed() => return Err(ServerError::Failure(failure).into()),
    };
    let mode = mode_to_adopt(node, &options).filter(|_| loaded.is_some());
    if mode.is_some() || !matches!(loaded, Some(Ok(()))) {
        drop((notify, guard));
        let stopped = Box::pin(server.shut_down(false, &options)).await;
        let reset = mode.map(|mode| Err(reset_for(mode, &options)));
        return Ok(reset.or(loaded).unwrap_or(stopped)?);
    }
    mounts.serve(node, clients).map_err(ServerError::from)?;
    server.mount_obstacles = mounts.obstacles();
    // The node may still reject its own cluster and exit, so it must not acknowledge writes yet.
    node.initial_data().hold_clients(mounts.are_waiting());
    let http = (options.serves_http).then(|| tracing::field::display(&options.http_address));
    tracing::info!(node = %node.id(), http, raft = node.raft_address(), "serving");
    let result = tokio::select! {
        result = application(&server) => result,
        never = notify => match never {},
        never = guard => match never {},
        () = wait_for_signal(&mut signals) => Ok(()),
        () = Box::pin(server.run_scheduled_tasks(&options)) => Ok(()),
        error = Box::pin(mounts.watch(node, &for_mounts)) => Err(ServerError::from(error).into()),
        error = wait_for_join_error(node) => {
            let Some(mode) = mode_to_adopt(node, &options) else {
                return Err(ServerError::Node(error).into());
            };
            Box::pin(server.shut_down(false, &options)).await?;
            return Err(reset_for(mode, &options).into());
        }
        failure = node.failed() => return Err(ServerError::Failure(failure).into()),
    };
    let leave = options.leave_on_stop && result.is_ok();
    let stopped = Box::pin(server.shut_down(leave, &options)).await;
    result.and(stopped.map_err(E::from))
}

/// Returns the mode in which to start again, if the node has guessed its cluster's mode wrongly.
/// Only the default is a guess, so two new nodes never swap their modes.
fn mode_to_adopt(node: &Node, options: &ServerOptions) -> Option<Mode> {
    let may_adopt = |mode: &Mode| options.node.mode.is_none() && *mode == Mode::Statement;
    node.required_mode().filter(may_adopt)
}

/// Deletes the files of a stopped node that has no data yet, so that it can start in `mode`.
fn reset_for(mode: Mode, options: &ServerOptions) -> ServerError {
    let discarded = sqlrep_node::directory::discard(&options.node.directory);
    discarded.map_or_else(ServerError::Node, |()| ServerError::ClusterMode(mode))
}

/// The bound sockets of all client protocols.
struct Sockets {
    http: Option<TcpListener>,
    /// The sockets of the registered protocols, in the order of registration.
    protocols: Vec<TcpListener>,
    /// The bound address of each registered protocol, by name.
    addresses: BTreeMap<&'static str, SocketAddr>,
}

impl Sockets {
    /// Binds all sockets, and fills in the advertised addresses that `options` leaves unset.
    async fn bind(options: &mut ServerOptions, clients: &Handle) -> Result<Self, ServerError> {
        let mut http = None;
        if options.serves_http {
            let (socket, bound) = bind(clients, HTTP, &options.http_address).await?;
            if options.node.http_advertised.is_empty() {
                options.node.http_advertised = bound.to_string();
            }
            http = Some(socket);
        }
        let (mut protocols, mut addresses) = (Vec::new(), BTreeMap::new());
        for registration in &options.protocols {
            let name = registration.protocol.name();
            let (socket, bound) = bind(clients, name, &registration.address).await?;
            let advertised = options.node.advertised.entry(name.to_owned());
            advertised.or_insert_with(|| bound.to_string());
            protocols.push(socket);
            addresses.insert(name, bound);
        }
        Ok(Self {
            http,
            protocols,
            addresses,
        })
    }
}

/// Binds a socket on the client runtime, so that this runtime polls it.
async fn bind(
    clients: &Handle,
    protocol: &'static str,
    address: &str,
) -> Result<(TcpListener, SocketAddr), ServerError> {
    let owned = address.to_owned();
    let task = clients.spawn(async move { binding::listen(&owned).await });
    task.await
        .expect("binding doesn't panic, and the client runtime is still running")
        .and_then(|socket| socket.local_addr().map(|bound| (socket, bound)))
        .map_err(|source| ServerError::Listen {
            protocol,
            address: address.to_owned(),
            source,
        })
}

async fn start_node(
    options: &ServerOptions,
    import: Option<&rqlite_data::Takeover>,
) -> Result<Node, ServerError> {
    let mut node = options.node.clone();
    node.has_initial_data = options.seed.is_some();
    #[cfg(target_os = "linux")]
    if node.clock.is_none() {
        node.clock = Some(Arc::new(crate::timerfd_clock::TimerfdClock::start()));
    }
    if let (None, Some(users)) = (&node.join_authorizer, &options.http.users) {
        let (join_as, trusts_peers) = (options.join_as.as_deref(), node.authenticates_peers());
        let authorizer = UserJoinAuthorizer::new(users.clone(), join_as, trusts_peers)?;
        node.join_authorizer = Some(Arc::new(authorizer));
    }
    if let Some(import) = import {
        import.delay_joins(&mut node);
    }
    Ok(Node::start(node).await?)
}

/// Waits for a shutdown signal. Never returns if the server doesn't handle signals.
async fn wait_for_signal(signals: &mut Option<Signals>) {
    match signals {
        Some(signals) => signals.stop().await,
        None => pending().await,
    }
}

/// Waits until the sender of `receiver` is dropped. Never returns if there is none.
async fn wait_for_drop(receiver: &mut Option<watch::Receiver<()>>) {
    match receiver {
        Some(receiver) => while receiver.changed().await.is_ok() {},
        None => pending().await,
    }
}

/// Returns only if the node gives up forming or joining a cluster.
async fn wait_for_join_error(node: &Node) -> NodeError {
    match node.entered().await {
        Err(error) => error,
        Ok(()) => pending().await,
    }
}
