//! Starts a node on an open data directory: the Raft member, readers, client service and background
//! tasks.

use crate::admin::NodeInfo;
use crate::advertised::AdvertisedAddresses;
use crate::authorize::Authorizer;
use crate::backup::{self, BackupState, BackupThread, Tracker};
use crate::changes::Feed;
use crate::extensions::{self, ExtensionState};
use crate::files::{Loading, ScratchSpace};
use crate::identity::IdentityWriter;
use crate::initial_data::{self, LocalState};
use crate::machine::{Machine, Member};
use crate::membership_watcher::{MembershipWatcher, join_cluster};
use crate::mirror::{self, MirrorStatus};
use crate::node::{JoinState, Node};
use crate::open::{Opened, explain_denial, open};
use crate::options::Net;
use crate::pages::{PagesState, PagesStop};
use crate::peer::{self, Description, PeerRequest, PeerResponse};
use crate::probe::Probes;
use crate::recovery::peers;
use crate::service::{NodeService, RunOn};
use crate::session::{Registry, SessionContext, SessionResponse};
use crate::{NodeError, NodeOptions, leave, rendezvous, rules};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use sqlrep_core::{
    BootstrapPlan, Genesis, LogStore, MemberError, NodeId, Parts, Peer, PeerService, ReadError,
    Transport,
};
use sqlrep_env::{Latency, MemoryBudget};
use sqlrep_replica::{ReaderOptions, Readers};
use sqlrep_transport_tcp::TcpTransport;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Handles requests from other nodes once this node has fully started.
#[derive(Default)]
struct PeerHandler {
    service: OnceLock<Weak<NodeService>>,
    /// `None` if no join authorizer is configured, in which case every node is authorized.
    authorizer: Option<Authorizer>,
}

impl PeerHandler {
    /// Responds to `request`. `voucher` is `Some` if `from` is not a voter.
    async fn respond(&self, from: NodeId, voucher: Option<Bytes>, request: Bytes) -> PeerResponse {
        let Some(service) = self.service.get().and_then(Weak::upgrade) else {
            return PeerResponse::Rejected(peer::NOT_SERVING.to_owned());
        };
        let request = match peer::decode(&request) {
            Ok(request) => request,
            Err(what) => return PeerResponse::Rejected(what),
        };
        if let (Some(authorizer), Some(voucher)) = (&self.authorizer, voucher)
            && let Some(rejection) = authorizer.rejection(from, &voucher, &request).await
        {
            return rejection;
        }
        dispatch(&service, request).await
    }
}

#[async_trait]
impl PeerService for PeerHandler {
    async fn call(&self, from: NodeId, request: Bytes) -> Bytes {
        peer::encode(&self.respond(from, None, request).await)
    }

    async fn call_from_non_voter(&self, from: NodeId, voucher: Bytes, request: Bytes) -> Bytes {
        peer::encode(&self.respond(from, Some(voucher), request).await)
    }

    fn pass(&self) -> Bytes {
        let pass = self.authorizer.as_ref().map(|own| own.door.pass());
        pass.unwrap_or_default().into()
    }

    async fn admits(&self, pass: Bytes, voter: bool) -> Result<(), String> {
        match &self.authorizer {
            Some(authorizer) => authorizer.door.admits(&pass, voter).await,
            None => Ok(()),
        }
    }

    fn voucher(&self, to: NodeId, with_pass: bool) -> Bytes {
        let voucher = self
            .authorizer
            .as_ref()
            .map(|own| own.voucher(to, with_pass));
        voucher.unwrap_or_default()
    }

    async fn authorize(&self, from: NodeId, voucher: Bytes) -> Result<(), String> {
        match &self.authorizer {
            Some(authorizer) => authorizer.authorize(from, &voucher).await,
            None => Ok(()),
        }
    }

    fn genesis_settings(&self, agreed: Bytes) -> Option<Bytes> {
        Some(self.service.get()?.upgrade()?.genesis_settings(&agreed))
    }

    async fn unclaimed(&self, from: NodeId, response: Bytes) {
        let Ok(PeerResponse::Session(Ok(SessionResponse::Opened(session)))) =
            peer::decode(&response)
        else {
            return;
        };
        if let Some(service) = self.service.get().and_then(Weak::upgrade)
            && session.owner() == from
        {
            service.abandon(session);
        }
    }
}

async fn dispatch(service: &NodeService, request: PeerRequest) -> PeerResponse {
    match request {
        PeerRequest::Describe => PeerResponse::Describe(service.info.description.clone()),
        PeerRequest::Session { session, call } => {
            PeerResponse::Session(service.sessions.call(session, call).await)
        }
        PeerRequest::Open { options } => {
            let opened = service.open_as_leader(&options, None).await;
            PeerResponse::Session(opened.map(SessionResponse::Opened))
        }
        PeerRequest::OpenWriter { options, wait } => {
            let opened = service.open_as_leader(&options, Some(wait)).await;
            PeerResponse::Session(opened.map(SessionResponse::Opened))
        }
        PeerRequest::Writer(call) => PeerResponse::Writer(service.serve_writer_call(call).await),
        PeerRequest::Changes(call) => PeerResponse::Changes(service.feed.serve(call).await),
        PeerRequest::LegacyAddress => service.info.advertised.respond_legacy(),
        PeerRequest::Address { protocol } => service.info.advertised.respond(&protocol),
        PeerRequest::Load(step) => PeerResponse::Loaded(service.load_locally(step).await),
        PeerRequest::Compact { wait_max } => {
            PeerResponse::Loaded(service.compact_as_leader(wait_max).await)
        }
        PeerRequest::BackedUp {
            index,
            urgent,
            wait_max,
        } => service.serve_backup_status(index, urgent, wait_max).await,
        PeerRequest::Query {
            request,
            level,
            bound,
            run_max,
        } => {
            let here = service.query_locally(&request, level, bound, run_max, RunOn::Worker);
            let here = here.await;
            // Do not forward the query again. The requesting node looks up the new leader itself.
            let elsewhere = |leader| ReadError::NotLeader {
                leader: Some(leader),
            };
            PeerResponse::Query(here.and_then(|outcome| outcome.map_err(elsewhere)))
        }
    }
}

/// The transport to other nodes, and this node's own addresses.
struct Network {
    /// `None` if the application supplied its own transport.
    tcp: Option<Arc<TcpTransport>>,
    transport: Arc<dyn Transport>,
    peer: Peer,
}

/// Implements [`Node::start`]. The `node` module explains why this returns a boxed future.
pub(crate) fn start(options: NodeOptions) -> BoxFuture<'static, Result<Node, NodeError>> {
    Box::pin(async move {
        let mut options = options;
        options.check()?;
        let prepared = peers::prepare(&mut options).await;
        let has_peers_file = prepared.map_err(|error| explain_denial(&options, error))?;
        let mut node = Box::pin(start_node(options)).await?;
        if has_peers_file {
            let (disk, state) = (node.disk.clone(), node.join_state.clone());
            node.tasks.spawn(peers::retire_once_entered(disk, state));
        }
        Ok(node)
    })
}

async fn start_node(mut options: NodeOptions) -> Result<Node, NodeError> {
    let opened = open(&options)?;
    extensions::announce(&opened.extensions, &mut options);
    let network = network(&options, &opened).await?;
    let plan = plan(&options, &opened, &network.peer)?;
    // Create the tracker before any entry is applied, so that it misses no change.
    let tracker = options
        .backup
        .is_some()
        .then(|| Tracker::new(opened.store.clone()));
    let handler = Arc::new(PeerHandler {
        service: OnceLock::new(),
        authorizer: options.door.clone().map(|door| Authorizer {
            node: opened.identity.node,
            door,
            tcp: network.tcp.clone(),
        }),
    });
    let parts = parts(&options, &opened, &network, handler.clone());
    let member = Box::pin(Member::start(parts)).await;
    let member = member.map_err(|error| cause(&opened, error))?;
    rules::follow(
        &opened.machine,
        options.rules_max,
        &member,
        network.tcp.as_ref(),
    );
    crate::sql_memory::follow(&opened.replica, &member, network.tcp.as_ref());
    let service = Arc::new(build_service(&options, &opened, &network, member)?);
    for handle in [&handler.service, &service.loading.service] {
        let set = handle.set(Arc::downgrade(&service));
        set.expect("the service is set only here");
    }
    Ok(run(&options, opened, network, plan, service, tracker))
}

/// Returns the root cause of a failure to start Raft. Raft reduces storage errors to text, so the
/// log's own error is preferred.
fn cause(opened: &Opened, error: MemberError) -> NodeError {
    match opened.log.failed() {
        Some(failed) => NodeError::Log {
            source: Box::new(failed),
        },
        None => error.into(),
    }
}

fn parts(
    options: &NodeOptions,
    opened: &Opened,
    network: &Network,
    service: Arc<dyn PeerService>,
) -> Parts<Machine> {
    let identity = &opened.identity;
    Parts {
        node: identity.node,
        directory: identity.directory,
        machine: opened.machine.clone(),
        log: opened.log.clone() as Arc<dyn LogStore>,
        transport: network.transport.clone(),
        service,
        genesis: Some(Genesis {
            cluster: identity.proposed,
            settings: identity.settings.encode().into(),
        }),
        keys: identity.settings.keys(),
        env: opened.env.clone(),
        settings: options.settings(),
    }
}

fn build_service(
    options: &NodeOptions,
    opened: &Opened,
    network: &Network,
    member: Member,
) -> Result<NodeService, NodeError> {
    let shared_settings = opened.shared_settings.clone();
    let pool = ReaderOptions {
        readers: options.readers,
        queue_max: options.read_queue_max,
    };
    let readers = Readers::start(&opened.replica, &shared_settings.get().sql, pool)
        .map_err(NodeError::database)?;
    let (replica, env) = (opened.replica.clone(), opened.env.clone());
    let context = SessionContext::new(
        member.clone(),
        replica,
        env,
        shared_settings.clone(),
        opened.identity.mode,
        MemoryBudget::new(usize::try_from(options.read_bytes_max).unwrap_or(usize::MAX)),
        readers.inline_writes(&opened.replica),
    );
    let (node, recorder) = (opened.identity.node, opened.recorder.clone());
    Ok(NodeService {
        feed: Feed::new(node, member.clone(), recorder, &opened.env),
        member,
        readers,
        sessions: Registry::new(opened.identity.node, opened.env.clone()),
        context: Arc::new(context),
        env: opened.env.clone(),
        shared_settings,
        info: node_info(options, opened, network),
        pages: PagesState::new(&opened.store, &opened.env),
        loading: Loading::default(),
        initial_data: LocalState::open(options, opened)?,
        probes: Probes::default(),
        digests: crate::writes::DigestHistory::new(opened.identity.cluster.0 != 0),
        writes: Latency::default(),
        queries: Latency::default(),
    })
}

fn node_info(options: &NodeOptions, opened: &Opened, network: &Network) -> NodeInfo {
    let (identity, peer) = (&opened.identity, &network.peer);
    NodeInfo {
        node: identity.node,
        directory: identity.directory,
        directory_path: options.directory.display().to_string(),
        scratch: ScratchSpace {
            store: opened.store.clone(),
            directory: match options.surroundings {
                None => Some(options.directory.clone()),
                Some(_) => options.scratch_directory.clone(),
            },
        },
        mode: identity.mode,
        description: Description {
            http_address: peer.http_address().to_owned(),
            release: crate::RELEASE.to_owned(),
        },
        advertised: AdvertisedAddresses::new(options),
        raft_address: peer.raft.clone(),
        node_tls: options.tls.as_ref().map(|tls| sqlrep_service::NodeTls {
            plain_too: tls.plain_too,
        }),
        engine: opened.engine.clone(),
        extensions: ExtensionState::new(opened.extensions.clone()),
        store: opened.store.clone(),
        replica: opened.replica.clone(),
        log: opened.log.clone(),
        replay: opened.replay,
        tcp: network.tcp.clone(),
        mismatches: {
            let machine = opened.machine.clone();
            Arc::new(move || sqlrep_replica::Mode::checksum_mismatches(&*machine))
        },
        mirror: options.mirror.is_some().then(Arc::<MirrorStatus>::default),
        backup: options
            .backup
            .as_ref()
            .map(|backup| Arc::new(BackupState::new(backup.store.name()))),
        auto_backup: watch::Sender::new(None),
        tasks: watch::Sender::default(),
        is_configuring: AtomicBool::new(opened.setting_options.has_pending()),
        rules_max: options.rules_max,
        started: opened.env.clock.now(),
        started_wall: opened.env.clock.wall(),
    }
}

fn run(
    options: &NodeOptions,
    opened: Opened,
    network: Network,
    plan: BootstrapPlan,
    service: Arc<NodeService>,
    tracker: Option<Tracker>,
) -> Node {
    let Opened {
        disk,
        env,
        lock,
        identity,
        log,
        replica,
        machine,
        failed,
        setting_options,
        ..
    } = opened;
    let (member, mut tasks) = (service.member.clone(), JoinSet::new());
    let settings = identity.settings.clone();
    let awaits_calls = plan.join.is_empty() && log.state().last.is_none();
    let called = network.tcp.clone().filter(|_| awaits_calls);
    let (settings_failure, settings_failed) = watch::channel(None);
    let watcher = MembershipWatcher {
        membership: member.membership(),
        tcp: network.tcp,
        stored_id: identity.cluster,
        settings: settings.clone(),
        identity_writer: Arc::new(IdentityWriter::start(
            &*env.executor,
            disk.clone(),
            identity,
        )),
        has_two_voters: false,
        failed: settings_failure,
    };
    tasks.spawn(setting_options.apply(service.clone(), watcher.identity_writer.clone()));
    tasks.spawn(watcher.run());
    tasks.spawn(service.feed.clone().run());
    tasks.spawn(extensions::follow(service.clone()));
    tasks.spawn(initial_data::watch(service.clone()));
    if let (Some(path), Some(status)) = (&options.mirror, &service.info.mirror) {
        let (store, executor) = (replica.store().clone(), env.executor.clone());
        let (member, status) = (member.clone(), status.clone());
        tasks.spawn(mirror::follow(
            member,
            store,
            path.clone(),
            status,
            executor,
        ));
    }
    let backup = (options.backup.clone())
        .zip(service.info.backup.clone())
        .zip(tracker)
        .map(|((backup, shared), tracker)| {
            BackupThread::start(backup::BackupManager {
                member: member.clone(),
                backup,
                takeover: options.backup_takeover.clone(),
                tracker: Arc::new(tracker),
                tasks: service.info.tasks.clone(),
                shared,
                env: env.clone(),
            })
        });
    let (sender, join_state) = watch::channel(JoinState::Waiting);
    tasks.spawn(join_cluster(member, plan, settings, called, sender));
    Node {
        service,
        machine,
        replica,
        log,
        env,
        join_state,
        failed: [failed, settings_failed],
        raft_address: network.peer.raft,
        tasks,
        pages_stop: PagesStop::new(),
        backup,
        last_node: Default::default(),
        disk,
        _lock: lock,
        left: AtomicBool::new(false),
        forms_alone: options.forms_alone(),
    }
}

fn plan(options: &NodeOptions, opened: &Opened, peer: &Peer) -> Result<BootstrapPlan, NodeError> {
    let mut plan = BootstrapPlan {
        own: (opened.identity.node, peer.clone()),
        join: options.join.clone(),
        expect: options.bootstrap_expect,
        voter: options.voter,
        mode: opened.identity.mode.to_string(),
        settings: opened.identity.settings.encode().into(),
        wait_max: options.enter_wait_max,
    };
    if options.forms_alone() {
        let members = leave::former_members(&*opened.disk, opened.identity.cluster)?;
        if !members.is_empty() {
            tracing::warn!(
                ?members,
                "this node has left its cluster and is rejoining it; to form a new cluster \
                 instead, delete the file rejoin in the data directory"
            );
            (plan.join, plan.expect) = (members, None);
        }
    }
    Ok(plan)
}

/// Sets up the transport: TCP, unless the options supply a custom network.
async fn network(options: &NodeOptions, opened: &Opened) -> Result<Network, NodeError> {
    let custom_network = options.surroundings.as_ref().map(|own| &own.network);
    let (tcp, transport, listened) = if let Some(Net::Links(links)) = custom_network {
        (None, links.clone(), options.raft_address.clone())
    } else {
        let tcp = listen(options, opened).await?;
        let address = tcp.local_addr().to_string();
        (Some(tcp.clone()), tcp as Arc<dyn Transport>, address)
    };
    let peer = Peer {
        raft: options.raft_advertised.clone().unwrap_or(listened),
        http: options.http_advertised.clone(),
        directory: opened.identity.directory,
    }
    .with_node_name(opened.identity.node);
    Ok(Network {
        tcp,
        transport,
        peer,
    })
}

async fn listen(options: &NodeOptions, opened: &Opened) -> Result<Arc<TcpTransport>, NodeError> {
    let identity = sqlrep_transport_tcp::Identity {
        node: opened.identity.node,
        directory: opened.identity.directory,
        mode: opened.identity.mode.to_string(),
        engine: opened.engine.source_id.clone(),
        engine_digest: opened.engine.fingerprint,
        release: rendezvous::release(options),
    };
    let (sockets, listener) = rendezvous::bind(options).await?;
    let limits = sqlrep_transport_tcp::Options::default();
    let tcp = TcpTransport::with_sockets(sockets, listener, identity, limits);
    let settings = opened.shared_settings.clone();
    tcp.set_release_check(move |release| rules::check_release(release, &settings.get()));
    // The cluster ID comes from the identity file. The members are unknown until the log is read.
    tcp.set_cluster(opened.identity.cluster, BTreeMap::new());
    Ok(tcp)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::PeerError;

    #[tokio::test]
    async fn starting_node_counts_as_unreachable() {
        let node = NodeId::new(2).unwrap();
        let response = PeerHandler::default()
            .call(node, peer::encode(&PeerRequest::Describe))
            .await;
        let error = peer::decode_response(node, &response).unwrap_err();
        assert!(matches!(error, PeerError::Unreachable { .. }), "{error}");
        // An unreachable node is safe to retry, whereas an undecodable response may mean that the
        // request ran.
        assert_eq!(error.retry(), sqlrep_core::Retry::Safe);
        let error = peer::decode_response(node, &[2, 1]).unwrap_err();
        assert_eq!(error, PeerError::Mismatch { node });
    }
}
