//! The status of a node's SQLite extensions.

use serde::Serialize;

/// The extensions of a node, and how they differ from those of the other members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtensionStatus {
    /// The directory from which the node loads its extensions.
    pub directory: String,
    /// The loaded files, sorted by name.
    pub files: Vec<ExtensionFile>,
    /// The names of the extensions that every node of this release has.
    pub built_in: Vec<String>,
    /// One description for each member whose files differ from this node's.
    pub differences: Vec<String>,
}

/// A shared library that a node has loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ExtensionFile {
    /// The file name, without a directory.
    pub name: String,
    /// The SHA-256 hash of the file, in hexadecimal.
    pub sha256: String,
}

impl ExtensionFile {
    /// Describes a file by its name and hash.
    #[must_use]
    pub fn new(name: String, sha256: String) -> Self {
        Self { name, sha256 }
    }
}
