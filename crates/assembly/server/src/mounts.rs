//! Gives the mounts their part of the server's options.

use crate::options::{LEAVE_TIMEOUT, Seed, ServerOptions};
use crate::rqlite_data::is_initialized;
use sqlrep_mount_files::MountOptions;

impl ServerOptions {
    pub(crate) fn for_mounts(&self) -> MountOptions {
        let seed_file = match &self.seed {
            Some(Seed::File(file)) => Some(file.clone()),
            _ => None,
        };
        MountOptions {
            mounts: self.mounts.clone(),
            directory: self.node.directory.clone(),
            is_initialized: is_initialized(&self.node.directory),
            mode: self.node.mode,
            mirrors: self.node.mirrors().map(|(_, path)| path.clone()).collect(),
            has_seed: self.seed.is_some(),
            seed_file,
            reports_unreplicated: self.reports_unreplicated,
            connections_max: self.http.connections_max,
            leave_max: LEAVE_TIMEOUT,
        }
    }
}
