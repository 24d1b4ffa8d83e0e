//! Applied entries, checkpoints and snapshot installs of one database.

mod named;

use crate::capture::load_events;
use crate::change_sink::{Feed, join_mode_metadata};
use crate::checkpoint_stats::CheckpointStats;
use crate::copies::Copies;
use crate::reader_settings::SharedSettings;
use crate::sql_memory::{SQL_MEMORY_BYTES_DEFAULT, SqlMemory};
use crate::{
    ChangeSink, CheckpointPolicy, Checkpoints, DatabaseImage, EntryEvents, LocalReader, Memory,
    Pressure, ReplicaError, Sink, Source, entry_end, position, split_mode_metadata, table,
};
use bytes::Bytes;
use sqlrep_core::{AppliedState, CheckpointStep, EntryId, LogIndex, SnapshotKind};
use sqlrep_env::{Env, LatencyCounts, Lock, Moment};
use sqlrep_sql::{Functions, SqlSettings};
use sqlrep_store::{Checkpoint, Finish, Metadata, PinKind, Progress, Store, StoreError, Version};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The result of applying one log entry.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The last version that the entry created, or `None` if it changed no page.
    pub version: Option<Version>,
    /// The entry's ID, and `core`'s metadata after the entry.
    pub end: AppliedState,
    /// The mode's metadata after the entry.
    pub mode: Bytes,
    /// Whether this applied state is an *anchor*: a state that may be checkpointed or sent as a
    /// snapshot (safety rules 15 (snapshot position) and 33 (reset points)).
    pub anchor: bool,
    /// Time spent applying the entry.
    pub took: Duration,
}

/// The replicated state of one database on this node.
pub struct Replica {
    store: Arc<Store>,
    env: Env,
    policy: CheckpointPolicy,
    /// For a named database, the replica of the default database, whose checkpoints include the
    /// named database.
    root: Option<Arc<Self>>,
    accumulated: Lock<Accumulated>,
    /// The checkpoint in progress. This lock is held while writing the base file, either by a
    /// checkpoint step or by an install, which cancels the checkpoint (invariant 2).
    base: Lock<Option<RunningCheckpoint>>,
    checkpoint_stats: CheckpointStats,
    copies: Lock<Copies>,
    functions: Functions,
    sql_memory: SqlMemory,
    internal_errors: AtomicU64,
    /// Whether a replacement database is being loaded through the log. No applied state is an
    /// anchor during a load.
    staged: AtomicBool,
    /// Whether the entry that is being finished precedes earlier entries of named databases.
    is_early: AtomicBool,
    settings: SharedSettings,
    feed: Feed,
    running_batch: Arc<crate::RunningBatch>,
}

/// The state of a checkpoint between two steps.
struct RunningCheckpoint {
    checkpoint: Checkpoint,
    began: Moment,
    /// The replay time that had accumulated when the checkpoint began. It is subtracted from the
    /// total when the checkpoint completes.
    replay: Duration,
}

/// The values that trigger a checkpoint, measured since the durable position.
struct Accumulated {
    replay: Duration,
    last_checkpoint: Moment,
}

impl Replica {
    /// Creates a replica at the durable position of an open store.
    #[must_use]
    pub fn new(store: Arc<Store>, env: Env, policy: CheckpointPolicy) -> Self {
        let accumulated = Accumulated {
            replay: Duration::ZERO,
            last_checkpoint: env.clock.now(),
        };
        let replica = Self {
            store,
            env,
            policy,
            root: None,
            accumulated: Lock::new(accumulated),
            base: Lock::new(None),
            checkpoint_stats: CheckpointStats::default(),
            copies: Lock::default(),
            functions: Functions::default(),
            sql_memory: SqlMemory::new(SQL_MEMORY_BYTES_DEFAULT),
            internal_errors: AtomicU64::new(0),
            staged: AtomicBool::new(false),
            is_early: AtomicBool::new(false),
            settings: SharedSettings::default(),
            feed: Feed::default(),
            running_batch: Arc::default(),
        };
        replica.resume_feed();
        replica
    }

    /// Passes the events of the change feed to `sink`, starting with a call of
    /// [`ChangeSink::resume`].
    #[must_use]
    pub fn with_change_sink(mut self, sink: Arc<dyn ChangeSink>) -> Self {
        self.feed.sink = Some(sink);
        self.resume_feed();
        self
    }

    /// Returns the writes that this node is executing as the leader in page mode.
    #[must_use]
    pub const fn running_batch(&self) -> &Arc<crate::RunningBatch> {
        &self.running_batch
    }

    fn resume_feed(&self) {
        let index = self.store.committed().position.map_or(0, |at| at.index);
        self.feed.resume(index, self.change_feed_since());
    }

    /// Turns the change feed on or off with the entry that is finished next, which must change no
    /// pages. Every node must call this before the same entry.
    pub fn set_change_feed(&self, is_on: bool) {
        self.feed.set_on(is_on);
    }

    /// Returns whether the changes of the next entries are captured.
    #[must_use]
    pub fn is_change_feed_on(&self) -> bool {
        self.root().feed.is_on()
    }

    /// Returns the index of the entry that turned the change feed on, or `None` if the feed is off
    /// after the last applied entry.
    #[must_use]
    pub fn change_feed_since(&self) -> Option<u64> {
        split_mode_metadata(&self.root().store.committed().side.mode).0
    }

    /// See [`StateMachine::stage`](sqlrep_core::StateMachine::stage).
    pub fn stage(&self, staged: bool) {
        self.staged.store(staged, Ordering::Release);
    }

    /// Returns whether a database is being loaded, which blocks checkpoints of newer states.
    #[must_use]
    pub fn is_staged(&self) -> bool {
        self.staged.load(Ordering::Acquire)
    }

    /// Logs and counts an internal error that occurred while a client's statement was running.
    pub fn record_internal_error(&self, what: &str) {
        tracing::error!(
            what,
            "a statement failed with an internal error and had no effect"
        );
        self.root().internal_errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of statements that failed with an internal error.
    #[must_use]
    pub fn internal_error_count(&self) -> u64 {
        self.internal_errors.load(Ordering::Relaxed)
    }

    /// Registers application-defined SQL functions on all of the replica's connections.
    #[must_use]
    pub fn with_functions(self, functions: Functions) -> Self {
        Self { functions, ..self }
    }

    /// Returns the application-defined SQL functions.
    #[must_use]
    pub fn functions(&self) -> &Functions {
        &self.functions
    }

    /// Lets SQLite use `bytes` of memory across all queries and sessions, and the same amount again
    /// for one write.
    #[must_use]
    pub fn with_sql_memory(self, bytes: u64) -> Self {
        let sql_memory = SqlMemory::new(bytes);
        Self { sql_memory, ..self }
    }

    /// Returns SQLite's memory limits.
    #[must_use]
    pub const fn sql_memory(&self) -> &SqlMemory {
        &self.sql_memory
    }

    /// Returns the page store.
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Returns the clock, entropy source and executor.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Applies `settings` to every reader connection from now on, overriding the settings that the
    /// connection was opened with.
    pub fn set_settings(&self, settings: &SqlSettings) {
        self.settings.set(settings);
    }

    /// Creates a reader that queries the newest applied state on the caller's thread.
    #[must_use]
    pub fn reader(&self, settings: &SqlSettings) -> LocalReader {
        let settings = self.settings.or(settings);
        let pool = self.sql_memory.pool();
        LocalReader::new(&self.store, &self.env, settings, &self.functions, pool)
    }

    /// Marks an entry as applied and makes its effects visible to readers.
    ///
    /// # Errors
    ///
    /// Returns the store's error, after which the node cannot continue.
    pub fn finish(&self, finished: Finished) -> Result<(), ReplicaError> {
        self.finish_with_events(finished, EntryEvents::NONE)
    }

    /// Like [`finish`](Self::finish), for an entry that may have events of the change feed.
    ///
    /// # Errors
    ///
    /// As [`finish`](Self::finish).
    pub fn finish_with_events(
        &self,
        finished: Finished,
        events: EntryEvents,
    ) -> Result<(), ReplicaError> {
        let id = finished.end.id.expect("an applied entry has an id");
        let before = self.store.committed();
        let version = finished.version.unwrap_or(before.version);
        // The sink comes first, because a checkpoint may start as soon as the entry is finished.
        let (mut since, _) = split_mode_metadata(&before.side.mode);
        let is_early = self.is_early.load(Ordering::Acquire);
        match self.root.is_some() || is_early {
            true => self.root().feed.defer(id.index.0, self.store.id(), events),
            false => since = self.feed.report(id.index.0, since, events),
        }
        let side = Metadata {
            table: table(&finished.end.keys),
            core: finished.end.side,
            mode: join_mode_metadata(since, finished.mode),
        };
        let anchor = finished.anchor && !self.is_staged();
        let finish = Finish {
            position: position(id),
            version,
            side,
            anchor,
        };
        match is_early {
            true => self.store.finish_early(finish)?,
            false => drop(self.store.finish(finish)?),
        }
        self.root().accumulated.lock().replay += finished.took;
        Ok(())
    }

    /// Returns the state after the last applied entry.
    #[must_use]
    pub fn applied(&self) -> AppliedState {
        entry_end(&self.store.committed())
    }

    /// Returns the checkpointed state from which a restart begins.
    #[must_use]
    pub fn durable(&self) -> AppliedState {
        entry_end(&self.store.durable())
    }

    /// Returns the mode's metadata after the last applied entry. It is empty before the first
    /// entry.
    #[must_use]
    pub fn mode_metadata(&self) -> Bytes {
        let stored = &self.store.committed().side.mode;
        stored.slice_ref(split_mode_metadata(stored).1)
    }

    /// Performs one step of the checkpoint in progress. If there is none, starts a checkpoint when
    /// one is due, `now` is set, or memory is exhausted.
    ///
    /// With `now`, the newest anchor is durable by the time [`CheckpointStep::Done`] is returned.
    /// If there is no checkpoint to run and `now` is not set, performs one step of deleting a
    /// replaced database instead.
    ///
    /// # Errors
    ///
    /// Returns the store's error. A full disk leaves the state unchanged, and the next call
    /// retries.
    pub fn checkpoint_step(
        &self,
        log_durable: EntryId,
        now: bool,
    ) -> Result<CheckpointStep, ReplicaError> {
        let mut base = self.base.lock();
        if base.is_none() {
            *base = self.begin(log_durable, now);
        }
        let Some(running) = &mut *base else {
            drop(base);
            return Ok(match !now && self.store.reclaim_step()? {
                true => self.more(),
                false => CheckpointStep::Done(self.durable()),
            });
        };
        match self.step(&mut running.checkpoint) {
            Ok(Progress::More) => Ok(self.more()),
            Ok(Progress::Done(_)) => {
                self.finish_checkpoint(base.take().expect("a checkpoint is in progress"));
                // The completed checkpoint may predate entries that the caller wants to be durable.
                Ok(if now {
                    self.more()
                } else {
                    CheckpointStep::Done(self.durable())
                })
            }
            Err(error) => {
                *base = None;
                self.checkpoint_stats.record_failed();
                Err(error.into())
            }
        }
    }

    fn begin(&self, log_durable: EntryId, now: bool) -> Option<RunningCheckpoint> {
        let has_copies = self.copied_bytes() > self.store.version_bytes_max() / 2;
        if !now && !has_copies && !self.store.is_memory_full() && !self.policy.due(&self.pressure())
        {
            return None;
        }
        let replay = self.accumulated.lock().replay;
        let checkpoint = self.store.begin_checkpoint(Some(position(log_durable)))?;
        self.feed.notify(|sink| sink.sync());
        Some(RunningCheckpoint {
            checkpoint,
            began: self.env.clock.now(),
            replay,
        })
    }

    fn step(&self, checkpoint: &mut Checkpoint) -> Result<Progress, StoreError> {
        let before = checkpoint.written();
        let step = checkpoint.step();
        self.checkpoint_stats
            .record_writes(before, checkpoint.written());
        step
    }

    fn more(&self) -> CheckpointStep {
        let patience = self.policy.patience(Memory {
            bytes: self.store.version_bytes(),
            bytes_max: self.store.version_bytes_max(),
        });
        CheckpointStep::More { patience }
    }

    fn finish_checkpoint(&self, ended: RunningCheckpoint) {
        let mut accumulated = self.accumulated.lock();
        accumulated.replay = accumulated.replay.saturating_sub(ended.replay);
        accumulated.last_checkpoint = self.env.clock.now();
        let took = accumulated.last_checkpoint.since(ended.began);
        self.checkpoint_stats.record_completed(took);
    }

    /// Returns the checkpoint counters since the node started.
    #[must_use]
    pub fn checkpoints(&self) -> Checkpoints {
        self.checkpoint_stats.counts()
    }

    /// Returns the duration histogram of completed checkpoints.
    #[must_use]
    pub fn checkpoint_times(&self) -> LatencyCounts {
        self.checkpoint_stats.times()
    }

    /// Returns whether memory is exhausted and a checkpoint would free some. The leader proposes no
    /// entries while this is true (safety rule 11: pins and spilling).
    #[must_use]
    pub fn waits_for_checkpoint(&self) -> bool {
        let store = &self.root().store;
        store.is_memory_full() && store.anchor().position > store.durable().position
    }

    /// Returns the work that has accumulated since the durable position.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        let due = self.store.checkpoint_due();
        let accumulated = self.accumulated.lock();
        Pressure {
            replay: accumulated.replay,
            image_bytes: due.image_bytes,
            entries: due.entries,
            age: self.env.clock.now().since(accumulated.last_checkpoint),
        }
    }

    /// Returns the newest committed state as a SQLite file.
    #[must_use]
    pub fn image(&self) -> DatabaseImage {
        DatabaseImage::newest(self.store.clone())
    }

    /// Opens a snapshot, or returns `None` if there is no anchor yet. A snapshot of the durable
    /// state has readable pages only while that state is also the newest anchor.
    pub fn snapshot(&self, which: SnapshotKind) -> Option<Source> {
        let (pin, named_databases) = self.store.pin_all(PinKind::Snapshot);
        match which {
            SnapshotKind::Newest => {
                pin.end().position?;
                Some(Source::of(self.store.clone(), pin, named_databases))
            }
            SnapshotKind::Durable => {
                let durable = self.store.durable();
                durable.position?;
                if pin.end().position == durable.position {
                    Some(Source::of(self.store.clone(), pin, named_databases))
                } else {
                    Some(Source::description(entry_end(&durable)))
                }
            }
        }
    }

    /// Returns the checksum of this database and the named ones after the entry at `index`, if it
    /// is still known.
    #[must_use]
    pub fn checksum_at(&self, index: LogIndex) -> Option<u64> {
        self.store.total_checksum_at(index.0)
    }

    /// Reads every page of the base file and verifies its hash (safety rule 31: divergence).
    ///
    /// # Errors
    ///
    /// Returns [`ReplicaError::Damaged`] if pages are corrupt, or the store's error.
    pub fn verify(&self) -> Result<(), ReplicaError> {
        let (_, named_databases) = self.store.pin_all(PinKind::Backup);
        named_databases
            .after(None)
            .try_for_each(|(id, _)| named_databases.verify(id))?;
        let pages = self.store.verify_pages()?;
        match pages.first() {
            None => Ok(()),
            Some(first) => Err(ReplicaError::Damaged {
                first: *first,
                count: pages.len(),
            }),
        }
    }

    /// Durably marks this database as unusable until a snapshot replaces it.
    ///
    /// # Errors
    ///
    /// Returns the store's error.
    pub fn distrust(&self, why: &str) -> Result<(), ReplicaError> {
        Ok(self.store.distrust(why)?)
    }

    /// Returns the reason why this database must not be used, if any. Failing to read the
    /// quarantine marker counts as such a reason.
    #[must_use]
    pub fn distrusted(&self) -> Option<String> {
        let unknown = |error: StoreError| {
            Some(format!(
                "failed to read the database's quarantine marker: {error}"
            ))
        };
        self.store.distrusted().unwrap_or_else(unknown)
    }

    /// Starts receiving a snapshot of the state at `end`.
    #[must_use]
    pub fn receive(&self, end: AppliedState) -> Sink {
        Sink::new(self.store.clone(), self.env.executor.clone(), end)
    }

    /// Replaces the database with a completely received snapshot, canceling any checkpoint in
    /// progress. The caller must close writer connections first. Readers reopen automatically.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is incomplete or the store fails. The database is then unchanged.
    pub fn install(&self, sink: Sink) -> Result<(), ReplicaError> {
        let (index, load_time) = (sink.index(), sink.load_time());
        let mut installer = sink.into_installer()?;
        // The log has already decided that a load replaces the database. Its event is stored first,
        // because the entry is never replayed after the install.
        match (load_time, self.change_feed_since()) {
            (None, _) => self.feed.notify(|sink| sink.before_install(index)),
            (Some(_), None) => {}
            (Some(time), since) => {
                let events = load_events(&self.store, &mut installer, time);
                match &self.root {
                    None => _ = self.feed.report(index, since, events),
                    Some(root) => root.feed.defer(index, self.store.id(), events),
                }
            }
        }
        self.feed.notify(|sink| sink.sync());
        let mut base = self.base.lock();
        *base = None;
        self.store.install(installer)?;
        drop(base);
        if let Some(root) = &self.root {
            root.record_copy(index, &self.store);
        }
        if load_time.is_none() {
            self.resume_feed();
        }
        let mut accumulated = self.accumulated.lock();
        accumulated.replay = Duration::ZERO;
        accumulated.last_checkpoint = self.env.clock.now();
        Ok(())
    }
}
