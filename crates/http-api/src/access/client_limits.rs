//! Per-address limits on connections, request rate and request body memory, which keep one client
//! from starving the others.
//!
//! IPv6 addresses are grouped by their /64 prefix, because one client usually controls a whole
//! network. Clients behind the same NAT or proxy share their limits.

use sqlrep_access::Admitted;
use sqlrep_env::Room;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Number of tracked addresses above which those without an open connection are evicted.
const IDLE_MAX: usize = 4096;

/// Burst size of the rate limiter: a client may send this much time's worth of requests at once.
const BURST: Duration = Duration::from_secs(1);

/// Limits that apply to each client IP address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallerLimits {
    /// Maximum number of concurrent connections. `None` allows three quarters of the server's
    /// limit, or the whole limit for a loopback address, which may be a local proxy.
    pub connections_max: Option<usize>,
    /// Maximum average request rate, which is also the burst size. `None` means unlimited.
    pub requests_per_second: Option<u32>,
    /// Maximum total size of the request bodies in flight. With `None`, only the server-wide limit
    /// applies.
    pub bodies_bytes_max: Option<usize>,
}

struct Caller {
    connections: usize,
    bodies: Arc<Room>,
    /// Token bucket: the number of available requests, and the time of its last update.
    allowance: (f64, Instant),
}

/// Tracks the resource usage of each client address.
pub(crate) struct Callers {
    limits: CallerLimits,
    /// Connection limits for a loopback address and for any other address.
    connections_max: [usize; 2],
    bodies_bytes_max: usize,
    known: Mutex<BTreeMap<IpAddr, Caller>>,
}

/// The state of one connection. It holds one of its address's connection slots until it is dropped.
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
        // Poisoning is harmless: no update under this lock can panic halfway.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Admits a connection, or returns `None` if its address has reached the connection limit.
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
    /// Counts one request against the address's rate limit. Returns `false` if the limit is
    /// exceeded.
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
    fn one_address_cannot_use_all_connections() {
        let callers = Callers::new(CallerLimits::default(), 8, 100);
        let first: Vec<Visit> = std::iter::from_fn(|| callers.enter(ONE)).collect();
        assert_eq!(first.len(), 6);
        assert!(callers.enter(OTHER).is_some());
        drop(first);
        assert!(callers.enter(ONE).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_rate_limited_per_address() {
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
    fn ipv6_addresses_in_one_network_share_limits() {
        let address = |text: &str| counted(text.parse().unwrap());
        assert_eq!(address("2001:db8::1"), address("2001:db8::ffff:0:0:2"));
        assert_ne!(address("2001:db8::1"), address("2001:db8:1::1"));
        assert_eq!(address("::ffff:10.0.0.1"), ONE);
    }
}
