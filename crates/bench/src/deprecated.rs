//! Old names of public items.

use sqlrep_disk::{Disk, RealDisk};
use sqlrep_env::Env;
use std::sync::Arc;
use std::time::Duration;

/// The old name of [`GrowthAxis`](crate::growth::GrowthAxis).
#[deprecated(note = "renamed to `GrowthAxis`")]
pub type Growing = crate::growth::GrowthAxis;

/// The old name of [`SubjectResult`](crate::modes::SubjectResult).
#[deprecated(note = "renamed to `SubjectResult`")]
pub type Line = crate::modes::SubjectResult;

/// The old name of [`Deployment`](crate::modes::Deployment).
#[deprecated(note = "renamed to `Deployment`")]
pub type Place = crate::modes::Deployment;

/// The old name of [`Workload`](crate::modes::Workload).
#[deprecated(note = "renamed to `Workload`")]
pub type Work = crate::modes::Workload;

/// The old name of [`with_sync_floor`](crate::with_sync_floor).
#[deprecated(note = "renamed to `with_sync_floor`")]
#[must_use]
pub fn floored(disk: RealDisk, floor: Option<Duration>, env: &Env) -> Arc<dyn Disk> {
    crate::with_sync_floor(disk, floor, env)
}
