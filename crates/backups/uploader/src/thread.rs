//! Runs the backup on its own thread: uploads on the leader, and status requests on followers.

use super::backups::LastNode;
use super::history::History;
use super::manager::BackupManager;
use super::separate::SharedDirectoryCheck;
use super::status::BackupState;
use super::tracker::Tracker;
use super::{BACKOFF_MAX, LONG_POLL_MAX, POLL_INTERVAL, authority};
use sqlrep_backup::BackupError;
use sqlrep_core::LogIndex;
use sqlrep_engine::machine::Member;
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse};
use sqlrep_env::{Actor, Clock};
use sqlrep_service::{Task, TaskOutcome};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Maximum number of blocking threads. Each of 16 uploads, 16 jobs and a few other tasks can block
/// two of them while it waits for a third, so a much lower limit would cause a deadlock.
const THREADS_MAX: usize = 112;

/// Extra time that a follower allows for the response to a status request.
const GRACE: Duration = Duration::from_secs(1);

/// Number of failed status requests that a follower doesn't report. They are normal during a
/// failover, and say nothing about the backup.
const FAILED_POLLS_MAX: u32 = 3;

/// A handle to the backup thread. Dropping it stops the thread shortly afterwards.
pub struct BackupThread {
    stop: oneshot::Sender<Option<LastNode>>,
    ended: oneshot::Receiver<Result<(), BackupError>>,
}

impl BackupThread {
    /// Starts the backup thread.
    pub fn start(manager: BackupManager) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        if manager.backup.store.is_inline() {
            let alarm = manager.member.panic_alarm().clone();
            tokio::spawn(alarm.watch(async move {
                // The receiver is gone if the node was dropped.
                end.send(manager.run_until(stopped).await).ok();
            }));
            return Self { stop, ended };
        }
        let worker = Actor::start(&*manager.env.executor.clone(), "backup", 1, ());
        let queued = worker.send(move |()| {
            let mut runtime = Builder::new_current_thread();
            let result = match runtime
                .max_blocking_threads(THREADS_MAX)
                .enable_all()
                .build()
            {
                Ok(runtime) => runtime.block_on(manager.run_until(stopped)),
                Err(error) => {
                    let what = format!("failed to start the backup runtime: {error}");
                    tracing::error!("{what}; this node will not upload backups");
                    Err(BackupError::Unknown { what })
                }
            };
            // The receiver is gone if the node was dropped.
            end.send(result).ok();
        });
        assert_eq!(queued, Ok(()), "the queue of a new worker cannot be full");
        Self { stop, ended }
    }

    /// Stops the backup, and waits until it no longer reads the node's data.
    /// The `last` node of a cluster first completes the backup.
    pub async fn end(self, last: Option<LastNode>) -> Result<(), BackupError> {
        // If the thread has ended already, its result says why.
        self.stop.send(last).ok();
        self.ended.await.map_err(|_| BackupError::Unknown {
            what: "the backup thread ended unexpectedly".to_owned(),
        })?
    }
}

impl BackupManager {
    async fn run_until(
        self,
        stopped: oneshot::Receiver<Option<LastNode>>,
    ) -> Result<(), BackupError> {
        // With an inline store, the runtime outlives the node and wouldn't end these tasks.
        let mut tasks = self.spawn_tasks();
        let last = tokio::select! {
            biased;
            last = stopped => last,
            never = self.run() => match never {},
        };
        let result = match last {
            Ok(Some(last)) => self.finish(last).await,
            _ => Ok(()),
        };
        tasks.shutdown().await;
        result
    }

    /// Starts the tasks that run regardless of the node's role.
    fn spawn_tasks(&self) -> JoinSet<()> {
        let (mut tasks, alarm) = (JoinSet::new(), self.member.panic_alarm());
        tasks.spawn(alarm.watch(follow(
            self.member.clone(),
            self.tracker.clone(),
            self.shared.clone(),
            self.env.clock.clone(),
        )));
        if !self.takeover.is_empty() {
            tasks.spawn(alarm.watch(authority::publish_takeover(
                self.member.clone(),
                self.backup.store.clone(),
                self.takeover.clone(),
            )));
        }
        tasks
    }

    async fn run(&self) -> Infallible {
        let (mut failed_polls, mut directory) = (0, SharedDirectoryCheck::default());
        loop {
            // The maintenance is listed on every node, and a former leader's errors are outdated.
            for task in [
                Task::BackupSnapshot,
                Task::BackupCompaction,
                Task::BackupRetention,
            ] {
                self.tasks.record(task, TaskOutcome::Idle);
            }
            match self.member.leadership() {
                Ok(leadership) => tokio::select! {
                    biased;
                    () = leadership.lost() => {}
                    never = self.lead() => match never {},
                },
                Err(_) => tokio::select! {
                    () = self.poll_leader(&mut failed_polls, &mut directory) => {}
                    () = self.wait_until_elected() => {}
                },
            }
        }
    }

    /// Waits until this node is the leader and has applied the first entry of its term.
    async fn wait_until_elected(&self) {
        let mut applied = self.member.applied();
        while self.member.leadership().is_err() {
            if let Ok(Err(_)) = timeout(BACKOFF_MAX, applied.changed()).await {
                std::future::pending().await
            }
        }
    }

    /// Polls the leader once for the backup status. `failures` counts consecutive failed calls.
    async fn poll_leader(&self, failures: &mut u32, directory: &mut SharedDirectoryCheck) {
        let Ok(leader) = self.member.leader(LONG_POLL_MAX).await else {
            return;
        };
        if leader == self.member.status().node {
            // This node has just been elected.
            return sleep(POLL_INTERVAL).await;
        }
        // A new node learns the leader's address only from its first snapshot.
        if !(self.member.membership().borrow().members).contains_key(&leader) {
            return sleep(GRACE).await;
        }
        let next = self.shared.index().map_or(1, |index| index.0 + 1);
        let request = PeerRequest::BackedUp {
            // After a failure, ask the leader to respond immediately, because the failure may have
            // been resolved.
            index: LogIndex(if self.shared.is_failing() { 0 } else { next }),
            urgent: false,
            wait_max: LONG_POLL_MAX,
        };
        let response = tokio::select! {
            biased;
            response = peer::call(&self.member, leader, &request, LONG_POLL_MAX + GRACE) => response,
            () = self.member.other_leader_elected(leader) => return,
        };
        *failures = response.as_ref().map_or(failures.saturating_add(1), |_| 0);
        let failing = match response {
            Ok(PeerResponse::BackedUp(status)) => {
                let has_progressed = status.index >= Some(LogIndex(next));
                if let Some(index) = status.index {
                    self.tracker.remember_index(index.0);
                    self.named_tracker.forget_up_to(index.0);
                }
                let stored = status.index;
                self.shared.change(|own| *own = status);
                directory.observe(self, stored).await;
                return sleep(if has_progressed { POLL_INTERVAL } else { GRACE }).await;
            }
            Ok(_) => format!(
                "the leader, node {}, was started without --backup",
                leader.name()
            ),
            Err(_) if *failures <= FAILED_POLLS_MAX => return sleep(GRACE).await,
            Err(error) => error.to_string(),
        };
        self.shared.change(|status| status.failing = Some(failing));
        sleep(BACKOFF_MAX).await;
    }
}

/// Updates the tracker whenever entries are applied, so that it never pins an old state for long.
async fn follow(
    member: Member,
    tracker: Arc<Tracker>,
    shared: Arc<BackupState>,
    clock: Arc<dyn Clock>,
) {
    let mut applied = member.applied();
    while applied.changed().await.is_ok() {
        let last = applied.borrow_and_update().map(|last| last.index);
        let has_pages = tracker.newest().pages() > 0;
        let (named, _) = member.catalog().borrow().counts();
        // A backup begins with the cluster's first data, and can't lag before that.
        if has_pages || named > 0 {
            shared.record_applied(last, clock.wall().0);
        }
        sleep(POLL_INTERVAL).await;
    }
}
