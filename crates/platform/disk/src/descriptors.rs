//! The process's limit on open files, and the part of it that connections can't use.
//!
//! A new descriptor always gets the lowest free number. A listener that closes every connection
//! with a high number therefore leaves the high numbers to files, without counting anything, and
//! whatever other listeners the process has:
//!
//! ```text
//!   0                               limit - reserve         limit - reserve / 2        limit
//!   ├─ clients, other nodes, files ─┼─ other nodes, files ──┼─ files, outgoing links ──┤
//! ```

use std::sync::OnceLock;

/// The soft limit before [`raise_limit`] changed it.
static INHERITED: OnceLock<u64> = OnceLock::new();

/// Returns the number of descriptors that clients can't use.
#[must_use]
pub fn reserve() -> u64 {
    reserve_of(system::soft_limit())
}

fn reserve_of(limit: u64) -> u64 {
    (limit / 4).clamp(128, 1024).min(limit / 2)
}

/// Returns whether a client's new connection may stay open.
pub fn admits_client(socket: &impl system::Socket) -> bool {
    let limit = system::soft_limit();
    system::number(socket) < limit - reserve_of(limit)
}

/// Returns whether a new connection to the Raft port may stay open.
pub fn admits_peer(socket: &impl system::Socket) -> bool {
    let limit = system::soft_limit();
    system::number(socket) < limit - reserve_of(limit) / 2
}

/// Returns whether a file that is opened now on behalf of a client may stay open.
#[must_use]
pub fn admits_client_file() -> bool {
    #[cfg(unix)]
    return std::fs::File::open("/dev/null").is_ok_and(|probe| admits_client(&probe));
    #[cfg(windows)]
    return true;
}

/// Raises the soft limit as far as the system allows. If it allows no more, the limit stays.
pub fn raise_limit() {
    let inherited = system::soft_limit();
    // Linux accepts the first value by default. macOS may accept only the second one.
    let mut targets = [1 << 20, 10_240].into_iter();
    if targets.any(|target| system::raise_soft_limit(target).is_ok())
        && system::soft_limit() > inherited
    {
        INHERITED.get_or_init(|| inherited);
    }
}

/// Returns a script for `sh -c` that runs `script` with the limit that this process inherited. A
/// program that uses `select` fails with descriptors above 1023.
#[must_use]
pub fn with_inherited_limit(script: &str) -> String {
    match INHERITED.get() {
        Some(limit) => format!("ulimit -S -n {limit}; {script}"),
        None => script.to_owned(),
    }
}

#[cfg(unix)]
mod system {
    use rustix::process::{Resource, getrlimit, setrlimit};
    pub(super) use std::os::fd::AsRawFd as Socket;

    pub(super) fn number(socket: &impl Socket) -> u64 {
        socket.as_raw_fd().unsigned_abs().into()
    }

    pub(super) fn soft_limit() -> u64 {
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
    }

    pub(super) fn raise_soft_limit(target: u64) -> std::io::Result<()> {
        let mut limits = getrlimit(Resource::Nofile);
        let target = target.min(limits.maximum.unwrap_or(u64::MAX));
        limits.current = limits.current.map(|current| current.max(target));
        Ok(setrlimit(Resource::Nofile, limits)?)
    }
}

/// Windows has no such limit.
#[cfg(windows)]
mod system {
    pub(super) use std::os::windows::io::AsRawSocket as Socket;

    pub(super) fn number(_: &impl Socket) -> u64 {
        0
    }

    pub(super) fn soft_limit() -> u64 {
        u64::MAX
    }

    pub(super) fn raise_soft_limit(_: u64) -> std::io::Result<()> {
        Ok(())
    }
}
