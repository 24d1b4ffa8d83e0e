//! Runs the code of the `crash_recovery` example with a power loss at each disk call.

#[path = "../../examples/crash_recovery.rs"]
#[allow(
    dead_code,
    reason = "the test doesn't call the example's main function"
)]
mod crash_recovery;

use crash_recovery::{LineLog, write};
use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_env::Env;
use std::sync::Arc;

#[test]
fn power_loss_keeps_acknowledged_lines_and_not_truncated_ones() {
    for call in 1.. {
        let disk = SimulatedDisk::new(call);
        disk.crash_at(call);
        let mut states = vec![Vec::new()];
        let done = LineLog::open(Arc::new(disk.clone()), &Env::inline(1))
            .and_then(|log| write(&log, |lines| states.push(lines.to_vec())));
        let after = disk.crash(Loss::Random { seed: call });
        let log = LineLog::open(Arc::new(after), &Env::inline(2)).unwrap();
        let lines = log.lines().unwrap();
        let full = [1, 2, 3, 4, 5].map(|number| format!("line {number}"));
        let next = match states.len() {
            len @ 1..=5 => full[..len].to_vec(),
            6 => full[..3].to_vec(),
            _ => [&full[..3], &["line 4, rewritten".to_owned()]].concat(),
        };
        let last = states.last().unwrap();
        assert!(
            &lines == last || lines == next,
            "call {call}: {lines:?} after {last:?}"
        );
        if done.is_ok() {
            assert_eq!((states.len(), lines.len()), (8, 4));
            return;
        }
    }
}
