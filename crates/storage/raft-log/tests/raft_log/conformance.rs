//! Runs the Raft library's storage test suite on a simulated disk and on a real disk.

use crate::common::identity;
use sqlrep_core::LogStore;
use sqlrep_core::conformance::log_store;
use sqlrep_disk::{Disk, RealDisk, SimulatedDisk};
use sqlrep_env::Env;
use sqlrep_raft_log::{Options, RaftLog};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

fn open(disk: Arc<dyn Disk>, env: &Env) -> Arc<dyn LogStore> {
    let options = Options {
        segment_bytes: 64 << 10,
        cache_bytes_max: 1 << 10,
        ..Options::default()
    };
    RaftLog::open(disk, env, options, identity()).unwrap()
}

#[test]
fn log_passes_the_storage_suite_on_a_simulated_disk() {
    log_store(|| open(Arc::new(SimulatedDisk::new(1)), &Env::inline(1)));
}

#[test]
fn log_passes_the_storage_suite_on_a_real_disk() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().to_owned();
    let number = AtomicU64::new(0);
    log_store(move || {
        let name = number.fetch_add(1, Ordering::Relaxed).to_string();
        let directory = root.join(name);
        std::fs::create_dir(&directory).unwrap();
        open(Arc::new(RealDisk::open(&directory).unwrap()), &Env::real())
    });
}
