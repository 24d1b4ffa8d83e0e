//! The memory that a comparison and its consumer allocate.

use crate::database::{Database, diff, fill};
use allocation_counter::measure;
use sqlrep_changes::Transaction;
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

/// Returns the changes of `commit` under a memory limit, and the peak memory use.
fn limited(setup: &str, commit: &str) -> (Result<Transaction, RowDiffError>, u64) {
    let database = Database::new("");
    let (before, after) = (database.run(setup), database.run(commit));
    let (mut differ, mut result) = (RowDiffer::new(), None);
    differ.set_memory_limit(Some(LIMIT));
    let peak = measure(|| result = Some(diff(&mut differ, &before, &after, usize::MAX)));
    if let Some(Ok(changes)) = &result {
        let unlimited = diff(&mut RowDiffer::new(), &before, &after, usize::MAX);
        assert_eq!(*changes, unlimited.unwrap(), "{commit}");
    }
    (result.unwrap(), peak.bytes_max)
}

#[test]
fn a_row_above_the_memory_limit_is_never_assembled() {
    for options in ["", "WITHOUT ROWID"] {
        let create = |name| format!("CREATE TABLE {name}(k PRIMARY KEY, a, b) {options}");
        // A schema change reads the whole first row, as a sample for matching the columns.
        let setup = create("t") + "; INSERT INTO t VALUES (0, 0, 0), (1, zeroblob(2000000), 'b')";
        let rebuild = |values: &str| {
            let copy = format!("{}; INSERT INTO n SELECT {values} FROM t", create("n"));
            copy + "; DROP TABLE t; ALTER TABLE n RENAME TO t"
        };
        for (commit, is_too_large) in [
            ("DELETE FROM t", true),
            ("INSERT INTO t SELECT a, 2, 3 FROM t WHERE k = 1", true),
            ("UPDATE t SET b = 'c'", true),
            ("UPDATE t SET a = CAST(a AS TEXT)", true),
            ("UPDATE t SET a = CAST(substr(a, 2) || 'x' AS BLOB)", true),
            ("ALTER TABLE t DROP a; UPDATE t SET b = 2.5", false),
            ("ALTER TABLE t ADD c DEFAULT 'c'; UPDATE t SET c = c", false),
            (&rebuild("*"), false),
        ] {
            let (result, peak) = limited(&setup, commit);
            match result {
                Ok(_) => assert!(!is_too_large, "{commit}"),
                Err(RowDiffError::TooLarge { .. }) => assert!(is_too_large, "{commit}"),
                Err(error) => panic!("{commit}: {error}"),
            }
            assert!(peak < 2 * LIMIT as u64, "{options}, {commit}: {peak}");
        }
    }
}

#[test]
fn the_values_of_a_row_share_the_memory_limit() {
    let create = |values| {
        let values = vec!["zeroblob(45000)"; values].join(", ");
        format!("CREATE TABLE t AS VALUES ({values})")
    };
    limited(&create(2), "DELETE FROM t").0.unwrap();
    let (result, peak) = limited(&create(40), "DELETE FROM t");
    assert!(matches!(result, Err(RowDiffError::TooLarge { .. })));
    assert!(peak < 2 * LIMIT as u64, "{peak}");
}
