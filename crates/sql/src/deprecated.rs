//! Former names of public items.

/// Former name of [`StatementSplitter`](crate::StatementSplitter).
#[deprecated(note = "renamed to `StatementSplitter`")]
pub type Ends = crate::StatementSplitter;
