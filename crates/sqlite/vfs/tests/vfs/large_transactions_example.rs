//! Runs the `large_transactions` example at a smaller scale and checks its memory use.

#[path = "../../examples/large_transactions.rs"]
#[allow(dead_code, reason = "the example's main function is not used here")]
mod large_transactions;

use large_transactions::run_statements;
use sqlrep_disk::RealDisk;
use sqlrep_env::Env;
use sqlrep_store::{Options, Store};
use std::sync::Arc;

const TRANSACTION_BYTES: u64 = 2 << 20;
const VERSION_BYTES: u64 = 8 << 20;

/// Rules 11 and 26: a 64 MiB INSERT, an UPDATE of every row and a VACUUM run with 2 MiB of
/// transaction memory and 8 MiB of version memory.
#[test]
fn transactions_of_64_mib_stay_within_their_memory_limits() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(Options {
        transaction_bytes_max: TRANSACTION_BYTES,
        version_bytes_max: VERSION_BYTES,
        ..Options::new(Arc::new(RealDisk::open(directory.path()).unwrap()))
    });
    let (store, env) = (store.unwrap(), Env::inline(1));
    let mut scratch_bytes = Vec::new();
    run_statements(&store, &env, 64, |writer, sql| {
        let bytes = writer.transaction_bytes();
        assert!(bytes.memory_most <= TRANSACTION_BYTES, "{sql}: {bytes:?}");
        assert_eq!(bytes.memory, 0, "{sql}");
        assert!(store.version_bytes() <= VERSION_BYTES, "{sql}");
        scratch_bytes.push(bytes.scratch_written);
        Ok(())
    })
    .unwrap();
    let database_bytes = u64::from(store.newest().1.0) * 4096;
    assert!(database_bytes > 64 << 20, "{database_bytes}");
    // The INSERT spills its layer, the UPDATE also its journal, and VACUUM also its temporary
    // database.
    let each: Vec<u64> = scratch_bytes
        .windows(2)
        .map(|two| (two[1] - two[0]) >> 20)
        .collect();
    assert!(
        each[0] > 60 && each[1] > 120 && each[2] > 180,
        "{each:?} MiB"
    );
    assert_eq!(store.verify_pages().unwrap(), []);
}
