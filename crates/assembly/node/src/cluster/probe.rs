//! The two active checks of `/readyz`: a query on the database and a request to the leader.
//!
//! A health check never waits for SQL. The query has its own connection and thread, because all
//! readers may be busy. The request shares the link to the leader with forwarded statements. So
//! each check runs in the background, and if it takes longer than [`WAIT_MAX`] the caller gets the
//! result of the previous check.

use super::settings_change::SettingsChanges;
use sqlrep_core::{NodeId, PeerError};
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse, Peers};
use sqlrep_engine::requests::{InitialDataGate, handle_read_failure};
use sqlrep_engine::storage::Storage;
use sqlrep_env::{Actor, Lock};
use sqlrep_service::Health;
use sqlrep_sql::{ReadLimits, Request};
use sqlrep_state_machine::LocalReader;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

/// Maximum time that a health check waits for a current result.
const WAIT_MAX: Duration = Duration::from_millis(15);

/// A probe query that takes this long indicates an unresponsive disk, and makes the node unready.
const QUERY_MAX: Duration = Duration::from_secs(10);

/// A leader counts as alive if its last message is at most this old: two heartbeat intervals of the
/// slowest profile.
const CONTACT_AGE_MAX: Duration = Duration::from_millis(500);

/// The state of a node's readiness checks.
pub(crate) struct Probes {
    peers: Peers,
    storage: Storage,
    gate: Arc<InitialDataGate>,
    settings: Arc<SettingsChanges>,
    /// The worker for probe queries, started by the first check.
    reader: OnceLock<Actor<LocalReader>>,
    database: Arc<Check>,
    /// The most recent leader and the check that probes it.
    leader: Lock<Option<(NodeId, Arc<Check>)>>,
}

/// A check with at most one run in progress, regardless of how many callers wait for it.
#[derive(Default)]
struct Check(watch::Sender<State>);

#[derive(Clone, Default)]
struct State {
    running_since: Option<Instant>,
    /// The error of the last completed run, if it failed.
    error: Option<String>,
}

/// Marks a check as idle when its task ends, even if the runtime drops the task.
struct Running(Arc<Check>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.running_since = None);
    }
}

impl Check {
    /// Spawns `check`, unless an earlier run is still in progress.
    fn start(self: &Arc<Self>, check: impl Future<Output = Result<(), String>> + Send + 'static) {
        let was_idle = self.0.send_if_modified(|state| {
            let is_idle = state.running_since.is_none();
            state.running_since.get_or_insert_with(Instant::now);
            is_idle
        });
        if was_idle {
            let running = Running(self.clone());
            tokio::spawn(async move {
                let error = check.await.err();
                running.0.0.send_modify(|state| state.error = error);
                drop(running);
            });
        }
    }

    /// Waits up to `wait_max` for the run in progress, and returns the state at that point.
    async fn wait(&self, wait_max: Duration) -> State {
        let mut states = self.0.subscribe();
        let since = states.borrow().running_since;
        let ended = states.wait_for(|state| since.is_none() || state.running_since != since);
        if let Ok(Ok(state)) = timeout(wait_max, ended).await {
            return State {
                running_since: None,
                ..state.clone()
            };
        }
        self.0.borrow().clone()
    }
}

impl Probes {
    pub(crate) fn new(
        peers: Peers,
        storage: Storage,
        gate: Arc<InitialDataGate>,
        settings: Arc<SettingsChanges>,
    ) -> Self {
        Self {
            peers,
            storage,
            gate,
            settings,
            reader: OnceLock::new(),
            database: Arc::default(),
            leader: Lock::default(),
        }
    }

    /// Implements [`Admin::health`](sqlrep_service::Admin::health).
    pub(crate) async fn health(&self, sync: bool, wait_max: Duration) -> Health {
        let status = self.peers.member.status();
        let leader_contact = match status.leader {
            None => Err("leader does not exist".to_owned()),
            Some(leader) if leader == self.peers.node => Ok(()),
            Some(leader) => self.probe_leader(leader, status.contact, wait_max).await,
        };
        // Without a leader, the node isn't ready whatever a wait would show.
        let waits = sync && leader_contact.is_ok();
        let reached = if waits {
            let reached = self.peers.member.catch_up(wait_max).await;
            reached.map_err(|error| error.to_string())
        } else {
            leader_contact.clone()
        };
        let sync = sync.then_some(reached);
        // Read the status again, because the waits above may have been long.
        let status = self.peers.member.status();
        let database = self.probe_database(waits, wait_max).await;
        Health {
            leader: status.leader.is_some(),
            leader_contact,
            store: self.peers.is_caught_up()
                && self.gate.check().is_ok()
                && status.out_of_service.is_none()
                && !status.is_stalled
                && !self.settings.is_configuring(),
            sync,
            database,
        }
    }

    /// Checks that the database can be read. With `sync`, waits up to `wait_max` for a current
    /// result.
    async fn probe_database(&self, sync: bool, wait_max: Duration) -> Result<(), String> {
        let reader = self.reader.get_or_init(|| {
            let reader = self.storage.reader();
            Actor::start(&*self.storage.env().executor, "probe", 1, reader)
        });
        let (reader, member) = (reader.clone(), self.peers.member.clone());
        self.database.start(async move {
            let (sender, receiver) = oneshot::channel();
            let queued = reader.send(move |reader| {
                let result = reader.run(&Request::query("SELECT 1"), &ReadLimits::default());
                // The receiver is gone only if the runtime has shut down.
                sender.send(result).ok();
            });
            queued.map_err(|_| "the previous probe query hasn't finished")?;
            let result = receiver.await.map_err(|_| "the node is stopping")?;
            let to_text = |error| handle_read_failure(&member, error).to_string();
            result.map(drop).map_err(to_text)
        });
        let wait_max = if sync {
            wait_max
        } else {
            wait_max.min(WAIT_MAX)
        };
        let state = self.database.wait(wait_max).await;
        match state.running_since.map(|since| since.elapsed()) {
            Some(elapsed) if sync || elapsed >= QUERY_MAX => {
                Err(format!("the probe query hasn't finished after {elapsed:?}"))
            }
            _ => state.error.map_or(Ok(()), Err),
        }
    }

    /// Returns the check that probes `leader`. Results for a previous leader are discarded.
    fn leader_check(&self, leader: NodeId) -> Arc<Check> {
        let mut current = self.leader.lock();
        current.take_if(|(checked, _)| *checked != leader);
        let (_, check) = current.get_or_insert_with(|| (leader, Arc::default()));
        check.clone()
    }

    /// Checks that `leader` responds. `contact` is the age of the leader's last Raft message. If
    /// that message is old, the check waits up to `wait_max` for a current result.
    async fn probe_leader(
        &self,
        leader: NodeId,
        contact: Option<Duration>,
        wait_max: Duration,
    ) -> Result<(), String> {
        let check = self.leader_check(leader);
        let member = self.peers.member.clone();
        check.start(async move {
            match peer::call(&member, leader, &PeerRequest::Describe, wait_max).await {
                // An overloaded link is busy with forwarded statements, not broken.
                Ok(PeerResponse::Describe(_)) | Err(PeerError::Overloaded { .. }) => Ok(()),
                Ok(PeerResponse::Rejected(reason)) => Err(reason),
                Ok(_) => Err("the leader sent an unexpected response".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        });
        let is_alive = contact.is_some_and(|age| age <= CONTACT_AGE_MAX);
        let wait_max = if is_alive {
            wait_max.min(WAIT_MAX)
        } else {
            wait_max
        };
        let state = check.wait(wait_max).await;
        if state.running_since.is_some() && !is_alive {
            return Err(format!("the leader did not respond within {wait_max:?}"));
        }
        state.error.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_check_runs_once_and_reports_the_previous_result() {
        let check = Arc::<Check>::default();
        check.start(async { Err("first".to_owned()) });
        let state = check.wait(WAIT_MAX).await;
        assert_eq!(state.error.as_deref(), Some("first"));
        assert_eq!(state.running_since, None);

        let (finish, finished) = oneshot::channel();
        check.start(async { finished.await.unwrap() });
        check.start(async { Err("a second run".to_owned()) });
        let state = check.wait(WAIT_MAX).await;
        assert_eq!(state.error.as_deref(), Some("first"));
        assert!(state.running_since.is_some());

        finish.send(Ok(())).unwrap();
        assert_eq!(check.wait(WAIT_MAX).await.error, None);
    }
}
