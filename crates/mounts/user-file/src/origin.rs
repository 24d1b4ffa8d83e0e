//! Records which cluster an exported or restored file came from, so that a new cluster that loads
//! the file may take that cluster's markers.
//!
//! The record is an extended attribute, so it follows a renamed file and leaves the contents
//! unchanged. A failure isn't an error: the file's origin is then unknown, which a mount rejects.

#[cfg(any(target_os = "linux", target_os = "macos"))]
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::path::Path;

#[cfg(any(target_os = "linux", target_os = "macos"))]
const ATTRIBUTE: &str = "user.sqlrep.cluster";

#[cfg(any(target_os = "linux", target_os = "macos"))]
pub fn record(file: &Path, cluster: u64) {
    let text = format!("{cluster:016x}");
    if let Err(error) = setxattr(file, ATTRIBUTE, text.as_bytes(), XattrFlags::empty()) {
        tracing::debug!(%error, "failed to record the origin of the file");
    }
}

#[cfg(any(target_os = "linux", target_os = "macos"))]
pub fn of(file: &Path) -> Option<u64> {
    let mut value = [0; 16];
    let length = getxattr(file, ATTRIBUTE, &mut value[..]).ok()?;
    let text = str::from_utf8(&value[..length]).ok()?;
    u64::from_str_radix(text, 16).ok()
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
pub fn record(_: &Path, _: u64) {}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
pub fn of(_: &Path) -> Option<u64> {
    None
}
