//! Runs the example's workloads at a small scale, and checks that copies are byte-identical and
//! page sets are compact.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

#[path = "../examples/page_set_bytes.rs"]
#[allow(dead_code, reason = "the test does not print the example's table")]
mod page_set_bytes;

use page_set_bytes::{Load, Scale, run};
use sqlrep_env::Env;

fn bytes(load: Load) -> f64 {
    let scale = Scale {
        rows: 4000,
        sets: 4,
        transactions_per_set: 64,
        random_bytes: 50,
    };
    let figures = run(load, scale, &Env::inline(1)).unwrap();
    assert_eq!(figures.transactions, 256);
    figures.bytes_per_transaction()
}

/// The limits are 25% to 50% above the sizes measured on a table of this size.
#[test]
fn a_transaction_of_one_row_takes_few_bytes() {
    let (insert, update) = (bytes(Load::Insert), bytes(Load::Update));
    assert!(insert < 80.0, "INSERT: {insert}");
    assert!(update < 80.0, "UPDATE: {update}");
    let random = bytes(Load::InsertRandomIndex);
    assert!(random < 300.0, "INSERT with a random index: {random}");
}
