//! Transactions that exceed the nodes' transaction memory, run on three nodes by
//! `sqlrep bench large`.

use crate::harness::command::sqlrep;
use crate::harness::mode::{mode, test_in_both_modes};
use serde_json::Value;

/// Size of the table. Each of the three statements rewrites all of it.
const MIB: f64 = 96.0;

/// Returns the maximum memory that a node may use. The measured peak is 80 MiB in statement mode,
/// and 190 MiB on the leader in page mode. The latter includes 32 MiB of cached log entries and a
/// few 8 MiB parts in flight to each follower. A node that held a whole page set in memory, both as
/// parts and as commands, would need twice the table's size more.
fn memory_mib_max() -> f64 {
    match mode() {
        "page" => 280.0,
        _ => 160.0,
    }
}

/// Rule 26: a large transaction is either one entry of SQL, or a page set of many parts of which
/// only a few are in memory at a time. In both cases, all nodes end with identical databases.
fn transactions_larger_than_memory_replicate_identically() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = format!("--dir={}", temp_dir.path().display());
    let (with_mode, mib) = (format!("--mode={}", mode()), format!("--mib={MIB}"));
    let small_limits = ["--version-memory=8388608", "--transaction-memory=2097152"];
    let all = [
        &["bench", "large", "--json", &dir, &with_mode, &mib],
        &small_limits[..],
    ]
    .concat();
    let run = sqlrep(&all, "");
    assert_eq!(run.code, Some(0), "{run:?}");
    let reports: Value = serde_json::from_str(&run.out).unwrap();
    let rows = reports[0]["rows"].as_array().unwrap();
    let figure = |name: &str| {
        let row = rows.iter().find(|row| row["name"] == name);
        row.unwrap_or_else(|| panic!("{name}: {run:?}"))["median"]
            .as_f64()
            .unwrap()
    };
    assert_eq!(figure("nodes with the same checksum"), 3.0);
    assert!(figure("database") >= MIB * 0.9);
    for statement in ["INSERT", "UPDATE", "VACUUM"] {
        let entries = figure(&format!("{statement}: log entries"));
        match mode() {
            "page" => assert!(entries >= MIB / 8.0, "{statement}: {entries} entries"),
            _ => assert!(entries <= 4.0, "{statement}: {entries} entries"),
        }
        for node in 1..=3 {
            let name = format!("{statement}: peak memory of node {node} so far");
            let peak = figure(&name);
            assert!(peak <= memory_mib_max(), "{name}: {peak} MiB");
        }
    }
    let left = std::fs::read_dir(temp_dir.path()).unwrap();
    assert_eq!(left.count(), 0, "the benchmark left files behind");
}

test_in_both_modes!(
    #[ignore = "full size; run by `cargo xtask e2e`"]
    transactions_larger_than_memory_replicate_identically,
);
