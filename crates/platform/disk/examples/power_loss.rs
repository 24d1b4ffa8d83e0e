//! Shows a typical bug that the simulated disk finds: a file is replaced, but its directory isn't
//! synced.
//!
//! `cargo run -p sqlrep-disk --example power_loss`

use sqlrep_disk::{Disk, DiskError, Loss, OpenMode, SimulatedDisk};

/// Replaces `config` with a synced file. The replacement is durable only after the caller syncs the
/// directory too.
fn replace_config(disk: &dyn Disk, bytes: &[u8]) -> Result<(), DiskError> {
    let file = disk.open("config.new", OpenMode::New)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    disk.rename("config.new", "config")
}

/// Simulates 20 power losses after the rename, and returns the contents of `config` after each.
///
/// # Errors
///
/// Never fails here, because no faults are injected. The same calls can fail on a real disk.
pub fn power_losses(sync_directory: bool) -> Result<Vec<String>, DiskError> {
    let disk = SimulatedDisk::new(1);
    disk.write_file("config", b"old");
    replace_config(&disk, b"new")?;
    if sync_directory {
        disk.sync_dir("")?;
    }
    let found = (0..20).map(|seed| {
        let after = disk.crash(Loss::Random { seed });
        let bytes = after.read_file("config").unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    });
    Ok(found.collect())
}

#[allow(clippy::print_stdout, reason = "an example prints its result")]
fn main() -> Result<(), DiskError> {
    println!("without a directory sync: {:?}", power_losses(false)?);
    println!("with a directory sync:    {:?}", power_losses(true)?);
    Ok(())
}
