//! Deprecated aliases of renamed functions.
#![allow(
    clippy::missing_errors_doc,
    reason = "errors are documented under the new names"
)]

use super::entries::{Suspect, crashing_entry, skip_entry};
use super::new_cluster::{Survivor, force_new_cluster};
use crate::NodeError;
use sqlrep_core::LogIndex;
use std::path::Path;

/// Renamed to [`crashing_entry`].
#[deprecated(note = "renamed to `crashing_entry`")]
pub fn named(directory: &Path) -> Result<Option<Suspect>, NodeError> {
    crashing_entry(directory)
}

/// Renamed to [`skip_entry`].
#[deprecated(note = "renamed to `skip_entry`")]
pub fn pass_over(directory: &Path, index: LogIndex) -> Result<Suspect, NodeError> {
    skip_entry(directory, index)
}

/// Renamed to [`force_new_cluster`].
#[deprecated(note = "renamed to `force_new_cluster`")]
pub fn survive(directory: &Path) -> Result<Survivor, NodeError> {
    force_new_cluster(directory)
}
