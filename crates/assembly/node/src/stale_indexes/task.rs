//! Decides when each database is checked.

use super::record;
use super::report::Report;
use super::scan::{Failure, run, scan};
use sqlrep_core::{Binding, DatabaseId};
use sqlrep_disk::Disk;
use sqlrep_engine::lazy_worker::LazyWorker;
use sqlrep_engine::peer::Peers;
use sqlrep_engine::storage::Storage;
use sqlrep_env::{Backoff, Moment};
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two rounds while any database is pending.
const INTERVAL: Duration = Duration::from_secs(2);

/// Time after which a round records its progress, and makes sure again that the node is current.
const ROUND_MAX: Duration = Duration::from_secs(30);

const CATCH_UP_MAX: Duration = Duration::from_secs(10);

/// The delays after a check, or an access to the record, has failed.
const RETRIES: Backoff = Backoff::new(INTERVAL, Duration::from_secs(3600));

/// The pause before a stale table is checked again, as a multiple of the duration of its check.
/// REINDEX leaves no trace in the schema, so only another check reveals a repair.
const PAUSE_FACTOR: u32 = 20;

/// The result of a check that has found stale indexes.
struct Stale {
    tables: BTreeSet<String>,
    binding: Binding,
    checksum: u64,
}

struct Pending {
    stale: Option<Stale>,
    /// The end of the last attempt, and the pause that follows it.
    paused: Option<(Moment, Duration)>,
    retries: Backoff,
}

impl Pending {
    const UNCHECKED: Self = Self {
        stale: None,
        paused: None,
        retries: RETRIES,
    };
}

/// The background task.
pub(crate) struct Checker {
    peers: Peers,
    storage: Storage,
    disk: Arc<dyn Disk>,
    /// The fingerprint of this node's SQLite.
    engine: u64,
    report: Arc<Report>,
    loaded: watch::Receiver<BTreeSet<DatabaseId>>,
    pending: BTreeMap<DatabaseId, Pending>,
    /// The contents of the record, or `None` until the databases have been listed for `engine`.
    recorded: Option<BTreeSet<DatabaseId>>,
}

impl Checker {
    pub(crate) fn new(
        peers: Peers,
        storage: Storage,
        disk: Arc<dyn Disk>,
        engine: u64,
        report: Arc<Report>,
    ) -> Self {
        Self {
            loaded: storage.loaded.subscribe(),
            peers,
            storage,
            disk,
            engine,
            report,
            pending: BTreeMap::new(),
            recorded: None,
        }
    }

    pub(crate) async fn run(mut self) {
        if let Err(error) = self.load_record().await {
            tracing::warn!(%error, "failed to read which indexes were checked; checking all");
        }
        let mut retries = RETRIES;
        loop {
            let is_done =
                self.pending.is_empty() && self.recorded.as_ref().is_some_and(BTreeSet::is_empty);
            if is_done && self.loaded.wait_for(|ids| !ids.is_empty()).await.is_err() {
                return;
            }
            tokio::time::sleep(INTERVAL).await;
            self.add(self.storage.take_loaded());
            match Box::pin(self.run_round()).await {
                Ok(()) => retries = RETRIES,
                Err(error) => {
                    tracing::warn!(%error, "failed to record which indexes were checked; retrying");
                    tokio::time::sleep(retries.advance()).await;
                }
            }
        }
    }

    /// Returns a worker, whose thread ends when it is dropped.
    fn worker(&self) -> LazyWorker {
        LazyWorker::new("index-check", self.storage.env().executor.clone())
    }

    fn now(&self) -> Moment {
        self.storage.env().clock.now()
    }

    fn add(&mut self, ids: impl IntoIterator<Item = DatabaseId>) {
        let unchecked = ids.into_iter().map(|id| (id, Pending::UNCHECKED));
        self.pending.extend(unchecked);
    }

    async fn load_record(&mut self) -> Result<(), Failure> {
        let (disk, engine) = (self.disk.clone(), self.engine);
        self.recorded = run(&self.worker(), move || record::load(&*disk, engine)).await?;
        self.add(self.recorded.clone().unwrap_or_default());
        Ok(())
    }

    async fn save_record(&mut self, worker: &LazyWorker) -> Result<(), Failure> {
        let pending = BTreeSet::from_iter(self.pending.keys().copied());
        if self.recorded.as_ref() != Some(&pending) {
            let (disk, engine, ids) = (self.disk.clone(), self.engine, pending.clone());
            run(worker, move || record::save(&*disk, engine, &ids)).await?;
            self.recorded = Some(pending);
        }
        Ok(())
    }

    async fn run_round(&mut self) -> Result<(), Failure> {
        let worker = self.worker();
        let has_work = self.recorded.is_none() || self.pending.keys().any(|id| self.is_due(*id));
        if has_work && self.is_current().await {
            if self.recorded.is_none() {
                let catalog = self.peers.member.catalog().borrow().clone();
                let rows = catalog.live().chain(catalog.deleted());
                self.add(rows.map(|row| row.binding.id).chain([DatabaseId::DEFAULT]));
            }
            let began = self.now();
            for id in Vec::from_iter(self.pending.keys().copied()) {
                if self.now().since(began) < ROUND_MAX && self.is_due(id) && self.is_in_service() {
                    self.check(&worker, id).await;
                }
            }
        } else if self.recorded.is_none() {
            return Ok(());
        }
        self.save_record(&worker).await
    }

    fn is_in_service(&self) -> bool {
        self.peers.member.status().out_of_service.is_none()
    }

    /// Whether this node has applied all entries that an earlier SQLite may have written.
    async fn is_current(&self) -> bool {
        self.is_in_service()
            && self.peers.member.status().leader.is_some()
            && !self.peers.has_earlier_sqlite().await
            && self.peers.member.catch_up(CATCH_UP_MAX).await.is_ok()
    }

    fn checksum(&self, id: DatabaseId) -> u64 {
        self.storage.store().state_of(id).checksum.0
    }

    fn look_up(&self, id: DatabaseId) -> Found {
        if id == DatabaseId::DEFAULT {
            return Found::Live(Binding::default(), DEFAULT_DATABASE.to_owned());
        }
        match self.peers.member.catalog().borrow().get(id) {
            None => Found::Missing,
            Some(row) if row.deleted_ms.is_some() => Found::Deleted,
            Some(row) => Found::Live(row.binding, row.name.clone()),
        }
    }

    fn is_due(&self, id: DatabaseId) -> bool {
        let Some(pending) = self.pending.get(&id) else {
            return false;
        };
        let has_rested = (pending.paused).is_none_or(|(at, pause)| self.now().since(at) >= pause);
        match (self.look_up(id), &pending.stale) {
            (Found::Missing, _) => true,
            (Found::Deleted, stale) => stale.is_some(),
            (Found::Live(..), None) => has_rested,
            (Found::Live(binding, _), Some(stale)) => {
                has_rested && (stale.binding != binding || stale.checksum != self.checksum(id))
            }
        }
    }

    async fn check(&mut self, worker: &LazyWorker, id: DatabaseId) {
        let Some(mut pending) = self.pending.remove(&id) else {
            return;
        };
        let (binding, name) = match self.look_up(id) {
            Found::Live(binding, name) => (binding, name),
            Found::Missing => return self.report.forget(id),
            Found::Deleted => {
                // The database may be restored.
                self.add([id]);
                return self.report.forget(id);
            }
        };
        let began = self.now();
        let pause = match self.find_stale(worker, binding, &name, &pending).await {
            Ok(None) => return,
            Ok(stale) => {
                pending.stale = stale;
                self.now().since(began).saturating_mul(PAUSE_FACTOR)
            }
            Err(error) => {
                tracing::warn!(database = name, %error, "failed to check the indexes; retrying");
                pending.retries.advance()
            }
        };
        pending.paused = Some((self.now(), pause));
        self.pending.insert(id, pending);
    }

    /// Checks a database, and reports the result.
    async fn find_stale(
        &self,
        worker: &LazyWorker,
        binding: Binding,
        name: &str,
        pending: &Pending,
    ) -> Result<Option<Stale>, Failure> {
        let checksum = self.checksum(binding.id);
        let replica = match binding.id {
            DatabaseId::DEFAULT => self.storage.replica.clone(),
            _ => {
                let (_, machine) = self.peers.member.open_database(binding).await?;
                machine.replica().clone()
            }
        };
        let tables = pending.stale.as_ref().map(|stale| stale.tables.clone());
        let found = scan(worker, replica, tables).await?;
        self.report.update(binding.id, name, &found);
        let stale = found.into_iter().filter(|it| it.unverified.is_none());
        let tables = BTreeSet::from_iter(stale.map(|it| it.index.table));
        Ok((!tables.is_empty()).then_some(Stale {
            tables,
            binding,
            checksum,
        }))
    }
}

/// A database in this node's catalog.
enum Found {
    Live(Binding, String),
    Deleted,
    Missing,
}
