//! Random histories with a power loss at any disk call, including during recovery.

use crate::fixture::{Fixture, Limits, is_intact};
use crate::runner::Runner;
use crate::script::{Rng, Script, digest};
use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_env::Env;
use sqlrep_store::{Checksum, Position};

/// A script and the results of running it without a crash.
struct History {
    script: Script,
    page_bytes: u32,
    limits: Limits,
    /// The checksum after each entry.
    checksums: Vec<Checksum>,
    /// The number of disk calls after the schema was created, and at the end.
    first_call: u64,
    calls: u64,
}

impl History {
    fn record(seed: u64, page_bytes: u32, limits: Limits) -> Self {
        let script = Script::generate(seed, 120);
        let fixture = Fixture::with(page_bytes, limits);
        let mut runner = Runner::start(&fixture).unwrap();
        let first_call = fixture.disk.calls();
        let mut checksums = vec![fixture.store.committed().checksum];
        let note = |_| checksums.push(fixture.store.committed().checksum);
        runner.run(&script, note).unwrap();
        assert!(runner.counts.checkpoints > 2, "{:?}", runner.counts);
        Self {
            script,
            page_bytes,
            limits,
            checksums,
            first_call,
            calls: fixture.disk.calls(),
        }
    }

    /// Crashes at the `nth` disk call, loses power, may crash again during recovery, and then
    /// recovers. Returns whether the second crash happened.
    fn crash(&self, nth: u64, rng: &Rng) -> bool {
        let fixture = Fixture::with(self.page_bytes, self.limits);
        let durable = {
            let mut runner = Runner::start(&fixture).unwrap();
            fixture.disk.crash_at(nth - fixture.disk.calls());
            let ended = runner.run(&self.script, |_| {});
            assert!(
                ended.is_err() && fixture.disk.is_dead(),
                "call {nth} wasn't reached"
            );
            runner.durable
        };
        let last = fixture.store.committed().position;
        let disk = fixture.disk.crash(loss(rng));
        drop(fixture);

        let disk = self.crash_in_recovery(disk, rng);
        let again = disk.1;
        let fixture = Fixture::on(disk.0, Env::inline(nth), self.page_bytes, self.limits).unwrap();
        self.check(&fixture, durable, last);
        again
    }

    fn crash_in_recovery(&self, disk: SimulatedDisk, rng: &Rng) -> (SimulatedDisk, bool) {
        disk.crash_at(1 + rng.below(40));
        let opened = Fixture::on(disk.clone(), Env::inline(1), self.page_bytes, self.limits);
        assert_eq!(opened.is_err(), disk.is_dead());
        let again = disk.is_dead();
        drop(opened);
        (disk.crash(loss(rng)), again)
    }

    /// Checks that the contents match the recorded position, that no checkpoint was lost, and that
    /// replaying the remaining entries produces the final state.
    fn check(&self, fixture: &Fixture, durable: Option<Position>, last: Option<Position>) {
        let end = fixture.store.committed();
        assert!(end.position >= durable && end.position <= last, "{end:?}");
        let writer = fixture.writer();
        let next = end.position.map_or(0, |position| position.index + 1);
        let next = usize::try_from(next).unwrap();
        if let Some(index) = next.checked_sub(1) {
            assert_eq!(digest(writer.sqlite()), self.script.digests[index]);
            assert_eq!(end.checksum, self.checksums[index]);
        } else {
            assert_eq!(end.pages.0, 0);
        }
        assert!(is_intact(&writer));
        assert_eq!(scratch_files(fixture), 0);
        for entry in &self.script.entries[next..] {
            for unit in entry {
                unit.run(writer.sqlite()).unwrap();
            }
            fixture.commit();
        }
        assert_eq!(Some(&digest(writer.sqlite())), self.script.digests.last());
        fixture.check_copy(digest(writer.sqlite()));
    }
}

fn scratch_files(fixture: &Fixture) -> usize {
    let files = fixture.disk.list_all();
    files.iter().filter(|path| path.contains("scratch")).count()
}

fn loss(rng: &Rng) -> Loss {
    match rng.below(6) {
        0 => Loss::Nothing,
        1 => Loss::Everything,
        _ => Loss::Random {
            seed: rng.below(u64::MAX),
        },
    }
}

/// Tries 60 crash points, spread over the run to hit every kind of call. Returns how often recovery
/// crashed too.
fn crash_anywhere(seed: u64, page_bytes: u32, limits: Limits) -> u32 {
    let history = History::record(seed, page_bytes, limits);
    let rng = Rng::new(seed);
    let calls = history.calls - history.first_call;
    let deaths = (0..60).map(|sample| {
        let nth = history.first_call + 1 + calls * sample / 60 + rng.below(calls / 60);
        u32::from(history.crash(nth, &rng))
    });
    deaths.sum()
}

/// Rule 1: a crash at any point, including during recovery, leaves the exact database of a recorded
/// position.
#[test]
fn power_loss_leaves_the_database_of_a_recorded_position() {
    let seeds = [(21, 4096), (22, 512)];
    let again = seeds.map(|(seed, page_bytes)| crash_anywhere(seed, page_bytes, Limits::Default));
    assert!(again.iter().sum::<u32>() > 10, "{again:?}");
}

/// Rules 1 and 26: recovery is also exact when transactions spill to scratch files.
#[test]
fn power_loss_leaves_no_scratch_files() {
    let seeds = [(23, 4096), (24, 16384)];
    let limits = Limits::Transaction(0);
    let again = seeds.map(|(seed, page_bytes)| crash_anywhere(seed, page_bytes, limits));
    assert!(again.iter().sum::<u32>() > 10, "{again:?}");
}
