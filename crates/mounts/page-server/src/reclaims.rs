//! Makes a new leader keep the writer free for the transaction that had it, but only if there is
//! one.
//!
//! The wait ends early once all members have reported that they had no writer.

use super::stopped;
use futures_util::future::join_all;
use sqlrep_core::{NodeId, PeerError};
use sqlrep_engine::machine::Member;
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse};
use std::time::Duration;
use tokio::sync::watch;

/// Maximum time for which a new leader keeps the writer free. It covers a new connection with TLS
/// at the longest supported round-trip time.
const RECLAIM_TIME: Duration = Duration::from_millis(300);

/// Starts to allow reclaims, until the node stops.
pub(super) fn allow(member: Member, mut stopping: watch::Receiver<bool>) {
    member.allow_reclaims(RECLAIM_TIME);
    let alarm = member.panic_alarm().clone();
    tokio::spawn(alarm.watch(async move {
        tokio::select! {
            biased;
            () = stopped(&mut stopping) => {}
            () = survey_each_term(&member) => {}
        }
    }));
}

async fn survey_each_term(member: &Member) {
    loop {
        member.wait_for_leadership().await;
        let Ok(leadership) = member.leadership() else {
            continue;
        };
        let cluster = member.membership().borrow().clone();
        let surveys = cluster
            .members
            .keys()
            .map(|node| may_reclaim(member, *node));
        if !join_all(surveys).await.contains(&true) {
            member.skip_reclaims(&leadership);
        }
        leadership.lost().await;
    }
}

async fn may_reclaim(member: &Member, node: NodeId) -> bool {
    match peer::call(member, node, &PeerRequest::HasWriter, RECLAIM_TIME).await {
        Ok(PeerResponse::HasWriter(has_writer)) => has_writer,
        Err(PeerError::Unreachable { .. }) => false,
        // The node is slow.
        Ok(_) | Err(_) => true,
    }
}
