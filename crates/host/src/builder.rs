//! Configures and starts a host.

use crate::directory::{Directory, Kind};
use crate::duties::{self, ClusterWatch, IdentityFile, IdentityWriter, Port, RivalWatch};
use crate::standing::{enter_and_watch, store_cluster_id};
use crate::{Host, HostError, key_expiry};
use sqlrep_access::Trust;
use sqlrep_core::{
    BootstrapPlan, Genesis, KeyLimits, Member, NodeId, PanicAlarm, Parts, Peer, Settings,
    StateMachine, StorageError, Transport,
};
use sqlrep_transport_tcp::{
    Identity, LinkTls, Listener, Options, Sockets, TcpTransport, TlsSockets, sockets_over,
    system_sockets,
};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A node waits for the others for as long as it runs.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

type OpenTransport = Box<dyn FnOnce(NodeId) -> Arc<dyn Transport> + Send + Sync>;

/// The configuration of one node. The same configuration restarts it.
///
/// Starting a node blocks the calling task while it opens the directory. It doesn't wait for the
/// other nodes; the first write or read does. Every node needs either
/// [`cluster`](Self::cluster) or [`join`](Self::join), and 128 MiB of disk space for its log.
#[must_use]
pub struct Builder {
    pub(crate) directory: PathBuf,
    address: String,
    listen: Option<String>,
    join: Vec<String>,
    is_founder: bool,
    sockets: Arc<dyn Sockets>,
    /// Whether the sockets are TCP. Others may have any form of address.
    is_tcp: bool,
    /// Opens the transport that replaces `sockets`.
    own_transport: Option<OpenTransport>,
    secret: Option<PathBuf>,
    allow_unauthenticated: bool,
    tuning: Settings,
    key_limits: KeyLimits,
}

impl Builder {
    /// Describes a node that keeps its data in `directory`, which is created if necessary, and that
    /// the other nodes reach at `address`, such as `10.0.0.1:7001`.
    ///
    /// To listen on an address other than loopback, the node needs a
    /// [`secret_file`](Self::secret_file), unless you call
    /// [`allow_unauthenticated`](Self::allow_unauthenticated).
    pub fn new(directory: impl Into<PathBuf>, address: impl Into<String>) -> Self {
        Self {
            directory: directory.into(),
            address: address.into(),
            listen: None,
            join: Vec::new(),
            is_founder: false,
            sockets: system_sockets(&Options::default()),
            is_tcp: true,
            own_transport: None,
            secret: None,
            allow_unauthenticated: false,
            tuning: Settings::default(),
            key_limits: KeyLimits::default(),
        }
    }

    /// Lists the addresses of all nodes, including this one. They form a cluster once all
    /// of them run. If the cluster exists, a node with an empty directory joins it, and replaces
    /// the member that had its address.
    ///
    /// Keep the list up to date when you add nodes. If all listed nodes have lost their data while
    /// the others are down, they form a new, empty cluster.
    pub fn cluster(self, addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self {
            is_founder: true,
            ..self.join(addresses)
        }
    }

    /// Adds this node as a voter to the existing cluster at any of these addresses.
    pub fn join(mut self, addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        self.join = Vec::from_iter(addresses.into_iter().map(|it| it.as_ref().to_owned()));
        self.is_founder = false;
        self
    }

    /// Listens on `address`, such as `0.0.0.0:7001`, instead of the one that the other nodes use.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Encrypts the traffic between nodes, and admits only nodes whose file has the same secret,
    /// such as the output of `openssl rand -hex 32`. A different secret is reported as an invalid
    /// peer certificate.
    pub fn secret_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.secret = Some(path.into());
        self
    }

    /// Lets the node listen on a network address without a [`secret_file`](Self::secret_file).
    /// Anyone who can connect to that address then has full access.
    pub fn allow_unauthenticated(mut self) -> Self {
        self.allow_unauthenticated = true;
        self
    }

    /// Replaces TCP with your own sockets, or with [`TlsSockets`] that have your certificates.
    /// Without a [`secret_file`](Self::secret_file), they alone decide who can connect.
    pub fn sockets(mut self, sockets: Arc<dyn Sockets>) -> Self {
        (self.sockets, self.is_tcp) = (sockets, false);
        self.own_transport = None;
        self
    }

    /// Replaces TCP with your own [`Transport`], which `open` returns for this node's ID. It must
    /// accept links at this node's address, which can be any text that it understands.
    ///
    /// The host performs its own handshake on each link, and encrypts it if there is a
    /// [`secret_file`](Self::secret_file). The transport therefore only has to pass
    /// [`conformance::transport`](sqlrep_core::conformance::transport). The host closes it.
    pub fn transport(
        mut self,
        open: impl FnOnce(NodeId) -> Arc<dyn Transport> + Send + Sync + 'static,
    ) -> Self {
        self.own_transport = Some(Box::new(open));
        self.is_tcp = false;
        self
    }

    /// Sets Raft's timeouts and limits, such as [`Settings::wide`] for slow disks or networks.
    pub fn tuning(mut self, tuning: Settings) -> Self {
        self.tuning = tuning;
        self
    }

    /// Replaces the limits for idempotency keys in a test. They must be equal on all nodes and at
    /// every start.
    #[doc(hidden)]
    pub fn key_limits(mut self, limits: KeyLimits) -> Self {
        self.key_limits = limits;
        self
    }

    /// Starts a host of the state machine that `open` returns.
    pub(crate) async fn start_with<M: StateMachine>(
        mut self,
        mut kind: Kind,
        open: impl FnOnce(&Directory) -> Result<M, HostError>,
    ) -> Result<Host<M>, HostError> {
        self.check()?;
        if self.is_tcp && !self.allow_unauthenticated {
            duties::check_exposure([Port {
                name: Port::RAFT,
                address: self.listen.as_ref().unwrap_or(&self.address).clone(),
                authenticates: self.secret.is_some(),
            }])?;
        }
        kind.settings = key_expiry::switched(kind.settings.as_bytes(), true)?;
        kind.capabilities.key_expiry = true;
        kind.capabilities.key_ages = true;
        let tls = self.load_secret()?;
        let directory = Directory::lock(&self.directory).await?;
        duties::check_not_superseded(&*directory.disk)?;
        if let Some(open) = self.own_transport.take() {
            self.sockets = sockets_over(open(directory.identify(&kind, &self.address)?.node));
        }
        if let Some(tls) = tls {
            self.sockets = Arc::new(TlsSockets::over(self.sockets, tls));
        }
        // A new directory is named after its address, so a wrong address should fail first.
        let listen = self.listen.as_ref().unwrap_or(&self.address);
        let listener = duties::bind(&*self.sockets, listen).await?;
        let identity = directory.identify(&kind, &self.address)?;
        let machine = Arc::new(open(&directory)?);
        let Directory { disk, env, .. } = &directory;
        let options = sqlrep_raft_log::Options::default();
        let (log, log_failure) =
            duties::open_log(disk, env, options, &identity, StorageError::clone)?;
        duties::check_log_present(&*log, &*machine, &identity)?;

        // The transport and the member adopt this alarm.
        let alarm = PanicAlarm::default();
        let tcp = alarm.enter(|| self.start_handshakes(listener, &identity, &kind));
        let (plan, settings) = (self.plan(&identity), self.settings(&kind));
        let request_bytes_max = settings.request_bytes_max;
        let parts = Parts {
            node: identity.node,
            directory: identity.directory,
            machine: machine.clone(),
            log: log.clone(),
            transport: tcp.clone(),
            service: Arc::new(key_expiry::Service {
                complete_settings: kind.complete_settings,
            }),
            genesis: Some(Genesis {
                cluster: identity.proposed,
                settings: plan.settings.clone(),
            }),
            keys: self.key_limits,
            env: env.clone(),
            settings,
        };
        let member = alarm.watch(Box::pin(Member::start(parts))).await;
        let member = member.map_err(|error| duties::explain_start_failure(&log, error))?;

        let mut tasks = JoinSet::new();
        let cluster = ClusterWatch::new(member.membership(), Some(tcp.clone()));
        let (id_sender, stored_id) = watch::channel(identity.cluster);
        let writer = IdentityWriter::start(&*env.executor, disk.clone(), identity, Clone::clone);
        tasks.spawn(alarm.watch(store_cluster_id(cluster, writer, id_sender)));
        let upgrade = key_expiry::turn_on_after_upgrade(member.clone(), tcp.clone());
        tasks.spawn(alarm.watch(upgrade));
        let (sender, standing) = watch::channel(None);
        let rivals = RivalWatch::new(&member, &tcp, disk, env);
        tasks.spawn(alarm.watch(enter_and_watch(rivals, plan, stored_id, sender)));
        Ok(Host {
            member,
            machine,
            tcp,
            log,
            log_failure,
            standing,
            tasks,
            request_bytes_max,
            directory,
        })
    }

    fn load_secret(&self) -> Result<Option<LinkTls>, HostError> {
        let Some(secret) = self.secret.clone() else {
            return Ok(None);
        };
        let tls = LinkTls::mutual(sqlrep_access::Identity::Secret(secret), Trust::default());
        tls.map(Some)
            .map_err(|error| HostError::Invalid(error.to_string()))
    }

    pub(crate) fn check(&self) -> Result<(), HostError> {
        let address = &self.address;
        let is_wildcard = address
            .parse()
            .is_ok_and(|it: SocketAddr| it.ip().is_unspecified());
        if is_wildcard || address.ends_with(":0") {
            return Err(HostError::Invalid(format!(
                "the other nodes can't reach this node at {address}; name a host and a fixed port, \
                 and pass a wildcard address to Builder::listen"
            )));
        }
        if self.join.is_empty() {
            let what = "list the nodes in Builder::cluster, even if this is the only one";
            return Err(HostError::Invalid(what.to_owned()));
        }
        let mut all = self.join.iter().chain([address]);
        if let Some(invalid) = all.find(|it| self.is_tcp && !is_host_and_port(it)) {
            let what = format!("invalid address {invalid:?}: expected HOST:PORT");
            return Err(HostError::Invalid(what));
        }
        if self.is_founder && !self.join.contains(address) {
            return Err(HostError::Invalid(format!(
                "the cluster's addresses {:?} lack this node's address {address}; list it, or use \
                 Builder::join to add a node to an existing cluster",
                self.join
            )));
        }
        Ok(())
    }

    fn start_handshakes(
        &self,
        listener: Box<dyn Listener>,
        identity: &IdentityFile,
        kind: &Kind,
    ) -> Arc<TcpTransport> {
        let own = Identity {
            node: identity.node,
            directory: identity.directory,
            mode: identity.mode.clone(),
            engine: kind.engine.0.clone(),
            engine_digest: kind.engine.1,
            release: kind
                .capabilities
                .encode(concat!("v", env!("CARGO_PKG_VERSION")), None),
        };
        let cluster = (identity.cluster, Some(Box::new(duties::check_release) as _));
        let sockets = self.sockets.clone();
        TcpTransport::in_cluster(sockets, listener, own, cluster, Options::default())
    }

    /// Returns this node as the other members know it.
    pub(crate) fn peer(&self, identity: &IdentityFile) -> Peer {
        let peer = Peer {
            raft: self.address.clone(),
            directory: identity.directory,
            ..Peer::default()
        };
        peer.with_node_name(identity.node)
    }

    fn plan(&self, identity: &IdentityFile) -> BootstrapPlan {
        let founders = u32::try_from(self.join.len()).unwrap_or(u32::MAX);
        BootstrapPlan {
            own: (identity.node, self.peer(identity)),
            join: self.join.clone(),
            expect: self.is_founder.then_some(founders),
            voter: true,
            mode: identity.mode.clone(),
            settings: identity.settings.clone().into(),
            wait_max: JOIN_WAIT_MAX,
        }
    }

    fn settings(&self, kind: &Kind) -> Settings {
        let mut settings = self.tuning.clone();
        let rejoin_wait_ms = u64::try_from(duties::REJOIN_WAIT.as_millis()).unwrap_or(u64::MAX);
        settings.rejoin_wait_ms = settings.rejoin_wait_ms.max(rejoin_wait_ms);
        // A member that has moved is known by the name of its first address.
        settings.node_id_is_random = true;
        settings.request_bytes_max = settings.request_bytes_max.min(kind.request_bytes_max);
        settings
    }
}

fn is_host_and_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains(['/', ' ', ',']) && port.parse::<u16>().is_ok()
    })
}
