//! Creates the components of a node, and gives each of them the others that it uses.
//!
//! Each feature is a struct that owns its state, and never refers back to the service that owns it.
//! Two handles are widely shared: `Peers` leads to Raft and the other members, and `Storage` to the
//! local copy of the database. `xtask/src/modules.rs` lists the levels of the modules.

use super::open::Opened;
use crate::cluster::{ClusterUsers, Members, Probes, Roles, Secrets, SettingsChanges};
use crate::extensions::ExtensionState;
use crate::files::{Downloads, ScratchSpace};
use crate::initial_data::InitialState;
use crate::service::{DatabaseFactory, Extras, NamedServices, NodeInfo, NodeService, Problems};
use crate::{NodeError, NodeOptions};
use sqlrep_core::Peer;
use sqlrep_engine::activity::Tracker;
use sqlrep_engine::lazy_worker::LazyWorker;
use sqlrep_engine::peer::{AdvertisedAddresses, Description, Peers};
use sqlrep_engine::requests::InitialDataGate;
use sqlrep_engine::session::{IdleConnections, SessionContext, SessionRouter};
use sqlrep_engine::storage::Storage;
use sqlrep_engine::tasks::Tasks;
use sqlrep_env::MemoryBudget;
use sqlrep_feed::Feed;
use sqlrep_page_server::NodeMounts;
use sqlrep_service::monitor::ProblemKind;
use sqlrep_state_machine::{ReaderOptions, Readers};
use sqlrep_uploader::Backups;
use std::sync::Arc;
use tokio::sync::watch;

/// `own` has the addresses at which other nodes and clients reach this node.
pub(super) fn node_service(
    options: &NodeOptions,
    opened: &Opened,
    peers: Peers,
    own: &Peer,
) -> Result<NodeService, NodeError> {
    let tracker = Tracker::new(
        peers.node,
        opened.env.clock.clone(),
        options.slow_query_time,
    );
    let sessions = SessionRouter::new(peers.clone(), opened.env.clone(), Arc::new(tracker));
    let storage = Storage {
        replica: opened.replica.clone(),
        mode: opened.identity.mode,
        settings: opened.shared_settings.clone(),
        loaded: watch::Sender::default(),
    };
    let was_member = opened.identity.cluster.0 != 0;
    let gate = Arc::new(InitialDataGate::new(
        peers.member.clone(),
        storage.clone(),
        was_member,
    ));
    let pool = ReaderOptions {
        readers: options.readers,
        queue_max: options.read_queue_max,
    };
    let readers = Readers::start(&opened.replica, &storage.settings.get().sql, pool);
    let readers = readers.map_err(NodeError::database)?;
    let factory = factory(options, opened, gate.clone(), sessions.clone());
    let database = Arc::new(factory.create(&peers, storage.clone(), readers, was_member));
    let settings = Arc::new(SettingsChanges::new(
        peers.clone(),
        storage.settings.clone(),
        &opened.setting_options,
    ));
    let extras = extras(options, opened, &peers, (&storage, &gate))?;
    Ok(NodeService {
        named_services: NamedServices::new(peers.clone(), database.clone(), &extras, factory),
        extras,
        info: node_info(options, opened),
        problems: problems(options, opened),
        roles: Arc::new(Roles::new(peers.clone(), storage.settings.clone(), options)),
        members: Members {
            peers: peers.clone(),
            raft_address: own.raft.clone(),
            description: Description {
                http_address: own.http_address().to_owned(),
                release: sqlrep_service::release::with_commit(crate::RELEASE),
            },
            advertised: AdvertisedAddresses::new(options.advertised.clone()),
        },
        users: Arc::new(ClusterUsers::new(
            peers.clone(),
            storage.settings.clone(),
            was_member,
        )),
        secrets: Arc::new(Secrets::new(options)),
        inspector: Arc::new(LazyWorker::new("inspector", opened.env.executor.clone())),
        probes: Probes::new(peers.clone(), storage, gate, settings.clone()),
        database,
        peers,
        settings,
        sessions,
    })
}

fn problems(options: &NodeOptions, opened: &Opened) -> Problems {
    let problems = Problems::new(options.queue_requests_max, options.read_queue_max);
    if let Some(tls) = &options.tls {
        let (acceptor, clock) = (tls.acceptor.clone(), opened.env.clock.clone());
        problems.watch(Box::new(move || {
            let expiry = acceptor.expiry_warning(clock.wall());
            let expiry = expiry.map(|warning| ProblemKind::CertificateExpiring.with(warning));
            let reload = acceptor.reload_failure();
            let reload = reload.map(|failure| ProblemKind::ReloadFailing.with(failure));
            expiry.into_iter().chain(reload).collect()
        }));
    }
    problems
}

fn node_info(options: &NodeOptions, opened: &Opened) -> NodeInfo {
    let clock = &opened.env.clock;
    NodeInfo {
        directory: opened.identity.directory,
        directory_path: options.directory.display().to_string(),
        disk: opened.disk.clone(),
        link_tls: options.tls.clone(),
        engine: opened.engine.clone(),
        extensions: Arc::new(ExtensionState::new(opened.extensions.clone())),
        machine: opened.machine.clone(),
        log: opened.log.clone(),
        replay: opened.replay,
        tasks: Tasks::new(clock.clone()),
        clock: clock.clone(),
        started: clock.now(),
        started_wall: clock.wall(),
    }
}

fn factory(
    options: &NodeOptions,
    opened: &Opened,
    gate: Arc<InitialDataGate>,
    router: SessionRouter,
) -> DatabaseFactory {
    DatabaseFactory {
        gate,
        router,
        session_workers: SessionContext::start_pool(&opened.env),
        idle_connections: IdleConnections::new(opened.replica.sql_memory()),
        read_budget: MemoryBudget::new(
            usize::try_from(options.read_bytes_max).unwrap_or(usize::MAX),
        ),
        scratch: ScratchSpace {
            store: opened.store.clone(),
            directory: match options.platform {
                None => Some(options.directory.clone()),
                Some(_) => options.scratch_directory.clone(),
            },
        },
        query_latency: Arc::default(),
        write_latency: Arc::default(),
        export_slots: Downloads::slots(),
        load_turns: Arc::default(),
    }
}

fn extras(
    options: &NodeOptions,
    opened: &Opened,
    peers: &Peers,
    (storage, gate): (&Storage, &Arc<InitialDataGate>),
) -> Result<Extras, NodeError> {
    let member = &peers.member;
    Ok(Extras {
        feed: Feed::new(
            peers.node,
            member.clone(),
            opened.recorder.clone(),
            &opened.env,
        ),
        mounts: NodeMounts::new(peers, storage, gate.clone(), opened.disk.clone()),
        initial_data: Arc::new(InitialState::open(
            peers.clone(),
            storage.clone(),
            opened.disk.clone(),
            options.has_initial_data,
            gate.was_member,
        )?),
        backups: Arc::new(Backups::new(
            member.clone(),
            opened.store.clone(),
            options.backup.as_ref(),
        )),
        mirrors: options.mirrors().map(|_| Arc::default()).collect(),
    })
}
