//! Keeps the allocator from retaining memory that `--memory` doesn't account for.
//!
//! The binary chooses the allocator, so it also supplies the function that configures it.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

type Release = fn(Duration) -> io::Result<()>;

/// Up to this limit, no freed page is kept.
const SMALLEST_LIMIT_BYTES: u64 = 128 << 20;

/// The memory above that limit for which freed pages are kept one millisecond longer. Large writes
/// free less than this in a millisecond.
const BYTES_PER_MILLISECOND: u64 = 2 << 20;

/// A longer time saves hardly any more page faults.
const REUSE_TIME_MAX: Duration = Duration::from_secs(1);

static RELEASE: OnceLock<Release> = OnceLock::new();

/// Sets the function that makes the allocator release freed pages. Only the first call counts.
#[doc(hidden)]
pub fn set_page_release(release: Release) {
    RELEASE.get_or_init(|| release);
}

/// Returns for how long freed pages can be reused. Without any such time, the kernel maps and
/// zeroes every buffer of a large write again, which doubles its CPU time.
fn reuse_time(limit_bytes: u64) -> Duration {
    let spare_bytes = limit_bytes.saturating_sub(SMALLEST_LIMIT_BYTES);
    Duration::from_millis(spare_bytes / BYTES_PER_MILLISECOND).min(REUSE_TIME_MAX)
}

pub(super) fn release_freed_pages(limit_bytes: u64) {
    let time = reuse_time(limit_bytes);
    if let Some(Err(error)) = RELEASE.get().map(|release| release(time)) {
        tracing::warn!(%error, "failed to configure the allocator; the node may exceed --memory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_limit_keeps_freed_pages_for_longer() {
        let milliseconds = |mebibytes: u64| reuse_time(mebibytes << 20).as_millis();
        assert_eq!(
            [128, 256, 512, 65_536].map(milliseconds),
            [0, 64, 192, 1000]
        );
    }
}
