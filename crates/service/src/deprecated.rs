//! Former names of public items, kept so that existing code still compiles.

use crate::Response;

#[doc(hidden)]
pub use crate::ByteStream as Pieces;

#[doc(hidden)]
pub use crate::InvalidSessionId as NoSessionId;

/// Former name of [`Response`].
#[deprecated(note = "renamed to `Response`")]
pub type Answer = Response;

#[doc(hidden)]
pub use crate::MetricValue as Measured;
