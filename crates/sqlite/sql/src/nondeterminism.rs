//! Detects the cases in which SQLite would use its internal random generator, which the entry's
//! seed does not control (safety rule 34: random numbers).
//!
//! SQLite chooses rowids at random once a table contains the largest rowid. It also gives a random
//! suffix to the fifth duplicate of a column name in CREATE TABLE AS, a view or a subquery.
//! Statements that would cause either are rejected.

use crate::Rules;
use crate::classify_error::{Halt, reject};
use rusqlite::ffi;
use std::sync::atomic::{AtomicBool, Ordering};

/// Records whether the update hook has seen the largest rowid since the statement started.
#[derive(Default)]
pub(crate) struct RowidMonitor {
    largest_rowid: AtomicBool,
}

impl RowidMonitor {
    pub(crate) fn begin(&self) {
        self.largest_rowid.store(false, Ordering::Relaxed);
    }

    pub(crate) fn note(&self, rowid: i64) {
        if rowid == i64::MAX {
            self.largest_rowid.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the statement wrote a row with the largest rowid, after which SQLite would choose
    /// rowids at random.
    pub(crate) fn largest_rowid(&self) -> bool {
        self.largest_rowid.load(Ordering::Relaxed)
    }
}

/// This text is frozen (see [`crate::client_message`]).
pub(crate) const LARGEST_ROWID: &str =
    "rowid 9223372036854775807 isn't allowed: behind it SQLite would choose rowids at random";

pub(crate) fn largest_rowid() -> Halt {
    reject(ffi::SQLITE_CONSTRAINT_ROWID, LARGEST_ROWID)
}

/// Whether a view, or a table created by CREATE TABLE AS, has a column whose name SQLite may have
/// generated randomly.
pub(crate) fn has_random_column(
    sqlite: &rusqlite::Connection,
    object: &str,
    rules: Rules,
) -> rusqlite::Result<bool> {
    let sql = "SELECT name FROM pragma_table_info(?1)";
    let mut statement = sqlite.prepare_cached(sql)?;
    let names = statement.query_map([object], |row| row.get(0))?;
    let names: Vec<String> = names.collect::<rusqlite::Result<_>>()?;
    Ok(match rules >= Rules::V2 {
        true => has_random_name(&names),
        false => names.iter().any(|name| may_be_random(name)),
    })
}

pub(crate) fn random_column_error(object: &str) -> Halt {
    reject(
        ffi::SQLITE_ERROR,
        format!("{object}: more than four columns have the same name; name them with AS"),
    )
}

/// Whether `names` contains a randomly generated name. Such a name always appears together with the
/// names that end in `:1` to `:4`.
pub(crate) fn has_random_name(names: &[String]) -> bool {
    let numbered = |name: &String| {
        let (base, _) = name.rsplit_once(':').filter(|_| may_be_random(name))?;
        Some((1..=4).all(|number| names.contains(&format!("{base}:{number}"))))
    };
    names.iter().filter_map(numbered).any(|all| all)
}

/// SQLite disambiguates duplicate column names with the suffixes `:1` to `:4`, and after that with
/// a random number.
fn may_be_random(column: &str) -> bool {
    let Some((_, number)) = column.rsplit_once(':') else {
        return false;
    };
    let digits = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    digits && number.parse::<u64>().map_or(true, |number| number > 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 34: only a suffix above 4 can be random.
    #[test]
    fn suffixes_above_four_may_be_random() {
        for name in ["a:5", "a:4294967295", ":99999999999999999999999", "a:b:7"] {
            assert!(may_be_random(name), "{name}");
        }
        for name in ["a", "a:4", "a:", "a:x5", "a:-5", "5", "a:5 "] {
            assert!(!may_be_random(name), "{name}");
        }
    }

    #[test]
    fn random_name_requires_the_four_numbered_names() {
        let names = |names: &[&str]| {
            names
                .iter()
                .map(|&name| name.to_owned())
                .collect::<Vec<_>>()
        };
        assert!(has_random_name(&names(&[
            "a", "a:1", "a:2", "a:3", "a:4", "a:912"
        ])));
        for other in [&["12:30"][..], &["a", "a:1", "a:2", "a:3", "a:4"], &[]] {
            assert!(!has_random_name(&names(other)), "{other:?}");
        }
    }
}
