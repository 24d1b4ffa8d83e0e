//! What one address may take of a node, so that no client keeps the others out: connections, requests a second, bytes of bodies.
//!
//! An IPv6 client has a whole network of addresses, so that its first 64 bits count. Who is behind one address with others shares its limits.

use sqlrep_access::Admitted;
use sqlrep_env::Room;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Addresses that are remembered without a connection.
const IDLE_MAX: usize = 4096;

/// What counts together: requests of one second may come at once.
const BURST: Duration = Duration::from_secs(1);

/// What one address may take.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallerLimits {
    /// Connections at once. None: three quarters of all, and all from this machine, where proxies run.
    pub connections_max: Option<usize>,
    /// Requests a second, as a mean; as many may come at once. None: any.
    pub requests_per_second: Option<u32>,
    /// Bytes of bodies under way. None: as many as all together.
    pub bodies_bytes_max: Option<usize>,
}

struct Caller {
    connections: usize,
    bodies: Arc<Room>,
    /// Requests that it may send now, and when that was.
    allowance: (f64, Instant),
}

/// All addresses that call.
pub(crate) struct Callers {
    limits: CallerLimits,
    /// From this machine, and from any other.
    connections_max: [usize; 2],
    bodies_bytes_max: usize,
    known: Mutex<BTreeMap<IpAddr, Caller>>,
}

/// One connection's part of what its address takes.
pub(crate) struct Visit {
    callers: Arc<Callers>,
    address: IpAddr,
    pub(crate) bodies: Arc<Room>,
    pub(crate) admitted: Admitted,
}

fn counted(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let network = address.to_bits() & !u128::from(u64::MAX);
            Ipv6Addr::from_bits(network).into()
        }
        address => address,
    }
}

impl Callers {
    pub(crate) fn new(
        limits: CallerLimits,
        connections_max: usize,
        bodies_bytes_max: usize,
    ) -> Arc<Self> {
        let share = (connections_max / 4 * 3).max(1);
        Arc::new(Self {
            connections_max: [connections_max, share]
                .map(|most| limits.connections_max.unwrap_or(most)),
            bodies_bytes_max: limits.bodies_bytes_max.unwrap_or(bodies_bytes_max),
            limits,
            known: Mutex::default(),
        })
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<IpAddr, Caller>> {
        // Plain values only; nothing under this lock can panic half way.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets a connection in, unless its address has too many.
    pub(crate) fn enter(self: &Arc<Self>, address: IpAddr) -> Option<Visit> {
        let address = counted(address);
        let mut known = self.known();
        if known.len() > IDLE_MAX {
            known.retain(|_, caller| caller.connections > 0);
        }
        let caller = known.entry(address).or_insert_with(|| Caller {
            connections: 0,
            bodies: Room::new(self.bodies_bytes_max),
            allowance: (f64::INFINITY, Instant::now()),
        });
        let [from_here, from_others] = self.connections_max;
        let most = match address.is_loopback() {
            true => from_here,
            false => from_others,
        };
        if caller.connections >= most {
            return None;
        }
        caller.connections += 1;
        Some(Visit {
            callers: self.clone(),
            address,
            bodies: caller.bodies.clone(),
            admitted: Admitted::default(),
        })
    }
}

impl Visit {
    /// Whether its address may send one more request now.
    pub(crate) fn may_ask(&self) -> bool {
        let Some(rate) = self.callers.limits.requests_per_second else {
            return true;
        };
        let (rate, now) = (f64::from(rate), Instant::now());
        let mut known = self.callers.known();
        let Some(caller) = known.get_mut(&self.address) else {
            return true;
        };
        let (left, at) = caller.allowance;
        let most = rate * BURST.as_secs_f64();
        let left = (left + (now - at).as_secs_f64() * rate).min(most);
        let may = left >= 1.0;
        caller.allowance = (if may { left - 1.0 } else { left }, now);
        may
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        if let Some(caller) = self.callers.known().get_mut(&self.address) {
            caller.connections -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const ONE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

    #[test]
    fn one_address_leaves_room_for_others() {
        let callers = Callers::new(CallerLimits::default(), 8, 100);
        let first: Vec<Visit> = std::iter::from_fn(|| callers.enter(ONE)).collect();
        assert_eq!(first.len(), 6);
        assert!(callers.enter(OTHER).is_some());
        drop(first);
        assert!(callers.enter(ONE).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn requests_come_at_a_rate() {
        let limits = CallerLimits {
            requests_per_second: Some(10),
            ..CallerLimits::default()
        };
        let callers = Callers::new(limits, 8, 100);
        let (one, again) = (callers.enter(ONE).unwrap(), callers.enter(ONE).unwrap());
        let sent = |visit: &Visit| (0..100).filter(|_| visit.may_ask()).count();
        assert_eq!((sent(&one), sent(&again)), (10, 0));
        assert_eq!(sent(&callers.enter(OTHER).unwrap()), 10);
        tokio::time::advance(BURST / 2).await;
        assert_eq!(sent(&again), 5);
        tokio::time::advance(BURST * 100).await;
        assert_eq!(sent(&one), 10);
    }

    #[test]
    fn addresses_of_one_network_are_one() {
        let address = |text: &str| counted(text.parse().unwrap());
        assert_eq!(address("2001:db8::1"), address("2001:db8::ffff:0:0:2"));
        assert_ne!(address("2001:db8::1"), address("2001:db8:1::1"));
        assert_eq!(address("::ffff:10.0.0.1"), ONE);
    }
}
