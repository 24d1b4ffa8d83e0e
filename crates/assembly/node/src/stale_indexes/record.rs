//! The file that records which databases still need a check. Earlier releases ignore it.
//!
//! The file is text. Its first line is the fingerprint of the SQLite build in hexadecimal, and each
//! further line is the decimal ID of a pending database. Any other contents cause a new check, so
//! the format needs neither a version nor a checksum.

use crate::directory::leave::CHECKED_INDEXES;
use sqlrep_core::DatabaseId;
use sqlrep_disk::{Disk, DiskError, OpenMode};
use std::collections::BTreeSet;

/// Maximum size of the file, which is enough for millions of databases.
const BYTES_MAX: usize = 64 << 20;

/// Returns the pending databases, or `None` if the build `engine` hasn't begun its check.
pub(super) fn load(
    disk: &dyn Disk,
    engine: u64,
) -> Result<Option<BTreeSet<DatabaseId>>, DiskError> {
    let file = match disk.open(CHECKED_INDEXES, OpenMode::Existing) {
        Ok(file) => file,
        Err(DiskError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let Ok(size @ ..=BYTES_MAX) = usize::try_from(file.size()?) else {
        return Ok(None);
    };
    let mut bytes = vec![0; size];
    file.read_exact_at(0, &mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines = text.strip_prefix(&header(engine)).map(str::lines);
    Ok(lines.and_then(|lines| lines.map(|id| id.parse().ok().map(DatabaseId)).collect()))
}

pub(super) fn save(
    disk: &dyn Disk,
    engine: u64,
    pending: &BTreeSet<DatabaseId>,
) -> Result<(), DiskError> {
    let mut text = header(engine);
    text.extend(pending.iter().map(|id| format!("{}\n", id.0)));
    sqlrep_host::duties::replace(disk, CHECKED_INDEXES, text.as_bytes())
}

fn header(engine: u64) -> String {
    format!("{engine:016x}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::SimulatedDisk;
    use sqlrep_host::duties::replace;

    #[test]
    fn only_an_intact_record_of_the_same_build_counts() {
        let disk = SimulatedDisk::new(1);
        assert_eq!(load(&disk, 10).unwrap(), None);
        let pending = BTreeSet::from([0, 12].map(DatabaseId));
        replace(&disk, CHECKED_INDEXES, b"000000000000000a\n0\n12\n").unwrap();
        assert_eq!(load(&disk, 10).unwrap(), Some(pending.clone()));
        assert_eq!(load(&disk, 11).unwrap(), None);
        for pending in [pending, BTreeSet::new()] {
            save(&disk, 11, &pending).unwrap();
            assert_eq!(load(&disk, 11).unwrap(), Some(pending));
        }
        replace(&disk, CHECKED_INDEXES, b"000000000000000a\n\xff").unwrap();
        assert_eq!(load(&disk, 10).unwrap(), None);
    }
}
