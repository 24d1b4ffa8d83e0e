//! The write lease of a backup, stored as a small JSON file next to the levels.
//!
//! The lease guards against an operator starting two writers by mistake. It is only advisory,
//! because the lease file can be lost or written late. `Writer` is what prevents two histories from
//! mixing: it never reuses a file name.

use crate::error::BackupError;
use crate::store::Store;
use jiff::Timestamp;
use serde_json::{Value, json};
use sqlrep_env::{Clock, Retry};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

/// Name of the lease file. Litestream's library uses the same name.
const LEASE_FILE: &str = "lock.json";

/// Time after which a lease expires unless it is renewed.
const LEASE_DURATION: Duration = Duration::from_secs(30);

/// Delay before a failed renewal is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// An acquired write lease.
pub struct Lease {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    owner: String,
    generation: u64,
    tenure: watch::Sender<Tenure>,
}

/// A period in which the lease was held without interruption.
#[derive(Clone, Copy, Debug, Default)]
struct Tenure {
    number: u64,
    /// Expiry of the lease, in milliseconds since 1970.
    until_ms: i64,
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}

/// The contents of the lease file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LeaseRecord {
    owner: String,
    generation: u64,
    until_ms: i64,
}

impl LeaseRecord {
    /// Parses the lease file. Returns `None` if it is malformed.
    fn parse(text: &[u8]) -> Option<Self> {
        let note: Value = serde_json::from_slice(text).ok()?;
        let until: Timestamp = note.get("expires_at")?.as_str()?.parse().ok()?;
        Some(Self {
            owner: note.get("owner")?.as_str()?.to_owned(),
            generation: note
                .get("generation")
                .and_then(Value::as_u64)
                .unwrap_or_default(),
            until_ms: until.as_millisecond(),
        })
    }
}

impl Lease {
    /// Interval at which the lease must be renewed.
    pub const RENEW: Duration = Duration::from_secs(10);

    /// Acquires the lease for `owner`.
    ///
    /// If another owner holds the lease, this waits until the lease would expire; an active writer
    /// renews it during that time. Writers that may run concurrently, such as the nodes of a
    /// cluster, use the same `owner`.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::Taken`] if another writer is active, or an error if a request to the
    /// destination fails.
    pub async fn take(
        store: Arc<dyn Store>,
        clock: Arc<dyn Clock>,
        owner: String,
    ) -> Result<Self, BackupError> {
        let mut lease = Self {
            store,
            clock,
            owner,
            generation: 0,
            tenure: watch::Sender::default(),
        };
        if let Some(record) = lease.read_record().await? {
            lease.generation = record.generation;
            if record.owner == lease.owner {
                lease.write_record().await?;
                return Ok(lease);
            }
            let left = u64::try_from(record.until_ms - lease.now_ms()).unwrap_or_default();
            // The other host's clock may differ from ours, so never wait longer than a full lease.
            tokio::time::sleep(Duration::from_millis(left).min(LEASE_DURATION)).await;
            if lease.read_record().await?.is_some_and(|now| now != record) {
                return Err(lease.conflict_error(&record));
            }
        }
        lease.write_record().await?;
        Ok(lease)
    }

    /// Extends the lease.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::Taken`] if another writer has acquired the lease, or an error if a
    /// request to the destination fails.
    pub async fn renew(&mut self) -> Result<(), BackupError> {
        match self.read_record().await? {
            Some(record) if record.owner != self.owner => Err(self.conflict_error(&record)),
            _ => self.write_record().await,
        }
    }

    /// Renews the lease in a background task, so that it stays valid while the caller sleeps or
    /// uploads.
    #[must_use]
    pub fn keep_alive(mut self) -> LeaseGuard {
        let (stop, mut stopped) = oneshot::channel();
        let (tenure, clock) = (self.tenure.subscribe(), self.clock.clone());
        let task = tokio::spawn(async move {
            let mut delay = Self::RENEW;
            // A renewal is never cancelled: its write could arrive after the lease was released.
            while tokio::time::timeout(delay, &mut stopped).await.is_err() {
                delay = match self.renew().await {
                    Ok(()) => Self::RENEW,
                    Err(error) if error.retry() == Retry::Useless => return Err(error),
                    Err(error) => {
                        if delay != RETRY_DELAY {
                            tracing::warn!(%error, "failed to renew the backup lease; retrying");
                        }
                        RETRY_DELAY
                    }
                };
            }
            self.end().await
        });
        LeaseGuard {
            stop: Some(stop),
            task: Some(task),
            tenure,
            clock,
        }
    }

    async fn write_record(&mut self) -> Result<(), BackupError> {
        self.generation += 1;
        let duration_ms = i64::try_from(LEASE_DURATION.as_millis()).unwrap_or_default();
        let until_ms = self.now_ms() + duration_ms;
        let until = Timestamp::from_millisecond(until_ms).unwrap_or(Timestamp::UNIX_EPOCH);
        let note = json!({
            "generation": self.generation,
            "expires_at": format!("{until:.3}"),
            "owner": self.owner,
        });
        let note = note.to_string().into();
        self.store.set_note(LEASE_FILE, Some(note)).await?;
        let now_ms = self.now_ms();
        self.tenure.send_modify(|tenure| {
            tenure.number += u64::from(now_ms >= tenure.until_ms);
            tenure.until_ms = until_ms;
        });
        Ok(())
    }

    /// Releases the lease.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails. The lease then expires by itself.
    pub async fn end(self) -> Result<(), BackupError> {
        match self.read_record().await? {
            Some(record) if record.owner == self.owner => {
                self.store.set_note(LEASE_FILE, None).await
            }
            _ => Ok(()),
        }
    }

    async fn read_record(&self) -> Result<Option<LeaseRecord>, BackupError> {
        let note = self.store.note(LEASE_FILE).await?;
        Ok(note.and_then(|text| LeaseRecord::parse(&text)))
    }

    fn conflict_error(&self, record: &LeaseRecord) -> BackupError {
        BackupError::Taken {
            place: self.store.name(),
            what: format!("{} holds the lease", record.owner),
        }
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(self.clock.wall().0).unwrap_or(i64::MAX)
    }
}

/// A lease that is renewed in the background. Dropping the guard stops the renewals and lets the
/// lease expire.
pub struct LeaseGuard {
    stop: Option<oneshot::Sender<()>>,
    /// `None` once its result has been returned.
    task: Option<JoinHandle<Result<(), BackupError>>>,
    tenure: watch::Receiver<Tenure>,
    clock: Arc<dyn Clock>,
}

impl fmt::Debug for LeaseGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseGuard").finish_non_exhaustive()
    }
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl LeaseGuard {
    /// Waits until another writer has taken the lease. The error is returned only once. This method
    /// is cancel safe.
    pub async fn lost(&mut self) -> BackupError {
        match self.join().await {
            Err(error) => error,
            Ok(()) => std::future::pending().await,
        }
    }

    /// Releases the lease.
    ///
    /// # Errors
    ///
    /// The lease was lost, or the destination can't be reached; the lease then expires by itself.
    pub async fn end(mut self) -> Result<(), BackupError> {
        self.stop = None;
        self.join().await
    }

    /// Returns a function that reports the current tenure number, or `None` while the lease is
    /// expired. A tenure is a period in which the lease is held without interruption. Unless two
    /// calls return the same number, another writer may have been active between them.
    pub(crate) fn tenure(&self) -> impl Fn() -> Option<u64> + Send + Sync + use<> {
        let (tenure, clock) = (self.tenure.clone(), self.clock.clone());
        move || {
            let Tenure { number, until_ms } = *tenure.borrow();
            let is_held = i64::try_from(clock.wall().0).is_ok_and(|now_ms| now_ms < until_ms);
            is_held.then_some(number)
        }
    }

    async fn join(&mut self) -> Result<(), BackupError> {
        let Some(task) = &mut self.task else {
            return Ok(());
        };
        let joined = task.await;
        self.task = None;
        joined.map_err(|error| BackupError::Source {
            source: error.into(),
        })?
    }
}
