//! A test state machine that holds a list of lines. It supports both kinds of mode: execution on
//! apply, and speculative execution on the leader with fencing by predecessor. It asserts that its
//! caller follows the trait contracts.

use crate::list_snapshot::{Faults, Sink, Source};
use bytes::Bytes;
use sqlrep_core::{
    Applied, AppliedState, CheckpointStep, CommitStep, Committed, EntryId, Epoch, EpochEnd,
    EpochId, Interactive, Interrupt, LogIndex, MachineError, Mismatch, Retry, Sealed, SnapshotKind,
    StateMachine, Step, StepOutcome, WriteError,
};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The way in which commands are produced and applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    /// The log carries requests, which every node executes (as in statement mode).
    Statement,
    /// The leader executes requests, and the log carries results with their predecessor (as in page
    /// mode).
    Page,
}

/// Identifies an accepted set: term, epoch, sequence number.
pub(crate) type Tail = (u64, u64, u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) lines: Vec<String>,
    pub(crate) tail: Tail,
    pub(crate) end: AppliedState,
}

#[derive(Default)]
struct Inner {
    applied: State,
    /// The lines that are prepared but not finished.
    next: Option<(Vec<String>, Tail)>,
    /// The lines from the parts of an incomplete set.
    staged: (Tail, Vec<String>),
    durable: State,
    live: Option<EpochId>,
    /// Checksums by index, since startup or the last installation.
    checksums: BTreeMap<u64, u64>,
    /// The reason passed to `distrust` for this state.
    distrusted: Option<String>,
    /// During a load, the newest state that may be checkpointed or sent.
    before_load: Option<State>,
}

impl Inner {
    fn anchor(&self) -> &State {
        self.before_load.as_ref().unwrap_or(&self.applied)
    }
}

/// The state machine.
pub(crate) struct List {
    style: Style,
    inner: Arc<Mutex<Inner>>,
    /// Number of upcoming `prepare` calls that fail, and whether they can be retried.
    pub(crate) failing: Mutex<Option<(u64, Retry)>>,
    /// Whether those failures also affect entries without a request.
    pub(crate) fails_to_finish: AtomicBool,
    /// While the list has this many lines, applying fails with a retryable error.
    pub(crate) lines_max: AtomicU64,
    pub(crate) epochs: AtomicU64,
    pub(crate) checkpoints: AtomicBool,
    /// Number of checkpoint steps before the last, and the patience that they report.
    pub(crate) slices: Mutex<(u64, Duration)>,
    /// Number of checkpoint steps performed.
    pub(crate) steps: AtomicU64,
    /// The kind of error with which checkpoints fail, if any.
    pub(crate) checkpoint_fails: Mutex<Option<Retry>>,
    /// Number of snapshots installed.
    pub(crate) installs: AtomicU64,
    /// Makes the next command fail as a whole with an internal error.
    pub(crate) internal_error: AtomicBool,
    /// The mismatch to report after the next applied entry.
    pub(crate) mismatch: Mutex<Option<Mismatch>>,
    /// Whether verification finds corruption.
    pub(crate) damaged: AtomicBool,
    /// Faults to inject into incoming snapshots.
    pub(crate) faults: Arc<Faults>,
    pub(crate) engine: AtomicU64,
    /// Maximum number of lines in one command. A larger set is split.
    pub(crate) part_lines_max: AtomicU64,
    pub(crate) parts: Arc<Parts>,
}

/// Counts the parts of sets, excluding each set's last part.
#[derive(Default)]
pub(crate) struct Parts {
    pub(crate) made: AtomicU64,
    pub(crate) applied: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap()
}

impl List {
    pub(crate) fn new(style: Style) -> Self {
        Self::on(style, State::default())
    }

    /// Creates a state machine that restarts from a durable state.
    pub(crate) fn on(style: Style, durable: State) -> Self {
        let inner = Inner {
            applied: durable.clone(),
            durable,
            ..Inner::default()
        };
        Self {
            style,
            inner: Arc::new(Mutex::new(inner)),
            failing: Mutex::new(None),
            fails_to_finish: AtomicBool::new(false),
            lines_max: AtomicU64::new(u64::MAX),
            epochs: AtomicU64::new(0),
            checkpoints: AtomicBool::new(true),
            slices: Mutex::default(),
            steps: AtomicU64::new(0),
            checkpoint_fails: Mutex::new(None),
            installs: AtomicU64::new(0),
            internal_error: AtomicBool::new(false),
            mismatch: Mutex::new(None),
            damaged: AtomicBool::new(false),
            faults: Arc::default(),
            engine: AtomicU64::new(0),
            part_lines_max: AtomicU64::new(u64::MAX),
            parts: Arc::default(),
        }
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        lock(&self.inner).applied.lines.clone()
    }

    /// Silently modifies a line, so that the state diverges.
    pub(crate) fn corrupt(&self) {
        let mut inner = lock(&self.inner);
        inner.applied.lines[0].push('!');
        inner.durable.lines = inner.applied.lines.clone();
        let Some(end) = inner.applied.end.id else {
            return;
        };
        let checksum = checksum(&inner.applied.lines);
        inner.checksums.insert(end.index.0, checksum);
    }

    /// Marks the state as quarantined, as if that had been recorded before a restart.
    pub(crate) fn distrusting(self, why: &str) -> Self {
        lock(&self.inner).distrusted = Some(why.to_owned());
        self
    }

    pub(crate) fn durable_state(&self) -> State {
        lock(&self.inner).durable.clone()
    }
}

fn checksum(lines: &[String]) -> u64 {
    let mut hasher = DefaultHasher::new();
    lines.hash(&mut hasher);
    hasher.finish()
}

pub(crate) fn error(what: &str, retry: Retry) -> MachineError {
    MachineError::new(io::Error::other(what.to_owned()), retry)
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListRequest {
    /// Appends a line. The reply is the number of lines.
    Push(String),
    /// Returns the lines as the leader's writer sees them.
    Show,
}

/// The leader's epoch.
pub(crate) struct ListEpoch {
    style: Style,
    id: EpochId,
    inner: Arc<Mutex<Inner>>,
    ahead: Vec<String>,
    tail: Tail,
    sealed: u64,
    waiting: Vec<String>,
    stopped: Arc<AtomicBool>,
    part_lines_max: usize,
    parts: Arc<Parts>,
    /// The remaining parts of the current set.
    left: VecDeque<String>,
    /// Number of parts produced before the current set.
    made_before: u64,
    /// The lines of the open transaction.
    own: Option<Vec<String>>,
}

impl ListEpoch {
    fn part(&mut self) -> Option<Sealed> {
        let body = self.left.pop_front()?;
        let parts_left = u32::try_from(self.left.len()).unwrap();
        let body = format!("{parts_left} {body}").into();
        let made = &self.parts.made;
        let made = made.fetch_add(u64::from(parts_left > 0), Ordering::AcqRel);
        let applied = self.parts.applied.load(Ordering::Acquire);
        let ahead = made.saturating_sub(applied.max(self.made_before));
        assert!(ahead <= PARTS_AHEAD_MAX, "{ahead} parts are in flight");
        Some(Sealed { body, parts_left })
    }
}

/// Maximum number of parts of one set in flight.
const PARTS_AHEAD_MAX: u64 = 3;

impl Epoch for ListEpoch {
    type Request = ListRequest;
    type Reply = String;

    fn run(&mut self, request: ListRequest) -> Step<String> {
        assert_eq!(self.own, None, "no request may run during a transaction");
        if self.stopped.load(Ordering::Acquire) {
            return Step::Refused(WriteError::NotDone);
        }
        match request {
            ListRequest::Push(line) if line.contains('\n') => {
                Step::Refused(WriteError::Unsupported {
                    what: "a line must not contain a line break".to_owned(),
                })
            }
            ListRequest::Push(line) => {
                self.waiting.push(line.clone());
                self.ahead.push(line);
                match self.style {
                    Style::Statement => Step::Encoded,
                    Style::Page => Step::Executed {
                        reply: self.ahead.len().to_string(),
                        key_reply: Some(self.ahead.len().to_string().into()),
                    },
                }
            }
            ListRequest::Show => Step::Answered(self.ahead.join(",")),
        }
    }

    fn interactive(
        &mut self,
    ) -> Option<&mut dyn Interactive<Request = ListRequest, Reply = String>> {
        match self.style {
            Style::Statement => None,
            Style::Page => Some(self),
        }
    }

    fn seal(&mut self) -> Option<Sealed> {
        assert_eq!(self.own, None, "an open transaction must end before a seal");
        if self.waiting.is_empty() {
            return None;
        }
        self.sealed += 1;
        let own = (self.id.term.0, self.id.epoch, self.sealed);
        let (before, lines) = (self.tail, std::mem::take(&mut self.waiting));
        self.tail = own;
        let header = format!(
            "{} {} {} {} {} {}",
            before.0, before.1, before.2, own.0, own.1, own.2
        );
        assert!(
            self.left.is_empty(),
            "no set may be sealed between the parts of another"
        );
        let part = |lines: &[String]| format!("{header}\n{}", lines.join("\n"));
        self.left = lines.chunks(self.part_lines_max).map(part).collect();
        self.made_before = self.parts.made.load(Ordering::Acquire);
        self.part()
    }

    fn next_part(&mut self) -> Option<Sealed> {
        self.part()
    }

    fn ended(&mut self) -> Option<EpochEnd> {
        let stopped = self.stopped.load(Ordering::Acquire);
        stopped.then_some(EpochEnd::Interrupted)
    }
}

/// A reply is the number of lines, or the lines themselves. The version of a state is its number of
/// lines. An empty line cannot be committed, and the line `end` aborts the transaction.
impl Interactive for ListEpoch {
    type Request = ListRequest;
    type Reply = String;

    fn begin(&mut self, base: Option<u64>) -> Result<Arc<dyn Interrupt>, WriteError> {
        assert!(
            self.own.is_none() && self.waiting.is_empty(),
            "a transaction must begin directly after a seal"
        );
        if base.is_some_and(|base| base != self.ahead.len() as u64) {
            return Err(WriteError::Conflict);
        }
        self.own = Some(Vec::new());
        Ok(Arc::new(Stop(Arc::default())))
    }

    fn step(&mut self, request: ListRequest) -> Result<StepOutcome<String>, WriteError> {
        let own = self.own.as_mut().ok_or(WriteError::NotDone)?;
        let reply = match request {
            ListRequest::Push(line) => {
                own.push(line);
                (self.ahead.len() + own.len()).to_string()
            }
            ListRequest::Show => [&self.ahead[..], &own[..]].concat().join(","),
        };
        let open = own.last().is_none_or(|line| line != "end");
        if !open {
            self.own = None;
        }
        Ok(StepOutcome { reply, open })
    }

    fn commit(&mut self) -> CommitStep<String> {
        let Some(own) = self.own.take() else {
            return CommitStep::Over(Step::Refused(WriteError::NotDone));
        };
        if own.iter().any(String::is_empty) {
            self.own = Some(own);
            return CommitStep::Open("an empty line".to_owned());
        }
        let nothing = own.is_empty();
        self.ahead.extend(own.clone());
        self.waiting.extend(own);
        let reply = self.ahead.len().to_string();
        let key_reply = None;
        CommitStep::Over(match nothing {
            true => Step::Answered(reply),
            false => Step::Executed { reply, key_reply },
        })
    }

    fn roll_back(&mut self) {
        self.own = None;
    }
}

impl Drop for ListEpoch {
    fn drop(&mut self) {
        let was = lock(&self.inner).live.take();
        assert_eq!(was, Some(self.id), "only one epoch may be live at a time");
    }
}

struct Stop(Arc<AtomicBool>);

impl Interrupt for Stop {
    fn interrupt(&self) {
        self.0.store(true, Ordering::Release);
    }
}

fn parse(body: &[u8]) -> (u64, Tail, Tail, Vec<String>) {
    let text = std::str::from_utf8(body).unwrap();
    let (header, lines) = text.split_once('\n').unwrap();
    let numbers: Vec<u64> = header
        .split(' ')
        .map(|word| word.parse().unwrap())
        .collect();
    let &[parts_left, a, b, c, d, e, f] = &numbers[..] else {
        panic!("{header}")
    };
    let lines = lines.split('\n').map(str::to_owned).collect();
    (parts_left, (a, b, c), (d, e, f), lines)
}

impl List {
    fn fail(&self) -> Result<(), MachineError> {
        if self.lines().len() as u64 >= self.lines_max.load(Ordering::Acquire) {
            return Err(error("no space for another line", Retry::Safe));
        }
        let mut failing = lock(&self.failing);
        match &mut *failing {
            Some((left, retry)) if *left > 0 => {
                *left -= 1;
                Err(error("injected", *retry))
            }
            _ => Ok(()),
        }
    }
}

impl StateMachine for List {
    type Request = ListRequest;
    type Reply = String;
    type Epoch = ListEpoch;
    type Source = Source;
    type Sink = Sink;

    fn encode_request(&self, request: &ListRequest) -> Bytes {
        match request {
            ListRequest::Push(line) => format!("+{line}").into(),
            ListRequest::Show => Bytes::from_static(b"?"),
        }
    }

    fn decode_request(&self, bytes: &[u8]) -> Result<ListRequest, MachineError> {
        let text = std::str::from_utf8(bytes).map_err(|e| MachineError::new(e, Retry::Useless))?;
        match text.strip_prefix('+') {
            Some(line) => Ok(ListRequest::Push(line.to_owned())),
            None if text == "?" => Ok(ListRequest::Show),
            None => Err(error("invalid request", Retry::Useless)),
        }
    }

    fn encode_reply(&self, reply: &String) -> Bytes {
        reply.clone().into()
    }

    fn decode_reply(&self, bytes: &[u8]) -> Result<String, MachineError> {
        String::from_utf8(bytes.to_vec()).map_err(|e| MachineError::new(e, Retry::Useless))
    }

    fn lead(&self, id: EpochId) -> (ListEpoch, Box<dyn Interrupt>) {
        self.epochs.fetch_add(1, Ordering::Relaxed);
        let mut inner = lock(&self.inner);
        assert_eq!(
            inner.live, None,
            "the previous epoch must have been dropped"
        );
        inner.live = Some(id);
        let stopped = Arc::new(AtomicBool::new(false));
        let epoch = ListEpoch {
            style: self.style,
            id,
            inner: self.inner.clone(),
            ahead: inner.applied.lines.clone(),
            tail: inner.applied.tail,
            sealed: 0,
            waiting: Vec::new(),
            stopped: stopped.clone(),
            part_lines_max: usize::try_from(self.part_lines_max.load(Ordering::Acquire)).unwrap(),
            parts: self.parts.clone(),
            left: VecDeque::new(),
            made_before: 0,
            own: None,
        };
        (epoch, Box::new(Stop(stopped)))
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<String>, MachineError> {
        self.fail()?;
        let mut inner = lock(&self.inner);
        let live = inner.live.map(|id| id.term);
        assert!(
            live.is_none_or(|live| live == command.id.term),
            "an epoch of term {live:?} is live while {} is prepared",
            command.id
        );
        let (parts_left, before, own, new) = parse(command.body);
        let mut lines = inner.applied.lines.clone();
        match self.style {
            Style::Statement => {
                let mut replies = Vec::new();
                let rejected = self.internal_error.load(Ordering::Acquire);
                for (position, line) in new.into_iter().enumerate() {
                    let skipped = rejected || command.skip.get(position).is_some_and(|skip| *skip);
                    if !skipped {
                        lines.push(line);
                    }
                    replies.push(lines.len().to_string());
                }
                inner.next = Some((lines, own));
                Ok(Applied::Replies(replies))
            }
            // This decision depends only on the log (safety rule 22: page set order).
            Style::Page if before == inner.applied.tail || own.2 == 1 => {
                if inner.staged.0 != own {
                    inner.staged = (own, Vec::new());
                }
                inner.staged.1.extend(new);
                if parts_left > 0 {
                    self.parts.applied.fetch_add(1, Ordering::AcqRel);
                    return Ok(Applied::Part);
                }
                lines.extend(std::mem::take(&mut inner.staged.1));
                inner.next = Some((lines, own));
                Ok(Applied::Accepted)
            }
            Style::Page => Ok(Applied::Refused),
        }
    }

    fn finish(&self, end: AppliedState) -> Result<(), MachineError> {
        if self.fails_to_finish.load(Ordering::Relaxed) {
            self.fail()?;
        }
        let mut inner = lock(&self.inner);
        assert!(
            end.id > inner.applied.end.id,
            "entries must be applied once, in order"
        );
        if let Some((lines, tail)) = inner.next.take() {
            inner.applied.lines = lines;
            inner.applied.tail = tail;
        }
        inner.applied.end = end;
        let (Some(id), checksum) = (inner.applied.end.id, checksum(&inner.applied.lines)) else {
            unreachable!("a finished entry has an id")
        };
        inner.checksums.insert(id.index.0, checksum);
        Ok(())
    }

    fn applied(&self) -> AppliedState {
        lock(&self.inner).applied.end.clone()
    }

    fn durable(&self) -> AppliedState {
        lock(&self.inner).durable.end.clone()
    }

    fn checkpoint_step(
        &self,
        log_durable: EntryId,
        _now: bool,
    ) -> Result<CheckpointStep, MachineError> {
        if let Some(retry) = *lock(&self.checkpoint_fails) {
            return Err(error("checkpoint failed", retry));
        }
        let (steps, patience) = *lock(&self.slices);
        if self.steps.fetch_add(1, Ordering::AcqRel) % (steps + 1) < steps {
            return Ok(CheckpointStep::More { patience });
        }
        let mut inner = lock(&self.inner);
        let may = self.checkpoints.load(Ordering::Acquire);
        let anchor = inner.anchor().clone();
        if may && anchor.end.id <= Some(log_durable) {
            inner.durable = anchor;
        }
        Ok(CheckpointStep::Done(inner.durable.end.clone()))
    }

    fn snapshot(&self, kind: SnapshotKind) -> Result<Option<Source>, MachineError> {
        let inner = lock(&self.inner);
        let state = match kind {
            SnapshotKind::Durable => &inner.durable,
            SnapshotKind::Newest => inner.anchor(),
        };
        if state.end.id.is_none() {
            return Ok(None);
        }
        Ok(Some(Source::of(state)))
    }

    fn receive(&self, end: AppliedState) -> Result<Sink, MachineError> {
        let own = self.lines();
        Ok(Sink::new(end, own, self.faults.clone()))
    }

    fn stage(&self, staged: bool) {
        let mut inner = lock(&self.inner);
        inner.before_load = staged.then(|| inner.applied.clone());
    }

    fn install(&self, sink: Sink) -> Result<(), MachineError> {
        let is_loaded = sink.is_loaded;
        let mut state = sink.into_state();
        if is_loaded {
            state.tail = lock(&self.inner).applied.tail;
        }
        self.fail()?;
        self.installs.fetch_add(1, Ordering::Relaxed);
        let mut inner = lock(&self.inner);
        assert_eq!(
            inner.live, None,
            "the epoch must be dropped before an installation"
        );
        inner.checksums = state
            .end
            .id
            .map(|id| (id.index.0, checksum(&state.lines)))
            .into_iter()
            .collect();
        inner.applied = state.clone();
        inner.durable = state;
        inner.distrusted = None;
        self.damaged.store(false, Ordering::Release);
        Ok(())
    }

    fn checksum_at(&self, index: LogIndex) -> Option<u64> {
        lock(&self.inner).checksums.get(&index.0).copied()
    }

    fn engine(&self) -> u64 {
        self.engine.load(Ordering::Acquire)
    }

    fn unforeseen(&self) -> Option<String> {
        let failed = self.internal_error.swap(false, Ordering::AcqRel);
        failed.then(|| "a panic".to_owned())
    }

    fn mismatch(&self) -> Option<Mismatch> {
        lock(&self.mismatch).take()
    }

    fn verify(&self) -> Result<(), MachineError> {
        if self.damaged.load(Ordering::Acquire) {
            return Err(error("line 1 is damaged", Retry::Useless));
        }
        Ok(())
    }

    fn distrust(&self, why: &str) -> Result<(), MachineError> {
        lock(&self.inner).distrusted = Some(why.to_owned());
        Ok(())
    }

    fn distrusted(&self) -> Option<String> {
        lock(&self.inner).distrusted.clone()
    }
}
