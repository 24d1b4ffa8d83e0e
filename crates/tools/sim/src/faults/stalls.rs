//! Faults that only delay: held connections and frozen processes. They have their own schedule,
//! because it takes many of them to hit the moment between an election and its news.

use super::Faults;
use crate::hosts::{Freeze, Hosts};
use crate::machine::name;
use crate::random::Random;
use crate::valves::Stall;
use crate::world::World;
use std::time::Duration;

const HELD: &str = "held directions";
const STALLED: &str = "stalled connections of a node";
const STOPPED: &str = "frozen process";
const SUSPENDED: &str = "suspended machine";

pub(crate) const KINDS: [&str; 4] = [HELD, STALLED, STOPPED, SUSPENDED];

pub(super) struct Schedule {
    random: Random,
    /// The time of the next stall, or `None` if this seed has none.
    next: Option<Duration>,
    /// Whether the ordinary faults wait for the end of a stall.
    is_exclusive: bool,
}

impl Schedule {
    pub(super) fn new(world: &World) -> Self {
        let random = Random::new(world.seed, "stalls");
        Self {
            next: random.chance(50).then(|| random.millis(500, 3_000)),
            is_exclusive: random.chance(50),
            random,
        }
    }
}

impl Faults {
    pub(super) fn step_stalls(&mut self, sim: &mut Hosts) {
        let (now, random) = (self.world.now(), &self.stalls.random);
        let is_due = |next: Duration| next.max(self.features.exclusive_until) <= now;
        if !self.stalls.next.is_some_and(is_due) || !self.world.formed() {
            return;
        }
        let leader = self.leader().filter(|_| random.chance(80));
        let node = leader.unwrap_or_else(|| 1 + random.below(self.nodes()));
        // Around the time that an election takes.
        let time = random.millis(200, *random.pick(&[1_200, 2_500]));
        let kind = *random.pick(&[HELD, STALLED, STALLED, STALLED, STOPPED, SUSPENDED]);
        self.world.note(format_args!("{kind} {node} for {time:?}"));
        self.world.count(kind);
        let period = || now + random.millis(0, 100)..now + time + random.millis(0, 600);
        match kind {
            HELD => sim.valves.hold_some(*random.pick(&[10, 30, 60]), 2_500),
            STALLED => sim.valves.stall(Stall {
                machine: sim.lookup(name(node)),
                incoming: period(),
                outgoing: period(),
                spread_ms: *random.pick(&[30, 150, 600]),
            }),
            STOPPED => sim.freeze(node, Freeze::Stopped, time),
            _ => sim.freeze(node, Freeze::Suspended, time),
        }
        self.stalls.next = Some(now + time + random.millis(500, 2_000));
        if self.stalls.is_exclusive {
            self.next = self.next.max(now + time + random.millis(500, 4_000));
        }
    }
}
