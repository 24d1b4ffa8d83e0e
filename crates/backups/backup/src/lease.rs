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
use tokio::time::{Instant, sleep_until};

/// Name of the lease file. Litestream's library uses the same name.
const LEASE_FILE: &str = "lock.json";

/// Time after which a lease expires unless it is renewed.
const LEASE_DURATION: Duration = Duration::from_secs(30);

/// Delay before a failed renewal is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Interval at which a waiting writer checks whether the lease was released.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An acquired write lease.
pub struct Lease {
    file: LeaseFile,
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
            .field("owner", &self.file.owner)
            .finish_non_exhaustive()
    }
}

/// The contents of the lease file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    owner: String,
    generation: u64,
    until_ms: i64,
    /// The Raft term of the leader that wrote the record, if the owner is a cluster.
    term: Option<u64>,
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
            term: note.get("term").and_then(Value::as_u64),
        })
    }

    fn encode(&self) -> String {
        let until = Timestamp::from_millisecond(self.until_ms).unwrap_or(Timestamp::UNIX_EPOCH);
        let mut note = json!({
            "expires_at": format!("{until:.3}"),
            "generation": self.generation,
            "owner": self.owner,
        });
        if let Some(term) = self.term {
            note["term"] = term.into();
        }
        note.to_string()
    }
}

/// A writer's access to a lease file, whether or not that writer holds the lease.
#[derive(Clone)]
pub struct LeaseFile {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    name: String,
    duration: Duration,
    owner: String,
    term: Option<u64>,
}

impl LeaseFile {
    pub(crate) fn new(store: Arc<dyn Store>, clock: Arc<dyn Clock>, owner: String) -> Self {
        Self {
            store,
            clock,
            name: LEASE_FILE.to_owned(),
            duration: LEASE_DURATION,
            owner,
            term: None,
        }
    }

    /// Refers to the lease of a continuous backup on behalf of a cluster's leader in `term`.
    #[must_use]
    pub fn of_cluster(
        store: Arc<dyn Store>,
        clock: Arc<dyn Clock>,
        cluster: u64,
        term: u64,
    ) -> Self {
        Self {
            term: Some(term),
            ..Self::new(store, clock, format!("cluster {cluster:016x}"))
        }
    }

    /// Refers to the lease of another backup in the same directory, whose metadata files start with
    /// `prefix`.
    #[must_use]
    pub fn with_prefix(self, prefix: &str, duration: Duration) -> Self {
        let name = format!("{prefix}{LEASE_FILE}");
        Self {
            name,
            duration,
            ..self
        }
    }

    /// Returns whether this leader, or a later one of its cluster, has written the file.
    pub async fn is_written(&self) -> Result<bool, BackupError> {
        let record = self.read().await?;
        Ok(record.is_some_and(|it| it.owner == self.owner && it.term >= self.term))
    }

    /// Returns the unexpired lease of another writer, if there is one.
    pub async fn rival(&self) -> Result<Option<LeaseRecord>, BackupError> {
        Ok(self.read().await?.filter(|record| self.is_rival(record)))
    }

    /// Acquires the lease as soon as another writer's lease is released or expires. Fails with
    /// [`BackupError::Taken`] if that lease was extended instead.
    pub async fn take(self) -> Result<Lease, BackupError> {
        let mut record = self.read().await?;
        if let Some(first) = record.clone().filter(|record| self.is_rival(record)) {
            let is_free = |now: Option<&LeaseRecord>| now.is_none_or(|now| !self.is_rival(now));
            record = self.watch(&first, is_free).await?;
            if let Some(now) = record
                .as_ref()
                .filter(|now| **now != first && self.is_rival(now))
            {
                return Err(self.conflict_error(now));
            }
        }
        self.hold(record).await
    }

    /// Acquires the lease if the writer of `rival` has crashed, which is known once that lease
    /// expires untouched. Returns `None` if the writer renews or releases it, and so was running
    /// when `rival` was read.
    pub async fn outlast(self, rival: Option<LeaseRecord>) -> Result<Option<Lease>, BackupError> {
        let Some(rival) = rival else {
            return self.take().await.map(Some);
        };
        match self.watch(&rival, |now| now != Some(&rival)).await? {
            Some(now) if now == rival || now.owner == self.owner => {
                self.hold(Some(now)).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Writes the lease regardless of its holder.
    pub async fn overwrite(self) -> Result<Lease, BackupError> {
        self.hold(None).await
    }

    /// Releases a cluster's lease, unless a leader of a later term has written it. The file
    /// remains, because it identifies the cluster if the backup's own files are damaged.
    pub async fn release(&self) -> Result<(), BackupError> {
        let is_ours = |record: &LeaseRecord| {
            record.owner == self.owner && record.term.is_some() && record.term <= self.term
        };
        match self.read().await?.filter(is_ours) {
            Some(record) => {
                self.write(&LeaseRecord {
                    until_ms: 0,
                    ..record
                })
                .await
            }
            None => Ok(()),
        }
    }

    /// Returns the error for a lease that another writer holds.
    #[must_use]
    pub fn conflict_error(&self, record: &LeaseRecord) -> BackupError {
        BackupError::Taken {
            place: self.store.name(),
            what: format!(
                "{} holds the lease, which expires {} s after that writer has stopped",
                record.owner,
                LEASE_DURATION.as_secs()
            ),
        }
    }

    /// Polls the file until `is_done` accepts it or `first` expires, and returns its last contents.
    async fn watch(
        &self,
        first: &LeaseRecord,
        is_done: impl Fn(Option<&LeaseRecord>) -> bool,
    ) -> Result<Option<LeaseRecord>, BackupError> {
        let left = u64::try_from(first.until_ms - self.now_ms()).unwrap_or_default();
        // The other host's clock may differ from ours, so never wait longer than a full lease.
        let deadline = Instant::now() + Duration::from_millis(left).min(LEASE_DURATION);
        loop {
            let next = deadline.min(Instant::now() + POLL_INTERVAL);
            sleep_until(next).await;
            let record = self.read().await?;
            if next == deadline || is_done(record.as_ref()) {
                return Ok(record);
            }
        }
    }

    async fn hold(self, previous: Option<LeaseRecord>) -> Result<Lease, BackupError> {
        let mut lease = Lease {
            file: self,
            generation: previous.map_or(0, |record| record.generation),
            tenure: watch::Sender::default(),
        };
        lease.write_record().await?;
        Ok(lease)
    }

    fn is_rival(&self, record: &LeaseRecord) -> bool {
        record.owner != self.owner && record.until_ms > self.now_ms()
    }

    async fn read(&self) -> Result<Option<LeaseRecord>, BackupError> {
        let note = self.store.note(&self.name).await?;
        Ok(note.and_then(|text| LeaseRecord::parse(&text)))
    }

    async fn write(&self, record: &LeaseRecord) -> Result<(), BackupError> {
        self.store
            .set_note(&self.name, Some(record.encode().into()))
            .await
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(self.clock.wall().0).unwrap_or(i64::MAX)
    }
}

impl Lease {
    /// Interval at which the lease must be renewed.
    pub const RENEW: Duration = Duration::from_secs(10);

    /// Acquires the lease for `owner`.
    ///
    /// If another owner holds the lease, this waits until the lease is released or would expire; an
    /// active writer renews it during that time. Writers that may run concurrently, such as the
    /// nodes of a cluster, use the same `owner`.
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
        LeaseFile::new(store, clock, owner).take().await
    }

    /// Extends the lease, unless a later leader of the same cluster has written it.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::Taken`] if another writer has acquired the lease, or an error if a
    /// request to the destination fails.
    pub async fn renew(&mut self) -> Result<(), BackupError> {
        match self.file.read().await? {
            Some(record) if record.owner != self.file.owner => {
                Err(self.file.conflict_error(&record))
            }
            // A leader that was paused may not know yet that it has a successor.
            Some(record) if record.term > self.file.term => Ok(()),
            _ => self.write_record().await,
        }
    }

    /// Renews the lease in a background task, so that it stays valid while the caller sleeps or
    /// uploads.
    #[must_use]
    pub fn keep_alive(mut self) -> LeaseGuard {
        let (stop, mut stopped) = oneshot::channel();
        let (tenure, clock) = (self.tenure.subscribe(), self.file.clock.clone());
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
        let file = &self.file;
        let until_ms = file.now_ms() + i64::try_from(file.duration.as_millis()).unwrap_or_default();
        let record = LeaseRecord {
            owner: file.owner.clone(),
            generation: self.generation,
            until_ms,
            term: file.term,
        };
        file.write(&record).await?;
        let now_ms = file.now_ms();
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
        let file = self.file;
        match file.read().await? {
            Some(record) if record.owner == file.owner => {
                file.store.set_note(&file.name, None).await
            }
            _ => Ok(()),
        }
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

#[cfg(test)]
#[cfg(feature = "destinations")]
mod tests {
    use super::*;
    use crate::Destination;
    use sqlrep_env::Env;
    use tempfile::TempDir;

    fn file(directory: &TempDir, cluster: u64, term: u64) -> LeaseFile {
        let place = Destination::parse(directory.path().to_str().unwrap(), &|_| None).unwrap();
        LeaseFile::of_cluster(place.open().unwrap(), Env::real().clock, cluster, term)
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_latest_leader_releases_a_lease() {
        let directory = TempDir::new().unwrap();
        file(&directory, 1, 5).take().await.unwrap();
        for (cluster, term) in [(1, 4), (2, 9), (1, 5)] {
            assert!(file(&directory, 2, 1).rival().await.unwrap().is_some());
            file(&directory, cluster, term).release().await.unwrap();
        }
        assert_eq!(
            std::fs::read_to_string(directory.path().join("lock.json")).unwrap(),
            r#"{"expires_at":"1970-01-01T00:00:00.000Z","generation":1,"owner":"cluster 0000000000000001","term":5}"#
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_deposed_leader_does_not_renew_over_its_successor() {
        let directory = TempDir::new().unwrap();
        let mut deposed = file(&directory, 1, 4).take().await.unwrap();
        let successor = file(&directory, 1, 5);
        successor.clone().take().await.unwrap();
        deposed.renew().await.unwrap();
        assert!(successor.is_written().await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_release_ends_the_wait_and_proves_that_the_owner_was_running() {
        let directory = TempDir::new().unwrap();
        let [first, second, third] = [1, 2, 3].map(|cluster| file(&directory, cluster, 1));
        first.clone().take().await.unwrap();
        let (began, running) = (Instant::now(), third.rival().await.unwrap());
        let release = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            first.release().await
        };
        let outlast = third.clone().outlast(running);
        let (_, outlasted, ()) = tokio::try_join!(second.take(), outlast, release).unwrap();
        assert!(outlasted.is_none() && began.elapsed() < Lease::RENEW);
        let crashed = third.rival().await.unwrap();
        assert!(third.outlast(crashed).await.unwrap().is_some());
    }
}
