//! The leader's side of statement mode: collects requests, assigns their time and seed, and encodes
//! them as the body of a log entry.
//!
//! Nothing is executed here, so there is nothing to abort or interrupt. When leadership ends,
//! requests that have not been proposed are dropped.

use crate::batch::{BODY_BYTES_MAX, Batch, HEADER_BYTES_MAX};
use crate::batch_cache::BatchCache;
use crate::compression::compress;
use crate::metadata::ModeMetadata;
use crate::parts::Split;
use crate::reset::ResetTracker;
use bytes::Bytes;
use sqlrep_core::{Epoch, Sealed, Step, WriteError};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{Reply, Request, Rules, SqlSettings};
use sqlrep_state_machine::messages::request_bytes;
use sqlrep_state_machine::{Replica, leader_stamp};
use std::sync::Arc;

/// Returns the latest rules that all members support.
pub(crate) type RulesProvider = Arc<dyn Fn() -> Rules + Send + Sync>;

/// The batching state for one term of leadership.
pub struct StatementEpoch {
    replica: Arc<Replica>,
    settings: Arc<SqlSettings>,
    rules_provider: RulesProvider,
    /// The rules of the next entry. They are never older than the rules of an earlier entry.
    rules: Rules,
    /// The timestamp of the last entry that was sealed, or applied before this leadership began.
    last_stamp: UnixMillis,
    reset: ResetTracker,
    requests: Vec<Request>,
    /// The encoded size of `requests`.
    bytes: usize,
    /// A long body whose parts have not all been proposed yet.
    split: Option<Split>,
    batch_cache: Arc<BatchCache>,
}

impl StatementEpoch {
    /// Starts from the last applied entry.
    pub(crate) fn begin(
        replica: Arc<Replica>,
        settings: Arc<SqlSettings>,
        metadata: ModeMetadata,
        rules_provider: RulesProvider,
        batch_cache: Arc<BatchCache>,
    ) -> Self {
        let now = replica.env().clock.now();
        Self {
            replica,
            settings,
            rules_provider,
            rules: metadata.rules,
            last_stamp: metadata.last_stamp,
            reset: ResetTracker::begin(now),
            requests: Vec::new(),
            bytes: 0,
            split: None,
            batch_cache,
        }
    }

    /// Returns the error for a request that cannot be proposed, because the body would be too large
    /// to decode or because page images are waiting for a checkpoint.
    fn rejection(&self, bytes: usize) -> Option<WriteError> {
        let bytes_max = BODY_BYTES_MAX - HEADER_BYTES_MAX;
        let to_u64 = |bytes: usize| u64::try_from(bytes).expect("a size fits in 64 bits");
        if bytes > bytes_max {
            let (bytes, limit_bytes) = (to_u64(bytes), to_u64(bytes_max));
            Some(WriteError::TooLarge { bytes, limit_bytes })
        } else if self.bytes + bytes > bytes_max || self.replica.waits_for_checkpoint() {
            Some(WriteError::Overloaded)
        } else {
            None
        }
    }

    /// Adopts newer rules once all members support them. Until then, rejects the requests that need
    /// those rules.
    fn check_rules(&mut self, request: &Request) -> Result<(), WriteError> {
        if self.rules == Rules::default() {
            return Ok(());
        }
        self.rules = self.rules.max((self.rules_provider)());
        let needed = request.oldest_rules(&self.settings);
        if needed <= self.rules {
            return Ok(());
        }
        let what = format!(
            "the request needs version {} of the execution rules, which a member lacks",
            needed.number()
        );
        Err(WriteError::Unsupported { what })
    }

    /// Returns the body for a batch with many statements, compressed if the rules allow it, and
    /// caches the batch.
    fn encode_bulk(&self, batch: Batch, plain: Bytes) -> Bytes {
        let body = match batch.rules >= Rules::V3 {
            true => compress(plain),
            false => plain,
        };
        self.batch_cache.insert(batch, &body);
        body
    }

    fn stamp(&mut self) -> UnixMillis {
        self.last_stamp = leader_stamp(self.replica.env().clock.wall(), self.last_stamp);
        self.last_stamp
    }
}

impl Drop for StatementEpoch {
    fn drop(&mut self) {
        self.batch_cache.clear();
    }
}

impl Epoch for StatementEpoch {
    type Request = Request;
    type Reply = Reply;

    fn run(&mut self, request: Request) -> Step<Reply> {
        if request.statements.is_empty() {
            return Step::Answered(Reply::default());
        }
        if let Err(error) = self.check_rules(&request) {
            return Step::Refused(error);
        }
        let bytes = request_bytes(&request);
        if let Some(error) = self.rejection(bytes) {
            return Step::Refused(error);
        }
        self.reset.observe(&request);
        self.bytes += bytes;
        self.requests.push(request);
        Step::Encoded
    }

    fn seal(&mut self) -> Option<Sealed> {
        if self.requests.is_empty() {
            return None;
        }
        let bytes = std::mem::take(&mut self.bytes);
        let env = self.replica.env().clone();
        let end = self.replica.store().committed();
        let images = self.replica.pressure().image_bytes;
        let memory_limit = || self.replica.sql_memory().write_limit();
        let batch = Batch {
            rules: self.rules,
            memory_bytes_max: (self.rules >= Rules::V5).then(memory_limit),
            stamp_unix_ms: self.stamp().0,
            seed: env.entropy.next(),
            reset: self.reset.count(bytes, images, env.clock.now()),
            leader_checksum: end
                .position
                .map(|position| (position.index, end.checksum.0)),
            requests: std::mem::take(&mut self.requests),
        };
        let body = batch.encode();
        self.split = Split::new(&body, env.entropy.next());
        match self.split {
            Some(_) => self.next_part(),
            None if batch.is_bulk() => Some(Sealed::whole(self.encode_bulk(batch, body))),
            None => Some(Sealed::whole(body)),
        }
    }

    fn next_part(&mut self) -> Option<Sealed> {
        let (body, parts_left) = self.split.as_mut()?.next()?;
        Some(Sealed { body, parts_left })
    }
}
