//! Former names of public items, kept so that existing code still compiles.

use crate::{MetricValue, Response};

#[doc(hidden)]
pub use crate::ByteStream as Pieces;

#[doc(hidden)]
pub use crate::InvalidSessionId as NoSessionId;

/// Former name of [`Response`].
#[deprecated(note = "renamed to `Response`")]
pub type Answer = Response;

/// Former name of [`MetricValue`].
#[deprecated(note = "renamed to `MetricValue`")]
pub type Measured = MetricValue;
