//! A random workload on several databases, and the contents that it must leave in each of them.

use crate::model::{Pages, Random, SIZE, checksum, metadata, options, page};
use sqlrep_disk::SimulatedDisk;
use sqlrep_env::{DatabaseId, InlineExecutor};
use sqlrep_store::{
    Change, Checkpoint, Finish, InstallEnd, Installer, Metadata, PageCount, Pin, PinKind, Position,
    Progress, Store, StoreError, TenantPins, TenantState, Version,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The contents of the databases by ID, where 0 is the default database.
pub(super) type All = BTreeMap<u64, Pages>;

pub(super) const TENANTS: u64 = 4;

pub(super) fn position(index: u64) -> Position {
    Position { term: 1, index }
}

fn image(byte: u8) -> Vec<u8> {
    vec![byte; SIZE as usize]
}

#[track_caller]
fn assert_pin(pin: &Pin, expected: &Pages) -> Result<(), StoreError> {
    let end = pin.end();
    assert_eq!(
        (end.pages.0, end.checksum),
        (expected.count, checksum(expected))
    );
    for (number, byte) in &expected.images {
        let mut found = image(0);
        pin.read(page(*number), 0, &mut found)?;
        assert!(found == image(*byte), "page {number}");
    }
    crate::model::check_hashes(pin, expected);
    Ok(())
}

/// Checks the committed state of every database, including those that must be empty.
pub(super) fn assert_contents(root: &Arc<Store>, all: &All) -> Result<(), StoreError> {
    for id in 0..=TENANTS {
        let store = if id == 0 {
            root.clone()
        } else {
            root.database(DatabaseId(id))?
        };
        assert_pin(
            &store.pin(PinKind::Sql),
            &all.get(&id).cloned().unwrap_or_default(),
        )?;
    }
    Ok(())
}

fn install_end(index: u64, pages: &Pages, side: Metadata) -> InstallEnd {
    InstallEnd {
        position: position(index),
        pages: PageCount(pages.count),
        checksum: checksum(pages),
        side,
    }
}

fn fill(installer: &mut Installer, pages: &Pages) -> Result<(), StoreError> {
    let mut images = pages.images.iter();
    images.try_for_each(|(number, byte)| installer.write(page(*number), &image(*byte)))
}

/// What a restart may find.
#[derive(Default)]
pub(super) struct History {
    /// The contents at every anchor, by log index.
    pub(super) anchors: BTreeMap<u64, All>,
    /// The newest index that was reported as durable.
    pub(super) durable: u64,
}

pub(super) struct Workload<'a> {
    pub(super) root: Arc<Store>,
    pub(super) history: &'a mut History,
    pub(super) all: All,
    random: Random,
    index: u64,
    unsettled: BTreeSet<u64>,
    checkpoint: Option<Checkpoint>,
    pins: Vec<(Pin, Pages)>,
    snapshot: Option<(TenantPins, All)>,
}

impl<'a> Workload<'a> {
    pub(super) fn open(
        disk: &SimulatedDisk,
        seed: u64,
        history: &'a mut History,
    ) -> Result<Self, StoreError> {
        history.anchors.insert(0, All::new());
        // Odd seeds spill.
        let memory = if seed % 2 == 1 { 12 * SIZE } else { 1 << 20 };
        Ok(Self {
            root: Store::open(options(disk, memory.into(), 1 << 20))?,
            history,
            all: All::new(),
            random: Random(seed),
            index: 0,
            unsettled: BTreeSet::new(),
            checkpoint: None,
            pins: Vec::new(),
            snapshot: None,
        })
    }

    fn store(&self, id: u64) -> Result<Arc<Store>, StoreError> {
        match id {
            0 => Ok(self.root.clone()),
            _ => self.root.database(DatabaseId(id)),
        }
    }

    pub(super) fn step(&mut self) -> Result<(), StoreError> {
        let id = self.random.below(TENANTS + 1);
        match self.random.below(24) {
            0..=8 => self.write(id),
            9 | 10 => self.settle(),
            11 if id != 0 => {
                self.index += 1;
                self.root.remove_tenant(DatabaseId(id));
                self.all.remove(&id);
                self.unsettled.remove(&id);
                self.finish_entry(None)
            }
            12 => self.load(id),
            13 if id < 2 => self.load(0),
            14 if id < 2 => self.install_snapshot(),
            15 => {
                let pin = self.store(id)?.pin(PinKind::Backup);
                self.pins.truncate(2);
                let expected = self.all.get(&id).cloned().unwrap_or_default();
                self.pins.insert(0, (pin, expected));
                Ok(())
            }
            16 => {
                self.check()?;
                let (pin, tenants) = self.root.pin_all(PinKind::Snapshot);
                let index = pin.end().position.map_or(0, |at| at.index);
                self.snapshot = Some((tenants, self.history.anchors[&index].clone()));
                Ok(())
            }
            17 => self.root.reclaim_step().map(drop),
            18 => {
                self.checkpoint = None;
                Ok(())
            }
            _ => (0..=self.random.below(8)).try_for_each(|_| self.checkpoint_step().map(drop)),
        }
    }

    /// Returns whether the checkpoint needs more steps.
    pub(super) fn checkpoint_step(&mut self) -> Result<bool, StoreError> {
        let running = self.checkpoint.take();
        let Some(mut checkpoint) = running.or_else(|| self.root.begin_checkpoint(None)) else {
            return Ok(false);
        };
        match checkpoint.step()? {
            Progress::More => self.checkpoint = Some(checkpoint),
            Progress::Done(end) => self.history.durable = end.position.unwrap().index,
        }
        Ok(true)
    }

    fn changed(&mut self, id: u64) -> (Pages, Change) {
        let mut pages = self.all.get(&id).cloned().unwrap_or_default();
        if pages.count == 0 || self.random.below(3) == 0 {
            pages.count = u32::try_from(self.random.below(9)).unwrap();
        }
        pages.images.retain(|number, _| *number <= pages.count);
        let mut change = Change {
            count: PageCount(pages.count),
            ..Change::default()
        };
        for number in 1..=pages.count {
            let byte = pages.images.entry(number).or_insert(0);
            if self.random.below(2) == 0 {
                *byte = self.random.next().to_le_bytes()[0];
                change.pages.insert(page(number), image(*byte).into());
            }
        }
        (pages, change)
    }

    fn write(&mut self, id: u64) -> Result<(), StoreError> {
        let (pages, change) = self.changed(id);
        let store = self.store(id)?;
        let version = store.publish(change)?;
        self.all.insert(id, pages);
        self.index += 1;
        match self.random.below(4) {
            0 => self.unsettled.insert(id),
            _ => self.unsettled.remove(&id),
        };
        if id != 0 {
            self.finish(&store, version)?;
        }
        self.finish_entry((id == 0).then_some(version))
    }

    fn finish(&self, store: &Store, version: Version) -> Result<(), StoreError> {
        let finish = Finish {
            position: position(self.index),
            version,
            side: metadata(self.index),
            anchor: !self.unsettled.contains(&store.id().0),
        };
        store.finish(finish).map(drop)
    }

    fn finish_entry(&mut self, version: Option<Version>) -> Result<(), StoreError> {
        self.finish(&self.root, version.unwrap_or(self.root.committed().version))?;
        let is_anchor = self.root.anchor().position == Some(position(self.index));
        assert_eq!(is_anchor, self.unsettled.is_empty());
        if is_anchor {
            self.history.anchors.insert(self.index, self.all.clone());
        }
        Ok(())
    }

    /// Finishes an entry that is an anchor of every database.
    fn settle(&mut self) -> Result<(), StoreError> {
        self.index += 1;
        for id in std::mem::take(&mut self.unsettled) {
            if id != 0 {
                let store = self.store(id)?;
                self.finish(&store, store.committed().version)?;
            }
        }
        self.finish_entry(None)
    }

    pub(super) fn load(&mut self, id: u64) -> Result<(), StoreError> {
        let (store, (pages, _)) = (self.store(id)?, self.changed(id));
        if id == 0 {
            self.settle()?;
            self.checkpoint = None;
        }
        self.index += 1;
        let mut installer = store.begin_install(install_end(1, &pages, Metadata::default()))?;
        fill(&mut installer, &pages)?;
        installer.set_position(position(self.index), metadata(self.index))?;
        installer.complete()?;
        self.all.insert(id, pages);
        self.unsettled.remove(&id);
        if id != 0 {
            store.install(installer)?;
            return self.finish_entry(None);
        }
        self.install(installer)
    }

    fn install(&mut self, installer: Installer) -> Result<(), StoreError> {
        self.history.anchors.insert(self.index, self.all.clone());
        self.root.install(installer)?;
        self.history.durable = self.index;
        Ok(())
    }

    /// Installs a later state, in which each tenant is kept, changed or gone.
    fn install_snapshot(&mut self) -> Result<(), StoreError> {
        self.index += 10;
        let (own, _) = self.changed(0);
        let end = install_end(self.index, &own, metadata(self.index));
        let mut installer = self.root.begin_install(end)?;
        fill(&mut installer, &own)?;
        self.all.insert(0, own);
        for id in 1..=TENANTS {
            match self.random.below(4) {
                0 => drop(self.all.remove(&id)),
                1 | 2 if self.root.is_tenant_clean(DatabaseId(id)) => {
                    let state = self.root.state_of(DatabaseId(id));
                    let other = TenantState::default();
                    assert!(
                        self.root
                            .keep_tenant(&mut installer, DatabaseId(id), &other)
                            .is_err()
                    );
                    self.root
                        .keep_tenant(&mut installer, DatabaseId(id), &state)?;
                }
                _ => {
                    let (pages, _) = self.changed(id);
                    let end = install_end(self.index - 1, &pages, Metadata::default());
                    let mut tenant = (self.root).receive_tenant(
                        &InlineExecutor,
                        &installer,
                        DatabaseId(id),
                        end,
                    )?;
                    fill(&mut tenant, &pages)?;
                    installer.add_tenant(tenant)?;
                    self.all.insert(id, pages);
                }
            }
        }
        installer.complete()?;
        (self.checkpoint, self.unsettled) = (None, BTreeSet::new());
        self.install(installer)
    }

    /// Checks the committed states and all pins.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        assert_contents(&self.root, &self.all)?;
        for (pin, expected) in &self.pins {
            assert_pin(pin, expected)?;
        }
        if let Some((tenants, all)) = &self.snapshot {
            let ids = Vec::from_iter(tenants.after(None).map(|(id, _)| id.0));
            assert_eq!(ids, Vec::from_iter(all.range(1..).map(|(id, _)| *id)));
            for id in ids {
                assert_pin(&*tenants.pin(DatabaseId(id))?, &all[&id])?;
            }
        }
        Ok(())
    }

    pub(super) fn release_pins(&mut self) {
        (self.pins, self.snapshot) = (Vec::new(), None);
    }
}
