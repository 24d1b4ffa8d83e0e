//! Joins or forms a cluster, and watches its membership and settings.

use crate::directory::IdentityWriter;
use crate::{Failure, Lineage};
use sqlrep_core::{BootstrapPlan, Cluster, ClusterId, ClusterMember, MemberError};
use sqlrep_engine::machine::{Machine, Member};
use sqlrep_engine::settings::ClusterSettings;
use sqlrep_host::duties::{ClusterWatch, RivalWatch, enter_cluster};
use sqlrep_service::TWO_VOTERS;
use std::sync::Arc;
use tokio::sync::watch;

/// The progress of a node in forming or joining a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinState {
    /// The node is still forming or joining a cluster.
    Waiting,
    /// The node belongs to a cluster.
    Entered,
    /// The node cannot join a cluster, for the given reason.
    Rejected(String),
}

/// Updates this node when the cluster's ID, members or settings change.
pub(crate) struct MembershipWatcher {
    pub(crate) cluster: ClusterWatch,
    pub(crate) identity_writer: Arc<IdentityWriter>,
    /// The cluster ID stored in the data directory, or zero if there is none yet.
    pub(crate) stored_id: ClusterId,
    /// The settings stored in the data directory.
    pub(crate) settings: ClusterSettings,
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
        let succeeds = |stored, applied| Lineage(stored).is_survivor_of(applied);
        while let Some((cluster, name)) = self.cluster.next(self.stored_id, succeeds).await {
            self.warn_if_two_voters(&cluster);
            if cluster.id.0 != 0
                && let Some(settings) = self.check_settings(&cluster)
            {
                self.store(name, settings).await;
            }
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

    async fn store(&mut self, cluster: ClusterId, settings: ClusterSettings) {
        if self.stored_id != cluster || self.settings != settings {
            let new = settings.clone();
            let stored = self.identity_writer.store(move |identity| {
                (identity.cluster, identity.settings) = (cluster, new);
            });
            stored.await;
            (self.stored_id, self.settings) = (cluster, settings);
        }
    }

    /// Returns the cluster's settings. If they are incompatible with this node's, reports a fatal
    /// failure and returns `None`, because the node would otherwise diverge (safety rule 36:
    /// replies and failures).
    fn check_settings(&self, cluster: &Cluster) -> Option<ClusterSettings> {
        let theirs = ClusterSettings::decode(&cluster.settings);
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

/// Runs [`enter_cluster`], and publishes the outcome in `state`. If the node is superseded later,
/// reports that in `failed`. A transport of the application has no handshake that shows `rivals`.
pub(crate) async fn join_cluster(
    member: Member,
    plan: BootstrapPlan,
    settings: ClusterSettings,
    rivals: Option<RivalWatch<Machine>>,
    awaits_calls: bool,
    state: watch::Sender<JoinState>,
    failed: watch::Sender<Option<Failure>>,
) {
    let entered = match &rivals {
        Some(rivals) => enter_cluster(rivals, plan, awaits_calls).await,
        None => Box::pin(member.join_or_bootstrap(plan)).await,
    };
    match entered {
        Ok(how) => tracing::info!(?how, "this node is a cluster member"),
        Err(error) => {
            state.send_replace(JoinState::Rejected(describe_join_error(&settings, &error)));
            return;
        }
    }
    state.send_replace(JoinState::Entered);
    if let Some(rivals) = rivals {
        let reason = rivals.stop_when_superseded().await;
        failed.send_replace(Some(Failure::Superseded(reason)));
    }
}

/// Describes why this node failed to join. `core` treats settings as opaque, so this function has
/// to work out which setting differs.
fn describe_join_error(settings: &ClusterSettings, error: &MemberError) -> String {
    let named = match error {
        MemberError::Disagrees {
            with,
            settings: theirs,
        } => settings.disagreement(with, theirs),
        _ => None,
    };
    named.unwrap_or_else(|| error.to_string())
}
