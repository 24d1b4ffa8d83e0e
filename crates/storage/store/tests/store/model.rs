//! A map-based model of the store, which defines the expected contents of every version, pin and
//! restart.

use sqlrep_disk::{Disk, SimulatedDisk};
use sqlrep_store::{
    Change, Checksum, EntryEnd, Finish, Image, InstallEnd, Metadata, Options, PageCount,
    PageNumber, PageSize, Pin, PinKind, Position, Progress, Store, StoreError, Table, Version,
    page_hash,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A database, as a map from each page number to the byte that fills the page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pages {
    pub(crate) count: u32,
    pub(crate) images: BTreeMap<u32, u8>,
}

/// A small page size, so that tests can use many pages.
pub(crate) const SIZE: u32 = 512;

/// Slices of three or four pages, so that each checkpoint phase takes several steps.
pub(crate) const SLICE_BYTES: usize = 4 * SIZE as usize;

pub(crate) fn page(number: u32) -> PageNumber {
    PageNumber::new(number).expect("page numbers start at 1")
}

/// Random numbers from a seed (SplitMix64).
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }
}

pub(crate) fn options(disk: &SimulatedDisk, memory: u64, spill: u64) -> Options {
    Options {
        page_size: PageSize::new(SIZE),
        version_bytes_max: memory,
        spill_bytes_max: spill,
        checkpoint_slice_bytes: SLICE_BYTES,
        ..Options::new(Arc::new(disk.clone()) as Arc<dyn Disk>)
    }
}

/// Returns metadata that identifies the entry at `index`.
pub(crate) fn metadata(index: u64) -> Metadata {
    Metadata {
        core: format!("core {index}").into(),
        mode: format!("mode {index}").into(),
        table: table(index),
    }
}

/// Returns the table of an entry. Twelve consecutive entries share a table, as entries without keys
/// do. The first few entries have none.
fn table(index: u64) -> Table {
    thread_local! {
        static SHARED: RefCell<BTreeMap<u64, Table>> = const { RefCell::new(BTreeMap::new()) };
    }
    let content = |shared: u64| match shared {
        0 => Table::default(),
        _ => Table::of(format!("table {shared} ").repeat(40).into()),
    };
    let shared = (index + 8) / 12;
    SHARED.with_borrow_mut(|tables| {
        let mut get = |shared| {
            tables
                .entry(shared)
                .or_insert_with(|| content(shared))
                .clone()
        };
        // The tail changes at other entries than the rest, and sometimes disappears.
        get(shared).with_tail(get(index / 7 % 3).encoder())
    })
}

pub(crate) fn checksum(pages: &Pages) -> Checksum {
    let sum = pages.images.iter().fold(0, |sum, (number, byte)| {
        sum ^ page_hash(page(*number), &vec![*byte; SIZE as usize])
    });
    Checksum(sum)
}

/// A store together with its expected state.
pub(crate) struct Model {
    pub(crate) store: Arc<Store>,
    /// The pages of the newest version.
    pub(crate) newest: Pages,
    /// The pages of every applied state and whether it is an anchor, by log index.
    pub(crate) ends: BTreeMap<u64, (Pages, bool)>,
    pub(crate) index: u64,
    pub(crate) version: Version,
    pub(crate) pins: Vec<(Pin, Pages)>,
}

impl Model {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        let ends = BTreeMap::from([(0, (Pages::default(), true))]);
        Self {
            store,
            newest: Pages::default(),
            ends,
            index: 0,
            version: Version(0),
            pins: Vec::new(),
        }
    }

    pub(crate) fn committed(&self) -> &Pages {
        &self.ends[&self.index].0
    }

    /// Publishes a random transaction.
    pub(crate) fn publish(&mut self, random: &mut Random) -> Result<(), StoreError> {
        let mut next = self.newest.clone();
        let mut change = Change::default();
        if random.below(5) == 0 {
            next.count = u32::try_from(random.below(40)).expect("small");
        } else if random.below(2) == 0 {
            next.count = (next.count + u32::try_from(random.below(4)).expect("small")).min(60);
        }
        for _ in 0..random.below(8) {
            let number = u32::try_from(random.below(u64::from(next.count) + 2)).expect("small") + 1;
            let byte = u8::try_from(random.below(255)).expect("the value is below 255") + 1;
            change
                .pages
                .insert(page(number), Image::from(vec![byte; SIZE as usize]));
        }
        for number in self.newest.count + 1..=next.count {
            next.images.insert(number, 0);
        }
        for (number, image) in &change.pages {
            next.images.insert(number.get(), image[0]);
        }
        let count = next.count;
        next.images.retain(|number, _| *number <= count);
        change.count = PageCount(count);
        if random.below(4) == 0 {
            self.fail_to_publish(&change);
        }
        self.version = self.store.publish(change)?;
        self.newest = next;
        Ok(())
    }

    /// Publishes a transaction whose pages end with an error, and checks that it has no effect.
    fn fail_to_publish(&self, change: &Change) {
        let before = self.store.newest();
        let pages = change.pages.clone().into_iter().map(Ok);
        let pages = pages.chain([Err(StoreError::PinEnded)]);
        let failed = self.store.publish_pages(change.count, pages);
        assert!(failed.is_err());
        assert_eq!(self.store.newest(), before);
        self.check_newest();
    }

    /// Merges transactions into one version until the next applied state or abort.
    pub(crate) fn open(&self) {
        self.store.open_version();
    }

    pub(crate) fn finish(&mut self, anchor: bool) {
        self.store.close_version();
        self.index += 1;
        let position = Position {
            term: 1,
            index: self.index,
        };
        let (version, side) = (self.version, metadata(self.index));
        let end = self
            .store
            .finish(Finish {
                position,
                version,
                side,
                anchor,
            })
            .unwrap();
        assert_eq!(end.checksum, checksum(&self.newest));
        self.ends.insert(self.index, (self.newest.clone(), anchor));
    }

    pub(crate) fn abort(&mut self) {
        self.store.abort();
        self.newest = self.committed().clone();
        self.version = self.store.committed().version;
    }

    pub(crate) fn pin(&mut self, kind: PinKind) {
        let pin = self.store.pin(kind);
        let pages = self.committed().clone();
        self.pins.push((pin, pages));
    }

    /// Checks that every pin that wasn't revoked still sees its original pages.
    pub(crate) fn check_pins(&self) {
        for (pin, pages) in &self.pins {
            check_pin(pin, pages);
        }
        for two in self.pins.windows(2) {
            check_changes(&two[0], &two[1]);
        }
    }

    /// Checks the newest version, as the writer sees it.
    pub(crate) fn check_newest(&self) {
        assert_eq!(
            self.store.newest(),
            (self.version, PageCount(self.newest.count))
        );
        for (number, byte) in &self.newest.images {
            let mut image = vec![1; SIZE as usize];
            self.store
                .read_newest(page(*number), 0, &mut image)
                .unwrap();
            assert!(image.iter().all(|found| found == byte), "page {number}");
        }
    }
}

/// Checks that `changed_since` reports every page that differs between two pins, unless it returns
/// `None`.
fn check_changes((earlier, before): &(Pin, Pages), (later, after): &(Pin, Pages)) {
    let Some(changed) = later.changed_since(earlier) else {
        return;
    };
    assert!(changed.is_sorted(), "{changed:?}");
    for (number, byte) in &after.images {
        let differs = before.images.get(number) != Some(byte);
        assert!(
            !differs || changed.contains(&page(*number)),
            "page {number}"
        );
    }
}

/// Checks that a pin reads `pages`, unless it was revoked.
pub(crate) fn check_pin(pin: &Pin, pages: &Pages) {
    assert_eq!(pin.end().pages, PageCount(pages.count));
    for (number, byte) in &pages.images {
        let mut part = [1; 16];
        match pin.read(page(*number), 24, &mut part) {
            Ok(()) => assert_eq!(
                part,
                [*byte; 16],
                "page {number} at {:?}",
                pin.end().position
            ),
            Err(StoreError::PinEnded) => assert!(pin.is_revoked()),
            Err(error) => panic!("page {number}: {error}"),
        }
    }
    check_hashes(pin, pages);
}

/// Checks the hashes of all pages and of a range in the middle, unless the pin was revoked.
pub(crate) fn check_hashes(pin: &Pin, pages: &Pages) {
    let hash = |(number, byte): (&u32, &u8)| page_hash(page(*number), &[*byte; SIZE as usize]);
    for (first, count) in [(1, usize::MAX), (3, 9)] {
        let expected = pages.images.range(first..).take(count).map(hash);
        match pin.hashes(page(first), count) {
            Ok(hashes) => assert_eq!(hashes, Vec::from_iter(expected)),
            Err(error) => assert!(pin.is_revoked(), "{error}"),
        }
    }
}

/// Runs a checkpoint to completion. Returns `None` if there was nothing to checkpoint.
pub(crate) fn checkpoint(store: &Store) -> Result<Option<Arc<EntryEnd>>, StoreError> {
    let Some(mut checkpoint) = store.begin_checkpoint(None) else {
        return Ok(None);
    };
    loop {
        if let Progress::Done(end) = checkpoint.step()? {
            return Ok(Some(end));
        }
    }
}

/// Checks that a reopened store is at a recorded applied state, at or after index `at_least`, with
/// the matching metadata.
pub(crate) fn check_reopened(
    store: &Store,
    ends: &BTreeMap<u64, (Pages, bool)>,
    at_least: u64,
) -> u64 {
    let end = store.committed();
    let index = end.position.map_or(0, |position| position.index);
    assert!(
        index >= at_least,
        "the store recovered to {index}, but {at_least} was durable"
    );
    let (pages, anchor) = ends
        .get(&index)
        .unwrap_or_else(|| panic!("{index} is not a recorded applied state"));
    assert!(anchor, "{index} is not an anchor");
    assert_eq!(end.checksum, checksum(pages));
    assert_eq!(
        end.side,
        if index == 0 {
            Metadata::default()
        } else {
            metadata(index)
        }
    );
    assert_eq!(end, store.durable());
    check_pin(&store.pin(PinKind::Sql), pages);
    assert_eq!(store.verify_pages().unwrap(), []);
    index
}

/// Installs `pages` as a snapshot at log index `index`.
pub(crate) fn install(store: &Store, pages: &Pages, index: u64) -> Result<(), StoreError> {
    let position = Position { term: 1, index };
    let end = InstallEnd {
        position,
        pages: PageCount(pages.count),
        checksum: checksum(pages),
        side: metadata(index),
    };
    let mut installer = store.begin_install(end)?;
    for (number, byte) in &pages.images {
        installer.write(page(*number), &vec![*byte; SIZE as usize])?;
    }
    installer.complete()?;
    store.install(installer)
}
