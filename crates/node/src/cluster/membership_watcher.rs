//! Joins or forms a cluster, and watches its membership and settings.

use crate::directory::IdentityWriter;
use crate::machine::Member;
use crate::settings::StoredSettings;
use crate::{Failure, Lineage};
use sqlrep_core::{BootstrapPlan, Cluster, ClusterId, ClusterMember, MemberError, NodeId};
use sqlrep_service::TWO_VOTERS;
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between attempts to update the identity file.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between checks for calls from a cluster in another mode.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of a node in forming or joining a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinState {
    /// The node is still forming or joining a cluster.
    Waiting,
    /// The node belongs to a cluster.
    Entered,
    /// The node cannot join a cluster, for the given reason.
    Refused(String),
}

/// Updates this node when the cluster's ID, members or settings change.
pub(crate) struct MembershipWatcher {
    pub(crate) membership: watch::Receiver<Arc<Cluster>>,
    pub(crate) tcp: Option<Arc<TcpTransport>>,
    pub(crate) identity_writer: Arc<IdentityWriter>,
    /// The cluster ID stored in the data directory, or zero if there is none yet.
    pub(crate) stored_id: ClusterId,
    /// The settings stored in the data directory.
    pub(crate) settings: StoredSettings,
    /// Whether the cluster has exactly two voters.
    pub(crate) has_two_voters: bool,
    /// Reports a failure that requires the process to exit.
    pub(crate) failed: watch::Sender<Option<Failure>>,
}

impl MembershipWatcher {
    /// Passes membership changes to the transport, stores the cluster ID in the data directory, and
    /// checks that this node is compatible with the cluster's settings. Returns when Raft stops.
    pub(crate) async fn run(mut self) {
        // After `recover --new-cluster`, the state has the old cluster ID until the log is
        // replayed.
        let mut known = self.membership.borrow().id;
        loop {
            let cluster = self.membership.borrow_and_update().clone();
            let is_old = cluster.id == known || Lineage(self.stored_id).is_survivor_of(cluster.id);
            let keeps_stored_id = self.stored_id.0 != 0 && (is_old || cluster.id.0 == 0);
            let name = if keeps_stored_id {
                self.stored_id
            } else {
                cluster.id
            };
            known = cluster.id;
            self.update_transport(&cluster, name);
            self.warn_if_two_voters(&cluster);
            if cluster.id.0 != 0
                && let Some(settings) = self.check_settings(&cluster)
            {
                self.store(name, settings).await;
            }
            if self.membership.changed().await.is_err() {
                return;
            }
        }
    }

    fn update_transport(&self, cluster: &Cluster, name: ClusterId) {
        let directory = |(node, member): (&NodeId, &ClusterMember)| (*node, member.peer.directory);
        if let Some(tcp) = &self.tcp {
            tcp.set_cluster(name, cluster.members.iter().map(directory).collect());
        }
    }

    /// Logs a warning each time the number of voters becomes two.
    fn warn_if_two_voters(&mut self, cluster: &Cluster) {
        let votes = |member: &&ClusterMember| member.voter;
        let has_two_voters = cluster.members.values().filter(votes).count() == 2;
        if has_two_voters && !self.has_two_voters {
            tracing::warn!("{TWO_VOTERS}");
        }
        self.has_two_voters = has_two_voters;
    }

    async fn store(&mut self, cluster: ClusterId, settings: StoredSettings) {
        while self.stored_id != cluster || self.settings != settings {
            let new = settings.clone();
            let stored = self.identity_writer.update(move |identity| {
                (identity.cluster, identity.settings) = (cluster, new);
            });
            if stored.await {
                (self.stored_id, self.settings) = (cluster, settings.clone());
            } else {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns the cluster's settings. If they are incompatible with this node's, reports a fatal
    /// failure and returns `None`, because the node would otherwise diverge (safety rule 36:
    /// replies and failures).
    fn check_settings(&self, cluster: &Cluster) -> Option<StoredSettings> {
        let theirs = StoredSettings::decode(&cluster.settings);
        if let Ok(theirs) = theirs
            && self.settings.allows(&theirs)
        {
            return Some(theirs);
        }
        let message = self.settings.disagreement("its cluster", &cluster.settings);
        self.failed.send_replace(message.map(Failure::Settings));
        None
    }
}

/// Forms or joins a cluster, and publishes the outcome in `state`. `called` is the transport of a
/// new node that waits to be called by a former cluster.
pub(crate) async fn join_cluster(
    member: Member,
    plan: BootstrapPlan,
    settings: StoredSettings,
    called: Option<Arc<TcpTransport>>,
    state: watch::Sender<JoinState>,
) {
    let entered = tokio::select! {
        biased;
        entered = Box::pin(member.join_or_bootstrap(plan)) => entered,
        mode = wait_for_other_mode(called) => Err(MemberError::Refused {
            what: format!(
                "this node's cluster uses {mode} mode; start the node in that mode. If you are \
                 changing the mode, a node of the old cluster is still running; stop it"
            ),
        }),
    };
    state.send_replace(match entered {
        Ok(how) => {
            tracing::info!(?how, "this node is a cluster member");
            JoinState::Entered
        }
        Err(error) => JoinState::Refused(describe_join_error(&settings, &error)),
    });
}

/// Waits until a cluster in another mode calls. Its members can't send this node their addresses,
/// because the handshake rejects them.
async fn wait_for_other_mode(tcp: Option<Arc<TcpTransport>>) -> String {
    let Some(tcp) = tcp else {
        return std::future::pending().await;
    };
    loop {
        if let Some(mode) = tcp.other_mode() {
            return mode;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Describes why this node failed to join. `core` treats settings as opaque, so this function has
/// to work out which setting differs.
fn describe_join_error(settings: &StoredSettings, error: &MemberError) -> String {
    let named = match error {
        MemberError::Disagrees {
            with,
            settings: theirs,
        } => settings.disagreement(with, theirs),
        _ => None,
    };
    named.unwrap_or_else(|| error.to_string())
}
