//! Keeps the boards of all sockets up to date, and owns the pins of the connections that have a
//! slot on a board. `sqlrep_pages_wire::board` specifies the layout and the client's part.
//!
//! Invariant: the counter is written before a newer state is returned to any connection, under the
//! same lock. A client that sees an unchanged counter has therefore missed nothing that another
//! client has seen.
//!
//! Invariant (safety rule 48: read leases): an entry waits until the counter for linearizable reads
//! is 0 or its state contains that entry, or until no client can reuse its pin. A worker clears the
//! counter, because a write to the file can hang (safety rule 52: stalled disks).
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
use crate::machine::Member;
use sqlrep_core::{EntryId, LogIndex, Term};
use sqlrep_env::Lock;
use sqlrep_pages_wire::board;
use sqlrep_store::{Checksum, Pin, PinKind, Store};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// Interval at which the outdated pins of idle connections are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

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
    /// The two counters in the file, or `None` if writing them has failed.
    written: Option<[u64; 2]>,
    has_leases: bool,
    /// Whether the node is stopping. The counter stays 0, and open transactions keep their pins.
    is_retired: bool,
    /// The assigned slots, and the pins of their connections.
    slots: BTreeMap<u32, Option<Arc<Pin>>>,
}

#[derive(Default)]
struct State {
    boards: BTreeMap<BoardId, Board>,
    /// The generation and checksum that `counter` stands for, or `None` if pins must not be reused.
    current: Option<(u64, Checksum)>,
    counter: u64,
    /// The position of `current`, while linearizable reads may reuse it.
    leased: Option<EntryId>,
    /// The newest commit that has been reported to a client.
    required: LogIndex,
}

pub(super) struct Boards {
    store: Arc<Store>,
    state: Lock<State>,
    /// It may be locked while `state` is, but not the other way around.
    reuse: Lock<Reuse>,
    /// Notified whenever [`State::is_unused`] may have become false.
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

fn is_idle(file: &dyn BoardFile, slot: u32) -> bool {
    let mut word = [0; 8];
    file.read_at(board::slot_offset(slot), &mut word).is_ok() && word == [0; 8]
}

impl Board {
    fn write_counter(&mut self, counter: u64, is_leased: bool) {
        let counter = if self.is_retired { 0 } else { counter };
        let counters = [counter, counter * u64::from(is_leased && self.has_leases)];
        if self.written != Some(counters) {
            // After a failure, clients notice a change only when their leases expire.
            let words = counters.map(u64::to_le_bytes);
            let written = (self.file).write_at(board::COUNTER_OFFSET, words.as_flattened());
            fence(Ordering::SeqCst);
            self.written = written.ok().map(|()| counters);
        }
    }
}

impl State {
    /// Makes a new pin the current state, unless it lacks a commit that has been reported.
    fn follow(&mut self, pin: &Pin) {
        let index = pin.end().position.map_or(0, |position| position.index);
        self.set_current((index >= self.required.0).then(|| identity(pin)));
    }

    fn set_current(&mut self, current: Option<(u64, Checksum)>) {
        if self.current != current {
            (self.current, self.leased) = (current, None);
            self.counter = next_counter(self.counter);
        }
    }

    fn invalidate(&mut self) {
        self.set_current(None);
        self.write_counters();
    }

    /// Writes the counters for `current` to all boards. Returns the value for clients.
    fn write_counters(&mut self) -> u64 {
        let counter = self.current.map_or(0, |_| self.counter);
        let mut is_written = true;
        for board in self.boards.values_mut() {
            board.write_counter(counter, self.leased.is_some());
            is_written &= board.written.is_some();
        }
        if is_written { counter } else { 0 }
    }

    /// Returns whether a change of the database would leave nothing to invalidate or to sweep.
    fn is_unused(&self) -> bool {
        let is_clear = |board: &Board| {
            board.written == Some([0; 2]) && board.slots.values().all(Option::is_none)
        };
        self.current.is_none() && self.boards.values().all(is_clear)
    }

    fn slot(&mut self, board: BoardId, slot: u32) -> Option<&mut Option<Arc<Pin>>> {
        self.boards.get_mut(&board)?.slots.get_mut(&slot)
    }
}

impl Boards {
    pub(super) fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            state: Lock::default(),
            reuse: Lock::default(),
            used: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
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
            written: Some([0; 2]),
            has_leases,
            is_retired: false,
            slots: BTreeMap::new(),
        };
        self.state().boards.insert(id, board);
        Ok(id)
    }

    /// Ensures that no transaction begins without a request any more.
    pub(super) fn retire(&self, id: BoardId) {
        if let Some(board) = self.state().boards.get_mut(&id) {
            board.is_retired = true;
            board.write_counter(0, false);
        }
    }

    /// Returns whether the client of a slot is in a transaction.
    pub(super) fn is_active(&self, board: BoardId, slot: u32) -> bool {
        (self.state().boards.get(&board)).is_some_and(|board| !is_idle(&*board.file, slot))
    }

    /// Waits until a client may depend on the board.
    async fn wait_until_used(&self) {
        // Created first, so that it receives a notification that follows the check.
        let used = self.used.notified();
        if self.state().is_unused() {
            used.await;
        }
    }

    fn pin_and_follow(&self, state: &mut State) -> Pin {
        let pin = self.store.pin(PinKind::Sql);
        state.follow(&pin);
        self.used.notify_waiters();
        pin
    }

    /// Pins the newest state, and returns the counter that stands for it.
    pub(super) fn pin_newest(&self) -> (Arc<Pin>, u64) {
        let mut state = self.state();
        let pin = self.pin_and_follow(&mut state);
        (Arc::new(pin), state.write_counters())
    }

    /// Like [`pin_newest`](Self::pin_newest), after a linearizable permit for which the node's read
    /// lease had `remaining` time left. The entry `applied` was applied before this call.
    pub(super) fn pin_under_lease(
        &self,
        remaining: Duration,
        applied: Option<EntryId>,
    ) -> (Arc<Pin>, u64) {
        let mut state = self.state();
        let pin = self.pin_and_follow(&mut state);
        let position = pin.end().position.map(|position| EntryId {
            term: Term(position.term),
            index: LogIndex(position.index),
        });
        let position = position.max(applied);
        let reused_until = self.reuse.lock().until;
        let is_leased = remaining >= board::LEASE && self.reuse.lock().offer(position);
        if is_leased {
            state.leased = position;
        }
        let counter = state.write_counters();
        self.record_offer(&state);
        if !is_leased || counter == 0 {
            self.reuse.lock().until = reused_until;
            return (Arc::new(pin), 0);
        }
        (Arc::new(pin), counter)
    }

    /// Records what the boards offer to linearizable reads. Returns false if that is unknown,
    /// because a write has failed.
    fn record_offer(&self, state: &State) -> bool {
        let is_known = state.boards.values().all(|board| board.written.is_some());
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
    /// written.
    pub(super) fn withdraw_outdated(&self) -> bool {
        let mut state = self.state();
        let frontier = self.reuse.lock().frontier;
        state.leased.take_if(|leased| Some(*leased) < frontier);
        state.write_counters();
        self.record_offer(&state)
    }

    /// Stops clients from reusing their pins if the pages have changed. The next pin gets a new
    /// counter, so a board is written only as often as its clients begin to read.
    fn invalidate_if_outdated(&self) {
        let mut state = self.state();
        let (generation, newest) = (self.store.generation(), self.store.committed());
        let index = newest.position.map_or(0, |position| position.index);
        if state.current != Some((generation, newest.checksum)) || index < state.required.0 {
            state.invalidate();
        }
    }

    /// Records that no transaction may begin before `index` any more.
    pub(super) fn require(&self, index: LogIndex) {
        let mut state = self.state();
        state.required = state.required.max(index);
        drop(state);
        self.invalidate_if_outdated();
    }

    pub(super) fn required(&self) -> LogIndex {
        self.state().required
    }

    /// Assigns the lowest free slot, if there is one.
    pub(super) fn take_slot(&self, board: BoardId) -> Option<u32> {
        let mut state = self.state();
        let board = state.boards.get_mut(&board)?;
        let mut taken = board.slots.keys().copied();
        let slot = (0..board::SLOTS).find(|slot| taken.next() != Some(*slot))?;
        // The slot's previous client may have died in a transaction.
        board
            .file
            .write_at(board::slot_offset(slot), &[0; 8])
            .ok()?;
        board.slots.insert(slot, None);
        Some(slot)
    }

    pub(super) fn free_slot(&self, board: BoardId, slot: u32) {
        if let Some(board) = self.state().boards.get_mut(&board) {
            board.slots.remove(&slot);
        }
    }

    pub(super) fn slot_pin(&self, board: BoardId, slot: u32) -> Option<Arc<Pin>> {
        self.state().slot(board, slot)?.clone()
    }

    pub(super) fn set_slot_pin(&self, board: BoardId, slot: u32, pin: Option<Arc<Pin>>) {
        if let Some(kept) = self.state().slot(board, slot) {
            *kept = pin;
            self.used.notify_waiters();
        }
    }

    /// Drops the outdated pins of the connections that aren't in a transaction. Returns whether any
    /// outdated pin remains.
    fn sweep(&self, board: BoardId) -> bool {
        let mut state = self.state();
        let current = state.current;
        let Some(Board { file, slots, .. }) = state.boards.get_mut(&board) else {
            return false;
        };
        let mut remains = false;
        for (slot, pin) in slots {
            if pin
                .as_ref()
                .is_some_and(|pin| Some(identity(pin)) != current)
            {
                pin.take_if(|_| is_idle(&**file, *slot));
                remains |= pin.is_some();
            }
        }
        remains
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
    boards.retire(board);
}

async fn follow_changes(member: &Member, boards: &Boards, board: BoardId) {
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
                sweep_at = boards.sweep(board).then(|| Instant::now() + SWEEP_INTERVAL);
            }
            changed = applied.changed() => {
                if changed.is_err() {
                    return;
                }
                boards.invalidate_if_outdated();
                sweep_at.get_or_insert_with(|| Instant::now() + SWEEP_INTERVAL);
            }
        }
    }
}

async fn follow_quarantines(member: &Member, boards: &Boards, board: BoardId) {
    loop {
        member.wait_until_out_of_service().await;
        boards.state().invalidate();
        boards.sweep(board);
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
