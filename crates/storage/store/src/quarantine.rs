//! The quarantine marker of a generation whose pages are intact but differ from those of the other
//! nodes.
//!
//! The file `db/<generation>/distrusted` contains the reason as text.
//!
//! Invariant 1: only the existence of the file matters, so a torn write of its contents is
//! harmless.
//!
//! Invariant 2: the marker belongs to one generation, so switching to another generation (safety
//! rule 3: atomic installs) clears it in the same atomic step.

use crate::StoreError;
use sqlrep_disk::{Disk, DiskError, OpenMode};

/// Maximum length of the reason. A longer reason is truncated.
const REASON_BYTES_MAX: usize = 1024;

fn path(directory: &str) -> String {
    format!("{directory}/distrusted")
}

/// Durably marks the generation as quarantined.
pub(crate) fn mark(disk: &dyn Disk, directory: &str, why: &str) -> Result<(), StoreError> {
    let file = disk.open(&path(directory), OpenMode::Create)?;
    let why = &why[..why.floor_char_boundary(REASON_BYTES_MAX)];
    file.set_len(0)?;
    file.write_at(0, why.as_bytes())?;
    file.sync()?;
    Ok(disk.sync_dir(directory)?)
}

/// Returns the reason for the generation's quarantine, or `None` if it has no marker.
pub(crate) fn reason(disk: &dyn Disk, directory: &str) -> Result<Option<String>, StoreError> {
    let file = match disk.open(&path(directory), OpenMode::Existing) {
        Err(DiskError::NotFound { .. }) => return Ok(None),
        file => file?,
    };
    let mut bytes = vec![0; REASON_BYTES_MAX];
    let read = file.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::{Loss, SimulatedDisk};

    #[test]
    fn marker_survives_power_loss_and_is_absent_by_default() {
        for seed in 0..50 {
            let disk = SimulatedDisk::new(seed);
            disk.create_dir("db").unwrap();
            disk.sync_dir("").unwrap();
            mark(&disk, "db", "page 7 differs").unwrap();
            let disk = disk.crash(Loss::Random { seed });
            assert_eq!(
                reason(&disk, "db").unwrap().as_deref(),
                Some("page 7 differs")
            );
        }
        let disk = SimulatedDisk::new(1);
        disk.create_dir("db").unwrap();
        assert_eq!(reason(&disk, "db").unwrap(), None);
    }

    #[test]
    fn long_reason_is_truncated_at_a_char_boundary_and_can_be_replaced() {
        let disk = SimulatedDisk::new(1);
        disk.create_dir("db").unwrap();
        mark(&disk, "db", &"ä".repeat(REASON_BYTES_MAX)).unwrap();
        let kept = reason(&disk, "db").unwrap().unwrap();
        assert_eq!(kept, "ä".repeat(REASON_BYTES_MAX / 2));
        mark(&disk, "db", "b").unwrap();
        assert_eq!(reason(&disk, "db").unwrap().as_deref(), Some("b"));
    }
}
