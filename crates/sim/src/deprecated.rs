//! Old names of public items.

/// The old name of [`DifferentialReport`](crate::DifferentialReport).
#[deprecated(note = "renamed to `DifferentialReport`")]
pub type Compared = crate::DifferentialReport;

/// The old name of [`CLIENT_FAULTS`](crate::CLIENT_FAULTS).
#[deprecated(note = "renamed to `CLIENT_FAULTS`")]
pub const OF_CLIENTS: &[&str] = crate::CLIENT_FAULTS;

/// The old name of [`EXPECTED_PANIC`](crate::EXPECTED_PANIC).
#[deprecated(note = "renamed to `EXPECTED_PANIC`")]
pub const PROVOKED: &str = crate::EXPECTED_PANIC;
