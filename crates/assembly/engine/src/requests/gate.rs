//! Delays the requests of clients until the cluster has its initial data, and rejects them while
//! an empty cluster would stand in for the data in a backup.

use crate::machine::Member;
use crate::settings::{ClusterSettings, Phase};
use crate::storage::Storage;
use crate::{QUERY_WAIT_MAX, WRITE_WAIT_MAX};
use sqlrep_core::{ReadBound, ReadError, ReadLevel, Role, WriteError};
use sqlrep_env::Lock;
use sqlrep_service::{FileError, SessionError, SessionOptions, WriteOptions};
use sqlrep_sql::Begin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Interval at which a waiting request checks the gate.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Delay before a queued write is tried again on an empty cluster that may not serve.
const BATCH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The beginning of the messages about an empty cluster that may not serve. A read replica
/// recognizes it among the leader's problems, so it must not change.
pub const EMPTY_CLUSTER: &str = "this cluster is empty, and serves no clients";

/// The reason why a request wasn't admitted. The request had no effect, and can be retried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closed {
    /// Only the genesis entry shows whether another node has initial data.
    #[error("leader not found")]
    NoCluster,
    #[error("the cluster is waiting for its initial data")]
    Pending,
    #[error("{EMPTY_CLUSTER} until it has inspected the destination of its backup")]
    BackupUnchecked,
    /// The message says what is at the destination, and begins with [`EMPTY_CLUSTER`].
    #[error("{0}")]
    BesideBackup(String),
    #[error("the node is stopping")]
    Stopped,
}

/// Reads and writes report a closed gate with variants of the same names.
macro_rules! from_closed {
    ($error:ty) => {
        impl From<Closed> for $error {
            fn from(closed: Closed) -> Self {
                match closed {
                    Closed::NoCluster => Self::NotLeader { leader: None },
                    Closed::Pending | Closed::BackupUnchecked | Closed::BesideBackup(_) => {
                        Self::Failed {
                            what: closed.to_string(),
                        }
                    }
                    Closed::Stopped => Self::Stopped,
                }
            }
        }
    };
}

from_closed!(ReadError);
from_closed!(WriteError);

impl From<Closed> for FileError {
    fn from(closed: Closed) -> Self {
        match closed {
            Closed::NoCluster => Self::NoLeader,
            Closed::Pending => Self::Busy,
            Closed::BackupUnchecked | Closed::BesideBackup(_) | Closed::Stopped => {
                Self::Failed(closed.to_string())
            }
        }
    }
}

/// Admits the requests of clients to the database.
pub struct InitialDataGate {
    member: Member,
    storage: Storage,
    /// Whether the data directory belonged to a cluster at startup.
    pub was_member: bool,
    is_held: AtomicBool,
    /// The reason why the cluster may not serve for as long as it is empty.
    while_empty: Lock<Option<Closed>>,
    /// Set once the cluster has a database, after which requests skip the cluster settings.
    is_established: AtomicBool,
}

impl InitialDataGate {
    pub fn new(member: Member, storage: Storage, was_member: bool) -> Self {
        Self {
            member,
            storage,
            was_member,
            is_held: AtomicBool::new(false),
            while_empty: Lock::default(),
            is_established: AtomicBool::new(false),
        }
    }

    /// Sets whether clients wait even if the cluster has no pending initial data.
    pub fn hold(&self, is_held: bool) {
        self.is_held.store(is_held, Ordering::Release);
    }

    /// Sets why the cluster may not serve for as long as it is empty.
    pub fn close_while_empty(&self, reason: Option<Closed>) {
        *self.while_empty.lock() = reason;
    }

    /// Fails if clients have to wait.
    pub fn check(&self) -> Result<(), Closed> {
        if self.is_held.load(Ordering::Acquire) {
            return Err(Closed::Pending);
        }
        self.check_cluster()
    }

    /// Like [`check`](Self::check), but ignores this node's own hold.
    pub fn check_cluster(&self) -> Result<(), Closed> {
        if self.is_established.load(Ordering::Acquire) {
            return Ok(());
        }
        let has_data = self.storage.data_checksum().is_some();
        let record = match ClusterSettings::decode(&self.member.status().settings) {
            Ok(settings) => settings.initial_data,
            // The log hasn't been replayed yet, but the `identity` file has the settings.
            Err(_) if self.was_member => self.storage.settings.get().initial_data.clone(),
            Err(_) => return Err(Closed::NoCluster),
        };
        if record.is_some_and(|record| record.phase == Phase::Pending) {
            return Err(Closed::Pending);
        }
        self.is_established.fetch_or(has_data, Ordering::AcqRel);
        let Some(reason) = self.while_empty.lock().clone() else {
            return Ok(());
        };
        let (named, _) = self.member.catalog().borrow().counts();
        match has_data || named > 0 {
            true => Ok(()),
            false => Err(reason),
        }
    }

    /// Waits until clients may use the database. Returns what is left of `wait_max`.
    pub async fn admit(&self, wait_max: Duration) -> Result<Duration, Closed> {
        self.wait(wait_max, Self::check).await
    }

    /// Like [`admit`](Self::admit), for a load, which is a way to give an empty cluster its data.
    pub async fn admit_load(&self, wait_max: Duration) -> Result<Duration, Closed> {
        let check = |gate: &Self| match gate.check() {
            Err(Closed::BackupUnchecked | Closed::BesideBackup(_)) => Ok(()),
            other => other,
        };
        self.wait(wait_max, check).await
    }

    async fn wait(
        &self,
        wait_max: Duration,
        check: fn(&Self) -> Result<(), Closed>,
    ) -> Result<Duration, Closed> {
        if check(self).is_ok() {
            return Ok(wait_max);
        }
        let since = Instant::now();
        loop {
            let left = wait_max.saturating_sub(since.elapsed());
            match check(self) {
                Ok(()) => return Ok(left),
                Err(_) if self.member.role() == Role::Stopped => return Err(Closed::Stopped),
                // Only an operator can end this wait.
                Err(closed @ Closed::BesideBackup(_)) => return Err(closed),
                Err(closed) if left.is_zero() => return Err(closed),
                Err(_) => Box::pin(tokio::time::sleep(left.min(POLL_INTERVAL))).await,
            }
        }
    }

    /// Admits a read, and subtracts the wait from the timeout in `bound`.
    pub(crate) async fn admit_read(
        &self,
        level: ReadLevel,
        bound: &mut ReadBound,
    ) -> Result<(), Closed> {
        match self.check() {
            Ok(()) => {}
            // This level doesn't wait for a leader.
            Err(Closed::NoCluster) if level == ReadLevel::None => {}
            Err(_) => {
                let wait_max = bound.wait_max.unwrap_or(QUERY_WAIT_MAX);
                bound.wait_max = Some(self.admit(wait_max).await?);
            }
        }
        Ok(())
    }

    /// Admits a write, and subtracts the wait from its timeout.
    pub async fn admit_write(&self, mut options: WriteOptions) -> Result<WriteOptions, Closed> {
        if self.check().is_err() {
            let wait_max = options.wait_max.unwrap_or(WRITE_WAIT_MAX);
            options.wait_max = Some(self.admit(wait_max).await?);
        }
        Ok(options)
    }

    /// Admits an interactive transaction.
    pub(crate) async fn admit_session(&self, options: &SessionOptions) -> Result<(), SessionError> {
        let mut bound = options.bound;
        if options.begin == Begin::Read {
            let admitted = self.admit_read(options.level, &mut bound).await;
            return admitted.map_err(|closed| SessionError::Read(closed.into()));
        }
        let admitted = self.admit(bound.wait_max.unwrap_or(QUERY_WAIT_MAX)).await;
        admitted
            .map(drop)
            .map_err(|closed| SessionError::Write(closed.into()))
    }

    /// Admits a batch of queued writes.
    pub async fn admit_batch(&self) -> Result<(), WriteError> {
        let admitted = self.admit(WRITE_WAIT_MAX).await;
        if matches!(admitted, Err(Closed::BesideBackup(_))) {
            Box::pin(tokio::time::sleep(BATCH_RETRY_DELAY)).await;
        }
        admitted.map(drop).map_err(|closed| match closed {
            // The queue drops a write that has failed repeatedly, but not a write that has expired.
            Closed::Pending | Closed::BackupUnchecked | Closed::BesideBackup(_) => {
                WriteError::Expired {
                    waited: WRITE_WAIT_MAX,
                }
            }
            other => other.into(),
        })
    }
}
