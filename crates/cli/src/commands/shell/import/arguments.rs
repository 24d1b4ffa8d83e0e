//! The arguments of `.import`.

use sqlrep_script::Encoding;
use std::path::PathBuf;

/// The arguments of `.import`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Import {
    pub(crate) file: PathBuf,
    pub(crate) table: String,
    /// Number of lines to skip at the start of the file.
    pub(crate) skip: u64,
    /// The delimiter, if the user has chosen one.
    pub(crate) delimiter: Option<char>,
    /// Whether `"` is an ordinary character.
    pub(crate) no_quotes: bool,
    pub(crate) encoding: Option<Encoding>,
    /// Whether the first row is data, even if it contains column names.
    pub(crate) no_header: bool,
}
