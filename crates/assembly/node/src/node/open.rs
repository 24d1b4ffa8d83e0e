//! Opens a data directory: reads its contents, checks them against the options, and creates
//! whatever is missing.
//!
//! The order matters. The lock is taken first, the identity is read before anything that depends on
//! it, and the store is opened before the log. A log that is ahead of the store is replayed,
//! whereas `core` rejects a store that is ahead of the log.

use crate::cluster::{RetentionOption, SettingOptions};
use crate::directory::{DirectoryLock, Identity, check_no_data, check_options, leave, platform};
use crate::service::Replay;
use crate::{Failure, Mode, Net, NodeError, NodeOptions, extensions, recovery};
use sqlrep_core::{EntryId, LogStore, StateMachine};
use sqlrep_disk::Disk;
use sqlrep_engine::machine::{Kind, Machine};
use sqlrep_engine::settings::{ClusterSettings, SharedSettings, Values, switch_rules};
use sqlrep_env::Env;
use sqlrep_feed::Recorder;
use sqlrep_host::duties::{self, IdentityFile};
use sqlrep_raft_log::RaftLog;
use sqlrep_service::ExtensionFile;
use sqlrep_state_machine::Replica;
use sqlrep_store::{PageSize, Store, StoreError};
use sqlrep_vfs::Engine;
use std::sync::Arc;
use tokio::sync::watch;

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
    options.check_retention()?;
    let engine = sqlrep_vfs::check_engine().map_err(NodeError::database)?;
    let (disk, env) = platform(options)?;
    let (disk, lock) = DirectoryLock::acquire(disk)?;
    leave::finish(&*disk)?;
    duties::check_not_superseded(&*disk)?;
    let (functions, extensions) = extensions::open(options, &*disk)?;
    let (identity, setting_options) = identity(options, &*disk, &env)?;
    duties::create_subdirectories(&*disk)?;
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
    if let Kind::Statement(statement) = &machine.kind {
        statement.set_rules_max(options.rules_max);
    }
    duties::check_log_present(&*log, &*machine, &identity.to_file())?;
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
    let applied_retention = RetentionOption::record(options, &identity);
    let named = options.settings_without_retention();
    let setting_options = SettingOptions::reconcile(&named, &mut identity)?;
    identity.switches.extend(applied_retention);
    if let Some(name) = identity.settings.unsupported_switch(options.rules_max) {
        return Err(NodeError::rejected(format!(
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

fn new_identity(options: &NodeOptions, env: &Env) -> Result<Identity, NodeError> {
    let settings = ClusterSettings::for_new_cluster(options.rules_max);
    // The default limit depends on the page size, and an explicit limit overrides it.
    let named = options.settings_without_retention();
    let settings = settings.with(&named)?;
    let settings = settings.with_default_page_limit(options.rules_max);
    let settings = settings.with(&named)?;
    // A transport supplied by the application expects exactly the ID that the application
    // configured.
    let network = options.platform.as_ref().map(|own| &own.network);
    let has_links = matches!(network, Some(Net::Links(_)));
    let new = IdentityFile::generate(&*env.entropy, options.new_name(), has_links);
    Ok(Identity {
        node: new.node,
        directory: new.directory,
        mode: options.mode.unwrap_or(Mode::DEFAULT),
        cluster: new.cluster,
        proposed: crate::Lineage::new_cluster(new.proposed.0),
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
    let identity = identity.to_file();
    Ok(duties::open_log(
        disk,
        env,
        options,
        &identity,
        Failure::of_log,
    )?)
}
