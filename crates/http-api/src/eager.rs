//! A connection that wakes itself goes on at once.
//!
//! hyper hands a request's body to its handler through a channel, both ends of which are in the connection's task. tokio takes a task that
//! is woken while it runs for one that yields: it queues it, and wakes another thread to steal it. That costs more than a point read.
//!
//! Invariant 1: no wake is lost: it leads to another poll here, or is passed on to the task.
//! Invariant 2: a future that always wakes itself gives way after [`POLLS_MAX`] polls.

use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// One for the request, one for the wake by its body.
const POLLS_MAX: usize = 2;

/// Bits of [`Relay::state`].
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// Stands between a future and its task's waker.
#[derive(Default)]
struct Relay {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) & POLLING == 0 {
            self.task.wake();
        }
    }
}

/// Runs `future` to its end.
pub(crate) async fn eagerly<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let relay = Arc::new(Relay::default());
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
    fn its_task_hears_only_of_a_future_that_keeps_waking_itself() {
        for (own_wakes, expected) in [(0, (1, 0)), (1, (2, 0)), (1000, (POLLS_MAX, 1))] {
            let (task, polls) = (Arc::<Task>::default(), Cell::new(0));
            let future = pin!(poll_fn(|context| {
                if polls.replace(polls.get() + 1) < own_wakes {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            assert!(task.poll(pin!(eagerly(future))).is_pending());
            assert_eq!((polls.get(), task.wakes()), expected);
        }
    }

    #[test]
    fn each_wake_from_outside_reaches_its_task() {
        let task = Arc::<Task>::default();
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let future = pin!(async { [receiver.recv().await, receiver.recv().await] });
        let mut future = pin!(eagerly(future));
        for number in 1..=2 {
            assert!(task.poll(future.as_mut()).is_pending());
            sender.try_send(number).unwrap();
            assert_eq!(task.wakes(), number);
        }
        assert_eq!(task.poll(future), Poll::Ready([Some(1), Some(2)]));
    }
}
