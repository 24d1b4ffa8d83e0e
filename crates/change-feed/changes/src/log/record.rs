//! Small checksummed records: the header of a segment, the manifest and the delivered cursor.
//!
//! A record consists of an 8-byte magic, the version in 4 bytes, fields of 8 bytes each, and the
//! crc32 of all preceding bytes. Numbers are little-endian.
//!
//! ```text
//! record          magic     fields
//! segment header  SQLRCSEG  number, index after which the coverage begins, expiry floor
//! manifest        SQLRCMAN  1 if the start is known, start, expiry floor, number of lost ranges,
//!                           number of complete segments, the ranges, the segments
//! delivered       SQLRCDLV  index, sequence number (2^32 - 1 for the end of the entry),
//!                           1 if the cluster is known, hash of the cluster's ID
//! ```

use super::DIRECTORY;
use crate::{Cursor, Position};
use bytes::{Buf, BufMut};
use sqlrep_disk::{Disk, DiskError, OpenMode};

const VERSION: u32 = 1;

/// Size above which a file can't be a record, and isn't read.
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// Returns a record that consists of `magic`, the version, `numbers` and a checksum.
pub(super) fn encode(magic: [u8; 8], numbers: &[u64]) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    bytes.put_u32_le(VERSION);
    numbers.iter().for_each(|number| bytes.put_u64_le(*number));
    bytes.put_u32_le(crc32fast::hash(&bytes));
    bytes
}

/// Returns the contents of a record, or `None` if the record is corrupt or has another version.
pub(super) fn decode(magic: [u8; 8], bytes: &[u8]) -> Option<&[u8]> {
    let (checked, checksum) = bytes.split_last_chunk()?;
    let contents = checked.strip_prefix(&magic)?;
    let contents = contents.strip_prefix(&VERSION.to_le_bytes())?;
    (crc32fast::hash(checked) == u32::from_le_bytes(*checksum)).then_some(contents)
}

/// Removes `N` numbers from the front of `input`.
pub(super) fn take<const N: usize>(input: &mut &[u8]) -> Option<[u64; N]> {
    (input.len() >= N * 8).then(|| std::array::from_fn(|_| input.get_u64_le()))
}

/// Reads the record in the file `name`. A record that can't be read counts as missing.
pub(super) fn load<T>(disk: &dyn Disk, name: &str, parse: fn(&[u8]) -> Option<T>) -> Option<T> {
    let path = format!("{DIRECTORY}/{name}");
    let read = disk.open(&path, OpenMode::Existing).and_then(|file| {
        let length = usize::try_from(file.size()?.min(RECORD_BYTES_MAX));
        let mut bytes = vec![0; length.unwrap_or(0)];
        file.read_exact_at(0, &mut bytes).map(|()| bytes)
    });
    let cause = match read.map(|bytes| parse(&bytes)) {
        Ok(Some(record)) => return Some(record),
        Err(DiskError::NotFound { .. }) => return None,
        Ok(None) => "it is corrupt, or was written by a later release".to_owned(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(path, cause, "ignoring a file of the change log");
    None
}

/// Replaces the file `name` atomically. The caller syncs the directory.
pub(super) fn replace(disk: &dyn Disk, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let path = format!("{DIRECTORY}/{name}");
    let temporary = format!("{path}.new");
    disk.create_dir(DIRECTORY)?;
    // A file that was left by a failed sync must not be synced again.
    disk.remove(&temporary)?;
    let file = disk.open(&temporary, OpenMode::New)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    disk.rename(&temporary, &path)
}

/// The part of the log's state that the segments don't hold.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) start: Option<u64>,
    pub(super) floor: u64,
    /// The ranges that were closed as lost.
    pub(super) lost: Vec<[u64; 2]>,
    /// The segments that are complete and durable, and therefore need no scan at startup. Each has
    /// its number, its range, its valid length and the index of its newest event.
    pub(super) segments: Vec<[u64; 5]>,
}

impl Manifest {
    pub(super) const FILE: &str = "manifest";
    const MAGIC: [u8; 8] = *b"SQLRCMAN";

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut numbers = vec![
            u64::from(self.start.is_some()),
            self.start.unwrap_or(0),
            self.floor,
            self.lost.len() as u64,
            self.segments.len() as u64,
        ];
        numbers.extend(self.lost.as_flattened());
        numbers.extend(self.segments.as_flattened());
        encode(Self::MAGIC, &numbers)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let input = &mut decode(Self::MAGIC, bytes)?;
        let [has_start, start, floor, lost, segments] = take(input)?;
        Some(Self {
            start: (has_start != 0).then_some(start),
            floor,
            lost: (0..lost).map(|_| take(input)).collect::<Option<_>>()?,
            segments: (0..segments).map(|_| take(input)).collect::<Option<_>>()?,
        })
    }
}

pub(super) const DELIVERED_FILE: &str = "delivered";
const DELIVERED_MAGIC: [u8; 8] = *b"SQLRCDLV";

pub(super) fn encode_delivered(Cursor { position, cluster }: Cursor) -> Vec<u8> {
    let numbers = [
        position.index,
        position.sequence.into(),
        cluster.is_some().into(),
        cluster.unwrap_or(0).into(),
    ];
    encode(DELIVERED_MAGIC, &numbers)
}

pub(super) fn decode_delivered(bytes: &[u8]) -> Option<Cursor> {
    let [index, sequence, has_cluster, cluster] = take(&mut decode(DELIVERED_MAGIC, bytes)?)?;
    let sequence = sequence.try_into().ok()?;
    Some(Cursor {
        position: Position { index, sequence },
        cluster: (has_cluster != 0).then_some(cluster.try_into().ok()?),
    })
}
