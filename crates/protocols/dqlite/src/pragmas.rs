//! Recognizes the pragmas that need special handling in this protocol.

use sqlrep_sql::tokens;

/// Pragmas that can be neither read nor set.
const FORBIDDEN: [&str; 3] = ["wal_checkpoint", "read_uncommitted", "locking_mode"];

/// Pragmas that can be read but not set.
const READ_ONLY: [&str; 4] = [
    "journal_mode",
    "page_size",
    "wal_autocheckpoint",
    "synchronous",
];

/// Returns the name of the pragma in `sql`, and whether it is given a value.
fn parse(sql: &str) -> Option<(&str, bool)> {
    let mut words = tokens(sql);
    if !words.next()?.eq_ignore_ascii_case("PRAGMA") {
        return None;
    }
    let (mut name, mut sign) = (words.next()?, words.next());
    if sign == Some(".") {
        (name, sign) = (words.next()?, words.next());
    }
    Some((name, matches!(sign, Some("=" | "("))))
}

/// Returns whether `sql` is a pragma that dqlite rejects.
pub(crate) fn is_rejected(sql: &str) -> bool {
    parse(sql).is_some_and(|(name, sets)| {
        let is = |known: &&str| name.eq_ignore_ascii_case(known);
        FORBIDDEN.iter().any(is) || (READ_ONLY.iter().any(is) && sets)
    })
}

pub(crate) fn deletes_database(sql: &str) -> bool {
    parse(sql).is_some_and(|(name, sets)| !sets && name.eq_ignore_ascii_case("delete_database"))
}

pub(crate) fn sets_busy_timeout(sql: &str) -> bool {
    parse(sql).is_some_and(|(name, sets)| sets && name.eq_ignore_ascii_case("busy_timeout"))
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
            assert!(is_rejected(sql), "{sql}");
        }
        for sql in [
            "PRAGMA journal_mode",
            "PRAGMA page_size;",
            "PRAGMA busy_timeout = 5",
            "SELECT 1",
            "",
            "PRAGMA",
        ] {
            assert!(!is_rejected(sql), "{sql}");
        }
    }
}
