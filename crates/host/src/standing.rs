//! The background tasks that keep track of a host's place in its cluster.

use crate::duties::{self, ClusterWatch, IdentityFile, IdentityWriter, Lineage};
use sqlrep_core::{BootstrapPlan, ClusterId, Member, MemberError, StateMachine};
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Whether a node may serve calls, or `None` while it is joining.
pub(crate) type Standing = Option<Result<(), MemberError>>;

/// Forms or joins the cluster, waits until its ID is `stored`, and keeps `standing` up to date.
pub(crate) async fn enter_and_watch<M: StateMachine>(
    member: Member<M>,
    tcp: Arc<TcpTransport>,
    plan: BootstrapPlan,
    mut stored: watch::Receiver<ClusterId>,
    standing: watch::Sender<Standing>,
) {
    let awaits_calls = plan.expect == Some(1) && member.status().last.is_none();
    let entering = duties::enter_cluster(&member, plan, Some(tcp.clone()), awaits_calls);
    if let Err(error) = entering.await {
        standing.send_replace(Some(Err(error)));
        return;
    }
    // A recovery needs the stored ID, so no call may succeed without it.
    if stored.wait_for(|id| id.0 != 0).await.is_err() {
        return;
    }
    loop {
        standing.send_replace(Some(check(&member, &tcp)));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn check<M: StateMachine>(member: &Member<M>, tcp: &TcpTransport) -> Result<(), MemberError> {
    let status = member.status();
    let what = if status.removed {
        "this node was removed from its cluster; to add it again, empty its directory"
    } else if status.members.len() == 1 && tcp.is_claimed_by_other_cluster() {
        // A larger cluster may just have inherited an address, and must not be stopped by that.
        "this node has formed a cluster alone, but another cluster counts it as a member; move its \
         directory aside, and list all nodes in Builder::cluster"
    } else {
        return Ok(());
    };
    Err(MemberError::Refused { what: what.into() })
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
