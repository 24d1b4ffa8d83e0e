//! Starts a node on an open data directory: the Raft member, readers, client service and background
//! tasks.

use crate::admin::Facts;
use crate::advertised::AdvertisedAddresses;
use crate::authorize::Authorizer;
use crate::backup::{self, Running, Shared, Tracker};
use crate::belong::{Follower, enter};
use crate::files::{Loading, ScratchRoom};
use crate::front::{By, Front};
use crate::identity::Keeper;
use crate::machine::{Machine, Member};
use crate::mirror::{self, Shown};
use crate::node::{Entering, Node};
use crate::open::{Opened, open};
use crate::options::Net;
use crate::peer::{self, Ask, Description};
use crate::probe::Probes;
use crate::session::{Ground, Manner, Registry, Told};
use crate::{NodeError, NodeOptions, leave, rules};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use sqlrep_core::{
    BootstrapPlan, Genesis, LogStore, MemberError, NodeId, Parts, Peer, PeerService, ReadError,
    Transport,
};
use sqlrep_env::{Latency, Room};
use sqlrep_replica::{ReaderOptions, Readers};
use sqlrep_transport_tcp::{Encrypted, Sockets, TcpTransport};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Handles requests from other nodes once this node has fully started.
#[derive(Default)]
struct Desk {
    front: OnceLock<Weak<Front>>,
    /// `None` if no join authorizer is configured, in which case every node is authorized.
    authorizer: Option<Authorizer>,
}

impl Desk {
    /// Responds to `request`. `voucher` is `Some` if `from` is not a voter.
    async fn respond(&self, from: NodeId, voucher: Option<Bytes>, ask: Bytes) -> peer::Answer {
        let Some(front) = self.front.get().and_then(Weak::upgrade) else {
            return peer::Answer::Refused(peer::NOT_SERVING.to_owned());
        };
        let ask = match peer::decode(&ask) {
            Ok(ask) => ask,
            Err(what) => return peer::Answer::Refused(what),
        };
        if let (Some(authorizer), Some(voucher)) = (&self.authorizer, voucher)
            && let Some(rejection) = authorizer.rejection(from, &voucher, &ask).await
        {
            return rejection;
        }
        answer(&front, ask).await
    }
}

#[async_trait]
impl PeerService for Desk {
    async fn call(&self, from: NodeId, ask: Bytes) -> Bytes {
        peer::encode(&self.respond(from, None, ask).await)
    }

    async fn call_from_non_voter(&self, from: NodeId, voucher: Bytes, ask: Bytes) -> Bytes {
        peer::encode(&self.respond(from, Some(voucher), ask).await)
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

    async fn unclaimed(&self, from: NodeId, answer: Bytes) {
        let Ok(peer::Answer::Session(Ok(Told::Opened(session)))) = peer::decode(&answer) else {
            return;
        };
        if let Some(front) = self.front.get().and_then(Weak::upgrade)
            && session.owner() == from
        {
            front.abandon(session);
        }
    }
}

async fn answer(front: &Front, ask: Ask) -> peer::Answer {
    match ask {
        Ask::Describe => peer::Answer::Describe(front.facts.description.clone()),
        Ask::Session { session, call } => {
            peer::Answer::Session(front.sessions.call(session, call).await)
        }
        Ask::Open { options } => {
            let opened = front
                .open_here(&options, Manner::of(front.ground.mode))
                .await;
            peer::Answer::Session(opened.map(Told::Opened))
        }
        Ask::LegacyAddress => front.facts.advertised.respond_legacy(),
        Ask::Address { protocol } => front.facts.advertised.respond(&protocol),
        Ask::Load(step) => peer::Answer::Loaded(front.load_here(step).await),
        Ask::BackedUp {
            index,
            in_a_hurry,
            wait_max,
        } => front.backed_up_here(index, in_a_hurry, wait_max).await,
        Ask::Query {
            request,
            level,
            bound,
            run_max,
        } => {
            let here = front.query_here(&request, level, bound, run_max, By::Worker);
            let here = here.await;
            // Do not forward the query again. The requesting node looks up the new leader itself.
            let elsewhere = |leader| ReadError::NotLeader {
                leader: Some(leader),
            };
            peer::Answer::Query(here.and_then(|outcome| outcome.map_err(elsewhere)))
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
    Box::pin(started(options))
}

async fn started(options: NodeOptions) -> Result<Node, NodeError> {
    let opened = open(&options)?;
    let network = network(&options, &opened).await?;
    let plan = plan(&options, &opened, &network.peer)?;
    // Create the tracker before any entry is applied, so that it misses no change.
    let tracker = options
        .backup
        .is_some()
        .then(|| Tracker::new(opened.store.clone()));
    let desk = Arc::new(Desk {
        front: OnceLock::new(),
        authorizer: options.door.clone().map(|door| Authorizer {
            node: opened.identity.node,
            door,
            tcp: network.tcp.clone(),
        }),
    });
    let parts = parts(&options, &opened, &network, desk.clone());
    let member = Box::pin(Member::start(parts)).await;
    let member = member.map_err(|error| cause(&opened, error))?;
    rules::follow(
        &opened.machine,
        options.rules_max,
        &member,
        network.tcp.as_ref(),
    );
    crate::sql_memory::follow(&opened.replica, &member, network.tcp.as_ref());
    let front = Arc::new(front(&options, &opened, &network, member)?);
    desk.front
        .set(Arc::downgrade(&front))
        .expect("the service is set only here");
    Ok(run(&options, opened, network, plan, front, tracker))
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

fn front(
    options: &NodeOptions,
    opened: &Opened,
    network: &Network,
    member: Member,
) -> Result<Front, NodeError> {
    let agreed = opened.agreed.clone();
    let pool = ReaderOptions {
        readers: options.readers,
        queue_max: options.read_queue_max,
    };
    let readers =
        Readers::start(&opened.replica, &agreed.get().sql, pool).map_err(NodeError::database)?;
    let (replica, env) = (opened.replica.clone(), opened.env.clone());
    let ground = Ground::new(
        member.clone(),
        replica,
        env,
        agreed.clone(),
        opened.identity.mode,
        Room::new(usize::try_from(options.read_bytes_max).unwrap_or(usize::MAX)),
    );
    Ok(Front {
        member,
        readers,
        sessions: Registry::new(opened.identity.node, opened.env.clone()),
        ground: Arc::new(ground),
        env: opened.env.clone(),
        agreed,
        facts: facts(options, opened, network),
        loading: Loading::default(),
        probes: Probes::default(),
        writes: Latency::default(),
        queries: Latency::default(),
    })
}

fn facts(options: &NodeOptions, opened: &Opened, network: &Network) -> Facts {
    let (identity, peer) = (&opened.identity, &network.peer);
    Facts {
        node: identity.node,
        directory: identity.directory,
        directory_path: options.directory.display().to_string(),
        scratch: ScratchRoom {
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
        store: opened.store.clone(),
        replica: opened.replica.clone(),
        log: opened.log.clone(),
        replay: opened.replay,
        tcp: network.tcp.clone(),
        mismatches: {
            let machine = opened.machine.clone();
            Arc::new(move || sqlrep_replica::Mode::checksum_mismatches(&*machine))
        },
        mirror: options.mirror.is_some().then(Arc::<Shown>::default),
        backup: options
            .backup
            .as_ref()
            .map(|backup| Arc::new(Shared::new(backup.store.name()))),
        auto_backup: watch::Sender::new(None),
        started: opened.env.clock.now(),
        started_wall: opened.env.clock.wall(),
    }
}

fn run(
    options: &NodeOptions,
    opened: Opened,
    network: Network,
    plan: BootstrapPlan,
    front: Arc<Front>,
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
        ..
    } = opened;
    let (member, mut tasks) = (front.member.clone(), JoinSet::new());
    let settings = identity.settings.clone();
    let (unfit, unfit_heard) = watch::channel(None);
    let follower = Follower {
        belongs: member.membership(),
        tcp: network.tcp,
        noted: identity.cluster,
        settings: settings.clone(),
        keeper: Keeper::start(&*env.executor, disk.clone(), identity),
        is_pair: false,
        failed: unfit,
    };
    tasks.spawn(follower.run());
    if let (Some(path), Some(shown)) = (&options.mirror, &front.facts.mirror) {
        let (store, executor) = (replica.store().clone(), env.executor.clone());
        let (member, shown) = (member.clone(), shown.clone());
        tasks.spawn(mirror::follow(member, store, path.clone(), shown, executor));
    }
    let backup = (options.backup.clone())
        .zip(front.facts.backup.clone())
        .zip(tracker)
        .map(|((backup, shared), tracker)| {
            Running::start(backup::Keeper {
                member: member.clone(),
                backup,
                takeover: options.backup_takeover.clone(),
                tracker: Arc::new(tracker),
                shared,
                env: env.clone(),
            })
        });
    let (sender, entering) = watch::channel(Entering::Waiting);
    tasks.spawn(enter(member, plan, settings, sender));
    Node {
        front,
        machine,
        replica,
        log,
        env,
        entering,
        failed: [failed, unfit_heard],
        raft_address: network.peer.raft,
        tasks,
        backup,
        disk,
        lock,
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
    let surrounding = options.surroundings.as_ref().map(|own| &own.network);
    let (tcp, transport, listened) = if let Some(Net::Links(links)) = surrounding {
        (None, links.clone(), options.raft_address.clone())
    } else {
        let tcp = listen(options, opened, surrounding).await?;
        let address = tcp.local_addr().to_string();
        (Some(tcp.clone()), tcp as Arc<dyn Transport>, address)
    };
    let peer = Peer {
        raft: options.raft_advertised.clone().unwrap_or(listened),
        http: options.http_advertised.clone(),
        directory: opened.identity.directory,
    }
    .of(opened.identity.node);
    Ok(Network {
        tcp,
        transport,
        peer,
    })
}

async fn listen(
    options: &NodeOptions,
    opened: &Opened,
    network: Option<&Net>,
) -> Result<Arc<TcpTransport>, NodeError> {
    let identity = sqlrep_transport_tcp::Identity {
        node: opened.identity.node,
        directory: opened.identity.directory,
        mode: opened.identity.mode.to_string(),
        engine: opened.engine.source_id.clone(),
        engine_digest: opened.engine.fingerprint,
        release: rules::told(options.rules_max, options.sql_memory_bytes_max),
    };
    let (address, limits) = (
        &options.raft_address,
        sqlrep_transport_tcp::Options::default(),
    );
    let refused = |source| NodeError::Listen {
        address: address.clone(),
        source,
    };
    let sockets = match network {
        Some(Net::Sockets(sockets)) => sockets.clone(),
        _ => sqlrep_transport_tcp::machine(&limits),
    };
    let sockets: Arc<dyn Sockets> = match &options.tls {
        Some(tls) => Arc::new(Encrypted::over(sockets, tls.clone())),
        None => sockets,
    };
    let listener = sockets.listen(address).await.map_err(refused)?;
    let tcp = TcpTransport::on(sockets, listener, identity, limits);
    // The cluster ID is known from the identity file, but the members only once the log is read.
    tcp.belongs_to(opened.identity.cluster, BTreeMap::new());
    Ok(tcp)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::AskError;

    #[tokio::test]
    async fn starting_node_counts_as_unreachable() {
        let node = NodeId::new(2).unwrap();
        let said = Desk::default()
            .call(node, peer::encode(&Ask::Describe))
            .await;
        let error = peer::answered(node, &said).unwrap_err();
        assert!(matches!(error, AskError::Unreachable { .. }), "{error}");
        // That is safe to retry, whereas an undecodable response may mean that the request ran.
        assert_eq!(error.retry(), sqlrep_core::Retry::Safe);
        let error = peer::answered(node, &[2, 1]).unwrap_err();
        assert_eq!(error, AskError::Mismatch { node });
    }
}
