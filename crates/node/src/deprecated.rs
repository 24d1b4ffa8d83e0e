//! Deprecated aliases of renamed public items.
#![allow(
    clippy::missing_errors_doc,
    reason = "errors are documented under the new names"
)]

use crate::recovery::{Survivor, Suspect, crashing_entry, force_new_cluster, skip_entry};
use crate::{JoinState, NodeError, Platform};
use sqlrep_core::LogIndex;
use std::path::Path;

/// Renamed to [`JoinState`].
#[deprecated(note = "renamed to `JoinState`")]
pub type Entering = JoinState;

/// Renamed to [`Platform`].
#[deprecated(note = "renamed to `Platform`")]
pub type Surroundings = Platform;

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
