//! The wire format of snapshot chunks: a header, then the idempotency key table (if any) in parts,
//! then the pages in order.
//!
//! All integers are little-endian. A chunk is at most [`CHUNK_BYTES_MAX`] bytes long and ends with
//! an xxh3 hash of the preceding bytes, so corruption is detected before any of its pages is
//! stored. The database checksum validates the snapshot as a whole.
//!
//! Header, sent once:
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 1 |
//! | 1 | 1 | kind: 0, or 2 if there is a key table |
//! | 2 | 2 | database id, 0 = `main` |
//! | 4 | 4 | page size in bytes |
//! | 8 | 4 | number of pages |
//! | 12 | 8 | checksum of the database |
//! | 20 | 8 | only for kind 2: size of the key table in bytes |
//! | | n | the mode's metadata |
//! | end | 8 | xxh3 |
//!
//! Key table:
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 1 |
//! | 1 | 1 | kind, 3 |
//! | 2 | n | the next part of the table |
//! | end | 8 | xxh3 |
//!
//! Pages:
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 1 |
//! | 1 | 1 | kind, 1 |
//! | 2 | k * (4 + page size) | page number and image, k times |
//! | end | 8 | xxh3 |
//!
//! Pages, some of which are omitted because the receiver offered them (see [`crate::offer`]):
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 1 |
//! | 1 | 1 | kind, 4 |
//! | 2 | | a sequence of runs in ascending page order, each consisting of: |
//! | | 4 | number of the run's first page |
//! | | 2 | number of leading pages that the receiver copies from its local pages |
//! | | 2 | number of subsequent pages whose images follow |
//! | | n * page size | images |
//! | end | 8 | xxh3 |
//!
//! Compressed pages, used when a database is loaded through the log:
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 1 |
//! | 1 | 1 | kind, 5 |
//! | 2 | 4 | uncompressed size in bytes |
//! | 6 | n | the body of a kind 1 chunk (from offset 2 up to its hash) as an LZ4 block |
//! | end | 8 | xxh3 |
//!
//! Pages that a load copies from the database that it replaces:
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 1 |
//! | 1 | 1 | kind, 7 |
//! | 2 | 8 | checksum of that database |
//! | 10 | 4 | number of the first page |
//! | 14 | 2 | number of pages |
//! | 16 | 8 | xxh3 |
//!
//! The range of pages that a snapshot's chunk covers does not depend on the receiver's local pages.

use bytes::{BufMut, Bytes, BytesMut};
use sqlrep_store::{Checksum, PageCount, PageNumber, PageSize};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const CHUNK_BYTES_MAX: usize = 256 << 10;

const FORMAT: u8 = 1;
const HEADER: u8 = 0;
const PAGES: u8 = 1;
const HEADER_WITH_TABLE: u8 = 2;
const TABLE: u8 = 3;
const RUNS: u8 = 4;
const COMPRESSED: u8 = 5;
/// See [`crate::named_transfer`].
const NAMED_DATABASE: u8 = 6;
const UNCHANGED: u8 = 7;
const HEADER_BYTES: usize = 20;
const HASH_BYTES: usize = 8;

/// Maximum size of the part of the key table that fits in one chunk.
pub(crate) const TABLE_PART_BYTES_MAX: usize = CHUNK_BYTES_MAX - 2 - HASH_BYTES;

/// Maximum size of a key table: four times its largest configurable memory budget, plus a margin.
pub(crate) const TABLE_BYTES_MAX: u64 = 2 << 30;

/// The header of a snapshot, which precedes its pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) page_size: PageSize,
    pub(crate) pages: PageCount,
    pub(crate) checksum: Checksum,
    /// Size of the key table, which precedes the pages.
    pub(crate) table_bytes: u64,
    /// The mode's part of the metadata.
    pub(crate) mode: Bytes,
}

/// A decoded chunk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Chunk<'a> {
    Header(Header),
    /// A part of the key table.
    Table(&'a [u8]),
    /// Page numbers, each followed by a full image. Parsed by [`parse_pages`].
    Pages(&'a [u8]),
    /// Runs of omitted and transmitted pages. Parsed by [`parse_runs`].
    Runs(&'a [u8]),
    /// The body of `Pages` in compressed form. See [`decompress`].
    Compressed(&'a [u8]),
    /// The description of a named database, which precedes its pages.
    NamedDatabase(&'a [u8]),
    /// Pages that are the same as in the database with this checksum. None of them is sent.
    Unchanged(Checksum, Run),
}

/// A run of consecutive pages: first the pages that the receiver already has, then the pages whose
/// images are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    first: u32,
    local: u16,
    sent: u16,
}

impl Run {
    fn end(&self) -> u32 {
        self.first + u32::from(self.local) + u32::from(self.sent)
    }

    fn push(&mut self, is_local: bool) {
        let count = if is_local {
            &mut self.local
        } else {
            &mut self.sent
        };
        *count += 1;
    }

    /// Returns the pages of the run that the receiver already has.
    pub(crate) fn local(&self) -> impl Iterator<Item = PageNumber> + use<> {
        numbers(self.first, self.first + u32::from(self.local))
    }

    /// Returns the pages of the run whose images are sent.
    pub(crate) fn sent(&self) -> impl Iterator<Item = PageNumber> + use<> {
        numbers(self.first + u32::from(self.local), self.end())
    }
}

fn numbers(from: u32, end: u32) -> impl Iterator<Item = PageNumber> + use<> {
    (from..end).map(|number| PageNumber::new(number).expect("runs begin at page 1 or above"))
}

/// Groups the pages of a chunk into runs. `pages` must be in ascending order, and each flag says
/// whether the receiver already has the page.
pub(crate) fn runs(pages: impl Iterator<Item = (PageNumber, bool)>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (page, is_local) in pages {
        let first = page.get();
        match runs.last_mut() {
            Some(run) if run.end() == first && !(is_local && run.sent > 0) => {
                run.push(is_local);
            }
            _ => {
                let (local, sent) = (is_local.into(), (!is_local).into());
                runs.push(Run { first, local, sent });
            }
        }
    }
    runs
}

/// Encodes a header chunk. The mode's metadata is a few dozen bytes in both modes; an assertion
/// checks that it fits.
pub(crate) fn encode_header(header: &Header) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + 8 + header.mode.len() + HASH_BYTES);
    let with_table = header.table_bytes > 0;
    out.put_u8(FORMAT);
    out.put_u8(if with_table {
        HEADER_WITH_TABLE
    } else {
        HEADER
    });
    out.put_u16_le(0);
    out.put_u32_le(header.page_size.bytes());
    out.put_u32_le(header.pages.0);
    out.put_u64_le(header.checksum.0);
    if with_table {
        out.put_u64_le(header.table_bytes);
    }
    out.put_slice(&header.mode);
    seal(out)
}

/// Encodes a part of the key table, at most [`TABLE_PART_BYTES_MAX`] bytes long.
pub(crate) fn encode_table(part: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(2 + part.len() + HASH_BYTES);
    out.put_u8(FORMAT);
    out.put_u8(TABLE);
    out.put_slice(part);
    seal(out)
}

/// Returns the maximum number of pages in a chunk.
pub(crate) fn pages_max(page_size: PageSize) -> usize {
    (CHUNK_BYTES_MAX - 2 - HASH_BYTES) / (4 + page_size.bytes() as usize)
}

pub(crate) fn begin_pages() -> BytesMut {
    let mut out = BytesMut::with_capacity(CHUNK_BYTES_MAX);
    out.put_u8(FORMAT);
    out.put_u8(PAGES);
    out
}

/// Compresses and seals a chunk of pages. The chunk stays uncompressed if compression does not
/// shrink it.
pub(crate) fn compress(pages: BytesMut) -> Bytes {
    let body = &pages[2..];
    let block = lz4_flex::block::compress(body);
    if block.len() + 4 >= body.len() {
        return seal(pages);
    }
    let mut out = BytesMut::with_capacity(6 + block.len() + HASH_BYTES);
    out.put_u8(FORMAT);
    out.put_u8(COMPRESSED);
    out.put_u32_le(u32::try_from(body.len()).expect("the size of a chunk fits in 32 bits"));
    out.put_slice(&block);
    seal(out)
}

/// Decompresses the body of a compressed chunk.
pub(crate) fn decompress(body: &[u8]) -> Result<Vec<u8>, String> {
    let (length, block) = body
        .split_first_chunk()
        .ok_or("compressed chunk is truncated")?;
    let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
    if length > CHUNK_BYTES_MAX {
        return Err(format!(
            "compressed chunk expands to {length} bytes, which exceeds the limit"
        ));
    }
    let pages = lz4_flex::block::decompress(block, length);
    let pages = pages.map_err(|error| format!("failed to decompress a chunk: {error}"))?;
    match pages.len() == length {
        true => Ok(pages),
        false => Err("decompressed chunk does not have its declared length".to_owned()),
    }
}

pub(crate) fn begin_runs() -> BytesMut {
    let mut out = BytesMut::with_capacity(CHUNK_BYTES_MAX);
    out.put_u8(FORMAT);
    out.put_u8(RUNS);
    out
}

/// Appends the header of a run.
pub(crate) fn put_run(out: &mut BytesMut, run: &Run) {
    out.put_u32_le(run.first);
    out.put_u16_le(run.local);
    out.put_u16_le(run.sent);
}

/// Encodes `count` pages from `first` on that are the same as in the database `base`.
pub(crate) fn encode_unchanged(base: Checksum, first: PageNumber, count: u16) -> Bytes {
    let mut out = BytesMut::from(&[FORMAT, UNCHANGED][..]);
    out.put_u64_le(base.0);
    out.put_u32_le(first.get());
    out.put_u16_le(count);
    seal(out)
}

fn decode_unchanged(rest: &[u8]) -> Option<Chunk<'_>> {
    let (base, rest) = rest.split_first_chunk()?;
    let (first, count) = rest.split_first_chunk()?;
    let run = Run {
        first: u32::from_le_bytes(*first),
        local: u16::from_le_bytes(count.try_into().ok()?),
        sent: 0,
    };
    let is_valid = run.first > 0 && run.first.checked_add(run.local.into()).is_some();
    is_valid.then(|| Chunk::Unchanged(Checksum(u64::from_le_bytes(*base)), run))
}

pub(crate) fn begin_named() -> BytesMut {
    BytesMut::from(&[FORMAT, NAMED_DATABASE][..])
}

/// Completes a chunk by appending its hash.
pub(crate) fn seal(mut chunk: BytesMut) -> Bytes {
    let hash = xxh3_64(&chunk);
    chunk.put_u64_le(hash);
    assert!(
        chunk.len() <= CHUNK_BYTES_MAX,
        "chunk of {} bytes exceeds the size limit",
        chunk.len()
    );
    chunk.freeze()
}

/// Decodes a chunk. The error describes why the chunk is invalid.
pub(crate) fn decode(bytes: &[u8]) -> Result<Chunk<'_>, String> {
    if bytes.len() > CHUNK_BYTES_MAX {
        return Err(format!(
            "chunk of {} bytes exceeds the size limit",
            bytes.len()
        ));
    }
    let (body, hash) = bytes
        .split_last_chunk::<HASH_BYTES>()
        .ok_or("chunk is too short to contain a hash")?;
    if u64::from_le_bytes(*hash) != xxh3_64(body) {
        return Err("chunk hash mismatch".to_owned());
    }
    match body {
        [FORMAT, HEADER, rest @ ..] => decode_header(rest, false).map(Chunk::Header),
        [FORMAT, HEADER_WITH_TABLE, rest @ ..] => decode_header(rest, true).map(Chunk::Header),
        [FORMAT, TABLE, part @ ..] => Ok(Chunk::Table(part)),
        [FORMAT, RUNS, body @ ..] => Ok(Chunk::Runs(body)),
        [FORMAT, PAGES, rest @ ..] => Ok(Chunk::Pages(rest)),
        [FORMAT, COMPRESSED, rest @ ..] => Ok(Chunk::Compressed(rest)),
        [FORMAT, NAMED_DATABASE, rest @ ..] => Ok(Chunk::NamedDatabase(rest)),
        [FORMAT, UNCHANGED, rest @ ..] => {
            decode_unchanged(rest).ok_or_else(|| "invalid range of unchanged pages".to_owned())
        }
        [FORMAT, kind, ..] => Err(format!("unknown chunk kind {kind}")),
        [format, ..] => Err(format!(
            "unsupported snapshot format {format}; this release reads {FORMAT}"
        )),
        [] => Err("chunk is empty".to_owned()),
    }
}

fn decode_header(rest: &[u8], with_table: bool) -> Result<Header, String> {
    let short = || "snapshot header is truncated".to_owned();
    let (database, rest) = rest.split_first_chunk::<2>().ok_or_else(short)?;
    let (page_bytes, rest) = rest.split_first_chunk::<4>().ok_or_else(short)?;
    let (pages, rest) = rest.split_first_chunk::<4>().ok_or_else(short)?;
    let (checksum, rest) = rest.split_first_chunk::<8>().ok_or_else(short)?;
    let (table_bytes, mode) = if with_table {
        rest.split_first_chunk::<8>().ok_or_else(short)?
    } else {
        (&[0; 8], rest)
    };
    if u16::from_le_bytes(*database) != 0 {
        return Err(format!(
            "unknown database ID {}",
            u16::from_le_bytes(*database)
        ));
    }
    let page_bytes = u32::from_le_bytes(*page_bytes);
    Ok(Header {
        page_size: PageSize::new(page_bytes).ok_or(format!("invalid page size {page_bytes}"))?,
        pages: PageCount(u32::from_le_bytes(*pages)),
        checksum: Checksum(u64::from_le_bytes(*checksum)),
        table_bytes: u64::from_le_bytes(*table_bytes),
        mode: Bytes::copy_from_slice(mode),
    })
}

/// Splits the body of a chunk into page numbers and images.
pub(crate) fn parse_pages(
    body: &[u8],
    page_size: PageSize,
) -> Result<impl Iterator<Item = Result<(PageNumber, &[u8]), String>>, String> {
    let stride = 4 + page_size.bytes() as usize;
    if body.is_empty() || !body.len().is_multiple_of(stride) {
        return Err(format!(
            "invalid chunk length {} for a page size of {} bytes",
            body.len(),
            page_size.bytes()
        ));
    }
    Ok(body.chunks_exact(stride).map(|page| {
        let (number, image) = page
            .split_first_chunk::<4>()
            .expect("each element starts with a page number");
        let number = u32::from_le_bytes(*number);
        PageNumber::new(number)
            .map(|number| (number, image))
            .ok_or("invalid page number 0".to_owned())
    }))
}

/// Splits the body of a chunk into runs, each with its images.
pub(crate) fn parse_runs(
    mut body: &[u8],
    page_size: PageSize,
) -> Result<Vec<(Run, &[u8])>, String> {
    let (mut runs, mut pages_left, mut next) = (Vec::new(), pages_max(page_size), 1);
    while !body.is_empty() {
        let (run, rest) = parse_run_header(body).ok_or("page run is truncated or out of range")?;
        let pages = usize::from(run.local) + usize::from(run.sent);
        let bytes = usize::from(run.sent) * page_size.bytes() as usize;
        if pages == 0 || pages > pages_left || run.first < next || bytes > rest.len() {
            return Err(format!("invalid page run: {run:?}"));
        }
        let (images, remaining) = rest.split_at(bytes);
        runs.push((run, images));
        (pages_left, next, body) = (pages_left - pages, run.end(), remaining);
    }
    if runs.is_empty() {
        return Err("chunk contains no page runs".to_owned());
    }
    Ok(runs)
}

/// Parses the header of a run. Returns `None` if it is truncated or its page numbers overflow.
fn parse_run_header(bytes: &[u8]) -> Option<(Run, &[u8])> {
    let (first, bytes) = bytes.split_first_chunk()?;
    let (local, bytes) = bytes.split_first_chunk()?;
    let (sent, bytes) = bytes.split_first_chunk()?;
    let run = Run {
        first: u32::from_le_bytes(*first),
        local: u16::from_le_bytes(*local),
        sent: u16::from_le_bytes(*sent),
    };
    let pages = u32::from(run.local) + u32::from(run.sent);
    run.first.checked_add(pages).map(|_| (run, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header(mode: Vec<u8>, table_bytes: u64) -> Header {
        Header {
            page_size: PageSize::new(4096).unwrap(),
            pages: PageCount(7),
            checksum: Checksum(0x0123_4567_89ab_cdef),
            table_bytes,
            mode: mode.into(),
        }
    }

    #[test]
    fn pages_max_is_the_largest_count_that_fits() {
        for size in (9..=16).map(|bits| PageSize::new(1 << bits).unwrap()) {
            let bytes = |pages| 2 + pages * (4 + size.bytes() as usize) + HASH_BYTES;
            let pages = pages_max(size);
            assert!(bytes(pages) <= CHUNK_BYTES_MAX && bytes(pages + 1) > CHUNK_BYTES_MAX);
        }
    }

    #[test]
    fn pages_round_trip_in_order() {
        let size = PageSize::new(512).unwrap();
        let mut chunk = begin_pages();
        for number in 1..=3u32 {
            chunk.put_u32_le(number);
            chunk.put_bytes(u8::try_from(number).unwrap(), 512);
        }
        let sealed = seal(chunk);
        let Chunk::Pages(body) = decode(&sealed).unwrap() else {
            panic!("expected a chunk of pages")
        };
        let pages: Vec<_> = parse_pages(body, size)
            .unwrap()
            .map(Result::unwrap)
            .collect();
        assert_eq!(pages.len(), 3);
        assert!(
            pages
                .iter()
                .all(|(number, image)| image.iter().all(|b| u32::from(*b) == number.get()))
        );
    }

    fn run((first, local, sent): (u32, u16, u16)) -> Run {
        Run { first, local, sent }
    }

    #[test]
    fn unchanged_pages_have_fixed_bytes() {
        let chunk = encode_unchanged(Checksum(9), PageNumber::new(0x102).unwrap(), 3);
        assert_eq!(
            chunk[..16],
            [1, 7, 9, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 3, 0]
        );
        assert_eq!(
            decode(&chunk),
            Ok(Chunk::Unchanged(Checksum(9), run((0x102, 3, 0))))
        );
        assert!(
            decode(&encode_unchanged(
                Checksum(9),
                PageNumber::new(u32::MAX).unwrap(),
                3
            ))
            .is_err()
        );
    }

    /// Builds a chunk of runs with zero-filled images and a valid hash.
    fn of_runs(runs: &[(u32, u16, u16)]) -> Bytes {
        let mut out = begin_runs();
        for one in runs.iter().copied().map(run) {
            put_run(&mut out, &one);
            out.put_bytes(0, usize::from(one.sent) * 512);
        }
        let hash = xxh3_64(&out);
        out.put_u64_le(hash);
        out.freeze()
    }

    fn read_runs(chunk: &[u8]) -> Result<Vec<(Run, &[u8])>, String> {
        match decode(chunk)? {
            Chunk::Runs(body) => parse_runs(body, PageSize::new(512).unwrap()),
            other => Err(format!("{other:?}")),
        }
    }

    /// Rule 11: local pages are distinguished from transmitted pages, and a gap in the page
    /// numbers, such as the lock page, starts a new run.
    #[test]
    fn local_and_sent_pages_are_grouped_into_runs() {
        let flags = [
            (1, true),
            (2, true),
            (3, false),
            (4, false),
            (5, true),
            (7, true),
            (8, false),
        ];
        let pages = flags.map(|(number, is_local)| (PageNumber::new(number).unwrap(), is_local));
        let expected = [(1, 2, 2), (5, 1, 0), (7, 1, 1)].map(run);
        assert_eq!(runs(pages.into_iter()), expected);
        let of =
            |pages: Vec<PageNumber>| pages.into_iter().map(PageNumber::get).collect::<Vec<_>>();
        assert_eq!(of(expected[0].local().collect()), [1, 2]);
        assert_eq!(of(expected[0].sent().collect()), [3, 4]);
    }

    /// Rule 11: an invalid chunk cannot cause local pages to be copied.
    #[test]
    fn invalid_runs_are_rejected() {
        let most = u16::try_from(pages_max(PageSize::new(512).unwrap())).unwrap();
        let rejection = |runs: &[(u32, u16, u16)]| {
            let rejection = read_runs(&of_runs(runs)).unwrap_err();
            rejection.split(':').next().unwrap().to_owned()
        };
        let invalid = "invalid page run";
        assert_eq!(
            rejection(&[(5, 2, 1), (7, 1, 0)]),
            invalid,
            "overlapping runs"
        );
        assert_eq!(
            rejection(&[(5, 2, 0), (1, 1, 0)]),
            invalid,
            "descending runs"
        );
        assert_eq!(rejection(&[(0, 1, 0)]), invalid, "there is no page 0");
        assert_eq!(rejection(&[(1, 0, 0)]), invalid, "empty run");
        assert_eq!(
            rejection(&[(1, most, 1)]),
            invalid,
            "too many pages in one run"
        );
        assert_eq!(
            rejection(&[(1, most, 0), (9999, 1, 0)]),
            invalid,
            "too many pages in total"
        );
        assert_eq!(
            rejection(&[(u32::MAX, 1, 0)]),
            "page run is truncated or out of range"
        );
        assert_eq!(rejection(&[]), "chunk contains no page runs");
        let mut cut = begin_runs();
        put_run(&mut cut, &run((1, 1, 1)));
        cut.put_bytes(0, 511);
        assert!(read_runs(&seal(cut)).unwrap_err().starts_with(invalid));
        assert_eq!(read_runs(&of_runs(&[(1, most, 0)])).unwrap().len(), 1);
    }

    /// Checks that the snapshot chunk encoding is stable.
    #[test]
    fn encoding_is_stable() {
        let mut expected =
            b"\x01\0\0\0\0\x10\0\0\x07\0\0\0\xef\xcd\xab\x89\x67\x45\x23\x01mode".to_vec();
        expected.extend(0xe0fc_f91c_5a1b_ac49u64.to_le_bytes());
        assert_eq!(encode_header(&header(b"mode".to_vec(), 0)), expected);
        let mut pages = begin_pages();
        pages.put_u32_le(5);
        pages.put_bytes(0xab, 512);
        let mut expected = b"\x01\x01\x05\0\0\0".to_vec();
        expected.extend([0xab; 512]);
        expected.extend(0x7078_7bb4_6ddd_092bu64.to_le_bytes());
        assert_eq!(seal(pages), expected);
        let mut expected = b"\x01\x04\x05\0\0\0\x02\0\x01\0".to_vec();
        expected.extend([0; 512]);
        expected.extend(0xca41_2b23_7f8d_66cfu64.to_le_bytes());
        assert_eq!(of_runs(&[(5, 2, 1)]), expected);
    }

    proptest! {
        #[test]
        fn header_round_trips(
            mode in proptest::collection::vec(any::<u8>(), 0..200),
            table_bytes in 0u64..3,
        ) {
            let header = header(mode, table_bytes);
            let bytes = encode_header(&header);
            prop_assert_eq!(decode(&bytes), Ok(Chunk::Header(header)));
        }

        #[test]
        fn flipped_byte_is_detected(at in 0usize..48, bits in 1u8..) {
            let mut bytes = encode_header(&header(vec![1; 20], 0)).to_vec();
            let at = at % bytes.len();
            bytes[at] ^= bits;
            prop_assert!(decode(&bytes).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..600),
        ) {
            let mut sealed = BytesMut::from(&bytes[..]);
            let hash = xxh3_64(&bytes);
            sealed.put_u64_le(hash);
            let sealed = sealed.freeze();
            if let Ok(Chunk::Pages(body)) = decode(&sealed)
                && let Ok(pages) = parse_pages(body, PageSize::new(512).unwrap())
            {
                prop_assert!(pages.count() <= 1);
            }
        }

        #[test]
        fn decoding_arbitrary_runs_does_not_panic(
            body in proptest::collection::vec(0u8..3, 0..2000),
        ) {
            let mut sealed = begin_runs();
            sealed.put_slice(&body);
            let sealed = seal(sealed);
            if let Ok(runs) = read_runs(&sealed) {
                let pages = |run: &Run| run.local().count() + run.sent().count();
                let pages: usize = runs.iter().map(|(run, _)| pages(run)).sum();
                prop_assert!(pages <= pages_max(PageSize::new(512).unwrap()));
            }
        }

        /// Rule 11: for any set of local pages, every other page is sent with its own image, and
        /// the result fits in a chunk.
        #[test]
        fn runs_round_trip(
            flags in proptest::collection::vec(any::<bool>(), 1..=508),
            first in 1u32..2_000_000,
        ) {
            let numbers = (first..).map(|number| PageNumber::new(number).unwrap());
            let pages: Vec<_> = numbers.zip(flags).collect();
            let mut out = begin_runs();
            for run in runs(pages.iter().copied()) {
                put_run(&mut out, &run);
                for page in run.sent() {
                    out.put_bytes(page.get().to_le_bytes()[0], 512);
                }
            }
            prop_assume!(pages.iter().any(|(_, is_local)| *is_local));
            let sealed = seal(out);
            let mut back = Vec::new();
            for (run, images) in read_runs(&sealed).unwrap() {
                back.extend(run.local().map(|page| (page, true)));
                for (page, image) in run.sent().zip(images.as_chunks::<512>().0) {
                    prop_assert!(image.iter().all(|byte| *byte == page.get().to_le_bytes()[0]));
                    back.push((page, false));
                }
            }
            prop_assert_eq!(back, pages);
        }
    }
}
