//! What SQLite would draw from random numbers of its own, which no seed reaches (safety rule 34: random numbers): the rowid behind the
//! largest one, and the fifth of several columns of one name in a table made from a SELECT, a view or an inner SELECT. All are refused.

use crate::Rules;
use crate::verdict::{Halt, refuse};
use rusqlite::ffi;
use std::sync::atomic::{AtomicBool, Ordering};

/// What the update hook saw since the statement began.
#[derive(Default)]
pub(crate) struct Marks {
    largest_rowid: AtomicBool,
}

impl Marks {
    pub(crate) fn begin(&self) {
        self.largest_rowid.store(false, Ordering::Relaxed);
    }

    pub(crate) fn note(&self, rowid: i64) {
        if rowid == i64::MAX {
            self.largest_rowid.store(true, Ordering::Relaxed);
        }
    }

    /// Behind such a row, SQLite would draw rowids.
    pub(crate) fn largest_rowid(&self) -> bool {
        self.largest_rowid.load(Ordering::Relaxed)
    }
}

pub(crate) const LARGEST_ROWID: &str =
    "rowid 9223372036854775807 isn't allowed: behind it SQLite would choose rowids at random";

pub(crate) fn largest_rowid() -> Halt {
    refuse(ffi::SQLITE_CONSTRAINT_ROWID, LARGEST_ROWID)
}

/// Whether a table that was made from a SELECT, or a view, has a column whose name SQLite may have drawn.
pub(crate) fn has_drawn_column(
    sqlite: &rusqlite::Connection,
    made: &str,
    rules: Rules,
) -> rusqlite::Result<bool> {
    let sql = "SELECT name FROM pragma_table_info(?1)";
    let mut statement = sqlite.prepare_cached(sql)?;
    let names = statement.query_map([made], |row| row.get(0))?;
    let names: Vec<String> = names.collect::<rusqlite::Result<_>>()?;
    Ok(match rules {
        Rules::V1 => names.iter().any(|name| is_drawn(name)),
        Rules::V2 | Rules::V3 | Rules::V4 | Rules::V5 => has_drawn(&names),
    })
}

pub(crate) fn drawn_column(made: &str) -> Halt {
    refuse(
        ffi::SQLITE_ERROR,
        format!("{made}: more than four columns have the same name; name them with AS"),
    )
}

/// Whether one of these was drawn: there are the four others then.
pub(crate) fn has_drawn(names: &[String]) -> bool {
    let numbered = |name: &String| {
        let (base, _) = name.rsplit_once(':').filter(|_| is_drawn(name))?;
        Some((1..=4).all(|number| names.contains(&format!("{base}:{number}"))))
    };
    names.iter().filter_map(numbered).any(|all| all)
}

/// SQLite makes equal names distinct by `:1` to `:4`, then by a random number.
fn is_drawn(column: &str) -> bool {
    let Some((_, number)) = column.rsplit_once(':') else {
        return false;
    };
    let digits = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    digits && number.parse::<u64>().map_or(true, |number| number > 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 34: only numbers above 4 can be drawn.
    #[test]
    fn names_that_may_be_drawn_are_known() {
        for name in ["a:5", "a:4294967295", ":99999999999999999999999", "a:b:7"] {
            assert!(is_drawn(name), "{name}");
        }
        for name in ["a", "a:4", "a:", "a:x5", "a:-5", "5", "a:5 "] {
            assert!(!is_drawn(name), "{name}");
        }
    }

    #[test]
    fn a_drawn_name_has_four_others_beside_it() {
        let names = |names: &[&str]| {
            names
                .iter()
                .map(|&name| name.to_owned())
                .collect::<Vec<_>>()
        };
        assert!(has_drawn(&names(&[
            "a", "a:1", "a:2", "a:3", "a:4", "a:912"
        ])));
        for other in [&["12:30"][..], &["a", "a:1", "a:2", "a:3", "a:4"], &[]] {
            assert!(!has_drawn(&names(other)), "{other:?}");
        }
    }
}
