//! Configuration of the HTTP server.

use sqlrep_access::{JwtKeys, Tls, Users};
use sqlrep_service::gate::OwnerCheck;
use sqlrep_service::{Admin, Database};
use std::sync::Arc;
use std::time::Duration;

/// The rqlite version whose API is implemented. It is sent as `X-Rqlite-Version`, which clients use
/// to select features.
pub(crate) const API_VERSION: &str = "v10.2.7";

/// The sqlrep version.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Security settings, limits and timeouts of the HTTP server.
#[derive(Clone, Debug)]
pub struct Options {
    /// Value of `Access-Control-Allow-Origin`. The default, `None`, rejects cross-origin browser
    /// requests.
    pub allow_origin: Option<String>,
    /// TLS configuration. The default, `None`, serves unencrypted HTTP.
    pub tls: Option<Tls>,
    /// Users and their permissions. The default, `None`, disables authentication.
    pub users: Option<Arc<Users>>,
    /// Timeout for a write that has no `timeout` parameter. The default, `None`, uses the node's
    /// timeout of 30 s.
    pub apply_timeout: Option<Duration>,
    /// Batching options for writes with the `queue` parameter.
    pub queue: QueueOptions,
    /// Maximum size of one request body. Default: 192 MiB, which fits the JSON encoding of the
    /// largest request that a cluster accepts by default (128 MiB).
    pub body_bytes_max: usize,
    /// Maximum total size of all request bodies in flight. Requests beyond the limit get 429.
    /// Default: 192 MiB, which fits one maximum-size body or 24 bodies of 8 MiB. A higher limit
    /// allows more concurrent bulk loads.
    pub bodies_bytes_max: usize,
    /// Maximum total size of the responses larger than 64 KiB that clients haven't read yet. A
    /// query whose response doesn't fit gets 429. Default: 192 MiB, which fits a few maximum-size
    /// responses.
    pub responses_bytes_max: usize,
    /// Maximum combined size of request bodies and responses. Default: 192 MiB.
    pub traffic_bytes_max: usize,
    /// Maximum combined number of statements and parameters in one request. They take more memory
    /// once parsed than in the body. Default: 4,194,304, or about 250 MiB. A lower limit saves
    /// memory but restricts the size of bulk loads.
    pub items_max: usize,
    /// Maximum number of concurrent connections. Further connections get 503. Each connection uses
    /// a file descriptor. Default: 4096.
    pub connections_max: usize,
    /// Limits for each client address.
    pub caller: CallerLimits,
    /// Timeout for receiving a request's headers, including the idle time before the request. The
    /// default of 120 s is longer than the idle timeouts of common clients, so that the client
    /// closes first and never sends a request on a closing connection.
    pub header_timeout: Duration,
    /// Time within which the next 256 KiB of a request body, or its remainder, must arrive.
    /// Default: 30 s.
    pub body_timeout: Duration,
    /// Time within which a client must read the next 256 KiB of a response before its connection is
    /// closed. Default: 30 s.
    pub write_timeout: Duration,
    /// Timeout for operations that wait for other nodes, if the request has no `timeout` parameter.
    /// Default: 30 s.
    pub members_timeout: Duration,
}

impl Options {
    /// Returns whether clients need a password, a certificate, or a token for these `jwt_keys`.
    #[must_use]
    pub fn authenticates(&self, jwt_keys: Option<&JwtKeys>) -> bool {
        let requires_certificate = self.tls.as_ref().is_some_and(Tls::authenticates);
        self.users.is_some() || jwt_keys.is_some() || requires_certificate
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            allow_origin: None,
            tls: None,
            users: None,
            apply_timeout: None,
            queue: QueueOptions::default(),
            body_bytes_max: 192 << 20,
            bodies_bytes_max: 192 << 20,
            responses_bytes_max: 192 << 20,
            traffic_bytes_max: 192 << 20,
            items_max: 4 << 20,
            connections_max: 4096,
            caller: CallerLimits::default(),
            header_timeout: Duration::from_secs(120),
            body_timeout: Duration::from_secs(30),
            write_timeout: Duration::from_secs(30),
            members_timeout: Duration::from_secs(30),
        }
    }
}

/// Options for queued writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueOptions {
    /// Capacity of the queue in requests. Further requests wait for a free slot. Default: 1024, as
    /// in rqlite.
    pub requests_max: usize,
    /// Maximum number of requests in one batch. Default: 128.
    pub batch_requests_max: usize,
    /// Maximum time to wait for more requests before a batch is written. Default: 50 ms.
    pub gather_max: Duration,
    /// Whether each request is a transaction, as if it had the `transaction` parameter. Default:
    /// false.
    pub transaction: bool,
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self {
            requests_max: 1024,
            batch_requests_max: 128,
            gather_max: Duration::from_millis(50),
            transaction: false,
        }
    }
}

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

/// Access control settings in addition to those in [`Options`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct AccessOptions {
    /// Public host names, with or without a port, under which clients may call a server that
    /// doesn't authenticate them. `*` allows all names.
    pub allowed_hosts: Vec<String>,
    /// Whether clients that don't look like a browser may use any host name, as with rqlite.
    pub checks_only_browsers: bool,
    /// Limits the local users who get more than probes and metrics. Default: `None`.
    pub owner_check: Option<OwnerCheck>,
    /// Keys that verify libSQL's JSON Web Tokens. With keys, clients must authenticate even if the
    /// server has no users. Default: `None`.
    pub jwt_keys: Option<Arc<JwtKeys>>,
    /// The domain below which a request's host name selects a database. Default: `None`.
    pub database_domain: Option<String>,
}

/// The services that the HTTP server exposes, and its options.
#[derive(Clone)]
pub struct Api {
    /// Executes queries and writes.
    pub database: Arc<dyn Database>,
    /// Provides status and cluster administration.
    pub admin: Arc<dyn Admin>,
    /// Server options.
    pub options: Options,
}
