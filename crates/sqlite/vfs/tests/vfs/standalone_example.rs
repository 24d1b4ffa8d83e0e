//! Runs the `standalone_store` example on a simulated disk that loses power at every possible call.

#[path = "../../examples/standalone_store.rs"]
#[allow(dead_code, reason = "the example's main function is not used here")]
mod standalone_store;

use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_env::Env;
use standalone_store::{Database, write};
use std::sync::Arc;

#[test]
fn exactly_the_acknowledged_writes_survive_a_power_loss() {
    for call in 1.. {
        let disk = SimulatedDisk::new(call);
        disk.crash_at(call);
        let mut acknowledged = 0;
        let done = Database::open(Arc::new(disk.clone()), &Env::inline(1)).and_then(|database| {
            write(&database, |_| acknowledged += 1)?;
            database.begin_without_commit()
        });
        let after = disk.crash(Loss::Random { seed: call });
        let database = Database::open(Arc::new(after), &Env::inline(2)).unwrap();
        let notes = database.notes().unwrap_or_default();
        assert!(
            notes.len() == acknowledged || notes.len() == acknowledged + 1,
            "call {call}"
        );
        assert!(!notes.contains(&"never acknowledged".to_owned()));
        if done.is_ok() {
            assert_eq!(notes.len(), 5);
            return;
        }
    }
}
