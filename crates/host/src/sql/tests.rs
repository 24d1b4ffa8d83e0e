//! The conformance suite for state machines, in both modes.

use super::{Sql, SqlMode};
use crate::duties::create_subdirectories;
use sqlrep_disk::{Disk, SimulatedDisk};
use sqlrep_env::Env;
use sqlrep_sql::Request;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

fn pages<M: SqlMode>(machine: &Sql<M>) -> Vec<u64> {
    let mut image = machine.mode.replica().image();
    let chunks = std::iter::from_fn(|| image.next_chunk().unwrap());
    chunks.map(|chunk| xxh3_64(&chunk)).collect()
}

fn passes_the_suite<M: SqlMode>() {
    let disks = [1, 2, 3].map(|seed| -> Arc<dyn Disk> { Arc::new(SimulatedDisk::new(seed)) });
    let open = |node: usize| {
        create_subdirectories(&*disks[node]).unwrap();
        let machine = Sql::<M>::open(disks[node].clone(), Env::real()).unwrap();
        if let Some(statement) = machine.mode.as_statement() {
            statement.set_rules_provider(sqlrep_sql::Rules::default);
        }
        Arc::new(machine)
    };
    // A snapshot has several chunks.
    let request = |number| {
        Request::execute(format!(
            "CREATE TABLE t{number} AS SELECT randomblob(100000) AS x"
        ))
    };
    sqlrep_core::conformance::state_machine(open, request, pages);
}

#[test]
fn page_mode_passes_the_conformance_suite() {
    passes_the_suite::<sqlrep_wal_sm::PageMachine>();
}

#[test]
fn statement_mode_passes_the_conformance_suite() {
    passes_the_suite::<sqlrep_statement_sm::StatementMachine>();
}
