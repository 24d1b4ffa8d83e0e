//! Creates the components of a node, and gives each of them the others that it uses.

use super::open::Opened;
use crate::activity::Tracker;
use crate::backup::Backups;
use crate::changes::Feed;
use crate::cluster::{Members, Probes, Roles, SettingsChanges};
use crate::extensions::ExtensionState;
use crate::files::{Downloads, Loads, ScratchSpace, Vacuum};
use crate::initial_data::InitialState;
use crate::mount::Mounts;
use crate::peer::{AdvertisedAddresses, Description, Peers};
use crate::requests::{Gate, Queries, Writes};
use crate::service::{DatabaseService, NodeInfo, NodeService, Problems};
use crate::session::{SessionContext, SessionOpener, SessionRouter};
use crate::storage::Storage;
use crate::tasks::Tasks;
use crate::{NodeError, NodeOptions};
use sqlrep_core::Peer;
use sqlrep_env::MemoryBudget;
use sqlrep_replica::{ReaderOptions, Readers};
use sqlrep_service::monitor::ProblemKind;
use std::sync::Arc;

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
    let database = database_service(options, opened, &peers, sessions.clone())?;
    let (storage, gate) = (database.storage.clone(), database.gate.clone());
    let settings = Arc::new(SettingsChanges::new(
        peers.clone(),
        storage.settings.clone(),
        &opened.setting_options,
    ));
    Ok(NodeService {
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
            advertised: AdvertisedAddresses::new(options),
        },
        probes: Probes::new(peers.clone(), storage, gate, settings.clone()),
        database: Arc::new(database),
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

fn database_service(
    options: &NodeOptions,
    opened: &Opened,
    peers: &Peers,
    router: SessionRouter,
) -> Result<DatabaseService, NodeError> {
    let (replica, settings) = (&opened.replica, &opened.shared_settings);
    let (member, clock) = (&peers.member, &opened.env.clock);
    let storage = Storage {
        replica: replica.clone(),
        mode: opened.identity.mode,
        settings: settings.clone(),
    };
    let was_member = opened.identity.cluster.0 != 0;
    let gate = Arc::new(Gate::new(member.clone(), storage.clone(), was_member));
    let pool = ReaderOptions {
        readers: options.readers,
        queue_max: options.read_queue_max,
    };
    let readers =
        Readers::start(replica, &settings.get().sql, pool).map_err(NodeError::database)?;
    let budget = MemoryBudget::new(usize::try_from(options.read_bytes_max).unwrap_or(usize::MAX));
    let inline = readers.inline_writes(replica);
    let context = SessionContext::new(member.clone(), storage.clone(), budget.clone(), inline);
    let queries = Queries::new(peers.clone(), gate.clone(), clock.clone(), readers, budget);
    let writes = Writes::new(peers.clone(), settings.clone(), clock.clone(), was_member);
    let (queries, writes) = (Arc::new(queries), Arc::new(writes));
    let scratch = ScratchSpace {
        store: opened.store.clone(),
        directory: match options.surroundings {
            None => Some(options.directory.clone()),
            Some(_) => options.scratch_directory.clone(),
        },
    };
    let loads = Arc::new(Loads::new(
        peers.clone(),
        storage.clone(),
        gate.clone(),
        writes.clone(),
        router.tracker.clone(),
        scratch.clone(),
    ));
    let (recorder, registry) = (opened.recorder.clone(), router.registry.clone());
    Ok(DatabaseService {
        feed: Feed::new(peers.node, member.clone(), recorder, &opened.env),
        sessions: SessionOpener::new(peers.clone(), gate.clone(), registry, context),
        mounts: Arc::new(Mounts::new(peers.clone(), storage.clone(), gate.clone())),
        downloads: Downloads {
            member: member.clone(),
            gate: gate.clone(),
            replica: replica.clone(),
            scratch,
        },
        vacuum: Vacuum {
            peers: peers.clone(),
            storage: storage.clone(),
            gate: gate.clone(),
            queries: queries.clone(),
            writes: writes.clone(),
            loads: loads.clone(),
            tracker: router.tracker.clone(),
        },
        initial_data: Arc::new(InitialState::open(
            peers.clone(),
            storage.clone(),
            opened.disk.clone(),
            options.has_initial_data,
            was_member,
        )?),
        backups: Backups::new(
            member.clone(),
            opened.store.clone(),
            options.backup.as_ref(),
        ),
        tracker: router.tracker.clone(),
        mirror: options.mirror.is_some().then(Arc::default),
        storage,
        gate,
        queries,
        writes,
        router,
        loads,
    })
}
