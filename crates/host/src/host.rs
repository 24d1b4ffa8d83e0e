//! The handle of a running host.

use crate::directory::Directory;
use crate::standing::Standing;
use crate::{HostError, duties};
use bytes::Bytes;
use sqlrep_core::{
    IdempotencyKey, Member, MemberError, ReadBound, ReadError, ReadLevel, Route, StateMachine,
    StorageError, Transport, Written,
};
use sqlrep_raft_log::RaftLog;
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// Time for which a write or a read waits for the cluster.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);

/// Interval at which a waiting task looks for a new leader.
pub(crate) const ELECTION_POLL: Duration = Duration::from_millis(25);

/// A running node, which a [`Builder`](crate::Builder) starts. Tasks can share it in an [`Arc`].
///
/// Every node accepts writes and reads. They wait up to 30 seconds for a majority, and so continue
/// through a failover. Raft runs on the caller's tokio runtime, which other tasks must not block.
///
/// Dropping a host without [`stop`](Self::stop) is equivalent to a crash: no acknowledged write is
/// lost, and the directory can be opened again.
pub struct Host<M: StateMachine> {
    pub(crate) member: Member<M>,
    pub(crate) machine: Arc<M>,
    pub(crate) tcp: Arc<TcpTransport>,
    pub(crate) log: Arc<RaftLog>,
    pub(crate) log_failure: watch::Receiver<Option<StorageError>>,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) tasks: JoinSet<()>,
    pub(crate) request_bytes_max: usize,
    pub(crate) directory: Directory,
}

impl<M: StateMachine> Host<M> {
    /// Returns the Raft member, which reports the status and transfers leadership.
    #[must_use]
    pub fn member(&self) -> &Member<M> {
        &self.member
    }

    /// Removes the member at `address` from the cluster, whether or not it is running.
    ///
    /// # Errors
    ///
    /// Fails if there is no such member, or if no majority would remain.
    pub async fn remove(&self, address: &str) -> Result<(), HostError> {
        self.catch_up().await?;
        let members = self.member.status().members;
        let found = members.iter().find(|(_, it)| it.peer.raft == address);
        let unknown = || HostError::Invalid(format!("no member has the address {address}"));
        let (node, _) = found.ok_or_else(unknown)?;
        Ok(self.member.remove(*node, WAIT_MAX).await?)
    }

    /// Waits until this node can't continue, because its disk has failed, one of its tasks has
    /// panicked, the cluster has rejected or removed it, or another cluster has superseded its own.
    /// The application should then exit.
    pub async fn failed(&self) -> HostError {
        tokio::select! {
            biased;
            error = wait_for(&self.log_failure, |_| true) => MemberError::from(error).into(),
            Err(error) = wait_for(&self.standing, Result::is_err) => error.into(),
            error = self.member.failed() => error.into(),
        }
    }

    /// Transfers leadership, stops Raft, writes a checkpoint and unlocks the directory. Take a
    /// shared host out of its `Arc` with [`Arc::into_inner`] once its tasks have ended.
    ///
    /// # Errors
    ///
    /// Fails if the checkpoint can't be written. The node has stopped nevertheless, and its next
    /// start replays the log.
    pub async fn stop(mut self) -> Result<(), HostError> {
        Box::pin(self.member.stop()).await;
        self.tasks.shutdown().await;
        let is_trusted = self.member.status().out_of_service.is_none();
        let (machine, env) = (
            is_trusted.then(|| self.machine.clone()),
            &self.directory.env,
        );
        let closed = duties::checkpoint_and_close(machine, &self.log, env, Duration::MAX);
        Ok(closed.await.map_err(MemberError::from)?)
    }

    /// Waits until this node is a member, and returns the deadline for the rest of a call.
    pub(crate) async fn begin_call(&self) -> Result<Instant, HostError> {
        let deadline = Instant::now() + WAIT_MAX;
        let joined = timeout_at(deadline, wait_for(&self.standing, |_| true)).await;
        joined.map_err(|_| self.not_joined())??;
        Ok(deadline)
    }

    fn not_joined(&self) -> HostError {
        let why = self.member.join_obstacle();
        HostError::NotJoined(why.unwrap_or_else(|| "no leader has responded".to_owned()))
    }

    pub(crate) async fn replicate(
        &self,
        request: M::Request,
        key: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Written<M::Reply>, HostError> {
        let (bytes, limit) = (self.machine.request_bytes(&request), self.request_bytes_max);
        if bytes > limit {
            return Err(HostError::Invalid(format!(
                "the write has {bytes} bytes, but the limit is {limit}; split it"
            )));
        }
        let left = deadline.saturating_duration_since(Instant::now());
        Ok(Box::pin(self.member.write_keyed(request, key, Route::Forward, left)).await?)
    }

    /// Returns the current cluster settings.
    pub(crate) async fn settings(&self) -> Result<Bytes, HostError> {
        self.catch_up().await?;
        Ok(self.member.status().settings)
    }

    /// Waits until this node has applied every write that was acknowledged before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), HostError> {
        let deadline = self.begin_call().await?;
        loop {
            let bound = ReadBound {
                wait_max: Some(deadline.saturating_duration_since(Instant::now())),
                ..ReadBound::default()
            };
            match Box::pin(self.member.permit(ReadLevel::Linearizable, bound)).await {
                Err(ReadError::NotLeader { .. })
                    if Instant::now() + ELECTION_POLL < deadline && !self.member.is_sidelined() =>
                {
                    sleep(ELECTION_POLL).await;
                }
                permit => return Ok(permit.map(drop)?),
            }
        }
    }
}

impl<M: StateMachine> Drop for Host<M> {
    fn drop(&mut self) {
        // The application and the calls of other nodes may hold clones of the member.
        self.member.abort();
        self.tcp.close();
    }
}

/// Waits for a value that is `wanted`. Never returns if the sender is dropped without one.
async fn wait_for<T: Clone>(receiver: &watch::Receiver<Option<T>>, wanted: fn(&T) -> bool) -> T {
    let mut receiver = receiver.clone();
    let value = receiver
        .wait_for(|value| value.as_ref().is_some_and(wanted))
        .await
        .ok()
        .and_then(|value| value.clone());
    match value {
        Some(value) => value,
        None => std::future::pending().await,
    }
}

pub(crate) fn parse_key(key: &str) -> Result<IdempotencyKey, HostError> {
    IdempotencyKey::new(key).map_err(|error| HostError::Invalid(error.to_string()))
}
