//! Atomic replacement of a small file: a crash leaves either the old or the new content.

use sqlrep_disk::{Disk, DiskError, OpenMode};

/// Writes `bytes` to a temporary file, syncs it, and renames it to `name`, which need not exist.
pub fn replace(disk: &dyn Disk, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let temporary = format!("{name}.new");
    disk.remove(&temporary)?;
    let file = disk.open(&temporary, OpenMode::New)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    disk.rename(&temporary, name)?;
    disk.sync_dir("")?;
    Ok(())
}
