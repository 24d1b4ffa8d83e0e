//! The classification of errors by whether the caller may retry. Every error type in the workspace
//! provides it.

/// Whether a failed operation can be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The operation did not take effect and never will. A retry may succeed.
    Safe,
    /// The operation may have taken effect, or may still do so. Retry only if a duplicate can be
    /// detected.
    Ambiguous,
    /// A retry would fail in the same way.
    Useless,
}
