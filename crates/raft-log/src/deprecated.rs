//! Deprecated aliases for renamed items.

use crate::{LogSummary, VoteSummary};

/// Former name of [`LogSummary`].
#[deprecated(note = "renamed to `LogSummary`")]
pub type LogFound = LogSummary;

/// Former name of [`VoteSummary`].
#[deprecated(note = "renamed to `VoteSummary`")]
pub type VoteFound = VoteSummary;
