//! Polls a connection's future again immediately when it wakes itself.
//!
//! hyper passes a request body to its handler through a channel whose two ends are in the same
//! task. tokio treats a task that is woken while it runs as having yielded: it queues the task and
//! wakes another thread to steal it. That costs more than a primary key lookup.
//!
//! Invariants:
//!
//! 1. No wakeup is lost. It either causes another poll here or is forwarded to the task.
//! 2. A future that keeps waking itself yields after [`POLLS_MAX`] polls.

use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Maximum number of consecutive polls: one for the request and one for the wakeup from its body.
const POLLS_MAX: usize = 2;

/// Bits of [`RelayWaker::state`].
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// A waker that intercepts wakeups during a poll and forwards all others to the task.
#[derive(Default)]
struct RelayWaker {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for RelayWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) & POLLING == 0 {
            self.task.wake();
        }
    }
}

/// Runs `future` to completion, polling it again without rescheduling when it wakes itself.
pub(crate) async fn poll_eagerly<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let relay = Arc::new(RelayWaker::default());
    let waker = Waker::from(relay.clone());
    poll_fn(|task| {
        relay.task.register(task.waker());
        for _ in 0..POLLS_MAX {
            relay.state.swap(POLLING, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            let was_woken = relay.state.swap(0, Ordering::AcqRel) & WOKEN != 0;
            if polled.is_ready() || !was_woken {
                return polled;
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Task {
        fn poll<F: Future>(self: &Arc<Self>, future: Pin<&mut F>) -> Poll<F::Output> {
            future.poll(&mut Context::from_waker(&self.clone().into()))
        }

        fn wakes(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn task_is_woken_only_if_the_future_keeps_waking_itself() {
        for (own_wakes, expected) in [(0, (1, 0)), (1, (2, 0)), (1000, (POLLS_MAX, 1))] {
            let (task, polls) = (Arc::<Task>::default(), Cell::new(0));
            let future = pin!(poll_fn(|context| {
                if polls.replace(polls.get() + 1) < own_wakes {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            assert!(task.poll(pin!(poll_eagerly(future))).is_pending());
            assert_eq!((polls.get(), task.wakes()), expected);
        }
    }

    #[test]
    fn every_external_wakeup_reaches_the_task() {
        let task = Arc::<Task>::default();
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let future = pin!(async { [receiver.recv().await, receiver.recv().await] });
        let mut future = pin!(poll_eagerly(future));
        for number in 1..=2 {
            assert!(task.poll(future.as_mut()).is_pending());
            sender.try_send(number).unwrap();
            assert_eq!(task.wakes(), number);
        }
        assert_eq!(task.poll(future), Poll::Ready([Some(1), Some(2)]));
    }
}
