//! The resources that a node's transactions share: the Raft member, the replica, and workers for
//! blocking calls.

use super::idle::{IdleConnections, IdleDrafts};
use crate::inline::{Inline, inline_statements_max};
use crate::job::awaited;
use crate::machine::Member;
use crate::requests::handle_read_failure;
use crate::settings::SharedSettings;
use crate::storage::Storage;
use crate::{Mode, QUERY_RUN_MAX};
use sqlrep_core::{LogIndex, ReadBound, ReadError, ReadLevel};
use sqlrep_env::{Env, MemoryBudget, Pool, PoolLimit};
use sqlrep_service::{End, SessionError, SessionOptions};
use sqlrep_sql::SqlFailure;
use sqlrep_state_machine::{InlineWrites, Replica, ReplicaError};
use sqlrep_store::{Pin, PinKind};
use std::sync::Arc;

/// Number of workers that run session statements. One session delays others only if all workers are
/// busy.
const WORKERS: usize = 4;

/// The resources shared by all transactions of a node.
pub struct SessionContext {
    pub(super) member: Member,
    pub(super) replica: Arc<Replica>,
    pub(super) env: Env,
    pub(super) shared_settings: SharedSettings,
    pub(super) mode: Mode,
    /// The memory budget for the rows that queries and sessions read.
    pub(super) read_budget: Arc<MemoryBudget>,
    pub(super) inline_writes: InlineWrites,
    pub(super) idle_drafts: IdleDrafts,
    pool: Arc<Pool>,
}

/// The pinned version that a transaction reads from.
pub(super) struct Version {
    pub(super) pin: Arc<Pin>,
    /// The generation of the pinned database. Installing a snapshot creates a new generation.
    generation: u64,
}

impl Version {
    pub(super) fn index(&self) -> LogIndex {
        let position = self.pin.end().position;
        LogIndex(position.map_or(0, |position| position.index))
    }
}

impl SessionContext {
    /// Starts the workers, which the sessions of all databases share.
    pub fn start_pool(env: &Env) -> Arc<Pool> {
        // Each session has at most one live job and one abandoned job.
        let jobs_max = 2 * PoolLimit(super::SESSIONS_MAX).with_reserve();
        Arc::new(Pool::with_reserve(
            &*env.executor,
            "session",
            WORKERS,
            jobs_max,
        ))
    }

    pub fn new(
        member: Member,
        storage: Storage,
        read_budget: Arc<MemoryBudget>,
        inline_writes: InlineWrites,
        idle: &IdleConnections,
        pool: Arc<Pool>,
    ) -> Self {
        let env = storage.env().clone();
        Self {
            member,
            replica: storage.replica,
            env,
            shared_settings: storage.settings,
            mode: storage.mode,
            read_budget,
            inline_writes,
            idle_drafts: IdleDrafts::new(idle),
            pool,
        }
    }

    /// Obtains a read permit and pins the newest version.
    pub(super) async fn pin(&self, options: &SessionOptions) -> Result<Version, ReadError> {
        let (level, bound) = (options.level, options.bound);
        let mut permit = match self.member.permit_contents(level, bound).await {
            Err(ReadError::NotLeader { .. }) if needs_leader(level) => {
                self.member
                    .permit_contents(ReadLevel::Linearizable, bound)
                    .await?
            }
            permit => permit?,
        };
        loop {
            let store = self.replica.store();
            let generation = store.generation();
            let pin = Arc::new(store.pin(PinKind::Sql));
            match self.member.recheck(&permit).await? {
                None => return Ok(Version { pin, generation }),
                Some(again) => permit = again,
            }
        }
    }

    /// Fails if this node is quarantined, because a quarantined node must not expose its state.
    pub(super) async fn check_trusted(&self) -> Result<(), SessionError> {
        let pending = self.member.permit(ReadLevel::None, ReadBound::default());
        match pending.await {
            Ok(_) => Ok(()),
            Err(error) => Err(SessionError::Ended(End::Failed(error.to_string()))),
        }
    }

    /// Runs `job` on a worker. Its captured values are dropped if the future is dropped or the
    /// queue is full.
    pub(super) async fn on_worker<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, SessionError> {
        let (run, receiver) = awaited(job);
        let sent = self.pool.send_for(self.member.binding().id, run);
        let lost = |what: &str| SessionError::Ended(End::Failed(what.to_owned()));
        sent.map_err(|_| lost("too many session statements are queued"))?;
        receiver.await.map_err(|_| lost("the node is stopping"))
    }

    /// Runs `job` on this thread if it `is_short` and the thread may block, or else on a worker.
    pub(super) async fn execute<T: Send + 'static, J: FnOnce() -> T + Send + 'static>(
        &self,
        is_short: bool,
        job: J,
    ) -> Result<T, SessionError> {
        let run_inline = |job: J| match Inline::enter_client_thread() {
            Some(_inline) => Ok(job()),
            None => Err(job),
        };
        let inline = &self.inline_writes;
        match inline.run(job, is_short, inline_statements_max(), run_inline) {
            Ok(done) => Ok(done),
            Err(job) => self.on_worker(job).await,
        }
    }

    /// Converts a local failure into the error that ends the session, and takes the node out of
    /// service if its pages are corrupt (safety rule 7: page hashes).
    pub(super) fn failed(&self, version: &Version, failure: SqlFailure) -> SessionError {
        let error = ReplicaError::from(failure);
        let end = SessionError::Ended(End::Failed(error.to_string()));
        // An error in a database that has since been replaced says nothing about the live database.
        if self.replica.store().generation() != version.generation {
            return end;
        }
        handle_read_failure(&self.member, error);
        end
    }
}

/// Returns whether reads at this level can be served only by the leader.
fn needs_leader(level: ReadLevel) -> bool {
    matches!(level, ReadLevel::Weak | ReadLevel::Auto)
}

/// Returns the deadline for a read that starts now.
pub(super) fn run_until(env: &Env) -> sqlrep_env::Moment {
    env.clock.now().after(QUERY_RUN_MAX)
}
