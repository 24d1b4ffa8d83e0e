//! Tests readers that take and release pins on other threads while checkpoints revoke pins.

use crate::model::{Model, Random, checkpoint, options};
use sqlrep_disk::SimulatedDisk;
use sqlrep_store::{PinKind, Store};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

const ENTRIES: u32 = 2_000;

/// Stops the readers on drop, even if the test panics.
struct StopAtEnd<'a>(&'a AtomicBool);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Rule 11: a reader may release its pin after a checkpoint found it blocking but before it is
/// revoked. The checkpoint must not mistake that for a full disk.
#[test]
fn concurrently_released_pin_does_not_fail_a_checkpoint() {
    let (disk, mut random) = (SimulatedDisk::new(1), Random(1));
    // The spill file has no space for even one image.
    let mut model = Model::new(Store::open(options(&disk, 1 << 20, 0)).unwrap());
    let (stop, pinned) = (AtomicBool::new(false), AtomicU32::new(0));
    let store = model.store.clone();
    std::thread::scope(|scope| {
        let _stop = StopAtEnd(&stop);
        for _ in 0..2 {
            scope.spawn(|| {
                while !stop.load(Ordering::Acquire) {
                    drop(store.pin(PinKind::Sql));
                    pinned.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..ENTRIES {
            model.publish(&mut random).unwrap();
            model.finish(true);
            checkpoint(&model.store).unwrap();
        }
        while pinned.load(Ordering::Relaxed) < 1_000 {
            std::thread::yield_now();
        }
    });
    model.check_newest();
}
