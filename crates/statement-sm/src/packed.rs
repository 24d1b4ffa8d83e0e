//! A body of many statements, packed: they repeat their text, and each byte of an entry is sent to every node and synced there.
//!
//! | size | field |
//! | ---: | --- |
//! | 1 | 254, where a plain body has the number of its rules |
//! | 4 | bytes of the plain body, u32, at most [`WHOLE_BYTES_MAX`] |
//! | rest | the plain body as one LZ4 block |

use crate::StatementError;
use crate::parts::WHOLE_BYTES_MAX;
use bytes::Bytes;
use std::borrow::Cow;

const FORMAT: u8 = 254;

/// Packs a body of one entry, if that makes it shorter.
pub(crate) fn packed(body: Bytes) -> Bytes {
    assert!(body.len() <= WHOLE_BYTES_MAX, "no node would unpack it");
    let block = lz4_flex::block::compress_prepend_size(&body);
    match 1 + block.len() < body.len() {
        true => [&[FORMAT], &block[..]].concat().into(),
        false => body,
    }
}

/// The plain body, of a packed one or of itself.
pub(crate) fn unpacked(body: &[u8]) -> Result<Cow<'_, [u8]>, StatementError> {
    let [FORMAT, rest @ ..] = body else {
        return Ok(body.into());
    };
    let malformed = |why: &dyn std::fmt::Display| StatementError::Body {
        what: format!("it can't be unpacked: {why}"),
    };
    let sized = lz4_flex::block::uncompressed_size(rest);
    let (length, block) = sized.map_err(|error| malformed(&error))?;
    if length > WHOLE_BYTES_MAX {
        return Err(malformed(&format_args!("it would have {length} bytes")));
    }
    let plain = lz4_flex::block::decompress(block, length).map_err(|error| malformed(&error))?;
    match plain.len() == length {
        true => Ok(plain.into()),
        false => Err(malformed(&"it is shorter than it says")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The bytes of `docs/formats.md`, "A packed batch": two literals, a match of 19 at distance 1, five literals.
    #[test]
    fn the_bytes_stay_what_they_are() {
        let bytes = b"\xfe\x1a\0\0\0\x2f\x03a\x01\0\0\x50aaaaa";
        let plain = [&[3][..], &[b'a'; 25]].concat();
        assert_eq!(unpacked(bytes).unwrap(), plain);
        assert_eq!(packed(plain.into())[..5], bytes[..5]);
    }

    #[test]
    fn a_length_that_is_not_true_is_refused() {
        for (bytes, why) in [
            (&b"\xfe\x01\0\0\x01\x10a"[..], "16777217 bytes"),
            (b"\xfe\x02\0\0\0\x10a", "shorter than it says"),
            (b"\xfe\0\0\0\0\x10a", "can't be unpacked"),
            (b"\xfe\x01", "can't be unpacked"),
        ] {
            let error = unpacked(bytes).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    proptest! {
        #[test]
        fn a_body_comes_back_and_never_grows(piece: Vec<u8>, times in 0..20_usize) {
            let plain = [vec![3], piece.repeat(times)].concat();
            let body = packed(plain.clone().into());
            prop_assert!(body.len() <= plain.len());
            prop_assert_eq!(unpacked(&body).unwrap(), plain);
        }

        #[test]
        fn any_block_is_read_without_a_panic(length: u8, block: Vec<u8>) {
            let body = [vec![FORMAT, length, 0, 0, 0], block].concat();
            if let Ok(plain) = unpacked(&body) {
                prop_assert_eq!(plain.len(), usize::from(length));
            }
        }
    }
}
