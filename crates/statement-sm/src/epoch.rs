//! The leader's side: takes requests in, stamps them, gives one body.
//!
//! Nothing is executed here, so there is nothing to abort and nothing to interrupt: what a leadership hasn't
//! proposed is just dropped.

use crate::batch::{BODY_BYTES_MAX, Batch, HEAD_BYTES_MAX};
use crate::packed::packed;
use crate::parts::Split;
use crate::proposed::Proposed;
use crate::reset::ResetClock;
use crate::side::Side;
use bytes::Bytes;
use sqlrep_core::{Epoch, Sealed, Step, WriteError};
use sqlrep_env::UnixMillis;
use sqlrep_replica::messages::request_bytes;
use sqlrep_replica::{Replica, leader_stamp};
use sqlrep_sql::{Reply, Request, Rules, SqlSettings, Statement};
use std::sync::Arc;

/// Tells the newest rules that all members know; none: there may be one of the first release.
pub(crate) type KnownRules = Arc<dyn Fn() -> Option<Rules> + Send + Sync>;

/// Whether the first release might not survive it: it follows EXPLAIN RELEASE as a RELEASE.
fn ends_first_release(request: &Request) -> bool {
    let explains = |statement: &Statement| statement.sql.to_ascii_uppercase().contains("EXPLAIN");
    request.transaction && request.statements.iter().any(explains)
}

/// One leadership.
pub struct StatementEpoch {
    replica: Arc<Replica>,
    settings: Arc<SqlSettings>,
    known: KnownRules,
    /// By which the next entry is run: never older than those of an entry before it.
    rules: Rules,
    /// Of the newest entry sealed, or applied before this leadership.
    last_stamp: UnixMillis,
    reset: ResetClock,
    requests: Vec<Request>,
    /// What `requests` add to the body.
    bytes: usize,
    /// A long body of which parts are left.
    split: Option<Split>,
    proposed: Arc<Proposed>,
}

impl StatementEpoch {
    /// Begins on the applied end.
    pub(crate) fn begin(
        replica: Arc<Replica>,
        settings: Arc<SqlSettings>,
        side: Side,
        known: KnownRules,
        proposed: Arc<Proposed>,
    ) -> Self {
        let now = replica.env().clock.now();
        Self {
            replica,
            settings,
            known,
            rules: side.rules,
            last_stamp: side.last_stamp,
            reset: ResetClock::begin(now),
            requests: Vec::new(),
            bytes: 0,
            split: None,
            proposed,
        }
    }

    /// What no node could decode is certainly never proposed, and nothing is while images wait for a checkpoint.
    fn refusal(&self, bytes: usize) -> Option<WriteError> {
        let room = BODY_BYTES_MAX - HEAD_BYTES_MAX;
        let wide = |bytes: usize| u64::try_from(bytes).expect("a size fits 64 bits");
        if bytes > room {
            let (bytes, limit_bytes) = (wide(bytes), wide(room));
            Some(WriteError::TooLarge { bytes, limit_bytes })
        } else if self.bytes + bytes > room || self.replica.waits_for_checkpoint() {
            Some(WriteError::Overloaded)
        } else {
            None
        }
    }

    /// Takes up newer rules once all members know them, and asks no more then. Until that, what a member of the first release would do
    /// otherwise is refused.
    fn check_rules(&mut self, request: &Request) -> Result<(), WriteError> {
        if self.rules == Rules::default() {
            return Ok(());
        }
        let known = (self.known)();
        self.rules = self.rules.max(known.unwrap_or(Rules::V1));
        let what = if known.is_none() && self.rules == Rules::V1 && ends_first_release(request) {
            "EXPLAIN can't be part of a transaction"
        } else if self.rules < request.oldest_rules(&self.settings) {
            "a request can't switch foreign keys or hold BEGIN and COMMIT"
        } else {
            return Ok(());
        };
        let what = format!("{what} until all nodes run this release");
        Err(WriteError::Unsupported { what })
    }

    /// What goes into the log of a batch of many statements.
    fn bulk(&self, batch: Batch, plain: Bytes) -> Bytes {
        let body = match batch.rules >= Rules::V3 {
            true => packed(plain),
            false => plain,
        };
        self.proposed.keep(batch, &body);
        body
    }

    fn stamp(&mut self) -> UnixMillis {
        self.last_stamp = leader_stamp(self.replica.env().clock.wall(), self.last_stamp);
        self.last_stamp
    }
}

impl Drop for StatementEpoch {
    fn drop(&mut self) {
        self.proposed.forget();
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
        if let Some(error) = self.refusal(bytes) {
            return Step::Refused(error);
        }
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
            proof: end
                .position
                .map(|position| (position.index, end.checksum.0)),
            requests: std::mem::take(&mut self.requests),
        };
        let body = batch.encode();
        self.split = Split::of(&body, env.entropy.next());
        match self.split {
            Some(_) => self.next_part(),
            None if batch.is_bulk() => Some(Sealed::whole(self.bulk(batch, body))),
            None => Some(Sealed::whole(body)),
        }
    }

    fn next_part(&mut self) -> Option<Sealed> {
        let (body, parts_left) = self.split.as_mut()?.next()?;
        Some(Sealed { body, parts_left })
    }
}
