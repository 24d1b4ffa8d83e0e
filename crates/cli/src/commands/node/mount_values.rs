//! The types of the values of the `--mount` flags.

use crate::flags::text::from_text;
use clap::ValueEnum;
use serde::{Deserialize, Deserializer};
use sqlrep_service::catalog::{DEFAULT_DATABASE, check_name};
use sqlrep_user_file::paths::locate;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The value of `--mount-reads`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Reads {
    /// A read sees every write that has completed on any node
    Linearizable,
    /// The same without a round trip, if the machines' clock rates differ by at most 10%
    Lease,
    /// A read sees this node's database, without a round trip
    Local,
}

/// The value of `--mount-begin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Begin {
    /// At its first write, as in SQLite
    Deferred,
    /// At its first statement, as with BEGIN IMMEDIATE
    Immediate,
}

/// The value of `--mount-commits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Commits {
    /// A writer begins once the previous commit is durable
    Separate,
    /// A writer begins at once, and waits only with results that depend on that commit
    Chained,
}

/// The value of `--mount-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct FileMode(pub(super) u32);

impl FromStr for FileMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Connecting to a socket requires the permission to write, even for a read-only mount.
        match u32::from_str_radix(text, 8) {
            Ok(mode @ (0o600 | 0o660 | 0o666)) => Ok(Self(mode)),
            _ => Err(format!(
                "invalid mode {text:?}: expected 0600, 0660 or 0666"
            )),
        }
    }
}

from_text!(FileMode);

/// The value of `--mount-database` or `--mirror-database`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct NamedPath {
    pub(super) name: String,
    pub(super) path: PathBuf,
}

impl FromStr for NamedPath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, path) = text.split_once('=').ok_or("expected NAME=FILE")?;
        if name != DEFAULT_DATABASE {
            check_name(name).map_err(|error| error.to_string())?;
        }
        let (name, path) = (name.to_owned(), path.into());
        Ok(Self { name, path })
    }
}

from_text!(NamedPath);

impl NamedPath {
    /// Returns whether `file`, as a value of `--init-from`, moves into this named database.
    pub(super) fn takes(&self, file: &Path) -> bool {
        self.name != DEFAULT_DATABASE
            && locate(file).is_some()
            && locate(file) == locate(&self.path)
    }
}

/// Reads a key that has a path or a list of paths.
pub(super) fn one_or_several<'de, D: Deserializer<'de>>(
    value: D,
) -> Result<Vec<PathBuf>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a path or a list of paths")]
    enum Paths {
        One(PathBuf),
        Several(Vec<PathBuf>),
    }
    Ok(match Paths::deserialize(value)? {
        Paths::One(path) => vec![path],
        Paths::Several(paths) => paths,
    })
}
