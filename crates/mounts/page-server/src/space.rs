//! Checks that the nodes have the disk space for a large commit, before its pages are sent.
//!
//! The check reserves nothing, so a disk can still fill up later. A node that doesn't report its
//! space, because it is down or runs an earlier release, is assumed to have enough.

use super::state::Mounts;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use sqlrep_core::NodeId;
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse};
use sqlrep_pages_wire::{Failure, FailureKind};
use std::time::Duration;

/// A commit's pages can be in the log, the spill file, the checkpoint's journal and the database at
/// once. Their staged copy is deleted when the checkpoint begins.
const COPIES: u64 = 4;

/// Maximum time for which a commit waits for another node's report.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);

impl Mounts {
    /// Fails unless this node, the leader and a majority have space for `bytes` of pages. As with
    /// any other write, the remaining nodes catch up when they have space.
    pub(super) async fn check_space(&self, bytes: u64) -> Result<(), Failure> {
        let (member, needed) = (&self.peers.member, bytes.saturating_mul(COPIES));
        let cluster = member.membership().borrow().clone();
        let voters = cluster.members.iter().filter(|(_, member)| member.voter);
        let voters = Vec::from_iter(voters.map(|(node, _)| *node));
        let check = |node: NodeId| async move {
            match self.free_bytes_of(node).await {
                Some(free) if free < needed => Err(lack_of_space(node, needed, free)),
                _ => Ok(()),
            }
        };
        check(self.peers.node).await?;
        if let Some(leader) = member.status().leader {
            check(leader).await?;
        }
        let mut missing = voters.len() / 2 + 1;
        let mut reports = FuturesUnordered::from_iter(voters.into_iter().map(check));
        let mut result = Ok(());
        while let Some(report) = reports.next().await {
            match report {
                Ok(()) if missing == 1 => return Ok(()),
                Ok(()) => missing -= 1,
                Err(_) => result = report,
            }
        }
        result
    }

    async fn free_bytes_of(&self, node: NodeId) -> Option<u64> {
        if node == self.peers.node {
            return self.node.free_bytes().await;
        }
        let request = PeerRequest::FreeBytes;
        match peer::call(&self.peers.member, node, &request, REPORT_WAIT_MAX).await {
            Ok(PeerResponse::FreeBytes(free)) => free,
            response => {
                tracing::debug!(%node, ?response, "a node didn't report its free space");
                None
            }
        }
    }
}

fn lack_of_space(node: NodeId, needed: u64, free: u64) -> Failure {
    let (node, needed, free) = (node.name(), needed.div_ceil(1 << 20), free >> 20);
    Failure::new(
        FailureKind::TooLarge,
        format!(
            "the transaction needs {needed} MiB of free disk space in the data directory of each \
             node, but node {node} has {free} MiB; nothing was written; add space, or split the \
             transaction"
        ),
    )
}
