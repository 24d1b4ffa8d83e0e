//! An executor that runs the turns of many workers on a few threads.

use crate::lock::Lock;
use crate::{Executor, Pool, Turn, Wake, Worker};
use std::sync::Arc;

/// Runs workers on a fixed number of another executor's workers, so that an idle worker has no
/// thread. The workers must not return [`Turn::After`], which an [`Actor`](crate::Actor) never
/// does.
pub struct PooledExecutor(Arc<Pool>);

impl PooledExecutor {
    /// Starts `threads` workers of `executor`. That many long turns delay all other workers.
    pub fn start(executor: &dyn Executor, name: &'static str, threads: usize) -> Self {
        // Each worker has at most one queued job, so the number of workers bounds the queue.
        Self(Arc::new(Pool::start(executor, name, threads, usize::MAX)))
    }
}

struct State {
    /// `None` during a turn, and once the worker has stopped.
    worker: Option<Box<dyn Worker>>,
    /// Whether a turn is queued or running, or the worker has stopped.
    is_scheduled: bool,
    /// Whether a wake has arrived since the last turn began.
    is_woken: bool,
}

#[derive(Clone)]
struct Slot {
    pool: Arc<Pool>,
    state: Arc<Lock<State>>,
}

impl Slot {
    fn queue_turn(&self) {
        let slot = self.clone();
        let queued = self.pool.send(move || slot.turn());
        assert_eq!(queued, Ok(()), "the queue has room for every worker");
    }

    fn turn(&self) {
        let mut worker = {
            let mut state = self.state.lock();
            state.is_woken = false;
            state.worker.take().expect("turns never overlap")
        };
        let is_idle = match worker.turn() {
            Turn::Idle => true,
            Turn::Again => false,
            Turn::After(_) => unreachable!("a pooled worker has no timer"),
            Turn::Stop => return,
        };
        let mut state = self.state.lock();
        state.worker = Some(worker);
        state.is_scheduled = state.is_woken || !is_idle;
        if state.is_scheduled {
            drop(state);
            self.queue_turn();
        }
    }
}

impl Wake for Slot {
    fn wake(&self) {
        let mut state = self.state.lock();
        state.is_woken = true;
        if !std::mem::replace(&mut state.is_scheduled, true) {
            drop(state);
            self.queue_turn();
        }
    }
}

impl Executor for PooledExecutor {
    fn start(&self, _name: &'static str, worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        let state = State {
            worker: Some(worker),
            is_scheduled: false,
            is_woken: false,
        };
        Arc::new(Slot {
            pool: self.0.clone(),
            state: Arc::new(Lock::new(state)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, ThreadExecutor};
    use std::collections::HashSet;
    use std::sync::mpsc;

    #[test]
    fn many_actors_keep_their_order_on_few_threads_while_one_of_them_blocks() {
        let executor = PooledExecutor::start(&ThreadExecutor, "test", 3);
        let ((release, blocked), (sender, receiver)) = (mpsc::channel::<()>(), mpsc::channel());
        let slow = Actor::start(&executor, "slow", 1, blocked);
        slow.send(|blocked| blocked.recv().unwrap_or(())).unwrap();
        let start = |_| Actor::start(&executor, "test", 100, (0, sender.clone()));
        let actors: Vec<_> = (0..200).map(start).collect();
        for number in 0..100 {
            for actor in &actors {
                let job = move |(next, sender): &mut (u32, mpsc::Sender<_>)| {
                    assert_eq!(std::mem::replace(next, number + 1), number);
                    sender.send(std::thread::current().id()).unwrap();
                };
                actor.send(job).unwrap();
            }
        }
        drop((actors, sender, executor));
        // The iterator ends only once every actor has dropped its state.
        let threads: Vec<_> = receiver.iter().collect();
        assert_eq!(threads.len(), 200 * 100);
        assert!(HashSet::<_>::from_iter(threads).len() <= 2);
        drop(release);
    }
}
