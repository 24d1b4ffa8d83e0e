//! Deprecated aliases of renamed public items.

use crate::Platform;

#[doc(hidden)]
pub use crate::JoinState as Entering;

/// Renamed to [`Platform`].
#[deprecated(note = "renamed to `Platform`")]
pub type Surroundings = Platform;
