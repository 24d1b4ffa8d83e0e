//! The leader's side of page mode. An epoch executes requests immediately on the newest local
//! version, and turns their changes into one page set per log entry.
//!
//! ```text
//!   committed ── sealed ── sealed ── sealed ── (request, request, …)    versions in the store
//!                └── proposed, undecided ──┘   └─ the next page set ─┘
//! ```
//!
//! Aborting closes the connection and then drops every version above the committed version (safety
//! rule 24: epochs). Dropping the epoch does both, in that order. Anything less is unsafe, because
//! SQLite's page cache and schema would retain changes that were never committed.
//!
//! Invariant: the versions created since the last seal contain only this epoch's requests. Unless a
//! transaction is large, there is just one such version, which stays open until the seal. A page
//! that many requests change therefore has a single image, the image that is sent.

use crate::epoch_config::EpochConfig;
use crate::events;
use crate::metadata::Metadata;
use crate::page_commit::SchemaPages;
use crate::page_set::parts;
use crate::sealing::Sealing;
use crate::state::{SealedSet, State};
use crate::{PageModeError, PageSetHeader, Tail};
use bytes::Bytes;
use sqlrep_core::{
    Cancellation, Epoch, EpochEnd, EpochId, Interactive, Interrupt, Sealed, Step, WriteError,
};
use sqlrep_env::{Env, Lock, UnixMillis};
use sqlrep_sql::{
    Counters, ExecutionContext, OpenTransaction, Reply, Request, SharedOutcome, SqlFailure, Stop,
    Writer,
};
use sqlrep_state_machine::messages::kept_reply;
use sqlrep_state_machine::{Captured, ChangeCapture, LocalFailure, leader_stamp, request_seed};
use sqlrep_store::{PageNumber, Version};
use std::sync::Arc;

/// The state of a machine, shared with its current epoch.
pub(crate) type SharedState = Arc<Lock<State>>;

/// The page sets that an epoch has sealed, each of which names its predecessor.
struct SetChain {
    epoch: EpochId,
    /// The ID of the newest page set, which may belong to an earlier epoch.
    tail: Option<Tail>,
    /// Number of page sets that this epoch has sealed.
    length: u64,
}

impl SetChain {
    fn next_tail(&self) -> Tail {
        Tail {
            term: self.epoch.term,
            node: self.epoch.node,
            epoch: self.epoch.epoch,
            sequence: self.length + 1,
        }
    }

    fn advance(&mut self) {
        self.tail = Some(self.next_tail());
        self.length += 1;
    }
}

/// The requests that have run since the last seal.
#[derive(Default)]
struct OpenSet {
    requests: usize,
    /// The seed for `random()` in those requests.
    seed: u64,
    /// Whether any of them must be included in a page set.
    is_required: bool,
}

/// The leader's write state for one leadership in page mode.
pub struct PageEpoch {
    pub(crate) config: EpochConfig,
    state: SharedState,
    pub(crate) stop: Stop,
    pub(crate) ended: Option<EpochEnd>,

    /// The writer connection, opened by the first request.
    pub(crate) writer: Option<Writer>,
    /// Collects the events of the next page set while the change feed is on.
    pub(crate) capture: Option<Arc<ChangeCapture>>,
    /// The interactive transaction that is open on the writer, if any.
    pub(crate) transaction: Option<InteractiveTransaction>,
    /// The pages of the schema, once a page commit has needed them.
    pub(crate) schema_pages: Option<SchemaPages>,
    /// The timestamp after the most recent request.
    pub(crate) last_stamp: UnixMillis,
    pub(crate) counters: Counters,

    chain: SetChain,
    /// The store's version at the end of `chain`, on which the open set builds.
    pub(crate) version: Version,
    open_set: OpenSet,
    /// The newest page set, until all of its parts are encoded.
    sealing: Option<Sealing>,
}

/// An open interactive transaction.
pub(crate) struct InteractiveTransaction {
    pub(crate) held: OpenTransaction,
    /// Interrupts this transaction without ending the epoch.
    pub(crate) stop: Stop,
}

/// Interrupts the running request and causes all later requests to be rejected.
pub(crate) struct StopHandle(pub(crate) Stop);

impl Interrupt for StopHandle {
    fn interrupt(&self) {
        self.0.stop();
    }
}

/// Returns the timestamp for the next request and stores it in `last` (safety rule 39: timestamps).
pub(crate) fn next_timestamp(env: &Env, last: &mut UnixMillis) -> UnixMillis {
    *last = leader_stamp(env.clock.wall(), *last);
    *last
}

/// Returns the timestamp and a fresh random seed for a statement of an interactive transaction.
pub(crate) fn next_context(env: &Env, last: &mut UnixMillis) -> ExecutionContext {
    ExecutionContext {
        now: next_timestamp(env, last),
        seed: env.entropy.next(),
    }
}

impl PageEpoch {
    /// Starts an epoch at the last applied entry.
    pub(crate) fn begin(
        id: EpochId,
        config: EpochConfig,
        state: SharedState,
    ) -> (Self, StopHandle) {
        let stop = Stop::default();
        let (metadata, version) = state.lock().lead();
        let Metadata {
            last_stamp,
            counters,
            tail,
        } = metadata;
        let epoch = Self {
            config,
            state,
            stop: stop.clone(),
            writer: None,
            transaction: None,
            chain: SetChain {
                epoch: id,
                tail,
                length: 0,
            },
            version,
            last_stamp,
            counters,
            open_set: OpenSet::default(),
            sealing: None,
            schema_pages: None,
            capture: None,
            ended: None,
        };
        (epoch, StopHandle(stop))
    }

    /// Returns the error with which to reject requests if the epoch has ended or is waiting for a
    /// checkpoint.
    pub(crate) fn rejection(&mut self) -> Option<WriteError> {
        if self.ended.is_none() && self.stop.is_stopped() {
            self.ended = Some(EpochEnd::Interrupted);
        }
        if self.ended.is_some() {
            return Some(WriteError::NotDone);
        }
        let full = self.config.replica.waits_for_checkpoint();
        full.then_some(WriteError::Overloaded)
    }

    /// Makes the next seal produce a page set, even if no page has changed.
    pub(crate) fn require_set(&mut self) {
        self.open_set.is_required = true;
    }

    /// Applies the current settings to the capture of changes.
    pub(crate) fn follow_change_feed(&mut self) {
        self.switch_capture();
        if let Some(capture) = &self.capture {
            capture.set_memory_limit(Some(self.config.replica.sql_memory().write_limit()));
        }
    }

    /// Starts or stops capturing changes if the setting has changed. A page set has the events of
    /// all of its transactions or of none, so nothing happens while there are unsealed changes.
    fn switch_capture(&mut self) {
        let replica = &self.config.replica;
        let is_on = replica.is_change_feed_on();
        if is_on == self.capture.is_some() || replica.store().newest().0 != self.version {
            return;
        }
        let cache = self.config.capture_cache.clone();
        self.capture = is_on.then(|| Arc::new(ChangeCapture::with_cache(cache)));
        if let Some(writer) = &mut self.writer {
            writer.set_commit_observer(self.capture.clone().map(|capture| capture as _));
        }
    }

    /// Closes the connection unless there is memory to keep it, or it has unsealed work.
    pub(crate) fn trim(&mut self) {
        let replica = &self.config.replica;
        if !replica.keep_writer(self.writer.as_ref())
            && self.transaction.is_none()
            && (self.open_set.requests == 0 || !self.open_set.is_required)
        {
            replica.store().close_version();
            self.writer = None;
            self.open_set.requests = 0;
            replica.keep_writer(None);
        }
    }

    /// Returns the writer connection, opening it if necessary.
    pub(crate) fn writer(&mut self) -> Result<&mut Writer, SqlFailure> {
        Ok(match &mut self.writer {
            Some(writer) => writer,
            closed => {
                let replica = &self.config.replica;
                let (store, env) = (replica.store(), replica.env());
                let mut writer =
                    Writer::lead(store, env, &self.config.settings, self.stop.clone())?;
                writer.set_commit_observer(self.capture.clone().map(|capture| capture as _));
                let running = replica.running_batch().clone();
                let writer = writer.with_cancel_check(Arc::new(move || running.is_canceled()));
                let mut writer = writer.with_functions(replica.functions())?;
                self.config.begin_entry(&mut writer);
                closed.insert(writer)
            }
        })
    }

    /// Returns the writer connection for a request that belongs to the next page set. The first
    /// call after a seal starts that set.
    pub(crate) fn batch_writer(&mut self) -> Result<&mut Writer, SqlFailure> {
        self.follow_change_feed();
        if self.open_set.requests == 0 {
            match &mut self.writer {
                Some(writer) => self.config.begin_entry(writer),
                None => self.writer().map(drop)?,
            }
            self.config.replica.store().open_version();
            self.open_set.seed = self.config.replica.env().entropy.next();
        }
        self.open_set.requests += 1;
        self.writer()
    }

    /// Runs a request. Returns its reply and whether it changed anything.
    fn execute(&mut self, request: &Request) -> Result<(Reply, bool), SqlFailure> {
        self.batch_writer()?;
        let context = ExecutionContext {
            now: next_timestamp(self.config.replica.env(), &mut self.last_stamp),
            seed: request_seed(self.open_set.seed, self.open_set.requests),
        };
        let writer = self.writer.as_mut().expect("the writer was opened above");
        let before = self.counters;
        let reply = writer.run_marked(request, context, &mut self.counters)?;
        // An internal error cannot cause divergence here: only the leader runs the request, and the
        // failed request changes no pages.
        if let Some(what) = writer.take_internal_error() {
            self.config.replica.record_internal_error(&what);
        }
        let changed = writer.take_published().is_some() || self.counters != before;
        Ok((reply, changed))
    }

    fn step(&mut self, request: &Request, keyed: bool) -> Step<Reply> {
        if request.statements.is_empty() {
            return Step::Answered(Reply::default());
        }
        if let Some(error) = self.rejection() {
            return Step::Refused(error);
        }
        match self.execute(request) {
            // An interrupt can look like an ordinary statement error, so discard the reply.
            Ok(_) if self.stop.is_stopped() => {
                self.writer = None;
                self.ended = Some(EpochEnd::Interrupted);
                Step::Refused(WriteError::NotDone)
            }
            Ok((reply, changed)) => self.record_step(reply, changed || keyed),
            Err(failure) => Step::Refused(self.fail_request(failure)),
        }
    }

    fn record_step(&mut self, reply: Reply, is_in_set: bool) -> Step<Reply> {
        if !is_in_set {
            return Step::Answered(reply);
        }
        self.require_set();
        let key_reply = kept_reply(&reply);
        Step::Executed { reply, key_reply }
    }

    /// Runs a prefix of `requests` in one shared transaction, if possible. Also returns whether the
    /// transaction changed anything. `first` is the position of `requests` in their batch.
    fn run_shared_prefix(&mut self, first: usize, requests: &[Request]) -> (SharedOutcome, bool) {
        if self.rejection().is_some() {
            return (SharedOutcome::Apart(1), false);
        }
        if let Err(failure) = self.batch_writer() {
            return (SharedOutcome::Failed { place: 0, failure }, false);
        }
        let context = |place| {
            self.config.replica.running_batch().advance(first + place);
            self.open_set.requests += 1;
            ExecutionContext {
                now: next_timestamp(self.config.replica.env(), &mut self.last_stamp),
                seed: request_seed(self.open_set.seed, self.open_set.requests),
            }
        };
        let writer = self.writer.as_mut().expect("the writer was opened above");
        let before = self.counters;
        let shared = writer.run_shared(requests, context, &mut self.counters);
        let changed = writer.take_published().is_some() || self.counters != before;
        (shared, changed)
    }

    /// Runs a non-empty prefix of `requests` and returns the outcome of each request in it.
    fn steps(&mut self, first: usize, requests: &[Request], keyed: &[bool]) -> Vec<Step<Reply>> {
        match self.run_shared_prefix(first, requests) {
            (SharedOutcome::Done(replies), changed) => {
                let done = |(reply, keyed): (_, &bool)| self.record_step(reply, changed || *keyed);
                replies.into_iter().zip(keyed).map(done).collect()
            }
            (SharedOutcome::Apart(count), _) => {
                let mut overloaded = false;
                let step = |(index, (request, keyed)): (_, (_, &bool))| {
                    self.config.replica.running_batch().advance(index);
                    let step = match overloaded {
                        true => Step::Refused(WriteError::Overloaded),
                        false => self.step(request, *keyed),
                    };
                    overloaded = step.is_overloaded();
                    step
                };
                let apart = requests[..count].iter().zip(keyed);
                (first..).zip(apart).map(step).collect()
            }
            (SharedOutcome::Failed { place, failure }, _) => {
                let errors = std::iter::repeat_n(WriteError::NotDone, place);
                let errors = errors.chain([self.fail_request(failure)]);
                errors.map(Step::Refused).collect()
            }
        }
    }

    /// Ends the epoch because of `failure`, and returns the error for the client whose request
    /// caused it.
    pub(crate) fn fail_request(&mut self, failure: SqlFailure) -> WriteError {
        let what = failure.to_string();
        self.fail(failure.into());
        match self.ended {
            Some(EpochEnd::Failed(_)) => WriteError::Failed { what },
            _ => WriteError::NotDone,
        }
    }

    /// Ends the epoch, discarding everything that ran since the last seal.
    pub(crate) fn fail(&mut self, error: PageModeError) {
        self.writer = None;
        self.ended = Some(if self.stop.is_stopped() {
            EpochEnd::Interrupted
        } else {
            EpochEnd::Failed(error.into())
        });
    }

    /// Starts a page set with the changes since the last set, and returns its first part.
    fn seal_set(&mut self) -> Result<Option<Sealed>, PageModeError> {
        let clock = self.config.replica.env().clock.clone();
        let began = clock.now();
        let store = self.config.replica.store();
        let delta = store.delta(self.version);
        let tail = self.chain.next_tail();
        let header = PageSetHeader {
            predecessor: self.chain.tail,
            tail,
            page_size: store.page_size(),
            base: delta.base,
            post: delta.post,
            count: delta.count,
        };
        let version = delta.version;
        self.sealing = Some(Sealing {
            header,
            events: self.take_events(&delta.pages)?,
            delta,
            from: self.version,
            stamp: self.last_stamp,
            counters: self.counters,
            parts_encoded: 0,
        });
        let first = self.encode_next_part()?;
        let parts = first.as_ref().map_or(1, |first| first.parts_left + 1);
        self.state.lock().record_sealed(SealedSet {
            tail,
            version,
            // Assume that each remaining part takes as long as the first.
            took: clock.now().since(began) * parts,
        });
        self.chain.advance();
        self.version = version;
        Ok(first)
    }

    /// Returns the events since the last set, divided among the parts of a set with `pages`. Only
    /// the leader captures them, so a gap is the same on all nodes. An unreadable page fails the
    /// set instead, because another leader or another attempt can find the events.
    fn take_events(&self, pages: &[PageNumber]) -> Result<Option<Vec<Bytes>>, PageModeError> {
        let Some(Captured { items, failure }) = self.capture.as_ref().map(|it| it.take()) else {
            return Ok(None);
        };
        if let Some(LocalFailure::Store(error)) = failure {
            return Err(error.into());
        }
        let size = self.config.replica.store().page_size();
        let bytes_max = self.config.part_bytes(pages);
        let parts = parts(pages, size, bytes_max);
        let last_pages = parts.last().map_or(0, |(_, pages)| pages.len());
        let room = bytes_max.saturating_sub(last_pages * size.bytes() as usize);
        Ok(Some(events::split(&items, parts.len(), room, bytes_max)))
    }

    /// Encodes the next part of the current page set. Returns `None` if there is none or the epoch
    /// was interrupted.
    fn encode_next_part(&mut self) -> Result<Option<Sealed>, PageModeError> {
        let Some(mut sealing) = self.sealing.take() else {
            return Ok(None);
        };
        if self.stop.is_stopped() {
            self.ended = Some(EpochEnd::Interrupted);
            return Ok(None);
        }
        let part = sealing.encode_next_part(&self.config)?;
        if part.parts_left > 0 {
            self.sealing = Some(sealing);
        }
        Ok(Some(part))
    }
}

impl Epoch for PageEpoch {
    type Request = Request;
    type Reply = Reply;

    fn run(&mut self, request: Request) -> Step<Reply> {
        self.step(&request, false)
    }

    fn run_keyed(&mut self, request: Request) -> Step<Reply> {
        self.step(&request, true)
    }

    fn run_all(&mut self, requests: Vec<Request>, keyed: &[bool]) -> Vec<Step<Reply>> {
        self.run_cancelable(requests, keyed, Vec::new())
    }

    fn run_cancelable(
        &mut self,
        requests: Vec<Request>,
        keyed: &[bool],
        cancellations: Vec<Cancellation>,
    ) -> Vec<Step<Reply>> {
        let requests = Arc::new(requests);
        let now = self.config.replica.env().clock.now();
        (self.config.replica.running_batch()).begin(requests.clone(), cancellations, now);
        let mut steps = Vec::with_capacity(requests.len());
        while steps.len() < requests.len() {
            let first = steps.len();
            steps.extend(self.steps(first, &requests[first..], &keyed[first..]));
            if steps.last().is_some_and(Step::is_overloaded) {
                steps.resize_with(requests.len(), || Step::Refused(WriteError::Overloaded));
            }
        }
        self.config.replica.running_batch().end();
        steps
    }

    fn seal(&mut self) -> Option<Sealed> {
        assert!(
            self.sealing.is_none(),
            "cannot seal while the previous page set has parts left"
        );
        self.open_set.requests = 0;
        self.config.replica.store().close_version();
        self.trim();
        if !std::mem::take(&mut self.open_set.is_required) {
            return None;
        }
        self.seal_set().unwrap_or_else(|error| {
            self.fail(error);
            None
        })
    }

    fn next_part(&mut self) -> Option<Sealed> {
        self.encode_next_part().unwrap_or_else(|error| {
            self.fail(error);
            None
        })
    }

    fn interactive(&mut self) -> Option<&mut dyn Interactive<Request = Request, Reply = Reply>> {
        Some(self)
    }

    fn ended(&mut self) -> Option<EpochEnd> {
        self.ended.clone()
    }
}

impl Drop for PageEpoch {
    fn drop(&mut self) {
        self.writer = None;
        self.config.replica.keep_writer(None);
        self.state.lock().end_epoch();
    }
}
