//! Selects the disk of a data directory, and checks that a node may use the directory.

use super::identity::Identity;
use crate::{NodeError, NodeOptions, Platform};
use sqlrep_disk::{Disk, RealDisk, SyncFloor, SyncFloorDisk};
use sqlrep_env::Env;
use std::sync::Arc;

pub(crate) fn platform(options: &NodeOptions) -> Result<(Arc<dyn Disk>, Env), NodeError> {
    match &options.platform {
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
        return Err(NodeError::rejected(format!(
            "this data directory belongs to node {}, not {asked}; start it with --node-id {} or \
             choose another --data-dir",
            identity.node, identity.node
        )));
    }
    if let Some(asked) = options.mode
        && asked != identity.mode
    {
        return Err(NodeError::rejected(format!(
            "this data directory uses {} mode, not {asked}; the mode of a cluster cannot be \
             changed in place. To restore its backup in the other mode, see docs/modes.md",
            identity.mode
        )));
    }
    options.check_functions(identity.mode)
}
