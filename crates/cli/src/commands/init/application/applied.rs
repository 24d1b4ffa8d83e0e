//! The result of an application's set-up.

use super::cluster::Cluster;
use super::record::Record;
use std::path::{Path, PathBuf};

pub(in crate::commands::init) struct Applied {
    pub(in crate::commands::init) record: Record,
    /// The databases that the node must move in when it forms its cluster.
    pub(in crate::commands::init) seeds: Vec<PathBuf>,
    /// What the operator has to know.
    pub(in crate::commands::init) notes: Vec<String>,
    /// The command that starts a service without systemd.
    pub(in crate::commands::init) command: Option<String>,
}

/// Says where the database that was at `path` goes.
pub(super) fn kept_note(path: &Path, kept: &Path, cluster: &Cluster) -> String {
    let (path, kept) = (path.display(), kept.display());
    match cluster {
        Cluster::Running(_) => format!("Moved {path} into the cluster, and kept it as {kept}."),
        _ => format!("The node moves {path} in at its first start, and keeps it as {kept}."),
    }
}
