//! Keeps the allocator from retaining memory that `--memory` doesn't account for.
//!
//! The binary chooses the allocator, so it also supplies the function that configures it.

use std::io;
use std::sync::OnceLock;

type Release = fn() -> io::Result<()>;

static RELEASE: OnceLock<Release> = OnceLock::new();

/// Sets the function that makes the allocator release freed pages. Only the first call counts.
#[doc(hidden)]
pub fn set_page_release(release: Release) {
    RELEASE.get_or_init(|| release);
}

pub(super) fn release_freed_pages() {
    if let Some(Err(error)) = RELEASE.get().map(|release| release()) {
        tracing::warn!(%error, "failed to configure the allocator; the node may exceed --memory");
    }
}
