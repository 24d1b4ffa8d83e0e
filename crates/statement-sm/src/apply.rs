//! Applies log entries in order on one connection. Every node runs this code.
//!
//! Invariant 1: since it was opened, `writer` has executed exactly the log entries after the last
//! reset point, unless `history` is `Lost` (safety rule 33: reset points).
//!
//! Invariant 2: any version above the committed version belongs to `prepared`.
//!
//! # Failures
//!
//! An internal error, such as a panic, becomes the reply to the request that caused it, and the
//! connection is reopened (`Writer::take_internal_error`). The nodes stay identical if the error
//! occurs on all of them. `core` checks whether it did.
//!
//! A node-local failure (disk, memory, corruption) closes the connection and discards the entry's
//! changes. If the entry is the first after a reset point, a new connection is in the same state as
//! on the other nodes, and the entry can be retried. Otherwise the connection's history is lost,
//! and a retry could produce different bytes than on the other nodes. All further attempts then
//! fail until a restart or a snapshot install resumes from a reset point, and `core` takes the node
//! out of service.
//!
//! # Determinism
//!
//! Applying an entry never depends on the host's clock, randomness, limits or scheduling, nor on
//! the iteration order of a hash map.

use crate::StatementError;
use crate::batch::Batch;
use crate::metadata::ModeMetadata;
use crate::parts::{Part, PartOutcome, PartialBody};
use sqlrep_changes::{GapReason, Item};
use sqlrep_core::{AppliedState, EntryId, LogIndex, Mismatch, Term};
use sqlrep_env::{Moment, UnixMillis};
use sqlrep_sql::{Counters, Reply, SharedOutcome, SqlFailure, SqlSettings, Writer};
use sqlrep_state_machine::{
    Captured, ChangeCapture, EntryEvents, Finished, LocalFailure, Replica, Sink,
};
use sqlrep_store::Version;
use std::sync::Arc;

/// The state of the apply worker.
pub(crate) struct Apply {
    replica: Arc<Replica>,
    settings: SqlSettings,
    /// `None` after startup and after a reset point. The next entry opens the writer.
    writer: Option<Writer>,
    history: History,
    /// Observes the writer's commits while the change feed is on.
    capture: Option<Arc<ChangeCapture>>,
    /// Whether the entry that is being applied was skipped.
    is_skipped: bool,
    /// The metadata as of the last applied entry.
    metadata: ModeMetadata,
    prepared: Option<Prepared>,
    /// The parts received so far of a body that spans several entries.
    partial: Option<PartialBody>,
    /// The internal error that occurred in the most recently prepared entry.
    internal_error: Option<String>,
    /// Number of leader checksums that differed from this node's.
    mismatches: u64,
    /// The latest checksum mismatch, until it is taken.
    mismatch: Option<Mismatch>,
}

/// The history of the apply connection since the last reset point.
#[derive(Clone, Debug)]
enum History {
    /// The connection has executed nothing, so it is equivalent to a new connection.
    None,
    /// The connection has executed exactly the entries in the log.
    Complete,
    /// The connection's history no longer matches the log.
    Lost(Arc<StatementError>),
}

/// An entry that has been executed but not yet finished.
struct Prepared {
    began: Moment,
    version: Option<Version>,
    metadata: ModeMetadata,
    reset: bool,
    leader_checksum: Option<(u64, u64)>,
    history_before: History,
    events: EntryEvents,
}

impl Apply {
    /// Starts at the last applied entry, which must be a reset point.
    pub(crate) fn begin(
        replica: Arc<Replica>,
        settings: SqlSettings,
        metadata: ModeMetadata,
    ) -> Self {
        Self {
            replica,
            settings,
            writer: None,
            history: History::None,
            capture: None,
            is_skipped: false,
            metadata,
            prepared: None,
            partial: None,
            internal_error: None,
            mismatches: 0,
            mismatch: None,
        }
    }

    pub(crate) fn mismatches(&self) -> u64 {
        self.mismatches
    }

    pub(crate) fn take_mismatch(&mut self) -> Option<Mismatch> {
        self.mismatch.take()
    }

    pub(crate) fn take_internal_error(&mut self) -> Option<String> {
        self.internal_error.take()
    }

    /// Skips an entry. The skip is reported as an internal error, because this node cannot know
    /// whether the other nodes skip the entry too.
    pub(crate) fn skip_entry(&mut self, entry: EntryId) {
        self.internal_error = Some(format!(
            "entry {} was skipped at the operator's request",
            entry.index
        ));
        self.partial = None;
        self.is_skipped = true;
    }

    /// Applies new settings to later entries. Every node closes its connection at this point. As
    /// after a reset point, the new connection has no history, both now and when the log is
    /// replayed after a restart.
    pub(crate) fn set_settings(&mut self, settings: &SqlSettings) {
        self.settings = settings.clone();
        self.close();
    }

    /// Makes the next entry, which has no command, a reset point.
    pub(crate) fn cut(&mut self) {
        self.partial = None;
        self.close();
    }

    fn close(&mut self) {
        self.writer = None;
        if let History::Complete = self.history {
            self.history = History::None;
        }
    }

    /// Adds a part of a body that spans several entries.
    pub(crate) fn add_part(&mut self, part: Part, term: Term) -> PartOutcome {
        PartialBody::take(&mut self.partial, part, term)
    }

    /// Discards an incomplete body because a different body follows it in the log. The missing
    /// parts will never arrive.
    pub(crate) fn discard_parts(&mut self) {
        self.partial = None;
    }

    /// Executes a batch and returns one reply per request.
    pub(crate) fn prepare(
        &mut self,
        batch: &Batch,
        skip: &[bool],
    ) -> Result<Vec<Reply>, StatementError> {
        if let Some(unfinished) = self.prepared.take() {
            let what = "the previous entry was executed but not finished".to_owned();
            self.undo(unfinished.history_before, StatementError::Side { what });
        }
        if let History::Lost(cause) = &self.history {
            return Err(StatementError::HistoryLost {
                cause: cause.clone(),
            });
        }
        let began = self.replica.env().clock.now();
        let history_before = std::mem::replace(&mut self.history, History::Complete);
        let result = self.run(batch, skip);
        // Take the events even after a failure, so that a retry starts without them.
        let events = self.take_events(UnixMillis(batch.stamp_unix_ms));
        match result.and_then(|result| Ok((result, events?))) {
            Ok(((replies, metadata), events)) => {
                self.replica.store().close_version();
                self.prepared = Some(Prepared {
                    began,
                    version: self.writer.as_ref().and_then(Writer::take_published),
                    metadata,
                    reset: batch.reset,
                    leader_checksum: batch.leader_checksum,
                    history_before,
                    events,
                });
                Ok(replies)
            }
            Err(error) => Err(self.undo(history_before, error)),
        }
    }

    /// Returns the events of the commits since the last call. A gap that only this node would
    /// report is not among them (safety rule 47: change capture).
    fn take_events(&self, time: UnixMillis) -> Result<EntryEvents, SqlFailure> {
        let captured = self.capture.as_ref().map(|capture| capture.take());
        let Captured { items, failure } = captured.unwrap_or_default();
        match failure {
            None => Ok(EntryEvents::Known(time, items)),
            Some(LocalFailure::Store(source)) => Err(SqlFailure::Store { source }),
            Some(LocalFailure::Other) => Ok(EntryEvents::Unknown),
        }
    }

    fn run(
        &mut self,
        batch: &Batch,
        skip: &[bool],
    ) -> Result<(Vec<Reply>, ModeMetadata), StatementError> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            closed => closed.insert(Writer::open(
                self.replica.store(),
                self.replica.env(),
                &self.settings,
            )?),
        };
        let is_feed_on = self.replica.is_change_feed_on();
        self.capture = is_feed_on.then(|| self.capture.take().unwrap_or_default());
        if let Some(capture) = &self.capture {
            capture.set_rules(batch.rules);
        }
        writer.set_commit_observer(self.capture.clone().map(|capture| capture as _));
        writer.set_memory_limit(batch.memory_bytes_max.unwrap_or(u64::MAX));
        writer.begin_entry_under(batch.rules);
        if let Some(capture) = &self.capture {
            let is_limited = batch.rules > sqlrep_sql::Rules::V7;
            capture.set_memory_limit(batch.memory_bytes_max.filter(|_| is_limited));
        }
        self.replica.store().open_version();
        let mut counters = Counters {
            last_insert_id: self.metadata.last_insert_id,
            rows_affected: self.metadata.rows_affected,
        };
        let (requests, mut replies) = (&batch.requests, Vec::new());
        let skipped = (0..requests.len()).filter(|index| skip.get(*index) == Some(&true));
        for end in skipped.chain([requests.len()]) {
            while replies.len() < end {
                let first = replies.len();
                let context = |index| batch.context(first + index);
                let separate =
                    match writer.run_shared(&requests[first..end], context, &mut counters) {
                        SharedOutcome::Done(done) => {
                            replies.extend(done);
                            continue;
                        }
                        SharedOutcome::Apart(count) => &requests[first..first + count],
                        SharedOutcome::Failed { failure, .. } => return Err(failure.into()),
                    };
                for (index, request) in separate.iter().enumerate() {
                    replies.push(writer.run_marked(request, context(index), &mut counters)?);
                    if let Some(what) = writer.take_internal_error() {
                        self.replica.record_internal_error(&what);
                        self.internal_error = Some(what);
                    }
                }
            }
            replies.extend((end < requests.len()).then(Reply::default));
        }
        let metadata = ModeMetadata {
            rules: batch.rules.max(self.metadata.rules),
            last_stamp: UnixMillis(batch.stamp_unix_ms),
            last_insert_id: counters.last_insert_id,
            rows_affected: counters.rows_affected,
        };
        Ok((replies, metadata))
    }

    /// Discards an entry's changes and returns the error to report. The connection is closed first,
    /// because its page cache would outlive the discarded versions.
    fn undo(&mut self, before: History, error: StatementError) -> StatementError {
        self.writer = None;
        self.replica.store().abort();
        self.history = before;
        match self.history {
            History::None => error,
            History::Complete | History::Lost(_) => self.lose(error),
        }
    }

    fn lose(&mut self, error: StatementError) -> StatementError {
        let cause = match &self.history {
            History::Lost(cause) => cause.clone(),
            History::None | History::Complete => Arc::new(error),
        };
        self.history = History::Lost(cause.clone());
        StatementError::HistoryLost { cause }
    }

    /// Marks an entry as applied. If the entry executed nothing and the connection has no history,
    /// the entry counts as a reset point. A cluster that receives no SQL can therefore still take
    /// checkpoints and snapshots.
    pub(crate) fn finish(&mut self, end: AppliedState) -> Result<(), StatementError> {
        let now = self.replica.env().clock.now();
        let term = end.id.map(|id| id.term);
        let can_continue = |partial: &PartialBody| partial.can_continue(term);
        let awaits_parts = self.partial.as_ref().is_some_and(can_continue);
        // A restart between two parts would lose the earlier parts, so an entry between them must
        // not be an anchor.
        let untouched = matches!(self.history, History::None) && !awaits_parts;
        let (version, metadata, anchor, began) = match &self.prepared {
            Some(done) => (done.version, done.metadata, done.reset, done.began),
            None => (None, self.metadata, untouched, now),
        };
        let events = match &self.prepared {
            Some(done) => done.events.clone(),
            // A hole would be filled from a node that executed the entry and has thus diverged.
            None if self.is_skipped => {
                EntryEvents::Known(metadata.last_stamp, vec![Item::Gap(GapReason::Lost)])
            }
            None => EntryEvents::NONE,
        };
        let finished = Finished {
            version,
            end,
            mode: metadata.encode(),
            anchor,
            took: now.since(began),
        };
        self.replica.finish_with_events(finished, events)?;
        (self.metadata, self.is_skipped) = (metadata, false);
        if !awaits_parts {
            self.partial = None;
        }
        if let Some(done) = self.prepared.take() {
            self.compare(done.leader_checksum);
            if done.reset {
                (self.writer, self.history) = (None, History::None);
            }
        }
        // Only a cut may close the connection, and the leader proposes one if there are too many.
        self.replica.keep_writer(self.writer.as_ref());
        Ok(())
    }

    /// Compares the leader's checksum of an earlier entry with this node's checksum.
    fn compare(&mut self, leader_checksum: Option<(u64, u64)>) {
        let Some((index, leader)) = leader_checksum else {
            return;
        };
        let Some(local) = self.replica.store().checksum_at(index) else {
            return; // The entry predates this process or the last snapshot install.
        };
        if local.0 != leader {
            self.mismatches += 1;
            self.mismatch = Some(Mismatch {
                index: LogIndex(index),
                ours: local.0,
                recorded: leader,
            });
        }
    }

    /// Installs a complete snapshot. A snapshot is always at a reset point.
    pub(crate) fn install(&mut self, mut sink: Sink) -> Result<(), StatementError> {
        let metadata = ModeMetadata::decode(sink.mode_metadata())?;
        sink.set_earliest_time(metadata.last_stamp);
        (self.prepared, self.partial) = (None, None);
        self.writer = None;
        self.replica.store().abort();
        if let Err(error) = self.replica.install(sink) {
            return Err(match self.history {
                History::None => error.into(),
                History::Complete | History::Lost(_) => self.lose(error.into()),
            });
        }
        (self.metadata, self.history) = (metadata, History::None);
        Ok(())
    }
}
