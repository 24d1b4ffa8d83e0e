//! From options to the parts of a node: what the data directory holds is read, compared and completed.
//!
//! Order matters: the lock comes first, the identity before anything that it decides, the store before the log
//! (a log that is ahead of the store is replayed, the other way round is refused by `core`).

use crate::agreed::Agreed;
use crate::identity::Identity;
use crate::machine::Machine;
use crate::options::{Net, Surroundings};
use crate::stored_settings::StoredSettings;
use crate::{Difference, Failure, NodeError, NodeOptions, leave, recovery};
use sqlrep_core::{ClusterId, DirectoryId, EntryId, LogStore, NodeId, StateMachine};
use sqlrep_disk::{Disk, DiskError, RealDisk, SyncFloor, SyncFloorDisk};
use sqlrep_env::Env;
use sqlrep_raft_log::{LogIdentity, RaftLog};
use sqlrep_replica::Replica;
use sqlrep_store::{PageSize, Store, StoreError};
use sqlrep_vfs::Engine;
use std::sync::Arc;
use tokio::sync::watch;

/// Folders of a data directory.
const FOLDERS: [&str; 3] = ["log", "db", "tmp"];

/// What the log holds behind the base file: a restart applies it again once it is known to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replay {
    pub(crate) entries: u64,
    /// Bytes of the frames that are replayed.
    pub(crate) bytes: u64,
}

/// A data directory, opened.
pub(crate) struct Opened {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) env: Env,
    /// Held for life.
    pub(crate) lock: Box<dyn Send + Sync>,
    pub(crate) identity: Identity,
    /// The settings in it, as long as the cluster has no others.
    pub(crate) agreed: Agreed,
    pub(crate) engine: Engine,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<RaftLog>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) replay: Replay,
    /// What the log said when it failed.
    pub(crate) failed: watch::Receiver<Option<Failure>>,
}

/// Opens all of it. What this process may not do is told as such, wherever it was met.
pub(crate) fn open(options: &NodeOptions) -> Result<Opened, NodeError> {
    let denied = |error: NodeError| match error.is_denied() {
        true => NodeError::Denied {
            directory: options.directory.display().to_string(),
            source: Box::new(error),
        },
        false => error,
    };
    opened(options).map_err(denied)
}

fn opened(options: &NodeOptions) -> Result<Opened, NodeError> {
    options.check()?;
    let engine = sqlrep_vfs::check_engine().map_err(NodeError::database)?;
    let (disk, env) = surroundings(options)?;
    let lock = disk.lock()?;
    leave::finish(&*disk)?;
    let identity = identity(options, &*disk, &env)?;
    let identity = recovery::asked(&disk, identity, &env)?;
    options.check_functions(identity.mode)?;
    for folder in FOLDERS {
        disk.create_dir(folder)?;
    }
    disk.sync_dir("")?;
    let store = store(options, &disk, &identity)?;
    let (log, failed) = log(options, &disk, &env, &identity)?;
    let replica = Replica::new(store.clone(), env.clone(), options.checkpoint);
    let replica = replica.with_sql_memory(options.sql_memory_bytes_max);
    let replica = Arc::new(replica.with_functions(options.functions.clone()));
    let agreed = Agreed::new(identity.settings.clone());
    let machine = Machine::open(identity.mode, replica.clone(), agreed.clone());
    let machine = Arc::new(machine.map_err(|source| NodeError::Database { source })?);
    remembers(&*log, &*machine, &identity)?;
    recovery::follow(&disk, &machine, log.state().last)?;
    let replay = replay(&log, &*machine);
    Ok(Opened {
        disk,
        env,
        lock,
        identity,
        agreed,
        engine,
        store,
        log,
        replica,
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

fn surroundings(options: &NodeOptions) -> Result<(Arc<dyn Disk>, Env), NodeError> {
    match &options.surroundings {
        Some(Surroundings { disk, env, .. }) => Ok((disk.clone(), env.clone())),
        None => {
            let (disk, mut env) = (Arc::new(RealDisk::open(&options.directory)?), Env::real());
            env.clock = options.clock.clone().unwrap_or(env.clock);
            Ok(match options.sync_floor {
                None => (disk, env),
                Some(lasts) => {
                    let floor = SyncFloor::new(lasts, env.clock.clone());
                    (Arc::new(SyncFloorDisk::new(disk, floor)), env)
                }
            })
        }
    }
}

/// What the directory says, or a new one, compared with what the options say.
fn identity(options: &NodeOptions, disk: &dyn Disk, env: &Env) -> Result<Identity, NodeError> {
    match Identity::load(disk)? {
        Some(identity) => {
            agrees(options, &identity)?;
            Ok(identity)
        }
        None => {
            let identity = drawn(options, env)?;
            untouched(disk)?;
            identity.save(disk)?;
            Ok(identity)
        }
    }
}

/// A directory without `identity` that has our other files was damaged or half deleted.
pub(crate) fn untouched(disk: &dyn Disk) -> Result<(), NodeError> {
    for folder in ["log", "db"] {
        let held = match disk.list(folder) {
            Ok(names) => !names.is_empty(),
            Err(DiskError::NotFound { .. }) => false,
            Err(error) => return Err(error.into()),
        };
        if held {
            return Err(NodeError::Identity {
                what: format!(
                    "it is missing, but {folder}/ holds data; restore it from a backup, or empty the \
                     directory and start the node again: it joins its cluster anew"
                ),
            });
        }
    }
    Ok(())
}

/// Names that are drawn have up to eight digits.
const NAMES_DRAWN: u64 = 100_000_000;

fn drawn(options: &NodeOptions, env: &Env) -> Result<Identity, NodeError> {
    let mode = options.mode.ok_or_else(|| {
        NodeError::refused("a new data directory needs --mode=statement or --mode=page")
    })?;
    let settings = StoredSettings::default().with(&options.cluster_settings)?;
    // Above zero, since zero means none; names are drawn short enough to be typed.
    let drawn = || env.entropy.next() | 1;
    let name = NodeId::new(drawn() % NAMES_DRAWN).expect("far below 2^63");
    let name = options.node_id.unwrap_or(name);
    // Links that a program brings were made for the id that it gave.
    let network = options.surroundings.as_ref().map(|own| &own.network);
    let has_links = matches!(network, Some(Net::Links(_)));
    Ok(Identity {
        node: if has_links {
            name
        } else {
            name.of_directory(drawn())
        },
        directory: DirectoryId(drawn()),
        mode,
        cluster: ClusterId(0),
        proposed: crate::Lineage::new_cluster(drawn()),
        settings,
    })
}

fn agrees(options: &NodeOptions, identity: &Identity) -> Result<(), NodeError> {
    if let Some(asked) = options.node_id
        && asked.name() != identity.node.name()
    {
        return Err(NodeError::refused(format!(
            "this data directory belongs to node {}, not {asked}; start it with --node-id {} or choose \
             another --data-dir",
            identity.node, identity.node
        )));
    }
    if let Some(asked) = options.mode
        && asked != identity.mode
    {
        return Err(NodeError::refused(format!(
            "this data directory is of mode {}, not {asked}; a cluster keeps its mode",
            identity.mode
        )));
    }
    let asked = identity.settings.with(&options.cluster_settings)?;
    for differs in asked.differences(&identity.settings) {
        let Difference {
            name,
            asked,
            stands,
        } = &differs;
        if differs.is_fixed() {
            return Err(NodeError::refused(format!(
                "the cluster setting {name} is {stands} and can't be changed to {asked}: it is fixed when a cluster is formed"
            )));
        }
        tracing::warn!(
            "the cluster's {name} is {stands}, not {asked} as this node was started with; sqlrep settings {name}={asked} changes it"
        );
    }
    Ok(())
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

/// A member has voted: without that vote it could vote again, and what it had acknowledged counts as stored here (safety rule 6:
/// two slots). A database with entries was written by a member, and only a member knows its cluster's name.
fn remembers(
    log: &dyn LogStore,
    machine: &impl StateMachine,
    identity: &Identity,
) -> Result<(), NodeError> {
    if log.state().vote.is_some() {
        return Ok(());
    }
    let proof = match machine.durable().id {
        Some(held) => format!("db/ holds the entries up to {}", held.index),
        None if identity.cluster.0 != 0 => {
            let Identity { node, cluster, .. } = identity;
            format!("this is node {node} of cluster {cluster}")
        }
        None => return Ok(()),
    };
    Err(NodeError::Log {
        source: format!(
            "log/ is empty, and {proof}: the log and this node's vote are lost; empty the directory and start the node again: it \
             joins its cluster anew"
        )
        .into(),
    })
}
