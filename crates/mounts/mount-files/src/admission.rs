//! Decides whether a cluster may serve the applications of an existing marker.
//!
//! Invariant: the cluster ID in a marker changes only to that of a cluster that was recovered or
//! restored from it. A node that has lost its data directory would otherwise give the applications
//! an empty database, or the initial data of long ago.

use super::inspect::read_start;
use crate::options::Mount;
use crate::{MountError, MountOptions};
use sqlrep_core::ClusterId;
use sqlrep_node::{Ancestry, Mode, Node};
use sqlrep_pages_wire::Marker;
use std::path::Path;
use std::time::Duration;

/// Interval at which a node is polled while applications wait for its cluster or its data.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the cluster that a marker names, even if another of its lines is invalid.
pub(super) fn named_cluster(marker: &str) -> Option<ClusterId> {
    let mut options = marker.lines().filter_map(|line| line.split_once('='));
    let (_, id) = options.find(|(name, _)| name.trim() == "cluster")?;
    u64::from_str_radix(id.trim(), 16).ok().map(ClusterId)
}

/// Returns the cluster that the mount's marker names.
pub fn marked_cluster(mount: &Mount) -> Result<Option<ClusterId>, MountError> {
    let start = read_start(&mount.path).map_err(|error| mount.error(error))?;
    let marker = start.filter(|start| Marker::is_marker(start));
    Ok(marker.and_then(|marker| named_cluster(&String::from_utf8_lossy(&marker))))
}

/// Returns the error for a marker of the cluster `named`, which the node in `directory` can't take.
pub(super) fn rejection(
    mount: &Mount,
    named: ClusterId,
    directory: &Path,
    cause: &str,
) -> MountError {
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    mount.error(format!(
        "the marker belongs to cluster {named}, but the data directory {} {cause}; start the node \
         with its former --data-dir, or with an empty one and --join or --restore-from for cluster \
         {named}; to give the applications another database, delete the marker and start the node \
         again",
        directory.display()
    ))
}

/// Must be called before the seed is loaded. `origin` is the cluster whose backup the seed is.
/// Fails if a marker belongs to any other cluster.
pub fn admit_seed(
    node: &Node,
    options: &MountOptions,
    origin: Option<ClusterId>,
) -> Result<(), MountError> {
    let ancestry = Ancestry::new(node.admin().cluster(), origin);
    let cause = "has a new cluster, whose initial data isn't known to be that cluster's backup";
    admit(options, ancestry, cause)
}

/// Fails with `cause` if a marker belongs to a cluster that `ancestry` doesn't continue.
pub(super) fn admit(
    options: &MountOptions,
    ancestry: Ancestry,
    cause: &str,
) -> Result<(), MountError> {
    for mount in &options.mounts {
        if let Some(named) = marked_cluster(mount)?
            && !ancestry.continues(named)
        {
            return Err(rejection(mount, named, &options.directory, cause));
        }
    }
    Ok(())
}

impl Mount {
    /// Rejects options that can't work, before any file is created.
    pub(super) fn check(&self, options: &MountOptions) -> Result<(), MountError> {
        if options.mode == Some(Mode::Statement) {
            return Err(self.error("a mount requires page mode, and the mode is statement"));
        }
        super::platform::check(self, std::env::consts::OS).map_err(|why| self.error(why))?;
        if options.mirrors.contains(&self.path) {
            return Err(self.error("the mirror has the same path"));
        }
        if let Some(name) = &self.database {
            sqlrep_service::catalog::check_name(name).map_err(|error| self.error(error))?;
        }
        Ok(())
    }
}
