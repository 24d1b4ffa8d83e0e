//! Offers: messages in which a snapshot receiver lists the hashes of consecutive pages that it
//! already has.
//!
//! All integers are little-endian.
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 1 |
//! | 1 | 4 | number of the first page |
//! | 5 | 8k | k page hashes, k from 1 to 32768; 0 marks a missing page |
//! | end | 8 | xxh3 of all preceding bytes |
//!
//! An empty message means that there are no more pages to offer. A page whose hash happens to be 0
//! is treated as missing.

use bytes::{BufMut, Bytes, BytesMut};
use sqlrep_store::{PageNumber, PageSize};
use std::collections::VecDeque;
use xxhash_rust::xxh3::xxh3_64;

/// Total size of the pages that one offer covers. The receiver reads them all before sending the
/// offer.
const OFFER_BYTES: u32 = 16 << 20;

/// Maximum number of hashes in an offer, which is reached with the smallest page size.
const HASHES_MAX: usize = OFFER_BYTES as usize / 512;

/// Maximum number of hashes that either side keeps. The next offer is sent once no more than half
/// of the previous offer remains.
const KEPT_HASHES_MAX: usize = 2 * HASHES_MAX;

const FORMAT: u8 = 1;
const HASH_BYTES: usize = 8;

/// Returns the maximum number of pages that one offer covers.
pub(crate) fn pages_max(page_size: PageSize) -> u32 {
    OFFER_BYTES / page_size.bytes()
}

/// The hashes of consecutive offered pages that the transfer has not reached yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Offered {
    /// The page number of the first hash.
    first: u32,
    hashes: VecDeque<u64>,
}

impl Offered {
    /// Creates an offer of `hashes`, starting at page `first`.
    pub(crate) fn of(first: u32, hashes: impl IntoIterator<Item = u64>) -> Self {
        let hashes = hashes.into_iter().collect();
        Self { first, hashes }
    }

    /// Returns the number of covered pages at or after page `next`.
    pub(crate) fn left(&self, next: u32) -> u32 {
        self.end().saturating_sub(next.max(self.first))
    }

    /// Returns the page number after the last covered page.
    pub(crate) fn end(&self) -> u32 {
        let pages =
            u32::try_from(self.hashes.len()).expect("there are at most `KEPT_HASHES_MAX` hashes");
        self.first.saturating_add(pages)
    }

    /// Returns the offered hash of `page`, or `None` if the page is missing or not covered.
    pub(crate) fn hash(&self, page: PageNumber) -> Option<u64> {
        let position = page.get().checked_sub(self.first)?;
        let hash = self.hashes.get(position as usize).copied();
        hash.filter(|hash| *hash != 0)
    }

    /// Drops the hashes before page `next` and appends `more`. Fails if `more` is not contiguous or
    /// exceeds the limit.
    pub(crate) fn extend(&mut self, more: Self, next: u32) -> Result<(), String> {
        self.drop_before(next);
        if self.hashes.is_empty() {
            *self = more;
            return Ok(());
        }
        if more.first != self.end() {
            let (first, end) = (more.first, self.end());
            return Err(format!("offer starts at page {first}, expected page {end}"));
        }
        if self.hashes.len() + more.hashes.len() > KEPT_HASHES_MAX {
            return Err("too many outstanding page hashes".to_owned());
        }
        self.hashes.extend(more.hashes);
        Ok(())
    }

    fn drop_before(&mut self, next: u32) {
        let passed = next.saturating_sub(self.first) as usize;
        self.hashes.drain(..passed.min(self.hashes.len()));
        self.first = self.first.max(next);
    }

    /// Encodes the offer, which must cover at least one page.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(5 + (self.hashes.len() + 1) * HASH_BYTES);
        out.put_u8(FORMAT);
        out.put_u32_le(self.first);
        self.hashes.iter().for_each(|hash| out.put_u64_le(*hash));
        let hash = xxh3_64(&out);
        out.put_u64_le(hash);
        out.freeze()
    }

    /// Decodes an offer. The error describes why the offer is invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (body, hash) = bytes
            .split_last_chunk::<HASH_BYTES>()
            .ok_or("offer is too short to contain a hash")?;
        if u64::from_le_bytes(*hash) != xxh3_64(body) {
            return Err("offer hash mismatch".to_owned());
        }
        let hashes = match body {
            [FORMAT, hashes @ ..] => hashes,
            [format, ..] => {
                return Err(format!(
                    "unsupported format {format}; this release reads {FORMAT}"
                ));
            }
            [] => return Err("offer is empty".to_owned()),
        };
        let (first, hashes) = hashes
            .split_first_chunk::<4>()
            .ok_or("offer is truncated")?;
        let (hashes, rest) = hashes.as_chunks::<HASH_BYTES>();
        if hashes.is_empty() || hashes.len() > HASHES_MAX || !rest.is_empty() {
            let bytes = bytes.len();
            return Err(format!("invalid offer length of {bytes} bytes"));
        }
        let first = u32::from_le_bytes(*first);
        let last =
            first.checked_add(u32::try_from(hashes.len()).expect("the length was checked above"));
        if first == 0 || last.is_none() {
            return Err(format!("invalid first page {first}"));
        }
        let hashes = hashes.iter().copied().map(u64::from_le_bytes);
        Ok(Self::of(first, hashes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn page(number: u32) -> PageNumber {
        PageNumber::new(number).unwrap()
    }

    /// Rule 11: hashes are looked up by page number. A page has no hash if it was never offered or
    /// if the transfer has moved past it.
    #[test]
    fn hashes_are_looked_up_by_page() {
        let mut offered = Offered::of(5, [50, 0, 70]);
        let offered_hash =
            |offered: &Offered| (4..9).map(|at| offered.hash(page(at))).collect::<Vec<_>>();
        assert_eq!(
            offered_hash(&offered),
            [None, Some(50), None, Some(70), None]
        );
        assert_eq!(
            (offered.left(1), offered.left(6), offered.left(9)),
            (3, 2, 0)
        );
        offered.extend(Offered::of(8, [80]), 6).unwrap();
        assert_eq!(
            offered_hash(&offered),
            [None, None, None, Some(70), Some(80)]
        );
        let gap = offered.extend(Offered::of(10, [1]), 6).unwrap_err();
        assert_eq!(gap, "offer starts at page 10, expected page 9");
        offered.extend(Offered::of(20, [1]), 9).unwrap();
        assert_eq!((offered.hash(page(20)), offered.end()), (Some(1), 21));
    }

    #[test]
    fn at_most_two_full_offers_are_kept() {
        let most = |first| Offered::of(first, vec![1; HASHES_MAX]);
        let mut offered = most(1);
        offered.extend(most(offered.end()), 1).unwrap();
        let early = offered.extend(Offered::of(offered.end(), [1]), 1);
        assert_eq!(early.unwrap_err(), "too many outstanding page hashes");
        offered.extend(Offered::of(offered.end(), [1]), 2).unwrap();
    }

    /// Checks that the offer encoding is stable.
    #[test]
    fn encoding_is_stable() {
        let mut expected = b"\x01\x05\0\0\0\x22\x11\0\0\0\0\0\0\0\0\0\0\0\0\0\0".to_vec();
        expected.extend(0x1e24_48a9_b11d_7978u64.to_le_bytes());
        assert_eq!(Offered::of(5, [0x1122, 0]).encode(), expected);
    }

    fn sealed(mut body: Vec<u8>) -> Vec<u8> {
        body.extend(xxh3_64(&body).to_le_bytes());
        body
    }

    #[test]
    fn invalid_offers_are_rejected() {
        let rejection = |body: &[u8]| Offered::decode(&sealed(body.to_vec())).unwrap_err();
        let of = |first: u32, hashes: usize| {
            [&[FORMAT][..], &first.to_le_bytes(), &vec![7; hashes * 8]].concat()
        };
        assert_eq!(rejection(&[]), "offer is empty");
        assert_eq!(
            rejection(&[9, 1]),
            "unsupported format 9; this release reads 1"
        );
        assert_eq!(rejection(&[FORMAT, 1]), "offer is truncated");
        assert_eq!(rejection(&of(1, 0)), "invalid offer length of 13 bytes");
        assert_eq!(rejection(&of(0, 1)), "invalid first page 0");
        assert_eq!(rejection(&of(u32::MAX, 1)), "invalid first page 4294967295");
        assert_eq!(
            rejection(&of(1, HASHES_MAX + 1)),
            "invalid offer length of 262165 bytes"
        );
        assert_eq!(
            rejection(&of(1, 1)[..12]),
            "invalid offer length of 20 bytes"
        );
        assert_eq!(
            Offered::decode(&[1, 2]).unwrap_err(),
            "offer is too short to contain a hash"
        );
        let mut damaged = Offered::of(1, [1]).encode().to_vec();
        damaged[7] ^= 1;
        assert_eq!(
            Offered::decode(&damaged).unwrap_err(),
            "offer hash mismatch"
        );
        assert!(Offered::decode(&sealed(of(1, HASHES_MAX))).is_ok());
    }

    proptest! {
        #[test]
        fn offers_round_trip(
            first in 1..u32::MAX - 300,
            hashes in proptest::collection::vec(any::<u64>(), 1..300),
        ) {
            let offered = Offered::of(first, hashes);
            prop_assert_eq!(Offered::decode(&offered.encode()), Ok(offered));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            body in proptest::collection::vec(any::<u8>(), 0..100),
            format in proptest::bool::ANY,
        ) {
            let body = if format { [vec![FORMAT], body].concat() } else { body };
            let _raw = Offered::decode(&body);
            if let Ok(offered) = Offered::decode(&sealed(body.clone())) {
                prop_assert_eq!(&offered.encode()[..], &sealed(body)[..]);
            }
        }
    }
}
