//! Atomic replacement of a small file: a crash leaves either the old or the new content.

use crate::NodeError;
use sqlrep_disk::{Disk, OpenMode};

/// Writes `bytes` to a temporary file, syncs it, and renames it to `name`, which need not exist.
pub(crate) fn replace(disk: &dyn Disk, name: &str, bytes: &[u8]) -> Result<(), NodeError> {
    let aside = format!("{name}.new");
    disk.remove(&aside)?;
    let file = disk.open(&aside, OpenMode::New)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    disk.rename(&aside, name)?;
    disk.sync_dir("")?;
    Ok(())
}
