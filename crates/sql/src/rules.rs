//! By which rules a text is run. What an entry of the log means never changes: it is run by the rules under which it was
//! proposed, on replay and by every later release too.
//!
//! New rules begin where something would be refused, allowed or computed otherwise than before, or where an earlier release couldn't read an entry.
//! What only reads, and what only one node executes, always has the newest.

/// Ascending: later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Rules {
    /// EXPLAIN is judged, and followed, as what it explains. Math functions are those of the machine's C library.
    V1,
    /// EXPLAIN describes. Math functions give the same on every machine. Pragmas are as in `pragma`: foreign keys can be switched, and a request
    /// with a setting that can't be honoured is refused whole. A list may hold its own BEGIN and COMMIT. TEMP tables, views and triggers may be
    /// made.
    V2,
    /// Texts are run as before. An entry of many statements may be packed.
    V3,
    /// Requests that only change rows [share a transaction](crate::Writer::run_shared): the same rows and replies, in other bytes.
    V4,
    /// SQLite's memory for a request is limited.
    #[default]
    V5,
}

impl Rules {
    /// The number under which they travel.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
            Self::V3 => 3,
            Self::V4 => 4,
            Self::V5 => 5,
        }
    }

    /// Those of this number; none if a later release made them.
    #[must_use]
    pub const fn numbered(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::V1),
            2 => Some(Self::V2),
            3 => Some(Self::V3),
            4 => Some(Self::V4),
            5 => Some(Self::V5),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_ascend_and_the_default_is_the_newest() {
        let all: Vec<Rules> = (0..=u8::MAX).filter_map(Rules::numbered).collect();
        assert!(all.is_sorted());
        assert_eq!(all.last(), Some(&Rules::default()));
        assert!(
            all.iter()
                .all(|one| Rules::numbered(one.number()) == Some(*one))
        );
    }
}
