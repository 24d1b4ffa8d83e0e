//! Compression of bodies with many statements. Such statements tend to repeat their text, and every
//! byte of an entry is sent to every node and synced to its disk.
//!
//! | size | field |
//! | ---: | --- |
//! | 1 | 254, in place of the rules version of an uncompressed body |
//! | 4 | length of the uncompressed body, u32, at most [`UNSPLIT_BYTES_MAX`] |
//! | rest | the body as one LZ4 block |

use crate::StatementError;
use crate::parts::UNSPLIT_BYTES_MAX;
use bytes::Bytes;
use std::borrow::Cow;

const FORMAT: u8 = 254;

/// Compresses a body that fits in one entry. Returns it unchanged if compression saves nothing.
pub(crate) fn compress(body: Bytes) -> Bytes {
    assert!(
        body.len() <= UNSPLIT_BYTES_MAX,
        "the body exceeds the size that nodes can decompress"
    );
    let block = lz4_flex::block::compress_prepend_size(&body);
    match 1 + block.len() < body.len() {
        true => [&[FORMAT], &block[..]].concat().into(),
        false => body,
    }
}

/// Decompresses `body`, or returns it unchanged if it is not compressed.
pub(crate) fn decompress(body: &[u8]) -> Result<Cow<'_, [u8]>, StatementError> {
    let [FORMAT, rest @ ..] = body else {
        return Ok(body.into());
    };
    let malformed = |why: &dyn std::fmt::Display| StatementError::Body {
        what: format!("decompression failed: {why}"),
    };
    let sized = lz4_flex::block::uncompressed_size(rest);
    let (length, block) = sized.map_err(|error| malformed(&error))?;
    if length > UNSPLIT_BYTES_MAX {
        return Err(malformed(&format_args!(
            "the declared length of {length} bytes exceeds the limit"
        )));
    }
    let plain = lz4_flex::block::decompress(block, length).map_err(|error| malformed(&error))?;
    match plain.len() == length {
        true => Ok(plain.into()),
        false => Err(malformed(&"the data is shorter than its declared length")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Checks the fixed bytes of a compressed batch: two literals, a match of length 19 at distance
    /// 1, and five literals.
    #[test]
    fn encoding_is_stable() {
        let bytes = b"\xfe\x1a\0\0\0\x2f\x03a\x01\0\0\x50aaaaa";
        let plain = [&[3][..], &[b'a'; 25]].concat();
        assert_eq!(decompress(bytes).unwrap(), plain);
        assert_eq!(compress(plain.into())[..5], bytes[..5]);
    }

    #[test]
    fn wrong_declared_length_is_rejected() {
        // The library rejects a length to which the block couldn't expand.
        let too_long = [&b"\xfe\x01\0\0\x01"[..], &vec![0; 1 << 17]].concat();
        for (bytes, why) in [
            (&too_long[..], "16777217 bytes"),
            (b"\xfe\x01\0\0\x01\x10a", "16777217"),
            (b"\xfe\x02\0\0\0\x10a", "shorter than its declared length"),
            (b"\xfe\0\0\0\0\x10a", "decompression failed"),
            (b"\xfe\x01", "decompression failed"),
        ] {
            let error = decompress(bytes).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    proptest! {
        #[test]
        fn body_round_trips_and_never_grows(chunk: Vec<u8>, times in 0..20_usize) {
            let plain = [vec![3], chunk.repeat(times)].concat();
            let body = compress(plain.clone().into());
            prop_assert!(body.len() <= plain.len());
            prop_assert_eq!(decompress(&body).unwrap(), plain);
        }

        #[test]
        fn arbitrary_blocks_do_not_panic(length: u8, block: Vec<u8>) {
            let body = [vec![FORMAT, length, 0, 0, 0], block].concat();
            if let Ok(plain) = decompress(&body) {
                prop_assert_eq!(plain.len(), usize::from(length));
            }
        }
    }
}
