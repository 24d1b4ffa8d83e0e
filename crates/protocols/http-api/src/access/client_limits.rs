//! Per-address limits on connections, request rate and request body memory, which keep one client
//! from starving the others.
//!
//! IPv6 addresses are grouped by their /64 prefix, because one client usually controls a whole
//! network. Clients behind the same NAT or proxy share their limits.

use crate::CallerLimits;
use sqlrep_access::AuthCache;
use sqlrep_env::{Lock, MemoryBudget};
use sqlrep_service::gate::Denial;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// Number of tracked addresses above which addresses without an open connection are evicted.
const IDLE_MAX: usize = 4096;

/// Burst size of the rate limiter: a client may send this much time's worth of requests at once.
const BURST: Duration = Duration::from_secs(1);

struct AddressState {
    connections: usize,
    bodies: Arc<MemoryBudget>,
    /// Token bucket: the number of available requests, and the time of its last update.
    bucket: (f64, Instant),
}

/// Tracks the resource usage of each client address.
pub(crate) struct ClientLimiter {
    limits: CallerLimits,
    /// Connection limits for a loopback address and for any other address.
    connections_max: [usize; 2],
    bodies_bytes_max: usize,
    addresses: Lock<BTreeMap<IpAddr, AddressState>>,
}

/// The state of one connection. It holds one of its address's connection slots until it is dropped.
pub(crate) struct ConnectionPermit {
    limiter: Arc<ClientLimiter>,
    /// The address that the limits are counted for.
    address: IpAddr,
    /// The client's own address.
    pub(crate) client: IpAddr,
    /// The client as the activity shows it, without a user.
    pub(crate) caller: sqlrep_service::monitor::Caller,
    pub(crate) bodies: Arc<MemoryBudget>,
    pub(crate) auth_cache: AuthCache,
    /// The reason why the owner of the connection gets only probes and metrics.
    pub(crate) denial: Option<Denial>,
    /// Whether the connection's last response is a change stream.
    pub(crate) is_streaming: AtomicBool,
}

fn limit_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            let network = address.to_bits() & !u128::from(u64::MAX);
            Ipv6Addr::from_bits(network).into()
        }
        address => address,
    }
}

impl ClientLimiter {
    pub(crate) fn new(
        limits: CallerLimits,
        connections_max: usize,
        bodies_bytes_max: usize,
    ) -> Arc<Self> {
        let remote_default = (connections_max / 4 * 3).max(1);
        Arc::new(Self {
            connections_max: [connections_max, remote_default]
                .map(|limit| limits.connections_max.unwrap_or(limit)),
            bodies_bytes_max: limits.bodies_bytes_max.unwrap_or(bodies_bytes_max),
            limits,
            addresses: Lock::default(),
        })
    }

    fn addresses(&self) -> MutexGuard<'_, BTreeMap<IpAddr, AddressState>> {
        self.addresses.lock()
    }

    /// Admits a connection, or returns `None` if its address has reached the connection limit.
    pub(crate) fn admit(self: &Arc<Self>, client: IpAddr) -> Option<ConnectionPermit> {
        let address = limit_key(client);
        let mut addresses = self.addresses();
        if addresses.len() > IDLE_MAX {
            addresses.retain(|_, caller| caller.connections > 0);
        }
        let caller = addresses.entry(address).or_insert_with(|| AddressState {
            connections: 0,
            bodies: MemoryBudget::new(self.bodies_bytes_max),
            bucket: (f64::INFINITY, Instant::now()),
        });
        let [loopback, remote] = self.connections_max;
        let limit = match address.is_loopback() {
            true => loopback,
            false => remote,
        };
        if caller.connections >= limit {
            return None;
        }
        caller.connections += 1;
        Some(ConnectionPermit {
            limiter: self.clone(),
            address,
            client: client.to_canonical(),
            caller: sqlrep_service::monitor::Caller::default(),
            bodies: caller.bodies.clone(),
            auth_cache: AuthCache::default(),
            denial: None,
            is_streaming: AtomicBool::new(false),
        })
    }
}

impl ConnectionPermit {
    /// Counts one request against the address's rate limit. Returns `false` if the limit is
    /// exceeded.
    pub(crate) fn check_rate_limit(&self) -> bool {
        let Some(rate) = self.limiter.limits.requests_per_second else {
            return true;
        };
        let (rate, now) = (f64::from(rate), Instant::now());
        let mut addresses = self.limiter.addresses();
        let Some(caller) = addresses.get_mut(&self.address) else {
            return true;
        };
        let (tokens, at) = caller.bucket;
        let limit = rate * BURST.as_secs_f64();
        let tokens = (tokens + (now - at).as_secs_f64() * rate).min(limit);
        let is_allowed = tokens >= 1.0;
        caller.bucket = (if is_allowed { tokens - 1.0 } else { tokens }, now);
        is_allowed
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        if let Some(caller) = self.limiter.addresses().get_mut(&self.address) {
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
        let limiter = ClientLimiter::new(CallerLimits::default(), 8, 100);
        let first: Vec<ConnectionPermit> = std::iter::from_fn(|| limiter.admit(ONE)).collect();
        assert_eq!(first.len(), 6);
        assert!(limiter.admit(OTHER).is_some());
        drop(first);
        assert!(limiter.admit(ONE).is_some());
    }

    #[test]
    fn a_local_proxy_may_use_all_connections_in_either_family() {
        for local in ["127.0.0.1", "::ffff:127.0.0.1", "::1"] {
            let limiter = ClientLimiter::new(CallerLimits::default(), 8, 100);
            let permits = std::iter::from_fn(|| limiter.admit(local.parse().unwrap()));
            assert_eq!(Vec::from_iter(permits).len(), 8, "{local}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_rate_limited_per_address() {
        let limits = CallerLimits {
            requests_per_second: Some(10),
            ..CallerLimits::default()
        };
        let limiter = ClientLimiter::new(limits, 8, 100);
        let (one, again) = (limiter.admit(ONE).unwrap(), limiter.admit(ONE).unwrap());
        let sent =
            |permit: &ConnectionPermit| (0..100).filter(|_| permit.check_rate_limit()).count();
        assert_eq!((sent(&one), sent(&again)), (10, 0));
        assert_eq!(sent(&limiter.admit(OTHER).unwrap()), 10);
        tokio::time::advance(BURST / 2).await;
        assert_eq!(sent(&again), 5);
        tokio::time::advance(BURST * 100).await;
        assert_eq!(sent(&one), 10);
    }

    #[test]
    fn ipv6_addresses_in_one_network_share_limits() {
        let address = |text: &str| limit_key(text.parse().unwrap());
        assert_eq!(address("2001:db8::1"), address("2001:db8::ffff:0:0:2"));
        assert_ne!(address("2001:db8::1"), address("2001:db8:1::1"));
        assert_eq!(address("::ffff:10.0.0.1"), ONE);
    }

    #[test]
    fn idle_addresses_are_forgotten_and_connected_ones_keep_their_count() {
        let limiter = ClientLimiter::new(CallerLimits::default(), 2, 100);
        let _connected = limiter.admit(ONE).unwrap();
        for number in 0..3 * u32::try_from(IDLE_MAX).unwrap() {
            assert!(limiter.admit(Ipv4Addr::from_bits(number).into()).is_some());
            assert!(limiter.addresses().len() <= IDLE_MAX + 1);
        }
        assert!(limiter.admit(ONE).is_none());
    }
}
