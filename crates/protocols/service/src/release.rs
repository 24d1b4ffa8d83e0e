//! The commit from which the running program was built.
//!
//! The program sets the commit at startup. A constant would make every commit recompile all crates
//! that depend on this one.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the full hash of the commit, which is empty if unknown. Only the first call counts.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the full hash of the commit, if it is known.
#[must_use]
pub fn commit() -> Option<&'static str> {
    COMMIT.get().copied().filter(|commit| !commit.is_empty())
}

/// Appends the abbreviated commit to a version, as the build metadata of semantic versioning.
#[must_use]
pub fn with_commit(version: &str) -> String {
    match commit() {
        Some(commit) => format!("{version}+{commit:.7}"),
        None => version.to_owned(),
    }
}
