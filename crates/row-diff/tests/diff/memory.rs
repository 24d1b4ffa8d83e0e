//! The memory that a comparison and its consumer allocate.

use crate::database::{Database, diff, fill};
use allocation_counter::measure;
use sqlrep_row_diff::{RowDiffError, RowDiffer};

const LIMIT: usize = 200_000;

/// Returns the files before and after `commit`, on `rows` rows that have a key and some NULLs.
fn versions(options: &str, nulls: usize, rows: usize, commit: &str) -> (Vec<u8>, Vec<u8>) {
    let columns: Vec<String> = (0..nulls).map(|n| format!(", c{n}")).collect();
    let database = Database::new("");
    let before = database.run(&format!(
        "CREATE TABLE t(k INTEGER PRIMARY KEY{}) {options}; {}",
        columns.concat(),
        fill("t(k)", rows, "i")
    ));
    (before, database.run(commit))
}

#[test]
fn a_commit_that_is_too_large_takes_a_small_multiple_of_the_limit() {
    for options in ["", "WITHOUT ROWID"] {
        for commit in ["DELETE FROM t", "UPDATE t SET k = -k"] {
            for nulls in [40, 0] {
                let (before, after) = versions(options, nulls, 15_000, commit);
                let peak = measure(|| {
                    let result = diff(&mut RowDiffer::new(), &before, &after, LIMIT);
                    assert!(matches!(result, Err(RowDiffError::TooLarge { .. })));
                });
                // Rows without a rowid wait on both sides for their partners.
                let factor = if options.is_empty() { 3 } else { 8 };
                assert!(
                    peak.bytes_max < factor * LIMIT as u64,
                    "{options}, {commit}, {nulls}: {peak:?}"
                );
            }
        }
    }
}

#[test]
fn a_decoded_transaction_takes_a_small_multiple_of_the_limit() {
    for nulls in [32, 0] {
        let mut accepted = 0;
        for rows in [600, 4000] {
            let (before, after) = versions("", nulls, rows, "DELETE FROM t");
            let kept = measure(|| {
                let result = diff(&mut RowDiffer::new(), &before, &after, LIMIT);
                accepted += usize::from(result.is_ok());
                std::mem::forget(result);
            });
            assert!(
                kept.bytes_current.unsigned_abs() < 4 * LIMIT as u64,
                "{nulls}, {rows}: {kept:?}"
            );
        }
        assert!(accepted > 0);
    }
}
