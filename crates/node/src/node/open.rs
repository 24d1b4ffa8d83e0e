//! Opens a data directory: reads its contents, checks them against the options, and creates
//! whatever is missing.
//!
//! The order matters. The lock is taken first, the identity is read before anything that depends on
//! it, and the store is opened before the log. A log that is ahead of the store is replayed,
//! whereas `core` rejects a store that is ahead of the log.

use crate::changes::Recorder;
use crate::cluster::SettingOptions;
use crate::directory::{DirectoryLock, Identity, check_no_data, check_options, leave, platform};
use crate::machine::Machine;
use crate::service::Replay;
use crate::settings::{SharedSettings, StoredSettings, Values, switch_rules};
use crate::{Failure, Mode, Net, NodeError, NodeOptions, extensions, recovery};
use sqlrep_core::{ClusterId, DirectoryId, EntryId, LogStore, NodeId, StateMachine};
use sqlrep_disk::Disk;
use sqlrep_env::Env;
use sqlrep_raft_log::{LogIdentity, RaftLog};
use sqlrep_replica::Replica;
use sqlrep_service::ExtensionFile;
use sqlrep_store::{PageSize, Store, StoreError};
use sqlrep_vfs::Engine;
use std::sync::Arc;
use tokio::sync::watch;

/// The subdirectories of a data directory.
const DIRECTORIES: [&str; 3] = ["log", "db", "tmp"];

/// An open data directory.
pub(crate) struct Opened {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) env: Env,
    /// The directory lock, held until the node stops.
    pub(crate) lock: DirectoryLock,
    pub(crate) identity: Identity,
    /// The current cluster settings, initially those in `identity`.
    pub(crate) shared_settings: SharedSettings,
    pub(crate) setting_options: SettingOptions,
    pub(crate) engine: Engine,
    pub(crate) extensions: Vec<ExtensionFile>,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<RaftLog>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) replay: Replay,
    /// Reports a fatal failure of the log.
    pub(crate) failed: watch::Receiver<Option<Failure>>,
}

/// Opens the data directory. A permission error at any step is reported as [`NodeError::Denied`].
pub(crate) fn open(options: &NodeOptions) -> Result<Opened, NodeError> {
    open_directory(options).map_err(|error| explain_denial(options, error))
}

/// Turns a permission error into [`NodeError::Denied`].
pub(crate) fn explain_denial(options: &NodeOptions, error: NodeError) -> NodeError {
    match error.is_denied() {
        true => NodeError::Denied {
            directory: options.directory.display().to_string(),
            source: Box::new(error),
        },
        false => error,
    }
}

fn open_directory(options: &NodeOptions) -> Result<Opened, NodeError> {
    options.check()?;
    let engine = sqlrep_vfs::check_engine().map_err(NodeError::database)?;
    let (disk, env) = platform(options)?;
    let (disk, lock) = DirectoryLock::acquire(disk)?;
    leave::finish(&*disk)?;
    let (functions, extensions) = extensions::open(options, &*disk)?;
    let (identity, setting_options) = identity(options, &*disk, &env)?;
    for directory in DIRECTORIES {
        disk.create_dir(directory)?;
    }
    disk.sync_dir("")?;
    let store = store(options, &disk, &identity)?;
    let (log, failed) = log(options, &disk, &env, &identity)?;
    let bytes_max = options.change_feed_bytes_max;
    let recorder = Recorder::open(disk.clone(), store.clone(), identity.mode, bytes_max);
    let replica = Replica::new(store.clone(), env.clone(), options.checkpoint);
    let replica = replica.with_change_sink(recorder.clone());
    let replica = replica.with_sql_memory(options.sql_memory_bytes_max);
    let replica = Arc::new(replica.with_functions(functions));
    let shared_settings = SharedSettings::new(identity.settings.clone());
    let machine = Machine::open(identity.mode, replica.clone(), shared_settings.clone());
    let machine = Arc::new(machine.map_err(|source| NodeError::Database { source })?);
    check_log_present(&*log, &*machine, &identity)?;
    recovery::follow(&disk, &machine, log.state().last)?;
    let replay = replay(&log, &*machine);
    Ok(Opened {
        disk,
        env,
        lock,
        identity,
        shared_settings,
        setting_options,
        engine,
        extensions,
        store,
        log,
        replica,
        recorder,
        machine,
        replay,
        failed,
    })
}

fn replay(log: &RaftLog, machine: &impl StateMachine) -> Replay {
    let next = |id: Option<EntryId>| id.map_or(0, |id| u64::from(id.index) + 1);
    let durable = machine.durable().id;
    let replay = Replay {
        entries: next(log.state().last).saturating_sub(next(durable)),
        bytes: log.bytes_behind(durable.map(|id| id.index)),
    };
    tracing::info!(
        entries = replay.entries,
        bytes = replay.bytes,
        "log to replay"
    );
    replay
}

/// Loads the identity and checks it against the options, or creates a new identity.
fn identity(
    options: &NodeOptions,
    disk: &dyn Disk,
    env: &Env,
) -> Result<(Identity, SettingOptions), NodeError> {
    let stored = Identity::load(disk)?;
    let mut identity = match &stored {
        Some(identity) => {
            check_options(options, identity)?;
            identity.clone()
        }
        None => {
            let identity = new_identity(options, env)?;
            check_no_data(disk)?;
            identity
        }
    };
    let setting_options = SettingOptions::reconcile(&options.cluster_settings, &mut identity)?;
    if let Some(name) = identity.settings.unsupported_switch(options.rules_max) {
        return Err(NodeError::refused(format!(
            "the cluster setting {name} needs version {} of the execution rules, but rules_max is \
             {}",
            switch_rules(name).number(),
            options.rules_max.number()
        )));
    }
    if stored.as_ref() != Some(&identity) {
        identity.save(disk)?;
    }
    Ok((identity, setting_options))
}

/// Upper bound for generated node IDs. They have at most eight digits so that they are easy to
/// type.
const GENERATED_ID_LIMIT: u64 = 100_000_000;

fn new_identity(options: &NodeOptions, env: &Env) -> Result<Identity, NodeError> {
    let settings = StoredSettings::for_new_cluster(options.rules_max);
    let settings = settings.with(&options.cluster_settings)?;
    // Generated IDs must be nonzero, because zero means "none".
    let random = || env.entropy.next() | 1;
    let name = NodeId::new(random() % GENERATED_ID_LIMIT).expect("the ID is far below 2^63");
    let name = options.new_name().unwrap_or(name);
    // A transport supplied by the application expects exactly the ID that the application
    // configured.
    let network = options.surroundings.as_ref().map(|own| &own.network);
    let has_links = matches!(network, Some(Net::Links(_)));
    Ok(Identity {
        node: if has_links {
            name
        } else {
            name.for_directory(random())
        },
        directory: DirectoryId(random()),
        mode: options.mode.unwrap_or(Mode::DEFAULT),
        cluster: ClusterId(0),
        proposed: crate::Lineage::new_cluster(random()),
        settings,
        switches: Values::new(),
    })
}

fn store(
    options: &NodeOptions,
    disk: &Arc<dyn Disk>,
    identity: &Identity,
) -> Result<Arc<Store>, NodeError> {
    let page_bytes = identity.settings.page_bytes;
    let opened = Store::open(sqlrep_store::Options {
        page_size: PageSize::new(page_bytes),
        version_bytes_max: options.version_bytes_max,
        transaction_bytes_max: options.transaction_bytes_max,
        spill_bytes_max: options.spill_bytes_max,
        ..sqlrep_store::Options::new(disk.clone())
    });
    opened.map_err(|error: StoreError| NodeError::database(error))
}

type Watched<T> = (T, watch::Receiver<Option<Failure>>);

fn log(
    options: &NodeOptions,
    disk: &Arc<dyn Disk>,
    env: &Env,
    identity: &Identity,
) -> Result<Watched<Arc<RaftLog>>, NodeError> {
    let options = sqlrep_raft_log::Options {
        segment_bytes: options.log_segment_bytes,
        cache_bytes_max: options.log_cache_bytes_max,
        ..sqlrep_raft_log::Options::default()
    };
    let whose = LogIdentity {
        node: identity.node,
        directory: identity.directory,
    };
    let log = RaftLog::open(disk.clone(), env, options, whose);
    let log = log.map_err(|source| NodeError::Log {
        source: Box::new(source),
    })?;
    let (sender, failed) = watch::channel(None);
    log.on_failure(Box::new(move |error| {
        sender.send_replace(Some(Failure::of_log(error)));
    }));
    Ok((log, failed))
}

/// Fails if the directory belongs to a cluster member but its log is missing.
///
/// A node that has lost its vote could vote twice in one term. The cluster would also rely on
/// entries that the node acknowledged but no longer has (safety rule 6: two slots). A database with
/// applied entries, or a stored cluster ID, proves that the node was a member.
fn check_log_present(
    log: &dyn LogStore,
    machine: &impl StateMachine,
    identity: &Identity,
) -> Result<(), NodeError> {
    if log.state().vote.is_some() {
        return Ok(());
    }
    let evidence = match machine.durable().id {
        Some(held) => format!("db/ contains entries up to {}", held.index),
        None if identity.cluster.0 != 0 => {
            let Identity { node, cluster, .. } = identity;
            format!("the directory belongs to node {node} of cluster {cluster}")
        }
        None => return Ok(()),
    };
    Err(NodeError::Log {
        source: format!(
            "log/ is empty, but {evidence}: the log and this node's vote are lost; empty the \
             directory and restart the node so that it rejoins its cluster"
        )
        .into(),
    })
}
