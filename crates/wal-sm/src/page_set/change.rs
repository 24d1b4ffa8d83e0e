//! The decoded change of one page.

use super::Base;
use super::encoding::Delta;
use sqlrep_store::PageNumber;

/// A changed page in a decoded page set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageChange {
    pub(super) page: PageNumber,
    pub(super) base: Base,
    pub(super) delta: Delta,
}

impl PageChange {
    /// Returns the page number.
    #[must_use]
    pub fn page(&self) -> PageNumber {
        self.page
    }

    /// Returns the image that the change is applied to.
    #[must_use]
    pub fn base(&self) -> Base {
        self.base
    }
}
