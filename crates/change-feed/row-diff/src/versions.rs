//! The versions of a row before and after a commit.

use crate::dirty::Dirty;
use crate::file::File;

/// The two versions that are compared.
#[derive(Clone, Copy)]
pub(crate) struct Versions<'a> {
    pub(crate) before: &'a File<'a>,
    pub(crate) after: &'a File<'a>,
    /// `None` if any page may differ.
    pub(crate) dirty: Option<&'a Dirty>,
}
