//! The node's implementation of [`Monitor`], which asks every member for its part.

use super::activity::{CANCEL_WAIT, LocalActivity, ask, merge};
use super::admin::NodeService;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use sqlrep_async_impl::async_impl;
use sqlrep_core::NodeId;
use sqlrep_engine::peer::{MonitorCall, MonitorResponse};
use sqlrep_engine::requests::Closed;
use sqlrep_service::Admin;
use sqlrep_service::monitor::{
    Activity, ActivityId, CancelOutcome, Gathered, Grouping, LeaderStatus, Monitor, MountStatus,
    Problem, ProblemKind, ProblemSource, StatementTotals, Workload,
};
use sqlrep_uploader::NOT_SHARED;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The metrics of a [`Workload`], apart from the count and the sum of each histogram.
const WORKLOAD_METRICS: [&str; 4] = [
    "databases_bytes",
    "mount_commits_total",
    "mount_connections",
    "sessions_ended_committed_total",
];

impl NodeService {
    fn local_activity(&self) -> LocalActivity<'_> {
        LocalActivity {
            peers: &self.peers,
            database: &self.database,
            extras: &self.extras,
            machine: &self.info.machine,
        }
    }

    /// Responds to a call on Raft's thread, which must not inspect files. Returns `None` if too
    /// many such calls are waiting.
    pub(super) async fn serve_peer_monitor(
        self: &Arc<Self>,
        call: MonitorCall,
    ) -> Option<MonitorResponse> {
        let inspect: fn(&Self) -> MonitorResponse = match call {
            MonitorCall::Fingerprints => Self::respond_with_fingerprints,
            MonitorCall::Problems => Self::respond_with_problems,
            MonitorCall::LeaderStatus => Self::respond_with_leader_status,
            MonitorCall::Workload => Self::respond_with_workload,
            call => return Some(self.serve_monitor(call).await),
        };
        let service = Arc::downgrade(self);
        let job = move || service.upgrade().map(|service| inspect(&service));
        self.inspector.submit(job).await?
    }

    fn respond_with_fingerprints(&self) -> MonitorResponse {
        MonitorResponse::Fingerprints(self.secrets.fingerprints())
    }

    fn respond_with_problems(&self) -> MonitorResponse {
        MonitorResponse::Problems(self.own_problems())
    }

    fn respond_with_leader_status(&self) -> MonitorResponse {
        MonitorResponse::LeaderStatus(self.status_as_leader().into())
    }

    #[allow(
        clippy::cast_precision_loss,
        reason = "metrics may lose precision above 2^53"
    )]
    fn respond_with_workload(&self) -> MonitorResponse {
        let status = self.status();
        let mut workload = status.metrics;
        workload.retain(|name, _| WORKLOAD_METRICS.contains(&name.as_str()));
        for (name, histogram) in status.histograms {
            let count = histogram.counts.last().copied().unwrap_or(0);
            workload.insert(format!("{name}_count"), count as f64);
            workload.insert(format!("{name}_sum"), histogram.sum_seconds);
        }
        MonitorResponse::Workload(workload)
    }

    /// Responds to a call from any member, including this node.
    async fn serve_monitor(&self, call: MonitorCall) -> MonitorResponse {
        let local = self.local_activity();
        match call {
            MonitorCall::Activity => MonitorResponse::Activity(local.list()),
            MonitorCall::Cancel(id) => MonitorResponse::Canceled(local.cancel(id).await),
            MonitorCall::CancelWrite(name) => {
                MonitorResponse::Canceled(match local.cancel_write(name) {
                    true => CancelOutcome::Canceled,
                    false => CancelOutcome::NotFound,
                })
            }
            MonitorCall::Statistics { reset } => {
                MonitorResponse::Statistics(self.database.tracker.statistics(None, reset))
            }
            MonitorCall::GroupedStatistics { by, reset } => {
                MonitorResponse::Statistics(self.database.tracker.statistics(Some(by), reset))
            }
            MonitorCall::CatchUp => {
                MonitorResponse::CaughtUp(self.peers.member.catch_up(CANCEL_WAIT).await.is_ok())
            }
            MonitorCall::Fingerprints => self.respond_with_fingerprints(),
            MonitorCall::Problems => self.respond_with_problems(),
            MonitorCall::Standbys => {
                MonitorResponse::Standbys(self.extras.mounts.leases.standbys())
            }
            MonitorCall::Mounts => MonitorResponse::Mounts(self.extras.mounts.listing.statuses()),
            MonitorCall::LeaderStatus => self.respond_with_leader_status(),
            MonitorCall::Workload => self.respond_with_workload(),
        }
    }

    fn status_as_leader(&self) -> LeaderStatus {
        let (members, tasks) = (self.status().members.into_iter(), self.tasks().into_iter());
        let positions = members.filter_map(|it| Some((it.id.to_string(), it.matched?.0)));
        LeaderStatus {
            positions: positions.collect(),
            tasks: tasks
                .map(|(task, it)| (task.name().to_owned(), it))
                .collect(),
            auto_backup: self.auto_backup_status(),
            singletons: self.extras.mounts.leases.status(),
        }
    }

    /// Returns one call for each member, and for this node even if it isn't a member.
    fn ask_all(
        &self,
        call: MonitorCall,
    ) -> impl Iterator<Item = impl Future<Output = (NodeId, Result<MonitorResponse, String>)>> {
        let cluster = self.peers.member.membership().borrow().clone();
        let nodes: BTreeSet<_> =
            (cluster.members.keys().copied().chain([self.peers.node])).collect();
        nodes
            .into_iter()
            .map(move |node| async move { (node.name(), self.ask_one(node, call).await) })
    }

    async fn ask_one(&self, node: NodeId, call: MonitorCall) -> Result<MonitorResponse, String> {
        match node == self.peers.node {
            true => Ok(Box::pin(self.serve_monitor(call)).await),
            false => Box::pin(ask(&self.peers, node, call)).await,
        }
    }

    async fn gather<T>(
        &self,
        call: MonitorCall,
        unwrap: fn(NodeId, MonitorResponse) -> Option<Vec<T>>,
    ) -> Gathered<T> {
        let (mut items, mut missing) = (Vec::new(), Vec::new());
        for (node, response) in join_all(self.ask_all(call)).await {
            let unexpected = || "it sent an unexpected response".to_owned();
            match response.and_then(|response| unwrap(node, response).ok_or_else(unexpected)) {
                Ok(more) => items.extend(more),
                Err(why) => missing.push((node, why)),
            }
        }
        Gathered { items, missing }
    }
}

#[async_impl]
impl Monitor for NodeService {
    async fn activity(&self) -> Gathered<Activity> {
        let gather = self.gather(MonitorCall::Activity, |_, response| match response {
            MonitorResponse::Activity(parts) => Some(parts),
            _ => None,
        });
        let Gathered { items, missing } = gather.await;
        let mut items = merge(items);
        for activity in &mut items {
            activity.node = activity.node.name();
        }
        Gathered { items, missing }
    }

    async fn cancel(&self, id: ActivityId) -> (CancelOutcome, Vec<(NodeId, String)>) {
        let mut calls: FuturesUnordered<_> = self.ask_all(MonitorCall::Cancel(id)).collect();
        let mut missing = Vec::new();
        while let Some((node, response)) = calls.next().await {
            match response {
                Ok(MonitorResponse::Canceled(outcome)) if outcome != CancelOutcome::NotFound => {
                    tracing::info!(%id, ?outcome, "an operator asked to cancel a statement");
                    return (outcome, Vec::new());
                }
                Ok(_) => {}
                Err(why) => missing.push((node, why)),
            }
        }
        (CancelOutcome::NotFound, missing)
    }

    async fn cancel_by_key(&self, key: &str) -> CancelOutcome {
        let (local, mut running) = (self.local_activity(), self.database.tracker.running());
        running.retain(|call| call.caller.has_cancel_key(key));
        let outcomes = join_all(running.iter().map(|call| local.cancel_call(call))).await;
        let worst = [CancelOutcome::TooLate, CancelOutcome::Finished];
        let worst = worst.into_iter().find(|outcome| outcomes.contains(outcome));
        (worst.or(outcomes.first().copied())).unwrap_or(CancelOutcome::NotFound)
    }

    async fn statistics(
        &self,
        by: Option<Grouping>,
        reset: bool,
    ) -> Gathered<(String, StatementTotals)> {
        let call = match by {
            None => MonitorCall::Statistics { reset },
            Some(by) => MonitorCall::GroupedStatistics { by, reset },
        };
        let gather = self.gather(call, |_, response| match response {
            MonitorResponse::Statistics(statements) => Some(statements),
            _ => None,
        });
        let Gathered { items, missing } = gather.await;
        let mut sums = BTreeMap::<_, StatementTotals>::new();
        for (text, totals) in items {
            let sum = sums.entry((text, totals.database.clone())).or_default();
            sum.add(&totals);
            sum.database = totals.database;
        }
        let mut items = Vec::from_iter(sums.into_iter().map(|((text, _), sum)| (text, sum)));
        items.sort_by_key(|(_, totals)| Reverse(totals.total));
        Gathered { items, missing }
    }

    fn own_problems(&self) -> Vec<Problem> {
        let is_claimed =
            (self.peers.tcp.as_ref()).is_some_and(|it| it.is_claimed_by_other_cluster());
        let claimed = is_claimed.then(|| {
            ProblemKind::TwoClusters.with(
                "another cluster counts this node as its member; if the address was reused, remove \
                 this node from that cluster, and if this node has lost its data, let it rejoin",
            )
        });
        let (raft, backup) = (self.peers.member.status(), &self.extras.backups.continuous);
        let is_separate = raft.leader != Some(raft.node)
            && (backup.as_ref()).is_some_and(|it| it.is_separate.load(Ordering::Relaxed));
        let separate = is_separate.then(|| ProblemKind::BackupNotShared.with(NOT_SHARED));
        let mut others = self.problems.of(self, &raft);
        let guarded = match self.database.gate.check_cluster() {
            Err(closed @ Closed::BesideBackup(_)) => Some(closed),
            // Read replicas wait for the leader's result.
            Err(closed @ Closed::BackupUnchecked) if raft.leader == Some(raft.node) => Some(closed),
            _ => None,
        };
        others.extend(guarded.map(|closed| ProblemKind::BackupFailing.with(closed.to_string())));
        others.extend(self.secrets.problems());
        others.extend(self.extras.mounts.unreplicated.problems());
        let settings = self.database.storage.settings.get();
        let revision_of = |name: &str| settings.service_revision(name);
        others.extend(self.extras.mounts.listing.problems(revision_of));
        if raft.leader == Some(raft.node) {
            others.extend(self.near_limit());
        }
        claimed.into_iter().chain(others).chain(separate).collect()
    }

    async fn problems(&self) -> Gathered<(NodeId, Problem)> {
        let gather = self.gather(MonitorCall::Problems, |node, response| match response {
            MonitorResponse::Problems(all) => Some(all.into_iter().map(|it| (node, it)).collect()),
            _ => None,
        });
        let mut gathered = gather.await;
        let rank = |kind: &str| ProblemKind::ALL.iter().position(|it| it.name() == kind);
        (gathered.items).sort_by_key(|(_, problem)| rank(&problem.kind));
        gathered
    }

    async fn mounts(&self) -> Gathered<(NodeId, MountStatus)> {
        let gather = self.gather(MonitorCall::Mounts, |node, response| match response {
            MonitorResponse::Mounts(all) => Some(all.into_iter().map(|it| (node, it)).collect()),
            _ => None,
        });
        let mut gathered = gather.await;
        (gathered.items).sort_by_cached_key(|(node, _)| node.to_string());
        gathered
    }

    async fn workload(&self) -> Gathered<(NodeId, Workload)> {
        let gather = self.gather(MonitorCall::Workload, |node, response| match response {
            MonitorResponse::Workload(workload) => Some(vec![(node, workload)]),
            _ => None,
        });
        gather.await
    }

    async fn leader_status(&self) -> Result<LeaderStatus, String> {
        let leader = self
            .peers
            .member
            .status()
            .leader
            .ok_or("there is no leader")?;
        let response = self.ask_one(leader, MonitorCall::LeaderStatus).await?;
        let MonitorResponse::LeaderStatus(mut status) = response else {
            return Err("the leader sent an unexpected response".to_owned());
        };
        // The rest of the status is useful even if this second call fails.
        if !status.singletons.is_empty()
            && let Ok(MonitorResponse::Standbys(all)) =
                self.ask_one(leader, MonitorCall::Standbys).await
        {
            for (name, singleton) in &mut status.singletons {
                let own = all.iter().filter(|(it, _)| it == name);
                singleton.standbys = Some(own.map(|(_, node)| node.clone()).collect());
            }
        }
        Ok(*status)
    }

    fn watch(&self, source: ProblemSource) {
        self.problems.watch(source);
    }
}
