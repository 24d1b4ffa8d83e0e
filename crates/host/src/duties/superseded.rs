//! Stops a member for good when another cluster has taken the place of its own (safety rule 54:
//! superseded clusters). There are two cases:
//!
//! - The node lost its data, and formed a second cluster. The evidence is a call from a member of
//!   another cluster, while the node has been alone at this address since it formed its cluster.
//! - A recovery has replaced the node's cluster. The evidence is that the node calls a member at
//!   that member's address, and finds the same data directory in a survivor of its cluster.
//!
//! No stray node may stop a healthy cluster, so each condition is needed:
//!
//! - A call proves little, because addresses are reused. It never stops a cluster that has had a
//!   second member, has moved or was recovered. A sole founder can't tell a reused address from the
//!   loss of its data, and stopping loses nothing.
//! - A recovered copy of a data directory has the IDs of its original. It doesn't count at another
//!   address, nor while the original responds, nor once the cluster has removed the original.
//! - A recovered node exits if it reaches its former cluster while it starts. It therefore counts
//!   only once it has entered its new cluster, or both sides would stop.
//!
//! With mutual TLS, a node without a trusted certificate doesn't get as far as the handshake.
//!
//! The other cluster may be unreachable at the next start, so the reason is stored in the file
//! `superseded`, which prevents every start until an operator deletes it. Nothing else is changed.

use super::lineage::Lineage;
use super::replace::replace;
use crate::HostError;
use sqlrep_core::{Member, MemberCall, StateMachine, Transport};
use sqlrep_disk::{Disk, DiskError, OpenMode};
use sqlrep_env::{Actor, Env, Executor};
use sqlrep_transport_tcp::{OtherCluster, TcpTransport};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The file that keeps a superseded node stopped. It contains the reason, as text.
pub const SUPERSEDED: &str = "superseded";

/// Maximum length of the reason that is read from the file.
const REASON_BYTES_MAX: usize = 4096;

/// Minimum interval between checks. A stray node is met at every heartbeat.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Watches the other clusters that a member meets.
pub struct RivalWatch<M: StateMachine> {
    pub(crate) member: Member<M>,
    pub(super) tcp: Arc<TcpTransport>,
    disk: Arc<dyn Disk>,
    executor: Arc<dyn Executor>,
}

impl<M: StateMachine> RivalWatch<M> {
    pub fn new(
        member: &Member<M>,
        tcp: &Arc<TcpTransport>,
        disk: &Arc<dyn Disk>,
        env: &Env,
    ) -> Self {
        Self {
            member: member.clone(),
            tcp: tcp.clone(),
            disk: disk.clone(),
            executor: env.executor.clone(),
        }
    }

    /// Waits until the member is superseded, stops it, and returns the reason.
    pub async fn stop_when_superseded(&self) -> String {
        self.stop(self.wait_for_reason().await).await
    }

    /// Waits until the member is superseded. Canceling this loses no evidence.
    pub(super) async fn wait_for_reason(&self) -> String {
        loop {
            self.tcp.wait_for_other_cluster().await;
            if let Some(reason) = self.find_reason().await {
                return reason;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Checks a member at the end of its start.
    ///
    /// A member that doesn't serve yet is also rejected on weaker evidence, such as a survivor that
    /// has moved to one of its join addresses. That isn't stored, so the next start checks again.
    pub(super) async fn check_start(&self) -> Result<(), String> {
        if let Some(reason) = self.find_reason().await {
            return Err(self.stop(reason).await);
        }
        for other in self.survivors() {
            if !self.member.is_stray(other.node).await {
                return Err(format!(
                    "{}. To keep the old cluster instead, first stop the nodes of the new one",
                    describe_recovery(&other)
                ));
            }
        }
        Ok(())
    }

    async fn find_reason(&self) -> Option<String> {
        let member = &self.member;
        if let Some(call) = member.claim_on_sole_founder() {
            return Some(describe_claim(&call));
        }
        for other in self.survivors() {
            let (node, directory) = (other.node, other.directory);
            if other.has_entered
                && member.expects_at(node, directory, &other.address).await
                && !member.is_stray(node).await
            {
                return Some(format!(
                    "{}. If the recovery was a mistake, first stop the nodes of the new cluster. \
                     Then delete the file {SUPERSEDED} in the data directory of each node that has \
                     it, and start those nodes",
                    describe_recovery(&other)
                ));
            }
        }
        None
    }

    /// Returns the nodes that were found in a cluster that was recovered from this one.
    fn survivors(&self) -> Vec<OtherCluster> {
        let mut found = self.tcp.other_clusters();
        found.retain(|other| Lineage(other.cluster).is_survivor_of(other.own_cluster));
        found
    }

    /// Stops the member, and then stores `reason`, so that a stalled disk can't keep it serving.
    /// Returns the message for the operator.
    pub(super) async fn stop(&self, reason: String) -> String {
        self.member.abort();
        self.tcp.close();
        match self.store(format!("{reason}\n")).await {
            Ok(()) => reason,
            Err(error) => {
                format!("{reason}. Don't restart it as it is: failed to write that file: {error}")
            }
        }
    }

    async fn store(&self, text: String) -> Result<(), String> {
        let worker = Actor::start(&*self.executor, SUPERSEDED, 1, self.disk.clone());
        let (sender, stored) = oneshot::channel();
        let queued = worker.send(move |disk| {
            let written = replace(&**disk, SUPERSEDED, text.as_bytes());
            // The send fails only if the caller has stopped waiting.
            sender.send(written).ok();
        });
        match (queued, stored.await) {
            (Ok(()), Ok(written)) => written.map_err(|error| error.to_string()),
            _ => Err("its worker has stopped".to_owned()),
        }
    }
}

fn describe_claim(call: &MemberCall) -> String {
    let MemberCall {
        caller,
        cluster,
        expected,
    } = call;
    format!(
        "two clusters claim this node, so it has stopped: it formed a cluster alone, but another \
         cluster ({cluster}, with node {caller}) expects its member {expected} at this address. \
         This node has probably lost its earlier data. Its present data is intact, and may have \
         writes that the other cluster lacks. To rejoin, move the data directory aside, and start \
         the node with the other members' addresses to join. If that cluster is unrelated, stop it \
         or remove node {expected} from it, delete the file {SUPERSEDED} in this node's data \
         directory, and start the node"
    )
}

fn describe_recovery(other: &OtherCluster) -> String {
    let OtherCluster {
        address,
        node,
        cluster,
        ..
    } = other;
    format!(
        "a recovery has replaced this node's cluster with another cluster ({cluster}, with node \
         {node} at {address}), so this node has stopped. Its data is intact, and may have writes \
         that the new cluster lacks. To join the new cluster, move the data directory aside, and \
         start the node with that address to join"
    )
}

/// Fails with the stored reason if the node in this directory was superseded.
pub fn check_not_superseded(disk: &dyn Disk) -> Result<(), HostError> {
    let file = match disk.open(SUPERSEDED, OpenMode::Existing) {
        Ok(file) => file,
        Err(DiskError::NotFound { .. }) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let size = usize::try_from(file.size()?).unwrap_or(usize::MAX);
    let mut reason = vec![0; size.min(REASON_BYTES_MAX)];
    file.read_exact_at(0, &mut reason)?;
    Err(HostError::Invalid(format!(
        "the file {SUPERSEDED} in the data directory prevents a start: {}",
        String::from_utf8_lossy(&reason).trim_end()
    )))
}

/// Lets a superseded node start again, once a recovery has given it a cluster of its own.
pub fn clear_superseded(disk: &dyn Disk) -> Result<(), DiskError> {
    disk.remove(SUPERSEDED)?;
    disk.sync_dir("")
}
