//! Positions in the change feed, and their text form.

use crate::ChangesError;
use std::fmt;
use std::str::FromStr;

/// The place of an event in the feed. Positions increase in commit order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The index of the Raft log entry.
    pub index: u64,
    /// The number of earlier events in the same entry.
    pub sequence: u32,
}

impl Position {
    /// Returns the position that follows every event of the entry at `index`.
    #[must_use]
    pub const fn end_of(index: u64) -> Self {
        Self {
            index,
            sequence: u32::MAX,
        }
    }
}

/// A position together with the cluster that it belongs to.
///
/// The text form is `INDEX[.SEQUENCE][@CLUSTER]`. Without a sequence, it denotes the end of the
/// entry, so a log index from a write's response or from a backup is a valid cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The position.
    pub position: Position,
    /// A hash of the cluster's ID. Log indexes start over in a cluster that is restored from a
    /// backup, and the hash keeps a consumer from resuming there at an unrelated position.
    pub cluster: Option<u32>,
}

impl Cursor {
    /// Returns the hash by which a cursor names the cluster with the ID `cluster`.
    #[must_use]
    pub fn cluster_hash(cluster: u64) -> u32 {
        let [.., a, b, c, d] = xxhash_rust::xxh3::xxh3_64(&cluster.to_le_bytes()).to_le_bytes();
        u32::from_le_bytes([a, b, c, d])
    }

    /// Returns the cursor that follows all events of a log entry of the cluster with this ID.
    #[must_use]
    pub fn end_of(index: u64, cluster: u64) -> Self {
        Self {
            position: Position::end_of(index),
            cluster: Some(Self::cluster_hash(cluster)),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { index, sequence } = self.position;
        write!(f, "{index}")?;
        if self.position != Position::end_of(index) {
            write!(f, ".{sequence}")?;
        }
        match self.cluster {
            Some(cluster) => write!(f, "@{cluster:08x}"),
            None => Ok(()),
        }
    }
}

impl FromStr for Cursor {
    type Err = ChangesError;

    fn from_str(text: &str) -> Result<Self, ChangesError> {
        parse(text).ok_or_else(|| ChangesError::InvalidPosition {
            text: text.to_owned(),
        })
    }
}

fn parse(text: &str) -> Option<Cursor> {
    let (position, cluster) = match text.split_once('@') {
        Some((position, hash)) if hash.len() == 8 => {
            (position, Some(u32::from_str_radix(hash, 16).ok()?))
        }
        Some(_) => return None,
        None => (text, None),
    };
    let position = match position.split_once('.') {
        Some((index, sequence)) => Position {
            index: index.parse().ok()?,
            sequence: sequence.parse().ok()?,
        },
        None => Position::end_of(position.parse().ok()?),
    };
    Some(Cursor { position, cluster })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips() {
        for text in ["0", "17", "17.0", "17.12@00ab34cd", "17@ffffffff"] {
            assert_eq!(text.parse::<Cursor>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn a_log_index_follows_every_event_of_its_entry() {
        let position = |text: &str| text.parse::<Cursor>().unwrap().position;
        assert!(
            ["16", "17.0", "17.9", "17.10", "17", "18.0"]
                .map(position)
                .is_sorted()
        );
    }

    #[test]
    fn malformed_text_is_rejected() {
        for text in [
            "",
            "-1",
            "1.",
            ".1",
            "1.2.3",
            "1@",
            "1@abc",
            "1@0000000g",
            "x",
        ] {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
