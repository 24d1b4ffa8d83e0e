//! Tokio as openraft's runtime, with tasks whose panics fail the member.

use crate::PanicAlarm;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct WatchedRuntime(TokioRuntime);

impl AsyncRuntime for WatchedRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, F: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, F>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        limit: Duration,
        call: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(limit, call)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        end: Self::Instant,
        call: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(end, call)
    }

    fn spawn<F>(task: F) -> Self::JoinHandle<F::Output>
    where
        F: Future<Output: OptionalSend + 'static> + OptionalSend + 'static,
    {
        TokioRuntime::spawn(PanicAlarm::current().watch(task))
    }

    fn sleep(time: Duration) -> Self::Sleep {
        TokioRuntime::sleep(time)
    }

    fn sleep_until(end: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(end)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, task: F) -> T {
        self.0.block_on(task)
    }
}
