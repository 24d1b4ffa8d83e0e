//! The `identity` file, which records the node and cluster that a data directory belongs to.
//!
//! ```text
//!   sqlrep identity 1
//!   node 7702816680000000001
//!   name db-0
//!   directory 0123456789abcdef
//!   mode statement
//!   cluster 0000000000000000
//!   proposed fedcba9876543210
//!   settings {"page_bytes":4096,…}
//!   switches {"foreign_keys":"true"}
//!   checksum 0011223344556677
//! ```
//!
//! - `name` is present if the node was given a name. Earlier releases ignore it.
//! - `directory` is generated randomly when the directory is created, so that the cluster can
//!   distinguish a wiped disk from the original. A copied directory has the same ID. The copy is
//!   rejected while the original is running, but is indistinguishable if it replaces the original.
//! - `cluster` is zero until the node belongs to a cluster.
//! - `proposed` is the ID that this node gives to a cluster that it forms.
//! - `switches` is present if the node's options name switches among the cluster settings. It lists
//!   those that need no further action (see `sqlrep-node`). Earlier releases ignore it.
//! - `checksum` is the xxh3 hash of all preceding lines.
//!
//! # Invariants
//!
//! 1. The file is replaced atomically: a temporary file is written, synced and renamed, and then
//!    the directory is synced.
//! 2. The node, directory and mode never change once the file exists. Nor do the immutable
//!    settings.

use super::replace::replace;
use crate::HostError;
use sqlrep_core::{ClusterId, DirectoryId, NodeId};
use sqlrep_disk::{Disk, DiskError, OpenMode};
use sqlrep_env::Entropy;
use xxhash_rust::xxh3::xxh3_64;

const FILE: &str = "identity";
const FORMAT: &str = "sqlrep identity";
const VERSION_MAX: u8 = 3;

/// Maximum size of a valid identity file.
const BYTES_MAX: u64 = 64 << 10;

/// Upper bound for generated node IDs. They have at most eight digits so that they are easy to
/// type.
const GENERATED_ID_LIMIT: u64 = 100_000_000;

/// The lines of the identity file. The mode, the settings and the switches are opaque here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityFile {
    pub version: u8,
    pub node: NodeId,
    pub directory: DirectoryId,
    pub mode: String,
    pub cluster: ClusterId,
    pub proposed: ClusterId,
    pub settings: String,
    pub switches: Option<String>,
}

impl IdentityFile {
    /// Generates the IDs of a new directory, and leaves the mode and the settings empty. The node's
    /// ID is specific to the directory, unless `is_exact` is set.
    pub fn generate(entropy: &dyn Entropy, name: Option<NodeId>, is_exact: bool) -> Self {
        // Generated IDs must be nonzero, because zero means "none".
        let random = || entropy.next() | 1;
        let any = NodeId::new(random() % GENERATED_ID_LIMIT).expect("the ID is far below 2^63");
        let name = name.unwrap_or(any);
        Self {
            version: 1,
            node: match is_exact {
                true => name,
                false => name.for_directory(random()),
            },
            directory: DirectoryId(random()),
            mode: String::new(),
            cluster: ClusterId(0),
            proposed: ClusterId(random()),
            settings: String::new(),
            switches: None,
        }
    }

    /// Returns whether the directory belongs to a [`Host`](crate::Host).
    pub fn is_hosted(&self) -> bool {
        self.mode.starts_with("hosted-")
    }

    /// Reads the identity file. Returns `None` for a new data directory.
    pub fn load(disk: &dyn Disk) -> Result<Option<Self>, HostError> {
        let file = match disk.open(FILE, OpenMode::Existing) {
            Ok(file) => file,
            Err(DiskError::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let size = file.size()?;
        if size > BYTES_MAX {
            return Err(damaged(format!("the file is too large ({size} bytes)")));
        }
        let mut bytes = vec![0; usize::try_from(size).expect("the size was checked above")];
        file.read_exact_at(0, &mut bytes)?;
        Self::decode(&bytes).map(Some)
    }

    /// Writes the identity file durably (invariant 1).
    pub fn save(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        replace(disk, FILE, self.encode().as_bytes())
    }

    pub fn encode(&self) -> String {
        let lines = [
            (FORMAT, Some(self.version.to_string())),
            ("node", Some(self.node.get().to_string())),
            ("name", self.node.text().map(|name| name.to_string())),
            ("directory", Some(self.directory.to_string())),
            ("mode", Some(self.mode.clone())),
            ("cluster", Some(self.cluster.to_string())),
            ("proposed", Some(self.proposed.to_string())),
            ("settings", Some(self.settings.clone())),
            ("switches", self.switches.clone()),
        ];
        let text: String = (lines.into_iter())
            .filter_map(|(name, value)| Some(format!("{name} {}\n", value?)))
            .collect();
        format!("{text}checksum {:016x}\n", xxh3_64(text.as_bytes()))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, HostError> {
        let text =
            std::str::from_utf8(bytes).map_err(|_| damaged("the file is not valid UTF-8"))?;
        let first = text.lines().next().unwrap_or_default();
        let version = (1..=VERSION_MAX).find(|version| first == format!("{FORMAT} {version}"));
        let version = version.ok_or_else(|| {
            damaged(format!(
                "the file begins with {first:?}, but this release reads \"{FORMAT} 1\" to \
                 \"{FORMAT} {VERSION_MAX}\""
            ))
        })?;
        check_sum(text)?;
        let number = |name| hex(field(text, name)?, name);
        let node = field(text, "node")?.parse().ok().and_then(NodeId::new);
        if let Ok(name) = field(text, "name") {
            // Register the name for display. If it is invalid, the node is shown by its number.
            NodeId::named(name).ok();
        }
        Ok(Self {
            version,
            node: node.ok_or_else(|| damaged("the node ID is not a number below 2^63"))?,
            directory: DirectoryId(number("directory")?),
            mode: field(text, "mode")?.to_owned(),
            cluster: ClusterId(number("cluster")?),
            proposed: ClusterId(number("proposed")?),
            settings: field(text, "settings")?.to_owned(),
            switches: field(text, "switches").ok().map(str::to_owned),
        })
    }
}

fn damaged(what: impl Into<String>) -> HostError {
    HostError::Identity(what.into())
}

fn field<'a>(text: &'a str, name: &str) -> Result<&'a str, HostError> {
    let value = |line: &'a str| line.strip_prefix(name)?.strip_prefix(' ');
    let found = text.lines().find_map(value);
    found.ok_or_else(|| damaged(format!("the {name} line is missing")))
}

fn hex(digits: &str, name: &str) -> Result<u64, HostError> {
    u64::from_str_radix(digits, 16)
        .map_err(|_| damaged(format!("the {name} value is not a hexadecimal number")))
}

fn check_sum(text: &str) -> Result<(), HostError> {
    let end = text.rfind("checksum ");
    let end = end.ok_or_else(|| damaged("the checksum line is missing"))?;
    let written = hex(field(&text[end..], "checksum")?, "checksum")?;
    if written == xxh3_64(&text.as_bytes()[..end]) {
        Ok(())
    } else {
        Err(damaged(
            "checksum mismatch; restore the file from a backup, or empty the directory and \
             restart the node so that it rejoins its cluster",
        ))
    }
}

/// Fails if a directory without an `identity` file contains log or database files, which means that
/// it is damaged or was partly deleted.
pub fn check_no_data(disk: &dyn Disk) -> Result<(), HostError> {
    for directory in ["log", "db"] {
        let held = match disk.list(directory) {
            Ok(names) => !names.is_empty(),
            Err(DiskError::NotFound { .. }) => false,
            Err(error) => return Err(error.into()),
        };
        if held {
            return Err(HostError::Identity(format!(
                "the file is missing, but {directory}/ contains data; restore the file from a \
                     backup, or empty the directory and restart the node so that it rejoins its \
                     cluster"
            )));
        }
    }
    Ok(())
}

/// Creates the subdirectories of a data directory that has its identity.
pub fn create_subdirectories(disk: &dyn Disk) -> Result<(), DiskError> {
    for directory in ["log", "db", "tmp"] {
        disk.create_dir(directory)?;
    }
    disk.sync_dir("")
}
