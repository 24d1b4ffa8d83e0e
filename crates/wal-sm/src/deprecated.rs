//! Deprecated aliases of renamed public items.
#![allow(
    clippy::missing_errors_doc,
    reason = "errors are documented under the new names"
)]

use crate::{AppliedPageSet, PageModeError, PageSet, PageSetApplier, PageSetHeader, Part};

/// Renamed to [`PageSetApplier`].
#[deprecated(note = "renamed to `PageSetApplier`")]
pub type Applying = PageSetApplier;

/// Renamed to [`AppliedPageSet`].
#[deprecated(note = "renamed to `AppliedPageSet`")]
pub type Ended = AppliedPageSet;

/// Renamed to [`PageSetHeader`].
#[deprecated(note = "renamed to `PageSetHeader`")]
pub type Head = PageSetHeader;

#[doc(hidden)]
pub use crate::PreviousImage as Old;

impl PageSet {
    /// Renamed to [`header`](Self::header).
    #[deprecated(note = "renamed to `header`")]
    #[must_use]
    pub fn head(&self) -> &PageSetHeader {
        self.header()
    }

    /// Renamed to [`decode_header`](Self::decode_header).
    #[deprecated(note = "renamed to `decode_header`")]
    pub fn head_of(set: &[u8]) -> Result<(PageSetHeader, Part), PageModeError> {
        Self::decode_header(set)
    }
}

impl PageSetApplier {
    /// Renamed to [`header`](Self::header).
    #[deprecated(note = "renamed to `header`")]
    #[must_use]
    pub fn head(&self) -> &PageSetHeader {
        self.header()
    }
}
