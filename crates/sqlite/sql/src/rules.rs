//! Versions of the SQL execution rules.
//!
//! The meaning of a log entry never changes. An entry always runs under the rules it was proposed
//! with, also when it is replayed or applied by a later release.
//!
//! A new version is needed whenever a statement would be rejected, allowed or computed differently,
//! or an earlier release could not read an entry. Reads, and writes that only the leader executes,
//! use the latest rules, with the exception that [`Rules::V11`] describes.

/// A version of the execution rules. Later versions compare as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Rules {
    /// EXPLAIN is authorized and tracked as if it were the statement that it explains. Math
    /// functions come from the host's C library.
    V1,
    /// EXPLAIN only describes its statement. Math functions return the same results on every host.
    /// Pragmas follow the table in the `pragma` module: a request can toggle foreign keys, and is
    /// rejected as a whole if one of its pragmas cannot take effect. A request may contain its own
    /// BEGIN and COMMIT, and may create TEMP tables, views and triggers.
    V2,
    /// Execution is the same as in `V2`. An entry with many statements may be compressed.
    V3,
    /// Requests that only change rows [share a transaction](crate::Writer::run_shared). The rows
    /// and replies are the same as before, but the bytes of the database file differ.
    V4,
    /// SQLite's memory for a request is limited.
    V5,
    /// A request can [carry the counters](crate::Request::with_counters) of its client's
    /// connection. Requests share a transaction also when foreign keys are enforced. A
    /// `PRAGMA foreign_keys=OFF` inside a transaction fails only a statement that would lose rows.
    ///
    /// The schema is trusted, so views and triggers may use full-text search. libSQL's ALTER COLUMN
    /// is supported. `PRAGMA optimize` gathers statistics, and new statistics increment the schema
    /// cookie.
    V6,
    /// The REGEXP operator and the functions and tables of sqlite-vec are built in. A cluster whose
    /// members all support this version can turn on the change feed.
    V7,
    /// REGEXP also accepts the syntax of Python and PCRE, and its Unicode classes take less memory.
    /// An index is verified before it is rebuilt. A statement can request the bytes of its TEXT.
    /// `OR FAIL` reports a deferred constraint that rolls its changes back.
    /// Once all members support this version, an idempotency key ignores its request's time limit.
    V8,
    /// A DROP TABLE can be marked to run without foreign key enforcement. The rows that refer to a
    /// dropped table are checked for a warning in the log.
    V9,
    /// A `vec0` table rejects a vector with NaN or infinity. A cluster whose members all support
    /// this version can expire idempotency keys by age.
    V10,
    /// A table that only has the name of a shadow table is an ordinary table, and a function may
    /// have as many arguments as SQLite allows. Earlier releases can't open a schema that relies on
    /// either, so page mode also waits for all members to support this version.
    ///
    /// SQLite is 3.55.0, where all earlier rules had 3.54.1. REINDEX repairs an index whose
    /// expression has another result now, and a statement that fails on it gets an SQL error.
    /// The remainder of a text with several statements no longer counts toward the memory limit.
    #[default]
    V11,
}

impl Rules {
    /// Returns the version number that is stored in log entries.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
            Self::V3 => 3,
            Self::V4 => 4,
            Self::V5 => 5,
            Self::V6 => 6,
            Self::V7 => 7,
            Self::V8 => 8,
            Self::V9 => 9,
            Self::V10 => 10,
            Self::V11 => 11,
        }
    }

    /// Returns the first rules that have the same SQLite as these. Another version of SQLite can
    /// change any result, so it needs new rules.
    #[must_use]
    pub const fn first_of_sqlite(self) -> Self {
        match self.number() {
            ..11 => Self::V1,
            11.. => Self::V11,
        }
    }

    /// Returns the rules with this version number, or `None` if this release does not know them.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::V1),
            2 => Some(Self::V2),
            3 => Some(Self::V3),
            4 => Some(Self::V4),
            5 => Some(Self::V5),
            6 => Some(Self::V6),
            7 => Some(Self::V7),
            8 => Some(Self::V8),
            9 => Some(Self::V9),
            10 => Some(Self::V10),
            11 => Some(Self::V11),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this fails after an update, add rules for the new SQLite to `first_of_sqlite`.
    #[test]
    fn the_newest_rules_name_the_bundled_sqlite() {
        let first = Rules::default().first_of_sqlite();
        assert_eq!((first, rusqlite::version()), (Rules::V11, "3.55.0"));
    }

    #[test]
    fn numbers_ascend_and_the_default_is_the_newest() {
        let all: Vec<Rules> = (0..=u8::MAX).filter_map(Rules::from_number).collect();
        assert!(all.is_sorted());
        assert_eq!(all.last(), Some(&Rules::default()));
        assert!(
            all.iter()
                .all(|one| Rules::from_number(one.number()) == Some(*one))
        );
    }
}
