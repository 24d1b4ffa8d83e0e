//! Records which cluster an exported or restored file came from, so that a new cluster that loads
//! the file may take that cluster's markers.
//!
//! The record is an extended attribute, so it follows a renamed file and leaves the contents
//! unchanged. A failure isn't an error: the file's origin is then unknown, which a mount rejects.

#[cfg(target_os = "linux")]
use rustix::fs::{XattrFlags, getxattr, setxattr};
use sqlrep_core::ClusterId;
use std::path::Path;

#[cfg(target_os = "linux")]
const ATTRIBUTE: &str = "user.sqlrep.cluster";

#[cfg(target_os = "linux")]
pub(super) fn record(file: &Path, cluster: ClusterId) {
    let text = cluster.to_string();
    if let Err(error) = setxattr(file, ATTRIBUTE, text.as_bytes(), XattrFlags::empty()) {
        tracing::debug!(%error, "failed to record the origin of the file");
    }
}

#[cfg(target_os = "linux")]
pub(crate) fn origin_of(file: &Path) -> Option<ClusterId> {
    let mut value = [0; 16];
    let length = getxattr(file, ATTRIBUTE, &mut value[..]).ok()?;
    let text = str::from_utf8(&value[..length]).ok()?;
    u64::from_str_radix(text, 16).ok().map(ClusterId)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn record(_: &Path, _: ClusterId) {}

#[cfg(not(target_os = "linux"))]
pub(crate) fn origin_of(_: &Path) -> Option<ClusterId> {
    None
}
