//! Classifies the pragmas that dqlite rejects, and those that the connection handles itself.

use sqlrep_sql::tokens;

/// Pragmas that can be neither read nor set.
const FORBIDDEN: [&str; 4] = [
    "wal_checkpoint",
    "busy_timeout",
    "read_uncommitted",
    "locking_mode",
];

/// Pragmas that can be read but not set.
const READ_ONLY: [&str; 4] = [
    "journal_mode",
    "page_size",
    "wal_autocheckpoint",
    "synchronous",
];

/// The special handling that a pragma needs, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pragma {
    Refused,
    /// `query_only`, which is connection state. Holds the new value, or `None` if the pragma is
    /// read.
    QueryOnly(Option<bool>),
    /// Any other pragma, or a statement that is not a pragma.
    Other,
}

impl Pragma {
    pub(crate) fn of(sql: &str) -> Self {
        let mut words = tokens(sql);
        if !words
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case("PRAGMA"))
        {
            return Self::Other;
        }
        let (mut name, mut sign) = (words.next().unwrap_or_default(), words.next());
        if sign == Some(".") {
            (name, sign) = (words.next().unwrap_or_default(), words.next());
        }
        let is = |known: &&str| name.eq_ignore_ascii_case(known);
        let sets = matches!(sign, Some("=" | "("));
        if is(&"query_only") {
            return Self::QueryOnly(sets.then(|| is_on(words.next().unwrap_or_default())));
        }
        match FORBIDDEN.iter().any(is) || (READ_ONLY.iter().any(is) && sets) {
            true => Self::Refused,
            false => Self::Other,
        }
    }
}

fn is_on(value: &str) -> bool {
    let on = ["1", "on", "yes", "true"];
    on.iter().any(|one| one.eq_ignore_ascii_case(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_the_same_pragmas_as_dqlite() {
        for sql in [
            "PRAGMA journal_mode = WAL",
            "pragma main.synchronous(OFF)",
            "PRAGMA wal_checkpoint",
            "PRAGMA locking_mode;",
        ] {
            assert_eq!(Pragma::of(sql), Pragma::Refused, "{sql}");
        }
        for sql in [
            "PRAGMA journal_mode",
            "PRAGMA page_size;",
            "SELECT 1",
            "",
            "PRAGMA",
        ] {
            assert_eq!(Pragma::of(sql), Pragma::Other, "{sql}");
        }
        let set = Pragma::of("PRAGMA query_only = 1");
        assert_eq!(set, Pragma::QueryOnly(Some(true)));
        assert_eq!(Pragma::of("PRAGMA query_only"), Pragma::QueryOnly(None));
    }
}
