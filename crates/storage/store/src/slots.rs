//! Two-slot files, which protect a record against torn writes by storing two copies.
//!
//! The second slot starts at offset `slot_bytes`. A record is written and synced to each slot in
//! turn, beginning with one that an earlier crash has left torn or outdated, so the disk always has
//! at least one complete copy. Readers use the newest valid copy (safety rule 6: two slots).
//!
//! | offset in slot | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 4 | magic of the file |
//! | 4 | 1 | format version |
//! | 5 | 3 | zero |
//! | 8 | 8 | sequence number, incremented for each record |
//! | 16 | 8 | length of the body |
//! | 24 | n | body |
//! | 24+n | 8 | xxh3 of all preceding bytes |

use crate::StoreError;
use sqlrep_disk::File;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

const HEADER_BYTES: usize = 24;
const HASH_BYTES: usize = 8;
const FORMAT: u8 = 1;

/// The parameters of one kind of two-slot file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotKind {
    pub(crate) magic: [u8; 4],
    /// Size of a slot. It is a multiple of the sector size, so the slots never share a sector.
    pub(crate) slot_bytes: usize,
}

impl SlotKind {
    pub(crate) const fn body_bytes_max(self) -> usize {
        self.slot_bytes - HEADER_BYTES - HASH_BYTES
    }
}

/// An open two-slot file.
pub(crate) struct Slots {
    kind: SlotKind,
    file: Arc<dyn File>,
    path: String,
    sequence: u64,
    /// Whether only the first slot has the newest record, so that it must be overwritten last.
    is_second_outdated: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Slot {
    Empty,
    Valid { sequence: u64, body: Vec<u8> },
    Damaged(String),
    Foreign(u8),
}

impl Slots {
    /// Initializes a new file without a record.
    pub(crate) fn create(
        kind: SlotKind,
        file: Arc<dyn File>,
        path: String,
    ) -> Result<Self, StoreError> {
        file.preallocate(2 * kind.slot_bytes as u64)?;
        Ok(Self {
            kind,
            file,
            path,
            sequence: 0,
            is_second_outdated: false,
        })
    }

    /// Opens the file and returns the newest valid record, or `None` if none was ever written.
    ///
    /// # Errors
    ///
    /// Fails if a record was completely written earlier but neither slot is valid.
    pub(crate) fn open(
        kind: SlotKind,
        file: Arc<dyn File>,
        path: String,
    ) -> Result<(Self, Option<Vec<u8>>), StoreError> {
        let mut newest: Option<(u64, Vec<u8>)> = None;
        let (mut damage, mut second_empty, mut second) = (None, false, None);
        for number in 0..2 {
            let offset = number * kind.slot_bytes as u64;
            match read(kind, &*file, offset)? {
                Slot::Empty => second_empty = number == 1,
                Slot::Valid { sequence, body } => {
                    second = (number == 1).then_some(sequence);
                    if newest.as_ref().is_none_or(|(best, _)| sequence > *best) {
                        newest = Some((sequence, body));
                    }
                }
                Slot::Damaged(what) => {
                    damage = Some(StoreError::Corrupt {
                        file: path.clone(),
                        offset,
                        what,
                    });
                }
                Slot::Foreign(found) => {
                    return Err(StoreError::Format {
                        file: path,
                        found,
                        known: FORMAT,
                    });
                }
            }
        }
        match (newest, damage) {
            (Some((sequence, body)), _) => Ok((
                Self {
                    kind,
                    file,
                    path,
                    sequence,
                    is_second_outdated: second != Some(sequence),
                },
                Some(body),
            )),
            (None, Some(damage)) if !second_empty => Err(damage),
            // The second slot is written only after the first is synced, so the very first record
            // was never completed.
            (None, _) => Ok((
                Self {
                    kind,
                    file,
                    path,
                    sequence: 0,
                    is_second_outdated: false,
                },
                None,
            )),
        }
    }

    /// Returns whether both slots hold the same valid record, or both are empty.
    pub(crate) fn copies_match(kind: SlotKind, file: &dyn File) -> Result<bool, StoreError> {
        let (first, second) = (
            read(kind, file, 0)?,
            read(kind, file, kind.slot_bytes as u64)?,
        );
        Ok(first == second && matches!(first, Slot::Valid { .. } | Slot::Empty))
    }

    /// Durably writes `body` to both slots, and returns the number of bytes written.
    pub(crate) fn record(&mut self, body: &[u8]) -> Result<u64, StoreError> {
        assert!(
            body.len() <= self.kind.body_bytes_max(),
            "{}: the record is too long for its slot",
            self.path
        );
        self.sequence += 1;
        let slot = encode(self.kind, self.sequence, body);
        let order = if self.is_second_outdated {
            [1, 0]
        } else {
            [0, 1]
        };
        for number in order {
            self.file
                .write_at(number * self.kind.slot_bytes as u64, &slot)?;
            self.file.sync()?;
            self.is_second_outdated = number == 0;
        }
        Ok(2 * slot.len() as u64)
    }
}

fn encode(kind: SlotKind, sequence: u64, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len() + HASH_BYTES);
    out.extend(kind.magic);
    out.extend([FORMAT, 0, 0, 0]);
    out.extend(sequence.to_le_bytes());
    out.extend((body.len() as u64).to_le_bytes());
    out.extend(body);
    let hash = xxh3_64(&out);
    out.extend(hash.to_le_bytes());
    out
}

fn read(kind: SlotKind, file: &dyn File, offset: u64) -> Result<Slot, StoreError> {
    let mut bytes = vec![0; kind.slot_bytes];
    let found = file.read_at(offset, &mut bytes)?;
    bytes.truncate(found);
    Ok(decode(kind, &bytes))
}

fn decode(kind: SlotKind, bytes: &[u8]) -> Slot {
    if bytes.iter().all(|byte| *byte == 0) {
        return Slot::Empty;
    }
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return Slot::Damaged("the record is truncated".to_owned());
    };
    if header[..4] != kind.magic {
        return Slot::Damaged("the record has an invalid magic number".to_owned());
    }
    let word = |at: usize| {
        u64::from_le_bytes(
            header[at..at + 8]
                .try_into()
                .expect("the slice has 8 bytes"),
        )
    };
    let (sequence, length) = (word(8), word(16));
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if length > kind.body_bytes_max() || rest.len() < length + HASH_BYTES {
        return Slot::Damaged(format!("invalid record length {length}"));
    }
    let hash = xxh3_64(&bytes[..HEADER_BYTES + length]);
    if rest[length..length + HASH_BYTES] != hash.to_le_bytes() {
        return Slot::Damaged("the record doesn't match its hash".to_owned());
    }
    // Check the format only after the hash, so that a flipped bit isn't mistaken for a newer
    // release.
    if header[4] != FORMAT {
        return Slot::Foreign(header[4]);
    }
    Slot::Valid {
        sequence,
        body: rest[..length].to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_disk::{Disk, Loss, OpenMode, SimulatedDisk};

    const KIND: SlotKind = SlotKind {
        magic: *b"test",
        slot_bytes: 1024,
    };

    fn open(disk: &SimulatedDisk) -> Result<(Slots, Option<Vec<u8>>), StoreError> {
        let file = disk.open("slots", OpenMode::Create).unwrap();
        disk.sync_dir("").unwrap();
        Slots::open(KIND, file, "slots".to_owned())
    }

    /// Rule 6: a record is in both slots, so corruption of one slot loses nothing, and corruption
    /// of both is reported.
    #[test]
    fn one_corrupt_slot_is_tolerated_and_two_are_reported() {
        let disk = SimulatedDisk::new(1);
        let (mut slots, none) = open(&disk).unwrap();
        assert_eq!(none, None);
        slots.record(b"first").unwrap();
        slots.record(b"second").unwrap();
        for offset in [30, 1024 + 30] {
            disk.flip("slots", offset, 0xff);
            assert_eq!(open(&disk).unwrap().1.as_deref(), Some(&b"second"[..]));
            disk.flip("slots", offset, 0xff);
        }
        disk.flip("slots", 30, 0xff);
        disk.flip("slots", 1024 + 30, 0xff);
        let error = open(&disk).map(|_| ()).unwrap_err();
        assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
    }

    /// Rule 6: a power loss at any point of an update leaves the old record or the new one.
    #[test]
    fn crash_at_any_call_leaves_a_complete_record() {
        let mut states = 0;
        for nth in 1..64 {
            let disk = SimulatedDisk::new(nth);
            let (mut slots, _) = open(&disk).unwrap();
            slots.record(b"old").unwrap();
            disk.crash_at(nth);
            let done = slots.record(b"new").is_ok();
            for seed in 0..4 {
                let after = disk.crash(Loss::Random { seed });
                let found = open(&after)
                    .unwrap()
                    .1
                    .expect("a record was written before the crash");
                let whole = found == b"new" || (found == b"old" && !done);
                assert!(whole, "{found:?}");
                states += 1;
            }
            if done {
                assert!(states > 8);
                return;
            }
        }
        panic!("the update never completed");
    }

    /// Rule 6: an update must not begin with the only valid copy that an earlier crash has left.
    #[test]
    fn crashes_in_two_consecutive_updates_never_lose_a_record_that_was_read() {
        let interrupted = |disk: &SimulatedDisk, nth, body: &[u8], loss| {
            let (mut slots, before) = open(disk).unwrap();
            disk.crash_at(nth);
            drop(slots.record(body));
            let after = disk.crash(loss);
            let found = open(&after).unwrap().1;
            assert!(found == before || found.as_deref() == Some(body));
            after
        };
        for seed in 0..400 {
            let disk = SimulatedDisk::new(seed);
            open(&disk).unwrap().0.record(&[1; 900]).unwrap();
            let loss = Loss::Random { seed };
            let disk = interrupted(&disk, 1 + seed % 4, &[2; 900], loss);
            interrupted(&disk, 1 + seed / 4 % 5, &[3; 900], loss);
        }
    }

    /// Checks that the byte layout is stable. Releases must be able to read each other's files.
    #[test]
    fn encoding_is_stable() {
        let disk = SimulatedDisk::new(1);
        let (mut slots, _) = open(&disk).unwrap();
        slots.record(b"old").unwrap();
        slots.record(b"body").unwrap();
        let mut expected = b"test\x01\0\0\0\x02\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0body".to_vec();
        expected.extend(0xdc09_51cd_4443_bff5u64.to_le_bytes());
        let file = disk.read_file("slots").unwrap();
        assert_eq!(file[..36], expected);
        assert_eq!(file[1024..1024 + 36], expected);
        assert_eq!(file.len(), 1024 + 36);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            decode(KIND, &bytes);
        }

        #[test]
        fn slot_round_trips_and_detects_a_bit_flip(
            body in proptest::collection::vec(any::<u8>(), 0..200), sequence: u64, at: usize, bit in 0u8..8,
        ) {
            let mut bytes = encode(KIND, sequence, &body);
            prop_assert_eq!(decode(KIND, &bytes), Slot::Valid { sequence, body: body.clone() });
            let at = at % bytes.len();
            bytes[at] ^= 1 << bit;
            let valid = matches!(decode(KIND, &bytes), Slot::Valid { .. });
            prop_assert!(!valid, "a bit flip at {} was not detected", at);
        }
    }
}
