//! Lists and cancels what this node is running, and combines the lists of all members.

use super::database::DatabaseService;
use super::extras::Extras;
use crate::Mode;
use sqlrep_core::NodeId;
use sqlrep_engine::activity::{Progress, Running, Texts, transaction_id};
use sqlrep_engine::machine::Machine;
use sqlrep_engine::peer::{
    self, MonitorCall, MonitorResponse, PeerRequest, PeerResponse, Peers, Reported,
};
use sqlrep_engine::session::canceled;
use sqlrep_service::monitor::{Activity, ActivityId, ActivityKind, CancelOutcome};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time for which a cancellation waits for its statement to stop.
pub(super) const CANCEL_WAIT: Duration = Duration::from_secs(2);

/// Interval at which a cancellation checks its statement. A write may reach the leader after its
/// cancellation, so the cancellation is repeated too.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum number of queued writes that a node lists, so that its report fits in a message.
const QUEUED_MAX: usize = 1024;

/// The client of a write or a transaction that no member claims.
const UNKNOWN_CLIENT: &str = "unknown or disconnected";

/// The statements and transactions of this node.
pub(super) struct LocalActivity<'a> {
    pub(super) peers: &'a Peers,
    pub(super) database: &'a DatabaseService,
    pub(super) extras: &'a Extras,
    pub(super) machine: &'a Machine,
}

impl LocalActivity<'_> {
    pub(super) fn list(&self) -> Vec<Reported> {
        let (database, now) = (self.database, self.database.tracker.clock.now());
        let executing = |id, kind, age, holds_writer| Reported {
            activity: Activity {
                id,
                node: self.peers.node,
                kind,
                user: None,
                client: UNKNOWN_CLIENT.to_owned(),
                age,
                is_idle: kind == ActivityKind::Transaction,
                holds_writer,
                sql: String::new(),
                database: None,
            },
            link: id,
            is_client_side: false,
        };
        let of_client = |call: &Running, session: Option<_>| {
            let id = session.map_or(call.id, transaction_id);
            let mut part = executing(id, call.kind, now.since(call.since), false);
            if call.kind == ActivityKind::Write {
                part.link = ActivityId::new(call.cancellation.name());
            }
            let (activity, caller) = (&mut part.activity, &call.caller);
            activity.user = caller.user().map(str::to_owned);
            activity.client = caller.client().unwrap_or("this process").to_owned();
            (activity.is_idle, activity.sql) = (call.ended.get().is_some(), call.texts.summary());
            activity.database = call.database.as_deref().map(str::to_owned);
            part.is_client_side = true;
            part
        };
        let (running, last_calls) = (database.tracker.running(), database.tracker.last_calls());
        let (mut queued, mut running): (Vec<_>, Vec<_>) =
            running.into_iter().partition(|call| call.queued.is_some());
        queued.sort_by_key(|write| write.since);
        running.extend(queued.into_iter().take(QUEUED_MAX));
        let mut all: Vec<_> = (running.iter().map(|call| of_client(call, call.session)))
            .chain((last_calls.iter()).map(|(session, call)| of_client(call, Some(*session))))
            .collect();
        for open in database.router.registry.open_sessions() {
            let (id, age) = (transaction_id(open.id), now.since(open.since));
            let holds_writer = open.holds_writer.load(Ordering::Relaxed);
            all.push(executing(id, ActivityKind::Transaction, age, holds_writer));
        }
        for (hold, (client, database), age, holds_writer) in self.extras.mounts.holds.list() {
            let id = ActivityId::new(hold);
            let mut part = executing(id, ActivityKind::Mount, age, holds_writer);
            (part.activity.client, part.activity.database) = (client, database);
            all.push(part);
        }
        for replica in self.machine.open_replicas() {
            all.extend(replica.running_batch().describe(|request, name, since| {
                let (id, age) = (ActivityId::new(name), now.since(since));
                let mut part = executing(id, ActivityKind::Write, age, true);
                part.activity.sql = Texts::of(request).summary();
                part
            }));
        }
        all
    }

    /// Cancels a statement of this node's clients, or work that this node is doing.
    pub(super) async fn cancel(&self, id: ActivityId) -> CancelOutcome {
        let database = self.database;
        let running = database.tracker.running();
        match running.iter().find(|call| call.id == id) {
            Some(call) if call.session.is_none() => return self.cancel_request(call).await,
            _ => {}
        }
        let (registry, holds) = (&database.router.registry, &self.extras.mounts.holds);
        let mut sessions = registry.open_sessions().into_iter();
        if let Some(open) = sessions.find(|open| transaction_id(open.id) == id) {
            open.cancellation.cancel();
            let ended = || registry.end_of(open.id).map(|end| end == canceled());
            return wait_for_end(ended).await;
        }
        let mut all = holds.list().into_iter().map(|(hold, ..)| hold);
        if all.any(|hold| ActivityId::new(hold) == id && holds.revoke(hold)) {
            return CancelOutcome::Released;
        }
        // Nobody is waiting for the outcome of this write, so only the writer knows it.
        for replica in self.machine.open_replicas() {
            let batch = replica.running_batch();
            let cancel = || batch.cancel(|name| ActivityId::new(name) == id);
            let was_stopped = || batch.last_interrupted().map(ActivityId::new) == Some(id);
            if cancel() {
                return wait_for_end(|| (!cancel()).then(was_stopped)).await;
            }
        }
        CancelOutcome::NotFound
    }

    /// Cancels a request of this node's clients, wherever it is running.
    pub(super) async fn cancel_call(&self, call: &Arc<Running>) -> CancelOutcome {
        let Some(session) = call.session else {
            return self.cancel_request(call).await;
        };
        let (owner, id) = (session.owner(), transaction_id(session));
        if owner == self.peers.node {
            return self.cancel(id).await;
        }
        match ask(self.peers, owner, MonitorCall::Cancel(id)).await {
            Ok(MonitorResponse::Canceled(outcome)) => outcome,
            _ => CancelOutcome::TooLate,
        }
    }

    async fn cancel_request(&self, call: &Arc<Running>) -> CancelOutcome {
        call.cancellation.cancel();
        let repeat = async {
            if call.kind != ActivityKind::Write {
                return std::future::pending().await;
            }
            loop {
                let tracker = &self.database.tracker;
                tracker.cancel_queued(call, Progress::Waiting);
                // Any other write ends by itself, but a queued one would wait for its whole batch.
                if call.ended.get().is_none() && self.withdraw(call.cancellation.name()).await {
                    tracker.cancel_queued(call, Progress::Submitted);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            never = repeat => never,
            outcome = wait_for_end(|| call.ended.get().copied()) => outcome,
        }
    }

    /// Cancels a write on this node and on the leader. Returns whether it was still queued.
    async fn withdraw(&self, name: u64) -> bool {
        if self.cancel_write(name) {
            return true;
        }
        let leader = self.peers.member.status().leader;
        let Some(leader) = leader.filter(|leader| *leader != self.peers.node) else {
            return false;
        };
        match ask(self.peers, leader, MonitorCall::CancelWrite(name)).await {
            Ok(response) => matches!(response, MonitorResponse::Canceled(CancelOutcome::Canceled)),
            Err(error) => {
                tracing::debug!(%leader, error, "failed to pass on a cancellation");
                false
            }
        }
    }

    /// Cancels the writes with this name that this node has queued or is running as the leader.
    /// Returns whether one was still queued. Only its client learns the outcome of a running write.
    pub(super) fn cancel_write(&self, name: u64) -> bool {
        let was_queued = self.peers.member.cancel_queued(name);
        if self.database.storage.mode == Mode::Page {
            for replica in self.machine.open_replicas() {
                replica.running_batch().cancel(|running| running == name);
            }
        }
        was_queued
    }
}

/// Waits until `ended` returns whether something has ended because it was canceled.
async fn wait_for_end(ended: impl Fn() -> Option<bool>) -> CancelOutcome {
    let since = Instant::now();
    loop {
        match ended() {
            Some(true) => return CancelOutcome::Canceled,
            Some(false) => return CancelOutcome::Finished,
            None if since.elapsed() >= CANCEL_WAIT => return CancelOutcome::TooLate,
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Calls another member. The error is shown to an operator.
pub(super) async fn ask(
    peers: &Peers,
    node: NodeId,
    call: MonitorCall,
) -> Result<MonitorResponse, String> {
    let wait_max = match call {
        MonitorCall::Cancel(_) => 2 * CANCEL_WAIT,
        _ => CANCEL_WAIT,
    };
    // The previous release rejects this call with a decoding error.
    let is_new = matches!(call, MonitorCall::Workload);
    match peer::call(&peers.member, node, &PeerRequest::Monitor(call), wait_max).await {
        Ok(PeerResponse::Monitor(response)) => Ok(response),
        Ok(_) if is_new && !peers.supports(node, sqlrep_sql::Rules::V11) => {
            Err("it runs an earlier release".to_owned())
        }
        Ok(PeerResponse::Rejected(why)) => Err(why),
        Ok(_) => Err("it sent an unexpected response".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Combines the parts that the members have reported, and puts the oldest activity first.
pub(super) fn merge(parts: Vec<Reported>) -> Vec<Activity> {
    let (mut clients, executing): (Vec<_>, Vec<_>) =
        parts.into_iter().partition(|part| part.is_client_side);
    let by_link = executing.into_iter().map(|part| (part.link, part.activity));
    let mut executing: BTreeMap<_, _> = by_link.collect();
    // A transaction shows its running call, or else its newest one.
    clients.sort_by_key(|part| (part.activity.is_idle, part.activity.age));
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    for Reported {
        mut activity, link, ..
    } in clients
    {
        if !seen.insert(activity.id) {
            continue;
        }
        match executing.remove(&link) {
            Some(work) => {
                activity.holds_writer = work.holds_writer;
                activity.age = activity.age.max(work.age);
            }
            // The transaction has ended.
            None if activity.is_idle => continue,
            None => {}
        }
        all.push(activity);
    }
    all.extend(executing.into_values());
    all.sort_by_key(|activity| std::cmp::Reverse(activity.age));
    all
}
