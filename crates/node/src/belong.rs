//! Entering a cluster, and following who belongs to it.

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

/// What couldn't be noted on disk is tried again this often.
const NOTE_AGAIN: Duration = Duration::from_secs(1);

/// Follows the cluster that a node belongs to.
pub(crate) struct Follower {
    pub(crate) belongs: watch::Receiver<Arc<Cluster>>,
    pub(crate) tcp: Option<Arc<TcpTransport>>,
    pub(crate) keeper: Keeper,
    /// The cluster's name as it stands in the data directory; zero: none yet.
    pub(crate) noted: ClusterId,
    /// What stands in the data directory.
    pub(crate) settings: StoredSettings,
    /// Whether the cluster has two voters.
    pub(crate) is_pair: bool,
    /// Why the process has to end, if so.
    pub(crate) failed: watch::Sender<Option<Failure>>,
}

impl Follower {
    /// Tells the transport who belongs, has the cluster's name kept in the data directory, and sees to it that this node
    /// runs with the cluster's settings. It ends with the member.
    pub(crate) async fn run(mut self) {
        // Until the log is replayed a survivor's state has the name that its cluster had before (`recovery::alone`).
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

    /// Once each time that it comes to be so.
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

    /// The cluster's settings. None, and the node ends, if it can't run with them: it would differ from the others (safety rule 36:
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

/// Forms a cluster or joins one, and says how it went.
pub(crate) async fn enter(
    member: Member,
    plan: BootstrapPlan,
    settings: StoredSettings,
    state: watch::Sender<Entering>,
) {
    let entered = Box::pin(member.enter(plan)).await;
    state.send_replace(match entered {
        Ok(how) => {
            tracing::info!(?how, "this node belongs to a cluster");
            Entering::Entered
        }
        Err(error) => Entering::Refused(by_name(&settings, &error)),
    });
}

/// Why this node isn't let in; `core` can't read settings, so a difference in them is named here.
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
