//! The arguments of `.import`.

use std::path::PathBuf;

/// The arguments of `.import`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Import {
    pub(crate) file: PathBuf,
    pub(crate) table: String,
    /// Number of lines to skip at the start of the file.
    pub(crate) skip: u64,
    /// Whether the delimiter is a comma, instead of being detected.
    pub(crate) is_csv: bool,
    /// Whether the first row is data, even if it contains column names.
    pub(crate) no_header: bool,
}
