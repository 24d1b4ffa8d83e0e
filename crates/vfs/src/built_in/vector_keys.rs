//! Rejects an IN list of integer keys for which a search would select the wrong rows.
//!
//! sqlite-vec casts each element to an integer, so NULL selects the key 0. It also truncates the
//! difference of two keys to 32 bits when it sorts and searches the list. A list can't be
//! rewritten, because only SQLite can create one.

use super::vector_arguments::{Argument, Failure};
use rusqlite::Connection;
use std::collections::BTreeSet;

/// The smallest difference of two keys that sqlite-vec takes for zero.
const PERIOD: i64 = 1 << 32;

const TOO_FAR_APART: &str = "a vec0 search compares only 32 bits of the keys in an IN list, and \
    these keys are too far apart; use a TEXT primary key, or replace MATCH with ORDER BY a \
    vec_distance function and LIMIT";

const NOT_AN_INTEGER: &str = "the IN list of a vec0 search contains NULL or another key that isn't \
    an integer; select the keys from the table with a subquery";

/// Checks `list` against the keys in the shadow table `rowids`, whose name is quoted.
pub(super) fn check_integer_keys(
    sqlite: &Connection,
    rowids: &str,
    list: Argument,
) -> Result<(), Failure> {
    let reject = |message: &str| Err(Failure::Rejected(message.to_owned()));
    let mut intended = BTreeSet::new();
    let mut cast = BTreeSet::new();
    list.for_each_in_list(|key| {
        cast.insert(key.integer());
        intended.extend(key.to_integer());
        Ok(())
    })?;
    let (Some(&first), Some(&last)) = (cast.first(), cast.last()) else {
        return Ok(());
    };
    // The cast of '2e1' is 2, whereas a scan finds 20.
    if !intended.is_subset(&cast) {
        return reject(NOT_AN_INTEGER);
    }
    if i32::try_from(last.abs_diff(first)).is_err() {
        return reject(match intended == cast {
            true => TOO_FAR_APART,
            false => NOT_AN_INTEGER,
        });
    }
    for key in cast.difference(&intended) {
        let sql = format!("SELECT 1 FROM {rowids} WHERE rowid = ?");
        if sqlite.prepare_cached(&sql)?.exists([key])? {
            return reject(NOT_AN_INTEGER);
        }
    }
    // Most tables have no key that is distant enough to be mistaken for an element.
    let mut distant = sqlite.prepare(&format!(
        "SELECT rowid FROM {rowids} WHERE rowid <= ?1
         UNION ALL SELECT rowid FROM {rowids} WHERE rowid >= ?2"
    ))?;
    let mut rows = distant.query([last.checked_sub(PERIOD), first.checked_add(PERIOD)])?;
    while let Some(row) = rows.next()? {
        let offset = row.get::<_, i64>(0)?.wrapping_sub(first).rem_euclid(PERIOD);
        if (first.checked_add(offset)).is_some_and(|twin| cast.contains(&twin)) {
            return reject(TOO_FAR_APART);
        }
    }
    Ok(())
}
