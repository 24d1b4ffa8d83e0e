//! The lease with which one of several supervisors runs a program.
//! `docs/internals/decisions/0010-singletons.md` has the rules.

use std::net::SocketAddr;
use std::time::Duration;

use crate::Failure;

/// The environment variable that gives a program its generation, in decimal.
pub const GENERATION_VARIABLE: &str = "SQLREP_SINGLETON_GENERATION";

/// Maximum time that a node spends on one request.
pub const CALL_MAX: Duration = Duration::from_secs(3);

/// Returns the times after the sending of the last successful request at which the program must be
/// told to stop, and at which it must be killed.
#[must_use]
pub fn deadlines(lease: Duration) -> (Duration, Duration) {
    (lease * 75 / 100, lease * 85 / 100)
}

/// Checks the name of a singleton.
///
/// # Errors
///
/// Returns what a name must look like.
pub fn check_name(name: &str) -> Result<(), &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_valid = (1..=64).contains(&name.len()) && name.bytes().all(is_plain);
    (is_valid.then_some(())).ok_or("expected a name of 1 to 64 letters, digits, '.', '_' or '-'")
}

/// What a supervisor wants. Every request may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A new generation with a lease of this many milliseconds. Its program must not be running.
    Acquire(u32),
    /// More time for this generation.
    Renew(u64),
    /// The end of its lease, and of its place among the standbys. Its program must not be running.
    Release,
    /// A [`Reply::Standing`]. It never grants the lease. Release 0.1.5 responds as incompatible,
    /// and so does a node whose leader runs that release.
    Watch(Watch),
    /// The node's advertised Raft address. Release 0.1.5 responds as incompatible.
    Locate,
}

/// What a supervisor tells the leader about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watch {
    /// Where its program accepts connections while it runs.
    pub address: Option<SocketAddr>,
    /// The time since its start, if it wants to take over.
    pub age_ms: Option<u64>,
    /// Whether the leader may wait until it has news.
    pub waits: bool,
    /// The generation that it believes to be active.
    pub seen: Option<u64>,
    /// Whether it knows the address of that generation.
    pub has_seen_address: bool,
}

/// The instance that has the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incumbent {
    /// The number of this start of the program.
    pub generation: u64,
    /// The name of its supervisor's node.
    pub node: String,
    /// Its address, if the current leader has heard of one.
    pub address: Option<SocketAddr>,
}

/// A supervisor's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The name of the singleton.
    pub name: String,
    /// A random number that identifies the supervisor.
    pub holder: u64,
    /// What it wants.
    pub action: Action,
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The supervisor has the lease, with this generation.
    Granted(u64),
    /// A supervisor on the node of this name has the lease.
    Taken(String),
    /// The supervisor's generation has ended.
    Ended,
    /// The state of the singleton.
    Standing {
        /// The instance of another supervisor.
        other: Option<Incumbent>,
        /// Whether it is the supervisor's turn to acquire the lease.
        is_due: bool,
    },
    /// The node's host and port.
    Located(String),
    /// The request may or may not have had an effect.
    Failed(Failure),
}
