//! Keeps an empty cluster from serving beside a backup that it should have been restored from.
//!
//! The node waits instead of exiting, so that a load or another member's restore can still bring
//! the data, and another member's takeover can release the destination.

use super::POLL_INTERVAL;
use super::handle::InitialData;
use futures_util::future::LocalBoxFuture;
use sqlrep_core::ClusterId;
use sqlrep_engine::peer::{self, MonitorCall, MonitorResponse, PeerRequest, PeerResponse};
use sqlrep_engine::requests::{Closed, EMPTY_CLUSTER};
use sqlrep_env::Backoff;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Timeout for one inspection.
const INSPECT_MAX: Duration = Duration::from_secs(30);

/// The delays between two inspections.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

impl InitialData {
    /// Rejects clients from this call on, until the cluster has data or `inspect` succeeds. The
    /// returned future ends then. An error of `inspect` says why the cluster can't serve.
    pub fn guard(
        self,
        inspect: impl AsyncFn(ClusterId) -> Result<(), String> + 'static,
    ) -> LocalBoxFuture<'static, ()> {
        self.gate.close_while_empty(Some(Closed::BackupUnchecked));
        Box::pin(async move {
            let (peers, mut backoff) = (&self.state.peers, BACKOFF);
            while let Err(closed) = self.gate.check_cluster() {
                let is_empty = matches!(closed, Closed::BackupUnchecked | Closed::BesideBackup(_));
                if !is_empty || !peers.is_caught_up() {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                let why = match timeout(INSPECT_MAX, inspect(peers.member.cluster())).await {
                    Ok(Ok(())) => break,
                    Ok(Err(why)) => why,
                    Err(_) => "the inspection of its backup's destination timed out".to_owned(),
                };
                let reason = Closed::BesideBackup(format!("{EMPTY_CLUSTER}, because {why}"));
                if reason != closed {
                    tracing::error!("{reason}");
                }
                self.gate.close_while_empty(Some(reason));
                sleep(backoff.advance()).await;
            }
            self.gate.close_while_empty(None);
        })
    }

    /// Fails if the leader's guard rejects clients. It is the inspection of a read replica, which
    /// may not know the destination, and whose forwarded writes don't pass the leader's gate.
    pub async fn follow_leader_guard(&self) -> Result<(), String> {
        let member = &self.state.peers.member;
        loop {
            let problems = async {
                let leader = member.leader(INSPECT_MAX).await.ok()?;
                if leader == self.state.peers.node {
                    return Some(Vec::new());
                }
                let request = PeerRequest::Monitor(MonitorCall::Problems);
                match peer::call(member, leader, &request, INSPECT_MAX).await {
                    Ok(PeerResponse::Monitor(MonitorResponse::Problems(all))) => Some(all),
                    _ => None,
                }
            };
            // A failed call says nothing about the backup, and the caller limits the attempts.
            let Some(problems) = problems.await else {
                sleep(super::RETRY_INTERVAL).await;
                continue;
            };
            return match (problems.iter()).any(|it| it.message.starts_with(EMPTY_CLUSTER)) {
                true => Err("its leader doesn't; sqlrep status shows the reason".to_owned()),
                false => Ok(()),
            };
        }
    }

    /// Waits until the guard has found a reason to reject clients.
    pub async fn guarded(&self) {
        while !matches!(self.gate.check_cluster(), Err(Closed::BesideBackup(_))) {
            sleep(POLL_INTERVAL).await;
        }
    }
}
