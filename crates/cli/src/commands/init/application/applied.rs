//! The result of an application's set-up.

use super::cluster::Cluster;
use crate::services::{Installed, PlainMount};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Default)]
pub(in crate::commands::init) struct Applied {
    pub(in crate::commands::init) services: Vec<Installed>,
    pub(in crate::commands::init) plain: Option<PlainMount>,
    /// The databases that the node must move in when it forms its cluster.
    pub(in crate::commands::init) seeds: BTreeSet<PathBuf>,
    /// What the operator has to know.
    pub(in crate::commands::init) notes: Vec<String>,
    /// How to start each service without systemd.
    pub(in crate::commands::init) commands: Vec<String>,
}

/// Says where the database that was at `path` goes.
pub(super) fn kept_note(path: &Path, kept: &Path, cluster: &Cluster) -> String {
    let (path, kept) = (path.display(), kept.display());
    match cluster {
        Cluster::Running(_) => format!("Moved {path} into the cluster, and kept it as {kept}."),
        _ => format!("The node moves {path} in at its first start, and keeps it as {kept}."),
    }
}
