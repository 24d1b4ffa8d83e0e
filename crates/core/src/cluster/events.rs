//! Logs the changes of the leader, the members and their roles.

use crate::StateMachine;
use crate::raft::Raft;

/// Runs until Raft stops.
pub(super) async fn log_changes<M: StateMachine>(raft: Raft<M>) {
    let (mut changes, mut last_members, mut last_term) = (raft.changes(), String::new(), None);
    if let Some(leader) = raft.remote_leader() {
        // It may be the leader from before a restart.
        let term = *last_term.insert(raft.view().term);
        tracing::info!(%leader, %term, "starting with the last known leader");
    }
    loop {
        let all = raft.cluster().members.into_iter().map(|(node, member)| {
            let role = if member.voter {
                "voter"
            } else {
                "read replica"
            };
            format!("{node} ({role} at {})", member.peer.raft)
        });
        let members = Vec::from_iter(all).join(", ");
        if members != last_members {
            tracing::info!(members, "the cluster has these members");
            last_members = members;
        }
        let view = raft.view();
        if let Some(leader) = view.leader
            && last_term.replace(view.term) != Some(view.term)
        {
            let is_this_node = leader == raft.node();
            tracing::info!(%leader, term = %view.term, is_this_node, "a leader was elected");
        }
        if !changes.next().await {
            return;
        }
    }
}
