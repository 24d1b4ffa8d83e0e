//! The part of a running node that executes calls, and the state through which handles find it.

use crate::error::{Error, Result};
use sqlrep_connection::{Connector, Limits};
use sqlrep_core::{IdempotencyKey, LogIndex};
use sqlrep_env::{Entropy, Env};
use sqlrep_service::catalog::Handles;
use sqlrep_service::{Admin, Database, Role};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{RwLock, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum number of this node's transactions in the leader's queue. The others wait here in
/// arrival order, instead of competing for the leader's limited number of sessions.
pub(crate) const QUEUED_TRANSACTIONS_MAX: u32 = 8;

/// The state of a node, as its handles see it. After a shutdown it holds no resources.
pub(crate) type Lifecycle = watch::Receiver<Result<Arc<Backend>>>;

/// The progress of a node since it started.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Started,
    Joined,
    CaughtUp,
}

pub(crate) struct Backend {
    pub(crate) connector: Connector,
    pub(crate) admin: Arc<dyn Admin>,
    pub(crate) runtime: Handle,
    /// Becomes an error when the node starts to shut down.
    pub(crate) stage: watch::Sender<Result<Stage>>,
    /// Every call holds a shared lock, so that a shutdown can wait for the calls in flight.
    pub(crate) calls: RwLock<()>,
    pub(crate) handles: Handles,
    /// The newest write through this node, which reads at every level must see.
    pub(crate) written: watch::Sender<Option<LogIndex>>,
    entropy: Arc<dyn Entropy>,
}

impl Backend {
    pub(crate) fn new(database: Arc<dyn Database>, admin: Arc<dyn Admin>, runtime: Handle) -> Self {
        let mut limits = Limits::default();
        // The node limits results while it can still roll the statement back.
        limits.rows_bytes_max = usize::MAX;
        Self {
            handles: Handles::new(database.clone(), admin.clone()),
            connector: Connector::new(database, admin.clone(), limits),
            admin,
            runtime,
            stage: watch::Sender::new(Ok(Stage::Started)),
            calls: RwLock::new(()),
            written: watch::Sender::new(None),
            entropy: Env::real().entropy,
        }
    }

    /// Runs `call` on the node's threads. Returns `None` if the node stops first. Dropping the
    /// future cancels the call.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let mut task = JoinSet::new();
        task.spawn_on(call, &self.runtime);
        match task.join_next().await? {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            result => result.ok(),
        }
    }

    /// Fails if the node is shutting down.
    pub(crate) fn check_running(&self) -> Result<()> {
        self.stage.borrow().clone().map(drop)
    }

    pub(crate) async fn wait_for(&self, wanted: Stage, deadline: Instant) -> Result<()> {
        let mut stage = self.stage.subscribe();
        let reached = stage.wait_for(|now| !matches!(now, Ok(now) if *now < wanted));
        if timeout_at(deadline, reached).await.is_ok() {
            return self.check_running();
        }
        let cause = match *self.stage.borrow() {
            Ok(Stage::Started) => {
                "the node hasn't joined a cluster; check that the other nodes are running, and \
                 that their addresses and their secret or certificates match"
            }
            _ => {
                "the node hasn't caught up with a leader; a majority of the voters must be running"
            }
        };
        Err(Error::Unavailable(cause.to_owned()))
    }

    /// Waits before the next attempt of a call that has failed `failures` times, most recently with
    /// `error`. Fails if there should be no further attempt.
    pub(crate) async fn back_off(
        &self,
        error: Error,
        failures: u32,
        deadline: Instant,
    ) -> Result<()> {
        if !error.is_retryable() {
            return Err(error);
        }
        self.check_running()?;
        let delay = Duration::from_millis(1 + self.entropy.next() % (2 << failures.min(7)));
        if Instant::now() + delay >= deadline {
            return Err(error);
        }
        sleep(delay).await;
        Ok(())
    }

    /// Returns a key with which the node can retry a write if it loses its leadership. A follower
    /// needs none, because it adds a key to every write that it forwards.
    pub(crate) fn write_key(&self) -> Option<IdempotencyKey> {
        let is_leader = self.admin.role() == Role::Leader;
        let known = self.admin.applied_index().filter(|_| is_leader)?;
        let mut name = [0; 16];
        self.entropy.fill(&mut name);
        let key = IdempotencyKey::new(&format!("{:x}", u128::from_le_bytes(name)));
        Some(
            key.expect("32 digits are a valid key")
                .known_at(known)
                .short_lived(),
        )
    }
}

/// Waits until the node's thread has finished, and returns the reason.
pub(crate) async fn wait_for_end(mut lifecycle: Lifecycle) -> Error {
    while lifecycle.changed().await.is_ok() {}
    lifecycle.borrow().clone().err().unwrap_or(Error::Stopped)
}
