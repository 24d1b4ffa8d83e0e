//! The replicated metadata that statement mode stores alongside the pages.
//!
//! | offset | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 1 |
//! | 1 | 8 | last timestamp, in milliseconds since the Unix epoch |
//! | 9 | 8 | rowid of the last INSERT into the database |
//! | 17 | 8 | number of rows changed by the last INSERT, UPDATE or DELETE |
//!
//! Format 3 inserts one byte at offset 1: the latest [`Rules`] version, 2 or higher, under which an
//! entry has run. A release that does not support that version rejects the metadata and names the
//! version in its error.
//!
//! Before the first entry, the metadata is empty.

use crate::StatementError;
use bytes::{BufMut, Bytes, BytesMut};
use sqlrep_env::UnixMillis;
use sqlrep_sql::Rules;
use sqlrep_state_machine::split_mode_metadata;

const FORMAT: u8 = 1;
/// Format 2 belongs to page mode.
const FORMAT_WITH_RULES: u8 = 3;

/// The state that carries over from one entry to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ModeMetadata {
    /// The latest rules that any applied entry used.
    pub(crate) rules: Rules,
    pub(crate) last_stamp: UnixMillis,
    pub(crate) last_insert_id: i64,
    pub(crate) rows_affected: u64,
}

impl Default for ModeMetadata {
    fn default() -> Self {
        Self {
            rules: Rules::V1,
            last_stamp: UnixMillis::default(),
            last_insert_id: 0,
            rows_affected: 0,
        }
    }
}

impl ModeMetadata {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(26);
        if self.rules == Rules::V1 {
            out.put_u8(FORMAT);
        } else {
            out.put_u8(FORMAT_WITH_RULES);
            out.put_u8(self.rules.number());
        }
        out.put_u64_le(self.last_stamp.0);
        out.put_i64_le(self.last_insert_id);
        out.put_u64_le(self.rows_affected);
        out.freeze()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, StatementError> {
        let damaged = |what: String| StatementError::Side { what };
        let (rules, fields) = match split_mode_metadata(bytes).1 {
            [] => return Ok(Self::default()),
            [FORMAT, fields @ ..] => (1, fields),
            [FORMAT_WITH_RULES, rules, fields @ ..] => (*rules, fields),
            [format, ..] => {
                let what = format!(
                    "unsupported format {format}; this release reads formats {FORMAT} and \
                         {FORMAT_WITH_RULES}"
                );
                return Err(damaged(what));
            }
        };
        let newer = || damaged(format!("execution rules {rules} require a newer release"));
        let rules = Rules::from_number(rules).ok_or_else(newer)?;
        let fields: &[u8; 24] = fields
            .try_into()
            .map_err(|_| damaged(format!("unexpected length of {} bytes", bytes.len())))?;
        let (words, _) = fields.as_chunks::<8>();
        Ok(Self {
            rules,
            last_stamp: UnixMillis(u64::from_le_bytes(words[0])),
            last_insert_id: i64::from_le_bytes(words[1]),
            rows_affected: u64::from_le_bytes(words[2]),
        })
    }
}

/// Returns the timestamp of the last entry from encoded statement mode metadata.
///
/// # Errors
///
/// [`StatementError::Side`] if this release cannot decode the metadata.
pub fn last_stamp(metadata: &[u8]) -> Result<UnixMillis, StatementError> {
    Ok(ModeMetadata::decode(metadata)?.last_stamp)
}

/// Returns the oldest rules under which a later entry can run, or `None` if no SQL has run yet.
///
/// # Errors
///
/// As [`last_stamp`].
pub fn rules_in_use(metadata: &[u8]) -> Result<Option<Rules>, StatementError> {
    let metadata = ModeMetadata::decode(metadata)?;
    Ok((metadata != ModeMetadata::default()).then_some(metadata.rules))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Checks that the encoding of the metadata of statement mode is stable.
    #[test]
    fn encoding_is_stable() {
        let mut metadata = ModeMetadata {
            rules: Rules::V1,
            last_stamp: UnixMillis(1),
            last_insert_id: -2,
            rows_affected: 3,
        };
        let expected = b"\x01\x01\0\0\0\0\0\0\0\xfe\xff\xff\xff\xff\xff\xff\xff\x03\0\0\0\0\0\0\0";
        assert_eq!(metadata.encode()[..], *expected);
        metadata.rules = Rules::V2;
        assert_eq!(metadata.encode()[..], [&[3, 2], &expected[1..]].concat());
    }

    proptest! {
        #[test]
        fn metadata_round_trips(first: bool, stamp: u64, last_insert_id: i64, rows_affected: u64) {
            let rules = if first { Rules::V1 } else { Rules::V2 };
            let metadata = ModeMetadata { rules, last_stamp: UnixMillis(stamp), last_insert_id, rows_affected };
            prop_assert_eq!(ModeMetadata::decode(&metadata.encode()).unwrap(), metadata);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            prop_assert_eq!(ModeMetadata::decode(&bytes).is_ok(), is_well_formed(&bytes));
        }
    }

    fn is_well_formed(bytes: &[u8]) -> bool {
        let has_feed_prefix = bytes.len() >= 9 && bytes[0] == 255;
        let own = if has_feed_prefix { &bytes[9..] } else { bytes };
        match own {
            [] => true,
            [1, ..] => own.len() == 25,
            [3, rules, ..] => own.len() == 26 && (1..=Rules::default().number()).contains(rules),
            _ => false,
        }
    }

    /// Random bytes almost never combine a known format with its length.
    #[test]
    fn only_known_formats_and_rules_of_the_right_length_decode() {
        for prefix in [&[][..], b"\xff\x07\0\0\0\0\0\0\0"] {
            let formats = (0..=u8::MAX).map(|format| [format, 2]);
            let rules = (0..=u8::MAX).map(|rules| [3, rules]);
            for header in formats.chain(rules) {
                let longest = [prefix, &header, &[0; 26]].concat();
                for bytes in (0..=longest.len()).map(|length| &longest[..length]) {
                    let decoded = ModeMetadata::decode(bytes);
                    assert_eq!(decoded.is_ok(), is_well_formed(bytes), "{bytes:?}");
                }
            }
        }
    }

    #[test]
    fn rules_are_in_use_once_sql_has_run() {
        let mut metadata = ModeMetadata::default();
        assert_eq!(rules_in_use(&[]).unwrap(), None);
        assert_eq!(rules_in_use(&metadata.encode()).unwrap(), None);
        metadata.last_stamp = UnixMillis(1);
        assert_eq!(rules_in_use(&metadata.encode()).unwrap(), Some(Rules::V1));
    }
}
