//! The background tasks that keep track of a host's place in its cluster.

use crate::duties::{self, ClusterWatch, IdentityFile, IdentityWriter, Lineage, RivalWatch};
use sqlrep_core::{BootstrapPlan, ClusterId, Member, MemberError, StateMachine};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Whether a node may serve calls, or `None` while it is joining.
pub(crate) type Standing = Option<Result<(), MemberError>>;

/// Forms or joins the cluster, waits until its ID is `stored`, and keeps `standing` up to date.
pub(crate) async fn enter_and_watch<M: StateMachine>(
    rivals: RivalWatch<M>,
    plan: BootstrapPlan,
    stored: watch::Receiver<ClusterId>,
    standing: watch::Sender<Standing>,
) {
    let awaits_calls = plan.expect == Some(1) && rivals.member.status().last.is_none();
    if let Err(error) = duties::enter_cluster(&rivals, plan, awaits_calls).await {
        standing.send_replace(Some(Err(error)));
        return;
    }
    let what = tokio::select! {
        biased;
        reason = rivals.stop_when_superseded() => reason,
        never = watch_removal(&rivals.member, stored, &standing) => match never {},
    };
    standing.send_replace(Some(Err(MemberError::Rejected { what })));
}

async fn watch_removal<M: StateMachine>(
    member: &Member<M>,
    mut stored: watch::Receiver<ClusterId>,
    standing: &watch::Sender<Standing>,
) -> Infallible {
    // A recovery needs the stored ID, so no call may succeed without it.
    if stored.wait_for(|id| id.0 != 0).await.is_err() {
        std::future::pending::<()>().await;
    }
    loop {
        standing.send_replace(Some(check_not_removed(member)));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn check_not_removed<M: StateMachine>(member: &Member<M>) -> Result<(), MemberError> {
    if !member.status().removed {
        return Ok(());
    }
    let what = "this node was removed from its cluster; to add it again, empty its directory";
    Err(MemberError::Rejected { what: what.into() })
}

pub(crate) async fn store_cluster_id(
    mut cluster: ClusterWatch,
    writer: IdentityWriter<IdentityFile>,
    stored: watch::Sender<ClusterId>,
) {
    // After a recovery, the replay of the log passes through the former cluster.
    let succeeds = |stored, applied| Lineage(stored).is_survivor_of(applied);
    let mut current = *stored.borrow();
    while let Some((_, id)) = cluster.next(current, succeeds).await {
        if id != current {
            writer.store(move |identity| identity.cluster = id).await;
            current = id;
            stored.send_replace(id);
        }
    }
}
