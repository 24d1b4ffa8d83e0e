//! The ID by which every layer of a node refers to a database.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies a database for its whole life. The leader chooses it at random, because log indexes
/// repeat after a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DatabaseId(pub u64);

impl DatabaseId {
    /// The database that every cluster has. It isn't in the catalog, and never loses its name.
    pub const DEFAULT: Self = Self(0);

    /// The name of [`DEFAULT`](Self::DEFAULT).
    pub const DEFAULT_NAME: &str = "default";
}

/// The names of stored files and backups have this form.
impl fmt::Display for DatabaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
