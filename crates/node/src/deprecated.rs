//! Deprecated aliases of renamed public items.

use crate::{JoinState, Platform};

/// Renamed to [`JoinState`].
#[deprecated(note = "renamed to `JoinState`")]
pub type Entering = JoinState;

/// Renamed to [`Platform`].
#[deprecated(note = "renamed to `Platform`")]
pub type Surroundings = Platform;
