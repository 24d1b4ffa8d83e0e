//! Holds back single directions of single connections, as the retransmissions of TCP do. No data is
//! lost or reordered within a direction.

use crate::random::Random;
use crate::world::World;
use sqlrep_env::Lock;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Interval at which held data looks for an early end of its fault.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// One direction of one connection.
pub(crate) struct Valve {
    world: World,
    from: SocketAddr,
    to: SocketAddr,
    closed: Lock<Range<Duration>>,
}

impl Valve {
    pub(crate) async fn wait_until_open(&self) {
        loop {
            let (closed, now) = (self.closed.lock().clone(), self.world.now());
            if !closed.contains(&now) {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL.min(closed.end - now)).await;
        }
    }
}

/// A period in which all connections of a machine are held back, including new ones.
pub(crate) struct Stall {
    pub(crate) machine: IpAddr,
    pub(crate) incoming: Range<Duration>,
    pub(crate) outgoing: Range<Duration>,
    /// Each direction of each connection continues up to this much later.
    pub(crate) spread_ms: u64,
}

/// The valves of all open connections.
pub(crate) struct Valves {
    world: World,
    random: Random,
    all: Lock<Vec<Weak<Valve>>>,
    stall: Lock<Option<Stall>>,
}

impl Valves {
    pub(crate) fn new(world: &World) -> Self {
        Self {
            world: world.clone(),
            random: Random::new(world.seed, "valves"),
            all: Lock::default(),
            stall: Lock::default(),
        }
    }

    pub(crate) fn add(&self, from: SocketAddr, to: SocketAddr) -> Arc<Valve> {
        let (world, closed) = (self.world.clone(), Lock::default());
        let valve = Arc::new(Valve {
            world,
            from,
            to,
            closed,
        });
        self.apply_stall(&valve);
        let mut all = self.all.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&valve));
        valve
    }

    fn list(&self) -> Vec<Arc<Valve>> {
        self.all.lock().iter().filter_map(Weak::upgrade).collect()
    }

    fn close(&self, valve: &Valve, period: Range<Duration>) {
        if self.world.now() < period.end {
            let Valve { from, to, .. } = valve;
            self.world
                .note(format_args!("{from} to {to} is held during {period:?}"));
            *valve.closed.lock() = period;
        }
    }

    fn apply_stall(&self, valve: &Valve) {
        let Some(stall) = &*self.stall.lock() else {
            return;
        };
        for (end, period) in [(valve.to, &stall.incoming), (valve.from, &stall.outgoing)] {
            if end.ip() == stall.machine {
                self.close(
                    valve,
                    period.start..period.end + self.random.millis(0, stall.spread_ms),
                );
            }
        }
    }

    pub(crate) fn stall(&self, stall: Stall) {
        *self.stall.lock() = Some(stall);
        self.list().iter().for_each(|valve| self.apply_stall(valve));
    }

    /// Holds each direction with a probability of `percent`, for up to `time_ms`.
    pub(crate) fn hold_some(&self, percent: u64, time_ms: u64) {
        let now = self.world.now();
        for valve in self.list().iter().filter(|_| self.random.chance(percent)) {
            self.close(valve, now..now + self.random.millis(1, time_ms));
        }
    }

    pub(crate) fn open_all(&self) {
        *self.stall.lock() = None;
        for valve in self.list() {
            *valve.closed.lock() = Range::default();
        }
    }
}
