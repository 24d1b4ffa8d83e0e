//! Keeps the boards of all sockets up to date, and owns the pins of the connections that have a
//! slot on a board. `sqlrep_pages_wire::board` specifies the layout and the client's part.
//!
//! Invariant: the counter is written before a newer state is returned to any connection, under the
//! same lock. A client that sees an unchanged counter has therefore missed nothing that another
//! client has seen.
//!
//! Invariant (safety rule 48: read leases): an entry waits until the counter for linearizable reads
//! is 0 or its state contains that entry, or until no client can reuse its pin.
//!
//! Invariant (safety rule 52: stalled disks): an access to a file can hang, so it runs on a worker
//! or with an [`Inline`] permission, and other tasks wait for it without blocking their threads.
//!
//! # Memory ordering
//!
//! `pwrite` and `pread` are plain copies on the calling thread, and promise neither of the
//! following properties, least of all on ARM.
//!
//! - Order. A fence follows each write of the counters, so the write is visible before the node
//!   acknowledges an entry, reports a commit or reads a slot. A client sets its slot and reads the
//!   counter with `SeqCst`. Either it sees the new counter, or the node sees the active slot.
//! - Atomicity. A client may see a mix of the bytes of two counters. If the mix equals one of the
//!   two, the read is like one before or after the write. [`next_counter`] keeps it from equaling
//!   an older counter. A client relies on only one of the two words, and only one byte of a slot
//!   ever changes.

use super::reuse::Reuse;
use super::stopped;
use sqlrep_core::{EntryId, LogIndex, Term};
use sqlrep_engine::inline::Inline;
use sqlrep_engine::lazy_worker::LazyWorker;
use sqlrep_engine::machine::Member;
use sqlrep_env::Lock;
use sqlrep_pages_wire::board;
use sqlrep_store::{Checksum, Pin, PinKind, Store};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst, fence};
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Interval at which the outdated pins of idle connections are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// Time for which a client has the writer before the node checks that its boards can be written.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Time after which an access to a board counts as hung.
const ACCESS_MAX: Duration = Duration::from_millis(750);

/// The file of a board, which clients map into their memory.
pub trait BoardFile: Send + Sync {
    /// Fills `into` with the bytes at `offset`.
    ///
    /// # Errors
    ///
    /// Returns the operating system's error.
    fn read_at(&self, offset: usize, into: &mut [u8]) -> io::Result<()>;

    /// Writes `bytes` at `offset`.
    ///
    /// # Errors
    ///
    /// Returns the operating system's error.
    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()>;
}

/// The random ID in a board's header.
pub(super) type BoardId = u64;

struct Board {
    file: Arc<dyn BoardFile>,
    has_leases: bool,
    /// Whether the node is stopping. The counter stays 0, and open transactions keep their pins.
    is_retired: AtomicBool,
    /// The two counters in the file, or `None` if writing them has failed.
    written: Lock<Option<[u64; 2]>>,
    /// The assigned slots, and the pins of their connections.
    slots: Lock<BTreeMap<u32, Option<Arc<Pin>>>>,
}

#[derive(Default)]
struct State {
    /// The generation and checksum that `counter` stands for, or `None` if pins must not be reused.
    current: Option<(u64, Checksum)>,
    counter: u64,
    /// The position of `current`, while linearizable reads may reuse it.
    leased: Option<EntryId>,
}

pub(super) struct Boards {
    store: Arc<Store>,
    worker: Arc<LazyWorker>,
    boards: Lock<BTreeMap<BoardId, Arc<Board>>>,
    /// Locked during every access to a file. No other lock is held across such an access.
    state: Arc<Mutex<State>>,
    /// The index of the newest commit that has been reported to a client.
    required: AtomicU64,
    reuse: Lock<Reuse>,
    /// Notified whenever [`Boards::is_unused`] may have become false.
    used: Notify,
}

fn identity(pin: &Pin) -> (u64, Checksum) {
    (pin.generation(), pin.end().checksum)
}

/// Returns an unused counter. With a step of 1, a half-cleared 0x0101 could read as 0x0100.
/// This step spreads the counters over all 64 bits, and is odd, so that none repeats.
fn next_counter(counter: u64) -> u64 {
    counter.wrapping_add(0x9e37_79b9_7f4a_7c15)
}

impl Board {
    /// Returns whether the file has the counter.
    fn write_counter(&self, counter: u64, is_leased: bool) -> bool {
        let counter = counter * u64::from(!self.is_retired.load(SeqCst));
        let counters = [counter, counter * u64::from(is_leased && self.has_leases)];
        if *self.written.lock() == Some(counters) {
            return true;
        }
        // After a failure, clients notice a change only when their leases expire.
        let words = counters.map(u64::to_le_bytes);
        let written = (self.file).write_at(board::COUNTER_OFFSET, words.as_flattened());
        fence(SeqCst);
        *self.written.lock() = written.is_ok().then_some(counters);
        written.is_ok()
    }

    fn is_idle(&self, slot: u32) -> bool {
        let mut word = [0; 8];
        let read = self.file.read_at(board::slot_offset(slot), &mut word);
        read.is_ok() && word == [0; 8]
    }

    fn is_clear(&self) -> bool {
        let is_zero = *self.written.lock() == Some([0; 2]);
        is_zero && self.slots.lock().values().all(Option::is_none)
    }

    /// Assigns the lowest free slot, if there is one.
    fn take_slot(&self) -> Option<u32> {
        let slot = {
            let slots = self.slots.lock();
            let mut taken = slots.keys().copied();
            (0..board::SLOTS).find(|slot| taken.next() != Some(*slot))?
        };
        // The slot's previous client may have died in a transaction.
        (self.file.write_at(board::slot_offset(slot), &[0; 8])).ok()?;
        self.slots.lock().insert(slot, None);
        Some(slot)
    }

    /// Drops the pins of other states than `current` whose connections aren't in a transaction.
    /// Returns whether any such pin remains.
    fn sweep(&self, current: Option<(u64, Checksum)>) -> bool {
        let outdated = |(slot, pin): (&u32, &Option<Arc<Pin>>)| {
            let pin = pin.as_ref().filter(|pin| Some(identity(pin)) != current)?;
            Some((*slot, pin.clone()))
        };
        let outdated = Vec::from_iter(self.slots.lock().iter().filter_map(outdated));

        let mut remains = false;
        for (slot, pin) in outdated {
            if !self.is_idle(slot) {
                remains = true;
            } else if let Some(kept) = self.slots.lock().get_mut(&slot) {
                // The connection may have received another pin meanwhile.
                kept.take_if(|kept| Arc::ptr_eq(kept, &pin));
            }
        }
        remains
    }
}

impl State {
    fn set_current(&mut self, current: Option<(u64, Checksum)>) {
        if self.current != current {
            (self.current, self.leased) = (current, None);
            self.counter = next_counter(self.counter);
        }
    }
}

impl Boards {
    pub(super) fn new(store: Arc<Store>, worker: Arc<LazyWorker>) -> Self {
        Self {
            store,
            worker,
            boards: Lock::default(),
            state: Arc::default(),
            required: AtomicU64::new(0),
            reuse: Lock::default(),
            used: Notify::new(),
        }
    }

    fn board(&self, id: BoardId) -> Option<Arc<Board>> {
        self.boards.lock().get(&id).cloned()
    }

    fn all(&self) -> Vec<Arc<Board>> {
        self.boards.lock().values().cloned().collect()
    }

    /// Runs a job that may access the files, on this thread if that may be blocked.
    async fn access<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl Fn(&Self, &mut State) -> T + Copy + Send + 'static,
    ) -> T {
        loop {
            let mut state = self.state.clone().lock_owned().await;
            if let Some(_inline) = Inline::enter() {
                return job(self, &mut state);
            }
            let boards = self.clone();
            match self.worker.submit(move || job(&boards, &mut state)).await {
                Some(result) => return result,
                // The worker's queue is full.
                None => sleep(SWEEP_INTERVAL).await,
            }
        }
    }

    /// Returns once an access to a file hangs. No transaction can begin until that access ends.
    pub(super) async fn wait_until_hung(&self) {
        loop {
            sleep(HANG_CHECK_INTERVAL).await;
            if timeout(ACCESS_MAX, self.state.lock()).await.is_err() {
                return;
            }
        }
    }

    /// Writes the counters for the current state to all boards. Returns the value for clients.
    fn write_counters(&self, state: &State) -> u64 {
        let counter = state.current.map_or(0, |_| state.counter);
        let mut is_written = true;
        for board in self.all() {
            is_written &= board.write_counter(counter, state.leased.is_some());
        }
        if is_written { counter } else { 0 }
    }

    fn invalidate(&self, state: &mut State) {
        state.set_current(None);
        self.write_counters(state);
    }

    /// Initializes an empty file as a board.
    pub(super) fn attach(
        &self,
        file: Arc<dyn BoardFile>,
        id: BoardId,
        has_leases: bool,
    ) -> io::Result<BoardId> {
        file.write_at(0, &board::initial_contents(id))?;
        let board = Board {
            file,
            has_leases,
            is_retired: AtomicBool::new(false),
            written: Lock::new(Some([0; 2])),
            slots: Lock::default(),
        };
        self.boards.lock().insert(id, Arc::new(board));
        Ok(id)
    }

    /// Ensures that no transaction begins without a request any more.
    pub(super) async fn retire(self: &Arc<Self>, id: BoardId) {
        let retire = move |boards: &Self, _: &mut State| {
            if let Some(board) = boards.board(id) {
                board.is_retired.store(true, SeqCst);
                board.write_counter(0, false);
            }
        };
        self.access(retire).await;
    }

    /// Returns whether the client of a slot is in a transaction.
    pub(super) async fn is_active(self: &Arc<Self>, id: BoardId, slot: u32) -> bool {
        self.access(move |boards, _| boards.board(id).is_some_and(|it| !it.is_idle(slot)))
            .await
    }

    /// Returns whether a change of the database would leave nothing to invalidate or to sweep.
    async fn is_unused(&self) -> bool {
        let state = self.state.lock().await;
        state.current.is_none() && self.all().iter().all(|board| board.is_clear())
    }

    /// Waits until a client may depend on the board.
    async fn wait_until_used(&self) {
        // Created first, so that it receives a notification that follows the check.
        let used = self.used.notified();
        if self.is_unused().await {
            used.await;
        }
    }

    /// Makes a new pin the current state, unless it lacks a commit that has been reported.
    fn pin_and_follow(&self, state: &mut State) -> Arc<Pin> {
        let pin = self.store.pin(PinKind::Sql);
        let index = pin.end().position.map_or(0, |position| position.index);
        state.set_current((index >= self.required().0).then(|| identity(&pin)));
        self.used.notify_waiters();
        Arc::new(pin)
    }

    /// Pins the newest state, and returns the counter that stands for it.
    pub(super) async fn pin_newest(self: &Arc<Self>) -> (Arc<Pin>, u64) {
        if self.boards.lock().is_empty() {
            return (Arc::new(self.store.pin(PinKind::Sql)), 0);
        }
        self.access(|boards, state| (boards.pin_and_follow(state), boards.write_counters(state)))
            .await
    }

    /// Like [`pin_newest`](Self::pin_newest), after a linearizable permit for which the node's read
    /// lease has `remaining` time left. The entry `applied` was applied before this call.
    pub(super) async fn pin_under_lease(
        self: &Arc<Self>,
        remaining: Duration,
        applied: Option<EntryId>,
    ) -> (Arc<Pin>, u64) {
        let pin = move |boards: &Self, state: &mut State| {
            let pin = boards.pin_and_follow(state);
            let position = pin.end().position.map(|position| EntryId {
                term: Term(position.term),
                index: LogIndex(position.index),
            });
            let position = position.max(applied);

            let reused_until = boards.reuse.lock().until;
            let is_leased = remaining >= board::LEASE && boards.reuse.lock().offer(position);
            if is_leased {
                state.leased = position;
            }
            let counter = boards.write_counters(state);
            boards.record_offer(state);
            if !is_leased || counter == 0 {
                boards.reuse.lock().until = reused_until;
                return (pin, 0);
            }
            (pin, counter)
        };
        self.access(pin).await
    }

    /// Records what the boards offer to linearizable reads. Returns false if that is unknown,
    /// because a write has failed.
    fn record_offer(&self, state: &State) -> bool {
        let is_known = self.all().iter().all(|it| it.written.lock().is_some());
        if is_known {
            self.reuse.lock().offered = state.leased;
        }
        is_known
    }

    /// Offers no more states that lack `entry` to linearizable reads. If one may still be on offer,
    /// returns the time until which clients may reuse it. This call doesn't block.
    pub(super) fn raise_frontier(&self, entry: EntryId) -> Option<Instant> {
        let mut reuse = self.reuse.lock();
        let is_outdated = reuse.raise_frontier(entry);
        is_outdated.then(|| reuse.until.unwrap_or_else(Instant::now))
    }

    /// Withdraws the offer of a state that lacks the frontier. Returns false if a board can't be
    /// written. It always uses the worker, because Raft's thread calls it.
    pub(super) async fn withdraw_outdated(self: Arc<Self>) -> bool {
        let (mut state, boards) = (self.state.clone().lock_owned().await, self.clone());
        let withdrawn = self.worker.submit(move || {
            let frontier = boards.reuse.lock().frontier;
            state.leased.take_if(|leased| Some(*leased) < frontier);
            boards.write_counters(&state);
            boards.record_offer(&state)
        });
        withdrawn.await == Some(true)
    }

    /// Stops clients from reusing their pins if the pages have changed. The next pin gets a new
    /// counter, so a board is written only as often as its clients begin to read.
    async fn invalidate_if_outdated(self: &Arc<Self>) {
        let check = |boards: &Self, state: &mut State| {
            let (generation, newest) = (boards.store.generation(), boards.store.committed());
            let index = newest.position.map_or(0, |position| position.index);
            if state.current != Some((generation, newest.checksum)) || index < boards.required().0 {
                boards.invalidate(state);
            }
        };
        self.access(check).await;
    }

    /// Records that no transaction may begin before `index` any more.
    pub(super) async fn require(self: &Arc<Self>, index: LogIndex) {
        self.required.fetch_max(index.0, SeqCst);
        if !self.boards.lock().is_empty() {
            self.invalidate_if_outdated().await;
        }
    }

    pub(super) fn required(&self) -> LogIndex {
        LogIndex(self.required.load(SeqCst))
    }

    /// Assigns the lowest free slot, if there is one.
    pub(super) async fn take_slot(self: &Arc<Self>, id: BoardId) -> Option<u32> {
        self.access(move |boards, _| boards.board(id)?.take_slot())
            .await
    }

    pub(super) fn free_slot(&self, id: BoardId, slot: u32) {
        if let Some(board) = self.board(id) {
            board.slots.lock().remove(&slot);
        }
    }

    pub(super) fn slot_pin(&self, id: BoardId, slot: u32) -> Option<Arc<Pin>> {
        self.board(id)?.slots.lock().get(&slot)?.clone()
    }

    pub(super) fn set_slot_pin(&self, id: BoardId, slot: u32, pin: Option<Arc<Pin>>) {
        if let Some(board) = self.board(id)
            && let Some(kept) = board.slots.lock().get_mut(&slot)
        {
            *kept = pin;
            self.used.notify_waiters();
        }
    }

    /// Drops the outdated pins of the connections that aren't in a transaction. Returns whether any
    /// outdated pin remains.
    async fn sweep(self: &Arc<Self>, id: BoardId) -> bool {
        self.access(move |boards, state| boards.board(id).is_some_and(|it| it.sweep(state.current)))
            .await
    }
}

/// Keeps a board up to date until the node stops.
pub(super) async fn maintain(
    member: Member,
    boards: Arc<Boards>,
    board: BoardId,
    mut stopping: watch::Receiver<bool>,
) {
    tokio::select! {
        biased;
        () = stopped(&mut stopping) => {}
        () = follow_changes(&member, &boards, board) => {}
        () = follow_quarantines(&member, &boards, board) => {}
    }
    boards.retire(board).await;
}

async fn follow_changes(member: &Member, boards: &Arc<Boards>, board: BoardId) {
    let mut applied = member.applied();
    let mut sweep_at: Option<Instant> = None;
    loop {
        // Otherwise every entry would wake the client threads of a node that nobody reads from.
        if sweep_at.is_none() {
            boards.wait_until_used().await;
        }
        tokio::select! {
            biased;
            () = sleep_until(sweep_at.unwrap_or_else(Instant::now)), if sweep_at.is_some() => {
                sweep_at = boards.sweep(board).await.then(|| Instant::now() + SWEEP_INTERVAL);
            }
            changed = applied.changed() => {
                if changed.is_err() {
                    return;
                }
                boards.invalidate_if_outdated().await;
                sweep_at.get_or_insert_with(|| Instant::now() + SWEEP_INTERVAL);
            }
        }
    }
}

async fn follow_quarantines(member: &Member, boards: &Arc<Boards>, board: BoardId) {
    loop {
        member.wait_until_out_of_service().await;
        boards.access(Boards::invalidate).await;
        boards.sweep(board).await;
        sleep(SWEEP_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::next_counter;
    use std::collections::BTreeSet;

    #[test]
    fn a_partly_written_counter_is_never_an_older_one() {
        let (mut older, mut old) = (BTreeSet::new(), next_counter(0));
        for _ in 0..1000 {
            let new = next_counter(old);
            for written in 0..=u8::MAX {
                let mask = u64::from_le_bytes(std::array::from_fn(|at| (written >> at) & 1)) * 0xff;
                for (from, to) in [(old, new), (old, 0)] {
                    let torn = (from & !mask) | (to & mask);
                    assert!(!older.contains(&torn), "{from:x} to {to:x}: {torn:x}");
                }
            }
            older.insert(old);
            old = new;
        }
    }
}
