//! Old names of public items.

use sqlrep_disk::{Disk, RealDisk};
use sqlrep_env::Env;
use std::sync::Arc;
use std::time::Duration;

#[doc(hidden)]
pub use crate::growth::GrowthAxis as Growing;

/// The old name of [`SubjectResult`](crate::modes::SubjectResult).
#[deprecated(note = "renamed to `SubjectResult`")]
pub type Line = crate::modes::SubjectResult;

#[doc(hidden)]
pub use crate::modes::Deployment as Place;

#[doc(hidden)]
pub use crate::modes::Workload as Work;

/// The old name of [`with_sync_floor`](crate::with_sync_floor).
#[deprecated(note = "renamed to `with_sync_floor`")]
#[must_use]
pub fn floored(disk: RealDisk, floor: Option<Duration>, env: &Env) -> Arc<dyn Disk> {
    crate::with_sync_floor(disk, floor, env)
}
