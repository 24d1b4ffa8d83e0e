//! Reads on behalf of consumers.
//!
//! To a lagging node, a cursor that it hasn't reached looks invalid, and a feed that has just been
//! turned on looks off. The node therefore catches up before it reports either error.

use super::feed::Feed;
use futures_util::future::BoxFuture;
use sqlrep_changes::encoded::{EncodedBatch, EncodedEntry};
use sqlrep_changes::{Cursor, Event, GapReason, LogRead, Position, Record};
use sqlrep_core::{Binding, DatabaseId, ReadError};
use sqlrep_service::{ChangeBatch, FeedError, FeedStart};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Timeout for a linearizable check. It exceeds the failover time of every profile.
const CONFIRM_MAX: Duration = Duration::from_secs(5);

/// Interval at which a waiting read checks that this node is in contact with a leader.
const CONTACT_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum size in bytes of the events that are decoded on the caller's thread.
const INLINE_BYTES_MAX: usize = 64 << 10;

impl Feed {
    /// Implements [`ChangeFeed::start`](sqlrep_service::ChangeFeed::start).
    pub(super) async fn first_cursor(
        &self,
        database: DatabaseId,
        start: FeedStart,
    ) -> Result<Cursor, FeedError> {
        let lagging = || FeedError::Unavailable("it is catching up with the leader".to_owned());
        let applied = self.confirm().await?.ok_or_else(lagging)?;
        let since = self.recorder.since().ok_or(FeedError::Disabled)?;
        let index = match start {
            FeedStart::Now => applied.max(since),
            FeedStart::Beginning => since,
        };
        Ok(Cursor {
            position: Position::end_of(index),
            cluster: Some(self.history_hash(database)),
        })
    }

    /// Waits until this node has applied everything that was committed before the call, and returns
    /// its applied index. Returns `None` if the node is making progress but needs more time.
    pub(super) fn confirm(&self) -> BoxFuture<'_, Result<Option<u64>, FeedError>> {
        Box::pin(async {
            let before = self.applied_index();
            let is_progressing = || self.applied_index() > before || self.has_contact();
            match self.member.catch_up(CONFIRM_MAX).await {
                Ok(()) => {}
                Err(ReadError::Timeout { .. }) if is_progressing() => return Ok(None),
                Err(ReadError::Timeout { .. } | ReadError::NotLeader { .. }) => {
                    let why = "it is not receiving entries from a leader";
                    return Err(FeedError::Unavailable(why.to_owned()));
                }
                Err(error) => return Err(FeedError::Unavailable(error.to_string())),
            }
            // A new cluster's settings are unknown until its genesis entry has been applied.
            let mut applied = self.member.applied();
            let formed = applied.wait_for(|_| self.member.cluster().0 != 0);
            let is_formed = timeout(CONFIRM_MAX, formed).await.is_ok();
            Ok(is_formed.then(|| self.applied_index()))
        })
    }

    /// Decodes a batch, on a worker unless it is small.
    pub(super) async fn decode(&self, batch: EncodedBatch) -> Result<ChangeBatch, String> {
        let is_small = batch.is_in_memory() && batch.memory_bytes() <= INLINE_BYTES_MAX;
        let decode = move || {
            let (mut records, next) = (Vec::new(), batch.next);
            for entry in batch.entries {
                let index = entry.index();
                records.extend(entry.records().map_err(|error| {
                    format!("failed to decode the events of entry {index}: {error}")
                })?);
            }
            Ok(ChangeBatch { records, next })
        };
        match is_small {
            true => decode(),
            false => self.workers.read(decode).await?,
        }
    }

    /// Returns the hash by which cursors name a database of this cluster.
    fn history_hash(&self, database: DatabaseId) -> u32 {
        Cursor::cluster_hash(self.member.cluster().0 ^ database.0)
    }

    fn has_contact(&self) -> bool {
        let status = self.member.status();
        status.leader.is_some() && status.caught_up
    }
}

/// The result of one attempt to read.
enum Step {
    Records(Vec<EncodedEntry>),
    /// The position has advanced, and the next attempt can follow immediately.
    Again,
    /// Nothing can be returned until an entry is applied or a hole is filled.
    Wait,
    /// The decision requires a linearizable check.
    Confirm,
}

/// One call of [`ChangeFeed::read`](sqlrep_service::ChangeFeed::read).
pub(super) struct Reading<'a> {
    feed: &'a Feed,
    database: Binding,
    /// The cursor up to which the feed has been examined.
    cursor: Cursor,
    bytes_max: usize,
    /// Set if events up to `cursor` are missing. Adjacent gaps are reported as one.
    gap: Option<GapReason>,
    is_confirmed: bool,
}

impl<'a> Reading<'a> {
    pub(super) const fn new(
        feed: &'a Feed,
        database: Binding,
        after: Cursor,
        bytes_max: usize,
    ) -> Self {
        Self {
            feed,
            database,
            cursor: after,
            bytes_max,
            gap: None,
            is_confirmed: false,
        }
    }

    pub(super) async fn run(mut self, wait_max: Duration) -> Result<EncodedBatch, FeedError> {
        let entries = self.wait_for_records(wait_max).await?;
        Ok(EncodedBatch::new(entries, self.cursor))
    }

    async fn wait_for_records(
        &mut self,
        wait_max: Duration,
    ) -> Result<Vec<EncodedEntry>, FeedError> {
        let (feed, began) = (self.feed, Instant::now());
        let (mut applied, mut stall) = (feed.member.applied(), feed.stall.subscribe());
        loop {
            applied.mark_unchanged();
            stall.mark_unchanged();
            match self.step().await? {
                Step::Records(records) => return Ok(records),
                Step::Again => continue,
                Step::Confirm => {
                    if let Some(applied) = feed.confirm().await? {
                        self.validate(applied);
                        continue;
                    }
                }
                Step::Wait => {
                    let changed = async {
                        tokio::select! {
                            biased;
                            _ = applied.changed() => {}
                            _ = stall.changed() => {}
                        }
                    };
                    let wait = CONTACT_INTERVAL.min(wait_max.saturating_sub(began.elapsed()));
                    if !wait.is_zero() && timeout(wait, changed).await.is_ok() {
                        continue;
                    }
                    if !feed.has_contact() {
                        feed.confirm().await?;
                    }
                }
            }
            if began.elapsed() >= wait_max {
                return Ok(self.take_gap());
            }
        }
    }

    /// Checks that the cursor is part of this cluster's history, which ends at `applied`.
    ///
    /// A forced new cluster keeps the survivor's events. A cursor of the former cluster is invalid
    /// all the same, because its consumer may have received entries that the survivor lacked.
    fn validate(&mut self, applied: u64) {
        let ours = self.feed.history_hash(self.database.id);
        let is_foreign = self.cursor.cluster.is_some_and(|theirs| theirs != ours);
        if is_foreign || self.cursor.position.index > applied {
            self.gap = Some(GapReason::OtherHistory);
            self.cursor.position = Position::end_of(0);
        }
        self.cursor.cluster = Some(ours);
        self.is_confirmed = true;
    }

    async fn step(&mut self) -> Result<Step, FeedError> {
        let feed = self.feed;
        let discards = feed.recorder.discards();
        feed.check_trust(discards).map_err(FeedError::Unavailable)?;
        // In this order, the entries up to `applied` belong to the cluster that `is_ours` checks.
        let applied = feed.applied_index();
        let is_ours = self.cursor.cluster == Some(feed.history_hash(self.database.id));
        let (position, since) = (self.cursor.position, feed.recorder.since());
        if !self.is_confirmed && (since.is_none() || !is_ours || position.index > applied) {
            return Ok(Step::Confirm);
        }
        let since = since.ok_or(FeedError::Disabled)?;
        // In this order, the database had its name at every entry that is looked at.
        if !feed.member.catalog().borrow().is_bound(self.database) {
            return Err(FeedError::Unavailable(ReadError::Unbound.to_string()));
        }
        if position < Position::end_of(since) {
            return Ok(self.skip(GapReason::Disabled, since));
        }
        // A position inside an entry is followed by the rest of that entry.
        let after = position.index - u64::from(position != Position::end_of(position.index));
        let bytes_max = self.gap.map_or(self.bytes_max, |_| 1);
        let read = match after < applied {
            true => feed.read_log(after, bytes_max).await,
            false => Ok((LogRead::CaughtUp.into(), None)),
        };
        let (read, _permit) = read.map_err(FeedError::Unavailable)?;
        Ok(match read.outcome {
            LogRead::BeforeStart { start } => self.skip(GapReason::Disabled, start),
            LogRead::Expired { through } => self.skip(GapReason::Expired, through),
            LogRead::Lost { through } => self.skip(GapReason::Lost, through),
            LogRead::Hole { .. } => match feed.stall.borrow().clone() {
                None => Step::Wait,
                Some(_) if self.gap.is_some() => Step::Records(self.take_gap()),
                Some(why) => return Err(FeedError::Unavailable(why)),
            },
            _ if self.gap.is_some() => Step::Records(self.take_gap()),
            LogRead::CaughtUp => Step::Wait,
            LogRead::Entries { through, .. } => {
                let mut entries = read.entries;
                let id = self.database.id.0;
                entries.retain(|entry| entry.index() <= applied && entry.database() == id);
                let records = self.drop_passed(entries).await;
                let records = records.map_err(FeedError::Unavailable)?;
                feed.check_trust(discards).map_err(FeedError::Unavailable)?;
                self.cursor.position = Position::end_of(through.min(applied));
                match records.is_empty() {
                    true => Step::Again,
                    false => Step::Records(records),
                }
            }
        })
    }

    /// Moves the cursor past missing events.
    fn skip(&mut self, reason: GapReason, through: u64) -> Step {
        self.gap.get_or_insert(reason);
        self.cursor.position = Position::end_of(through);
        Step::Again
    }

    /// Returns the record of the gap that ends at the cursor, if there is such a gap.
    fn take_gap(&mut self) -> Vec<EncodedEntry> {
        let Some(reason) = self.gap.take() else {
            return Vec::new();
        };
        self.feed.gaps.fetch_add(1, Ordering::Relaxed);
        vec![EncodedEntry::from(&Record {
            position: self.cursor.position,
            timestamp_millis: self.feed.env.clock.wall().0,
            event: Event::Gap(reason),
        })]
    }

    /// Leaves out the events up to the cursor, which may be inside the first entry.
    async fn drop_passed(
        &self,
        mut entries: Vec<EncodedEntry>,
    ) -> Result<Vec<EncodedEntry>, String> {
        let position = self.cursor.position;
        let first = entries
            .first()
            .filter(|first| first.index() == position.index);
        if let Some(first) = first.cloned() {
            let rest = match first.items().is_in_memory() {
                true => first.after(position),
                false => {
                    self.feed
                        .workers
                        .read(move || first.after(position))
                        .await?
                }
            };
            entries.splice(..1, rest.map_err(|error| error.to_string())?);
        }
        Ok(entries)
    }
}
