//! Lets a machine's disk hang, by stopping the workers that would wait for it.

use sqlrep_env::{Executor, Lock, Turn, Wake, Worker};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a worker checks whether the disk has returned.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The operations that hang.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hang {
    LogSyncs,
    AllSyncs,
    SyncsAndReads,
}

impl Hang {
    pub(crate) const ALL: [Self; 3] = [Self::LogSyncs, Self::AllSyncs, Self::SyncsAndReads];

    fn stops(self, worker: &str) -> bool {
        match worker {
            "log-writer" | "log-files" => true,
            "checkpoint" => self != Self::LogSyncs,
            "log-reader" | "apply" | "writer" => self == Self::SyncsAndReads,
            _ => false,
        }
    }
}

/// The present hang of one machine's disk.
pub(crate) type SharedHang = Arc<Lock<Option<Hang>>>;

pub(crate) struct HangingExecutor<E> {
    pub(crate) inner: E,
    pub(crate) hang: SharedHang,
}

impl<E: Executor> Executor for HangingExecutor<E> {
    fn start(&self, name: &'static str, inner: Box<dyn Worker>) -> Arc<dyn Wake> {
        let hang = self.hang.clone();
        let worker = HangingWorker { name, inner, hang };
        self.inner.start(name, Box::new(worker))
    }
}

struct HangingWorker {
    name: &'static str,
    inner: Box<dyn Worker>,
    hang: SharedHang,
}

impl Worker for HangingWorker {
    fn turn(&mut self) -> Turn {
        let hang = *self.hang.lock();
        match hang.is_some_and(|hang| hang.stops(self.name)) {
            true => Turn::After(POLL_INTERVAL),
            false => self.inner.turn(),
        }
    }
}
