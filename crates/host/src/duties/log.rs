//! Opens, checks and closes a member's Raft log.

use super::identity::IdentityFile;
use crate::HostError;
use sqlrep_core::{
    CheckpointStep, EntryId, LogStore, MachineError, MemberError, StateMachine, StorageError,
};
use sqlrep_disk::Disk;
use sqlrep_env::{Actor, Clock, Env};
use sqlrep_raft_log::{LogIdentity, Options, RaftLog};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Opens the log. The receiver reports its fatal failure, as converted by `describe`.
pub fn open_log<F: Send + Sync + 'static>(
    disk: &Arc<dyn Disk>,
    env: &Env,
    options: Options,
    identity: &IdentityFile,
    describe: fn(&StorageError) -> F,
) -> Result<(Arc<RaftLog>, watch::Receiver<Option<F>>), HostError> {
    let whose = LogIdentity {
        node: identity.node,
        directory: identity.directory,
    };
    let log = RaftLog::open(disk.clone(), env, options, whose);
    let log = log.map_err(|source| HostError::Log(Box::new(source)))?;
    let (sender, failed) = watch::channel(None);
    log.on_failure(Box::new(move |error| {
        sender.send_replace(Some(describe(error)));
    }));
    Ok((log, failed))
}

/// Fails if the directory belongs to a cluster member but its log is missing.
///
/// A node that has lost its vote could vote twice in one term. The cluster would also rely on
/// entries that the node acknowledged but no longer has (safety rule 6: two slots). A database with
/// applied entries, or a stored cluster ID, proves that the node was a member.
pub fn check_log_present(
    log: &dyn LogStore,
    machine: &impl StateMachine,
    identity: &IdentityFile,
) -> Result<(), HostError> {
    if log.state().vote.is_some() {
        return Ok(());
    }
    let evidence = match machine.durable().id {
        Some(held) => format!("db/ contains entries up to {}", held.index),
        None if identity.cluster.0 != 0 => {
            let IdentityFile { node, cluster, .. } = identity;
            format!("the directory belongs to node {node} of cluster {cluster}")
        }
        None => return Ok(()),
    };
    Err(HostError::Log(
        format!(
            "log/ is empty, but {evidence}: the log and this node's vote are lost; empty the \
             directory and restart the node so that it rejoins its cluster"
        )
        .into(),
    ))
}

/// Returns the root cause of a failure to start Raft. Raft reduces storage errors to text, so the
/// log's own error is preferred.
pub fn explain_start_failure(log: &RaftLog, error: MemberError) -> HostError {
    match log.failed() {
        Some(failed) => HostError::Log(Box::new(failed)),
        None => error.into(),
    }
}

/// Writes the last checkpoint of a stopped member, and closes its log even if that fails.
///
/// `machine` must be `None` if the state is quarantined (safety rule 16: repair below Raft).
pub async fn checkpoint_and_close<M: StateMachine>(
    machine: Option<Arc<M>>,
    log: &Arc<RaftLog>,
    env: &Env,
    time_max: Duration,
) -> Result<(), MachineError> {
    let (log, clock) = (log.clone(), env.clock.clone());
    let (sender, receiver) = oneshot::channel();
    let last = Actor::start(&*env.executor, "stop", 1, ());
    let queued = last.send(move |()| {
        let written = machine
            .zip(log.durable())
            .map_or(Ok(()), |(machine, durable)| {
                last_checkpoint(&*machine, &*clock, durable, time_max)
            });
        log.close(Box::new(move || {
            sender.send(written).ok();
        }));
    });
    assert_eq!(queued, Ok(()), "the queue of a new worker cannot be full");
    // Only a simulated crash drops the worker before it responds.
    receiver.await.unwrap_or(Ok(()))
}

fn last_checkpoint(
    machine: &impl StateMachine,
    clock: &dyn Clock,
    durable: EntryId,
    time_max: Duration,
) -> Result<(), MachineError> {
    let began = clock.now();
    while let CheckpointStep::More { .. } = machine.checkpoint_step(durable, true)? {
        if clock.now().since(began) >= time_max {
            tracing::warn!(
                "the checkpoint at shutdown takes too long; the next start continues it"
            );
            break;
        }
    }
    Ok(())
}
