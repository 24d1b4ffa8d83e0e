//! Segment files: naming, header format and creation.
//!
//! Segments are named `log/NNNNNNNNNNNNNNNN.seg`, with consecutive hexadecimal numbers starting
//! at 1. A file gets that name only after it has its full size and its header, and has been synced
//! (fsync rules 2 and 3).
//!
//! | offset | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 8 | `sqlrplog` |
//! | 8 | 1 | format version, 1 |
//! | 9 | 7 | zero |
//! | 16 | 8 | node id |
//! | 24 | 8 | directory id |
//! | 32 | 8 | number of the segment |
//! | 40 | 8 | initial size of the file, which may grow but never shrinks |
//! | 48 | 460 | zero |
//! | 508 | 4 | crc32 of all preceding bytes |
//! | 512 | | frames, then zeros |

use crate::zeroing::Space;
use crate::{LogError, LogIdentity};
use sqlrep_disk::{Disk, DiskError, File, OpenMode};
use std::sync::Arc;

pub(crate) const DIRECTORY: &str = "log";
/// Size of the header. It fills a sector, so that no sector holds both the header and frames.
pub(crate) const HEADER_BYTES: u64 = 512;
const MAGIC: [u8; 8] = *b"sqlrplog";
const FORMAT: u8 = 1;
/// Number of zero bytes written per sync. Small steps let the log's own syncs run in between.
const FILL_STEP_BYTES: u64 = 1 << 20;

pub(crate) fn path(number: u64) -> String {
    format!("{DIRECTORY}/{number:016x}.seg")
}

fn unfinished_path(number: u64) -> String {
    format!("{DIRECTORY}/{number:016x}.tmp")
}

/// The kind of file that a name in the log's directory denotes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Segment(u64),
    Unfinished,
    Other,
}

pub(crate) fn name(name: &str) -> Name {
    if name.ends_with(".tmp") {
        return Name::Unfinished;
    }
    let number = name.strip_suffix(".seg").filter(|hex| hex.len() == 16);
    match number.and_then(|hex| u64::from_str_radix(hex, 16).ok()) {
        Some(number) if path(number).ends_with(name) => Name::Segment(number),
        _ => Name::Other,
    }
}

fn header(identity: LogIdentity, number: u64, bytes: u64) -> Vec<u8> {
    let mut out = Vec::from(MAGIC);
    out.extend([FORMAT, 0, 0, 0, 0, 0, 0, 0]);
    out.extend(identity.node.get().to_le_bytes());
    out.extend(identity.directory.0.to_le_bytes());
    out.extend(number.to_le_bytes());
    out.extend(bytes.to_le_bytes());
    out.resize(508, 0);
    let crc = crc32fast::hash(&out);
    out.extend(crc.to_le_bytes());
    out
}

/// Validates a segment's header, and checks that the file is at least its initial size. Without
/// that check, a truncated file would look like one whose last frames were never written.
pub(crate) fn check_header(
    bytes: &[u8],
    identity: LogIdentity,
    number: u64,
) -> Result<(), LogError> {
    let file = path(number);
    let corrupt = |what: &str| LogError::Corrupt {
        file: path(number),
        offset: 0,
        what: what.to_owned(),
    };
    let size = bytes.len() as u64;
    let stored: &[u8; 512] = bytes
        .first_chunk()
        .ok_or_else(|| corrupt("the header is truncated"))?;
    let long = |at: usize| {
        u64::from_le_bytes(
            stored[at..at + 8]
                .try_into()
                .expect("the slice has 8 bytes"),
        )
    };
    let made = long(40);
    if stored[..] == header(identity, number, made) {
        if made <= size {
            return Ok(());
        }
        let (offset, what) = (
            size,
            format!("the file is truncated: expected at least {made} bytes"),
        );
        return Err(LogError::Corrupt { file, offset, what });
    }
    if stored[508..] != crc32fast::hash(&stored[..508]).to_le_bytes() || stored[..8] != MAGIC {
        return Err(corrupt("the header doesn't match its checksum"));
    }
    if stored[8] != FORMAT {
        let (found, known) = (stored[8], FORMAT);
        return Err(LogError::Format { file, found, known });
    }
    let is = |node: u64, directory: u64, number: u64| {
        format!("node {node}, directory {directory:016x}, segment {number}")
    };
    Err(LogError::Foreign {
        file,
        found: is(long(16), long(24), long(32)),
        expected: is(identity.node.get(), identity.directory.0, number),
    })
}

/// Creates a segment of `bytes` bytes, and makes its contents and name durable.
pub(crate) fn create(
    disk: &dyn Disk,
    identity: LogIdentity,
    number: u64,
    bytes: u64,
    space: Space,
) -> Result<Arc<dyn File>, DiskError> {
    let unfinished = unfinished_path(number);
    let file = disk.open(&unfinished, OpenMode::Create)?;
    let allocated = match space {
        Space::Filled => fill(&*file, 0, bytes),
        Space::Reserved => file.reserve(bytes),
    };
    let made = allocated.and_then(|()| {
        file.write_at(0, &header(identity, number, bytes))?;
        file.sync()
    });
    if let Err(error) = made {
        drop(file);
        if matches!(error, DiskError::Full { .. }) {
            disk.remove(&unfinished)?;
        }
        return Err(error);
    }
    disk.rename(&unfinished, &path(number))?;
    disk.sync_dir(DIRECTORY)?;
    Ok(file)
}

/// Durably extends a file with zeros from offset `from` to a size of `bytes`.
pub(crate) fn fill(file: &dyn File, from: u64, bytes: u64) -> Result<(), DiskError> {
    let mut end = from;
    while end < bytes {
        end = bytes.min(end + FILL_STEP_BYTES);
        file.preallocate(end)?;
        file.sync()?;
    }
    Ok(())
}

/// Renames an unused segment to a temporary name and back, so that the next directory sync makes
/// its name durable. The previous process may have exited after a failed directory sync, and
/// another sync alone would then guarantee nothing.
pub(crate) fn resync_name(disk: &dyn Disk, number: u64) -> Result<(), DiskError> {
    disk.rename(&path(number), &unfinished_path(number))?;
    disk.rename(&unfinished_path(number), &path(number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::{DirectoryId, NodeId};

    fn identity(node: u64) -> LogIdentity {
        LogIdentity {
            node: NodeId::new(node).unwrap(),
            directory: DirectoryId(7),
        }
    }

    /// Checks that the byte layout of a segment's header is stable.
    #[test]
    fn encoding_is_stable() {
        let bytes = header(identity(3), 4, 4096);
        let fields = b"sqlrplog\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\0\x10\0\0\0\0\0\0";
        assert_eq!(bytes[..48], *fields);
        assert_eq!(bytes[48..508], [0; 460]);
        assert_eq!(bytes[508..], *b"\xd3\x70\xf1\x4b");
        assert_eq!(path(255), "log/00000000000000ff.seg");
    }

    #[test]
    fn names_are_recognized() {
        assert_eq!(name("0000000000000001.seg"), Name::Segment(1));
        assert_eq!(name("00000000000000ff.seg"), Name::Segment(255));
        assert_eq!(name("00000000000000FF.seg"), Name::Other);
        assert_eq!(name("1.seg"), Name::Other);
        assert_eq!(name("vote"), Name::Other);
        assert_eq!(name("0000000000000001.tmp"), Name::Unfinished);
    }

    /// Rule 13: a power loss never shrinks a segment below its initial size, so a shorter file is
    /// corruption and not a torn tail.
    #[test]
    fn truncated_segment_is_reported_as_corrupt() {
        let mut bytes = header(identity(1), 4, 2048);
        bytes.resize(2048, 0);
        assert!(check_header(&bytes, identity(1), 4).is_ok());
        bytes.resize(4096, 0);
        assert!(
            check_header(&bytes, identity(1), 4).is_ok(),
            "a segment may grow"
        );
        let error = check_header(&bytes[..2047], identity(1), 4).unwrap_err();
        let cut = matches!(error, LogError::Corrupt { offset: 2047, .. });
        assert!(cut, "{error}");
    }

    #[test]
    fn foreign_unsupported_and_corrupt_headers_are_distinguished() {
        let good = header(identity(1), 4, 512);
        assert!(check_header(&good, identity(1), 4).is_ok());
        let foreign = check_header(&good, identity(2), 4).unwrap_err();
        assert!(matches!(foreign, LogError::Foreign { .. }), "{foreign}");
        let mut other = good.clone();
        other[8] = 9;
        let crc = crc32fast::hash(&other[..508]);
        other[508..].copy_from_slice(&crc.to_le_bytes());
        let error = check_header(&other, identity(1), 4).unwrap_err();
        assert!(
            matches!(error, LogError::Format { found: 9, .. }),
            "{error}"
        );
        for at in 0..512 {
            let mut bad = good.clone();
            bad[at] ^= 4;
            let error = check_header(&bad, identity(1), 4).unwrap_err();
            assert!(matches!(error, LogError::Corrupt { .. }), "{at}: {error}");
        }
    }
}
