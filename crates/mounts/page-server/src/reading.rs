//! Pins states for connections, and reads their pages.

use super::boards::Boards;
use super::shared_cache::{CacheMemory, SharedCache};
use super::unavailable;
use super::workers::PageWorkers;
use sqlrep_core::{EntryId, LogIndex, ReadBound, ReadLevel};
use sqlrep_disk::SharedFile;
use sqlrep_engine::inline::Inline;
use sqlrep_engine::lazy_worker::LazyWorker;
use sqlrep_engine::machine::Member;
use sqlrep_engine::requests::{InitialDataGate, handle_read_failure};
use sqlrep_engine::storage::Storage;
use sqlrep_pages_wire::hashes::BLOCK_PAGES;
use sqlrep_pages_wire::{
    CHANGED_PAGES_MAX, Failure, FailureKind, IMAGE_BYTES_MAX, Level, Pages, Pinned, State,
};
use sqlrep_store::{Checksum, EntryEnd, PageNumber, Pin, Store, StoreError};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Maximum number of pages that are sent without a request, or read on the connection's thread.
const FEW_PAGES_MAX: usize = 16;

pub(super) fn snapshot_lost() -> Failure {
    Failure::new(
        FailureKind::SnapshotLost,
        "the node no longer has the transaction's snapshot, because it has restarted or needed \
         the memory",
    )
}

fn read_images(pin: &Pin, numbers: Vec<u32>) -> Result<Pages, StoreError> {
    let page_bytes = pin.page_size().bytes() as usize;
    let mut images = vec![0; numbers.len() * page_bytes];
    let pages = numbers.iter().copied().filter_map(PageNumber::new);
    for (page, image) in pages.zip(images.chunks_mut(page_bytes)) {
        pin.read(page, 0, image)?;
    }
    Ok(Pages { numbers, images })
}

/// Names a state after the entry `applied`, if that is later. A named database's own last entry
/// may be so old that the key of a commit on that state would count as expired.
fn at_least(state: State, applied: Option<EntryId>) -> State {
    match applied.filter(|applied| applied.index.0 > state.index) {
        Some(EntryId { term, index }) => State {
            term: term.0,
            index: index.0,
            ..state
        },
        None => state,
    }
}

/// The newest state, as a transaction begins with it.
pub(super) struct Newest {
    pub(super) pin: Arc<Pin>,
    pub(super) state: State,
    /// The board's counter for this state.
    counter: u64,
}

pub(super) struct PageReader {
    member: Member,
    store: Arc<Store>,
    gate: Arc<InitialDataGate>,
    workers: Arc<PageWorkers>,
    pub(super) boards: Arc<Boards>,
    /// A random number that distinguishes this process's generations from those before a restart.
    boot: u64,
    /// One more than the last generation that a linearizable read has found to be current.
    current_generation: AtomicU64,
    cache: OnceLock<SharedCache>,
    lease_misses: Arc<AtomicU64>,
}

impl PageReader {
    pub(super) fn new(
        member: Member,
        storage: &Storage,
        gate: Arc<InitialDataGate>,
        workers: Arc<PageWorkers>,
        board_worker: Arc<LazyWorker>,
        lease_misses: Arc<AtomicU64>,
    ) -> Self {
        Self {
            member,
            store: storage.store().clone(),
            gate,
            workers,
            boards: Arc::new(Boards::new(storage.store().clone(), board_worker)),
            boot: storage.env().entropy.next(),
            current_generation: AtomicU64::new(0),
            cache: OnceLock::new(),
            lease_misses,
        }
    }

    pub(super) fn share_pages(&self, memory: Arc<dyn CacheMemory>) {
        self.cache.get_or_init(|| SharedCache::new(memory));
    }

    fn describe_state(&self, generation: u64, end: &EntryEnd) -> State {
        let position = end.position.unwrap_or_default();
        State {
            generation: self.boot.wrapping_add(generation),
            term: position.term,
            index: position.index,
            checksum: end.checksum.0,
            pages: end.pages.0,
            page_size: self.store.page_size().bytes(),
        }
    }

    pub(super) fn pinned_state(&self, pin: &Pin) -> State {
        self.describe_state(pin.generation(), pin.end())
    }

    /// Returns whether the pages of `state` can be read from `pin`.
    pub(super) fn has_pages_of(&self, pin: &Pin, state: &State) -> bool {
        !pin.is_revoked() && self.pinned_state(pin).has_same_pages(state)
    }

    /// Returns the newest applied state, whose generation is only valid for comparing pages.
    pub(super) fn newest_state(&self) -> State {
        let applied = self.applied();
        at_least(self.describe_state(0, &self.store.committed()), applied)
    }

    /// Returns the last applied entry. A state that is read afterwards includes it.
    fn applied(&self) -> Option<EntryId> {
        *self.member.applied().borrow()
    }

    /// Returns the state after the entry `at`, if this node has applied that entry recently.
    pub(super) fn state_after(&self, at: EntryId, pages: u32) -> Option<State> {
        let store = &self.store;
        let generation = store.generation();
        let state = State {
            term: at.term.0,
            index: at.index.0,
            checksum: store.checksum_at(at.index.0)?.0,
            pages,
            ..self.describe_state(generation, &store.committed())
        };
        (store.generation() == generation).then_some(state)
    }

    /// Like [`state_after`](Self::state_after), if no page has changed since `at`. Only then is the
    /// number of pages known, and only then can a client write on that state.
    pub(super) fn state_if_newest(&self, at: EntryId) -> Option<State> {
        let newest = self.newest_state();
        (self.state_after(at, newest.pages)).filter(|state| state.has_same_pages(&newest))
    }

    /// Waits until this node has applied `index`. Fails if the node is quarantined.
    pub(super) async fn wait_for_index(
        &self,
        index: LogIndex,
        wait_max: Duration,
    ) -> Result<(), Failure> {
        let permit = (self.member).permit(ReadLevel::None, self.bound(index, wait_max));
        permit.await.map(drop).map_err(unavailable)
    }

    fn bound(&self, index: LogIndex, wait_max: Duration) -> ReadBound {
        let is_applied = self.newest_state().index >= index.0;
        ReadBound {
            at_least: (!is_applied).then(|| (self.member.cluster(), index)),
            wait_max: Some(wait_max),
            ..ReadBound::default()
        }
    }

    /// Pins the newest state once it satisfies `level`.
    pub(super) async fn pin_newest(
        &self,
        level: Level,
        has_leases: bool,
        wait_max: Duration,
    ) -> Result<Newest, Failure> {
        let wait_max = self.gate.admit(wait_max).await.map_err(unavailable)?;
        // After a restart or a repair, this node may lack entries that it has served before.
        let current = &self.current_generation;
        if self.member.is_removed() {
            // The node forgets its removal when it can no longer reach the cluster.
            current.store(0, Ordering::Release);
            let message = "the node was removed from its cluster, so its database is outdated; \
                           start it with an empty data directory and --join";
            return Err(Failure::new(FailureKind::Rejected, message));
        }
        let generation = self.store.generation() + 1;
        let level = match level {
            Level::Local if current.load(Ordering::Acquire) == generation => ReadLevel::None,
            _ => ReadLevel::Linearizable,
        };
        let bound = self.bound(self.boards.required(), wait_max);
        let (applied, (pin, counter)) = if has_leases && level == ReadLevel::Linearizable {
            let remaining = self.member.permit_by_lease(bound).await;
            let remaining = remaining.map_err(unavailable)?;
            (self.lease_misses).fetch_add(remaining.is_zero().into(), Ordering::Relaxed);
            let applied = self.applied();
            (
                applied,
                self.boards.pin_under_lease(remaining, applied).await,
            )
        } else {
            let permit = self.member.permit(level, bound).await;
            permit.map_err(unavailable)?;
            (self.applied(), self.boards.pin_newest().await)
        };
        current.fetch_max(generation, Ordering::AcqRel);
        self.check_in_service(wait_max).await?;
        let state = at_least(self.pinned_state(&pin), applied);
        Ok(Newest {
            pin,
            state,
            counter,
        })
    }

    /// Fails if this node must not expose its state (safety rule 16: repair below Raft).
    pub(super) async fn check_in_service(&self, wait_max: Duration) -> Result<(), Failure> {
        self.wait_for_index(LogIndex(0), wait_max).await
    }

    /// Describes a new pin to a client whose cache has the state `since`. The description has no
    /// pages, and doesn't let the client reuse the pin.
    pub(super) fn name_pin(
        &self,
        newest: &Newest,
        since: Option<State>,
    ) -> Result<Pinned, Failure> {
        let Newest { pin, state, .. } = newest;
        self.follow_in_cache(pin)?;
        let changed: Option<Vec<u32>> = since
            .filter(|since| since.generation == state.generation)
            .and_then(|since| match since.has_same_pages(state) {
                true => Some(Vec::new()),
                false => pin.changed_after(since.index, Checksum(since.checksum)),
            })
            .filter(|changed| changed.len() <= CHANGED_PAGES_MAX)
            .map(|changed| changed.into_iter().map(PageNumber::get).collect());
        Ok(Pinned {
            state: *state,
            counter: 0,
            changed,
            pages: Pages::default(),
        })
    }

    /// Like [`name_pin`](Self::name_pin), with the counter and the pages that the client is likely
    /// to need.
    pub(super) async fn describe_pin(
        &self,
        newest: Newest,
        since: Option<State>,
    ) -> Result<Pinned, Failure> {
        let (pinned, state) = (self.name_pin(&newest, since)?, newest.state);
        let few_max = FEW_PAGES_MAX.min(IMAGE_BYTES_MAX / state.page_size as usize);
        let likely = match &pinned.changed {
            Some(changed) if changed.len() <= few_max => changed.clone(),
            _ => Vec::from_iter(1..=state.pages.min(1)),
        };
        Ok(Pinned {
            counter: newest.counter,
            pages: self.read_pages(&newest.pin, likely).await?,
            ..pinned
        })
    }

    /// Reads at most `count` consecutive pages.
    pub(super) async fn read_range(
        &self,
        pin: &Arc<Pin>,
        first: u32,
        count: u32,
    ) -> Result<Pages, Failure> {
        let (size, last) = (pin.page_size(), pin.end().pages.0);
        let count = (count as usize).min(IMAGE_BYTES_MAX / size.bytes() as usize);
        let is_stored = |page: &u32| *page != 0 && *page != size.lock_page().get();
        let numbers = Vec::from_iter((first..=last).take(count).take_while(is_stored));
        if numbers.is_empty() {
            let message = format!("page {first} doesn't exist in a database of {last} pages");
            return Err(Failure::new(FailureKind::Rejected, message));
        }
        self.follow_in_cache(pin)?;
        let pages = self.read_pages(pin, numbers).await?;
        // A scan reads ahead, so it saves few requests and would displace the other pages.
        if let Some(cache) = self.cache.get().filter(|_| count == 1) {
            cache.insert(&self.pinned_state(pin), first, &pages.images);
        }
        Ok(pages)
    }

    /// Returns the hashes of the block that begins with `first`, and the file that may have those
    /// pages. It doesn't wait for a node that is out of service.
    pub(super) async fn share_block(
        &self,
        pin: Arc<Pin>,
        first: PageNumber,
    ) -> Result<(Vec<u64>, Option<SharedFile>), Failure> {
        let share = move || Ok((pin.hashes(first, BLOCK_PAGES as usize)?, pin.share_base()?));
        let shared: Result<_, StoreError> = self.workers.run(share).await.map_err(unavailable)?;
        self.check_in_service(Duration::ZERO).await?;
        // The client then requests the page, and that request deals with a failing disk.
        shared.map_err(unavailable)
    }

    fn follow_in_cache(&self, pin: &Arc<Pin>) -> Result<(), Failure> {
        let failed = |error| unavailable(format!("failed to write the shared cache: {error}"));
        let follow = |cache: &SharedCache| cache.follow(pin, self.pinned_state(pin));
        self.cache.get().map_or(Ok(()), follow).map_err(failed)
    }

    async fn read_pages(&self, pin: &Arc<Pin>, numbers: Vec<u32>) -> Result<Pages, Failure> {
        if numbers.is_empty() {
            return Ok(Pages::default());
        }
        // A few pages take less time than the switch to a worker, unless the disk hangs.
        let read = if numbers.len() <= FEW_PAGES_MAX
            && let Some(_inline) = Inline::enter_client_thread()
        {
            read_images(pin, numbers)
        } else {
            let pin = pin.clone();
            let read = self.workers.run(move || read_images(&pin, numbers));
            read.await.map_err(unavailable)?
        };
        read.map_err(|error| match error {
            StoreError::PinEnded => snapshot_lost(),
            // An error in a database that has been replaced says nothing about the live database.
            _ if pin.generation() != self.store.generation() => snapshot_lost(),
            error => unavailable(handle_read_failure(&self.member, error.into())),
        })
    }
}
