//! The handle for starting, controlling and stopping this node's Raft instance.

use crate::raft::log::LogAdapter;
use crate::raft::machine::MachineAdapter;
use crate::raft::network::Network;
use crate::raft::view::relay_changes;
use crate::raft::{OpenRaft, RaftShared, TypeConfig, entry_id, scoped};
use crate::state::LocalState;
use crate::{EntryId, LogIndex, MemberError, NodeId, Peer, StateMachine, Term};
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A handle to this node's Raft instance. Clones share the instance.
pub(crate) struct Raft<M: StateMachine> {
    pub(super) openraft: OpenRaft<M>,
    pub(crate) shared: Arc<RaftShared<M>>,
    /// Signals the events of [`Self::changes`].
    pub(super) changed: WatchReceiverOf<TypeConfig, ()>,
}

impl<M: StateMachine> Clone for Raft<M> {
    fn clone(&self) -> Self {
        Self {
            openraft: self.openraft.clone(),
            shared: self.shared.clone(),
            changed: self.changed.clone(),
        }
    }
}

impl<M: StateMachine> Raft<M> {
    /// Starts Raft from the stored log and state.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid, or if the log and the state are inconsistent.
    pub(crate) async fn start(shared: Arc<RaftShared<M>>) -> Result<Self, MemberError> {
        let state = &shared.state;
        let config = Arc::new(state.settings.raft()?);
        if state.log.state().last.is_some() {
            // The previous process may have made a promise or granted a lease just before it ended.
            shared.vote_guard.promise(Term(0));
        }
        let log = LogAdapter::new(
            state.log.clone(),
            state.settings.replication_bytes_max,
            state.log_size.clone(),
            state.syncs.clone(),
            state.applied.borrow().map(|id| id.index),
        );
        let log = log.with_gate(shared.gate.clone());
        let log = log.with_pace(shared.election_pace.clone());
        let log = log.with_committed(state.lookahead.committed.clone());
        let log = log.with_newest_term(shared.newest_term.clone());
        let machine = MachineAdapter::new(shared.clone());
        let network = Network::new(shared.clone());
        let node = state.node;
        let opening = OpenRaft::<M>::new(node.get(), config, network, log, machine);
        let opening = Box::pin(scoped(state.env.entropy.next(), opening));
        let openraft = opening.await.map_err(|fatal| MemberError::Stored {
            node,
            what: fatal.to_string(),
        })?;
        shared.running.store(true, Ordering::Release);
        let changed = relay_changes(openraft.server_metrics());
        Ok(Self {
            openraft,
            shared,
            changed,
        })
    }

    pub(crate) fn state(&self) -> &Arc<LocalState<M>> {
        &self.shared.state
    }

    pub(crate) fn node(&self) -> NodeId {
        self.shared.state.node
    }

    /// Initializes a cluster with these members. The log must be empty.
    ///
    /// # Errors
    ///
    /// Returns openraft's error message.
    pub(crate) async fn form(&self, members: BTreeMap<NodeId, Peer>) -> Result<(), String> {
        let members: BTreeMap<u64, Peer> = members
            .into_iter()
            .map(|(id, peer)| (id.get(), peer))
            .collect();
        let formed = self.openraft.initialize(members).await;
        formed.map_err(|error| error.to_string())
    }

    /// Starts a leadership transfer to `to`, once all read leases have ended. Returns `false` if
    /// Raft has stopped.
    pub(crate) async fn transfer(&self, to: NodeId) -> bool {
        let _grants = self.shared.gate.end_leases().await;
        let trigger = self.openraft.trigger();
        trigger.transfer_leader(to.get()).await.is_ok()
    }

    /// Notifies Raft of a newer durable position. Raft never purges beyond that position.
    pub(crate) async fn note_durable(&self, durable: EntryId) {
        let known = self.openraft.metrics().borrow_watched().snapshot;
        if known.as_ref().map(entry_id) < Some(durable) {
            // An error means that Raft has stopped.
            self.openraft.trigger().snapshot().await.ok();
        }
    }

    /// Purges the log up to `upto`.
    pub(crate) async fn purge(&self, upto: LogIndex) {
        // An error means that Raft has stopped.
        self.openraft.trigger().purge_log(upto.0).await.ok();
    }

    /// Returns the last entry known to be committed.
    pub(crate) fn committed(&self) -> Option<EntryId> {
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.local_committed.as_ref().map(entry_id)
    }

    /// Returns the fatal error that stopped Raft, if there was one.
    pub(crate) fn failure(&self) -> Option<String> {
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        let failed = metrics.running_state.as_ref().err();
        failed.map(ToString::to_string)
    }

    /// Waits until Raft has stopped, and returns the reason.
    pub(crate) async fn wait_until_stopped(&self) -> String {
        // This channel closes when Raft's task exits, after the task has published its error.
        // Unlike the full metrics, it does not change with every entry.
        let mut changes = self.changes();
        loop {
            let is_running = changes.next().await;
            match self.failure() {
                Some(why) => return why,
                None if !is_running => return "the Raft task has exited".to_owned(),
                None => {}
            }
        }
    }

    /// Shuts Raft down.
    pub(crate) async fn stop(&self) {
        // Shutdown fails only if Raft's task panicked, in which case it has stopped anyway.
        if let Err(error) = self.openraft.shutdown().await {
            tracing::error!(node = %self.node(), %error, "the Raft task exited unexpectedly");
        }
    }
}
