//! Joins or forms a cluster, and watches its membership and settings.

use crate::Failure;
use crate::identity::Keeper;
use crate::machine::Member;
use crate::node::Entering;
use crate::stored_settings::StoredSettings;
use sqlrep_core::{BootstrapPlan, Cluster, ClusterId, ClusterMember, MemberError, NodeId};
use sqlrep_service::TWO_VOTERS;
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between attempts to update the identity file.
const NOTE_AGAIN: Duration = Duration::from_secs(1);

/// Applies changes of the cluster's ID, members and settings to this node.
pub(crate) struct Follower {
    pub(crate) belongs: watch::Receiver<Arc<Cluster>>,
    pub(crate) tcp: Option<Arc<TcpTransport>>,
    pub(crate) keeper: Keeper,
    /// The cluster ID stored in the data directory, or zero if there is none yet.
    pub(crate) noted: ClusterId,
    /// The settings stored in the data directory.
    pub(crate) settings: StoredSettings,
    /// Whether the cluster has exactly two voters.
    pub(crate) is_pair: bool,
    /// Reports a failure that requires the process to exit.
    pub(crate) failed: watch::Sender<Option<Failure>>,
}

impl Follower {
    /// Passes membership changes to the transport, stores the cluster ID in the data directory, and
    /// checks that this node is compatible with the cluster's settings. Returns when Raft stops.
    pub(crate) async fn run(mut self) {
        // After `recover --new-cluster`, the state has the old cluster ID until the log is
        // replayed.
        let mut known = self.belongs.borrow().id;
        loop {
            let cluster = self.belongs.borrow_and_update().clone();
            let stands = self.noted.0 != 0 && (cluster.id == known || cluster.id.0 == 0);
            let name = if stands { self.noted } else { cluster.id };
            known = cluster.id;
            self.tell(&cluster, name);
            self.warn(&cluster);
            if cluster.id.0 != 0
                && let Some(settings) = self.compare(&cluster)
            {
                self.note(name, settings).await;
            }
            if self.belongs.changed().await.is_err() {
                return;
            }
        }
    }

    fn tell(&self, cluster: &Cluster, name: ClusterId) {
        let directory = |(node, member): (&NodeId, &ClusterMember)| (*node, member.peer.directory);
        if let Some(tcp) = &self.tcp {
            tcp.belongs_to(name, cluster.members.iter().map(directory).collect());
        }
    }

    /// Logs a warning each time the number of voters becomes two.
    fn warn(&mut self, cluster: &Cluster) {
        let votes = |member: &&ClusterMember| member.voter;
        let is_pair = cluster.members.values().filter(votes).count() == 2;
        if is_pair && !self.is_pair {
            tracing::warn!("{TWO_VOTERS}");
        }
        self.is_pair = is_pair;
    }

    async fn note(&mut self, cluster: ClusterId, settings: StoredSettings) {
        while self.noted != cluster || self.settings != settings {
            if self.keeper.note(cluster, settings.clone()).await {
                (self.noted, self.settings) = (cluster, settings.clone());
            } else {
                tokio::time::sleep(NOTE_AGAIN).await;
            }
        }
    }

    /// Returns the cluster's settings. If they are incompatible with this node's, reports a fatal
    /// failure and returns `None`, because the node would otherwise diverge (safety rule 36:
    /// replies and failures).
    fn compare(&self, cluster: &Cluster) -> Option<StoredSettings> {
        let theirs = StoredSettings::decode(&cluster.settings);
        if let Ok(theirs) = theirs
            && self.settings.allows(&theirs)
        {
            return Some(theirs);
        }
        let told = self.settings.disagreement("its cluster", &cluster.settings);
        self.failed.send_replace(told.map(Failure::Settings));
        None
    }
}

/// Forms or joins a cluster, and publishes the outcome in `state`.
pub(crate) async fn enter(
    member: Member,
    plan: BootstrapPlan,
    settings: StoredSettings,
    state: watch::Sender<Entering>,
) {
    let entered = Box::pin(member.enter(plan)).await;
    state.send_replace(match entered {
        Ok(how) => {
            tracing::info!(?how, "this node is a cluster member");
            Entering::Entered
        }
        Err(error) => Entering::Refused(by_name(&settings, &error)),
    });
}

/// Describes why this node failed to join. `core` treats settings as opaque, so a differing setting
/// is identified here.
fn by_name(settings: &StoredSettings, error: &MemberError) -> String {
    let named = match error {
        MemberError::Disagrees {
            with,
            settings: theirs,
        } => settings.disagreement(with, theirs),
        _ => None,
    };
    named.unwrap_or_else(|| error.to_string())
}
