//! Disks that are slow, pause or hang during the other faults. `disk_trial` tests hangs alone.

use super::{Action, Faults};
use crate::config::SimulationConfig;
use crate::hanging::Hang;
use crate::random::Random;
use crate::world::World;
use std::time::Duration;

const HANGING: &str = "hanging disk among other faults";
const SLOW: &str = "slow disk among other faults";
pub(crate) const CONNECTIONS: &str = "connections to a mount during a hang";

pub(crate) const COUNTERS: [&str; 3] = [HANGING, SLOW, CONNECTIONS];

/// Time between two syncs of a slow disk, in which its workers notice that it has returned.
const SLOW_GAP: Duration = Duration::from_millis(25);

/// A disk that completes each sync only after a while, and so never counts as stalled.
struct SlowDisk {
    node: u64,
    sync_time: Duration,
    until: Duration,
}

pub(super) struct Schedule {
    random: Random,
    /// The time of the next hang, or `None` if this seed has none.
    next: Option<Duration>,
    slow: Option<SlowDisk>,
}

impl Schedule {
    pub(super) fn new(world: &World, shape: &SimulationConfig) -> Self {
        let random = Random::new(world.seed, "hangs");
        let has_hangs = shape.has_hanging_disks && random.chance(60);
        Self {
            next: has_hangs.then(|| random.millis(500, 5_000)),
            slow: None,
            random,
        }
    }
}

impl Faults {
    pub(super) fn step_hangs(&mut self) {
        let now = self.world.now();
        let is_due = |next: Duration| next.max(self.features.exclusive_until) <= now;
        if !self.hangs.next.is_some_and(is_due) || !self.world.formed() {
            return;
        }
        self.hangs.slow.take_if(|slow| slow.until <= now);
        if self.hangs.slow.is_none() && self.hangs.random.chance(30) {
            let random = &self.hangs.random;
            self.hangs.slow = Some(SlowDisk {
                node: 1 + random.below(self.nodes()),
                sync_time: random.millis(100, 1_500),
                until: now + random.millis(3_000, 10_000),
            });
            self.world.count(SLOW);
        }
        match self.hangs.slow {
            Some(SlowDisk {
                node, sync_time, ..
            }) => {
                self.hangs.next = Some(now + sync_time + SLOW_GAP);
                self.machine(node).set_hang(Some(Hang::AllSyncs));
                self.schedule(sync_time, Action::ResumeDisk(node));
            }
            None => self.hang_a_disk(now),
        }
    }

    fn hang_a_disk(&mut self, now: Duration) {
        let random = &self.hangs.random;
        let leader = self.leader().filter(|_| random.chance(70));
        let node = leader.unwrap_or_else(|| 1 + random.below(self.nodes()));
        let hang = *random.pick(&Hang::ALL);
        let time = random.millis(1_000, 9_000);
        self.hangs.next = Some(now + time + random.millis(1_000, 5_000));
        self.machine(node).set_hang(Some(hang));
        self.world.count(HANGING);
        self.schedule(time, Action::ResumeDisk(node));
    }
}
