//! Random operations, crashes and faults, compared with the list of all committed entries.

use super::{LIMIT, entry, open, stored_bytes};
use crate::{ChangeLog, EntryChanges, LogRead};
use sqlrep_disk::{Disk, Fault, Loss, Operation, SimulatedDisk};
use sqlrep_env::{Entropy, SimulatedEntropy};
use std::collections::BTreeSet;

const ENTRY_BYTES_MAX: u64 = 80_000;

struct Model {
    random: SimulatedEntropy,
    disk: SimulatedDisk,
    log: ChangeLog,
    /// The committed entries by index. The first one is a placeholder.
    entries: Vec<EntryChanges>,
    applied: u64,
    checkpoint: u64,
    /// The indexes that the log must cover unless they have expired, now and after a power loss.
    covered: BTreeSet<u64>,
    durable: BTreeSet<u64>,
    /// Number of times that a read returned entries, an expired range, a lost range and a hole.
    seen: [u64; 4],
}

impl Model {
    fn new(seed: u64) -> Self {
        let disk = SimulatedDisk::new(seed);
        Self {
            random: SimulatedEntropy::new(seed),
            log: open(&disk, LIMIT),
            disk,
            entries: vec![entry(0, 0)],
            applied: 0,
            checkpoint: 0,
            covered: BTreeSet::new(),
            durable: BTreeSet::new(),
            seen: [0; 4],
        }
    }

    fn below(&self, end: u64) -> u64 {
        self.random.next() % end
    }

    fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[usize::try_from(self.below(choices.len() as u64)).unwrap()].clone()
    }

    fn commit_through(&mut self, index: u64) {
        for index in self.entries.len() as u64..=index {
            let size = match self.below(600) {
                0 => self.below(ENTRY_BYTES_MAX),
                1..=200 => 0,
                _ => self.below(700),
            };
            let mut entry = entry(index, size);
            entry.timestamp_millis = self.random.next();
            self.entries.push(entry);
        }
    }

    fn range(&self, after: u64, through: u64) -> &[EntryChanges] {
        let [after, through] = [after, through].map(|index| usize::try_from(index).unwrap());
        &self.entries[after + 1..=through]
    }

    fn apply(&mut self) {
        for _ in 0..self.below(40) {
            let (previous, index) = (self.applied, self.applied + 1);
            self.commit_through(index);
            self.log.append(previous, &self.range(previous, index)[0]);
            self.applied = index;
            self.covered.insert(index);
        }
    }

    fn sync(&mut self) {
        if self.log.sync().is_ok() {
            self.durable = self.covered.clone();
        }
        self.checkpoint = self.applied;
    }

    fn install_snapshot(&mut self) {
        self.applied += self.below(60);
        self.commit_through(self.applied);
        self.log.skip_to(self.applied);
        self.sync();
    }

    fn repair_hole(&mut self) {
        let holes = self.log.holes();
        if holes.is_empty() {
            return;
        }
        let (after, end) = self.pick(&holes);
        let through = end.min(after + 1 + self.below(50));
        match self.below(8) {
            0 => self.log.close_as_lost(after, through),
            1 => self.log.adopt_floor(through),
            _ => {
                let after = after.saturating_sub(self.below(3));
                let filled = self.log.fill(after, through, self.range(after, through));
                if filled.is_ok() {
                    self.covered.extend(after + 1..=through);
                    self.durable.extend(after + 1..=through);
                }
            }
        }
    }

    fn restart(&mut self, loss: Loss) {
        // A crash can forget the floor, although the expired segments are gone.
        let floor = self.log.status().floor;
        self.durable.retain(|index| *index > floor);
        self.disk = self.disk.crash(loss);
        self.log = open(&self.disk, LIMIT);
        self.applied = self.checkpoint;
        self.log.skip_to(self.applied);
        self.covered = self.durable.clone();
    }

    fn crash(&mut self) {
        if self.below(2) == 0 {
            let before = (self.checkpoint, self.durable.clone());
            self.disk.crash_at(1 + self.below(20));
            self.apply();
            self.repair_hole();
            self.sync();
            if self.disk.is_dead() {
                (self.checkpoint, self.durable) = before;
            }
        }
        let seed = self.random.next();
        self.restart(self.pick(&[Loss::Nothing, Loss::Everything, Loss::Random { seed }]));
    }

    /// Works on a failing disk. Anything may go missing, but nothing may become wrong.
    fn fail(&mut self) {
        use Operation::{CreateDir, Open, Read, Remove, Rename, Sync, Write};
        let operation = self.pick(&[CreateDir, Open, Read, Remove, Rename, Sync, Write]);
        let fault = Fault::io(1 + self.below(3)).only(operation);
        match self.below(3) {
            0 => self.disk.set_free_bytes(Some(self.below(3_000))),
            1 => self.disk.inject(fault.forever()),
            _ => self.disk.inject(fault),
        }
        for _ in 0..self.below(4) {
            self.apply();
            self.repair_hole();
            self.sync();
            self.read_all();
        }
        self.disk.heal();
        self.settle();
    }

    fn damage(&mut self) {
        let files = self.disk.list_all();
        if files.is_empty() {
            return;
        }
        let path = self.pick(&files);
        let length = self.disk.read_file(&path).unwrap().len() as u64;
        if length == 0 || self.below(3) == 0 {
            self.disk.remove(&path).unwrap();
        } else {
            self.disk.flip(&path, self.below(length), 0x10);
        }
        if self.below(2) == 0 {
            self.read_all();
            self.sync();
        }
        // Until a restart, the tail in memory can hide the damage.
        self.restart(Loss::Nothing);
        self.settle();
    }

    /// Takes what the log has left after a fault as the new obligation.
    fn settle(&mut self) {
        self.read_all();
        self.log.sync().unwrap();
        assert_eq!(self.log.status().failure, None);
        self.covered = self.read_all();
        self.sync();
    }

    /// Abandons the later entries, or all entries, for entries with other events.
    fn rewrite_history(&mut self) {
        let kept = self.below(2) * self.applied.saturating_sub(self.below(80));
        if kept == 0 {
            self.log.clear().unwrap();
        } else {
            self.log.truncate_after(kept).unwrap();
        }
        assert!(self.log.status().head <= kept);
        self.entries.truncate(usize::try_from(kept).unwrap() + 1);
        self.covered.retain(|index| *index <= kept);
        self.durable = self.covered.clone();
        (self.applied, self.checkpoint) = (kept, kept);
    }

    /// Reads the whole log, checks the events, and returns the indexes that aren't missing.
    fn read_all(&mut self) -> BTreeSet<u64> {
        let (mut after, mut found) = (0, BTreeSet::new());
        loop {
            let bytes_max = self.pick(&[0, 1_000, 20_000, usize::MAX]);
            let buffered = self.log.read_buffered(after, bytes_max);
            let Ok(read) = self.log.read(after, bytes_max) else {
                return found;
            };
            assert!(buffered.is_none_or(|buffered| buffered == read));
            let (kind, through) = match read {
                LogRead::Entries { entries, through } => {
                    let expected = self.range(after, through).iter();
                    assert!(expected.filter(|e| !e.items.is_empty()).eq(&entries));
                    found.extend(after + 1..=through);
                    (0, through)
                }
                LogRead::Expired { through } => (1, through),
                LogRead::Lost { through } => (2, through),
                LogRead::Hole { through } => (3, through),
                LogRead::BeforeStart { .. } => panic!("the start was never set"),
                LogRead::CaughtUp => return found,
            };
            assert!(through > after);
            self.seen[kind] += 1;
            after = through;
        }
    }

    fn check(&mut self) {
        let found = self.read_all();
        let status = self.log.status();
        self.covered.retain(|index| *index > status.floor);
        let missing: Vec<_> = self.covered.difference(&found).collect();
        assert!(missing.is_empty(), "{missing:?}");
        assert!(status.head >= self.applied);
        assert!((status.complete_after + 1..=status.head).all(|index| found.contains(&index)));
    }

    fn step(&mut self) {
        match self.below(40) {
            0..=15 => self.apply(),
            16..=21 => self.sync(),
            22..=23 => self.install_snapshot(),
            24..=29 => self.repair_hole(),
            30..=34 => self.crash(),
            35..=36 => self.fail(),
            37..=38 => self.damage(),
            _ => self.rewrite_history(),
        }
        self.check();
    }
}

#[test]
fn events_are_never_wrong_and_synced_events_survive() {
    let mut seen = [0; 4];
    for seed in 0..30 {
        println!("seed {seed}");
        let mut model = Model::new(seed);
        for _ in 0..150 {
            model.step();
        }
        model.log.sync().unwrap();
        assert!(stored_bytes(&model.disk) <= LIMIT + ENTRY_BYTES_MAX);
        seen = std::array::from_fn(|kind| seen[kind] + model.seen[kind]);
    }
    assert!(seen.iter().all(|count| *count > 500), "{seen:?}");
}
