//! The frame format. After its header, a segment contains consecutive frames, followed by zeros.
//!
//! | offset | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 4 | length n of the body |
//! | 4 | 4 | checksum (see below) |
//! | 8 | 4 | checksum of the previous frame; 0 for the first frame of a log |
//! | 12 | 1 | kind |
//! | 13 | 1 | for entries: 0 blank, 1 command, 2 membership; else 0 |
//! | 14 | 1 | 1 if this is the last frame of its batch |
//! | 15 | 1 | zero |
//! | 16 | 8 | batch number, starting at 1 |
//! | 24 | 4 | database, 0 |
//! | 28 | n | body |
//!
//! | kind | body (sizes in bytes) |
//! | --- | --- |
//! | 1 entry | term 8, index 8, payload |
//! | 2 truncate: discards the entries after this one | optional entry id, 17 |
//! | 3 purge: discards the entries up to this one | optional entry id, 17 |
//! | 4 mark: the last committed entry | optional entry id, 17 |
//! | 5 begin: starts a segment with the log's state | purged, last, committed: 17 each |
//! | 6 seal: ends a segment; the next one exists | empty |
//! | 7 close: completes a partly written batch | empty |
//!
//! An optional entry id consists of a presence byte (1 or 0), the term and the index.
//!
//! The checksum is the crc32 of the node id, directory id, segment number and frame offset,
//! followed by the frame without the checksum field. Because it covers the frame's location and
//! owner, neither client data that resembles a frame nor a frame from another file is accepted.
//! Each frame can be validated alone; a sequential reader additionally checks the chain of
//! checksums.

use crate::LogIdentity;
use bytes::Bytes;
use crc32fast::Hasher;
use sqlrep_core::{Entry, EntryId, LogIndex, Payload, Term};

/// Size of a frame's header.
pub(crate) const FRAME_HEADER_BYTES: usize = 28;
const ID_BYTES: usize = 16;
const OPTION_BYTES: usize = ID_BYTES + 1;
/// Size of a frame whose body is one optional entry id.
pub(crate) const MARK_BYTES: u64 = (FRAME_HEADER_BYTES + OPTION_BYTES) as u64;
/// Size of the begin frame, which starts a segment.
pub(crate) const BEGIN_BYTES: u64 = (FRAME_HEADER_BYTES + 3 * OPTION_BYTES) as u64;
/// Size of the seal frame, which ends a segment.
pub(crate) const SEAL_BYTES: u64 = FRAME_HEADER_BYTES as u64;
const LAST_OF_BATCH: u8 = 1;

/// The decoded contents of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Entry(Entry),
    Truncate(Option<EntryId>),
    Purge(Option<EntryId>),
    Mark(Option<EntryId>),
    Begin {
        purged: Option<EntryId>,
        last: Option<EntryId>,
        committed: Option<EntryId>,
    },
    Seal,
    Close,
}

/// Returns the size of an entry's frame.
pub(crate) fn entry_bytes(entry: &Entry) -> u64 {
    (FRAME_HEADER_BYTES + ID_BYTES + entry.payload.size_bytes()) as u64
}

/// A hasher that already contains the checksum inputs shared by all frames of a segment.
#[derive(Clone)]
pub(crate) struct Seed(Hasher);

impl Seed {
    pub(crate) fn new(identity: LogIdentity, segment: u64) -> Self {
        let mut hasher = Hasher::new();
        hasher.update(&identity.node.get().to_le_bytes());
        hasher.update(&identity.directory.0.to_le_bytes());
        hasher.update(&segment.to_le_bytes());
        Self(hasher)
    }

    fn crc(&self, offset: u64, frame: &[u8]) -> u32 {
        let mut hasher = self.0.clone();
        hasher.update(&offset.to_le_bytes());
        hasher.update(&frame[..4]);
        hasher.update(&frame[8..]);
        hasher.finalize()
    }
}

/// A frame with a valid checksum. Its position in the chain has not been checked.
#[derive(Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) crc: u32,
    pub(crate) previous: u32,
    pub(crate) batch: u64,
    pub(crate) last_of_batch: bool,
    kind: u8,
    payload: u8,
    body: &'a [u8],
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the slice has 4 bytes"))
}

fn long(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the slice has 8 bytes"))
}

impl<'a> Frame<'a> {
    /// Decodes the frame at the start of `bytes`, which were read at `offset` in the seed's
    /// segment. Returns `None` if there is no valid frame.
    pub(crate) fn decode(seed: &Seed, offset: u64, bytes: &'a [u8]) -> Option<Self> {
        let header = bytes.get(..FRAME_HEADER_BYTES)?;
        if !(1..=7).contains(&header[12]) || header[14] > LAST_OF_BATCH || header[15] != 0 {
            return None;
        }
        let length = usize::try_from(word(header, 0)).ok()?;
        let frame = bytes.get(..FRAME_HEADER_BYTES.checked_add(length)?)?;
        (seed.crc(offset, frame) == word(header, 4)).then(|| Self {
            crc: word(header, 4),
            previous: word(header, 8),
            batch: long(header, 16),
            last_of_batch: header[14] == LAST_OF_BATCH,
            kind: header[12],
            payload: header[13],
            body: &frame[FRAME_HEADER_BYTES..],
        })
    }

    /// Returns the size of the frame, including its header.
    pub(crate) fn len(&self) -> usize {
        FRAME_HEADER_BYTES + self.body.len()
    }

    /// Decodes the body. Returns `None` if the body is invalid for the frame's kind.
    pub(crate) fn record(&self) -> Option<Record> {
        let exact = |length: usize| (self.body.len() == length).then_some(());
        let option = |at: usize| decode_option(&self.body[at * OPTION_BYTES..]);
        match self.kind {
            1 => self.entry().map(Record::Entry),
            5 => {
                exact(3 * OPTION_BYTES)?;
                let (purged, last, committed) = (option(0)?, option(1)?, option(2)?);
                Some(Record::Begin {
                    purged,
                    last,
                    committed,
                })
            }
            6 => exact(0).map(|()| Record::Seal),
            7 => exact(0).map(|()| Record::Close),
            kind => {
                exact(OPTION_BYTES)?;
                let id = option(0)?;
                Some(match kind {
                    2 => Record::Truncate(id),
                    3 => Record::Purge(id),
                    _ => Record::Mark(id),
                })
            }
        }
    }

    fn entry(&self) -> Option<Entry> {
        let (id, content) = self.body.split_at_checked(ID_BYTES)?;
        let id = decode_id(id)?;
        let payload = match self.payload {
            0 if content.is_empty() => Payload::Blank,
            1 => Payload::Command(Bytes::copy_from_slice(content)),
            2 => Payload::Membership(Bytes::copy_from_slice(content)),
            _ => return None,
        };
        Some(Entry { id, payload })
    }
}

fn decode_id(bytes: &[u8]) -> Option<EntryId> {
    Some(EntryId {
        term: Term::try_from(long(bytes, 0)).ok()?,
        index: LogIndex::try_from(long(bytes, 8)).ok()?,
    })
}

fn decode_option(bytes: &[u8]) -> Option<Option<EntryId>> {
    match bytes[0] {
        0 => Some(None),
        1 => decode_id(&bytes[1..]).map(Some),
        _ => None,
    }
}

fn put_id(out: &mut Vec<u8>, id: EntryId) {
    out.extend(id.term.0.to_le_bytes());
    out.extend(id.index.0.to_le_bytes());
}

fn put_option(out: &mut Vec<u8>, id: Option<EntryId>) {
    out.push(u8::from(id.is_some()));
    put_id(out, id.unwrap_or_default());
}

/// Encodes the frames of one batch into a buffer for a single write.
pub(crate) struct Batch {
    seed: Seed,
    number: u64,
    /// Segment offset of the first frame.
    offset: u64,
    /// Checksum of the frame before the open frame.
    previous: u32,
    bytes: Vec<u8>,
    /// Start of the open frame in `bytes`: the newest frame, whose checksum is not yet computed.
    open: Option<usize>,
}

impl Batch {
    pub(crate) fn new(seed: Seed, number: u64, offset: u64, previous: u32) -> Self {
        Self {
            seed,
            number,
            offset,
            previous,
            bytes: Vec::new(),
            open: None,
        }
    }

    /// Returns the segment offset of the next frame.
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }

    pub(crate) fn push(&mut self, record: &Record) {
        match record {
            Record::Entry(entry) => self.push_entry(entry),
            Record::Truncate(id) => self.frame(2, 0, |out| put_option(out, *id)),
            Record::Purge(id) => self.frame(3, 0, |out| put_option(out, *id)),
            Record::Mark(id) => self.frame(4, 0, |out| put_option(out, *id)),
            Record::Begin {
                purged,
                last,
                committed,
            } => self.frame(5, 0, |out| {
                [purged, last, committed]
                    .into_iter()
                    .for_each(|id| put_option(out, *id));
            }),
            Record::Seal => self.frame(6, 0, |_| ()),
            Record::Close => self.frame(7, 0, |_| ()),
        }
    }

    pub(crate) fn push_entry(&mut self, entry: &Entry) {
        let (kind, content): (u8, &[u8]) = match &entry.payload {
            Payload::Blank => (0, &[]),
            Payload::Command(bytes) => (1, bytes),
            Payload::Membership(bytes) => (2, bytes),
        };
        self.frame(1, kind, |out| {
            put_id(out, entry.id);
            out.extend_from_slice(content);
        });
    }

    fn frame(&mut self, kind: u8, payload: u8, body: impl FnOnce(&mut Vec<u8>)) {
        self.end_frame(0);
        let start = self.bytes.len();
        self.bytes.extend([0; 8]);
        self.bytes.extend(self.previous.to_le_bytes());
        self.bytes.extend([kind, payload, 0, 0]);
        self.bytes.extend(self.number.to_le_bytes());
        self.bytes.extend([0; 4]);
        body(&mut self.bytes);
        let length = u32::try_from(self.bytes.len() - start - FRAME_HEADER_BYTES)
            .expect("an entry is smaller than a segment, which has at most 4 GiB");
        self.bytes[start..start + 4].copy_from_slice(&length.to_le_bytes());
        self.open = Some(start);
    }

    fn end_frame(&mut self, flags: u8) {
        let Some(start) = self.open.take() else {
            return;
        };
        self.bytes[start + 14] = flags;
        let crc = self
            .seed
            .crc(self.offset + start as u64, &self.bytes[start..]);
        self.bytes[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
        self.previous = crc;
    }

    /// Returns the encoded batch and the checksum of its last frame. The next batch continues the
    /// checksum chain from that value.
    pub(crate) fn finish(mut self) -> (Vec<u8>, u32) {
        self.end_frame(LAST_OF_BATCH);
        (self.bytes, self.previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_core::{DirectoryId, NodeId};

    fn seed() -> Seed {
        let identity = LogIdentity {
            node: NodeId::new(3).unwrap(),
            directory: DirectoryId(9),
        };
        Seed::new(identity, 1)
    }

    fn id() -> impl Strategy<Value = EntryId> {
        (0..1u64 << 40, 0..1u64 << 40).prop_map(|(term, index)| EntryId {
            term: Term(term),
            index: LogIndex(index),
        })
    }

    fn record() -> impl Strategy<Value = Record> {
        let payload = prop_oneof![
            Just(Payload::Blank),
            proptest::collection::vec(any::<u8>(), 0..99)
                .prop_map(|bytes| Payload::Command(bytes.into())),
            proptest::collection::vec(any::<u8>(), 0..99)
                .prop_map(|bytes| Payload::Membership(bytes.into())),
        ];
        let option = || proptest::option::of(id());
        prop_oneof![
            (id(), payload).prop_map(|(id, payload)| Record::Entry(Entry { id, payload })),
            option().prop_map(Record::Truncate),
            option().prop_map(Record::Purge),
            option().prop_map(Record::Mark),
            (option(), option(), option()).prop_map(|(purged, last, committed)| Record::Begin {
                purged,
                last,
                committed
            }),
            Just(Record::Seal),
            Just(Record::Close),
        ]
    }

    /// Checks that the byte layout is stable.
    #[test]
    fn encoding_is_stable() {
        let id = EntryId {
            term: Term(2),
            index: LogIndex(5),
        };
        let payload = Payload::Command(Bytes::from_static(b"abc"));
        let mut batch = Batch::new(seed(), 7, 512, 0x0403_0201);
        batch.push_entry(&Entry { id, payload });
        batch.push(&Record::Mark(Some(id)));
        let (bytes, chain) = batch.finish();
        let entry =
            b"\x13\0\0\0\xcc\x44\x5f\x38\x01\x02\x03\x04\x01\x01\0\0\x07\0\0\0\0\0\0\0\0\0\0\0\
            \x02\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0abc";
        let mark =
            b"\x11\0\0\0\xc5\x5d\xc7\x99\xcc\x44\x5f\x38\x04\0\x01\0\x07\0\0\0\0\0\0\0\0\0\0\0\
            \x01\x02\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0";
        assert_eq!(bytes, [&entry[..], mark].concat());
        assert_eq!(chain.to_le_bytes(), *b"\xc5\x5d\xc7\x99");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn batch_round_trips_and_detects_a_bit_flip(
            records in proptest::collection::vec(record(), 1..6), at: usize, bit in 0u8..8,
        ) {
            let mut batch = Batch::new(seed(), 7, 512, 5);
            records.iter().for_each(|record| batch.push(record));
            let (bytes, chain) = batch.finish();
            let (mut offset, mut previous) = (0, 5);
            for (number, record) in records.iter().enumerate() {
                let frame = Frame::decode(&seed(), 512 + offset as u64, &bytes[offset..]).unwrap();
                let found = frame.record();
                prop_assert_eq!(found.as_ref(), Some(record));
                prop_assert_eq!((frame.previous, frame.batch), (previous, 7));
                prop_assert_eq!(frame.last_of_batch, number + 1 == records.len());
                previous = frame.crc;
                let length = frame.len();
                let mut flipped = bytes[offset..offset + length].to_vec();
                flipped[at % length] ^= 1 << bit;
                prop_assert!(Frame::decode(&seed(), 512 + offset as u64, &flipped).is_none());
                prop_assert!(Frame::decode(&seed(), 513 + offset as u64, &bytes[offset..]).is_none(), "a frame must be invalid at another offset");
                offset += length;
            }
            prop_assert_eq!((offset, previous), (bytes.len(), chain));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200), body in proptest::collection::vec(any::<u8>(), 0..60), kind in 1u8..8, payload in 0u8..4) {
            prop_assert!(Frame::decode(&seed(), 0, &bytes).is_none());
            let frame = Frame { crc: 0, previous: 0, batch: 1, last_of_batch: false, kind, payload, body: &body };
            let _record = frame.record();
        }
    }
}
