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

use crate::StatementError;
use crate::batch::Batch;
use crate::parts::{Came, Gathered, Part};
use crate::side::Side;
use sqlrep_core::{EntryEnd, EntryId, LogIndex, Mismatch, Term};
use sqlrep_env::{Moment, UnixMillis};
use sqlrep_replica::{Finished, Replica, Sink};
use sqlrep_sql::{Counters, Reply, Shared, SqlSettings, Writer};
use sqlrep_store::Version;
use std::sync::Arc;

/// The state of the apply worker.
pub(crate) struct Apply {
    replica: Arc<Replica>,
    settings: SqlSettings,
    /// `None` after startup and after a reset point. The next entry opens the writer.
    writer: Option<Writer>,
    history: History,
    /// The metadata as of the last applied entry.
    side: Side,
    prepared: Option<Prepared>,
    /// The parts received so far of a body that spans several entries.
    gathered: Option<Gathered>,
    /// The internal error that occurred in the most recently prepared entry.
    unforeseen: Option<String>,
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
    Whole,
    /// The connection's history no longer matches the log.
    Lost(Arc<StatementError>),
}

/// An entry that has been executed but not yet finished.
struct Prepared {
    began: Moment,
    version: Option<Version>,
    side: Side,
    reset: bool,
    proof: Option<(u64, u64)>,
    history_before: History,
}

impl Apply {
    /// Starts at the last applied entry, which must be a reset point.
    pub(crate) fn begin(replica: Arc<Replica>, settings: SqlSettings, side: Side) -> Self {
        Self {
            replica,
            settings,
            writer: None,
            history: History::None,
            side,
            prepared: None,
            gathered: None,
            unforeseen: None,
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

    pub(crate) fn take_unforeseen(&mut self) -> Option<String> {
        self.unforeseen.take()
    }

    /// Skips an entry. The skip is reported as an internal error, because this node cannot know
    /// whether the other nodes skip the entry too.
    pub(crate) fn pass_over(&mut self, entry: EntryId) {
        self.unforeseen = Some(format!(
            "entry {} was skipped at the operator's request",
            entry.index
        ));
        self.gathered = None;
    }

    /// Applies new settings to later entries. Every node closes its connection at this point. As
    /// after a reset point, the new connection has no history, both now and when the log is
    /// replayed after a restart.
    pub(crate) fn set_settings(&mut self, settings: &SqlSettings) {
        self.settings = settings.clone();
        self.writer = None;
        if let History::Whole = self.history {
            self.history = History::None;
        }
    }

    /// Adds a part of a body that spans several entries.
    pub(crate) fn take_part(&mut self, part: Part, term: Term) -> Came {
        Gathered::take(&mut self.gathered, part, term)
    }

    /// Discards an incomplete body because a different body follows it in the log. The missing
    /// parts will never arrive.
    pub(crate) fn no_part(&mut self) {
        self.gathered = None;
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
        let history_before = std::mem::replace(&mut self.history, History::Whole);
        match self.run(batch, skip) {
            Ok((replies, side)) => {
                self.replica.store().close_version();
                self.prepared = Some(Prepared {
                    began,
                    version: self.writer.as_ref().and_then(Writer::take_published),
                    side,
                    reset: batch.reset,
                    proof: batch.proof,
                    history_before,
                });
                Ok(replies)
            }
            Err(error) => Err(self.undo(history_before, error)),
        }
    }

    fn run(&mut self, batch: &Batch, skip: &[bool]) -> Result<(Vec<Reply>, Side), StatementError> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            closed => closed.insert(Writer::open(
                self.replica.store(),
                self.replica.env(),
                &self.settings,
            )?),
        };
        writer.set_memory_limit(batch.memory_bytes_max.unwrap_or(u64::MAX));
        writer.begin_entry_under(batch.rules);
        self.replica.store().open_version();
        let mut counters = Counters {
            last_insert_id: self.side.last_insert_id,
            rows_affected: self.side.rows_affected,
        };
        let (requests, mut replies) = (&batch.requests, Vec::new());
        let skipped = (0..requests.len()).filter(|place| skip.get(*place) == Some(&true));
        for end in skipped.chain([requests.len()]) {
            while replies.len() < end {
                let first = replies.len();
                let scene = |place| batch.scene(first + place);
                let apart = match writer.run_shared(&requests[first..end], scene, &mut counters) {
                    Shared::Done(done) => {
                        replies.extend(done);
                        continue;
                    }
                    Shared::Apart(count) => &requests[first..first + count],
                    Shared::Failed { failure, .. } => return Err(failure.into()),
                };
                for (place, request) in apart.iter().enumerate() {
                    replies.push(writer.run_marked(request, scene(place), &mut counters)?);
                    if let Some(what) = writer.take_unforeseen() {
                        self.replica.failed_inside(&what);
                        self.unforeseen = Some(what);
                    }
                }
            }
            replies.extend((end < requests.len()).then(Reply::default));
        }
        let side = Side {
            rules: batch.rules.max(self.side.rules),
            last_stamp: UnixMillis(batch.stamp_unix_ms),
            last_insert_id: counters.last_insert_id,
            rows_affected: counters.rows_affected,
        };
        Ok((replies, side))
    }

    /// Discards an entry's changes and returns the error to report. The connection is closed first,
    /// because its page cache would outlive the discarded versions.
    fn undo(&mut self, before: History, error: StatementError) -> StatementError {
        self.writer = None;
        self.replica.store().abort();
        self.history = before;
        match self.history {
            History::None => error,
            History::Whole | History::Lost(_) => self.lose(error),
        }
    }

    fn lose(&mut self, error: StatementError) -> StatementError {
        let cause = match &self.history {
            History::Lost(cause) => cause.clone(),
            History::None | History::Whole => Arc::new(error),
        };
        self.history = History::Lost(cause.clone());
        StatementError::HistoryLost { cause }
    }

    /// Marks an entry as applied. If the entry executed nothing and the connection has no history,
    /// the entry counts as a reset point. A cluster that receives no SQL can therefore still take
    /// checkpoints and snapshots.
    pub(crate) fn finish(&mut self, end: EntryEnd) -> Result<(), StatementError> {
        let now = self.replica.env().clock.now();
        let term = end.id.map(|id| id.term);
        let goes_on = |gathered: &Gathered| gathered.goes_on(term);
        let gathers = self.gathered.as_ref().is_some_and(goes_on);
        // A restart between two parts would lose the earlier parts, so no anchor may lie there.
        let untouched = matches!(self.history, History::None) && !gathers;
        let (version, side, anchor, began) = match &self.prepared {
            Some(done) => (done.version, done.side, done.reset, done.began),
            None => (None, self.side, untouched, now),
        };
        self.replica.finish(Finished {
            version,
            end,
            mode: side.encode(),
            anchor,
            took: now.since(began),
        })?;
        self.side = side;
        if !gathers {
            self.gathered = None;
        }
        if let Some(done) = self.prepared.take() {
            self.compare(done.proof);
            if done.reset {
                (self.writer, self.history) = (None, History::None);
            }
        }
        Ok(())
    }

    /// Compares the leader's checksum of an earlier entry with this node's checksum.
    fn compare(&mut self, proof: Option<(u64, u64)>) {
        let Some((index, theirs)) = proof else { return };
        let Some(ours) = self.replica.store().checksum_at(index) else {
            return; // The entry predates this process or the last snapshot install.
        };
        if ours.0 != theirs {
            self.mismatches += 1;
            self.mismatch = Some(Mismatch {
                index: LogIndex(index),
                ours: ours.0,
                recorded: theirs,
            });
        }
    }

    /// Installs a complete snapshot. A snapshot is always at a reset point.
    pub(crate) fn install(&mut self, sink: Sink) -> Result<(), StatementError> {
        let side = Side::decode(sink.mode_side())?;
        (self.prepared, self.gathered) = (None, None);
        self.writer = None;
        self.replica.store().abort();
        if let Err(error) = self.replica.install(sink) {
            return Err(match self.history {
                History::None => error.into(),
                History::Whole | History::Lost(_) => self.lose(error.into()),
            });
        }
        (self.side, self.history) = (side, History::None);
        Ok(())
    }
}
