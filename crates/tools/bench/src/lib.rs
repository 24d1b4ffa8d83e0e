//! Benchmarks for sqlrep's components and for whole clusters.
//!
//! Disk speed varies by a factor of a thousand between machines, and from minute to minute on one
//! machine, so each benchmark also measures baselines on the same machine. A benchmark runs in
//! *rounds*. Within a round, the subject and the baselines alternate in time *slices*. A reported
//! figure is the median over the rounds, and ratios are computed within a round. A round is
//! discarded, and reported as such, if the baseline probes at its start and end differ too much.
//!
//! | module | measures |
//! | --- | --- |
//! | [`log`] | the durable log |
//! | [`store`] | SQLite on the page store |
//! | [`embedded`] | nodes inside this process |
//! | [`http`] | three node processes, over HTTP |
//! | [`large`] | transactions much larger than memory, on three nodes |
//! | [`growth`] | scaling with the number and size of rows |
//! | [`sizes`] | backup and load of a whole database, on three nodes |
//! | [`modes`] | both replication modes on the same workloads |
//!
//! A missed target is reported in its row and is not an error.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "the crate is internal")]

/// Appends formatted text to a `String`, which cannot fail.
macro_rules! put {
    ($out:expr, $($text:tt)*) => {
        write!($out, $($text)*).expect("writing to a String cannot fail")
    };
}

mod affinity;
#[cfg(unix)]
pub mod compare;
mod cpu;
pub mod embedded;
mod error;
pub mod growth;
pub mod http;
pub mod large;
pub mod log;
pub mod modes;
mod network;
mod plain;
mod raw;
mod report;
pub mod sizes;
mod slice;
pub mod store;

pub use error::BenchError;
pub use raw::PROBE_FACTOR_MAX;
pub use report::{Report, Row, Target};

use sqlrep_disk::{Disk, RealDisk, SyncFloor, SyncFloorDisk};
use sqlrep_env::Env;
use std::sync::Arc;
use std::time::Duration;

/// Wraps `disk` so that each sync takes at least `floor`. `None` leaves the disk unchanged.
#[must_use]
pub fn with_sync_floor(disk: RealDisk, floor: Option<Duration>, env: &Env) -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(disk);
    match floor {
        None => disk,
        Some(lasts) => {
            let floor = SyncFloor::new(lasts, env.clock.clone());
            Arc::new(SyncFloorDisk::new(disk, floor))
        }
    }
}
