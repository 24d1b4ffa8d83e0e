//! Disks that pause or hang during the other faults. `disk_trial` tests them alone.

use super::{Action, Faults};
use crate::config::SimulationConfig;
use crate::hanging::Hang;
use crate::random::Random;
use crate::world::World;
use std::time::Duration;

pub(crate) const HANGING: &str = "hanging disk among other faults";

pub(super) struct Schedule {
    random: Random,
    /// The time of the next hang, or `None` if this seed has none.
    next: Option<Duration>,
}

impl Schedule {
    pub(super) fn new(world: &World, shape: &SimulationConfig) -> Self {
        let random = Random::new(world.seed, "hangs");
        let has_hangs = shape.has_hanging_disks && random.chance(60);
        Self {
            next: has_hangs.then(|| random.millis(500, 5_000)),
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
