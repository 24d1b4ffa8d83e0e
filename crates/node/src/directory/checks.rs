//! Selects the disk of a data directory, and checks that a node may use the directory.

use super::identity::Identity;
use crate::{NodeError, NodeOptions, Platform};
use sqlrep_disk::{Disk, DiskError, RealDisk, SyncFloor, SyncFloorDisk};
use sqlrep_env::Env;
use std::sync::Arc;

pub(crate) fn platform(options: &NodeOptions) -> Result<(Arc<dyn Disk>, Env), NodeError> {
    match &options.surroundings {
        Some(Platform { disk, env, .. }) => Ok((disk.clone(), env.clone())),
        None => {
            let (disk, mut env) = (Arc::new(RealDisk::open(&options.directory)?), Env::real());
            env.clock = options.clock.clone().unwrap_or(env.clock);
            Ok(match options.sync_floor {
                None => (disk, env),
                Some(lasts) => {
                    let floor = SyncFloor::new(lasts, env.clock.clone());
                    (Arc::new(SyncFloorDisk::new(disk, floor)), env)
                }
            })
        }
    }
}

pub(crate) fn check_options(options: &NodeOptions, identity: &Identity) -> Result<(), NodeError> {
    if let Some(asked) = options.node_id
        && asked.name() != identity.node.name()
    {
        return Err(NodeError::refused(format!(
            "this data directory belongs to node {}, not {asked}; start it with --node-id {} or \
             choose another --data-dir",
            identity.node, identity.node
        )));
    }
    if let Some(asked) = options.mode
        && asked != identity.mode
    {
        return Err(NodeError::refused(format!(
            "this data directory uses {} mode, not {asked}; the mode of a cluster cannot be \
             changed in place. To restore its backup in the other mode, see docs/modes.md",
            identity.mode
        )));
    }
    options.check_functions(identity.mode)
}

/// Fails if a directory without an `identity` file contains log or database files, which means that
/// it is damaged or was partly deleted.
pub(crate) fn check_no_data(disk: &dyn Disk) -> Result<(), NodeError> {
    for directory in ["log", "db"] {
        let held = match disk.list(directory) {
            Ok(names) => !names.is_empty(),
            Err(DiskError::NotFound { .. }) => false,
            Err(error) => return Err(error.into()),
        };
        if held {
            return Err(NodeError::Identity {
                what: format!(
                    "the file is missing, but {directory}/ contains data; restore the file from a \
                     backup, or empty the directory and restart the node so that it rejoins its \
                     cluster"
                ),
            });
        }
    }
    Ok(())
}
