//! Starts a node on an open data directory: the Raft member, readers, client service and background
//! tasks.

use super::assemble::node_service;
use super::handle::Node;
use super::open::{Opened, explain_denial, open};
use crate::cluster::{
    MembershipWatcher, RetentionOption, apply_safe_defaults, join_cluster, leaves_time_zone_open,
};
use crate::directory::{Identity, IdentityWriter, leave};
use crate::recovery::peers;
use crate::service::{NodeService, PeerHandler};
use crate::{
    JoinState, Net, NodeError, NodeOptions, extensions, initial_data, rendezvous, stale_indexes,
};
use futures_util::future::BoxFuture;
use sqlrep_core::{
    BootstrapPlan, Genesis, LogStore, PanicAlarm, Parts, Peer, PeerService, Transport,
};
use sqlrep_engine::machine::{Kind, Machine, start_member};
use sqlrep_engine::peer::{Authorizer, Peers, rules};
use sqlrep_feed::mirror;
use sqlrep_host::duties::{self, ClusterWatch, RivalWatch};
use sqlrep_page_server::PagesStop;
use sqlrep_transport_tcp::TcpTransport;
use sqlrep_uploader::{self as backup, BackupThread, NamedTracker, RetentionChanges, Tracker};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The transport to other nodes, and this node's own addresses.
struct Network {
    /// `None` if the application supplied its own transport.
    tcp: Option<Arc<TcpTransport>>,
    transport: Arc<dyn Transport>,
    peer: Peer,
}

impl Node {
    /// Opens the data directory and starts the node. Forming or joining a cluster continues in the
    /// background; [`entered`](Self::entered) waits for it. Opening the directory syncs files,
    /// which blocks the calling task. If the directory contains `raft/peers.json`, this call may
    /// first wait for the other nodes that the file lists.
    ///
    /// # Errors
    ///
    /// See [`NodeError`].
    pub async fn start(options: NodeOptions) -> Result<Self, NodeError> {
        start(options).await
    }
}

/// Implements [`Node::start`]. The `node` module explains why this returns a boxed future.
fn start(options: NodeOptions) -> BoxFuture<'static, Result<Node, NodeError>> {
    Box::pin(async move {
        let mut options = options;
        options.check()?;
        if !options.allow_unauthenticated {
            duties::check_exposure(options.raft_port()).map_err(sqlrep_host::HostError::from)?;
        }
        if !cfg!(any(target_os = "linux", target_os = "macos")) {
            tracing::warn!(
                "this system's clock may stop while the machine is suspended, so weak reads confirm \
                 the leadership with a quorum, and a read's freshness doesn't count a suspension"
            );
        }
        let prepared = peers::prepare(&mut options).await;
        let has_peers_file = prepared.map_err(|error| explain_denial(&options, error))?;
        // The transport and the member adopt this alarm.
        let alarm = PanicAlarm::default();
        let mut node = alarm.watch(Box::pin(start_node(options))).await?;
        if has_peers_file {
            let (disk, state) = (node.disk.clone(), node.join_state.clone());
            node.tasks
                .spawn(alarm.watch(peers::retire_once_entered(disk, state)));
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
    let tracker = options.backup.is_some().then(|| {
        (
            Tracker::new(opened.store.clone()),
            NamedTracker::start(&opened.store),
        )
    });
    let authorizer = options
        .join_authorizer
        .clone()
        .map(|join_authorizer| Authorizer {
            node: opened.identity.node,
            join_authorizer,
        });
    let takes_time_zone = opened.identity.cluster.0 == 0 && leaves_time_zone_open(&options);
    let handler = Arc::new(PeerHandler::new(authorizer, takes_time_zone));
    let parts = parts(&options, &opened, &network, handler.clone());
    let member = start_member(parts).await;
    let member = member.map_err(|error| duties::explain_start_failure(&opened.log, error))?;
    let tcp = network.tcp.as_ref();
    match &opened.machine.kind {
        Kind::Statement(machine) => duties::follow_rules(machine, options.rules_max, &member, tcp),
        Kind::Page(machine) => {
            machine.set_rules_provider(duties::oldest_known_rules(options.rules_max, &member, tcp));
        }
    }
    duties::follow_sql_memory(&opened.replica, &member, tcp);
    let peers = Peers {
        node: opened.identity.node,
        member,
        tcp: network.tcp.clone(),
        rules_max: options.rules_max,
        stored_cluster: opened.identity.cluster,
    };
    let service = Arc::new(node_service(&options, &opened, peers, &network.peer)?);
    handler.attach(&service);
    Ok(run(&options, opened, network, plan, service, tracker))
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
        keys: options.key_limits.unwrap_or(identity.settings.keys()),
        env: opened.env.clone(),
        settings: options.settings(),
    }
}

fn run(
    options: &NodeOptions,
    opened: Opened,
    network: Network,
    plan: BootstrapPlan,
    service: Arc<NodeService>,
    tracker: Option<(Tracker, Arc<NamedTracker>)>,
) -> Node {
    let Opened {
        disk,
        env,
        lock,
        identity,
        log,
        machine,
        failed,
        setting_options,
        ..
    } = opened;
    let (peers, extras) = (&service.peers, &service.extras);
    let (member, mut tasks) = (peers.member.clone(), JoinSet::new());
    let alarm = member.panic_alarm().clone();
    let mut spawn = |task: BoxFuture<'static, ()>| drop(tasks.spawn(alarm.watch(task)));
    let settings = identity.settings.clone();
    let retention_option = RetentionOption::new(options, &identity);
    let awaits_calls = plan.join.is_empty() && log.state().last.is_none();
    let rivals = (network.tcp.as_ref()).map(|tcp| RivalWatch::new(&member, tcp, &disk, &env));
    let (cluster_failure, cluster_failed) = watch::channel(None);
    let watcher = MembershipWatcher {
        cluster: ClusterWatch::new(member.membership(), network.tcp),
        stored_id: identity.cluster,
        settings: settings.clone(),
        identity_writer: Arc::new(IdentityWriter::start(
            &*env.executor,
            disk.clone(),
            identity,
            Identity::to_file,
        )),
        has_two_voters: false,
        failed: cluster_failure.clone(),
    };
    spawn(Box::pin(setting_options.apply(
        service.settings.clone(),
        watcher.identity_writer.clone(),
    )));
    let retention = RetentionChanges {
        peers: peers.clone(),
        own: options.own_retention(),
    };
    if let Some(option) = retention_option {
        spawn(Box::pin(option.apply(
            retention.clone(),
            service.database.storage.settings.clone(),
            service.settings.clone(),
            watcher.identity_writer.clone(),
        )));
    }
    spawn(Box::pin(apply_safe_defaults(
        peers.clone(),
        service.database.storage.settings.clone(),
    )));
    spawn(Box::pin(watcher.run()));
    spawn(Box::pin(service.users.clone().watch_start()));
    let secrets = service.secrets.clone();
    spawn(Box::pin(
        secrets.compare(peers.clone(), service.inspector.clone()),
    ));
    spawn(Box::pin(service.roles.clone().run()));
    spawn(Box::pin(service.named_services.clone().close_unbound()));
    spawn(Box::pin(service.named_services.clone().purge_expired()));
    // A simulation has one SQLite, and its injected faults must not be spent on this task.
    if options.platform.is_none() {
        spawn(check_indexes(&service));
    }
    spawn(Box::pin(extras.feed.clone().run()));
    spawn(Box::pin(extensions::follow(
        peers.clone(),
        service.info.extensions.clone(),
    )));
    spawn(Box::pin(initial_data::watch(extras.initial_data.clone())));
    for ((name, path), status) in options.mirrors().zip(&extras.mirrors) {
        let (named_services, name) = (service.named_services.clone(), name.to_owned());
        let find = move || named_services.clone().mirrored(name.clone());
        let (path, status, executor) = (path.clone(), status.clone(), env.executor.clone());
        spawn(Box::pin(mirror::follow(find, path, status, executor)));
    }
    let backup = (options.backup.clone())
        .zip(extras.backups.continuous.clone())
        .zip(tracker)
        .map(|((backup, shared), (tracker, named_tracker))| {
            BackupThread::start(backup::BackupManager {
                member: member.clone(),
                backup,
                takeover: options.backup_takeover.clone(),
                retention,
                tracker: Arc::new(tracker),
                named_tracker,
                settings: service.database.storage.settings.clone(),
                tasks: service.info.tasks.clone(),
                shared,
                env: env.clone(),
            })
        });
    let (sender, join_state) = watch::channel(JoinState::Waiting);
    spawn(Box::pin(join_cluster(
        member,
        plan,
        settings,
        rivals,
        awaits_calls,
        sender,
        cluster_failure,
    )));
    Node {
        service,
        machine,
        log,
        env,
        join_state,
        failed: [failed, cluster_failed],
        tasks,
        pages_stop: PagesStop::default(),
        backup,
        disk,
        _lock: lock,
        left: AtomicBool::new(false),
        forms_alone: options.forms_alone(),
    }
}

fn check_indexes(service: &NodeService) -> BoxFuture<'static, ()> {
    let report = Arc::new(stale_indexes::Report::default());
    let checker = stale_indexes::Checker::new(
        service.peers.clone(),
        service.database.storage.clone(),
        service.info.disk.clone(),
        service.info.engine.fingerprint,
        report.clone(),
    );
    service.problems.watch(Box::new(move || report.problems()));
    Box::pin(checker.run())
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
    // A spare that restarts would otherwise take a vote, only to lose it again.
    let is_member = opened.identity.cluster.0 != 0 && opened.log.state().last.is_some();
    if is_member && opened.identity.settings.voters > 0 {
        plan.join.retain(|address| *address != peer.raft);
        (plan.voter, plan.expect) = (false, None);
    }
    Ok(plan)
}

/// Sets up the transport: TCP, unless the options supply a custom network.
async fn network(options: &NodeOptions, opened: &Opened) -> Result<Network, NodeError> {
    let custom_network = options.platform.as_ref().map(|own| &own.network);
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
    // A node that announced no cluster, even for a moment, would be taken for an empty one.
    let settings = opened.shared_settings.clone();
    let own = options.rules_max;
    let check = move |release: &str| rules::check_release(release, own, &settings.get());
    let cluster = (opened.identity.cluster, Some(Box::new(check) as _));
    Ok(TcpTransport::in_cluster(
        sockets, listener, identity, cluster, limits,
    ))
}
